//! A test cluster of whole nodes that communicate over gRPC on the loopback interface.
//!
//! Each node has its own runtime, so that it can be killed without its cooperation. Its storage is
//! in memory and survives the kill.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use trellis_cluster::{
    DiskThreshold, MemberSettings, MemberStatus, Seed, Status,
    testing::{MemoryDisk, MemoryIdentity},
};
use trellis_consensus::testing::{MemoryLog, MemoryState};
use trellis_node::{
    BootError, BootParts, CloseReason, Node, NodeSettings, ReplySink, SessionReply, boot,
};
use trellis_testkit::process::free_port;
use trellis_types::{JobId, NodeId, Priority, Seconds, limits};
use trellis_wire::beanstalk::Request;

use crate::{
    Timers, WAIT_TIMEOUT,
    settings::{consensus_settings, node_settings},
};

/// A node lease for tests that wait for an unreachable node to expire.
pub const SHORT_LEASE: Duration = Duration::from_secs(3);

/// The nodes of one test, by name.
pub struct Cluster {
    /// The job limit of the nodes that start from now on.
    pub jobs_max: u64,
    hosts: BTreeMap<String, Host>,
    next_id: u64,
    timers: Timers,
    /// Whether the test may kill nodes. It must have chosen its [`Timers`] explicitly, so that it
    /// does not test failover with lengthened timeouts by accident.
    allows_kills: bool,
    /// The node lease of nodes that are started from now on. It is determined by `timers`, unless a
    /// test sets it to [`SHORT_LEASE`].
    pub lease: Duration,
    /// The limit per tube of nodes that are started from now on, or 0 for none.
    pub default_messages_max: u64,
    /// The version that the nodes that are started from now on report to their peers.
    pub version: &'static str,
}

/// A simulated machine. Its address and data directory outlive the node that runs on it.
struct Host {
    address: String,
    /// The address of the peer listener, which equals `address` unless a test has moved it.
    listen: String,
    dir: DataDir,
    initial_members: Vec<String>,
    join: Vec<String>,
    /// The host whose data directory was copied to this one. The node starts under that host's
    /// name.
    copy_of: Option<String>,
    process: Option<RunningNode>,
}

/// The contents of a node's data directory.
pub struct DataDir {
    pub identity: Arc<MemoryIdentity>,
    pub log: MemoryLog,
    pub state: Arc<MemoryState>,
    pub disk: Arc<MemoryDisk>,
}

struct RunningNode {
    runtime: Runtime,
    node: Node,
}

fn free_address() -> String {
    let port = free_port().unwrap_or_else(|error| panic!("no port: {error}"));
    SocketAddr::from(([127, 0, 0, 1], port)).to_string()
}

impl DataDir {
    fn empty(id: u64) -> Self {
        Self {
            identity: Arc::new(MemoryIdentity::new(NodeId(id))),
            log: MemoryLog::default(),
            state: Arc::new(MemoryState::default()),
            disk: Arc::new(MemoryDisk::new(1 << 40)),
        }
    }
}

impl Cluster {
    /// Creates hosts that will bootstrap one cluster together, without starting them. They have
    /// long timeouts that tolerate a busy machine. A test that kills nodes must use
    /// [`Self::with_timers`].
    pub fn new(names: &[&str]) -> Self {
        let mut cluster = Self::with_timers(names, Timers::Tolerant);
        cluster.allows_kills = false;
        cluster
    }

    /// Like [`Self::new`], but uses the timeouts of `timers` and allows the test to kill nodes.
    pub fn with_timers(names: &[&str], timers: Timers) -> Self {
        // Set RUST_LOG=trellis_cluster=info,trellis_node=info to see the nodes' logs.
        let _ = tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_thread_names(true)
            .try_init();
        let mut cluster = Self {
            hosts: BTreeMap::new(),
            next_id: 1,
            timers,
            jobs_max: limits::JOBS_MAX_DEFAULT,
            allows_kills: true,
            lease: node_settings(timers).node_lease,
            default_messages_max: 0,
            version: env!("CARGO_PKG_VERSION"),
        };
        let initial_members: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        for name in names {
            cluster.add_host(
                name,
                if names.len() == 1 {
                    Vec::new()
                } else {
                    initial_members.clone()
                },
                &[],
            );
        }
        cluster
    }

