//! A reference model of the state machine for plain tubes, which the differential test compares
//! with the real one.
//!
//! It is written to be obviously correct instead of fast. It uses lists and linear scans, and runs
//! beanstalkd's dispatch loop after every event.

mod commands;
mod leader;
mod orphans;
mod queries;

use trellis_queue::{CommandReply, Entry, EntryContent, Event, LeaderCommand};
use trellis_types::{
    Epoch, IncarnationId, JobId, NodeId, Priority, Seconds, SessionId, Timestamp, TubeName, limits,
};

#[derive(Clone)]
struct Job {
    id: JobId,
    tube: TubeName,
    state: State,
    priority: Priority,
    delay: Seconds,
    ttr: Seconds,
    created: Timestamp,
    reserves: u32,
    undelivered: u32,
    timeouts: u32,
    releases: u32,
    buries: u32,
    kicks: u32,
    body_bytes: u32,
    body_crc: u32,
    /// Whether the current reservation is extended if it ends during an outage.
    has_grace: bool,
    /// Whether another session has taken the current reservation over, from level 9.
    is_taken_over: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Ready,
    Delayed(Timestamp),
    /// Holds the holder, deadline, sequence number and start time of the reservation.
    Reserved(SessionId, Timestamp, u64, Timestamp),
    /// Holds the sequence number that orders buried jobs.
    Buried(u64),
}

#[derive(Clone)]
struct Tube {
    number: u64,
    name: TubeName,
    references: Vec<IncarnationId>,
    pause: Option<(Seconds, Timestamp)>,
    total_jobs: u64,
    deletes: u64,
    pauses: u64,
}

#[derive(Clone)]
struct BlockedReserve {
    session: SessionId,
    tubes: Vec<TubeName>,
    timeout_at: Option<Timestamp>,
}

#[derive(Clone)]
struct Node {
    node: NodeId,
    epoch: Epoch,
    open: bool,
    last_seq: u64,
    suspended: bool,
}

#[derive(Clone)]
pub(crate) struct ReferenceModel {
    pub(crate) now: Timestamp,
    jobs: Vec<Job>,
    /// The tubes in order of creation.
    tubes: Vec<Tube>,
    /// The waiters in order of arrival.
    blocked_reserves: Vec<BlockedReserve>,
    nodes: Vec<Node>,
    retired: Vec<NodeId>,
    pub(crate) jobs_put: u64,
    tubes_created: u64,
    /// The last sequence number given to a reservation, blocked reserve or buried job.
    last_sequence: u64,
    job_timeouts: u64,
    puts_refused: bool,
    jobs_max: u64,
    job_bytes_max: u64,
    tubes_max: u64,
    watch_names_max: u32,
    feature_level: u32,
    outage_end: Timestamp,
    events: Vec<Event>,
}

impl ReferenceModel {
    pub(crate) fn new() -> Self {
        let mut model = Self {
            now: Timestamp(0),
            jobs: vec![],
            tubes: vec![],
            blocked_reserves: vec![],
            nodes: vec![],
            retired: vec![],
            jobs_put: 0,
            tubes_created: 0,
            last_sequence: 0,
            job_timeouts: 0,
            puts_refused: false,
            jobs_max: limits::JOBS_MAX_DEFAULT,
            job_bytes_max: limits::JOB_BYTES_MAX_DEFAULT,
            tubes_max: limits::TUBES_MAX_DEFAULT,
            watch_names_max: limits::WATCH_NAMES_MAX_DEFAULT as u32,
            feature_level: 0,
            outage_end: Timestamp(0),
            events: vec![],
        };
        model.create_tube(&TubeName::default_tube());
        model
    }

