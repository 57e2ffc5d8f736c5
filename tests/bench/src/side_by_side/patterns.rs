//! The commands that popular frameworks send for each job or poll. Like the frameworks, a client
//! waits for every reply.

use anyhow::{bail, ensure};
use bytes::Bytes;
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use crate::client::Client;
use crate::parallel;

/// About the size of a small Laravel payload.
pub(super) const BODY_BYTES: usize = 600;

pub(super) const PUT: Request = Request::Put {
    priority: Priority(1024),
    delay: Seconds(0),
    ttr: Seconds(90),
    body: Bytes::from_static(&[b'x'; BODY_BYTES]),
};

/// The commands of one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pattern {
    /// `put` on an open connection, as in greenstalk, go-beanstalk and Symfony.
    Producer,
    /// Connect, `use`, `put` and close, as in PHP-FPM and Backburner.
    WebRequest,
    /// `reserve-with-timeout 5` and `delete`.
    PlainWorker,
    /// `watch`, `list-tubes-watched`, `reserve-with-timeout 0`, `stats-job` and `delete`.
    Laravel,
    /// Laravel with `--queue=high,mid,low` and jobs in the last. Each change of queue adds an
    /// `ignore`.
    LaravelThreeQueues,
    /// One poll of three empty queues, without the sleep that follows it.
    LaravelIdle,
    /// `reserve-with-timeout 0` on an empty tube, as an idle Symfony worker sends it.
    EmptyPoll,
}

impl Pattern {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Producer => "Long-lived producer",
            Self::WebRequest => "Web request: connect, use, put, close",
            Self::PlainWorker => "Plain worker",
            Self::Laravel => "Laravel worker",
            Self::LaravelThreeQueues => "Laravel with three queues",
            Self::LaravelIdle => "Laravel with three queues, idle, per poll",
            Self::EmptyPoll => "Empty poll",
        }
    }

    /// Connects `clients` clients to `target`, and prepares them for a total of `operations`
    /// operations.
    ///
    /// Each client performs one additional operation here, so that the cost of a tube's first use
    /// is not measured.
    pub(super) fn prepare(
        self,
        target: &str,
        clients: usize,
        operations: usize,
    ) -> anyhow::Result<Vec<FrameworkClient>> {
        let tube = TubeName::parse(b"load")?;
        if matches!(
            self,
            Self::PlainWorker | Self::Laravel | Self::LaravelThreeQueues
        ) {
            fill(target, &tube, operations + clients)?;
        }
        let connect = |_| {
            let mut client = FrameworkClient::connect(self, target, &tube)?;
            client.run_operation()?;
            Ok(client)
        };
        parallel::map(0..clients, connect)
    }
}

/// One process of a framework, which repeats a pattern.
pub(super) struct FrameworkClient {
    pattern: Pattern,
    target: String,
    tube: TubeName,
    /// The empty tubes that a worker with three queues polls before `tube`.
    higher_tubes: [TubeName; 2],
    /// `None` for web requests, each of which has its own connection.
    session: Option<Session>,
}

impl FrameworkClient {
    fn connect(pattern: Pattern, target: &str, tube: &TubeName) -> anyhow::Result<Self> {
        let mut session = None;
        match pattern {
            Pattern::WebRequest => {}
            Pattern::Producer => session.insert(Session::open(target)?).use_tube(tube)?,
            _ => session.insert(Session::open(target)?).watch_only(tube)?,
        }
        let suffixed = |suffix| TubeName::parse(format!("{}-{suffix}", tube.as_str()).as_bytes());
        Ok(Self {
            pattern,
            target: target.to_owned(),
            tube: tube.clone(),
            higher_tubes: [suffixed("high")?, suffixed("mid")?],
            session,
        })
    }

