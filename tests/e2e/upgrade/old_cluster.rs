//! Opens the three data directories of a cluster at feature level 5, whose logs end at different
//! entries. `tests/folders/write-cluster.sh` describes them.

use std::{fs, net::TcpStream, path::PathBuf};

use trellis_queue::SERVING_LEVEL;
use trellis_testkit::{
    Client,
    process::{Nodes, clean_command, trellis_binary},
    unpack_archive, wait_until,
};
use trellis_types::JobId;
use trellis_wire::beanstalk::{Reply, Request};

use super::mixed_versions::assert_equal_digests;

/// Three nodes of the current build with the archive's directories. Their admin ports need a token.
struct OldCluster {
    nodes: Nodes,
    directory: PathBuf,
}

impl OldCluster {
    fn unpack() -> Self {
        let binary = trellis_binary().expect("the binary was built");
        let mut nodes = Nodes::prepare(3, &binary);
        let directory = nodes.data_dir(0).parent().expect("a parent").to_owned();
        unpack_archive("cluster-level-5", &directory);

        let access = directory.join("access.toml").display().to_string();
        let created = clean_command(&binary)
            .args([
                "token", "create", "operator", "--rights", "admin", "--file", &access,
            ])
            .output()
            .expect("it runs");
        assert!(created.status.success(), "{created:?}");
        fs::write(directory.join("token"), created.stdout).expect("a file");
        for node in 0..3 {
            nodes.launch(node).variables = vec![
                ("TRELLIS_ADMIN_AUTH".into(), "all".into()),
                ("TRELLIS_ADMIN_ACCESS".into(), access.clone()),
            ];
        }
        Self { nodes, directory }
    }

    /// Starts all nodes but `lost`, and waits until they stay closed because of it.
    fn start_without(&mut self, lost: usize) {
        fs::remove_dir_all(self.nodes.data_dir(lost)).expect("the directory");
        let others: Vec<_> = (0..3).filter(|node| *node != lost).collect();
        for node in &others {
            self.nodes.start_node(*node);
        }
        self.nodes.leader();
        for node in others {
            wait_until("the advice in `trellis health`", || {
                let health = self.nodes.admin_command(node, &["health"]).output();
                let health = health.expect("it runs");
                let text = String::from_utf8_lossy(&health.stdout).into_owned();
                let is_advised = text.contains(&format!("trellis-{lost} is unreachable"))
                    && text.contains("trellis member remove");
                is_advised.then_some(()).ok_or(health)
            });
            assert_eq!(self.nodes.status(node)["feature_level"], 5);
            assert!(TcpStream::connect(self.nodes.address(node)).is_err());
        }
    }

    /// Asserts that `node` has every job that the old cluster acknowledged, and none that it
    /// deleted.
    fn assert_has_all_jobs(&self, node: usize) {
        let mut client = wait_until("the client port", || {
            Client::connect(self.nodes.address(node))
        });
        assert_eq!(self.nodes.status(node)["feature_level"], SERVING_LEVEL);
        let jobs = fs::read_to_string(self.directory.join("jobs")).expect("a file of the archive");
        assert!(jobs.lines().count() > 30, "{jobs}");
        for line in jobs.lines() {
            let (id, body) = line.split_once(' ').expect("an ID and a body");
            let job = JobId(id.parse().expect("an ID"));
            let found = match client.request(&Request::Peek(job)).expect("a reply") {
                Reply::Found { body, .. } => String::from_utf8_lossy(&body).into_owned(),
                Reply::NotFound => "deleted".to_owned(),
                other => panic!("job {id}: {other:?}"),
            };
            assert_eq!(found, body, "job {id} on node {node}");
        }
    }

    fn assert_all_nodes_are_intact(&self) {
        self.nodes.wait_until_ready();
        (0..3).for_each(|node| self.assert_has_all_jobs(node));
        self.nodes.put_and_reserve(2, 0, "at the new level");
        assert_equal_digests(&self.nodes);
    }
}

#[test]
fn opens_with_equal_digests_and_all_jobs() {
    let mut cluster = OldCluster::unpack();
    cluster.nodes.start_all();
    cluster.assert_all_nodes_are_intact();
}

#[test]
fn serves_after_a_lost_member_is_removed() {
    let mut cluster = OldCluster::unpack();
    cluster.start_without(0);
    let token = cluster.directory.join("token").display().to_string();
    let removal = ["member", "remove", "trellis-0", "--token-file", &token];
    cluster.nodes.admin(2, &removal);
    for node in [1, 2] {
        cluster.assert_has_all_jobs(node);
    }
    cluster
        .nodes
        .put_and_reserve(1, 2, "without the lost member");
}

#[test]
fn serves_after_a_lost_member_is_replaced() {
    let mut cluster = OldCluster::unpack();
    cluster.start_without(1);
    cluster.nodes.start_node(1);
    cluster.assert_all_nodes_are_intact();
}
