//! Opens the data directories and backups of earlier releases that have managed queues.
//! `tests/folders/write-managed.sh` describes their contents.

mod level_3;
mod level_4;
mod level_5;
mod level_6;
mod level_7;
mod level_8;

use std::{fs, net::SocketAddr, path::PathBuf};

use serde_json::{Map, Value, json};
use trellis_queue::SERVING_LEVEL;
use trellis_testkit::{
    Release,
    process::{Nodes, clean_command, trellis_binary},
    receiver::{Reaction, Receiver},
    user::{User, user_at},
    wait_until,
};

/// Fields that depend on the time, on connections, or on what the running process has measured.
const VOLATILE: [&str; 21] = [
    "started_at",
    "complete_since",
    "summary",
    "wait",
    "run",
    "sent_at",
    "last_seen_at",
    "at",
    "ready_in_ms",
    "age_s",
    "oldest_age_s",
    "pause_left_s",
    "per_minute",
    "operations_today",
    "waiting",
    "workers",
    "workers_found",
    "workers_wanted",
    "examined",
    // A restore changes these counts, so `level_6` and later modules check them separately.
    "failed_jobs",
    "expired_failed_jobs",
];

/// One node of the current build, and an unpacked archive of files that an earlier release wrote.
struct ReleaseFixture {
    nodes: Nodes,
    directory: PathBuf,
    /// The node's API address.
    address: SocketAddr,
    api: User<'static>,
    /// The feature level at which the node serves the archive's data directory.
    level: u32,
}

impl ReleaseFixture {
    /// Unpacks the release's archive. The node is not started yet.
    fn unpack(release: Release) -> Self {
        let mut nodes = Nodes::prepare(1, &trellis_binary().expect("the binary was built"));
        let directory = nodes.data_dir(0).parent().expect("a parent").to_owned();
        release.unpack(&directory);
        let api = SocketAddr::new(nodes.address(0).ip(), nodes.address(0).port() + 3);
        let variables = [
            ("TRELLIS_API_LISTEN", &*api.to_string()),
            ("TRELLIS_PUSH_ALLOW", "127.0.0.0/8"),
            ("TRELLIS_API_AUTH", "remote"),
            // Limit how far cluster time advances at startup, so that delays have not expired,
            // however old the archive is.
            ("TRELLIS_DOWNTIME_MAX_HOURS", "1"),
        ];
        nodes.launch(0).variables = variables
            .map(|(name, value)| (name.into(), value.into()))
            .into();
        Self {
            nodes,
            directory,
            address: api,
            api: user_at(api),
            level: release.level.max(SERVING_LEVEL),
        }
    }

    /// Runs `trellis` in the archive's directory, and asserts that it succeeds.
    fn run(&self, line: &str) {
        let launch = &self.nodes.nodes[0].launch;
        let output = clean_command(&launch.binary)
            .args(line.split(' '))
            .envs(launch.variables.clone())
            .current_dir(&self.directory)
            .output()
            .expect("it runs");
        assert!(output.status.success(), "{line}: {output:?}");
    }

    fn file(&self, name: &str) -> String {
        fs::read_to_string(self.directory.join(name)).expect("a file of the archive")
    }

    fn get(&self, path: &str) -> Value {
        self.api.expect_ok("GET", path, Value::Null)
    }

    fn pull(&self, queue: &str) -> Vec<Value> {
        let pulled = self.api.expect_ok(
            "POST",
            &format!("/queues/{queue}/pull"),
            json!({ "max": 9, "timeout_s": 600 }),
        );
        pulled["messages"].as_array().expect("messages").clone()
    }

    /// Repeats the requests that are recorded in `file` and compares the responses. Returns the
    /// number of requests.
    fn assert_responses(&self, file: &str) -> usize {
        let expected: Map<String, Value> = serde_json::from_str(&self.file(file)).expect("JSON");
        for (path, response) in &expected {
            assert_includes(&self.get(path), response, path);
        }
        expected.len()
    }

    /// Kills and restarts the node, which may have raised its level. The data must still be intact.
    fn restart(&mut self) {
        assert_eq!(self.nodes.status(0)["feature_level"], self.level);
        self.nodes.kill(0);
        self.nodes.start_all();
        let format = format!("trellis {}\n", self.level + 1);
        assert_eq!(self.file("node-0/FORMAT"), format);
        self.assert_intact();
    }

