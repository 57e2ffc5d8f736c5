//! A blocking beanstalkd client with pipelining, for imports.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    io::{self, Read as _, Write as _},
    net::TcpStream,
    str::FromStr,
    time::{Duration, Instant},
};

use bytes::BytesMut;
use trellis_api::tokens::Access;
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{
    Reply, Request,
    client::{ReplyDecoder, encode_request, parse_stats},
};

use crate::{
    endpoint::{Address, Connection, Stream},
    server_error::ServerError,
};

/// How long to wait for a reply. This is well above the 5 s after which, by default, a node without
/// a majority reports an error.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait for the server to close the connection after `quit`.
const QUIT_TIMEOUT: Duration = Duration::from_secs(2);

/// What distinguishes a server from another one at the same address.
pub(crate) struct ServerIdentity {
    /// The cluster ID of each shard. beanstalkd has none.
    pub(crate) clusters: BTreeSet<String>,
    /// Whether a shard may be missing from `clusters`.
    pub(crate) is_partial: bool,
    /// The number of jobs that it has ever had, if that is certain. beanstalkd forgets its count at
    /// a restart, and a sharded cluster omits the shards that it has lost or cannot reach.
    pub(crate) total_jobs: Option<u64>,
}

/// A connection to a beanstalkd server or a Trellis node.
pub(crate) struct BeanstalkClient {
    pub(crate) address: String,
    stream: Box<dyn Stream>,
    socket: TcpStream,
    decoder: ReplyDecoder,
    buffer: Vec<u8>,
    used: Option<TubeName>,
    watched: TubeName,
    /// The error of the latest send. It is reported only if replies are missing.
    send_error: Option<io::Error>,
}

/// The fields of `stats-job` that an import needs.
#[derive(Clone, Debug)]
pub(crate) struct JobStats {
    pub tube: TubeName,
    pub state: State,
    pub priority: Priority,
    /// The delay given in the latest `put` or `release`.
    pub delay: Seconds,
    /// The seconds until a delayed job becomes ready, rounded down.
    pub time_left: u32,
    pub ttr: Seconds,
}

/// The state of a job, as reported by `stats-job`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Ready,
    Delayed,
    Reserved,
    Buried,
}

impl FromStr for State {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        Ok(match text {
            "ready" => Self::Ready,
            "delayed" => Self::Delayed,
            "reserved" => Self::Reserved,
            "buried" => Self::Buried,
            _ => return Err(()),
        })
    }
}

impl BeanstalkClient {
    pub(crate) fn connect(address: Address<'_>) -> Result<Self, ServerError> {
        let Connection {
            address,
            stream,
            socket,
        } = address.connect(REPLY_TIMEOUT)?;
        Ok(Self {
            address,
            stream,
            socket,
            decoder: ReplyDecoder::new(),
            buffer: vec![0; 64 * 1024],
            used: None,
            watched: TubeName::default_tube(),
            send_error: None,
        })
    }

    /// Sends `quit` and waits for the connection to close. A managed queue would count a plain
    /// disconnect as a failure of each reserved message.
    pub(crate) fn quit(&mut self) {
        self.send(&[Request::Quit]);
        // Errors and timeouts do not matter here, because the connection is no longer needed.
        let _ = self.socket.set_read_timeout(Some(QUIT_TIMEOUT));
        // Limit the total wait, and not only each read. If the client lacks permission to reserve,
        // the server refuses one pipelined reserve per second, so replies can keep arriving.
        let started = Instant::now();
        while started.elapsed() < QUIT_TIMEOUT
            && matches!(self.stream.read(&mut self.buffer), Ok(1..))
        {}
    }

    /// Sends all requests, then appends their replies to `replies`. After an error, `replies` has
    /// those that arrived before it.
    ///
    /// Nothing is read while sending, so either the requests or the replies must be small.
    pub(crate) fn pipeline_into(
        &mut self,
        requests: &[Request],
        replies: &mut Vec<Reply>,
    ) -> Result<(), ServerError> {
        self.send(requests);
        self.receive(requests.len(), replies)
    }

    /// Sends requests without reading. An error is deferred to [`Self::receive`], because the
    /// server may have answered some requests before it closed the connection.
    pub(crate) fn send(&mut self, requests: &[Request]) {
        let mut bytes = BytesMut::new();
        for request in requests {
            encode_request(request, &mut bytes);
        }
        self.send_error = self
            .stream
            .write_all(&bytes)
            .and_then(|()| self.stream.flush())
            .err();
    }

