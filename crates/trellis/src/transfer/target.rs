use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::{
    client::{BeanstalkClient, ServerError, State},
    endpoint::Endpoint,
    job::Job,
};

/// A job that goes on to be buried is put with this delay first, 136 years: no worker gets it in between.
const BURY_DELAY: Seconds = Seconds(u32::MAX);

/// The server that jobs are put into.
pub(super) struct Target {
    pub(super) client: BeanstalkClient,
    used: Option<TubeName>,
    /// Its longest job, in bytes.
    pub(super) body_bytes_max: u64,
    /// Whether it knows `reserve-job`, without which nothing can be buried there unseen.
    pub(super) supports_bury: bool,
}

/// What became of one put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PutOutcome {
    /// It is there, under this id.
    Inserted(JobId),
    /// It is not there.
    NotInserted,
    /// There was no answer, or none that tells.
    Unknown,
}

impl Target {
    pub(super) fn connect(endpoint: Endpoint<'_>) -> Result<Self, ServerError> {
        let mut client = BeanstalkClient::connect(endpoint)?;
        let body_bytes_max = client.stat("max-job-size")?;
        let supports_bury = matches!(
            client.call(Request::ReserveJob(JobId(0)))?,
            Reply::NotFound | Reply::Reserved { .. }
        );
        Ok(Self {
            client,
            used: None,
            body_bytes_max,
            supports_bury,
        })
    }

    /// Puts them in order. One fate for each, and why not all are in.
    pub(super) fn put(&mut self, jobs: &[Job]) -> (Vec<PutOutcome>, Option<ServerError>) {
        let mut outcomes = Vec::with_capacity(jobs.len());
        let mut error = None;
        for group in jobs.chunk_by(|job, next| job.tube == next.tube) {
            error = self.put_in_one_tube(group, &mut outcomes).err();
            if error.is_some() {
                break;
            }
        }
        outcomes.resize(jobs.len(), PutOutcome::NotInserted);
        (outcomes, error)
    }

    fn put_in_one_tube(
        &mut self,
        jobs: &[Job],
        outcomes: &mut Vec<PutOutcome>,
    ) -> Result<(), ServerError> {
        if let Some(first) = jobs.first() {
            self.use_tube(&first.tube)?;
        }
        let put = |job: &Job| Request::Put {
            priority: job.priority,
            delay: if job.buried { BURY_DELAY } else { job.delay },
            ttr: job.ttr,
            body: job.body.clone(),
        };
        let puts: Vec<_> = jobs.iter().map(put).collect();
        let mut replies = Vec::with_capacity(jobs.len());
        let mut error = self.client.pipeline_into(&puts, &mut replies).err();
        let mut to_delete = Vec::new();
        for index in 0..jobs.len() {
            let outcome = match replies.get(index) {
                Some(Reply::Inserted(target_id)) => PutOutcome::Inserted(*target_id),
                // beanstalkd had no memory to make it ready.
                Some(Reply::InsertedBuried(target_id)) => {
                    to_delete.push(*target_id);
                    PutOutcome::NotInserted
                }
                Some(Reply::OutOfMemory | Reply::Draining | Reply::JobTooBig) => {
                    PutOutcome::NotInserted
                }
                Some(_) | None => PutOutcome::Unknown,
            };
            if let (None, Some(reply)) = (&error, replies.get(index))
                && !matches!(outcome, PutOutcome::Inserted(_))
            {
                error = Some(self.client.unexpected("put", reply));
            }
            outcomes.push(outcome);
        }
        for target_id in to_delete {
            self.client.delete(target_id)?;
        }
        error.map_or(Ok(()), Err)
    }

    /// Buries jobs that were put for that. Both commands of a job go in one write, so no worker sees it in between.
    pub(super) fn bury(
        &mut self,
        jobs: impl Iterator<Item = (JobId, Priority)>,
    ) -> Result<(), ServerError> {
        let reserve_and_bury =
            |(job, priority)| [Request::ReserveJob(job), Request::Bury { job, priority }];
        let requests: Vec<_> = jobs.flat_map(reserve_and_bury).collect();
        for reply in self.client.pipeline(&requests)? {
            if !matches!(reply, Reply::Reserved { .. } | Reply::Buried) {
                return Err(self.client.unexpected("reserve-job and bury", &reply));
            }
        }
        Ok(())
    }

    /// The priority of a job that was put to be buried and is not yet; nobody else has seen it.
    pub(super) fn pending_bury_priority(
        &mut self,
        target_id: JobId,
    ) -> Result<Option<Priority>, ServerError> {
        let stats = self
            .client
            .job_stats([target_id].into_iter())?
            .pop()
            .flatten();
        let pending = stats.filter(|job| job.state == State::Delayed && job.delay == BURY_DELAY);
        Ok(pending.map(|job| job.priority))
    }

    /// Pauses a tube for as long as it is paused where its jobs come from.
    pub(super) fn pause(&mut self, tube: &TubeName, remaining: Seconds) -> Result<(), ServerError> {
        self.use_tube(tube)?;
        let pause = Request::PauseTube {
            tube: tube.clone(),
            delay: remaining,
        };
        match self.client.call(pause)? {
            Reply::Paused => Ok(()),
            other => Err(self.client.unexpected("pause-tube", &other)),
        }
    }

    /// Uses a tube with a random name, by which another connection can recognize this server.
    pub(super) fn use_marker_tube(&mut self) -> Result<TubeName, ServerError> {
        let name = format!("trellis-import-{:016x}", rand::random::<u64>());
        let name =
            TubeName::parse(name.as_bytes()).map_err(|error| ServerError(error.to_string()))?;
        self.use_tube(&name)?;
        Ok(name)
    }

    /// A put goes where the last `use` went that succeeded, so its answer is waited for.
    pub(super) fn use_tube(&mut self, tube: &TubeName) -> Result<(), ServerError> {
        if self.used.as_ref() != Some(tube) {
            match self.client.call(Request::Use(tube.clone()))? {
                Reply::Using(_) => self.used = Some(tube.clone()),
                other => return Err(self.client.unexpected("use", &other)),
            }
        }
        Ok(())
    }
}