    /// Starts the node from the backup. Deliveries that were in flight during the backup must not
    /// count as failures.
    fn restore(&mut self) {
        fs::remove_dir_all(self.nodes.data_dir(0)).expect("the directory");
        self.run("backup verify backup.trellis");
        let peers = self.nodes.launch(0).peers;
        self.run(&format!(
            "restore backup.trellis --name trellis-0 --data-dir node-0 --peer-listen {peers}"
        ));
        self.nodes.start_all();
        self.assert_intact();
        wait_until("both deliveries to finish", || {
            let queue = self.get("/queues/last");
            (queue["in_flight"] == 0).then_some(()).ok_or(queue)
        });
        let without_failures =
            json!([{ "body": 14, "failures": 0 }, { "body": 15, "failures": 0 }]);
        assert_includes(&json!(self.pull("last")), &without_failures, "last");
    }

    /// Asserts that the API returns the responses that were recorded from the old release.
    fn assert_intact(&self) {
        assert!(self.assert_responses("expected.json") > 30);
        for paused in ["/queues/plain", "/queues/hook"] {
            assert_ne!(self.get(paused)["pause_left_s"], 0);
        }
    }

    /// Tokens, deduplication, ordered keys, dead-letter origins and webhook secrets still take
    /// effect.
    fn assert_usable(&self) {
        let bearer = format!("Bearer {}", self.file("token"));
        let status = |path| {
            self.api
                .request_raw(
                    "GET",
                    path,
                    &[("Authorization", &bearer), ("Via", "proxy")],
                    "",
                )
                .status
        };
        assert_eq!(
            (status("/queues/ledger"), status("/queues/failed")),
            (200, 403)
        );
        let duplicate = json!({ "body": 4, "dedup": { "id": "four", "mode": "until_done" } });
        assert_eq!(
            self.api
                .expect_ok("POST", "/queues/ledger/messages", duplicate)["duplicates"],
            1
        );
        let redrive = json!({ "action": "redrive", "all": true });
        assert_eq!(
            self.api
                .expect_ok("POST", "/queues/failed/actions", redrive)["done"],
            1
        );
        assert_includes(
            &json!(self.pull("ledger")),
            &json!([{ "body": 4 }]),
            "only key b is free",
        );

        let receiver = Receiver::start(|_| Reaction::Respond(200, ""));
        self.api.expect_ok(
            "PUT",
            "/queues/hook/consumer",
            json!({ "kind": "url", "url": receiver.url() }),
        );
        self.api.expect_ok("POST", "/outgoing/resume", Value::Null);
        self.api
            .expect_ok("POST", "/queues/hook/resume", Value::Null);
        let delivery = wait_until("a delivery", || receiver.deliveries().pop().ok_or(()));
        let signer = standardwebhooks::Webhook::new(&self.file("secret")).expect("a secret");
        let timestamp = delivery
            .header("webhook-timestamp")
            .parse()
            .expect("a time");
        let signature = signer
            .sign(delivery.header("webhook-id"), timestamp, b"11")
            .expect("a signature");
        assert!(delivery.header("webhook-signature").contains(&signature));
    }
}

/// Asserts that `found` equals `expected`, ignoring volatile fields and fields that only `found`
/// has.
fn assert_includes(found: &Value, expected: &Value, location: &str) {
    match (found, expected) {
        (Value::Object(_), Value::Object(fields)) => {
            // Skip a queue's status, which depends on the age of its backlog.
            let is_stable = |(name, value): &(&String, &Value)| {
                !VOLATILE.contains(&name.as_str()) && value.get("needs_attention").is_none()
            };
            for (name, value) in fields.iter().filter(is_stable) {
                assert_includes(&found[name], value, &format!("{location} {name}"));
            }
        }
        (Value::Array(found), Value::Array(expected)) if found.len() == expected.len() => {
            for (found, expected) in found.iter().zip(expected) {
                assert_includes(found, expected, location);
            }
        }
        _ => assert_eq!(found, expected, "{location}"),
    }
}

#[test]
fn the_data_directory_opens_intact() {
    let mut fixture = ReleaseFixture::unpack(Release::V0_1);
    fixture.nodes.start_all();
    fixture.assert_intact();
    for id in [14, 15] {
        assert_eq!(
            fixture.get(&format!("/queues/last/messages/{id}"))["body"],
            id
        );
    }
    fixture.restart();
    fixture.assert_usable();
}

#[test]
fn the_backup_is_restored_intact_and_costs_no_attempt() {
    let mut fixture = ReleaseFixture::unpack(Release::V0_1);
    fixture.restore();
    fixture.assert_usable();
}
