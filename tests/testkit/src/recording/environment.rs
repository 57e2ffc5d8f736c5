//! The network and clock that recording clients use, and the state that they share.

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

use super::webhook::{Endpoint, Responder};

/// A larger jump between observed job IDs means that IDs were skipped. No run assigns this many
/// without a client of the plain tubes seeing one.
const GAP_MIN: u64 = 1_000_000;
/// The IDs at each end of a gap that may belong to managed messages, or to puts with an unknown
/// outcome.
const GAP_MARGIN: u64 = 1_000;

/// The network and clocks of a run, either real or simulated.
pub trait Environment: Send + Sync + 'static {
    /// A client's end of a connection.
    type Stream: AsyncRead + AsyncWrite + Unpin + Send;

    /// Whether the nodes know the zones `Simulated/N`, which are N seconds ahead of UTC, and
    /// disagree about them by up to this many seconds more.
    const ZONE_DISAGREEMENT_S: Option<u32> = None;

    /// Returns whether the cluster is known to be at the highest feature level of this build.
    fn is_at_highest_level(&self) -> bool {
        false
    }

    /// Connects to the beanstalkd port of the node with this index. The future may never complete,
    /// so the caller must apply a timeout.
    fn connect(&self, node: usize) -> ConnectFuture<Self::Stream>;

    /// Connects to `trellis proxy`, if the workload client with this number uses it.
    fn connect_proxy(&self, _client: u32) -> Option<ConnectFuture<Self::Stream>> {
        None
    }

    /// Connects to a node's HTTP API.
    fn connect_api(&self, node: usize) -> ConnectFuture<Self::Stream>;

    /// Reserves a URL at which nodes reach `handler`, a webhook receiver.
    fn endpoint(&self, handler: Responder) -> io::Result<Endpoint>;

    /// The correct wall-clock time.
    fn wall_clock(&self) -> SystemTime;

    /// Returns the time on the history's clock, which is always greater than 0.
    fn now(&self) -> Nanos;
}

/// A connection attempt of [`Environment::connect`] or [`Environment::connect_api`].
pub type ConnectFuture<S> = Pin<Box<dyn Future<Output = io::Result<S>> + Send>>;

/// The state that all clients of a run share.
pub struct RunContext<P> {
    /// The network and clocks.
    pub environment: P,
    /// Writes the history.
    pub recorder: Recorder,
    /// Generates the requests of the clients of plain tubes.
    pub workload: Workload,
    /// The nodes' names in the history, by node index.
    pub nodes: Vec<String>,
    /// Set at the end of the load, to stop the workload's clients of plain tubes and the status
    /// samplers.
    pub stopped: AtomicBool,
    /// The number of replies that the clients of plain tubes have recorded.
    pub reply_count: AtomicU64,
    /// Whether each node passed its latest readiness probe, by node index.
    ready: Vec<AtomicBool>,
    /// The highest job ID of each group that those clients have put or reserved.
    highest_ids: Mutex<BTreeMap<GroupId, JobId>>,
    /// Ranges of IDs that a restore or recovery has skipped.
    skipped_ids: Mutex<Vec<Range<u64>>>,
    /// All job IDs that those clients have put or reserved. It is `None` if the run has no managed
    /// load.
    plain_ids: Option<Mutex<BTreeSet<JobId>>>,
}

impl<P: Environment> RunContext<P> {
    /// Creates the context of a new run, whose history is written to `out`.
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
            ready: nodes.iter().map(|_| AtomicBool::new(false)).collect(),
            nodes,
            stopped: AtomicBool::new(false),
            reply_count: AtomicU64::new(0),
            highest_ids: Mutex::default(),
            skipped_ids: Mutex::default(),
        })
    }

    /// Returns the time on the history's clock.
    pub fn now(&self) -> Nanos {
        self.environment.now()
    }

    /// Notes the result of a readiness probe. An index beyond [`Self::nodes`] is ignored.
    pub fn set_ready(&self, node: usize, is_ready: bool) {
        if let Some(ready) = self.ready.get(node) {
            ready.store(is_ready, Ordering::Relaxed);
        }
    }

    pub(super) fn is_ready(&self, node: usize) -> bool {
        self.ready[node].load(Ordering::Relaxed)
    }

    /// Notes a job ID that a client of plain tubes got in an `INSERTED` or `RESERVED` reply.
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

    /// Whether a guessed ID might belong to a managed message, which clients of plain tubes must
    /// not touch.
    pub(super) fn may_be_managed(&self, job: JobId) -> bool {
        self.plain_ids.as_ref().is_some_and(|plain| {
            !plain
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .contains(&job)
        })
    }

    /// Returns the highest observed job ID of group 0 (0 if there is none), and that of each other
    /// group that has one.
    pub(super) fn highest_ids(&self) -> (JobId, Vec<JobId>) {
        let highest = self
            .highest_ids
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let first = highest.get(&GroupId(0)).copied().unwrap_or(JobId(0));
        let others = highest.iter().filter(|(group, _)| group.0 > 0);
        (first, others.map(|(_, highest)| *highest).collect())
    }

    /// Returns the IDs of `last`'s group up to and including `last`, without the skipped ranges.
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

    /// Sleeps for `time`, but returns within about 20 ms when the run stops.
    pub(super) async fn sleep_unless_stopped(&self, time: Duration) {
        let deadline = Instant::now() + time;
        while !self.is_stopped() && Instant::now() < deadline {
            let remaining = deadline.saturating_duration_since(Instant::now());
            sleep(remaining.min(Duration::from_millis(20))).await;
        }
    }
}
