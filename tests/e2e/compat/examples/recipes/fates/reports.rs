//! Checks the job failure reports that the documented Laravel and Symfony setups send to Trellis:
//! what they contain, and what happens when they do not arrive.

use std::net::TcpListener;

use serde_json::Value;

use super::{super::start_balancer, application::Application};
use crate::compat::examples::assert_contains;

/// The exception that the failing jobs throw.
pub(super) const ERROR: &str = "DomainException: card declined";

/// A URL at which nothing listens, which stands in for a stopped node.
const STOPPED_NODE: &str = "http://127.0.0.1:11603";

/// The HAProxy configuration. With `forwardfor`, the node treats the requests as remote, so they
/// need a token.
const BALANCER: &str = "listen api
    mode http
    bind 127.0.0.1:11503
    option forwardfor
    timeout connect 1m
    timeout client 1m
    timeout server 1m
    server node-0 127.0.0.1:11303
";

pub(super) fn assert_timeouts_are_reported(app: &Application<'_>) {
    let attempts = attempts_of_failed_job(app, "TimedOut");
    assert_eq!(attempts.len(), 2);
    for attempt in attempts {
        assert_contains(&attempt["error"].to_string(), "TimeoutExceededException");
    }
}

/// Checks the delivery of failure reports. The queue must have no failed jobs at the start.
pub(super) fn check_delivery(app: &Application<'_>) {
    let _balancer = start_balancer(app.shell, BALANCER, "11503");
    let frozen_node = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let frozen = frozen_node.local_addr().expect("an address");
    let token = app.run("trellis token create worker --rights consume:emails,convert:emails");
    configure(
        app,
        &format!("{STOPPED_NODE},http://{frozen}"),
        token.trim(),
    );
    app.run("send GivenUp; work throw 3");
    assert_eq!(app.shell.queue("emails")["failed_jobs"], 1);
    for attempt in attempts_of_failed_job(app, "GivenUp") {
        for part in [
            ERROR,
            "jobs.php:",
            "in libraries",
            "Caused by LogicException: the key",
        ] {
            assert_contains(&attempt["full_error"].to_string(), part);
        }
    }
    let log = app.run("show_log");
    assert!(!log.contains("Trellis: "), "{log}");

    configure(app, STOPPED_NODE, "");
    app.run("send SuccessAfterRetries; work throw 1; work succeed 1; send GivenUp; work throw 3");
    assert_eq!(app.successes("SuccessAfterRetries"), 2);
    assert_eq!(app.run("list_failed"), "GivenUp\nGivenUp\n");
    let log = app.run("show_log");
    // Each of the two workers that lose reports logs that once.
    assert_eq!(log.matches("Trellis: lost a report").count(), 2, "{log}");
    assert_contains(&log, "HTTP 401");
    assert_contains(&log, "could not convert");
    let check = app.run("if check_setup --timeout=90; then exit 1; fi");
    for problem in [STOPPED_NODE, "Set TRELLIS_TOKEN", "--timeout is 90 s"] {
        assert_contains(&check, problem);
    }
}

/// Configures the application to report to `first_urls`, and then to the load balancer.
fn configure(app: &Application<'_>, first_urls: &str, token: &str) {
    let settings =
        format!("TRELLIS_URLS={first_urls},http://127.0.0.1:11503/\nTRELLIS_TOKEN={token}\n");
    let others = app.run("grep -v ^TRELLIS_ .env");
    app.shell.write(".env", &(others + &settings));
    app.run("configure");
}

fn attempts_of_failed_job(app: &Application<'_>, name: &str) -> Vec<Value> {
    let found = app
        .shell
        .get(&format!("'queues/emails/search?state=failed&name={name}'"));
    let id = found["messages"][0]["id"].as_str().expect("a failed job");
    let timeline = app.shell.get(&format!("messages/{id}"));
    let attempts = timeline["attempts"]
        .as_array()
        .filter(|attempts| !attempts.is_empty());
    attempts.expect("attempts").clone()
}
