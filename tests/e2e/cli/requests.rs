//! The number of requests that a command makes.

use std::sync::atomic::Ordering::SeqCst;

use serde_json::{Value, json};

use super::{Shell, laravel::job, numbers, proxy::count_requests};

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

/// Starts with the failed jobs 1 to 3, the done jobs 4 to 63 and the ready jobs 64 to 153.
fn with_jobs() -> Shell {
    let shell = Shell::new();
    shell.ok("tubes convert mail");
    (1..=3).for_each(|order| shell.give_up_on("mail", &job(order)));
    shell
        .run("queues send mail --lines", numbers(150))
        .expect_exit(0, "");
    let api = shell.api();
    let pulled = api.expect_ok("POST", "/queues/mail/pull", json!({"max": 60}));
    let messages = pulled["messages"].as_array().expect("messages").iter();
    let leases: Value = messages
        .map(|message| message["lease_id"].clone())
        .collect();
    api.expect_ok("POST", "/queues/mail/settle", json!({ "ack": leases }));
    shell
}

/// Returns the number of requests of the command that makes the most.
fn preview_ids(shell: &Shell) -> usize {
    let ids = numbers(153).trim().replace('\n', " ");
    let commands = [
        ("queues purge mail", "would delete 90 messages"),
        ("queues purge ma*", "would delete 90 messages"),
        ("queues retry mail", "would retry 93 jobs"),
        ("queues retry mail", "63 is already done"),
    ];
    let count = |(line, text)| shell.requests_of(&format!("{line} {ids} --dry-run"), text);
    commands.map(count).into_iter().max().unwrap_or_default()
}

#[test]
fn ids_are_looked_up_in_batches() {
    let shell = with_jobs();
    let count = preview_ids(&shell);
    assert!(count <= 10, "{count} requests");

    // A page can end among the live messages, or among the finished ones.
    let mut found = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = shell.get(&format!(
            "mail/search?ids=1,5,msg_6,64,65,66,999&limit=2{cursor}"
        ));
        let messages = page["messages"].as_array().expect("messages");
        found.extend(messages.iter().map(|message| message["id"].clone()));
        let Some(next) = page["next"].as_str() else {
            break;
        };
        cursor = format!("&cursor={next}");
    }
    assert_eq!(found, [64, 65, 66, 6, 5, 1].map(|id| format!("msg_{id}")));
}
