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
pub trait Place: Send + Sync + 'static {
    /// A client's end of a connection.
    type Stream: AsyncRead + AsyncWrite + Unpin + Send;

    /// Connects to a node, by its number. It may take for ever.
    fn connect(&self, node: usize) -> Connecting<Self::Stream>;

    /// Connects to a node's HTTP API.
    fn connect_api(&self, node: usize) -> Connecting<Self::Stream>;

    /// Reserves a URL at which nodes reach this webhook receiver.
    ///
    /// # Errors
    ///
    /// No socket is available.
    fn endpoint(&self, handler: Responder) -> io::Result<Endpoint>;

    /// The correct wall-clock time.
    fn wall(&self) -> SystemTime;

    /// The run's clock. No moment is 0.
    fn now(&self) -> Nanos;
}

/// What [`Place::connect`] returns.
pub type Connecting<S> = Pin<Box<dyn Future<Output = io::Result<S>> + Send>>;

/// What all clients of a run share.
pub struct Shared<P> {
    /// Where they are.
    pub place: P,
    /// Where it is written what they ask and hear.
    pub recorder: Recorder,
    /// What they ask.
    pub workload: Workload,
    /// What the history calls the nodes.
    pub nodes: Vec<String>,
    /// Whether they are to end.
    pub over: AtomicBool,
    /// Answers so far.
    pub answered: AtomicU64,
    /// The largest id of each group that anybody was told.
    newest: Mutex<BTreeMap<GroupId, JobId>>,
    /// Ranges of IDs that a restore or recovery has skipped.
    skipped: Mutex<Vec<Range<u64>>>,
    /// Under managed load, the ids that are known to belong to plain tubes.
    plain: Option<Mutex<BTreeSet<JobId>>>,
}

impl<P: Place> Shared<P> {
    /// Nobody has said anything yet.
    pub fn new(
        place: P,
        out: Box<dyn io::Write + Send>,
        header: Header,
        workload: Workload,
        nodes: Vec<String>,
    ) -> Arc<Self> {
        Arc::new(Self {
            place,
            plain: header.managed.map(|_| Mutex::default()),
            recorder: Recorder::new(out, header),
            workload,
            nodes,
            over: AtomicBool::new(false),
            answered: AtomicU64::new(0),
            newest: Mutex::default(),
            skipped: Mutex::default(),
        })
    }

    /// The run's clock.
    pub fn now(&self) -> Nanos {
        self.place.now()
    }

    /// Somebody was told of this job.
    pub(super) fn saw(&self, job: JobId) {
        let mut newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        let newest = newest.entry(job.group()).or_insert(job);
        if job.0 > newest.0 + GAP_MIN {
            let mut skipped = self.skipped.lock().unwrap_or_else(PoisonError::into_inner);
            skipped.push(newest.0 + GAP_MARGIN..job.0 - GAP_MARGIN);
        }
        *newest = job.max(*newest);
        if let Some(plain) = &self.plain {
            plain
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .insert(job);
        }
    }

    /// Whether a guessed id might name a managed message, which clients of plain tubes must leave alone.
    pub(super) fn may_be_managed(&self, job: JobId) -> bool {
        self.plain.as_ref().is_some_and(|plain| {
            !plain
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .contains(&job)
        })
    }

    /// The largest id that anybody was told: of group 0, and of each other that has any.
    pub(super) fn newest(&self) -> (JobId, Vec<JobId>) {
        let newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        let first = newest.get(&GroupId(0)).copied().unwrap_or(JobId(0));
        let others = newest.iter().filter(|(group, _)| group.0 > 0);
        (first, others.map(|(_, newest)| *newest).collect())
    }

    /// All IDs of a group up to `last` that can have been assigned.
    pub(super) fn ids_up_to(&self, last: JobId) -> Vec<u64> {
        let mut next = (u64::from(last.group().0) << limits::JOB_SEQUENCE_BITS) + 1;
        let mut ids = Vec::new();
        for gap in self
            .skipped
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

    pub(super) fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    /// Sleeps, but not beyond the end of the run.
    pub(super) async fn rest(&self, time: Duration) {
        let until = Instant::now() + time;
        while !self.is_over() && Instant::now() < until {
            let left = until.saturating_duration_since(Instant::now());
            sleep(left.min(Duration::from_millis(20))).await;
        }
    }
}