    /// Reads `count` replies and appends them to `replies`.
    pub(crate) fn receive(
        &mut self,
        count: usize,
        replies: &mut Vec<Reply>,
    ) -> Result<(), ServerError> {
        for _ in 0..count {
            let reply = loop {
                match self.decoder.step() {
                    Some(Ok(reply)) => break reply,
                    Some(Err(decode_error)) => return Err(self.error(&decode_error)),
                    None => {}
                }
                match self.stream.read(&mut self.buffer) {
                    Ok(0) => {
                        let closed = io::Error::other("the connection was closed");
                        let reason = self.send_error.take().unwrap_or(closed);
                        return Err(self.error(&reason));
                    }
                    Ok(count) => self.decoder.feed(&self.buffer[..count]),
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        let seconds = REPLY_TIMEOUT.as_secs();
                        return Err(self.error(&format!("no response within {seconds} s")));
                    }
                    Err(error) => return Err(self.error(&error)),
                }
            };
            replies.push(reply);
        }
        Ok(())
    }

    /// Like [`Self::pipeline_into`], but returns all replies or none.
    pub(crate) fn pipeline(&mut self, requests: &[Request]) -> Result<Vec<Reply>, ServerError> {
        let mut replies = Vec::with_capacity(requests.len());
        self.pipeline_into(requests, &mut replies)?;
        Ok(replies)
    }

    /// Sends one request and returns its reply.
    pub(crate) fn call(&mut self, request: Request) -> Result<Reply, ServerError> {
        let mut replies = self.pipeline(&[request])?;
        Ok(replies.pop().unwrap_or(Reply::InternalError))
    }

    /// Switches to `tube` and waits for the reply. If `use` failed, pipelined puts would go to the
    /// previous tube.
    pub(crate) fn use_tube(&mut self, tube: &TubeName) -> Result<(), ServerError> {
        if self.used.as_ref() != Some(tube) {
            match self.call(Request::Use(tube.clone()))? {
                Reply::Using(_) => self.used = Some(tube.clone()),
                other => return Err(self.unexpected("use", &other)),
            }
        }
        Ok(())
    }

    /// Switches to a tube with a random name, by which another connection can recognize this
    /// server.
    pub(crate) fn use_marker_tube(&mut self) -> Result<TubeName, ServerError> {
        let name = format!("trellis-import-{:016x}", rand::random::<u64>());
        let name = TubeName::parse(name.as_bytes())
            .map_err(|error| ServerError::new(error.to_string()))?;
        self.use_tube(&name)?;
        Ok(name)
    }

    /// Makes `tube` the only watched tube.
    pub(crate) fn watch_only(&mut self, tube: &TubeName) -> Result<(), ServerError> {
        if self.watched != *tube {
            let change = [
                Request::Watch(tube.clone()),
                Request::Ignore(self.watched.clone()),
            ];
            for reply in self.pipeline(&change)? {
                if !matches!(reply, Reply::Watching(_)) {
                    return Err(self.unexpected("watch and ignore", &reply));
                }
            }
            self.watched = tube.clone();
        }
        Ok(())
    }

    /// Like [`Self::job_stats`], for one job.
    pub(crate) fn stats_of(&mut self, job: JobId) -> Result<Option<JobStats>, ServerError> {
        Ok(self.job_stats([job].into_iter())?.pop().flatten())
    }

    /// Returns the numeric value of `key` in the server's `stats`.
    pub(crate) fn stat(&mut self, key: &str) -> Result<u64, ServerError> {
        let number = self.stats()?.get(key).and_then(|value| value.parse().ok());
        number.ok_or_else(|| self.error(&format!("its stats lack {key}")))
    }

    /// Returns whether the server is a Trellis node.
    pub(crate) fn is_trellis(&mut self) -> Result<bool, ServerError> {
        Ok(self.stats()?.contains_key("trellis-members"))
    }

    /// Fails if the server is in drain mode, in which it rejects every put.
    pub(crate) fn check_not_draining(&mut self) -> Result<(), ServerError> {
        if self
            .stats()?
            .get("draining")
            .is_some_and(|mode| mode == "true")
        {
            return Err(self.error(&"the server is draining and accepts no jobs"));
        }
        Ok(())
    }

    pub(crate) fn identity(&mut self) -> Result<ServerIdentity, ServerError> {
        let stats = self.stats()?;
        let is_trellis = stats.contains_key("trellis-members");
        let ids = stats.get("trellis-clusters").map_or("", |ids| ids);
        let clusters: BTreeSet<_> = ids.split_whitespace().map(str::to_owned).collect();
        let silent_shards = stats.get("trellis-silent-groups");
        let total_jobs = match silent_shards {
            None if is_trellis => stats.get("total-jobs").and_then(|total| total.parse().ok()),
            _ => None,
        };
        Ok(ServerIdentity {
            is_partial: (is_trellis && clusters.is_empty())
                || silent_shards.is_some_and(|shards| !shards.is_empty()),
            clusters,
            total_jobs,
        })
    }

    /// Returns whether the server counts no job, past or present. Unlike
    /// [`ServerIdentity::total_jobs`], this trusts any server's counts.
    pub(crate) fn counts_no_jobs(&mut self) -> Result<bool, ServerError> {
        let stats = self.stats()?;
        // After a restart, beanstalkd omits the jobs of its binlog from `total-jobs`.
        let counts = [
            "total-jobs",
            "current-jobs-ready",
            "current-jobs-reserved",
            "current-jobs-delayed",
            "current-jobs-buried",
        ];
        let is_zero = |key| stats.get(key).is_some_and(|count| count == "0");
        Ok(counts.into_iter().all(is_zero))
    }

    fn stats(&mut self) -> Result<BTreeMap<String, String>, ServerError> {
        let reply = self.call(Request::Stats)?;
        let Reply::Ok(yaml) = &reply else {
            return Err(self.unexpected("stats", &reply));
        };
        let pairs = parse_stats(yaml).map(|(name, value)| (name.to_owned(), value.to_owned()));
        Ok(pairs.collect())
    }

    /// Runs `stats-job` for each ID. The result is `None` for a job that does not exist.
    pub(crate) fn job_stats(
        &mut self,
        ids: impl Iterator<Item = JobId>,
    ) -> Result<Vec<Option<JobStats>>, ServerError> {
        let requests: Vec<_> = ids.map(Request::StatsJob).collect();
        let replies = self.pipeline(&requests)?;
        self.parse_job_replies(&replies)
    }

    /// Parses replies to `stats-job`.
    pub(crate) fn parse_job_replies(
        &self,
        replies: &[Reply],
    ) -> Result<Vec<Option<JobStats>>, ServerError> {
        let stats = replies.iter().map(|reply| match reply {
            Reply::NotFound => Ok(None),
            Reply::Ok(yaml) => match parse_job_stats(yaml) {
                Some(stats) => Ok(Some(stats)),
                None => Err(self.unexpected("stats-job", reply)),
            },
            other => Err(self.unexpected("stats-job", other)),
        });
        stats.collect()
    }

    /// Deletes a job. Returns false if it does not exist, another client has reserved it, or the
    /// import lacks the permission.
    pub(crate) fn delete(&mut self, job: JobId) -> Result<bool, ServerError> {
        match self.call(Request::Delete(job))? {
            Reply::Deleted => Ok(true),
            Reply::NotFound | Reply::UnknownCommand => Ok(false),
            other => Err(self.unexpected("delete", &other)),
        }
    }

    /// Builds the error for a reply that the import cannot handle, such as `INTERNAL_ERROR`.
    pub(crate) fn unexpected(&self, command: &str, reply: &Reply) -> ServerError {
        let mut line = BytesMut::new();
        reply.encode_line(&mut line);
        let line = String::from_utf8_lossy(&line);
        self.error(&format!(
            "unexpected reply {} to {command}",
            line.trim_end()
        ))
    }

    /// Builds the error for a missing right. `purpose` starts with a verb, as in "put jobs".
    pub(crate) fn refusal(
        &self,
        access: Access,
        tube: &dyn fmt::Display,
        purpose: &str,
    ) -> ServerError {
        let access = access.name();
        let reason = format!("the import needs the permission {access}:{tube} to {purpose}");
        ServerError::refused(format!("{}: {reason}", self.address))
    }

    fn error(&self, reason: &dyn fmt::Display) -> ServerError {
        ServerError::new(format!("{}: {reason}", self.address))
    }
}

fn parse_job_stats(yaml: &[u8]) -> Option<JobStats> {
    let value_of = |key: &str| Some(parse_stats(yaml).find(|(name, _)| *name == key)?.1);
    let number = |key: &str| value_of(key)?.parse::<u32>().ok();
    Some(JobStats {
        tube: TubeName::parse(value_of("tube")?.as_bytes()).ok()?,
        state: value_of("state")?.parse().ok()?,
        priority: Priority(number("pri")?),
        delay: Seconds(number("delay")?),
        time_left: number("time-left")?,
        ttr: Seconds(number("ttr")?),
    })
}
