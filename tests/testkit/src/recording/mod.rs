//! Plays a workload of the checker and records what happens.
//!
//! Clients are the same everywhere: a [`Place`] says how they connect, and what time it is. A [`Recording`] is of real
//! nodes; whoever owns it breaks things meanwhile, says so with [`Recording::nemesis`], mends them, and asks for
//! [`Recording::end`].

mod admin;
mod client;
mod connection;
mod convert;
mod drain;
mod environment;
mod final_state;
pub mod managed;
mod no_reply;
mod tubes;

pub use client::{keep_tubes_alive, run_client};
pub use drain::drain;
pub use environment::{ConnectFuture, Environment, RunContext};
pub use final_state::final_state;

use no_reply::NoReplyError;
use tubes::TubeSelection;

use std::{
    fs::File,
    io,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    sync::{Arc, atomic::Ordering},
    thread::{self, JoinHandle},
    time::{Duration, Instant, SystemTime},
};

use tokio::{net::TcpStream, runtime::Runtime, task::JoinSet};
use trellis_checker::{
    history::{FaultStage, Header, Nanos, NodeEvent, Record, SECOND},
    workload::{Profile, Workload},
};

/// Where a node is.
#[derive(Clone, Debug)]
pub struct NodeAddress {
    /// What the history calls it.
    pub name: String,
    /// Its door for beanstalk clients.
    pub clients: SocketAddr,
    /// Its admin port, if it has one.
    pub admin: Option<SocketAddr>,
}

/// What the managed workload needs to know about a cluster.
#[derive(Clone, Debug)]
pub struct ApiConfig {
    /// The HTTP API of each node, in the order of their [`Address`]es.
    pub addresses: Vec<SocketAddr>,
    /// The local address at which nodes reach webhook receivers.
    pub receiver: Ipv4Addr,
    /// The cluster's feature level.
    pub level: u32,
}

impl ApiConfig {
    /// The environment in which a node serves its API at `address` and sends webhooks to `receiver`.
    pub fn variables(address: SocketAddr, receiver: Ipv4Addr) -> [(String, String); 3] {
        [
            ("TRELLIS_API_LISTEN".to_owned(), address.to_string()),
            ("TRELLIS_API_AUTH".to_owned(), "none".to_owned()),
            ("TRELLIS_PUSH_ALLOW".to_owned(), format!("{receiver}/32")),
        ]
    }
}

/// A run that is being recorded.
pub struct Recording {
    shared: Arc<RunContext<RealEnvironment>>,
    runtime: Runtime,
    clients: JoinSet<()>,
    managed: Arc<managed::Load>,
    scenarios: tokio::task::JoinHandle<()>,
    samplers: Vec<JoinHandle<()>>,
}

/// Real nodes, and real time.
struct RealEnvironment {
    nodes: Vec<NodeAddress>,
    apis: ApiConfig,
    start: Instant,
}

fn connect(address: SocketAddr) -> ConnectFuture<TcpStream> {
    Box::pin(async move {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    })
}

impl Environment for RealEnvironment {
    type Stream = TcpStream;

    fn connect(&self, node: usize) -> ConnectFuture<TcpStream> {
        connect(self.nodes[node].clients)
    }

    fn connect_api(&self, node: usize) -> ConnectFuture<TcpStream> {
        connect(self.apis.addresses[node])
    }

    fn endpoint(&self, handler: managed::Responder) -> io::Result<managed::Endpoint> {
        managed::listen(self.apis.receiver, handler)
    }

    fn wall_clock(&self) -> SystemTime {
        SystemTime::now()
    }

    fn now(&self) -> Nanos {
        let nanos = u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(Nanos::MAX);
        SECOND.saturating_add(nanos)
    }
}

impl Recording {
    /// Starts all clients of a workload against `nodes`, and what looks after them. Its history goes to `file`.
    ///
    /// # Errors
    ///
    /// There is no such profile, or the file can't be made.
    pub fn start(file: &Path, header: Header, nodes: Vec<NodeAddress>) -> io::Result<Self> {
        let apis = ApiConfig {
            addresses: Vec::new(),
            receiver: Ipv4Addr::LOCALHOST,
            level: 0,
        };
        Self::start_managed(file, header, nodes, apis)
    }

    /// As [`Self::start`], and also plays the managed load that the header describes.
    ///
    /// # Errors
    ///
    /// As [`Self::start`], or there is managed load but no API address.
    pub fn start_managed(
        file: &Path,
        header: Header,
        nodes: Vec<NodeAddress>,
        apis: ApiConfig,
    ) -> io::Result<Self> {
        if header.managed.is_some() && apis.addresses.is_empty() {
            return Err(io::Error::other("managed load needs an API address"));
        }
        let managed = managed::Load::new(&header, apis.addresses.len(), apis.level);
        let mut profile = Profile::named(&header.profile).map_err(io::Error::other)?;
        profile.probe_tubes.clone_from(&header.errands);
        let workload = Workload::new(header.seed, profile);
        let out = Box::new(File::create(file)?);
        let names = nodes.iter().map(|node| node.name.clone()).collect();
        let start = Instant::now();
        let shared = RunContext::new(
            RealEnvironment { nodes, apis, start },
            out,
            header,
            workload,
            names,
        );
        let runtime = Runtime::new()?;
        let (mut clients, mut samplers) = (JoinSet::new(), Vec::new());
        for client in 0..shared.workload.clients() {
            clients.spawn_on(run_client(shared.clone(), client), runtime.handle());
        }
        for node in 0..shared.nodes.len() {
            clients.spawn_on(keep_tubes_alive(shared.clone(), node), runtime.handle());
            let sampler = shared.clone();
            samplers.push(thread::spawn(move || admin::sample_status(&sampler, node)));
        }
        Ok(Self {
            scenarios: runtime.spawn(managed.clone().run(shared.clone())),
            managed,
            shared,
            runtime,
            clients,
            samplers,
        })
    }

