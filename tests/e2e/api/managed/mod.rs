//! Rules of managed queues that span the HTTP API, the webhook sender and the links between groups.

mod bulk;
mod consumers;
mod groups;
mod schedules;

use std::ops::Range;

use serde_json::{Value, json};
use trellis_testkit::{
    process::Cluster,
    user::{User, text, user},
    wait_until,
};

/// Starts one node that may send webhooks to loopback.
fn start_node() -> Cluster {
    Cluster::builder()
        .settings(&[("TRELLIS_PUSH_ALLOW", "127.0.0.0/8")])
        .start()
        .expect("a node")
}

#[derive(Clone, Copy)]
struct Queue<'a> {
    client: User<'a>,
    name: &'a str,
}

impl<'a> Queue<'a> {
    fn create(cluster: &'a Cluster, name: &'a str, settings: Value) -> Self {
        let queue = Self {
            client: user(cluster, 0),
            name,
        };
        queue.expect_ok("PUT", "", settings);
        queue
    }

    fn expect_ok(self, method: &str, path: &str, body: Value) -> Value {
        self.client
            .expect_ok(method, &format!("/queues/{}{path}", self.name), body)
    }

    /// Sends a request that must fail, and returns its error code.
    fn expect_error(self, method: &str, path: &str, body: Value) -> String {
        self.client
            .expect_error(method, &format!("/queues/{}{path}", self.name), body)
            .1
    }

    /// Sends one message for each number, all with the same key.
    fn send(self, bodies: Range<u32>) {
        let messages: Vec<_> = bodies
            .map(|body| json!({"body": body, "key": "k"}))
            .collect();
        for batch in messages.chunks(100) {
            self.expect_ok("POST", "/messages", json!({"messages": batch}));
        }
    }

    fn pull(self) -> Value {
        self.expect_ok("POST", "/pull", json!({}))["messages"][0].clone()
    }

    fn select_all(self) -> String {
        text(&self.expect_ok("POST", "/selections", json!({"all": true}))["selection"])
    }

    /// Returns the value at a JSON pointer in the queue's statistics.
    fn stat(self, pointer: &str) -> Value {
        self.expect_ok("GET", "/stats", Value::Null)
            .pointer(pointer)
            .cloned()
            .unwrap_or_default()
    }

    fn wait_for_stat(self, pointer: &str, expected: u64) {
        wait_until(&format!("{pointer} = {expected} in {}", self.name), || {
            let found = self.stat(pointer);
            (found == expected).then_some(()).ok_or(found)
        });
    }
}
