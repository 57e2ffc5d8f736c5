//! Builds short histories for tests. Times are in milliseconds.

use trellis_checker::{
    HistoryError, Verdict, check,
    history::{
        Body, Call, ClosedBy, FaultStage, FinalState, Header, JobState, JobStats, MILLI, NodeEvent,
        Record, Reply, Requirements, TimeBounds, TubeStats, VERSION, clocks::ClockEvent,
    },
};
use trellis_types::{JobId, Priority, Seconds, Timestamp, TubeName};

/// A history under construction. Connections 1, 2 and 3 are open to the nodes n1, n2 and n3.
pub(crate) struct Fixture {
    records: Vec<Record>,
    last_op: u64,
}

pub(crate) fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).expect("a valid tube name")
}

pub(crate) fn put(key: &str, priority: u32, delay: u32, ttr: u32) -> Call {
    Call::Put {
        tube: tube("t"),
        priority: Priority(priority),
        delay: Seconds(delay),
        ttr: Seconds(ttr),
        body: Body::generate(key, 20),
    }
}

pub(crate) fn reserve(timeout: u32) -> Call {
    Call::Reserve {
        tubes: vec![tube("t")],
        timeout: Some(Seconds(timeout)),
    }
}

pub(crate) fn delete(job: u64) -> Call {
    Call::Delete { job: JobId(job) }
}

pub(crate) fn touch(job: u64) -> Call {
    Call::Touch { job: JobId(job) }
}

pub(crate) fn release(job: u64, priority: u32, delay: u32) -> Call {
    Call::Release {
        job: JobId(job),
        priority: Priority(priority),
        delay: Seconds(delay),
    }
}

pub(crate) fn bury(job: u64) -> Call {
    Call::Bury {
        job: JobId(job),
        priority: Priority(0),
    }
}

pub(crate) fn peek(job: u64) -> Call {
    Call::Peek { job: JobId(job) }
}

pub(crate) fn stats_job(job: u64) -> Call {
    Call::StatsJob { job: JobId(job) }
}

pub(crate) fn inserted(job: u64) -> Reply {
    Reply::Inserted { job: JobId(job) }
}

pub(crate) fn reserved(job: u64, key: &str) -> Reply {
    Reply::Reserved {
        job: JobId(job),
        body: Body::generate(key, 20),
    }
}

pub(crate) fn found(job: u64, key: &str) -> Reply {
    Reply::Found {
        job: JobId(job),
        body: Body::generate(key, 20),
    }
}

/// Returns the `stats-job` reply for a job in tube `t` with priority 1, no delay and a TTR of 10
/// seconds.
pub(crate) fn stats(
    job: u64,
    state: JobState,
    age: u64,
    time_left: u64,
    reserves: u32,
) -> JobStats {
    JobStats {
        job: JobId(job),
        tube: tube("t"),
        state,
        priority: Priority(1),
        age,
        delay: Seconds(0),
        ttr: Seconds(10),
        time_left,
        reserves,
        timeouts: 0,
        releases: 0,
        buries: 0,
        kicks: 0,
    }
}

pub(crate) fn tube_stats(ready: u64, reserved: u64, delayed: u64, buried: u64) -> TubeStats {
    TubeStats {
        tube: tube("t"),
        urgent: ready,
        ready,
        reserved,
        delayed,
        buried,
        total_jobs: 0,
        deletes: 0,
    }
}

impl Fixture {
    pub(crate) fn new() -> Self {
        Self::with_requirements(Requirements {
            acknowledged: 0,
            faults: 0,
            finals: 0,
        })
    }

    pub(crate) fn with_requirements(requirements: Requirements) -> Self {
        let header = Header {
            version: VERSION,
            suite: "test".to_owned(),
            seed: 0,
            commit: String::new(),
            profile: String::new(),
            bounds: TimeBounds {
                early_ms: 50,
                late_ms: 500,
                lease_ms: 2_000,
            },
            requirements,
            local_reads: false,
            groups: Vec::new(),
            probe_tubes: None,
            managed: None,
            progress: None,
        };
        let mut fixture = Self {
            records: vec![Record::Header(header)],
            last_op: 0,
        };
        for connection in 1..=3_u32 {
            fixture.records.push(Record::Opened {
                t: MILLI,
                connection: connection.into(),
                client: connection,
                node: format!("n{connection}"),
            });
        }
        fixture
    }

