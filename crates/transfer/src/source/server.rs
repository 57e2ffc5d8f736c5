//! Lists the tubes of a running source server and fetches their jobs.

use std::ops::{AddAssign, SubAssign};

use trellis_api::tokens::Access;
use trellis_types::{
    JobId, Seconds, TubeName,
    limits::{IMPORT_BYTES_IN_FLIGHT_MAX, IMPORT_JOBS_IN_FLIGHT_MAX},
};
use trellis_wire::beanstalk::{
    Reply, Request,
    client::{parse_stats, parse_tube_list},
};

use crate::{
    client::{BeanstalkClient, JobStats, State},
    endpoint::{Address, Endpoint},
    job::{Job, check_size},
    server_error::ServerError,
};

/// The number of extra connections for stats and peeks. A node executes the reads of one connection
/// one at a time, and each needs a round trip to a majority.
const READ_CONNECTIONS: usize = 16;

/// The maximum number of tubes whose stats are requested in one batch. It also limits how many job
/// IDs after a peeked job are looked up at once.
const STATS_BATCH_MAX: u64 = 1_024;

/// The server from which an import takes jobs.
pub(crate) struct Source {
    pub(crate) client: BeanstalkClient,
    readers: Vec<BeanstalkClient>,
    /// The server's size limit for a job's body.
    pub(crate) body_bytes_max: u64,
    /// False once the server has refused a peek. Moving ready jobs does not require that right.
    may_peek: bool,
    /// How many bodies to request at once, so that they fit the byte limit even if each has the
    /// server's maximum size. It is at least one.
    bodies_per_round: usize,
    /// How many IDs after a peeked job are scanned for jobs in the same tube and state. It adapts
    /// to how many the last scan found.
    scan_window: u64,
}

/// Numbers of jobs, by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct JobCounts {
    pub ready: u64,
    pub delayed: u64,
    pub buried: u64,
    pub reserved: u64,
}

impl JobCounts {
    pub(crate) fn total(self) -> u64 {
        self.ready + self.delayed + self.buried + self.reserved
    }
}

impl AddAssign for JobCounts {
    fn add_assign(&mut self, other: Self) {
        self.ready += other.ready;
        self.delayed += other.delayed;
        self.buried += other.buried;
        self.reserved += other.reserved;
    }
}

impl SubAssign for JobCounts {
    fn sub_assign(&mut self, other: Self) {
        self.ready = self.ready.saturating_sub(other.ready);
        self.delayed = self.delayed.saturating_sub(other.delayed);
        self.buried = self.buried.saturating_sub(other.buried);
        self.reserved = self.reserved.saturating_sub(other.reserved);
    }
}

/// A tube on the source server.
pub(crate) struct SourceTube {
    pub name: TubeName,
    pub counts: JobCounts,
    /// Zero if the tube is not paused.
    pub pause_remaining: Seconds,
}

impl Drop for Source {
    fn drop(&mut self) {
        self.client.quit();
    }
}

impl Source {
    pub(crate) fn connect(endpoint: &Endpoint<'_>) -> Result<Self, ServerError> {
        endpoint.connect_with(Self::connect_to)
    }

    fn connect_to(address: Address<'_>) -> Result<Self, ServerError> {
        let mut client = BeanstalkClient::connect(address)?;
        let body_bytes_max = client.stat("max-job-size")?.max(1);
        let bodies = IMPORT_BYTES_IN_FLIGHT_MAX as u64 / body_bytes_max;
        let readers = (0..READ_CONNECTIONS).map(|_| BeanstalkClient::connect(address));
        Ok(Self {
            client,
            readers: readers.collect::<Result<_, _>>()?,
            body_bytes_max,
            may_peek: true,
            bodies_per_round: bodies.clamp(1, IMPORT_JOBS_IN_FLIGHT_MAX as u64) as usize,
            scan_window: IMPORT_JOBS_IN_FLIGHT_MAX as u64,
        })
    }

    /// Spreads requests over the read connections, and returns the replies in order. The requests
    /// must not depend on a connection's state.
    fn read_parallel(&mut self, requests: &[Request]) -> Result<Vec<Reply>, ServerError> {
        let per_connection = requests.len().div_ceil(READ_CONNECTIONS).max(1);
        for (reader, chunk) in self.readers.iter_mut().zip(requests.chunks(per_connection)) {
            reader.send(chunk);
        }
        let mut replies = Vec::with_capacity(requests.len());
        for (reader, chunk) in self.readers.iter_mut().zip(requests.chunks(per_connection)) {
            reader.receive(chunk.len(), &mut replies)?;
        }
        Ok(replies)
    }

    fn job_stats(
        &mut self,
        ids: impl Iterator<Item = JobId>,
    ) -> Result<Vec<Option<JobStats>>, ServerError> {
        let requests: Vec<_> = ids.map(Request::StatsJob).collect();
        let replies = self.read_parallel(&requests)?;
        self.client.parse_job_replies(&replies)
    }

