//! The first half of a move: empties the old shards, and reassigns the tubes.

use std::{
    collections::{BTreeMap, BTreeSet},
    thread,
    time::{Duration, Instant},
};

use serde_json::json;
use trellis_api::{
    Code, Operation as _, Precondition,
    bulk::{Action, Verb},
    conversion::default_policy,
    fields::message_id,
    queues::FAILED_JOBS_FIELD,
    queues::QueueSummary,
    routes::{ActOnMessages, DeleteQueue, PreviewQueue, PutQueue},
    settings::settings_json,
};
use trellis_cli::{
    client::ClientError,
    exit::{Exit, Failure},
    output::notice,
    preflight::parse_change,
    utc,
};
use trellis_types::{GroupId, JobId, TubeName, limits::BULK_MESSAGES_MAX};

use super::{
    copies::{JobCopy, count_failed_jobs},
    failed_jobs::find_unresolved,
    mark::{self, Mark},
    originals::retention_change,
    plan::job_total,
    reassignment::{Owners, Reassignment},
    remote::{Remote, change_each, temporary},
    room::{Fill, Need},
    state::{Directory, Original, Stage},
};
use crate::{
    backup::{probe_copy, save_tubes},
    progress::Progress,
    report::job_count_text,
};

/// How often one run copies late arrivals and tries the placement.
const ROUNDS_MAX: u32 = 8;

/// How many copies may fail in one run. Each attempt refuses the producers for a moment.
const FAILED_COPIES_MAX: u32 = 3;

/// The longest wait that a placement accepts.
const PLACEMENT_WAIT_S: u32 = 20;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time that a pending rule gets to reach the other shards. If a queue is deleted before its
/// shard refuses puts, a put recreates the tube. That loses nothing, but can cost a round.
const RULE_SPREAD_TIME: Duration = Duration::from_millis(300);

/// The time that a node gets to notice that a probe is canceled, and to free its slot for backups.
const PROBE_END_TIME: Duration = Duration::from_millis(300);

type Tubes = BTreeMap<TubeName, QueueSummary>;

pub(super) struct Source<'a> {
    pub(super) remote: &'a Remote,
    pub(super) reassignment: &'a Reassignment,
    pub(super) directory: &'a mut Directory,
    /// The recorded copies, oldest first.
    pub(super) copies: &'a mut Vec<JobCopy>,
    pub(super) failed_copies: u32,
}

