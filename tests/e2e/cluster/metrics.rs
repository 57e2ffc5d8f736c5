//! Tests which metrics a node exports.

use std::{collections::BTreeSet, fs, time::Duration};

use serde_json::json;
use trellis_testkit::{
    admin::{get, http_request_with_headers},
    assert_released_metrics,
    certificates::{CertificateAuthority, CertificateKind},
    process::{Cluster, Nodes, temporary_dir},
    receiver::{Reaction, Receiver},
    repository_path,
    user::user,
    wait_until,
};

/// The series that appear only some time after the requests of [`use_queues`].
const LATE_SERIES: [&str; 4] = [
    "trellis_queue_status{",
    "trellis_raft_replication_lag_entries{",
    "trellis_tube_ready_age_seconds{",
    "trellis_webhooks_total{",
];

/// One series from each source of replicated figures.
const REPLICATED_SERIES: [&str; 6] = [
    "trellis_backlog_age_seconds ",
    "trellis_jobs_ready ",
    "trellis_memory_used_bytes ",
    "trellis_messages_total{",
    "trellis_put_total ",
    "trellis_ready_age_seconds ",
];

#[test]
fn every_metric_is_documented_and_no_released_one_has_changed() {
    let tls_dir = temporary_dir().expect("a directory");
    CertificateAuthority::new("ours")
        .expect("a CA")
        .write_tls_dir(tls_dir.path(), &["127.0.0.1"], CertificateKind::Server)
        .expect("certificates");
    let cluster = Cluster::builder()
        .nodes(3)
        .groups(2)
        .settings(&[
            ("TRELLIS_PEER_TLS", "required"),
            ("TRELLIS_PEER_TLS_DIR", &tls_dir.path().to_string_lossy()),
            ("TRELLIS_PUSH_ALLOW", "127.0.0.0/8"),
        ])
        .start()
        .expect("a cluster");
    let receiver = Receiver::start(|_| Reaction::Respond(200, ""));
    use_queues(&cluster, &receiver);

    let scrapes = wait_until("the late series", || {
        let scrapes = scrape_all(&cluster);
        match LATE_SERIES
            .iter()
            .find(|series| !scrapes.contains(**series))
        {
            Some(missing) => Err(missing),
            None => Ok(scrapes),
        }
    });
    assert_documented(&scrapes);
    assert_released_metrics("node", &scrapes);
}

#[test]
fn a_node_exports_replicated_figures_only_while_it_is_up_to_date() {
    let mut nodes = Nodes::start(3);
    let address = nodes.admin_address(0);
    let wait_for = |line: &str, has_replicated: bool| {
        wait_until(&format!("{line}, replicated: {has_replicated}"), || {
            let scrape = get(address, "/metrics").expect("metrics");
            let is_as_expected = |series: &&str| scrape.contains(*series) == has_replicated;
            if scrape.contains(line) && REPLICATED_SERIES.iter().all(is_as_expected) {
                Ok(())
            } else {
                Err(scrape)
            }
        });
    };
    wait_for("trellis_failure_tolerance 1", true);

    nodes.kill(1);
    nodes.kill(2);
    wait_for("trellis_failure_tolerance -1", false);

    // The node regains its figures although it is never ready again.
    nodes.admin(0, &["drain", "--now"]);
    nodes.start_node(1);
    nodes.start_node(2);
    wait_for("trellis_draining 1", true);
}

/// Delivers a webhook, leaves a message in a paused queue, and sends an SQS request.
fn use_queues(cluster: &Cluster, receiver: &Receiver) {
    let user = user(cluster, 0);
    for queue in ["/queues/pushed", "/queues/paused"] {
        user.expect_ok("PUT", queue, json!({}));
        user.expect_ok("POST", &format!("{queue}/messages"), json!({"body": 1}));
    }
    let consumer = json!({"kind": "url", "url": receiver.url()});
    user.expect_ok("PUT", "/queues/pushed/consumer", consumer);
    user.expect_ok("POST", "/queues/paused/pause", json!({}));

    let target = [("X-Amz-Target", "AmazonSQS.ListQueues")];
    let timeout = Duration::from_secs(30);
    http_request_with_headers(cluster.api_address(0), "POST", "/", &target, "{}", timeout)
        .expect("a response");
}

/// Concatenates the metrics of all nodes. Some come only from a leader, or from the node that
/// served a request.
fn scrape_all(cluster: &Cluster) -> String {
    (0..cluster.nodes())
        .map(|node| get(cluster.admin_address(node), "/metrics").expect("metrics"))
        .collect()
}

fn assert_documented(scrapes: &str) {
    let document = repository_path("docs/reference/metrics.md");
    let document = fs::read_to_string(document).expect("the document");
    let is_documented = |name: &str| {
        document.contains(&format!("`{name}`")) || document.contains(&format!("`{name}_total`"))
    };
    let missing: BTreeSet<_> = scrapes
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next())
        .filter(|name| !is_documented(name))
        .collect();
    assert!(
        missing.is_empty(),
        "docs/reference/metrics.md does not explain {missing:#?}"
    );
}
