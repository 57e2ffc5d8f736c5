//! The number of requests that a command makes.

use std::sync::atomic::Ordering::SeqCst;

use serde_json::json;

use super::{Shell, proxy::count_requests};

impl Shell {
    /// Runs a command that must print `text`, and returns the number of its requests.
    #[track_caller]
    fn requests_of(&self, line: &str, text: &str) -> usize {
        let (relay, count) = count_requests(self.cluster.api_address(0));
        self.prints(&format!("{line} --api {relay}"), text);
        count.load(SeqCst)
    }
}

#[test]
fn a_pattern_costs_no_request_for_a_queue_with_nothing_to_report() {
    let shell = Shell::new();
    let api = shell.api();
    api.expect_ok("PUT", "/queues/q-busy", json!({}));
    let message = json!({"body": "needle", "key": "ann"});
    for _ in 0..2 {
        api.expect_ok("POST", "/queues/q-busy/messages", message.clone());
    }
    api.expect_ok("POST", "/queues/q-busy/pull", json!({"timeout_s": 600}));
    shell.ok("queues create hook");
    shell.ok("webhooks set hook --url http://127.0.0.1:1/");
    let count_all = || {
        [
            ("queues names q-*", "in q-busy"),
            ("queues keys q-*", "ann"),
            ("queues workers q-*", "in q-busy"),
            ("queues causes q-* --state ready", ""),
            ("queues search q-* --text needle", "in q-busy"),
            ("queues purge q-* msg_2 --dry-run", "would delete"),
            ("webhooks list", "127.0.0.1:1"),
        ]
        .map(|(line, text)| (line, shell.requests_of(line, text)))
    };
    let before = count_all();
    for number in 0..20 {
        api.expect_ok("PUT", &format!("/queues/q-idle-{number}"), json!({}));
    }
    assert_eq!(count_all(), before);
    shell.prints("queues search q-* --text needle", "queues searched: 21");

    // These print details of each of the 21 queues.
    for line in ["queues stats q-*", "queues stats q-* --range 1h"] {
        let count = shell.requests_of(line, "in q-idle-19");
        assert!(count <= 21 + 2, "{line}: {count}");
    }
}
