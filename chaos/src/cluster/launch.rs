//! Launches a cluster, either in network namespaces or on loopback.

use std::{net::Ipv4Addr, path::PathBuf};

use anyhow::{Context as _, Result};
use tempfile::TempDir;
use trellis_chaos_disk::Mount;
use trellis_testkit::{
    network::Network,
    process::{FakeClock, LaunchConfig, NodeProcess, free_base_port},
    recording::ApiConfig,
};

use super::{
    Cluster, READY_TIMEOUT,
    admin::create_token,
    balancer::Balancer,
    links::Links,
    setup::{LoopbackSetup, Programs, Setup},
    topology::{
        BALANCER_HOST, GroupSize, INITIAL_MEMBERS, PROXY_LISTEN_OFFSET, PROXY_SOURCE_OFFSET, host,
        node_name, peer_address,
    },
    volume::Volume,
};

impl Cluster {
    /// Creates network namespaces and the rest of the environment, starts the nodes of each group,
    /// waits until they are ready, and joins the groups into one cluster.
    pub fn launch(programs: &Programs, setup: Setup) -> Result<Self> {
        let dir = TempDir::with_prefix("trellis-chaos-")?;
        let network = Network::create()?;
        let group_count = if setup.sharded { 2 } else { 1 };
        let members = if setup.five_nodes { 5 } else { INITIAL_MEMBERS };
        let host_count = group_count * GroupSize(members).hosts();
        for slot in 0..host_count {
            network.add_host(host(slot))?;
        }
        let links = if setup.proxied {
            for slot in 0..host_count {
                network.add_root_address(host(slot) + PROXY_LISTEN_OFFSET)?;
                network.add_root_address(host(slot) + PROXY_SOURCE_OFFSET)?;
            }
            Some(Links::start(&network, host_count)?)
        } else {
            None
        };
        let mut cluster = Self::new(dir, group_count, members);
        cluster.network = Some(network);
        cluster.links = links;
        cluster.peer_hosts = (0..host_count).map(host).collect();
        cluster.admin_token = Some(create_token(&programs.server, &cluster.access_file())?);
        if setup.single_founder {
            for group in &mut cluster.members {
                group.truncate(1);
            }
        }
        cluster.publish_host_names()?;
        for node in 0..host_count {
            cluster.prepare_node(node, programs, setup)?;
        }
        for node in cluster.all_members() {
            cluster.start(node)?;
        }
        if setup.load_balanced {
            cluster.network()?.add_host(BALANCER_HOST)?;
            let client_addresses: Vec<_> = cluster
                .nodes
                .iter()
                .map(|process| process.launch.clients)
                .collect();
            let dir = cluster.work_dir.path();
            let balancer =
                Balancer::start(cluster.network()?, BALANCER_HOST, dir, &client_addresses)?;
            cluster.balancer = Some(balancer);
        }
        cluster
            .wait_until_ready(READY_TIMEOUT)
            .context("cannot form the cluster")?;
        cluster.join_groups()?;
        Ok(cluster)
    }

    fn access_file(&self) -> PathBuf {
        self.work_dir().join("access.toml")
    }

    fn prepare_node(&mut self, node: usize, programs: &Programs, setup: Setup) -> Result<()> {
        let name = node_name(node);
        let data_dir = if setup.small_volumes {
            let volume = Volume::create(&self.work_dir.path().join(format!("volume-{node}")))?;
            let data_dir = volume.mounted_at().join("data");
            self.volumes.push(volume);
            data_dir
        } else if setup.faulty_disks {
            let mount_point = self.work_dir.path().join(format!("disk-{node}"));
            let disk_dir = self.work_dir.path().join(format!("objects-{node}"));
            let program = &programs.disk;
            let disk = Mount::spawn(program, &mount_point, &disk_dir, false)
                .with_context(|| program.display().to_string())?;
            self.disks.push(disk);
            mount_point.join("data")
        } else {
            self.work_dir.path().join(&name)
        };
        let mut variables = Vec::new();
        if setup.fake_clocks {
            let clock = FakeClock::new(self.work_dir.path().join(format!("clock-{node}")))?;
            variables = clock.env_variables();
            self.clocks.push(clock);
        }
        if setup.short_sync_timeout {
            variables.push(("TRELLIS_SYNC_TIMEOUT_MS".to_owned(), "10000".to_owned()));
        }
        variables.extend(ApiConfig::variables(self.api_address(node), self.root_ip()));
        let access_file = self.access_file().display().to_string();
        variables.push(("TRELLIS_ADMIN_ACCESS".to_owned(), access_file));
        let mut flags = Vec::new();
        if setup.single_founder {
            flags.push("--set=rejoin=true".to_owned());
            flags.push(format!("--peer-address={}", peer_address(node)));
        }
        let members = self.members[self.group_size.group_of(node)].iter().copied();
        let members = members.map(|node| format!("{}={}", node_name(node), peer_address(node)));
        let launch = LaunchConfig {
            log: self.work_dir.path().join(format!("{name}.log")),
            initial_members: members.collect(),
            flags,
            variables,
            ..self
                .network()?
                .launch(host(node), &programs.server, name, data_dir)
        };
        self.nodes.push(NodeProcess::new(launch));
        Ok(())
    }

    /// Starts three nodes on loopback, each with the root of its own faulty file system as its data
    /// directory, and waits until they serve clients. This needs no network namespaces, and so
    /// allows no network faults.
    pub(crate) fn launch_on_loopback(programs: &Programs, setup: &LoopbackSetup) -> Result<Self> {
        let mut cluster = Self::new(TempDir::with_prefix("trellis-disks-")?, 1, INITIAL_MEMBERS);
        let base_port = free_base_port()?;
        let mut launches = Vec::new();
        for node in 0..INITIAL_MEMBERS {
            let mount_point = cluster.work_dir().join(node_name(node));
            let disk_dir = cluster.work_dir().join(format!("disk-{node}"));
            cluster.disks.push(Mount::spawn(
                &programs.disk,
                &mount_point,
                &disk_dir,
                setup.sync_backing_files,
            )?);
            let port = base_port + 10 * node as u16;
            launches.push(LaunchConfig::at(
                Ipv4Addr::LOCALHOST,
                port,
                &programs.server,
                node_name(node),
                mount_point,
            ));
        }
        let members: Vec<_> = launches
            .iter()
            .map(|launch| format!("{}={}", launch.name, launch.peers))
            .collect();
        let settings = ["log=warn", "sync_timeout_ms=10000"]
            .into_iter()
            .chain(setup.settings.iter().map(String::as_str));
        let flags: Vec<_> = settings.map(|pair| format!("--set={pair}")).collect();
        for launch in launches {
            cluster.nodes.push(NodeProcess::new(LaunchConfig {
                initial_members: members.clone(),
                flags: flags.clone(),
                ..launch
            }));
        }
        let nodes = cluster.all_members();
        for node in &nodes {
            cluster.start(*node)?;
        }
        cluster.wait_until_serving(&nodes)?;
        Ok(cluster)
    }
}