impl Source<'_> {
    /// Returns once the new rule is in effect. The cluster commits it only if the old shards have
    /// no job of these tubes left, so every job is then either finished or in a copy.
    pub(super) fn empty_and_place(&mut self, wait_s: u64) -> Result<(), Failure> {
        let mut obstacle = String::new();
        for round in 0..ROUNDS_MAX {
            if round > 0 {
                notice(&format!("trying again, because {obstacle}"));
            }
            // If the rule is already in effect, no tube moves, and only the placement is repeated.
            let owners = self.reassignment.owners(&self.remote.settled_overview()?);
            match self.run_round(&owners, wait_s)? {
                Ok(()) => return self.directory.advance(Stage::Creating),
                Err(reason) => obstacle = reason,
            }
        }
        let reason = format!(
            "the tubes were not reassigned in {ROUNDS_MAX} attempts: {obstacle}. Stop any clients that \
             keep creating tubes with this pattern"
        );
        Err(Failure::new(Exit::Temporary, reason))
    }

    /// The inner error is an obstacle that another round may overcome.
    fn run_round(&mut self, owners: &Owners, wait_s: u64) -> Result<Result<(), String>, Failure> {
        let mut tubes = self.stop_queues(owners, wait_s)?;
        if self.has_jobs_to_delete() {
            self.check_room(owners, &[])?;
            self.delete_copied_jobs()?;
            let current = self.moving_tubes(owners)?.into_iter();
            tubes = current
                .filter(|(name, _)| tubes.contains_key(name))
                .collect();
        }
        let blocking = self
            .blocking_tubes(&tubes)
            .chain(self.with_late_failures(&tubes)?);
        let shards: BTreeSet<_> = blocking
            .filter_map(|name| Some(owners.route(name)?.from))
            .collect();
        let mut taken = Vec::new();
        for shard in shards {
            let is_in_shard =
                |name: &&TubeName| owners.route(name).is_some_and(|route| route.from == shard);
            let queues = tubes.keys().filter(is_in_shard).cloned().collect();
            let file = Directory::copy_name(self.copies.len() + taken.len() + 1, shard);
            let copy = match self.take_copy(shard, &file, queues)? {
                Ok(copy) => copy,
                Err(failure) => return self.after_failed_copy(failure, shard, &tubes).map(Err),
            };
            if !copy.is_at_rest() {
                return Ok(Err("a queue was in use while it was copied".to_owned()));
            }
            copy.check_importable()?;
            taken.push((file, copy));
        }
        // If clients keep creating tubes, the move fails here, while it can still be aborted.
        if self.copies.is_empty() {
            let current = self.moving_tubes(owners)?;
            let mut blocking = self.blocking_tubes(&current);
            if let Some(name) = blocking.find(|name| !tubes.contains_key(name)) {
                return Ok(Err(format!("{name} has appeared during the copy")));
            }
        }
        if !taken.is_empty() {
            let new_copies = taken.iter().map(|(_, copy)| copy);
            let copied = count_failed_jobs(self.copies.iter().chain(new_copies));
            let current = self.moving_tubes(owners)?;
            let mut incomplete = current.iter();
            if let Some((name, _)) =
                incomplete.find(|(name, tube)| lacks_failed_jobs(&copied, name, tube))
            {
                return Ok(Err(format!("a job of {name} has failed during the copy")));
            }
            self.check_room(owners, &taken)?;
        }
        self.hold(owners, &taken)?;
        for (file, copy) in taken {
            self.directory.state.copies.push(copy.to_record(file));
            self.copies.push(copy);
        }
        self.directory.save()?;
        self.delete_copied_jobs()?;
        let current = self.moving_tubes(owners)?;
        let late = self.with_late_failures(&current)?;
        if let Some(name) = self.blocking_tubes(&current).chain(late).next() {
            return Ok(Err(format!("{name} has changed since the copy")));
        }
        self.place(owners)
    }

    /// Makes the new shards refuse producers. This precedes the deletion, so that their nodes know
    /// of the hold well before they own the tubes.
    fn hold(&mut self, owners: &Owners, taken: &[(String, JobCopy)]) -> Result<(), Failure> {
        let copies = self.copies.iter().chain(taken.iter().map(|(_, copy)| copy));
        let queues = copies.flat_map(|copy| &copy.queues);
        let shards: BTreeSet<_> = queues.map(|name| owners.after(name)).collect();
        if shards.is_empty() {
            return Ok(());
        }
        self.directory.state.has_hold = true;
        self.directory.save()?;
        let shards: Vec<_> = shards.into_iter().collect();
        Mark::hold(&self.reassignment.pattern)
            .add(self.remote, &shards)
            .map(drop)
    }

    fn moving_tubes(&self, owners: &Owners) -> Result<Tubes, Failure> {
        let listed = self.remote.list(self.reassignment.prefix())?.into_iter();
        Ok(listed
            .filter(|(name, _)| owners.route(name).is_some())
            .collect())
    }

    /// Returns the tubes that cannot be given up yet, because no copy has their jobs, failed jobs
    /// or settings.
    fn blocking_tubes<'t>(&self, tubes: &'t Tubes) -> impl Iterator<Item = &'t TubeName> {
        let is_copied = |name| self.copies.iter().any(|copy| copy.queues.contains(name));
        let failed_jobs = count_failed_jobs(self.copies.iter());
        tubes
            .iter()
            .filter(move |(name, tube)| {
                job_total(tube) > 0
                    || (tube.managed && !is_copied(*name))
                    || lacks_failed_jobs(&failed_jobs, name, tube)
            })
            .map(|(name, _)| name)
    }

    /// Returns the queues with a failed job that their copies lack. A count misses a late report if
    /// another job has been resolved meanwhile.
    fn with_late_failures<'t>(&self, tubes: &'t Tubes) -> Result<Vec<&'t TubeName>, Failure> {
        let jobs = self.copies.iter().flat_map(|copy| copy.failed_jobs.keys());
        let copied: BTreeSet<String> = jobs.map(|job| message_id(*job)).collect();
        let mut names = Vec::new();
        for (name, tube) in tubes {
            if tube.failed_jobs > 0
                && find_unresolved(self.remote, name, |id, _| !copied.contains(id))?.is_some()
            {
                names.push(name);
            }
        }
        Ok(names)
    }

    /// Pauses the queues, waits until nothing is in flight, and then closes them. They stay open
    /// during the wait, because a running job often puts its successor.
    fn stop_queues(&mut self, owners: &Owners, wait_s: u64) -> Result<Tubes, Failure> {
        let started_at = Instant::now();
        let mut progress = Progress::new(false);
        let mut paused = BTreeSet::new();
        let tubes = loop {
            let mut tubes = self.moving_tubes(owners)?;
            let mut running = tubes.clone();
            running.retain(|name, tube| !paused.contains(name) || tube.pause_left_s == 0);
            if !running.is_empty() {
                self.pause(&running)?;
                paused.extend(running.into_keys());
                // Only a list from after the pause shows all jobs that will ever be in flight. A
                // tube that has appeared meanwhile waits for the next pass or round.
                tubes = self.moving_tubes(owners)?;
                tubes.retain(|name, _| paused.contains(name));
            }
            let Some((busy, _)) = tubes.iter().find(|(_, tube)| tube.in_flight > 0) else {
                break tubes;
            };
            let in_flight = job_count_text(tubes.values().map(|tube| tube.in_flight).sum());
            if started_at.elapsed() >= Duration::from_secs(wait_s) {
                let reason = format!(
                    "after {wait_s} s (--wait), workers still hold {in_flight}, for example in {busy}"
                );
                return Err(Failure::new(Exit::Failed, reason));
            }
            progress
                .update(|_| format!("waiting for {in_flight} in flight, for example in {busy}"));
            thread::sleep(POLL_INTERVAL);
        };
        change_each(tubes.keys(), |name| self.remote.set_closed(name, true))?;
        Ok(tubes)
    }

    /// Records the tubes' original state, converts the plain ones, and pauses all. Their retention
    /// is lifted first, because jobs would otherwise expire while workers cannot get them.
    fn pause(&mut self, tubes: &Tubes) -> Result<(), Failure> {
        notice("pausing the queues");
        let remote = self.remote;
        let originals = &mut self.directory.state.originals;
        let mut with_retention = BTreeSet::new();
        for name in tubes.keys() {
            let queue = remote.retry(|| remote.api.queue(name.as_str()))?;
            let settings = queue.as_ref().and_then(|queue| queue.settings.as_ref());
            let pause_left_s = queue.as_ref().map_or(0, |queue| queue.pause_left_s);
            let original = originals.entry(name.clone()).or_insert(Original {
                closed: settings.is_some_and(|settings| settings.closed),
                pause_left_s: u32::try_from(pause_left_s).unwrap_or(u32::MAX),
                sqs: queue.as_ref().and_then(|queue| queue.sqs),
                retention_s: None,
            });
            if let Some(retention_s) = settings.and_then(|settings| settings.retention_s) {
                with_retention.insert(name);
                // A queue that appears after its name was copied must not replace the settings.
                if !self.copies.iter().any(|copy| copy.queues.contains(name)) {
                    original.retention_s = Some(retention_s);
                }
            }
        }
        self.directory.save()?;
        change_each(tubes.keys(), |name| {
            if !tubes[name].managed {
                convert(remote, name)?;
            }
            if with_retention.contains(name) {
                remote.patch(name, retention_change(None))?;
            }
            remote.set_pause(name, u32::MAX)
        })
    }

    /// The inner error is one that another attempt may overcome.
    fn take_copy(
        &self,
        shard: GroupId,
        file: &str,
        queues: BTreeSet<TubeName>,
    ) -> Result<Result<JobCopy, Failure>, Failure> {
        let path = self.directory.path().join(file);
        notice(&format!("copying from shard {shard} to {}", path.display()));
        self.remote.check_interrupted()?;
        let started_ms = utc::now_ms();
        // The plan has shown that the backup is permitted, so only the disk can fail for good.
        match save_tubes(&self.remote.admin, shard, &self.reassignment.pattern, &path) {
            Err(failure) if failure.exit == Exit::Disk => return Err(failure),
            Err(failure) => return Ok(Err(failure)),
            Ok(()) => {}
        }
        let finished_ms = utc::now_ms();
        let copy = JobCopy::read(self.directory, file, queues)?;
        copy.check_taken_between(started_ms, finished_ms)?;
        Ok(Ok(copy))
    }

    /// Lets the producers in again until the shard can start a copy, as after a failover or another
    /// backup. Returns the obstacle that has ended this round.
    fn after_failed_copy(
        &mut self,
        failure: Failure,
        shard: GroupId,
        tubes: &Tubes,
    ) -> Result<String, Failure> {
        let obstacle = format!("shard {shard} gave no copy: {}", failure.message);
        self.failed_copies += 1;
        if self.failed_copies >= FAILED_COPIES_MAX {
            return Err(Failure::new(Exit::Temporary, obstacle));
        }
        let remote = self.remote;
        let originals = &self.directory.state.originals;
        change_each(tubes.keys(), |name| {
            remote.set_closed(name, originals[name].closed)
        })?;
        remote.retry(|| {
            probe_copy(&remote.admin, shard).map_err(|failure| temporary(failure.message))
        })?;
        thread::sleep(PROBE_END_TIME);
        Ok(obstacle)
    }

    /// Checks that the recorded copies and those in `taken` fit into their new shards.
    fn check_room(&self, owners: &Owners, taken: &[(String, JobCopy)]) -> Result<(), Failure> {
        let state = &self.directory.state;
        let overview = self.remote.overview()?;
        let fill = |shard| {
            if state.is_abortable() {
                let other_moves = mark::count_others(&overview, shard, state.mark.as_ref());
                Fill::WithHeadroom { other_moves }
            } else {
                Fill::Completely
            }
        };
        let copies = self.copies.iter().chain(taken.iter().map(|(_, copy)| copy));
        let needs = Need::of_copies(copies, owners);
        let check = || {
            let groups = self.remote.cluster()?.groups;
            for (shard, need) in &needs {
                let group = groups.iter().find(|group| group.group == *shard);
                let group = group.ok_or_else(|| temporary(format!("shard {shard} is unknown")))?;
                need.check(group, fill(*shard))?;
            }
            Ok(())
        };
        Ok(self.remote.retry(check)?)
    }

    fn has_jobs_to_delete(&self) -> bool {
        let mut records = self.directory.state.copies.iter();
        records.any(|record| (self.directory.deleted_jobs(&record.file) as u64) < record.jobs)
    }

    /// Deletes the jobs of the recorded copies from the old shards, unless that has been done. It
    /// deletes by ID, so that a job that the copies lack cannot be affected. The queues remain, and
    /// go on refusing puts however long this takes.
    fn delete_copied_jobs(&mut self) -> Result<(), Failure> {
        for (index, copy) in self.copies.iter().enumerate() {
            let file = self.directory.state.copies[index].file.clone();
            let mut jobs = copy.sorted_jobs();
            let total = jobs.len();
            let mut done = self.directory.deleted_jobs(&file).min(total);
            jobs.drain(..done);
            if jobs.is_empty() {
                continue;
            }
            notice(&format!(
                "the copy is verified; deleting {} from the old shard",
                job_count_text(jobs.len() as u64)
            ));
            let mut progress = Progress::new(false);
            let by_queue = jobs.chunk_by(|one, other| one.0 == other.0);
            for batch in by_queue.flat_map(|jobs| jobs.chunks(BULK_MESSAGES_MAX)) {
                // This also counts jobs that an attempt without a response has deleted.
                let vanished =
                    (batch.len() as u64).saturating_sub(delete_batch(self.remote, batch)?);
                if vanished > 0 {
                    self.directory.state.vanished_jobs += vanished;
                    self.directory.save()?;
                }
                done += batch.len();
                self.directory.record_deleted_jobs(&file, done)?;
                progress.update(|_| format!("deleted {done} of {total} jobs"));
            }
        }
        Ok(())
    }

    /// Requests the placement, and deletes the empty queues while it holds back puts and
    /// conversions. The inner error is the cluster's reason for a refusal.
    fn place(&self, owners: &Owners) -> Result<Result<(), String>, Failure> {
        notice("reassigning the tubes");
        let body = json!({
            "pattern": self.reassignment.pattern,
            "groups": self.reassignment.groups,
            "wait_s": PLACEMENT_WAIT_S,
        });
        let admin = &self.remote.admin;
        thread::scope(|scope| {
            let placement = scope.spawn(|| admin.post("/v1/routing", &body)?.into_result());
            let mut pending_since = None;
            while !placement.is_finished() {
                if self.is_rule_pending()? {
                    let since = pending_since.get_or_insert_with(Instant::now);
                    if since.elapsed() >= RULE_SPREAD_TIME {
                        self.delete_empty_queues(owners)?;
                    }
                }
                thread::sleep(POLL_INTERVAL);
            }
            let response = placement
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            Ok(response.map(drop).map_err(|failure| failure.message))
        })
    }

    fn is_rule_pending(&self) -> Result<bool, Failure> {
        let overview = self.remote.overview()?;
        let rule = self.reassignment.listed_rule(&overview);
        Ok(rule.is_some_and(|rule| rule.placing))
    }

    /// Deletes nothing while any tube would make the placement fail, because only a closed queue
    /// keeps further jobs out of the old shard.
    fn delete_empty_queues(&self, owners: &Owners) -> Result<(), Failure> {
        let mut tubes = self.moving_tubes(owners)?;
        if self.blocking_tubes(&tubes).next().is_some()
            || !self.with_late_failures(&tubes)?.is_empty()
        {
            return Ok(());
        }
        // The placement may just have ended. A queue that is not paused is then a worker's
        // conversion in the new shard.
        tubes.retain(|_, tube| tube.managed && tube.pause_left_s > 0);
        change_each(tubes.keys(), |name| {
            // Without a selection, the cluster refuses to delete a queue that has a job. A
            // dead-letter queue is in use until its sources are deleted, and waits for the next
            // call.
            let is_tolerated =
                |code| matches!(code, Code::NotEmpty | Code::InUse | Code::QueueNotFound);
            let mut delete = DeleteQueue::request(name.clone(), ());
            let mut result = self.remote.call(&delete);
            // The copy has the failed jobs that were listed. If there were none, a new one stays.
            if result
                .as_ref()
                .is_err_and(|error| error.field() == Some(FAILED_JOBS_FIELD))
                && tubes[name].failed_jobs > 0
            {
                delete.query.failed_jobs = true;
                result = self.remote.call(&delete);
            }
            match result {
                Err(error) if error.code().is_some_and(is_tolerated) => Ok(()),
                result => result.map(drop),
            }
        })
    }
}