    /// Adds a host whose node will join the cluster through the nodes in `via`.
    pub fn add_joining_host(&mut self, name: &str, via: &[&str]) {
        self.add_host(name, Vec::new(), via);
    }

    /// Adds a host whose node will wait to bootstrap with the initial member `absent`.
    pub fn add_waiting_host(&mut self, name: &str, absent: &str) {
        let initial_members = vec![absent.to_owned(), name.to_owned()];
        self.add_host(absent, initial_members.clone(), &[]);
        self.add_host(name, initial_members, &[]);
    }

    fn add_host(&mut self, name: &str, initial_members: Vec<String>, via: &[&str]) {
        let dir = DataDir::empty(self.fresh_id());
        let join = via.iter().map(|via| self.address(via)).collect();
        let address = free_address();
        let host = Host {
            listen: address.clone(),
            address,
            dir,
            initial_members,
            join,
            copy_of: None,
            process: None,
        };
        self.hosts.insert(name.to_owned(), host);
    }

    /// Adds the host `name` with a copy of the current data directory of `original`, which keeps
    /// running.
    pub fn clone_host(&mut self, original: &str, name: &str) {
        let Host {
            dir,
            initial_members,
            ..
        } = &self.hosts[original];
        let copy = DataDir {
            identity: Arc::new(dir.identity.copy()),
            log: dir.log.copy(),
            state: Arc::new(dir.state.crash()),
            disk: Arc::new(MemoryDisk::new(1 << 40)),
        };
        let initial_members = initial_members.clone();
        self.add_host(name, initial_members, &[]);
        let host = self.host(name);
        (host.dir, host.copy_of) = (copy, Some(original.to_owned()));
    }

    /// Gives the host's next process a new peer port. It still advertises the old one.
    pub fn move_listener(&mut self, name: &str) {
        self.host(name).listen = free_address();
    }

    /// Makes the host's next process advertise the port on which it listens.
    pub fn advertise_listener(&mut self, name: &str) {
        let host = self.host(name);
        host.address.clone_from(&host.listen);
    }

    fn fresh_id(&mut self) -> u64 {
        self.next_id += 1;
        0xA000 + self.next_id
    }

    pub fn address(&self, name: &str) -> String {
        self.hosts[name].address.clone()
    }

    pub fn dir(&self, name: &str) -> &DataDir {
        &self.hosts[name].dir
    }

    /// Replaces the host's data directory with an empty one, which has a new node ID.
    pub fn wipe(&mut self, name: &str) {
        let id = self.fresh_id();
        self.host(name).dir = DataDir::empty(id);
    }

    /// Replaces the identity in the host's data directory, and keeps its log and state.
    pub fn restore_identity(&mut self, name: &str, identity: MemoryIdentity) {
        self.host(name).dir.identity = Arc::new(identity);
    }

    /// Returns a copy of the log and state of a node that is not running.
    pub fn copy_storage(&mut self, name: &str) -> (MemoryLog, MemoryState) {
        let dir = &mut self.host(name).dir;
        let copy = (dir.log.crash(), dir.state.crash());
        dir.log = dir.log.crash();
        dir.state = Arc::new(dir.state.crash());
        copy
    }

    /// Replaces the host's log and state, and keeps its identity.
    pub fn restore_storage(&mut self, name: &str, log: MemoryLog, state: MemoryState) {
        let dir = &mut self.host(name).dir;
        (dir.log, dir.state) = (log, Arc::new(state));
    }

    /// Swaps data directories with the host of the same name in `other`.
    pub fn swap_dir(&mut self, name: &str, other: &mut Self) {
        std::mem::swap(&mut self.host(name).dir, &mut other.host(name).dir);
    }

    fn host(&mut self, name: &str) -> &mut Host {
        self.hosts
            .get_mut(name)
            .unwrap_or_else(|| panic!("no host {name}"))
    }

    pub fn start(&mut self, name: &str) {
        if let Err(error) = self.try_start(name) {
            panic!("{name} does not start: {error}");
        }
    }