    /// Performs one operation, and returns the number of commands that it sent.
    pub(super) fn run_operation(&mut self) -> anyhow::Result<usize> {
        let session = match &mut self.session {
            Some(session) => session,
            None => &mut Session::open(&self.target)?,
        };
        let commands_before = session.commands;
        if matches!(
            self.pattern,
            Pattern::LaravelThreeQueues | Pattern::LaravelIdle
        ) {
            for tube in &self.higher_tubes {
                session.poll_empty(tube)?;
            }
        }
        match self.pattern {
            Pattern::Producer => session.put()?,
            Pattern::WebRequest => {
                session.use_tube(&self.tube)?;
                session.put()?;
            }
            Pattern::PlainWorker => {
                let job = session.reserve(Seconds(5))?;
                session.delete(job)?;
            }
            Pattern::Laravel | Pattern::LaravelThreeQueues => {
                session.watch_only(&self.tube)?;
                let job = session.reserve(Seconds(0))?;
                session.expect(Request::StatsJob(job), |reply| {
                    matches!(reply, Reply::Ok(_))
                })?;
                session.delete(job)?;
            }
            Pattern::LaravelIdle => session.poll_empty(&self.tube)?,
            Pattern::EmptyPoll => session.reserve_nothing()?,
        }
        Ok(session.commands - commands_before)
    }
}

/// A connection that checks every reply, and tracks its watched tube and the number of its
/// commands.
pub(super) struct Session {
    pub(super) client: Client,
    watched: TubeName,
    commands: usize,
}

impl Session {
    pub(super) fn open(target: &str) -> anyhow::Result<Self> {
        Ok(Self {
            client: Client::open(target)?,
            watched: TubeName::parse(b"default")?,
            commands: 0,
        })
    }

    /// Sends what Laravel sends before every reserve, with Pheanstalk 5 and later.
    pub(super) fn watch_only(&mut self, tube: &TubeName) -> anyhow::Result<()> {
        self.expect(Request::Watch(tube.clone()), |reply| {
            matches!(reply, Reply::Watching(_))
        })?;
        self.expect(Request::ListTubesWatched, |reply| {
            matches!(reply, Reply::Ok(_))
        })?;
        if self.watched != *tube {
            let previous = std::mem::replace(&mut self.watched, tube.clone());
            self.expect(Request::Ignore(previous), |reply| {
                *reply == Reply::Watching(1)
            })?;
        }
        Ok(())
    }

    fn use_tube(&mut self, tube: &TubeName) -> anyhow::Result<()> {
        self.expect(Request::Use(tube.clone()), |reply| {
            matches!(reply, Reply::Using(_))
        })
    }

    fn put(&mut self) -> anyhow::Result<()> {
        self.expect(PUT, |reply| matches!(reply, Reply::Inserted(_)))
    }

    fn poll_empty(&mut self, tube: &TubeName) -> anyhow::Result<()> {
        self.watch_only(tube)?;
        self.reserve_nothing()
    }

    fn reserve_nothing(&mut self) -> anyhow::Result<()> {
        self.expect(Request::ReserveWithTimeout(Seconds(0)), |reply| {
            *reply == Reply::TimedOut
        })
    }

    fn reserve(&mut self, timeout: Seconds) -> anyhow::Result<JobId> {
        match self.round_trip(Request::ReserveWithTimeout(timeout))? {
            Reply::Reserved { job, .. } => Ok(job),
            other => bail!("a reserve is answered with {other:?}"),
        }
    }

    fn delete(&mut self, job: JobId) -> anyhow::Result<()> {
        self.expect(Request::Delete(job), |reply| *reply == Reply::Deleted)
    }

    fn expect(&mut self, request: Request, is_expected: fn(&Reply) -> bool) -> anyhow::Result<()> {
        let reply = self.round_trip(request.clone())?;
        ensure!(
            is_expected(&reply),
            "{request:?} is answered with {reply:?}"
        );
        Ok(())
    }

    fn round_trip(&mut self, request: Request) -> anyhow::Result<Reply> {
        self.commands += 1;
        self.client.round_trip(request)
    }
}

fn fill(target: &str, tube: &TubeName, jobs: usize) -> anyhow::Result<()> {
    let mut session = Session::open(target)?;
    session.use_tube(tube)?;
    session
        .client
        .pipeline(std::iter::repeat_n(PUT, jobs), |reply| {
            ensure!(
                matches!(reply, Reply::Inserted(_)),
                "a put is answered with {reply:?}"
            );
            Ok(())
        })
}
