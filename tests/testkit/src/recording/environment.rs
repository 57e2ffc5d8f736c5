use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    pin::Pin,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Instant, sleep},
};
use trellis_checker::{
    history::{Header, Nanos, Recorder},
    workload::Workload,
};
use trellis_types::{GroupId, JobId, limits};

use super::managed::{Endpoint, Responder};

/// No run assigns this many IDs without a client of the plain tubes seeing one.
const GAP_MIN: u64 = 1_000_000;
/// The IDs at each end of a gap that may belong to managed messages, or to puts with an unknown outcome.
const GAP_MARGIN: u64 = 1_000;

/// Where clients and nodes are: on a real network, or on one that is made up.
pub trait Environment: Send + Sync + 'static {
    /// A client's end of a connection.
    type Stream: AsyncRead + AsyncWrite + Unpin + Send;

    /// Connects to a node, by its number. It may take for ever.
    fn connect(&self, node: usize) -> ConnectFuture<Self::Stream>;

    /// Connects to a node's HTTP API.
    fn connect_api(&self, node: usize) -> ConnectFuture<Self::Stream>;

    /// Reserves a URL at which nodes reach this webhook receiver.
    ///
    /// # Errors
    ///
    /// No socket is available.
    fn endpoint(&self, handler: Responder) -> io::Result<Endpoint>;

    /// The correct wall-clock time.
    fn wall_clock(&self) -> SystemTime;

    /// The run's clock. No moment is 0.
    fn now(&self) -> Nanos;
}

/// What [`Place::connect`] returns.
pub type ConnectFuture<S> = Pin<Box<dyn Future<Output = io::Result<S>> + Send>>;

/// What all clients of a run share.
pub struct RunContext<P> {
    /// Where they are.
    pub environment: P,
    /// Where it is written what they ask and hear.
    pub recorder: Recorder,
    /// What they ask.
    pub workload: Workload,
    /// What the history calls the nodes.
    pub nodes: Vec<String>,
    /// Whether they are to end.
    pub stopped: AtomicBool,
    /// Answers so far.
    pub reply_count: AtomicU64,
    /// The largest id of each group that anybody was told.
    highest_ids: Mutex<BTreeMap<GroupId, JobId>>,
    /// Ranges of IDs that a restore or recovery has skipped.
    skipped_ids: Mutex<Vec<Range<u64>>>,
    /// Under managed load, the ids that are known to belong to plain tubes.
    plain_ids: Option<Mutex<BTreeSet<JobId>>>,
}

impl<P: Environment> RunContext<P> {
    /// Nobody has said anything yet.
    pub fn new(
        environment: P,
        out: Box<dyn io::Write + Send>,
        header: Header,
        workload: Workload,
        nodes: Vec<String>,
    ) -> Arc<Self> {
        Arc::new(Self {
            environment,
            plain_ids: header.managed.map(|_| Mutex::default()),
            recorder: Recorder::new(out, header),
            workload,
            nodes,
            stopped: AtomicBool::new(false),
            reply_count: AtomicU64::new(0),
            highest_ids: Mutex::default(),
            skipped_ids: Mutex::default(),
        })
    }

    /// The run's clock.
    pub fn now(&self) -> Nanos {
        self.environment.now()
    }

    /// Somebody was told of this job.
    pub(super) fn observe_job(&self, job: JobId) {
        let mut highest = self
            .highest_ids
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let highest = highest.entry(job.group()).or_insert(job);
        if job.0 > highest.0 + GAP_MIN {
            let mut skipped = self
                .skipped_ids
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            skipped.push(highest.0 + GAP_MARGIN..job.0 - GAP_MARGIN);
        }
        *highest = job.max(*highest);
        if let Some(plain) = &self.plain_ids {
            plain
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .insert(job);
        }
    }

    /// Whether a guessed id might name a managed message, which clients of plain tubes must leave alone.
    pub(super) fn may_be_managed(&self, job: JobId) -> bool {
        self.plain_ids.as_ref().is_some_and(|plain| {
            !plain
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .contains(&job)
        })
    }

    /// The largest id that anybody was told: of group 0, and of each other that has any.
    pub(super) fn highest_ids(&self) -> (JobId, Vec<JobId>) {
        let highest = self
            .highest_ids
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let first = highest.get(&GroupId(0)).copied().unwrap_or(JobId(0));
        let others = highest.iter().filter(|(group, _)| group.0 > 0);
        (first, others.map(|(_, highest)| *highest).collect())
    }

    /// All IDs of a group up to `last` that can have been assigned.
    pub(super) fn ids_up_to(&self, last: JobId) -> Vec<u64> {
        let mut next = (u64::from(last.group().0) << limits::JOB_SEQUENCE_BITS) + 1;
        let mut ids = Vec::new();
        for gap in self
            .skipped_ids
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
        {
            if (next..last.0).contains(&gap.start) {
                ids.extend(next..gap.start);
                next = gap.end;
            }
        }
        ids.extend(next..=last.0);
        ids
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    /// Sleeps, but not beyond the end of the run.
    pub(super) async fn sleep_unless_stopped(&self, time: Duration) {
        let deadline = Instant::now() + time;
        while !self.is_stopped() && Instant::now() < deadline {
            let remaining = deadline.saturating_duration_since(Instant::now());
            sleep(remaining.min(Duration::from_millis(20))).await;
        }
    }
}