    pub(crate) fn apply(&mut self, entry: &Entry) -> Vec<Event> {
        let has_backlog = self.next_due().is_some_and(|at| at <= self.now);
        if entry.timestamp > self.now {
            self.now = entry.timestamp;
        }
        if let EntryContent::Leader(commands) = &entry.content
            && commands.contains(&LeaderCommand::EndOutage)
            && self.feature_level >= 9
        {
            self.outage_end = self.now;
        }
        let budget = match &entry.content {
            _ if !has_backlog => limits::TIMERS_PER_ENTRY_MAX,
            EntryContent::Batches(batches) => {
                let commands: usize = batches.iter().map(|batch| batch.items.len()).sum();
                limits::BACKLOG_TIMERS_PER_CLIENT_ENTRY
                    .max(commands * limits::BACKLOG_TIMERS_PER_COMMAND)
            }
            EntryContent::Leader(_) => limits::BACKLOG_TIMERS_PER_TICK,
        };
        let mut fired = 0;
        while fired < budget && self.fire_one() {
            fired += 1;
        }
        match &entry.content {
            EntryContent::Batches(batches) => {
                batches.iter().for_each(|batch| self.apply_batch(batch))
            }
            EntryContent::Leader(commands) => commands
                .iter()
                .for_each(|command| self.apply_leader_command(command)),
        }
        std::mem::take(&mut self.events)
    }

    /// Returns all timers as (time, kind, ID). The kinds are 0 for a delay, 1 for a pause, 2 for a
    /// TTR, 3 for `DEADLINE_SOON` and 4 for a reserve timeout.
    fn timers(&self) -> Vec<(Timestamp, u8, [u64; 3])> {
        let mut timers = vec![];
        for job in &self.jobs {
            match job.state {
                State::Delayed(until) => timers.push((until, 0, [job.id.0, 0, 0])),
                State::Reserved(_, deadline, ..) => {
                    timers.push((Timestamp(deadline.0.saturating_add(1)), 2, [job.id.0, 0, 0]));
                }
                State::Ready | State::Buried(_) => {}
            }
        }
        for tube in &self.tubes {
            if let Some((_, until)) = tube.pause {
                timers.push((until, 1, [tube.number, 0, 0]));
            }
        }
        for blocked in &self.blocked_reserves {
            let SessionId {
                incarnation,
                connection,
            } = blocked.session;
            let id = [incarnation.node.0, incarnation.epoch.0, connection.0];
            if let Some(deadline) = self.earliest_deadline(blocked.session) {
                timers.push((Timestamp(deadline.0.saturating_sub(1_000)), 3, id));
            }
            if let Some(until) = blocked.timeout_at {
                timers.push((until, 4, id));
            }
        }
        timers
    }

    pub(crate) fn next_due(&self) -> Option<Timestamp> {
        self.timers().into_iter().min().map(|(at, ..)| at)
    }

    fn fire_one(&mut self) -> bool {
        let Some((at, kind, id)) = self.timers().into_iter().min() else {
            return false;
        };
        if at > self.now {
            return false;
        }
        match kind {
            0 => self.job_mut(JobId(id[0])).unwrap().state = State::Ready,
            1 => {
                self.tubes
                    .iter_mut()
                    .find(|tube| tube.number == id[0])
                    .unwrap()
                    .pause = None;
                self.remove_unused_tubes();
            }
            2 if self.extend_after_outage(JobId(id[0])) => {}
            2 if self.holder(JobId(id[0])) == Some(SessionId::ORPHAN) => {
                self.job_mut(JobId(id[0])).unwrap().state = State::Ready;
            }
            2 => {
                self.job_timeouts += 1;
                let job = self.job_mut(JobId(id[0])).unwrap();
                job.timeouts += 1;
                job.state = State::Ready;
            }
            _ => {
                let at = self.blocked_reserves.iter().position(|blocked| {
                    let SessionId {
                        incarnation,
                        connection,
                    } = blocked.session;
                    [incarnation.node.0, incarnation.epoch.0, connection.0] == id
                });
                let at = at.unwrap();
                if kind == 4 && self.is_skipped_waiter(&self.blocked_reserves[at]) {
                    let later = Timestamp(self.now.0.saturating_add(500));
                    self.blocked_reserves[at].timeout_at = Some(later);
                    return true;
                }
                let session = self.blocked_reserves.remove(at).session;
                let reply = if kind == 3 {
                    CommandReply::DeadlineSoon
                } else {
                    CommandReply::TimedOut
                };
                self.events.push(Event::DeferredReply { session, reply });
            }
        }
        self.dispatch();
        true
    }

    fn earliest_deadline(&self, session: SessionId) -> Option<Timestamp> {
        self.jobs
            .iter()
            .filter_map(|job| match job.state {
                State::Reserved(holder, deadline, ..) if holder == session => Some(deadline),
                _ => None,
            })
            .min()
    }

