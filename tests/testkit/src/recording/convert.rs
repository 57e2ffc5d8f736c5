//! Converts between the calls and replies of the checker's history and the messages of the
//! beanstalkd protocol.

use std::{collections::HashMap, time::Duration};

use trellis_checker::history::{Body, Call, JobState, JobStats, Reply, TubeStats};
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{self, Request};

/// How long a client waits for a reply, in addition to a reserve's own timeout, before it closes
/// the connection. This exceeds the time after which a node without a majority replies with an
/// error (design 9).
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(12);

/// Returns how long a client waits for the reply to `call`.
pub(super) fn reply_timeout(call: &Call) -> Duration {
    match call {
        Call::Reserve {
            timeout: Some(seconds),
            ..
        } => REPLY_TIMEOUT + Duration::from_millis(seconds.as_ms()),
        _ => REPLY_TIMEOUT,
    }
}

/// Returns the protocol request for `call`.
pub(super) fn to_request(call: &Call) -> Request {
    match call.clone() {
        Call::Put {
            priority,
            delay,
            ttr,
            body,
            ..
        } => {
            let key = body.key.unwrap_or_default();
            Request::Put {
                priority,
                delay,
                ttr,
                body: Body::content(&key, body.bytes).into(),
            }
        }
        Call::Reserve { timeout: None, .. } => Request::Reserve,
        Call::Reserve {
            timeout: Some(seconds),
            ..
        } => Request::ReserveWithTimeout(seconds),
        Call::ReserveJob { job } => Request::ReserveJob(job),
        Call::Delete { job } => Request::Delete(job),
        Call::Release {
            job,
            priority,
            delay,
        } => Request::Release {
            job,
            priority,
            delay,
        },
        Call::Bury { job, priority } => Request::Bury { job, priority },
        Call::Touch { job } => Request::Touch(job),
        Call::Kick { bound, .. } => Request::Kick { bound },
        Call::KickJob { job } => Request::KickJob(job),
        Call::Peek { job } => Request::Peek(job),
        Call::PeekReady { .. } => Request::PeekReady,
        Call::PeekDelayed { .. } => Request::PeekDelayed,
        Call::PeekBuried { .. } => Request::PeekBuried,
        Call::StatsJob { job } => Request::StatsJob(job),
        Call::StatsTube { tube } => Request::StatsTube(tube),
        Call::PauseTube { tube, delay } => Request::PauseTube { tube, delay },
    }
}

/// Converts the server's reply to `call` into the form that the history records.
pub(super) fn to_history_reply(call: &Call, reply: beanstalk::Reply) -> Reply {
    use beanstalk::Reply as Wire;
    match reply {
        Wire::Inserted(job) => Reply::Inserted { job },
        Wire::Reserved { job, body } => Reply::Reserved {
            job,
            body: Body::from_content(&body),
        },
        Wire::Found { job, body } => Reply::Found {
            job,
            body: Body::from_content(&body),
        },
        Wire::DeadlineSoon => Reply::DeadlineSoon,
        Wire::TimedOut => Reply::TimedOut,
        Wire::Deleted => Reply::Deleted,
        Wire::Released => Reply::Released,
        Wire::Buried => Reply::Buried,
        Wire::Touched => Reply::Touched,
        Wire::Kicked(count) => Reply::Kicked { count },
        Wire::KickedJob => Reply::KickedJob,
        Wire::Paused => Reply::Paused,
        Wire::NotFound => Reply::NotFound,
        Wire::OutOfMemory => Reply::OutOfMemory,
        Wire::Draining => Reply::Draining,
        Wire::InternalError => Reply::InternalError,
        Wire::Ok(yaml) => {
            let yaml = Yaml::parse(&yaml);
            let stats = match call {
                Call::StatsJob { .. } => yaml.job_stats().map(Reply::JobStats),
                Call::StatsTube { .. } => yaml.tube_stats().map(Reply::TubeStats),
                _ => None,
            };
            stats.unwrap_or_else(|| Reply::Other {
                line: format!("OK {:?}", yaml.0),
            })
        }
        other => Reply::Other {
            line: format!("{other:?}"),
        },
    }
}

/// The flat YAML mapping of a statistics reply.
#[derive(Debug)]
pub(super) struct Yaml(HashMap<String, String>);

impl Yaml {
    /// Parses the body of an `OK` reply.
    pub(super) fn parse(text: &[u8]) -> Self {
        let text = String::from_utf8_lossy(text);
        let pairs = text.lines().filter_map(|line| line.split_once(": "));
        Self(
            pairs
                .map(|(key, value)| (key.to_owned(), value.trim_matches('"').to_owned()))
                .collect(),
        )
    }

    /// Parses a YAML list, such as the body of a reply to `list-tubes`.
    pub(super) fn parse_list(text: &[u8]) -> Vec<String> {
        let text = String::from_utf8_lossy(text);
        let entries = text.lines().filter_map(|line| line.strip_prefix("- "));
        entries.map(str::to_owned).collect()
    }

    /// Returns the value of `key`, or `None` if it is missing or not a number.
    pub(super) fn number<N: std::str::FromStr>(&self, key: &str) -> Option<N> {
        self.0.get(key)?.parse().ok()
    }

    fn tube_name(&self, key: &str) -> Option<TubeName> {
        TubeName::parse(self.0.get(key)?.as_bytes()).ok()
    }

    /// Interprets the mapping as a reply to `stats-job`.
    pub(super) fn job_stats(&self) -> Option<JobStats> {
        let state = match self.0.get("state")?.as_str() {
            "ready" => JobState::Ready,
            "delayed" => JobState::Delayed,
            "reserved" => JobState::Reserved,
            "buried" => JobState::Buried,
            _ => return None,
        };
        Some(JobStats {
            job: JobId(self.number("id")?),
            tube: self.tube_name("tube")?,
            state,
            priority: Priority(self.number("pri")?),
            age: self.number("age")?,
            delay: Seconds(self.number("delay")?),
            ttr: Seconds(self.number("ttr")?),
            time_left: self.number("time-left")?,
            reserves: self.number("reserves")?,
            timeouts: self.number("timeouts")?,
            releases: self.number("releases")?,
            buries: self.number("buries")?,
            kicks: self.number("kicks")?,
        })
    }

    /// Interprets the mapping as a reply to `stats-tube`.
    pub(super) fn tube_stats(&self) -> Option<TubeStats> {
        Some(TubeStats {
            tube: self.tube_name("name")?,
            urgent: self.number("current-jobs-urgent")?,
            ready: self.number("current-jobs-ready")?,
            reserved: self.number("current-jobs-reserved")?,
            delayed: self.number("current-jobs-delayed")?,
            buried: self.number("current-jobs-buried")?,
            total_jobs: self.number("total-jobs")?,
            deletes: self.number("cmd-delete")?,
        })
    }
}
