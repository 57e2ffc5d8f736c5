//! Runs the checker's workload against a cluster, and records the history that the checker
//! verifies.
//!
//! Clients record when they send each request of the workload, and its reply or that its outcome is
//! unknown. They reach the nodes and the clock through an [`Environment`], so the same code runs on
//! real sockets and in the simulation. *Plain tubes* are those that the beanstalkd workload uses,
//! as opposed to the queues of the [`managed`] load.
//!
//! A [`Recording`] drives these clients against real nodes. Its owner starts it, injects faults and
//! reports them with [`Recording::record_nemesis`], heals them, and calls
//! [`Recording::drain_and_finish`]. That stops the load, deletes the remaining jobs, and records
//! each node's final state.

mod admin;
mod client;
mod connection;
mod convert;
mod drain;
mod environment;
mod final_state;
mod long_jobs;
pub mod managed;
mod no_reply;
mod paced;
mod pinned;
mod real_environment;
mod rivals;
mod tubes;
mod webhook;

pub use client::{keep_tubes_alive, request_once, run_client};
pub use drain::drain;
pub use environment::{ConnectFuture, Environment, RunContext};
pub use final_state::final_state;
pub use long_jobs::run_long_jobs;
pub use paced::{PACED_BODY_BYTES, PACED_PUTS_PER_SECOND, run_paced_writers};
pub use pinned::{PINNED_BYTES_PER_SECOND, run_pinned_writer};
pub use real_environment::{ApiConfig, NodeAddress};
pub use rivals::run_rivals;

use no_reply::NoReplyError;
use real_environment::RealEnvironment;
use tubes::TubeSelection;

use std::{
    fs::File,
    io,
    net::Ipv4Addr,
    path::Path,
    sync::{Arc, atomic::Ordering},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use tokio::{runtime::Runtime, sync::watch, task::JoinSet};
use trellis_checker::{
    history::{FaultStage, Header, Nanos, NodeEvent, Record},
    workload::{Profile, Workload, schedule::Load},
};
use trellis_types::TubeName;

/// A workload that runs against real nodes while its history is written to a file.
pub struct Recording {
    shared: Arc<RunContext<RealEnvironment>>,
    runtime: Runtime,
    clients: JoinSet<()>,
    managed: Arc<managed::Load>,
    scenarios: tokio::task::JoinHandle<()>,
    samplers: Vec<JoinHandle<()>>,
}

impl Recording {
    /// Starts the workload that `header` names against `nodes`, and writes its history to `file`.
    /// Each node also gets a connection that keeps the tubes alive, and a thread that samples its
    /// status if it has an admin port.
    pub fn start(file: &Path, header: Header, nodes: Vec<NodeAddress>) -> io::Result<Self> {
        let apis = ApiConfig {
            addresses: Vec::new(),
            receiver: Ipv4Addr::LOCALHOST,
        };
        Self::start_managed(file, header, nodes, apis)
    }

    /// Like [`Self::start`], and also runs the managed load that the header describes. That load
    /// requires at least one API address.
    pub fn start_managed(
        file: &Path,
        header: Header,
        nodes: Vec<NodeAddress>,
        apis: ApiConfig,
    ) -> io::Result<Self> {
        if header.managed.is_some() && apis.addresses.is_empty() {
            return Err(io::Error::other("managed load needs an API address"));
        }
        let managed = managed::Load::new(&header, apis.addresses.len());
        let mut profile = Profile::named(&header.profile).map_err(io::Error::other)?;
        profile.probe_tubes.clone_from(&header.probe_tubes);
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

    /// Adds `count` paced writers for `duration`. See [`run_paced_writers`].
    pub fn start_paced_writers(&mut self, count: u32, duration: Duration) {
        let writers = run_paced_writers(self.shared.clone(), count, duration);
        self.clients.spawn_on(writers, self.runtime.handle());
    }

    /// Adds the workers of long jobs. See [`run_long_jobs`].
    pub fn start_long_jobs(&mut self, node_lease: Duration) {
        let workers = run_long_jobs(self.shared.clone(), node_lease);
        self.clients.spawn_on(workers, self.runtime.handle());
    }

    /// Adds a writer on `node`. See [`run_pinned_writer`].
    pub fn start_pinned_writer(
        &mut self,
        node: usize,
        tube: TubeName,
        load: watch::Receiver<Load>,
    ) {
        let writer = run_pinned_writer(self.shared.clone(), node, tube, load);
        self.clients.spawn_on(writer, self.runtime.handle());
    }

    /// Returns the managed load.
    pub fn managed(&self) -> &managed::Load {
        &self.managed
    }

    /// Returns the current time on the history's clock.
    pub fn now(&self) -> Nanos {
        self.shared.now()
    }

    /// Returns the number of replies that the clients of plain tubes have recorded so far.
    pub fn reply_count(&self) -> u64 {
        self.shared.reply_count.load(Ordering::Relaxed)
    }

    /// Returns the highest job ID of group 0 that a client of plain tubes has put or reserved, or 0
    /// if there is none.
    pub fn highest_job_id(&self) -> trellis_types::JobId {
        self.shared.highest_ids().0
    }

    /// Records that a fault begins or ends now. `fault` is its number in the list of faults, and
    /// `effect` says whether it was observed to take effect.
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

    /// Like [`Self::record_nemesis`], for the earlier time `t`. Whether a fault took effect may be
    /// known only afterwards.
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

    /// Records an event of a node's process or disk.
    pub fn record_node_event(&self, node: &str, event: NodeEvent) {
        let node = node.to_owned();
        let t = self.now();
        self.shared.recorder.write(&Record::Node { t, node, event });
    }

    /// Stops the load. Each client of plain tubes waits for its outstanding reply or its timeout,
    /// and disconnects. Managed scenarios that have started keep running.
    pub fn stop(&mut self) {
        self.managed.stop();
        self.shared.stopped.store(true, Ordering::Relaxed);
        // A panic of a client has already been printed to standard error.
        self.runtime
            .block_on(async { while self.clients.join_next().await.is_some() {} });
        for sampler in self.samplers.drain(..) {
            let _ = sampler.join();
        }
    }

    /// Stops the load, drains the tubes, records each node's final state and flushes the history.
    ///
    /// Fails if a node does not respond or the history cannot be written. An incomplete drain is
    /// only recorded, for the checker to report.
    pub fn drain_and_finish(&mut self) -> Result<(), String> {
        self.stop();
        self.drain(Duration::from_secs(120));
        self.record_final_states(&[], Duration::from_secs(60))?;
        self.finish().map_err(|error| error.to_string())
    }

    /// Deletes all remaining jobs within `timeout`, records the result, and returns whether the
    /// tubes became empty.
    ///
    /// It then waits up to [`managed::COMPLETION_TIMEOUT`] for the running scenarios, and cancels
    /// the rest.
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

    /// Reads and records the final state of each node, except those in `excluded`, which are no
    /// longer members. Fails if a node does not respond within `timeout`.
    pub fn record_final_states(&self, excluded: &[&str], timeout: Duration) -> Result<(), String> {
        let nodes = self.shared.environment.nodes.iter().enumerate();
        let members = nodes.filter(|(_, node)| !excluded.contains(&node.name.as_str()));
        // Read the nodes concurrently, because each takes thousands of `stats-job` requests.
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

    /// Cancels the remaining scenarios and flushes the history. Fails if any write to it has
    /// failed.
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