    /// Assigns ready jobs to waiters until no pair is left, most urgent job first (protocol 6.2).
    fn dispatch(&mut self) {
        loop {
            let mut ready: Vec<&Job> = self
                .jobs
                .iter()
                .filter(|j| j.state == State::Ready)
                .collect();
            ready.sort_by_key(|job| (job.priority, job.id));
            let pair = ready.into_iter().find_map(|job| {
                if self.is_paused(&job.tube) {
                    return None;
                }
                let waiter = self.blocked_reserves.iter().position(|blocked| {
                    blocked.tubes.contains(&job.tube)
                        && !self.is_suspended(blocked.session.incarnation)
                })?;
                Some((job.id, waiter))
            });
            let Some((job, waiter)) = pair else { return };
            let session = self.blocked_reserves.remove(waiter).session;
            let reply = self.start_reservation(job, session);
            self.events.push(Event::DeferredReply { session, reply });
        }
    }

    fn start_reservation(&mut self, id: JobId, session: SessionId) -> CommandReply {
        self.last_sequence += 1;
        let (now, sequence) = (self.now, self.last_sequence);
        let since = if self.feature_level >= 2 {
            now
        } else {
            Timestamp(0)
        };
        let has_grace = self.feature_level >= 9;
        let job = self.job_mut(id).unwrap();
        job.reserves += 1;
        (job.has_grace, job.is_taken_over) = (has_grace, false);
        let deadline = Timestamp(now.0.saturating_add(u64::from(job.ttr.0) * 1_000));
        job.state = State::Reserved(session, deadline, sequence, since);
        CommandReply::Reserved {
            job: id,
            attempt: job.reserves,
            body_bytes: job.body_bytes,
            trailer_bytes: 0,
        }
    }

    fn is_paused(&self, tube: &TubeName) -> bool {
        self.tubes
            .iter()
            .any(|t| t.name == *tube && t.pause.is_some())
    }

    fn is_skipped_waiter(&self, blocked: &BlockedReserve) -> bool {
        let ready = |job: &Job| {
            job.state == State::Ready
                && blocked.tubes.contains(&job.tube)
                && !self.is_paused(&job.tube)
        };
        self.is_suspended(blocked.session.incarnation) && self.jobs.iter().any(ready)
    }

    fn is_suspended(&self, incarnation: IncarnationId) -> bool {
        self.nodes
            .iter()
            .any(|n| (n.node, n.epoch) == (incarnation.node, incarnation.epoch) && n.suspended)
    }

    fn ensure_tube(&mut self, name: &TubeName) -> bool {
        if self.tube_mut(name).is_none() {
            if self.tubes.len() as u64 >= self.tubes_max {
                return false;
            }
            self.create_tube(name);
        }
        true
    }

    fn create_tube(&mut self, name: &TubeName) {
        self.tubes_created += 1;
        self.tubes.push(Tube {
            number: self.tubes_created,
            name: name.clone(),
            references: vec![],
            pause: None,
            total_jobs: 0,
            deletes: 0,
            pauses: 0,
        });
    }

    fn remove_unused_tubes(&mut self) {
        for tube in self.tubes.iter_mut().filter(|tube| tube.pause.is_none()) {
            tube.references
                .retain(|incarnation| *incarnation != SessionId::ORPHAN.incarnation);
        }
        let jobs = &self.jobs;
        self.tubes.retain(|tube| {
            tube.name.is_default()
                || !tube.references.is_empty()
                || jobs.iter().any(|job| job.tube == tube.name)
        });
    }

    fn job_mut(&mut self, id: JobId) -> Option<&mut Job> {
        self.jobs.iter_mut().find(|job| job.id == id)
    }

    fn job_reserved_by(&mut self, session: SessionId, id: JobId) -> Option<&mut Job> {
        self.job_mut(id)
            .filter(|job| matches!(job.state, State::Reserved(holder, ..) if holder == session))
    }

    fn tube_mut(&mut self, name: &TubeName) -> Option<&mut Tube> {
        self.tubes.iter_mut().find(|tube| tube.name == *name)
    }
}
