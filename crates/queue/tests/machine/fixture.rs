//! The test fixture. Most of its methods apply one entry, such as a single command, at a time that
//! the test sets.

use bytes::Bytes;
use trellis_queue::{
    Batch, BatchItem, BatchStatus, Command, CommandReply, CommandStatus, Entry, EntryContent,
    Event, FEATURE_LEVEL, JobView, LeaderCommand, Machine, Outcome, ServerView, Setting, TubeView,
    UndeliveredJobs,
};
use trellis_types::{
    ConnectionId, Epoch, IncarnationId, JobId, NodeId, Priority, Seconds, SessionId, Timestamp,
    TubeName,
};

pub(crate) fn incarnation(node: u64, epoch: u64) -> IncarnationId {
    IncarnationId {
        node: NodeId(node),
        epoch: Epoch(epoch),
    }
}

pub(crate) fn name(text: &str) -> TubeName {
    TubeName::parse(text.as_bytes()).unwrap()
}

pub(crate) fn names(list: &[&str]) -> Vec<TubeName> {
    list.iter().map(|text| name(text)).collect()
}

pub(crate) fn put(tube: &str, priority: u32, delay: u32, ttr: u32, body: &str) -> Command {
    Command::Put {
        tube: name(tube),
        priority: Priority(priority),
        delay: Seconds(delay),
        ttr: Seconds(ttr),
        body: Bytes::copy_from_slice(body.as_bytes()),
    }
}

pub(crate) fn reserve(tubes: &[&str]) -> Command {
    Command::Reserve {
        tubes: names(tubes),
        timeout: None,
    }
}

pub(crate) fn reserve_with_timeout(tubes: &[&str], seconds: u32) -> Command {
    Command::Reserve {
        tubes: names(tubes),
        timeout: Some(Seconds(seconds)),
    }
}

pub(crate) fn tube_ref(tube: &str, set: bool) -> Command {
    Command::TubeRef {
        tube: name(tube),
        set,
    }
}

/// A state machine with two open incarnations, on nodes 1 and 2. It checks the machine's invariants
/// after every entry.
pub(crate) struct Fixture {
    pub(crate) machine: Machine,
    now: Timestamp,
    sessions_created: u64,
    /// The replies to blocked reserves that the test has not taken yet.
    deferred: Vec<(SessionId, CommandReply)>,
    pub(crate) last_outcome: Outcome,
}

impl Fixture {
    /// Starts at the newest feature level, like a new cluster.
    pub(crate) fn new() -> Self {
        Self::at_level(FEATURE_LEVEL)
    }

    pub(crate) fn at_level(level: u32) -> Self {
        let mut fixture = Self {
            machine: Machine::new(),
            now: Timestamp(0),
            sessions_created: 0,
            deferred: Vec::new(),
            last_outcome: Outcome::default(),
        };
        fixture.set(Setting::FeatureLevel(level));
        fixture.apply_leader_command(LeaderCommand::OpenIncarnation(incarnation(1, 1)));
        fixture.apply_leader_command(LeaderCommand::OpenIncarnation(incarnation(2, 1)));
        fixture
    }

    /// Returns the ID of a new session on node 1.
    pub(crate) fn new_session(&mut self) -> SessionId {
        self.new_session_on(incarnation(1, 1))
    }

    pub(crate) fn new_session_on(&mut self, incarnation: IncarnationId) -> SessionId {
        self.sessions_created += 1;
        SessionId {
            incarnation,
            connection: ConnectionId(self.sessions_created),
        }
    }

    /// Sets the time of the following entries and queries, in seconds since the start.
    pub(crate) fn at(&mut self, seconds: u64) -> &mut Self {
        self.at_ms(seconds * 1_000)
    }

    pub(crate) fn at_ms(&mut self, ms: u64) -> &mut Self {
        self.now = Timestamp(ms);
        self
    }

    pub(crate) fn apply(&mut self, content: EntryContent) -> &Outcome {
        self.last_outcome = self.machine.apply(&Entry {
            timestamp: self.now,
            content,
        });
        for event in &self.last_outcome.events {
            if let Event::DeferredReply { session, reply } = event {
                self.deferred.push((*session, reply.clone()));
            }
        }
        assert_eq!(self.machine.check(), Ok(()));
        &self.last_outcome
    }

