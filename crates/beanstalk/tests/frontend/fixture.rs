//! A fake node for the frontend's tests, and a client that uses real sockets.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};
use trellis_beanstalk::{Frontend, FrontendSettings, ListenAddress, NodeHandle, SessionHandle};
use trellis_node::{
    BodyPool, CloseReason, MemoryProbe, NodeMetrics, NodeSettings, OpenSessionError, ProxyStatus,
    PutTarget, ReplySink, ServingState, SessionReply, SessionRequest,
};
use trellis_types::{IncarnationId, JobId, ResumeRequest, SessionKey};
use trellis_wire::beanstalk::{Request, proxy::Heartbeat};

/// Longer than any step of these tests takes, even on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// A fake node that the test controls.
#[derive(Clone)]
pub(crate) struct Fixture(Arc<FakeNode>);

struct FakeNode {
    body_pool: Arc<BodyPool>,
    metrics: NodeMetrics,
    serving_state: watch::Sender<ServingState>,
    connections_max: usize,
    /// Whether the frontend has reported that it is listening.
    listening: watch::Sender<bool>,
    /// Whether `submit` replies at once. Otherwise requests wait for [`Fixture::apply_round`].
    replies_inline: AtomicBool,
    /// The body that `peek` returns.
    body: Mutex<Bytes>,
    /// Whether that body must be fetched from disk.
    body_on_disk: AtomicBool,
    sessions: Mutex<BTreeMap<usize, Arc<FakeSessionState>>>,
    /// The latest session number and the latest job ID.
    last_ids: Mutex<(usize, u64)>,
}

/// The fake node's state for one connection.
pub(crate) struct FakeSessionState {
    sink: Arc<dyn ReplySink>,
    requests: Mutex<Vec<SessionRequest>>,
    /// The number of requests in each call of `submit`.
    pub(crate) submission_sizes: Mutex<Vec<usize>>,
    pub(crate) half_closed: AtomicBool,
    reading_paused: AtomicBool,
    resumed: Notify,
}

