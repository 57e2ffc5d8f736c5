//! Reconstructs the set of jobs from binlog records, as beanstalkd does when it restarts.

use std::collections::{BTreeMap, BTreeSet};

use trellis_types::{JobId, TubeName};

use super::{Header, State};

/// The jobs that result from the binlog records applied so far. `P` is the caller's reference to a
/// body, such as a file position.
#[derive(Clone, Debug)]
pub struct Replay<P> {
    jobs: BTreeMap<JobId, LoggedJob<P>>,
    /// Jobs that are not deleted, but for which only short records have been read.
    without_body: BTreeSet<JobId>,
    records: u64,
}

/// A job that beanstalkd would have after a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedJob<P> {
    /// The header from the job's last record.
    pub header: Header,
    pub tube: TubeName,
    /// The location of the body.
    pub body: P,
    /// The position of the job's last record in the binlog. It determines the order of buried jobs.
    pub order: u64,
}

impl<P> Default for Replay<P> {
    fn default() -> Self {
        Self {
            jobs: BTreeMap::new(),
            without_body: BTreeSet::new(),
            records: 0,
        }
    }
}

impl<P> Replay<P> {
    /// Applies the next record. For a full record, `full` holds the tube and the location of the
    /// body.
    pub fn apply(&mut self, header: Header, full: Option<(TubeName, P)>) {
        self.records += 1;
        let (job, order) = (header.job, self.records);
        if header.state == State::Deleted {
            self.jobs.remove(&job);
            self.without_body.remove(&job);
            return;
        }
        if let Some((tube, body)) = full {
            self.without_body.remove(&job);
            let logged_job = LoggedJob {
                header,
                tube,
                body,
                order,
            };
            self.jobs.insert(job, logged_job);
            return;
        }
        match self.jobs.get_mut(&job) {
            Some(logged_job) => {
                let body_bytes = logged_job.header.body_bytes;
                logged_job.header = Header {
                    body_bytes,
                    ..header
                };
                logged_job.order = order;
            }
            // The full record was in a file that no longer exists. Normally a later record deletes
            // or rewrites the job.
            None => {
                self.without_body.insert(job);
            }
        }
    }

    /// Returns the jobs in ID order.
    pub fn into_jobs(self) -> impl Iterator<Item = LoggedJob<P>> {
        self.jobs.into_values()
    }

    /// The number of jobs that cannot be recovered, because no record deletes them and none has
    /// their body.
    pub fn missing_jobs(&self) -> usize {
        self.without_body.len()
    }
}

#[cfg(test)]
mod tests {
    use trellis_types::Priority;

    use super::*;

    fn header(job: u64, state: State) -> Header {
        Header {
            job: JobId(job),
            priority: Priority(0),
            delay_ns: 0,
            ttr_ns: 1_000_000_000,
            body_bytes: 1,
            created_ns: 1,
            deadline_ns: 0,
            reserves: 0,
            timeouts: 0,
            releases: 0,
            buries: 0,
            kicks: 0,
            state,
        }
    }

    #[test]
    fn the_last_record_of_a_job_wins() {
        let mut replay = Replay::default();
        let full = |location| Some((TubeName::default_tube(), location));
        replay.apply(header(1, State::Ready), full('a'));
        replay.apply(header(2, State::Ready), full('b'));
        replay.apply(header(3, State::Ready), full('c'));
        replay.apply(header(3, State::Buried), None);
        replay.apply(header(2, State::Deleted), None);
        replay.apply(header(1, State::Buried), None);
        // beanstalkd rewrites job 3 into a later file.
        replay.apply(header(3, State::Buried), full('d'));
        // The file with the full record of job 4 is gone, but the job is deleted later, so nothing
        // is missing.
        replay.apply(header(4, State::Ready), None);
        replay.apply(header(4, State::Deleted), None);
        assert_eq!(replay.missing_jobs(), 0);
        replay.apply(header(5, State::Delayed), None);
        assert_eq!(replay.missing_jobs(), 1);

        let jobs: Vec<_> = replay.into_jobs().collect();
        let summary: Vec<_> = jobs
            .iter()
            .map(|job| (job.header.job.0, job.header.state, job.body, job.order))
            .collect();
        assert_eq!(
            summary,
            [(1, State::Buried, 'a', 6), (3, State::Buried, 'd', 7)]
        );
    }
}
