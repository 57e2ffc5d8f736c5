//! Finds out which rights a node with `listen_auth` gives to the import.
//!
//! No command lists a client's rights. A refused command on a job can get `NOT_FOUND`, as if the
//! job did not exist. These probes therefore use commands on tubes, which are refused with the
//! unambiguous `UNKNOWN_COMMAND`.

use trellis_api::tokens::Access;
use trellis_types::{JobId, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request, client::parse_stats};

use crate::{
    client::{BeanstalkClient, State},
    server_error::ServerError,
};

impl BeanstalkClient {
    /// Returns whether the server may refuse a command on a tube whose name starts with `prefix`.
    ///
    /// The probe sends `pause-tube` for a nonexistent tube with that prefix, which needs `admin`
    /// and changes nothing. Under most placement rules, the prefix also routes the probe to the
    /// same shard as the real tubes.
    pub(crate) fn is_restricted(&mut self, prefix: &str) -> Result<bool, ServerError> {
        if !self.is_trellis()? {
            return Ok(false);
        }
        // A name has at most 200 bytes.
        let name = format!("{prefix:.170}+{:016x}-import-probe", rand::random::<u64>());
        let tube = TubeName::parse(name.as_bytes())
            .map_err(|error| ServerError::new(error.to_string()))?;
        let delay = Seconds(0);
        match self.call(Request::PauseTube { tube, delay })? {
            Reply::UnknownCommand | Reply::InternalError => Ok(true),
            Reply::NotFound => Ok(false),
            other => Err(self.unexpected("pause-tube", &other)),
        }
    }

    /// Returns whether the import has `consume` on the tube. The only test is to send a reserve.
    /// Returns `None` without testing if the reserve would take a job and use up one of its
    /// attempts.
    pub(crate) fn may_consume(&mut self, tube: &TubeName) -> Result<Option<bool>, ServerError> {
        if !self.is_restricted(tube.as_str())? {
            return Ok(Some(true));
        }
        self.watch_only(tube)?;
        match self.call(Request::StatsTube(tube.clone()))? {
            Reply::Ok(yaml) => {
                let is_zero = |key| parse_stats(&yaml).any(|pair| pair == (key, "0"));
                if !is_zero("current-jobs-ready") && is_zero("pause-time-left") {
                    return Ok(None);
                }
            }
            Reply::NotFound => {}
            Reply::UnknownCommand => return Ok(Some(false)),
            other => return Err(self.unexpected("stats-tube", &other)),
        }
        match self.call(Request::ReserveWithTimeout(Seconds(0)))? {
            Reply::UnknownCommand => return Ok(Some(false)),
            Reply::TimedOut | Reply::DeadlineSoon => {}
            // The reserve was only a permission test, but a job became ready just before it.
            // Release that job.
            Reply::Reserved { job, .. } => {
                if let Some(stats) = self.stats_of(job)? {
                    self.call(Request::Release {
                        job,
                        priority: stats.priority,
                        delay: Seconds(0),
                    })?;
                }
            }
            other => return Err(self.unexpected("reserve-with-timeout", &other)),
        }
        Ok(Some(true))
    }

    /// Fails if the import is known to lack `consume` on the tube.
    pub(crate) fn check_consume(
        &mut self,
        tube: &TubeName,
        purpose: &str,
    ) -> Result<(), ServerError> {
        match self.may_consume(tube)? {
            Some(false) => Err(self.refusal(Access::Consume, tube, purpose)),
            Some(true) | None => Ok(()),
        }
    }

    /// Fails if the import lacks `read` on the tube.
    pub(crate) fn check_read(&mut self, tube: &TubeName, purpose: &str) -> Result<(), ServerError> {
        self.use_tube(tube)?;
        match self.call(Request::PeekBuried)? {
            Reply::Found { .. } | Reply::NotFound => Ok(()),
            Reply::UnknownCommand => Err(self.refusal(Access::Read, tube, purpose)),
            other => Err(self.unexpected("peek-buried", &other)),
        }
    }

    /// Checks that `tube` is as empty as its statistics say. A node shows `default` as empty to a
    /// client that has no permission on it.
    pub(crate) fn check_empty_tube(&mut self, tube: &TubeName) -> Result<(), ServerError> {
        if !tube.is_default() || !self.is_trellis()? {
            return Ok(());
        }
        match self.check_read(tube, "count jobs") {
            Err(error) if error.is_refusal => self.check_consume(tube, "take jobs"),
            result => result,
        }
    }

    /// Checks that a `NOT_FOUND` from `stats-job` means that the job is gone. Fails if the import
    /// may instead lack the permission to see the job.
    pub(crate) fn check_missing_job(
        &mut self,
        tube: &TubeName,
        job: JobId,
    ) -> Result<(), ServerError> {
        match self.check_read(tube, &format!("check job {job}")) {
            Err(error) if error.is_refusal && self.may_consume(tube)? == Some(true) => Ok(()),
            result => result,
        }
    }

    /// Call this after [`Self::delete`] has returned false. Fails if the cause is known to be a
    /// missing permission. The job must be one that no worker can have reserved meanwhile.
    pub(crate) fn check_failed_delete(
        &mut self,
        tube: &TubeName,
        job: JobId,
    ) -> Result<(), ServerError> {
        let is_refused = match self.may_consume(tube)? {
            Some(is_allowed) => !is_allowed,
            None => {
                let stats = self.stats_of(job)?;
                stats.is_some_and(|stats| stats.state != State::Reserved)
            }
        };
        if is_refused {
            return Err(self.refusal(Access::Consume, tube, &format!("delete job {job}")));
        }
        Ok(())
    }
}