    /// Returns the `wanted` tubes that exist, or all tubes if `wanted` is empty.
    pub(crate) fn tubes(&mut self, wanted: &[TubeName]) -> Result<Vec<SourceTube>, ServerError> {
        let mut names = wanted.to_vec();
        if names.is_empty() {
            let reply = self.client.call(Request::ListTubes)?;
            let Reply::Ok(yaml) = &reply else {
                return Err(self.client.unexpected("list-tubes", &reply));
            };
            names = parse_tube_list(yaml)
                .filter_map(|name| TubeName::parse(name.as_bytes()).ok())
                .collect();
        }
        let mut tubes = Vec::new();
        for chunk in names.chunks(STATS_BATCH_MAX as usize) {
            let requests: Vec<_> = chunk.iter().cloned().map(Request::StatsTube).collect();
            for (name, reply) in chunk.iter().zip(self.read_parallel(&requests)?) {
                match &reply {
                    Reply::Ok(yaml) => tubes.push(parse_tube_stats(name, yaml)),
                    Reply::NotFound => {}
                    Reply::UnknownCommand => {
                        return Err(self.client.refusal(Access::Consume, name, "take jobs"));
                    }
                    other => return Err(self.client.unexpected("stats-tube", other)),
                }
            }
        }
        for tube in &tubes {
            if tube.counts.total() == 0 && wanted.contains(&tube.name) {
                self.client.check_empty_tube(&tube.name)?;
            }
        }
        Ok(tubes)
    }

    /// Checks the permissions to peek at and delete the jobs that cannot be reserved: delayed jobs,
    /// buried jobs, and the jobs of a paused tube.
    pub(crate) fn check_rights(&mut self, tube: &SourceTube) -> Result<(), ServerError> {
        if tube.counts.delayed + tube.counts.buried > 0 || tube.pause_remaining > Seconds(0) {
            self.client.check_read(&tube.name, "peek at jobs")?;
            self.client.check_consume(&tube.name, "take jobs")?;
        }
        Ok(())
    }

    /// Reserves up to `jobs_max` ready jobs, so that no worker gets them during the move.
    ///
    /// A reserve counts as an attempt. If a job may be too large for the target, each is therefore
    /// peeked first, and the batch ends before one that is. If that job is the first, this fails.
    pub(crate) fn reserve_ready(
        &mut self,
        tube: &TubeName,
        jobs_max: usize,
        target_bytes_max: u64,
    ) -> Result<Vec<Job>, ServerError> {
        self.client.watch_only(tube)?;
        let (mut reserved, mut bytes) = (Vec::new(), 0);
        while reserved.len() < jobs_max && bytes < IMPORT_BYTES_IN_FLIGHT_MAX {
            let mut count = self.bodies_per_round.min(jobs_max - reserved.len());
            if self.may_peek && self.body_bytes_max > target_bytes_max {
                match self.check_next_size(tube, target_bytes_max) {
                    Err(error) if error.is_refusal && !reserved.is_empty() => break,
                    result => result?,
                }
                count = 1;
            }
            let requests = vec![Request::ReserveWithTimeout(Seconds(0)); count];
            let previous = reserved.len();
            self.client.send(&requests);
            let mut replies = Vec::with_capacity(count);
            // Stop at the first `UNKNOWN_COMMAND`, which means that permission was denied. The
            // server delays each such reply by a second.
            while replies.len() < count && replies.last() != Some(&Reply::UnknownCommand) {
                self.client.receive(1, &mut replies)?;
            }
            for reply in replies {
                match reply {
                    Reply::Reserved { job, body } => {
                        bytes += body.len();
                        reserved.push((job, body));
                    }
                    Reply::TimedOut | Reply::DeadlineSoon => {}
                    Reply::UnknownCommand => {
                        return Err(self.client.refusal(Access::Consume, tube, "take jobs"));
                    }
                    other => return Err(self.client.unexpected("reserve-with-timeout", &other)),
                }
            }
            if reserved.len() < previous + count {
                break;
            }
        }
        let all_stats = self.job_stats(reserved.iter().map(|(job, _)| *job))?;
        // A job that no longer exists is skipped.
        let jobs = reserved.into_iter().zip(all_stats);
        Ok(jobs
            .filter_map(|((id, body), stats)| Some(Job::new(id, &stats?, Seconds(0), body)))
            .collect())
    }

    /// Fails if the tube's next ready job is known to be too large for the target.
    fn check_next_size(&mut self, tube: &TubeName, bytes_max: u64) -> Result<(), ServerError> {
        self.client.use_tube(tube)?;
        match self.client.call(Request::PeekReady)? {
            Reply::Found { job, body } => check_size(job, tube, &body, bytes_max)?,
            Reply::NotFound => {}
            Reply::UnknownCommand => self.may_peek = false,
            other => return Err(self.client.unexpected("peek-ready", &other)),
        }
        Ok(())
    }