    /// The managed load.
    pub fn managed(&self) -> &managed::Load {
        &self.managed
    }

    /// The run's clock.
    pub fn now(&self) -> Nanos {
        self.shared.now()
    }

    /// Answers so far.
    pub fn reply_count(&self) -> u64 {
        self.shared.reply_count.load(Ordering::Relaxed)
    }

    /// The largest job ID of the first group that a client has seen.
    pub fn highest_job_id(&self) -> trellis_types::JobId {
        self.shared.highest_ids().0
    }

    /// Something is broken or mended now.
    pub fn record_nemesis(
        &self,
        fault: u32,
        description: &str,
        nodes: &[&str],
        stage: FaultStage,
        effect: bool,
    ) {
        self.record_nemesis_at(self.now(), fault, description, nodes, stage, effect);
    }

    /// As [`Self::nemesis`], of a moment that has gone by: whether breaking something had an effect
    /// is known only later.
    pub fn record_nemesis_at(
        &self,
        t: Nanos,
        fault: u32,
        description: &str,
        nodes: &[&str],
        stage: FaultStage,
        effect: bool,
    ) {
        self.shared.recorder.write(&Record::Nemesis {
            t,
            fault,
            what: description.to_owned(),
            nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
            stage,
            effect,
        });
    }

    /// Something became of a node's process or disk.
    pub fn record_node_event(&self, node: &str, event: NodeEvent) {
        let node = node.to_owned();
        let t = self.now();
        self.shared.recorder.write(&Record::Node { t, node, event });
    }

    /// Ends the load: each client hears its last answer, within its patience, and closes.
    pub fn stop(&mut self) {
        self.managed.stop();
        self.shared.stopped.store(true, Ordering::Relaxed);
        // A client that panicked has said so on standard error.
        self.runtime
            .block_on(async { while self.clients.join_next().await.is_some() {} });
        for sampler in self.samplers.drain(..) {
            let _ = sampler.join();
        }
    }

    /// Ends the load, lets everything drain, and records what is left on each node.
    ///
    /// # Errors
    ///
    /// A node does not answer, or the history could not be written, in words.
    pub fn drain_and_finish(&mut self) -> Result<(), String> {
        self.stop();
        self.drain(Duration::from_secs(120));
        self.record_final_states(&[], Duration::from_secs(60))?;
        self.finish().map_err(|error| error.to_string())
    }

    /// Everything that is left is to be delivered and deleted, within `bound`; what came of it is
    /// recorded. Whether all of it was.
    pub fn drain(&self, timeout: Duration) -> bool {
        let remaining = self.runtime.block_on(drain(self.shared.clone(), timeout));
        // The checker reports scenarios that do not complete.
        let deadline = Instant::now() + managed::COMPLETION_TIMEOUT;
        while !self.scenarios.is_finished() && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(50));
        }
        self.scenarios.abort();
        remaining.is_none()
    }

    /// Reads and records what each node holds, but for the nodes named, which are no members any more.
    ///
    /// # Errors
    ///
    /// A node that does not answer within `bound`, in words.
    pub fn record_final_states(&self, excluded: &[&str], timeout: Duration) -> Result<(), String> {
        let nodes = self.shared.environment.nodes.iter().enumerate();
        let members = nodes.filter(|(_, node)| !excluded.contains(&node.name.as_str()));
        // At the same time: each is asked for thousands of jobs.
        let task = members.map(|(number, node)| {
            let shared = self.shared.clone();
            let state = async move { final_state(&shared, number, timeout).await };
            (node, self.runtime.spawn(state))
        });
        for (node, task) in task.collect::<Vec<_>>() {
            let state = self.runtime.block_on(task);
            let mut state = state.map_err(|error| error.to_string())??;
            if let Some(admin) = node.admin {
                let status = admin::wait_for_status(admin, timeout)?;
                state.applied = status.applied;
                state.digest = status.digest;
                state.digest_at = status.digest_at;
            }
            self.shared.recorder.write(&Record::Final(state));
        }
        Ok(())
    }

    /// The history is complete.
    ///
    /// # Errors
    ///
    /// It could not be written.
    pub fn finish(&self) -> io::Result<()> {
        self.scenarios.abort();
        self.shared.recorder.finish()
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        self.stop();
    }
}