pub(crate) struct FakeSession {
    fixture: Fixture,
    number: usize,
    state: Arc<FakeSessionState>,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        Self::with_connections_max(usize::MAX)
    }

    pub(crate) fn with_connections_max(connections_max: usize) -> Self {
        Self::with_settings(&NodeSettings {
            connections_max,
            ..NodeSettings::default()
        })
    }

    /// A node whose body pool has room for one put of 60,000 bytes per owner. Puts wait up to
    /// `commit_timeout`.
    pub(crate) fn with_small_pool(commit_timeout: Duration) -> Self {
        Self::with_settings(&NodeSettings {
            body_pool_bytes: 200_000,
            commit_timeout,
            ..NodeSettings::default()
        })
    }

    fn with_settings(settings: &NodeSettings) -> Self {
        let metrics = NodeMetrics::default();
        Self(Arc::new(FakeNode {
            body_pool: Arc::new(BodyPool::new(settings, &metrics)),
            metrics,
            serving_state: watch::Sender::new(open_state()),
            connections_max: settings.connections_max,
            listening: watch::Sender::new(true),
            replies_inline: AtomicBool::new(true),
            body: Mutex::new(Bytes::from_static(b"body")),
            body_on_disk: AtomicBool::new(false),
            sessions: Mutex::default(),
            last_ids: Mutex::new((0, 0)),
        }))
    }

    /// Starts a frontend for this node on a free port, and returns its address.
    pub(crate) async fn start(&self) -> std::net::SocketAddr {
        let address = self
            .start_on(ListenAddress::Tcp(([127, 0, 0, 1], 0).into()))
            .await;
        match address {
            ListenAddress::Tcp(address) => address,
            other => panic!("asked for TCP, got {other}"),
        }
    }

    pub(crate) async fn start_on(&self, listen: ListenAddress) -> ListenAddress {
        self.start_with(FrontendSettings::new(vec![listen])).await
    }

    pub(crate) async fn start_with(&self, settings: FrontendSettings) -> ListenAddress {
        let frontend = Frontend::bind(settings).expect("a free address");
        let address = frontend.addresses().remove(0);
        tokio::spawn(frontend.run(self.clone()));
        address
    }

    pub(crate) fn pool_bytes(&self) -> i64 {
        self.0.metrics.body_pool_used_bytes.get()
    }

    pub(crate) fn refusals(&self, reason: &'static str) -> u64 {
        let refused = &self.0.metrics.bodies_refused;
        refused.get_or_create(&[("reason", reason)]).get()
    }

    /// Gives the node 90 MB of spare memory, and returns the switch that makes its memory short.
    pub(crate) fn limit_memory(&self) -> Arc<AtomicBool> {
        let is_short = Arc::new(AtomicBool::new(false));
        self.0
            .body_pool
            .set_probe(Box::new(FakeMemory(Arc::clone(&is_short))));
        is_short
    }

    /// Starts a frontend that accepts bodies of 10 MB on a free port.
    pub(crate) async fn start_with_stall_timeout(
        &self,
        stall_timeout: Duration,
    ) -> std::net::SocketAddr {
        let settings = FrontendSettings {
            body_bytes_max: 10_000_000,
            stall_timeout,
            ..FrontendSettings::new(vec![ListenAddress::Tcp(([127, 0, 0, 1], 0).into())])
        };
        match self.start_with(settings).await {
            ListenAddress::Tcp(address) => address,
            other => panic!("asked for TCP, got {other}"),
        }
    }

    /// Connects a client, retrying until the frontend listens.
    pub(crate) async fn connect_client(&self, address: std::net::SocketAddr) -> Client {
        until("the frontend accepts connections", || async {
            TcpStream::connect(address).await.ok()
        })
        .await
        .into()
    }

    /// Waits until the frontend reports the given listening state.
    pub(crate) async fn wait_for_listening(&self, listening: bool) {
        let mut reported = self.0.listening.subscribe();
        let reported = timeout(
            TIMEOUT,
            reported.wait_for(|reported| *reported == listening),
        )
        .await;
        reported
            .expect("the frontend reports that it is listening")
            .expect("the fake node exists");
    }

    pub(crate) fn stop_serving(&self) {
        self.0.serving_state.send_replace(closed_state());
    }

    pub(crate) fn start_serving(&self) {
        self.0.serving_state.send_replace(open_state());
    }

    pub(crate) fn defer_replies(&self) {
        self.0.replies_inline.store(false, Ordering::Relaxed);
    }

    pub(crate) fn set_peek_body(&self, body: Bytes, on_disk: bool) {
        *self.0.body.lock() = body;
        self.0.body_on_disk.store(on_disk, Ordering::Relaxed);
    }

    pub(crate) fn connections(&self) -> usize {
        self.0.sessions.lock().len()
    }

    pub(crate) async fn session(&self, number: usize) -> Arc<FakeSessionState> {
        until("the node knows the connection", || async {
            self.0.sessions.lock().get(&number).cloned()
        })
        .await
    }

    /// Simulates one apply round. Each connection gets one delivery, with the replies up to its
    /// first `reserve`.
    pub(crate) fn apply_round(&self) {
        let sessions: Vec<_> = self.0.sessions.lock().values().cloned().collect();
        for state in sessions {
            self.reply_while(&state, |session_request| {
                !matches!(session_request, SessionRequest::Beanstalk(Request::Reserve))
            });
        }
    }

    pub(crate) fn reply_while(
        &self,
        state: &FakeSessionState,
        is_ready: impl Fn(&SessionRequest) -> bool,
    ) {
        let mut replies = Vec::new();
        let mut quit = false;
        {
            let mut requests = state.requests.lock();
            let count = requests
                .iter()
                .take_while(|session_request| is_ready(session_request))
                .count();
            for session_request in requests.drain(..count) {
                quit |= matches!(session_request, SessionRequest::Beanstalk(Request::Quit));
                replies.extend(self.execute(session_request));
            }
        }
        if !replies.is_empty() {
            state.sink.deliver(&mut replies);
        }
        if quit {
            state.sink.close(CloseReason::Quit);
        }
    }

    fn execute(&self, session_request: SessionRequest) -> Option<SessionReply> {
        let request = match session_request {
            SessionRequest::Beanstalk(request) => request,
            SessionRequest::Invalid { error, .. } => return Some(SessionReply::Invalid(error)),
            other => panic!("{other:?} is not a beanstalkd request"),
        };
        Some(match request {
            Request::Put { .. } => {
                let mut last_ids = self.0.last_ids.lock();
                last_ids.1 += 1;
                SessionReply::Inserted(JobId(last_ids.1))
            }
            Request::Use(tube) => SessionReply::Using(tube),
            Request::Peek(job) => SessionReply::Found {
                job,
                body: self.peek_body(),
            },
            Request::Reserve | Request::ReserveWithTimeout(_) => SessionReply::TimedOut,
            Request::Delete(_) => SessionReply::Deleted,
            Request::Watch(_) => SessionReply::Watching(100),
            Request::ListTubes => {
                SessionReply::Tubes(vec![trellis_types::TubeName::default_tube()])
            }
            Request::Quit => return None,
            _ => SessionReply::NotFound,
        })
    }

    fn peek_body(&self) -> trellis_node::PinnedBody {
        pinned_body(
            self.0.body.lock().clone(),
            self.0.body_on_disk.load(Ordering::Relaxed),
        )
    }
}

