//! One or two shards of three nodes. A balancer and a proxy lead to shard 0.

use std::net::SocketAddr;

use trellis_testkit::process::{
    NodeProcess, Nodes, ProxyProcess, Timers, clean_command, trellis_binary,
};

use super::{
    application::{Application, Protocol},
    balancer::{ADF_PORT, API_PORT, Balancer, at},
};

pub(super) struct Shard {
    pub(super) members: Nodes,
    /// Two nodes that have not started, and that the balancer and the proxy already know.
    pub(super) spares: Vec<NodeProcess>,
}

impl Shard {
    fn start(timers: Timers) -> Self {
        let mut members = Nodes::prepare(5, &trellis_binary().expect("a binary"));
        members.set_timers(timers);
        for node in &mut members.nodes {
            let clients = node.launch.clients;
            node.launch.flags.extend([
                format!("--set=api_listen={}", at(clients, API_PORT)),
                format!("--set=adf_listen={}", at(clients, ADF_PORT)),
            ]);
        }
        let mut spares = members.nodes.split_off(3);
        let peers = [0, 1, 2].map(|node| members.nodes[node].launch.peers.to_string());
        let join = format!("--join={}", peers.join(","));
        for spare in &mut spares {
            spare.launch.flags.push(join.clone());
        }
        members.start_all();
        Self { members, spares }
    }
}

pub(super) struct Deployment {
    pub(super) balancer: Balancer,
    pub(super) proxy: ProxyProcess,
    pub(super) shards: Vec<Shard>,
    timers: Timers,
}

impl Deployment {
    /// Starts one shard. With tolerant timers, the balancer is tolerant too: it does not depend on
    /// noticing a stop before the node exits.
    pub(super) fn start(timers: Timers) -> Self {
        let shard = Shard::start(timers);
        let nodes = shard.members.nodes.iter().chain(&shard.spares);
        let launches: Vec<_> = nodes.map(|node| &node.launch).collect();
        let balancer = Balancer::late(&launches, timers == Timers::Tolerant);
        for spare in &shard.spares {
            balancer.wait_until_routes(&spare.launch, false);
        }
        let addresses = launches.iter().map(|launch| launch.clients);
        let proxy = ProxyProcess::start(&launches[0].binary, addresses, &[]).expect("a proxy");
        Self {
            balancer,
            proxy,
            shards: vec![shard],
            timers,
        }
    }

    pub(super) fn add_shard(&mut self) {
        let shard = Shard::start(self.timers);
        let peer = shard.members.nodes[0].launch.peers.to_string();
        self.shards[0].members.admin(0, &["group", "add", &peer]);
        self.shards.push(shard);
    }

    /// Returns the address for the clients of `protocol`.
    pub(super) fn address(&self, protocol: Protocol) -> SocketAddr {
        match protocol {
            Protocol::Beanstalk => self.balancer.address,
            Protocol::Proxied => self.proxy.address,
            Protocol::Http | Protocol::Sqs => at(self.balancer.address, API_PORT),
            Protocol::Adf => at(self.balancer.address, ADF_PORT),
        }
    }

    /// Assigns the application's tube to shard 1.
    pub(super) fn place_far(&self, application: &Application) {
        let words = ["tubes", "place", &application.name, "--group", "1"];
        self.shards[0].members.admin(0, &words);
    }

    /// Creates the application's queue, if it needs one.
    pub(super) fn create_queue(&self, application: &Application) {
        let flags: &[&str] = match application.protocol {
            Protocol::Beanstalk | Protocol::Proxied | Protocol::Adf => return,
            Protocol::Http => &[],
            Protocol::Sqs => &["--sqs"],
        };
        let output = clean_command(&trellis_binary().expect("a binary"))
            .args(["queues", "create", &application.name, "--api"])
            .arg(application.address.to_string())
            .args(flags)
            .output()
            .expect("it runs");
        assert!(output.status.success(), "{output:?}");
    }
}