    pub(crate) fn header(&mut self) -> &mut Header {
        match self.records.first_mut() {
            Some(Record::Header(header)) => header,
            _ => panic!("the first record is the header"),
        }
    }

    /// Adds a request that `connection` sends at `from`, and its reply at `to`.
    pub(crate) fn op(
        &mut self,
        connection: u64,
        from: u64,
        to: u64,
        call: Call,
        reply: Reply,
    ) -> &mut Self {
        let id = self.invoke(connection, from, call);
        self.records.push(Record::Replied {
            t: to * MILLI,
            op: id,
            reply,
        });
        self
    }

    /// Adds a request with an unknown outcome, which the client abandons after 10 ms.
    pub(crate) fn unknown_op(&mut self, connection: u64, from: u64, call: Call) -> &mut Self {
        self.abandoned_op(connection, from, from + 10, call)
    }

    /// Adds a request with an unknown outcome, which the client sends at `from` and abandons at
    /// `to`.
    pub(crate) fn abandoned_op(
        &mut self,
        connection: u64,
        from: u64,
        to: u64,
        call: Call,
    ) -> &mut Self {
        let op = self.invoke(connection, from, call);
        let why = "closed".to_owned();
        self.records.push(Record::Unknown {
            t: to * MILLI,
            op,
            why,
        });
        self
    }

    fn invoke(&mut self, connection: u64, from: u64, call: Call) -> u64 {
        self.last_op += 1;
        self.records.push(Record::Invoked {
            t: from * MILLI,
            op: self.last_op,
            connection,
            call,
        });
        self.last_op
    }

    pub(crate) fn closed(&mut self, connection: u64, at: u64) -> &mut Self {
        self.records.push(Record::Closed {
            t: at * MILLI,
            connection,
            by: ClosedBy::Client,
        });
        self
    }

    /// Records that the server closes `connection` at `lost_at`, and that its client opens
    /// `next_connection` at `reopened_at`.
    pub(crate) fn reconnected(
        &mut self,
        connection: u64,
        lost_at: u64,
        next_connection: u64,
        reopened_at: u64,
    ) -> &mut Self {
        self.records.push(Record::Closed {
            t: lost_at * MILLI,
            connection,
            by: ClosedBy::Server,
        });
        self.records.push(Record::Opened {
            t: reopened_at * MILLI,
            connection: next_connection,
            client: u32::try_from(connection).expect("a small number"),
            node: format!("n{connection}"),
        });
        self
    }

    /// Records that a client opens `connection` to the proxy at time 1.
    pub(crate) fn proxied(&mut self, connection: u64) -> &mut Self {
        self.opened(connection, trellis_checker::history::PROXY)
    }

    /// Records that a client opens `connection` to `node` at time 1.
    pub(crate) fn opened(&mut self, connection: u64, node: &str) -> &mut Self {
        self.records.push(Record::Opened {
            t: MILLI,
            connection,
            client: 0,
            node: node.to_owned(),
        });
        self
    }

    /// Records a fault of node n1 between `from` and `to`.
    pub(crate) fn fault(&mut self, from: u64, to: u64) -> &mut Self {
        self.fault_of(6, &["n1"], from, to)
    }

    /// Records the fault with this number between `from` and `to`.
    pub(crate) fn fault_of(&mut self, fault: u32, nodes: &[&str], from: u64, to: u64) -> &mut Self {
        for (t, stage) in [(from, FaultStage::Begin), (to, FaultStage::End)] {
            self.records.push(Record::Nemesis {
                t: t * MILLI,
                fault,
                what: "a fault".to_owned(),
                nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
                stage,
                effect: true,
            });
        }
        self
    }

    pub(crate) fn node_event(&mut self, node: &str, at: u64, event: NodeEvent) -> &mut Self {
        self.records.push(Record::Node {
            t: at * MILLI,
            node: node.to_owned(),
            event,
        });
        self
    }