pub(crate) fn pinned_body(body: Bytes, on_disk: bool) -> trellis_node::PinnedBody {
    if on_disk {
        trellis_node::PinnedBody::from_source(body.len() as u32, DiskBody(body))
    } else {
        trellis_node::PinnedBody::from_bytes(body)
    }
}

/// A body that must be fetched from disk.
struct DiskBody(Bytes);

impl trellis_consensus::BodySource for DiskBody {
    fn in_memory(&self) -> Option<Bytes> {
        None
    }

    fn read(&self) -> std::io::Result<Bytes> {
        Ok(self.0.clone())
    }
}

struct FakeMemory(Arc<AtomicBool>);

impl MemoryProbe for FakeMemory {
    fn is_short(&self, _: usize) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    fn spare_bytes(&self) -> usize {
        90_000_000
    }
}

fn open_state() -> ServingState {
    ServingState::Open {
        incarnation: IncarnationId::default(),
    }
}

fn closed_state() -> ServingState {
    ServingState::Closed {
        reason: "the test says so",
    }
}

impl FakeSessionState {
    /// Applies backpressure, so that the frontend stops reading from this connection.
    pub(crate) fn pause_reading(&self) {
        self.reading_paused.store(true, Ordering::Relaxed);
    }

    pub(crate) fn resume_reading(&self) {
        self.reading_paused.store(false, Ordering::Relaxed);
        self.resumed.notify_one();
    }

    /// Delivers `replies` and ends the session, before the connection's task can run.
    pub(crate) fn end_with(&self, mut replies: Vec<SessionReply>, reason: CloseReason) {
        self.sink.deliver(&mut replies);
        self.sink.close(reason);
    }

    /// Returns the number of requests that have no reply yet.
    pub(crate) fn unanswered(&self) -> usize {
        self.requests.lock().len()
    }
}

impl NodeHandle for Fixture {
    type Session = FakeSession;

    fn body_pool(&self) -> &Arc<BodyPool> {
        &self.0.body_pool
    }

    fn proxy_status(&self) -> (ProxyStatus, Option<String>) {
        (ProxyStatus::Unavailable, None)
    }

    fn heartbeat(&self) -> Option<Heartbeat> {
        None
    }

    async fn wait_until_proxy_must_leave(&self, _: tokio::time::Instant) {
        std::future::pending().await
    }

    fn serving_state(&self) -> watch::Receiver<ServingState> {
        self.0.serving_state.subscribe()
    }

    fn set_listening(&self, listening: bool) {
        self.0.listening.send_replace(listening);
    }

    fn connect(&self, sink: Arc<dyn ReplySink>) -> Result<FakeSession, OpenSessionError> {
        let mut sessions = self.0.sessions.lock();
        if sessions.len() >= self.0.connections_max {
            return Err(OpenSessionError::TooManySessions);
        }
        let mut last_ids = self.0.last_ids.lock();
        last_ids.0 += 1;
        let state = Arc::new(FakeSessionState {
            sink,
            requests: Mutex::default(),
            submission_sizes: Mutex::default(),
            half_closed: AtomicBool::new(false),
            reading_paused: AtomicBool::new(false),
            resumed: Notify::new(),
        });
        sessions.insert(last_ids.0, Arc::clone(&state));
        Ok(FakeSession {
            fixture: self.clone(),
            number: last_ids.0,
            state,
        })
    }
}

