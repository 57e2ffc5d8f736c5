//! Splits a history by job and by tube, so that each part is small enough to search, and converts
//! operations into search steps.
//!
//! Operations are identified by their index in `Run::ops`. Two kinds of operation may have had an
//! effect that no client saw:
//!
//! - An *unseen reserve* may have reserved a job without its client learning of it. Its outcome is
//!   unknown, the cluster may have revoked its first reservation (design 7.9), or its first attempt
//!   in another group may have been lost (ADR 0013). A revoked `reserve-job` can have held only its
//!   own job, so it is a step of that job instead.
//! - An *unseen put* has an unknown outcome, and no later reply showed its body, so the ID of its
//!   job is unknown.

use std::collections::{BTreeMap, HashMap};

use trellis_types::{JobId, TubeName};

use crate::{
    Operation, Run,
    history::{Body, Call, JobStats, Nanos, Reply, SECOND},
    model::{Head, JobParams, ModelOp, UNKNOWN_SESSION, UnseenReserves},
    search::Step,
};

/// The operations on one job.
#[derive(Debug)]
pub(crate) struct JobHistory {
    pub(crate) params: JobParams,
    pub(crate) tube: TubeName,
    /// The index of the put that created the job.
    pub(crate) put: usize,
    /// The index of the put, followed by those of the operations that name or return the job, in
    /// order of invocation.
    pub(crate) ops: Vec<usize>,
}

/// The jobs of one tube, and the operations on the tube as a whole.
#[derive(Debug, Default)]
pub(crate) struct TubeHistory {
    /// Indexes into [`Partition::jobs`].
    pub(crate) jobs: Vec<usize>,
    /// The indexes of the tube's kicks, pauses, peeks at its lists, `stats-tube` requests and
    /// reserves that timed out.
    pub(crate) ops: Vec<usize>,
    /// The unseen reserves that watched this tube.
    pub(crate) unseen_reserves: UnseenReserves,
    /// The longest TTR of the tube's jobs.
    ttr_max: Nanos,
    /// The invocation times of the unseen puts into this tube, in ascending order.
    pub(crate) unseen_puts: Vec<Nanos>,
}

/// A history, indexed by job and by tube.
#[derive(Debug)]
pub(crate) struct Partition {
    pub(crate) jobs: Vec<JobHistory>,
    /// Maps a job ID to its index in `jobs`.
    pub(crate) by_id: HashMap<u64, usize>,
    pub(crate) tubes: BTreeMap<TubeName, TubeHistory>,
    /// The jobs of each of [`Run::final_states`], by ID.
    final_jobs: Vec<HashMap<u64, JobStats>>,
}

impl Partition {
    pub(crate) fn new(run: &Run) -> Self {
        let mut partition = Self {
            jobs: Vec::new(),
            by_id: HashMap::new(),
            tubes: BTreeMap::new(),
            final_jobs: run
                .final_states
                .iter()
                .map(|state| {
                    state
                        .jobs
                        .iter()
                        .map(|job| (job.job.0, job.clone()))
                        .collect()
                })
                .collect(),
        };
        partition.collect_jobs(run);
        for (index, op) in run.ops.iter().enumerate() {
            let job = op.call.job().or_else(|| returned_job(op.reply()?));
            if let Some(job) = job.and_then(|job| partition.by_id.get(&job.0)) {
                partition.jobs[*job].ops.push(index);
            }
            partition.add_to_tubes(run, index);
        }
        partition
    }

