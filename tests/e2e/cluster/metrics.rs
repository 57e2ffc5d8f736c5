//! Tests which metrics a node exports.

use std::{collections::BTreeMap, env, fs, time::Duration};

use serde_json::json;
use trellis_testkit::{
    admin::{get, http_request_with_headers},
    assert_released_metrics,
    certificates::{CertificateAuthority, CertificateKind},
    process::{Cluster, Nodes, ProxyProcess, temporary_dir, trellis_binary},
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
fn the_metrics_reference_is_current_and_no_released_one_has_changed() {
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
    assert_released_metrics("node", &scrapes);

    let binary = trellis_binary().expect("a binary");
    let proxy = ProxyProcess::start(&binary, [cluster.address(0)], &[]).expect("a proxy");
    let proxy_scrape = get(proxy.admin_address, "/metrics").expect("metrics");
    check_reference(&scrapes, &proxy_scrape);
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

/// Compares the reference with these scrapes, or rewrites it if `UPDATE_REFERENCE` is set.
fn check_reference(node_scrapes: &str, proxy_scrape: &str) {
    let page = include_str!("metrics_page.txt")
        .replace("{node}", &table_rows(node_scrapes))
        .replace("{proxy}", &table_rows(proxy_scrape));
    let path = repository_path("docs/reference/metrics.md");
    if env::var_os("UPDATE_REFERENCE").is_some() {
        fs::write(&path, &page).expect("docs is writable");
    }
    let committed = fs::read_to_string(path).expect("the reference");
    let difference = page.lines().zip(committed.lines()).find(|(a, b)| a != b);
    assert!(
        committed == page,
        "docs/reference/metrics.md is out of date: run `make reference`. First changed line (new, old): {difference:?}"
    );
}

/// Returns a Markdown row with the name, type and help text of each metric, sorted by name.
fn table_rows(scrapes: &str) -> String {
    let by_name = |prefix: &str| -> BTreeMap<&str, &str> {
        scrapes
            .lines()
            .filter_map(|line| line.strip_prefix(prefix)?.split_once(' '))
            .collect()
    };
    let (kinds, helps) = (by_name("# TYPE "), by_name("# HELP "));
    let row = |(name, kind)| {
        let help = helps[name].trim_end_matches('.');
        format!("| `{name}` | {kind} | {help}. |")
    };
    kinds.into_iter().map(row).collect::<Vec<_>>().join("\n")
}