impl SessionHandle for FakeSession {
    fn set_rights(&self, _: Arc<trellis_node::ClientRights>) {
        unreachable!("the fixture has no access file");
    }

    fn make_resumable(&self) -> trellis_node::SessionJobs {
        unreachable!("the fixture accepts no proxy");
    }

    fn expect_interruption(&self) {
        unreachable!("the fixture has neither proxies nor certificates");
    }

    fn resume_request(&self, _: SessionKey, _: ResumeRequest) -> SessionRequest {
        unreachable!("the fixture accepts no proxy");
    }

    fn submit(&self, requests: &mut Vec<SessionRequest>) {
        self.state.submission_sizes.lock().push(requests.len());
        self.state.requests.lock().append(requests);
        if self.fixture.0.replies_inline.load(Ordering::Relaxed) {
            let half_closed = self.state.half_closed.load(Ordering::Relaxed);
            self.fixture.reply_while(&self.state, |session_request| {
                half_closed
                    || !matches!(session_request, SessionRequest::Beanstalk(Request::Reserve))
            });
        }
    }

    fn may_read(&self) -> bool {
        !self.state.reading_paused.load(Ordering::Relaxed)
    }

    async fn wait_readable(&self) {
        self.state.resumed.notified().await;
    }

    fn put_target(&self) -> PutTarget {
        PutTarget::Local
    }

    fn on_hang_up(&self) {
        self.state.half_closed.store(true, Ordering::Relaxed);
        self.fixture.reply_while(&self.state, |_| true);
    }

    fn on_input_ended(&self) {
        self.on_hang_up();
    }
}

impl Drop for FakeSession {
    fn drop(&mut self) {
        self.fixture.0.sessions.lock().remove(&self.number);
    }
}

/// The client's end of a connection.
pub(crate) struct Client(pub(crate) TcpStream);

impl From<TcpStream> for Client {
    fn from(stream: TcpStream) -> Self {
        Self(stream)
    }
}

impl Client {
    pub(crate) async fn send_text(&mut self, text: &str) {
        self.send_bytes(text.as_bytes()).await;
    }

    pub(crate) async fn send_bytes(&mut self, bytes: &[u8]) {
        timeout(TIMEOUT, self.0.write_all(bytes))
            .await
            .expect("the frontend reads")
            .expect("it is open");
    }

    pub(crate) async fn expect_text(&mut self, text: &str) {
        let mut received = vec![0; text.len()];
        let mut filled = 0;
        let deadline = sleep(TIMEOUT);
        tokio::pin!(deadline);
        while filled < received.len() {
            tokio::select! {
                read = self.0.read(&mut received[filled..]) => match read.expect("the connection is open") {
                    0 => break,
                    count => filled += count,
                },
                () = &mut deadline => break,
            }
        }
        assert_eq!(String::from_utf8_lossy(&received[..filled]), text);
    }

    /// Asserts that the connection closes without further data.
    pub(crate) async fn expect_eof(&mut self) {
        let mut rest = Vec::new();
        let end = timeout(TIMEOUT, self.0.read_to_end(&mut rest))
            .await
            .expect("it is closed");
        assert!(end.is_ok() || rest.is_empty(), "{end:?}");
        assert_eq!(String::from_utf8_lossy(&rest), "");
    }

    pub(crate) async fn expect_silence(&mut self, duration: Duration) {
        let mut byte = [0];
        let received = timeout(duration, self.0.read(&mut byte)).await;
        assert!(received.is_err(), "received {received:?} {byte:?}");
    }
}

/// Polls `check` until it returns a value, and panics after [`TIMEOUT`].
pub(crate) async fn until<T, F: Future<Output = Option<T>>>(
    description: &str,
    mut check: impl FnMut() -> F,
) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = check().await {
            return found;
        }
        assert!(
            Instant::now() < deadline,
            "timed out after {TIMEOUT:?} waiting until {description}"
        );
        sleep(Duration::from_millis(2)).await;
    }
}

pub(crate) async fn until_true(description: &str, mut check: impl FnMut() -> bool) {
    until(description, || {
        let found = check().then_some(());
        async move { found }
    })
    .await;
}