/// Whether the queue has more failed jobs than were copied, as after a late failure report.
fn lacks_failed_jobs(
    copied: &BTreeMap<&TubeName, u64>,
    name: &TubeName,
    tube: &QueueSummary,
) -> bool {
    tube.failed_jobs > copied.get(name).copied().unwrap_or(0)
}

/// Deletes jobs of one queue, and returns how many of them it still had.
fn delete_batch(remote: &Remote, batch: &[(&TubeName, JobId)]) -> Result<u64, Failure> {
    let action = Action {
        action: Verb::Delete,
        selection: None,
        ids: Some(batch.iter().map(|(_, job)| message_id(*job)).collect()),
        state: None,
        all: false,
        to: None,
        in_flight: false,
    };
    match remote.call(&ActOnMessages::request(batch[0].0.clone(), action)) {
        Err(error) if error.has_code(Code::QueueNotFound) => Ok(0),
        response => Ok(response?.parse()?.done),
    }
}

/// Gives a plain tube the settings of `trellis tubes convert`. Unlike a worker's conversion, this
/// has no limit of its own.
fn convert(remote: &Remote, name: &TubeName) -> Result<(), ClientError> {
    let change =
        |keeps_failed_jobs| parse_change(&settings_json(&default_policy(keeps_failed_jobs)), None);
    let preview = PreviewQueue::request(name.clone(), change(true)?);
    let keeps_failed_jobs = remote
        .call_when_routed(&preview)?
        .parse()?
        .keeps_failed_jobs;
    let settings = change(keeps_failed_jobs)?.settings;
    let request = PutQueue::request(name.clone(), settings);
    match remote.call_when_routed(&request.with_precondition(Precondition::Version(0))) {
        // A worker or an attempt without a response has converted it.
        Err(error) if error.has_code(Code::Conflict) => Ok(()),
        result => result.map(drop),
    }
}
