//! Puts jobs into the target server through the beanstalkd protocol.

use trellis_api::tokens::Access;
use trellis_cli::output::notice;
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use crate::{
    client::{BeanstalkClient, State},
    endpoint::{Address, Endpoint},
    job::Job,
    server_error::ServerError,
};

const BURY_DELAY: Seconds = Seconds(trellis_types::limits::IMPORT_BURY_DELAY_SECONDS);

/// The server into which an import puts jobs.
pub(crate) struct Target {
    pub(crate) client: BeanstalkClient,
    /// The server's size limit for a job's body.
    pub(crate) body_bytes_max: u64,
    /// Whether the server has `reserve-job`, which is needed to bury a job without making it ready
    /// first.
    pub(crate) supports_bury: bool,
}

/// The result of one put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PutOutcome {
    /// The job was created with this ID.
    Inserted(JobId),
    /// The job is not in the target, because it was rejected or not sent.
    NotInserted,
    /// There was no reply, or one such as `INTERNAL_ERROR` that leaves the outcome open.
    Unknown,
}

impl Target {
    pub(crate) fn connect(endpoint: &Endpoint<'_>) -> Result<Self, ServerError> {
        endpoint.connect_with(Self::connect_to)
    }

    fn connect_to(address: Address<'_>) -> Result<Self, ServerError> {
        let mut client = BeanstalkClient::connect(address)?;
        let body_bytes_max = client.stat("max-job-size")?;
        let supports_bury = matches!(
            client.call(Request::ReserveJob(JobId(0)))?,
            Reply::NotFound | Reply::Reserved { .. }
        );
        Ok(Self {
            client,
            body_bytes_max,
            supports_bury,
        })
    }

    /// Checks the rights on a tube, as far as that is possible without putting a job.
    pub(crate) fn check_rights(
        &mut self,
        tube: &TubeName,
        has_buried: bool,
    ) -> Result<(), ServerError> {
        if self.client.call(Request::StatsTube(tube.clone()))? == Reply::UnknownCommand {
            return Err(self.client.refusal(Access::Produce, tube, "put jobs"));
        }
        if has_buried {
            self.client.check_consume(tube, "bury jobs")?;
        }
        Ok(())
    }

    /// Puts jobs in order. Returns one outcome per job, and an error unless all were inserted.
    pub(crate) fn put(&mut self, jobs: &[Job]) -> (Vec<PutOutcome>, Option<ServerError>) {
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
            self.client.use_tube(&first.tube)?;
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
        for (index, job) in jobs.iter().enumerate() {
            let outcome = match replies.get(index) {
                Some(Reply::Inserted(target_id)) => PutOutcome::Inserted(*target_id),
                // beanstalkd buried the job for lack of memory. It is deleted below and counts as
                // rejected.
                Some(Reply::InsertedBuried(target_id)) => {
                    to_delete.push(*target_id);
                    PutOutcome::NotInserted
                }
                Some(Reply::OutOfMemory | Reply::Draining | Reply::JobTooBig) => {
                    PutOutcome::NotInserted
                }
                Some(Reply::UnknownCommand) => {
                    error = Some(self.client.refusal(Access::Produce, &job.tube, "put jobs"));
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

    /// Buries jobs that were put with [`BURY_DELAY`]. A job is reserved in between, and would
    /// become ready if the connection were lost then. Each `reserve-job` is pipelined with its
    /// `bury` to keep that time short.
    pub(crate) fn bury(
        &mut self,
        jobs: &[(JobId, Priority, &TubeName)],
    ) -> Result<(), ServerError> {
        let reserve_and_bury =
            |&(job, priority, _): &_| [Request::ReserveJob(job), Request::Bury { job, priority }];
        let requests: Vec<_> = jobs.iter().flat_map(reserve_and_bury).collect();
        for (index, reply) in self.client.pipeline(&requests)?.into_iter().enumerate() {
            let (job, _, tube) = jobs[index / 2];
            let is_reserve = index % 2 == 0;
            if is_reserve
                && matches!(reply, Reply::NotFound | Reply::UnknownCommand)
                && self.client.may_consume(tube)? != Some(true)
            {
                let purpose =
                    format!("bury job {job}. That copy remains in the target as a delayed job");
                return Err(self.client.refusal(Access::Consume, tube, &purpose));
            }
            if !matches!(reply, Reply::Reserved { .. } | Reply::Buried) {
                return Err(self.client.unexpected("reserve-job and bury", &reply));
            }
        }
        Ok(())
    }

    /// Returns the job's priority if it was put with [`BURY_DELAY`] and is not buried yet.
    pub(crate) fn pending_bury_priority(
        &mut self,
        target_id: JobId,
    ) -> Result<Option<Priority>, ServerError> {
        let stats = self.client.stats_of(target_id)?;
        let pending = stats.filter(|job| job.state == State::Delayed && job.delay == BURY_DELAY);
        Ok(pending.map(|job| job.priority))
    }

    /// Pauses a tube for the rest of its pause on the source.
    pub(crate) fn pause(&mut self, tube: &TubeName, remaining: Seconds) -> Result<(), ServerError> {
        self.client.use_tube(tube)?;
        let pause = Request::PauseTube {
            tube: tube.clone(),
            delay: remaining,
        };
        match self.client.call(pause)? {
            Reply::Paused => Ok(()),
            Reply::UnknownCommand if self.client.is_trellis()? => {
                Err(self
                    .client
                    .refusal(Access::Admin, tube, "copy the tube's pause"))
            }
            Reply::UnknownCommand => {
                notice(&format!(
                    "the target does not support pause-tube, so {tube} is not paused"
                ));
                Ok(())
            }
            other => Err(self.client.unexpected("pause-tube", &other)),
        }
    }
}