    pub(crate) fn apply_leader_command(&mut self, command: LeaderCommand) {
        self.apply(EntryContent::Leader(vec![command]));
    }

    /// Applies an entry without client commands. If a delivery's timeout is due but not confirmed
    /// yet, the entry confirms the cluster's health, so that the timeout can fire.
    pub(crate) fn tick(&mut self) -> &mut Self {
        let needs_confirmation = self
            .machine
            .next_unconfirmed_timeout()
            .is_some_and(|at| at <= self.now);
        self.apply_leader_command(if needs_confirmation {
            LeaderCommand::ConfirmHealth(self.now)
        } else {
            LeaderCommand::Tick
        });
        self
    }

    pub(crate) fn set(&mut self, setting: Setting) {
        self.apply_leader_command(LeaderCommand::Set(setting));
    }

    /// Applies the commands as the next batch of the first session's incarnation, and returns their
    /// statuses.
    pub(crate) fn apply_batch(
        &mut self,
        commands: Vec<(SessionId, Command)>,
    ) -> Vec<CommandStatus> {
        let incarnation = commands
            .first()
            .expect("the batch has a command")
            .0
            .incarnation;
        let seq = self.last_seq(incarnation) + 1;
        match self.apply_batch_with_seq(incarnation, seq, commands) {
            BatchStatus::Applied(statuses) => statuses,
            rejected => panic!("the next batch was refused: {rejected:?}"),
        }
    }

    /// Applies a batch with an arbitrary sequence number.
    pub(crate) fn apply_batch_with_seq(
        &mut self,
        incarnation: IncarnationId,
        seq: u64,
        commands: Vec<(SessionId, Command)>,
    ) -> BatchStatus {
        let items = commands
            .into_iter()
            .map(|(session, command)| BatchItem {
                connection: session.connection,
                command,
            })
            .collect();
        self.apply(EntryContent::Batches(vec![Batch {
            incarnation,
            seq,
            items,
        }]));
        self.last_outcome
            .events
            .iter()
            .find_map(|event| match event {
                Event::Batch {
                    incarnation: event_incarnation,
                    seq: event_seq,
                    status,
                } if (*event_incarnation, *event_seq) == (incarnation, seq) => Some(status.clone()),
                _ => None,
            })
            .expect("every batch has an event")
    }

    pub(crate) fn last_seq(&self, incarnation: IncarnationId) -> u64 {
        self.machine
            .incarnation(incarnation.node)
            .map_or(0, |view| view.last_seq)
    }

    pub(crate) fn submit(&mut self, session: SessionId, command: Command) -> CommandStatus {
        self.apply_batch(vec![(session, command)])
            .pop()
            .expect("the command has a status")
    }

    pub(crate) fn request(&mut self, session: SessionId, command: Command) -> CommandReply {
        match self.submit(session, command) {
            CommandStatus::Reply(reply) => reply,
            other => panic!("expected a reply, got {other:?}"),
        }
    }

    /// Removes and returns the replies to the session's blocked reserves.
    pub(crate) fn take_replies(&mut self, session: SessionId) -> Vec<CommandReply> {
        let (own, others) = std::mem::take(&mut self.deferred)
            .into_iter()
            .partition(|(recipient, _)| *recipient == session);
        self.deferred = others;
        let own: Vec<(SessionId, CommandReply)> = own;
        own.into_iter().map(|(_, reply)| reply).collect()
    }

    /// Removes the session's deferred replies, and returns the job that it received, if any. Panics
    /// on any other reply.
    pub(crate) fn take_received_job(&mut self, session: SessionId) -> Option<JobId> {
        match self.take_replies(session).as_slice() {
            [] => None,
            [CommandReply::Reserved { job, .. }] => Some(*job),
            other => panic!("expected one reserved job, got {other:?}"),
        }
    }

    /// Puts a job with priority 0, no delay and a TTR of 60 s.
    pub(crate) fn put(&mut self, session: SessionId, tube: &str) -> JobId {
        self.put_with(session, tube, 0, 0, 60)
    }

    pub(crate) fn put_with(
        &mut self,
        session: SessionId,
        tube: &str,
        priority: u32,
        delay: u32,
        ttr: u32,
    ) -> JobId {
        match self.request(session, put(tube, priority, delay, ttr, "body")) {
            CommandReply::Inserted(job) => job,
            other => panic!("put was refused: {other:?}"),
        }
    }

