//! Three nodes with their configuration files, a backup, and the jobs that they have acknowledged.

use std::{
    collections::BTreeSet,
    fs, io,
    net::SocketAddr,
    os::unix::fs::MetadataExt as _,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;
use trellis_testkit::{
    Client, admin,
    certificates::{CertificateAuthority, CertificateKind},
    poll_until,
    process::{KillOnDrop, Nodes, temporary_dir, trellis_binary},
    user::text,
    wait_until, wait_until_within,
};
use trellis_types::TubeName;
use trellis_wire::beanstalk::{Reply, Request};

use super::{
    situation::Situation,
    users::{User, install_for_all_users, wrapper},
};

/// The time limit of a command, and of a cluster's return to three voters.
pub(super) const TIMEOUT: Duration = Duration::from_secs(45);

/// These are variables, so that they also apply without `--config`.
const SETTINGS: [(&str, &str); 4] = [
    ("TRELLIS_API_LISTEN", "off"),
    // A removal waits for the drain, and a replacement for the lease.
    ("TRELLIS_DRAIN_TIMEOUT_S", "1"),
    ("TRELLIS_NODE_LEASE_MS", "4000"),
    ("TRELLIS_SLOW_NODE_MS", "20000"),
];

pub(super) struct Site {
    pub(super) situation: Situation,
    /// Whether the nodes are in the state that `situation` describes.
    pub(super) is_arranged: bool,
    pub(super) nodes: Nodes,
    /// The commands of the current scenario, with their output.
    pub(super) transcript: Vec<String>,
    /// The user who runs the nodes, unless that is the test's own user.
    user: Option<User>,
    /// The cluster's ID before the situation arose.
    cluster: String,
    /// The bodies of the acknowledged jobs. Each is also the name of its job's tube.
    jobs: Vec<String>,
    // Declared last, so that the directory is removed after the processes are killed.
    dir: TempDir,
}

impl Site {
    /// Configures three empty nodes, without starting them.
    pub(super) fn new(situation: Situation) -> Self {
        let binary = trellis_binary().expect("the binary was built");
        let mut nodes = Nodes::prepare(3, &binary);
        let dir = if situation.owner().is_some() {
            install_for_all_users(&mut nodes, &binary)
        } else {
            temporary_dir().expect("a directory")
        };
        let mut site = Self {
            situation,
            is_arranged: false,
            nodes,
            transcript: Vec::new(),
            user: None,
            cluster: String::new(),
            jobs: Vec::new(),
            dir,
        };
        site.nodes.list_initial_members = false;
        site.set_user(situation.owner());
        if situation.has_tls() {
            let authority = CertificateAuthority::new("ours").expect("a CA");
            authority
                .write_tls_dir(
                    &site.dir.path().join("tls"),
                    &["127.0.0.1"],
                    CertificateKind::Server,
                )
                .expect("certificates");
        }
        for node in 0..3 {
            site.configure(node);
            site.empty_directory(node);
        }
        shell(site.dir.path(), "chmod 755 . && chmod 644 *.toml");
        site
    }

    fn configure(&mut self, node: usize) {
        let file = self.expand(node, "FILE");
        let launch = self.nodes.launch(node);
        launch.data_dir = self.dir.path().join(format!("node-{node}"));
        launch.flags = vec!["--config".to_owned(), file.clone()];
        for (name, value) in SETTINGS {
            launch.variables.push((name.to_owned(), value.to_owned()));
        }
        // These JSON values are also valid TOML.
        let mut lines = vec![
            format!("name = {}", json!(launch.name)),
            format!("data_dir = {}", json!(launch.data_dir)),
            format!("peer_listen = \"{}\"", launch.peers),
        ];
        if !self.situation.is_sharded() {
            lines.push(format!("initial_members = {}", json!(self.nodes.members())));
        }
        if self.situation.has_tls() {
            lines.push("peer_tls = \"required\"".to_owned());
            lines.push(format!(
                "peer_tls_dir = {}",
                json!(self.dir.path().join("tls"))
            ));
        }
        fs::write(file, lines.join("\n")).expect("the configuration is written");
    }

    fn set_user(&mut self, user: Option<User>) {
        self.user = user;
        for node in 0..3 {
            self.nodes.launch(node).wrapper = wrapper(user);
        }
    }

    /// Adds jobs to the complete, running cluster, and brings it into the situation.
    pub(super) fn arrange(&mut self) {
        let situation = self.situation;
        if situation.is_sharded() && self.jobs.is_empty() {
            self.nodes.wait_until_ready();
            self.run(
                0,
                &format!("group add {} --addr ADMIN", self.expand(1, "PEER")),
            );
            self.run(0, "tubes place job-0 --group 1 --addr ADMIN");
        }
        self.put_job();
        self.assert_has_jobs();
        self.cluster = text(&self.nodes.status(0)["cluster"]);
        shell(self.dir.path(), "rm -rf jobs.trellis node-?/evidence");
        wait_until("a backup", || {
            self.run_as(None, 0, "backup save BACKUP --own-group --addr ADMIN")
        });
        shell(self.dir.path(), "chmod 644 jobs.trellis");
        for node in 0..3 {
            if situation.is_stopped(node) {
                self.nodes.kill(node);
            }
            if situation.has_lost_data(node) {
                self.empty_directory(node);
            }
        }
        if !situation.is_stopped(0) {
            self.put_job();
        }
        if situation == Situation::Recovered {
            self.run(0, "recover --give-up CLUSTER --config FILE");
        }
        if situation == Situation::GroupMember {
            self.give_to_owner("node-?");
            shell(self.dir.path(), "chmod -R g+rwX node-?");
            self.set_user(situation.operator());
        }
        self.is_arranged = true;
    }

    pub(super) fn empty_directory(&self, node: usize) {
        let name = format!("node-{node}");
        shell(
            self.dir.path(),
            &format!("rm -rf {name} && mkdir -m 700 {name}"),
        );
        self.give_to_owner(&name);
    }

    fn give_to_owner(&self, pattern: &str) {
        if let Some(User { uid, gid }) = self.situation.owner() {
            shell(self.dir.path(), &format!("chown -R {uid}:{gid} {pattern}"));
        }
    }

    pub(super) fn is_running(&mut self, node: usize) -> bool {
        self.nodes.nodes[node].is_alive()
    }

    fn client(&self, node: usize, tube: &str) -> io::Result<Client> {
        let tube = TubeName::parse(tube.as_bytes()).expect("a valid name");
        Client::for_tube(self.nodes.address(node), &tube)
    }

    fn put_job(&mut self) {
        let job = format!("job-{}", self.jobs.len());
        wait_until("a put", || {
            self.client(0, &job)
                .and_then(|mut client| client.put(&job, 0))
        });
        self.jobs.push(job);
    }

    /// Looks for each job in its tube, because its ID would also find it in the wrong shard.
    pub(super) fn assert_has_jobs(&self) {
        for node in self.situation.members() {
            for job in &self.jobs {
                let body = wait_until("a reply to peek-ready", || {
                    let client = self.client(node, job);
                    match client.and_then(|mut client| client.request(&Request::PeekReady)) {
                        Ok(Reply::Found { body, .. }) => Ok(Some(body)),
                        Ok(Reply::NotFound) => Ok(None),
                        other => Err(format!("{other:?}")),
                    }
                });
                assert_eq!(
                    body.as_deref(),
                    Some(job.as_bytes()),
                    "node {node} has lost {job}"
                );
            }
        }
    }

    /// Returns one of the node's reserved ports that it does not use.
    fn spare_address(&self, node: usize, offset: u16) -> SocketAddr {
        let address = self.nodes.address(node);
        SocketAddr::new(address.ip(), address.port() + 4 + offset)
    }

    fn expand(&self, node: usize, word: &str) -> String {
        let launch = &self.nodes.nodes[node].launch;
        let dir = self.dir.path().display();
        match word {
            "FILE" => format!("{dir}/{node}.toml"),
            "BACKUP" => format!("{dir}/jobs.trellis"),
            "DIR" => launch.data_dir.display().to_string(),
            "NAME" => launch.name.clone(),
            "CLUSTER" => self.cluster.clone(),
            "ADMIN" => launch.admin.to_string(),
            "PEER" => launch.peers.to_string(),
            "PEER_2" => self.expand(2, "PEER"),
            "SPARE_PORT" => self.spare_address(node, 0).port().to_string(),
            "SPARE_PEER" => self.spare_address(node, 1).to_string(),
            "SPARE_ADMIN" => self.spare_address(node, 2).to_string(),
            _ => word.to_owned(),
        }
    }

    /// Runs a command as the node's user, and asserts that it succeeds.
    pub(super) fn run(&mut self, node: usize, line: &str) {
        self.run_as(self.user, node, line).expect(line);
    }

    /// Runs a command and returns its output, as an error if it refuses. A server counts as a
    /// success once its node has started, and is then stopped.
    pub(super) fn run_as(
        &mut self,
        user: Option<User>,
        node: usize,
        line: &str,
    ) -> Result<String, String> {
        let mut launch = self.nodes.nodes[node].launch.clone();
        launch.wrapper = wrapper(user);
        let words: Vec<String> = line
            .split(' ')
            .map(|word| self.expand(node, word))
            .collect();
        let path = self.dir.path().join("output");
        let file = fs::File::create(&path).expect("a file");
        let mut command = launch.command();
        command
            .args(&words)
            .current_dir(self.dir.path())
            .stdin(Stdio::null())
            .stdout(file.try_clone().expect("a descriptor"))
            .stderr(file);
        let mut child = KillOnDrop(command.spawn().expect("the command starts"));
        let is_server = line.contains("SPARE_PORT");
        let mut has_started = false;
        let status = poll_until(TIMEOUT, Duration::from_millis(10), || {
            if is_server
                && !has_started
                && admin::get(self.spare_address(node, 2), "/v1/members").is_ok()
            {
                has_started = true;
                kill_process(Pid::from_child(&child.0), Signal::TERM).expect("our child");
            }
            child
                .0
                .try_wait()
                .expect("our child")
                .ok_or("still running")
        });
        let output = fs::read_to_string(path).expect("the output");
        let code = status.map(|status| status.code());
        self.transcript.push(format!(
            "$ trellis {}\n{output}exit code: {code:?}",
            words.join(" ")
        ));
        // Neither a crash nor an error in the test's own command line counts as a refusal.
        let is_usage_error = output.contains("try '--help'");
        match code {
            Ok(Some(0)) => Ok(output),
            Ok(Some(1 | 64 | 69 | 73..=76)) if !is_usage_error => Err(output),
            _ => panic!("`{line}` neither succeeded nor refused"),
        }
    }

    /// Describes what a refusal must not change: the node's files, the members and the shards.
    pub(super) fn observe(&self, node: usize, is_running: bool) -> BTreeSet<String> {
        let dir = self.nodes.data_dir(node);
        let mut facts = BTreeSet::new();
        if is_running {
            // A running node writes its files, but neither creates nor moves these.
            for name in ["LOCK", "log", "state", "evidence", "quarantine"] {
                let inode = dir.join(name).metadata().ok().map(|file| file.ino());
                facts.insert(format!("{name} {inode:?}"));
            }
        } else {
            let files = shell(
                &dir,
                r"find . -printf '%p %U:%G %m\n' && find . -type f -exec cksum {} +",
            );
            facts.extend(files.lines().map(str::to_owned));
        }
        if self.situation.is_sharded() {
            for shard in 0..3 {
                let body =
                    admin::get(self.nodes.admin_address(shard), "/v1/groups").expect("the shards");
                let overview: Value = serde_json::from_str(&body).expect("JSON");
                for group in rows(&overview["groups"]) {
                    facts.insert(format!(
                        "node {shard} lists {} at {}",
                        group["cluster"], group["addresses"]
                    ));
                }
            }
        } else if !self.situation.is_stopped(0) {
            let leader = wait_until_within(TIMEOUT, "a leader", || {
                (0..3)
                    .map(|node| self.nodes.status(node))
                    .find(|status| status["leads"] == true)
                    .ok_or("no leader")
            });
            for member in rows(&leader["members"]) {
                facts.insert(format!(
                    "{} {} voter: {}",
                    member["name"], member["node"], member["voter"]
                ));
            }
        }
        facts
    }

    pub(super) fn logs(&self) -> String {
        let tails: Vec<String> = self
            .nodes
            .nodes
            .iter()
            .map(|node| node.log_tail(10))
            .collect();
        tails.join("\n")
    }
}

/// Returns the elements of a JSON array, or none for any other value.
pub(super) fn rows(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Runs `script` in `dir`, asserts that it succeeds, and returns its output.
pub(super) fn shell(dir: &Path, script: &str) -> String {
    let output = Command::new("sh")
        .args(["-c", script])
        .current_dir(dir)
        .output()
        .expect("the shell starts");
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
