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
    client::{ReplyDecoder, encode_request, facts},
};

use super::endpoint::{Connection, Endpoint, Stream};

/// How long an answer may take. A node without a majority says so after `commit_timeout_ms`, 5 s.
const ANSWER_MAX: Duration = Duration::from_secs(30);

/// How long a server may take to end a connection.
const LEAVE_MAX: Duration = Duration::from_secs(2);

/// A connection to a beanstalkd or to a node, on which many things are asked at once.
pub(super) struct Server {
    pub(super) address: String,
    stream: Box<dyn Stream>,
    socket: TcpStream,
    decoder: ReplyDecoder,
    /// Why not all was sent.
    unsent: Option<io::Error>,
}

/// A connection that is of no use any more. What was asked and not answered may have been done.
#[derive(Debug)]
pub(super) struct Lost(pub String);

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What `stats-job` tells of a job, as far as it goes along.
#[derive(Clone, Debug)]
pub(super) struct JobFacts {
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

    fn from_str(word: &str) -> Result<Self, ()> {
        Ok(match word {
            "ready" => Self::Ready,
            "delayed" => Self::Delayed,
            "reserved" => Self::Reserved,
            "buried" => Self::Buried,
            _ => return Err(()),
        })
    }
}

impl Server {
    pub(super) fn connect(endpoint: Endpoint<'_>) -> Result<Self, Lost> {
        let Connection {
            address,
            stream,
            socket,
        } = endpoint.connect(ANSWER_MAX).map_err(Lost)?;
        Ok(Self {
            address,
            stream,
            socket,
            decoder: ReplyDecoder::new(),
            unsent: None,
        })
    }

    /// Says goodbye: a queue takes a lost connection for the failure of each message that it had.
    pub(super) fn leave(&mut self) {
        self.send(&[Request::Quit]);
        // All is as well if it does not answer soon.
        let _ = self.socket.set_read_timeout(Some(LEAVE_MAX));
        let _ = io::copy(&mut self.stream, &mut io::sink());
    }

    /// Asks all of it and then listens, so either the requests or the replies must be small. What was answered before
    /// a connection broke is in `replies`.
    pub(super) fn ask_into(
        &mut self,
        requests: &[Request],
        replies: &mut Vec<Reply>,
    ) -> Result<(), Lost> {
        self.send(requests);
        self.hear(requests.len(), replies)
    }

    /// Asks and does not listen yet. Who has closed the connection may have answered a part before, so that is found out
    /// when it is listened to.
    pub(super) fn send(&mut self, requests: &[Request]) {
        let mut bytes = BytesMut::new();
        for request in requests {
            encode_request(request, &mut bytes);
        }
        self.unsent = self
            .stream
            .write_all(&bytes)
            .and_then(|()| self.stream.flush())
            .err();
    }

