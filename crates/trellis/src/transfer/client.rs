use std::{
    fmt,
    io::{self, Read as _, Write as _},
    net::TcpStream,
    str::FromStr,
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{
    Reply, Request,
    client::{ReplyDecoder, encode_request, parse_stats},
};

use super::endpoint::{Connection, Endpoint, Stream};

/// How long an answer may take. A node without a majority says so after `commit_timeout_ms`, 5 s.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a server may take to end a connection.
const QUIT_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection to a beanstalkd or to a node, on which many things are asked at once.
pub(super) struct BeanstalkClient {
    pub(super) address: String,
    stream: Box<dyn Stream>,
    socket: TcpStream,
    decoder: ReplyDecoder,
    /// Why not all was sent.
    send_error: Option<io::Error>,
}

/// A connection that is of no use any more. What was asked and not answered may have been done.
#[derive(Debug)]
pub(super) struct ServerError(pub String);

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What `stats-job` tells of a job, as far as it goes along.
#[derive(Clone, Debug)]
pub(super) struct JobStats {
    pub tube: TubeName,
    pub state: State,
    pub priority: Priority,
    /// The delay last asked for.
    pub delay: Seconds,
    /// Whole seconds until a delayed job is ready, cut off.
    pub time_left: u32,
    pub ttr: Seconds,
}

/// Where a job is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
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
    pub(super) fn connect(endpoint: Endpoint<'_>) -> Result<Self, ServerError> {
        let Connection {
            address,
            stream,
            socket,
        } = endpoint.connect(REPLY_TIMEOUT).map_err(ServerError)?;
        Ok(Self {
            address,
            stream,
            socket,
            decoder: ReplyDecoder::new(),
            send_error: None,
        })
    }

    /// Says goodbye: a queue takes a lost connection for the failure of each message that it had.
    pub(super) fn quit(&mut self) {
        self.send(&[Request::Quit]);
        // All is as well if it does not answer soon.
        let _ = self.socket.set_read_timeout(Some(QUIT_TIMEOUT));
        let _ = io::copy(&mut self.stream, &mut io::sink());
    }

    /// Asks all of it and then listens, so either the requests or the replies must be small. What was answered before
    /// a connection broke is in `replies`.
    pub(super) fn pipeline_into(
        &mut self,
        requests: &[Request],
        replies: &mut Vec<Reply>,
    ) -> Result<(), ServerError> {
        self.send(requests);
        self.receive(requests.len(), replies)
    }

    /// Asks and does not listen yet. Who has closed the connection may have answered a part before, so that is found out
    /// when it is listened to.
    pub(super) fn send(&mut self, requests: &[Request]) {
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

    /// Takes in so many replies.
    pub(super) fn receive(
        &mut self,
        count: usize,
        replies: &mut Vec<Reply>,
    ) -> Result<(), ServerError> {
        let mut buffer = vec![0; 64 * 1024];
        for _ in 0..count {
            let reply = loop {
                match self.decoder.step() {
                    Some(Ok(reply)) => break reply,
                    Some(Err(decode_error)) => return Err(self.error(&decode_error)),
                    None => {}
                }
                match self.stream.read(&mut buffer) {
                    Ok(0) => {
                        let closed = io::Error::other("the connection was closed");
                        let reason = self.send_error.take().unwrap_or(closed);
                        return Err(self.error(&reason));
                    }
                    Ok(count) => self.decoder.feed(&buffer[..count]),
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

    /// The same for who has no use for half of the replies.
    pub(super) fn pipeline(&mut self, requests: &[Request]) -> Result<Vec<Reply>, ServerError> {
        let mut replies = Vec::with_capacity(requests.len());
        self.pipeline_into(requests, &mut replies)?;
        Ok(replies)
    }

    /// One question.
    pub(super) fn call(&mut self, request: Request) -> Result<Reply, ServerError> {
        let mut replies = self.pipeline(&[request])?;
        Ok(replies.pop().unwrap_or(Reply::InternalError))
    }

    /// What `stats` says under `key`.
    pub(super) fn stat(&mut self, key: &str) -> Result<u64, ServerError> {
        let reply = self.call(Request::Stats)?;
        let Reply::Ok(yaml) = &reply else {
            return Err(self.unexpected("stats", &reply));
        };
        let value = parse_stats(yaml).find(|(name, _)| *name == key);
        let number = value.and_then(|(_, value)| value.parse().ok());
        number.ok_or_else(|| self.error(&format!("its stats lack {key}")))
    }

    /// What it knows of these jobs; `None` for those that are gone.
    pub(super) fn job_stats(
        &mut self,
        ids: impl Iterator<Item = JobId>,
    ) -> Result<Vec<Option<JobStats>>, ServerError> {
        let requests: Vec<_> = ids.map(Request::StatsJob).collect();
        let replies = self.pipeline(&requests)?;
        self.parse_job_replies(&replies)
    }

    /// Answers to `stats-job`.
    pub(super) fn parse_job_replies(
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

    /// A job's tube and body, if it is there: what makes it equal to another one.
    pub(super) fn tube_and_body(
        &mut self,
        job: JobId,
    ) -> Result<Option<(TubeName, Bytes)>, ServerError> {
        let stats = self.job_stats([job].into_iter())?.pop().flatten();
        match (stats, self.call(Request::Peek(job))?) {
            (Some(stats), Reply::Found { body, .. }) => Ok(Some((stats.tube, body))),
            (_, Reply::Found { .. } | Reply::NotFound) => Ok(None),
            (_, other) => Err(self.unexpected("peek", &other)),
        }
    }

    /// True if it was there and nobody else had it.
    pub(super) fn delete(&mut self, job: JobId) -> Result<bool, ServerError> {
        match self.call(Request::Delete(job))? {
            Reply::Deleted => Ok(true),
            Reply::NotFound => Ok(false),
            other => Err(self.unexpected("delete", &other)),
        }
    }

    /// For an answer that the protocol doesn't have there, such as `INTERNAL_ERROR`.
    pub(super) fn unexpected(&self, command: &str, reply: &Reply) -> ServerError {
        let mut line = BytesMut::new();
        reply.encode_line(&mut line);
        let line = String::from_utf8_lossy(&line);
        self.error(&format!(
            "unexpected reply {} to {command}",
            line.trim_end()
        ))
    }

    fn error(&self, reason: &dyn fmt::Display) -> ServerError {
        ServerError(format!("{}: {reason}", self.address))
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