    /// Executes `reserve-with-timeout 0`, and returns the reply.
    pub(crate) fn poll(&mut self, session: SessionId, tubes: &[&str]) -> CommandReply {
        self.request(session, reserve_with_timeout(tubes, 0))
    }

    /// Executes `reserve-with-timeout 0`, and returns the job, if there is one.
    pub(crate) fn try_reserve(&mut self, session: SessionId, tubes: &[&str]) -> Option<JobId> {
        match self.poll(session, tubes) {
            CommandReply::Reserved { job, .. } => Some(job),
            CommandReply::TimedOut => None,
            other => panic!("neither a job nor TIMED_OUT: {other:?}"),
        }
    }

    /// Executes a `reserve` without a timeout, and asserts that it blocks.
    pub(crate) fn reserve_blocking(&mut self, session: SessionId, tubes: &[&str]) {
        assert_eq!(self.submit(session, reserve(tubes)), CommandStatus::Blocked);
    }

    pub(crate) fn reserve_blocking_for(
        &mut self,
        session: SessionId,
        tubes: &[&str],
        seconds: u32,
    ) {
        assert_eq!(
            self.submit(session, reserve_with_timeout(tubes, seconds)),
            CommandStatus::Blocked
        );
    }

    pub(crate) fn reserve_job(&mut self, session: SessionId, job: JobId) -> CommandReply {
        self.request(session, Command::ReserveJob { job })
    }

    pub(crate) fn delete(&mut self, session: SessionId, job: JobId) -> CommandReply {
        self.request(session, Command::Delete { job })
    }

    pub(crate) fn release(
        &mut self,
        session: SessionId,
        job: JobId,
        priority: u32,
        delay: u32,
    ) -> CommandReply {
        let (priority, delay) = (Priority(priority), Seconds(delay));
        self.request(
            session,
            Command::Release {
                job,
                priority,
                delay,
            },
        )
    }

    pub(crate) fn bury(&mut self, session: SessionId, job: JobId, priority: u32) -> CommandReply {
        self.request(
            session,
            Command::Bury {
                job,
                priority: Priority(priority),
            },
        )
    }

    pub(crate) fn touch(&mut self, session: SessionId, job: JobId) -> CommandReply {
        self.request(session, Command::Touch { job })
    }

    pub(crate) fn kick(&mut self, session: SessionId, tube: &str, bound: u32) -> CommandReply {
        self.request(
            session,
            Command::Kick {
                tube: name(tube),
                bound,
            },
        )
    }

    pub(crate) fn kick_job(&mut self, session: SessionId, job: JobId) -> CommandReply {
        self.request(session, Command::KickJob { job })
    }

    pub(crate) fn pause(&mut self, session: SessionId, tube: &str, seconds: u32) -> CommandReply {
        self.request(
            session,
            Command::PauseTube {
                lasting: false,
                tube: name(tube),
                delay: Seconds(seconds),
            },
        )
    }

    pub(crate) fn add_reference(&mut self, session: SessionId, tube: &str) -> CommandReply {
        self.request(session, tube_ref(tube, true))
    }

    pub(crate) fn remove_reference(&mut self, session: SessionId, tube: &str) -> CommandReply {
        self.request(session, tube_ref(tube, false))
    }

    pub(crate) fn close(&mut self, session: SessionId) {
        assert_eq!(
            self.submit(
                session,
                Command::CloseSession {
                    undelivered: UndeliveredJobs::default(),
                    lost: false,
                    keep_ms: 0,
                    unconfirmed: None,
                }
            ),
            CommandStatus::NoReply
        );
    }

    pub(crate) fn job(&self, job: JobId) -> JobView {
        self.machine.job(job, self.now).expect("the job exists")
    }

    pub(crate) fn state(&self, job: JobId) -> &'static str {
        self.machine
            .job(job, self.now)
            .map_or("gone", |view| view.state)
    }

    pub(crate) fn tube(&self, tube: &str) -> TubeView {
        self.machine
            .tube(&name(tube), self.now)
            .expect("the tube exists")
    }

    pub(crate) fn tube_exists(&self, tube: &str) -> bool {
        self.machine.tube(&name(tube), self.now).is_some()
    }

    pub(crate) fn server(&self) -> ServerView {
        self.machine.server()
    }
}