    pub fn try_start(&mut self, name: &str) -> Result<(), BootError> {
        let seeds: Vec<Seed> = self.hosts[name]
            .initial_members
            .iter()
            .map(|name| Seed {
                name: name.clone(),
                address: self.address(name),
            })
            .collect();
        let (lease, default_messages_max) = (self.lease, self.default_messages_max);
        let timers = self.timers;
        let host = self.host(name);
        assert!(host.process.is_none(), "{name} runs already");
        let parts = BootParts {
            identity: host.dir.identity.clone(),
            log: host.dir.log.clone(),
            state: host.dir.state.clone(),
            disk: host.dir.disk.clone(),
            settings: NodeSettings {
                node_lease: lease,
                ..node_settings(timers)
            },
            consensus: consensus_settings(timers),
            members: MemberSettings {
                name: host.copy_of.as_deref().unwrap_or(name).to_owned(),
                listen: host
                    .listen
                    .parse()
                    .unwrap_or_else(|error| panic!("{error}")),
                address: host.address.clone(),
                initial_members: seeds,
                join: host.join.clone(),
                rejoin: false,
                disk_threshold: DiskThreshold::default(),
                jobs_max: self.jobs_max,
                default_messages_max,
                slow_node_delay: timers.slow_node_delay(),
                scrub_period: Duration::ZERO,
            },
            version: self.version.to_owned(),
        };
        let runtime = Builder::new_multi_thread()
            .worker_threads(2)
            .thread_name(name)
            .enable_all()
            .build()
            .unwrap_or_else(|error| panic!("no runtime: {error}"));
        let node = runtime.block_on(boot(parts))?;
        self.host(name).process = Some(RunningNode { runtime, node });
        Ok(())
    }

    pub fn start_all(&mut self) {
        let names: Vec<String> = self.hosts.keys().cloned().collect();
        for name in names {
            self.start(&name);
        }
    }

    /// Stops the node like `kill -9`, without notifying its peers. Unsynced data is lost.
    #[track_caller]
    pub fn kill(&mut self, name: &str) {
        assert!(
            self.allows_kills,
            "a test that injects a fault must choose its timers: use `Cluster::with_timers`"
        );
        self.stop(name);
    }

    fn stop(&mut self, name: &str) {
        if let Some(RunningNode { runtime, node }) = self.host(name).process.take() {
            drop(node);
            // Wait until none of the node's tasks can write to its data directory.
            runtime.shutdown_timeout(WAIT_TIMEOUT);
            let dir = &mut self.host(name).dir;
            dir.log = dir.log.crash();
            dir.state = Arc::new(dir.state.crash());
        }
    }

    pub fn kill_all(&mut self) {
        let names: Vec<String> = self.hosts.keys().cloned().collect();
        for name in names {
            self.kill(&name);
        }
    }

    fn process(&self, name: &str) -> &RunningNode {
        self.hosts[name]
            .process
            .as_ref()
            .unwrap_or_else(|| panic!("{name} is not running"))
    }

    pub fn node(&self, name: &str) -> Node {
        self.process(name).node.clone()
    }

    pub fn status(&self, name: &str) -> Status {
        self.process(name).node.cluster().status()
    }

    pub fn running(&self) -> Vec<String> {
        let running_hosts = self.hosts.iter().filter(|(_, host)| host.process.is_some());
        running_hosts.map(|(name, _)| name.clone()).collect()
    }

    /// Runs `future` on the node's runtime, and panics after [`WAIT_TIMEOUT`].
    pub fn block_on<T: Debug>(&self, name: &str, future: impl Future<Output = T>) -> T {
        let bounded = async { tokio::time::timeout(WAIT_TIMEOUT, future).await };
        match self.process(name).runtime.block_on(bounded) {
            Ok(value) => value,
            Err(_) => panic!("timed out on {name}: {}", self.describe()),
        }
    }