    /// Creates a [`JobHistory`] for each put whose job ID is known, from its own reply or from a
    /// later reply with its body.
    fn collect_jobs(&mut self, run: &Run) {
        let mut ids_by_key: HashMap<&str, JobId> = HashMap::new();
        for op in &run.ops {
            if let Some(Reply::Reserved { job, body } | Reply::Found { job, body }) = op.reply()
                && let Some(key) = &body.key
            {
                ids_by_key.entry(key).or_insert(*job);
            }
        }
        for (index, op) in run.ops.iter().enumerate() {
            let Call::Put {
                tube, ttr, body, ..
            } = &op.call
            else {
                continue;
            };
            let id = match op.reply() {
                Some(Reply::Inserted { job }) => *job,
                Some(_) => continue,
                None => match body.key.as_deref().and_then(|key| ids_by_key.get(key)) {
                    Some(id) => *id,
                    None => {
                        self.tubes
                            .entry(tube.clone())
                            .or_default()
                            .unseen_puts
                            .push(op.invoked_at);
                        continue;
                    }
                },
            };
            let job_index = self.jobs.len();
            // The ID check reports a duplicate ID. Only the first put with that ID is kept here.
            if self.by_id.insert(id.0, job_index).is_some() {
                continue;
            }
            let ttr = Nanos::from(ttr.0.max(1)) * SECOND;
            let tube_history = self.tubes.entry(tube.clone()).or_default();
            tube_history.jobs.push(job_index);
            tube_history.ttr_max = tube_history.ttr_max.max(ttr);
            self.jobs.push(JobHistory {
                params: JobParams { id: id.0, ttr },
                tube: tube.clone(),
                put: index,
                ops: vec![index],
            });
        }
        // Rebuild the map, because a duplicate ID has overwritten the index of the first job.
        self.by_id = self
            .jobs
            .iter()
            .enumerate()
            .map(|(index, job)| (job.params.id, index))
            .collect();
    }

    fn add_to_tubes(&mut self, run: &Run, index: usize) {
        let op = &run.ops[index];
        match &op.call {
            Call::Reserve { tubes, .. } => {
                for tube in tubes {
                    let tube_history = self.tubes.entry(tube.clone()).or_default();
                    let unseen = &mut tube_history.unseen_reserves;
                    if let Some(until) = lost_until(run, op, tube, tube_history.ttr_max) {
                        unseen.push(op.invoked_at, until, true);
                    } else if run.may_be_revoked(op) {
                        unseen.push(op.invoked_at, op.completed_at, false);
                    }
                    if op.reply() == Some(&Reply::TimedOut) {
                        tube_history.ops.push(index);
                    }
                }
            }
            Call::Kick { tube, .. }
            | Call::PauseTube { tube, .. }
            | Call::PeekReady { tube }
            | Call::PeekDelayed { tube }
            | Call::PeekBuried { tube }
            | Call::StatsTube { tube } => {
                self.tubes.entry(tube.clone()).or_default().ops.push(index);
            }
            _ => {}
        }
    }

    /// Formats the job's ID, body key and tube for a finding.
    pub(crate) fn describe_job(&self, run: &Run, job: usize) -> String {
        let job_history = &self.jobs[job];
        let key = match &run.ops[job_history.put].call {
            Call::Put {
                body: Body { key: Some(key), .. },
                ..
            } => key,
            _ => "?",
        };
        format!(
            "job {} [{key}] of tube {}",
            job_history.params.id, job_history.tube
        )
    }

    /// Returns the steps for the search of one job: its operations, the kicks that may have
    /// affected it, and its final states.
    pub(crate) fn job_steps(&self, run: &Run, job: usize) -> Vec<Step> {
        let job_history = &self.jobs[job];
        let mut steps: Vec<Step> = job_history
            .ops
            .iter()
            .flat_map(|op| steps_of(run, *op, 0))
            .collect();
        if steps.iter().any(|step| makes_kickable(&step.model_op))
            && let Some(tube) = self.tubes.get(&job_history.tube)
        {
            let put_time = run.ops[job_history.put].invoked_at;
            let kicks = tube.ops.iter().filter(|op| {
                matches!(run.ops[**op].call, Call::Kick { .. })
                    && run.ops[**op].latest_effect() >= put_time
            });
            steps.extend(kicks.filter_map(|op| tube_step(run, *op, |_| None)));
        }
        steps.extend(self.final_steps(run, job, 0));
        steps
    }

    /// Returns a `stats-job` step for each final state that covers the job. `job_index` is the
    /// job's index in the model.
    fn final_steps(&self, run: &Run, job: usize, job_index: usize) -> Vec<Step> {
        let id = self.jobs[job].params.id;
        run.final_states
            .iter()
            .zip(&self.final_jobs)
            .filter(|(state, _)| state.covers(JobId(id)))
            .map(|(state, jobs)| Step {
                op: None,
                from: state.t,
                to: state.ended,
                model_op: ModelOp::StatsJob {
                    job: job_index,
                    stats: jobs.get(&id).cloned(),
                    is_final: true,
                },
                try_first: false,
            })
            .collect()
    }