    pub(crate) fn sample(
        &mut self,
        node: &str,
        at: u64,
        applied: u64,
        now: u64,
        digest: &str,
    ) -> &mut Self {
        self.records.push(Record::Sample {
            t: at * MILLI,
            node: node.to_owned(),
            applied,
            now: Some(Timestamp(now)),
            digest: Some(digest.to_owned()),
            digest_at: Some(applied),
            ready: None,
            leads: None,
        });
        self
    }

    pub(crate) fn readiness(&mut self, node: &str, at: u64, is_ready: bool) -> &mut Self {
        self.status(node, at, Some(is_ready), None)
    }

    pub(crate) fn role(&mut self, node: &str, at: u64, leads: bool) -> &mut Self {
        self.status(node, at, None, Some(leads))
    }

    fn status(
        &mut self,
        node: &str,
        at: u64,
        ready: Option<bool>,
        leads: Option<bool>,
    ) -> &mut Self {
        self.records.push(Record::Sample {
            t: at * MILLI,
            node: node.to_owned(),
            applied: 0,
            now: None,
            digest: None,
            digest_at: None,
            ready,
            leads,
        });
        self
    }

    pub(crate) fn drain_phase(&mut self, from: u64, to: u64, drained: bool) -> &mut Self {
        let left = if drained {
            String::new()
        } else {
            "t: ready 1".to_owned()
        };
        self.records.push(Record::Liveness {
            t: from * MILLI,
            ended: to * MILLI,
            drained,
            left,
        });
        self
    }

    /// Records that `node` has exactly `jobs` at the end, with matching tube counters.
    pub(crate) fn final_state(&mut self, node: &str, at: u64, jobs: Vec<JobStats>) -> &mut Self {
        let count = |state| jobs.iter().filter(|job| job.state == state).count() as u64;
        let counts = tube_stats(
            count(JobState::Ready),
            count(JobState::Reserved),
            count(JobState::Delayed),
            count(JobState::Buried),
        );
        self.final_state_with_counts(node, at, jobs, counts)
    }

    pub(crate) fn final_state_with_counts(
        &mut self,
        node: &str,
        at: u64,
        jobs: Vec<JobStats>,
        counts: TubeStats,
    ) -> &mut Self {
        self.records.push(Record::Final(FinalState {
            t: at * MILLI,
            ended: (at + 1) * MILLI,
            node: node.to_owned(),
            applied: 100,
            digest: None,
            digest_at: None,
            up_to: JobId(100),
            others_up_to: Vec::new(),
            jobs,
            tubes: vec![counts],
            total_jobs: None,
        }));
        self
    }

    pub(crate) fn total_jobs(&mut self, total: u64) -> &mut Self {
        if let Some(Record::Final(state)) = self.records.last_mut() {
            state.total_jobs = Some(total);
        }
        self
    }

    /// Makes the final state that was just added also cover another group's job IDs up to `last`.
    pub(crate) fn also_covers(&mut self, last: JobId) -> &mut Self {
        if let Some(Record::Final(state)) = self.records.last_mut() {
            state.others_up_to.push(last);
        }
        self
    }

    pub(crate) fn clock_event(&mut self, at: u64, event: ClockEvent) -> &mut Self {
        let t = at * MILLI;
        self.records.push(Record::Clock { t, event });
        self
    }

    pub(crate) fn verdict(&self) -> Verdict {
        // Serialize and parse the records, so that the history format is tested too.
        let lines: Vec<String> = self
            .records
            .iter()
            .map(|record| serde_json::to_string(record).expect("the record serializes"))
            .collect();
        let text = lines.join("\n");
        let read = trellis_checker::history::read(text.as_bytes());
        check(read.map(|record| record.expect("it can be read"))).expect("a history")
    }

    /// Returns the error for a history that is expected to be malformed.
    pub(crate) fn error(&self) -> HistoryError {
        check(self.records.clone()).expect_err("the history is unexpectedly well-formed")
    }

    #[track_caller]
    pub(crate) fn assert_passes(&self) {
        let verdict = self.verdict();
        assert!(verdict.passed(), "{verdict}");
    }

    /// Asserts that the earliest finding is a violation of `invariant`.
    #[track_caller]
    pub(crate) fn assert_violates(&self, invariant: trellis_checker::Invariant) {
        let verdict = self.verdict();
        assert_eq!(verdict.first_violated(), Some(invariant), "{verdict}");
    }
}