    /// Calls `poll` until it returns a value. After [`WAIT_TIMEOUT`], panics with the status of all
    /// running nodes.
    pub fn wait<T>(&self, description: &str, mut poll: impl FnMut(&Self) -> Option<T>) -> T {
        let start = Instant::now();
        loop {
            if let Some(found) = poll(self) {
                return found;
            }
            assert!(
                start.elapsed() < WAIT_TIMEOUT,
                "timed out waiting for {description}\n{}",
                self.describe()
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Describes the status of all running nodes, for the message of a failed test.
    pub fn describe(&self) -> String {
        let running = self.running();
        let lines = running.iter().map(|name| {
            let health = self.node(name).cluster().health();
            let reasons: Vec<&str> = health.reasons().collect();
            format!("{name}: not ready: {reasons:?}\n{:#?}\n", self.status(name))
        });
        lines.collect()
    }

    pub fn wait_ready(&self, names: &[&str]) {
        self.wait(&format!("{names:?} ready"), |cluster| {
            let ready = |name: &&str| cluster.node(name).cluster().health().ready;
            names.iter().all(ready).then_some(())
        });
    }

    /// Waits until all the named nodes agree on a leader among them, and returns its name.
    pub fn wait_leader(&self, names: &[&str]) -> String {
        self.wait(&format!("a leader of {names:?}"), |cluster| {
            let leader = cluster.status(names[0]).leader?;
            let leader = names.contains(&leader.as_str()).then_some(leader)?;
            let agrees = |name: &&str| cluster.status(name).leader.as_ref() == Some(&leader);
            (names.iter().all(agrees) && cluster.status(&leader).role == "leader").then_some(leader)
        })
    }

    /// Waits until the named node lists `count` members, all of them voters, and returns them.
    pub fn wait_voters(&self, name: &str, count: usize) -> Vec<MemberStatus> {
        self.wait(&format!("{count} voters, as {name} knows"), |cluster| {
            let members = cluster.status(name).members;
            let all_vote = members.iter().all(|member| member.voter);
            (all_vote && members.len() == count).then_some(members)
        })
    }

    /// Waits until all the named nodes have the same applied index and state digest.
    pub fn wait_equal(&self, names: &[&str]) {
        self.wait(&format!("equal states of {names:?}"), |cluster| {
            let digest = |name: &&str| {
                let digest = cluster.status(name).digest;
                digest.map(|digest| (digest.index, digest.value))
            };
            let first = digest(&names[0])?;
            names
                .iter()
                .all(|name| digest(name).as_ref() == Some(&first))
                .then_some(())
        });
    }

    /// Puts one job through the named node, and returns its ID.
    pub fn put(&self, name: &str, body: &str) -> u64 {
        let result = self.try_put(name, body);
        result.unwrap_or_else(|reply| panic!("expected INSERTED, got {reply}"))
    }

    /// Like [`Self::put`], but returns a refusal in its debug format.
    pub fn try_put(&self, name: &str, body: &str) -> Result<u64, String> {
        let put = Request::Put {
            priority: Priority(0),
            delay: Seconds(0),
            ttr: Seconds(60),
            body: Bytes::copy_from_slice(body.as_bytes()),
        };
        self.request_reply(name, put, |reply| match reply {
            SessionReply::Inserted(job) => Ok(job.0),
            other => Err(format!("{other:?}")),
        })
    }

    /// Sends `stats` to the node `name`, and returns the members whose statistics are missing from
    /// the reply.
    pub fn silent_nodes(&self, name: &str) -> Vec<String> {
        self.request_reply(name, Request::Stats, |reply| match reply {
            SessionReply::ServerStats(stats) => stats.silent.clone(),
            other => panic!("expected statistics, got {other:?}"),
        })
    }

    /// Deletes a job through the named node.
    pub fn delete(&self, name: &str, job: u64) {
        self.request_reply(name, Request::Delete(JobId(job)), |reply| match reply {
            SessionReply::Deleted => {}
            other => panic!("expected DELETED, got {other:?}"),
        });
    }

    fn request_reply<T>(
        &self,
        name: &str,
        request: Request,
        extract: impl Fn(&SessionReply) -> T,
    ) -> T {
        let sink = Arc::new(RecordingSink::default());
        let session = self
            .node(name)
            .connect(sink.clone())
            .unwrap_or_else(|error| panic!("{name}: {error}\n{}", self.describe()));
        session.submit(&mut vec![request.into()]);
        self.wait("the reply", |_| {
            let replies = sink.replies.lock();
            if replies.is_empty() {
                let closed = *sink.closed.lock();
                assert!(closed.is_none(), "{name} hung up: {closed:?}");
            }
            replies.first().map(&extract)
        })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for name in self.running() {
            self.stop(&name);
        }
    }
}

/// Records the replies to a session, and why it was closed.
#[derive(Default)]
pub struct RecordingSink {
    pub replies: Mutex<Vec<SessionReply>>,
    pub closed: Mutex<Option<CloseReason>>,
}

impl ReplySink for RecordingSink {
    fn deliver(&self, replies: &mut Vec<SessionReply>) {
        self.replies.lock().append(replies);
    }

    fn close(&self, reason: CloseReason) {
        *self.closed.lock() = Some(reason);
    }
}