    /// Returns the steps for the search of a tube, restricted to `jobs`. A step identifies a job by
    /// its position in `jobs`.
    pub(crate) fn tube_steps(&self, run: &Run, tube: &TubeHistory, jobs: &[usize]) -> Vec<Step> {
        let job_indexes: HashMap<u64, usize> = jobs
            .iter()
            .enumerate()
            .map(|(job_index, job)| (self.jobs[*job].params.id, job_index))
            .collect();
        let mut steps = Vec::new();
        for (job_index, job) in jobs.iter().enumerate() {
            let ops = self.jobs[*job].ops.iter();
            // Skip peeks at the tube here, because `tube.ops` contains them too.
            let job_ops = ops.filter(|op| !is_tube_peek(&run.ops[**op].call));
            steps.extend(job_ops.flat_map(|op| steps_of(run, *op, job_index)));
        }
        let tube_ops = tube.ops.iter();
        steps.extend(
            tube_ops.filter_map(|op| tube_step(run, *op, |id| job_indexes.get(&id.0).copied())),
        );
        steps
    }
}

/// Returns until when the reserve may hold a job of `tube` because a reply was lost. If its client
/// got none, it may take effect for as long as its session may last.
fn lost_until(run: &Run, op: &Operation, tube: &TubeName, ttr_max: Nanos) -> Option<Nanos> {
    let reserved_by = match op.reply() {
        None => run
            .exposed_until(op.connection, op.completed_at)
            .saturating_add(run.node_lease()),
        Some(_) => run.lost_attempt_until(op, tube)?,
    };
    let due = op.invoked_at..reserved_by.saturating_add(ttr_max);
    Some(run.latest_reservation_end(run.groups.owners(tube), due, ttr_max))
}

/// Returns the job that a `RESERVED` or `FOUND` reply contains.
fn returned_job(reply: &Reply) -> Option<JobId> {
    match reply {
        Reply::Reserved { job, .. } | Reply::Found { job, .. } => Some(*job),
        _ => None,
    }
}

fn is_tube_peek(call: &Call) -> bool {
    matches!(
        call,
        Call::PeekReady { .. } | Call::PeekDelayed { .. } | Call::PeekBuried { .. }
    )
}

/// Whether the operation buries or delays its job, so that a later kick may affect it.
fn makes_kickable(model_op: &ModelOp) -> bool {
    match model_op {
        ModelOp::Put { delay, .. } | ModelOp::Release { delay, .. } => *delay > 0,
        ModelOp::Bury { .. } => true,
        _ => false,
    }
}

/// Returns the steps of an operation on one job, in the order in which they take effect.
fn steps_of(run: &Run, index: usize, job: usize) -> impl Iterator<Item = Step> {
    let op = &run.ops[index];
    let revoked_attempt = run.may_repeat_reserve_job(op).then_some(Step {
        op: Some(index),
        from: op.invoked_at,
        to: Nanos::MAX,
        model_op: ModelOp::RevokedReserveJob {
            job,
            session: op.connection,
            replied_at: op.completed_at,
        },
        try_first: false,
    });
    revoked_attempt.into_iter().chain(job_step(run, index, job))
}