    /// Takes in so many replies.
    pub(super) fn hear(&mut self, count: usize, replies: &mut Vec<Reply>) -> Result<(), Lost> {
        let mut read = vec![0; 64 * 1024];
        for _ in 0..count {
            let reply = loop {
                match self.decoder.step() {
                    Some(Ok(reply)) => break reply,
                    Some(Err(bad)) => return Err(self.lost(&bad)),
                    None => {}
                }
                match self.stream.read(&mut read) {
                    Ok(0) => {
                        let closed = io::Error::other("the connection was closed");
                        let why = self.unsent.take().unwrap_or(closed);
                        return Err(self.lost(&why));
                    }
                    Ok(count) => self.decoder.feed(&read[..count]),
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        let seconds = ANSWER_MAX.as_secs();
                        return Err(self.lost(&format!("no response within {seconds} s")));
                    }
                    Err(error) => return Err(self.lost(&error)),
                }
            };
            replies.push(reply);
        }
        Ok(())
    }

    /// The same for who has no use for half of the replies.
    pub(super) fn ask_all(&mut self, requests: &[Request]) -> Result<Vec<Reply>, Lost> {
        let mut replies = Vec::with_capacity(requests.len());
        self.ask_into(requests, &mut replies)?;
        Ok(replies)
    }

    /// One question.
    pub(super) fn ask(&mut self, request: Request) -> Result<Reply, Lost> {
        let mut replies = self.ask_all(&[request])?;
        Ok(replies.pop().unwrap_or(Reply::InternalError))
    }

    /// What `stats` says under `key`.
    pub(super) fn stat(&mut self, key: &str) -> Result<u64, Lost> {
        let reply = self.ask(Request::Stats)?;
        let Reply::Ok(yaml) = &reply else {
            return Err(self.unexpected("stats", &reply));
        };
        let value = facts(yaml).find(|(found, _)| *found == key);
        let number = value.and_then(|(_, value)| value.parse().ok());
        number.ok_or_else(|| self.lost(&format!("its stats lack {key}")))
    }

    /// What it knows of these jobs; `None` for those that are gone.
    pub(super) fn jobs(
        &mut self,
        ids: impl Iterator<Item = JobId>,
    ) -> Result<Vec<Option<JobFacts>>, Lost> {
        let requests: Vec<_> = ids.map(Request::StatsJob).collect();
        let replies = self.ask_all(&requests)?;
        self.understood(&replies)
    }

    /// Answers to `stats-job`.
    pub(super) fn understood(&self, replies: &[Reply]) -> Result<Vec<Option<JobFacts>>, Lost> {
        let facts = replies.iter().map(|reply| match reply {
            Reply::NotFound => Ok(None),
            Reply::Ok(yaml) => match job_facts(yaml) {
                Some(facts) => Ok(Some(facts)),
                None => Err(self.unexpected("stats-job", reply)),
            },
            other => Err(self.unexpected("stats-job", other)),
        });
        facts.collect()
    }

    /// A job's tube and body, if it is there: what makes it equal to another one.
    pub(super) fn content(&mut self, job: JobId) -> Result<Option<(TubeName, Bytes)>, Lost> {
        let facts = self.jobs([job].into_iter())?.pop().flatten();
        match (facts, self.ask(Request::Peek(job))?) {
            (Some(facts), Reply::Found { body, .. }) => Ok(Some((facts.tube, body))),
            (_, Reply::Found { .. } | Reply::NotFound) => Ok(None),
            (_, other) => Err(self.unexpected("peek", &other)),
        }
    }

    /// True if it was there and nobody else had it.
    pub(super) fn delete(&mut self, job: JobId) -> Result<bool, Lost> {
        match self.ask(Request::Delete(job))? {
            Reply::Deleted => Ok(true),
            Reply::NotFound => Ok(false),
            other => Err(self.unexpected("delete", &other)),
        }
    }

    /// For an answer that the protocol doesn't have there, such as `INTERNAL_ERROR`.
    pub(super) fn unexpected(&self, command: &str, reply: &Reply) -> Lost {
        let mut line = BytesMut::new();
        reply.encode_line(&mut line);
        let line = String::from_utf8_lossy(&line);
        self.lost(&format!(
            "unexpected reply {} to {command}",
            line.trim_end()
        ))
    }

    fn lost(&self, why: &dyn fmt::Display) -> Lost {
        Lost(format!("{}: {why}", self.address))
    }
}

fn job_facts(yaml: &[u8]) -> Option<JobFacts> {
    let of = |key: &str| Some(facts(yaml).find(|(found, _)| *found == key)?.1);
    let number = |key: &str| of(key)?.parse::<u32>().ok();
    Some(JobFacts {
        tube: TubeName::parse(of("tube")?.as_bytes()).ok()?,
        state: of("state")?.parse().ok()?,
        priority: Priority(number("pri")?),
        delay: Seconds(number("delay")?),
        time_left: number("time-left")?,
        ttr: Seconds(number("ttr")?),
    })
}