    /// Restarts the TTR of reserved jobs, and removes those whose reservation has already ended.
    pub(crate) fn keep_reserved(&mut self, jobs: &mut Vec<Job>) -> Result<(), ServerError> {
        let touches: Vec<_> = jobs.iter().map(|job| Request::Touch(job.id)).collect();
        let mut replies = self.client.pipeline(&touches)?.into_iter();
        jobs.retain(|_| replies.next() == Some(Reply::Touched));
        Ok(())
    }

    /// Reads a batch of jobs in `state` without reserving them. This is for delayed and buried
    /// jobs, and for the ready jobs of a paused tube. A reserved job would become ready if the
    /// import died.
    pub(crate) fn peek_jobs(
        &mut self,
        tube: &TubeName,
        state: State,
    ) -> Result<Vec<Job>, ServerError> {
        let peek = match state {
            State::Delayed => Request::PeekDelayed,
            State::Buried => Request::PeekBuried,
            State::Ready | State::Reserved => Request::PeekReady,
        };
        self.client.use_tube(tube)?;
        let first = match self.client.call(peek)? {
            Reply::Found { job, .. } => job,
            Reply::NotFound => return Ok(Vec::new()),
            Reply::UnknownCommand => {
                return Err(self.client.refusal(Access::Read, tube, "peek at jobs"));
            }
            other => return Err(self.client.unexpected("peek", &other)),
        };
        // A peek returns only one job. Similar jobs were often put together, so scan the IDs that
        // follow it.
        let last = first.0.saturating_add(self.scan_window);
        let ids: Vec<_> = (first.0..=last).map(JobId).collect();
        let all_stats = self.job_stats(ids.iter().copied())?;
        let mut found: Vec<(JobId, JobStats)> = ids
            .into_iter()
            .zip(all_stats)
            .filter_map(|(id, stats)| Some((id, stats?)))
            .filter(|(_, stats)| stats.tube == *tube && stats.state == state)
            .collect();
        if state == State::Ready {
            // The target orders jobs of equal priority by arrival. If the peeked job 100 is urgent,
            // an ordinary job 101 must not arrive before the ordinary jobs 1 to 99.
            let peeked = found.first().filter(|(id, _)| *id == first);
            let priority = peeked.map(|(_, stats)| stats.priority);
            found.retain(|(_, stats)| Some(stats.priority) == priority);
        }
        self.scan_window = match found.len() {
            0..=1 => (self.scan_window / 2).max(1),
            count if count < IMPORT_JOBS_IN_FLIGHT_MAX => {
                (self.scan_window * 2).min(STATS_BATCH_MAX)
            }
            _ => self.scan_window,
        };
        found.truncate(IMPORT_JOBS_IN_FLIGHT_MAX);

        let (mut jobs, mut bytes) = (Vec::with_capacity(found.len()), 0);
        for chunk in found.chunks(self.bodies_per_round) {
            let requests: Vec<_> = chunk.iter().map(|(id, _)| Request::Peek(*id)).collect();
            for ((id, stats), reply) in chunk.iter().zip(self.read_parallel(&requests)?) {
                match reply {
                    Reply::Found { body, .. } => {
                        bytes += body.len();
                        jobs.push(Job::new(*id, stats, stats.remaining_delay(), body));
                    }
                    // The job has left the tube, or else the next batch reports the refusal.
                    Reply::NotFound | Reply::UnknownCommand => {}
                    other => return Err(self.client.unexpected("peek", &other)),
                }
            }
            if bytes >= IMPORT_BYTES_IN_FLIGHT_MAX {
                break;
            }
        }
        Ok(jobs)
    }
}

impl JobStats {
    /// Returns the remaining delay plus one second. `stats-job` rounds down, and the copy should be
    /// late rather than early.
    fn remaining_delay(&self) -> Seconds {
        match self.state {
            State::Delayed => Seconds(self.time_left.saturating_add(1)),
            _ => Seconds(0),
        }
    }
}

fn parse_tube_stats(name: &TubeName, yaml: &[u8]) -> SourceTube {
    let number = |key: &str| {
        let value = parse_stats(yaml).find(|(stat_key, _)| *stat_key == key);
        value.and_then(|(_, value)| value.parse().ok()).unwrap_or(0)
    };
    SourceTube {
        name: name.clone(),
        counts: JobCounts {
            ready: number("current-jobs-ready"),
            delayed: number("current-jobs-delayed"),
            buried: number("current-jobs-buried"),
            reserved: number("current-jobs-reserved"),
        },
        pause_remaining: Seconds(u32::try_from(number("pause-time-left")).unwrap_or(u32::MAX)),
    }
}