/// Converts an operation on one job into a step. Returns `None` if it constrains nothing, like a
/// refused request or a read that may be stale.
fn job_step(run: &Run, index: usize, job: usize) -> Option<Step> {
    let op = &run.ops[index];
    let session = op.connection;
    let response = op.reply();
    if response.is_some_and(Reply::is_refusal) {
        return None;
    }
    let must_take_over = run.must_take_over(op);
    let model_op = match (&op.call, response) {
        (
            Call::Put {
                priority, delay, ..
            },
            _,
        ) => ModelOp::Put {
            job,
            priority: priority.0,
            delay: delay.0,
        },
        (Call::Reserve { .. }, Some(Reply::Reserved { .. })) => ModelOp::Reserve {
            job,
            session,
            in_order: true,
        },
        (Call::ReserveJob { .. }, Some(Reply::Reserved { .. }) | None) => ModelOp::Reserve {
            job,
            // A reservation that no client has received can be revoked at any time.
            session: response.map_or(UNKNOWN_SESSION, |_| session),
            in_order: false,
        },
        (Call::ReserveJob { .. }, Some(_)) => ModelOp::ReserveJobNotFound {
            job,
            session,
            must_take_over,
        },
        (Call::Delete { .. }, Some(Reply::Deleted) | None) => ModelOp::Delete { job, session },
        (Call::Delete { .. }, Some(_)) => ModelOp::DeleteNotFound {
            job,
            session,
            must_take_over,
        },
        (Call::Release { .. } | Call::Bury { .. } | Call::Touch { .. }, Some(Reply::NotFound)) => {
            ModelOp::SettleNotFound {
                job,
                session,
                must_take_over,
            }
        }
        (
            Call::Release {
                priority, delay, ..
            },
            _,
        ) => ModelOp::Release {
            job,
            session,
            priority: priority.0,
            delay: delay.0,
        },
        (Call::Bury { priority, .. }, _) => ModelOp::Bury {
            job,
            session,
            priority: priority.0,
        },
        (Call::Touch { .. }, _) => ModelOp::Touch { job, session },
        (Call::KickJob { .. }, response) => ModelOp::KickJob {
            job,
            succeeded: response.is_none_or(|reply| *reply == Reply::KickedJob),
        },
        (call, Some(reply)) if call.is_read() && !run.header.local_reads => match (call, reply) {
            // A node answers `stats-job` for a session's own reservation without a read index
            // (design 8.4). The reply may miss only an operator's purge or deletion. No tube in
            // this model gets one, so it must be linearizable.
            (Call::StatsJob { .. }, Reply::JobStats(stats)) => ModelOp::StatsJob {
                job,
                stats: Some(stats.clone()),
                is_final: false,
            },
            (Call::StatsJob { .. }, Reply::NotFound) => ModelOp::StatsJob {
                job,
                stats: None,
                is_final: false,
            },
            (Call::Peek { .. }, reply) => ModelOp::Peek {
                job,
                found: *reply != Reply::NotFound,
            },
            (Call::PeekReady { .. }, _) => ModelOp::PeekHead {
                head: Head::Ready,
                job: Some(job),
            },
            (Call::PeekDelayed { .. }, _) => ModelOp::PeekHead {
                head: Head::Delayed,
                job: Some(job),
            },
            (Call::PeekBuried { .. }, _) => ModelOp::PeekHead {
                head: Head::Buried,
                job: Some(job),
            },
            _ => return None,
        },
        _ => return None,
    };
    Some(Step {
        op: Some(index),
        from: op.invoked_at,
        to: op.latest_effect(),
        model_op,
        try_first: false,
    })
}

/// Converts an operation on a whole tube into a step, or returns `None` if it constrains nothing.
/// `index_of` maps a job ID to its index in the model.
fn tube_step(run: &Run, index: usize, index_of: impl Fn(JobId) -> Option<usize>) -> Option<Step> {
    let op = &run.ops[index];
    let reads_are_linearizable = !run.header.local_reads;
    let head = |head: Head| -> Option<ModelOp> {
        let job = match op.reply()? {
            Reply::Found { job, .. } => Some(index_of(*job)?),
            Reply::NotFound => None,
            _ => return None,
        };
        reads_are_linearizable.then_some(ModelOp::PeekHead { head, job })
    };
    let model_op = match (&op.call, op.reply()) {
        (Call::Kick { bound, .. }, Some(Reply::Kicked { count })) => ModelOp::Kick {
            bound: *bound,
            count: Some(*count),
        },
        (Call::Kick { bound, .. }, None) => ModelOp::Kick {
            bound: *bound,
            count: None,
        },
        (Call::PauseTube { delay, .. }, Some(Reply::Paused) | None) => ModelOp::Pause {
            delay: delay.0,
            is_certain: run.keeps_pause(op),
        },
        (Call::PeekReady { .. }, Some(_)) => head(Head::Ready)?,
        (Call::PeekDelayed { .. }, Some(_)) => head(Head::Delayed)?,
        (Call::PeekBuried { .. }, Some(_)) => head(Head::Buried)?,
        (Call::StatsTube { .. }, Some(Reply::TubeStats(stats))) if reads_are_linearizable => {
            ModelOp::StatsTube {
                stats: stats.clone(),
            }
        }
        (Call::Reserve { .. }, Some(Reply::TimedOut)) if !run.may_be_refused(op) => {
            ModelOp::TimedOut
        }
        _ => return None,
    };
    Some(Step {
        op: Some(index),
        from: op.invoked_at,
        to: op.latest_effect(),
        model_op,
        try_first: false,
    })
}
