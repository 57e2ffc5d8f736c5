//! Tests that a failure report is recorded whatever its text, and only for its own attempt. The
//! queue is in another group than the node that receives the requests.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use trellis_api::{Operation as _, RawRequest, routes::ReportFailure};
use trellis_queue::{
    Protocol,
    managed::{Phase, PullCommand},
};
use trellis_service::Caller;
use trellis_types::{Seconds, Timestamp};

use crate::{
    fixture::{Group, name},
    json::call,
};

struct Job<'a> {
    group: &'a Group,
    id: String,
}

fn groups() -> [Group; 2] {
    let groups = Group::pair();
    let settings = json!({"history_s": 3_600, "max_retries": null, "retry_delay_s": 0});
    call(&groups[0], "PUT queues/far", &settings);
    groups
}

impl<'a> Job<'a> {
    fn send(group: &'a Group) -> Self {
        let sent = call(group, "POST queues/far/messages", &json!({"body": 1}));
        let id = sent["messages"][0]["id"]
            .as_str()
            .expect("an ID")
            .to_owned();
        Self { group, id }
    }

    fn pull(&self) -> Value {
        let pulled = call(self.group, "POST queues/far/pull", &json!({}));
        assert_eq!(pulled["messages"][0]["id"], self.id);
        pulled["messages"][0]["lease_id"].clone()
    }

    fn fail_once(&self) {
        let failure = json!({"fail": [{"lease_id": self.pull()}]});
        call(self.group, "POST queues/far/settle", &failure);
    }

    fn ack(&self, lease: &Value) {
        call(
            self.group,
            "POST queues/far/settle",
            &json!({"ack": [lease]}),
        );
    }

    /// Returns the response's status.
    fn report(&self, query: &str, body: &[u8]) -> u16 {
        let request = RawRequest {
            method: http::Method::POST,
            body: body.to_vec().into(),
            ..RawRequest::get(format!(
                "/v1/queues/far/messages/{}/report?{query}",
                self.id
            ))
        };
        self.group
            .call_raw(&Caller::node(), &request)
            .status()
            .as_u16()
    }

    /// Runs an attempt that deletes the job, and reports before or after the deletion. Returns the
    /// error of the failed job, if it is one.
    fn finish(&self, is_late: bool, query: &str, body: &[u8]) -> Option<String> {
        let lease = self.pull();
        if is_late {
            self.ack(&lease);
        }
        assert_eq!(self.report(query, body), 204, "{query}");
        self.ack(&lease);
        let found = call(
            self.group,
            "GET queues/far/search?state=failed",
            &Value::Null,
        );
        let failed = found["messages"].as_array().expect("a list");
        let job = failed.iter().find(|job| job["id"] == self.id)?;
        Some(job["error"].as_str().expect("an error").to_owned())
    }
}

const DECLINED: &[u8] = br#"{"error": "declined"}"#;

#[test]
fn no_error_text_makes_a_report_fail() {
    let [group, _owner] = groups();
    let blank = json!({"error": " ".repeat(300)}).to_string();
    let huge = json!({"error": "x".repeat(1 << 20), "trace": "y".repeat(2 << 20)}).to_string();
    assert!(huge.len() <= ReportFailure::ROUTE.request_bytes_max(0));
    let cases: [(&[u8], &str); 8] = [
        (br#"{"error": ""}"#, "(no message)"),
        (br#"{"error": null, "trace": "pay"}"#, "(no message)"),
        (blank.as_bytes(), "(no message)"),
        (br#"{"error": "a", "trace": null, "will_retry": null}"#, "a"),
        (br#"{"error": "a\ud83d", "trace": "\udce9"}"#, "a\u{fffd}"),
        (b"{\"error\": \"caf\xe9\"}", "caf\u{fffd}"),
        (br#"{"error": "a\u0000b"}"#, "a\0b"),
        (huge.as_bytes(), "xxx"),
    ];
    for (index, (body, start)) in cases.into_iter().enumerate() {
        for is_late in [false, true] {
            let error = Job::send(&group).finish(is_late, "", body);
            let is_recorded = error.as_ref().is_some_and(|error| error.starts_with(start));
            assert!(is_recorded, "case {index}: {error:?}");
        }
    }
}

#[test]
fn a_report_marks_only_the_attempt_that_it_names() {
    let [group, _owner] = groups();
    for (query, body, is_failed) in [
        ("attempt=1", DECLINED, false),
        ("attempt=2", DECLINED, true),
        ("receipt_handle=7-1-00000000", DECLINED, false),
        ("receipt_handle=7-2-00000000", DECLINED, true),
        ("", br#"{"error": "declined", "attempt": 1}"#, false),
        ("", DECLINED, true),
    ] {
        for is_late in [false, true] {
            let job = Job::send(&group);
            job.fail_once();
            let error = job.finish(is_late, query, body);
            assert_eq!(error.is_some(), is_failed, "{query}, late: {is_late}");
        }
    }
    let job = Job::send(&group);
    let lease = job.pull();
    assert_eq!(job.report("attempt=2", DECLINED), 409);
    job.ack(&lease);
    assert_eq!(job.report("attempt=2", DECLINED), 409);
    assert_eq!(job.report("attempt=0", DECLINED), 400);
}

/// Attempt 1 reaches no worker, so `stats-job` counts the attempts 2 and 3 as 1 and 2.
#[test]
fn an_undelivered_attempt_does_not_make_a_report_outdated() {
    let [group, owner] = groups();
    let cases = [
        ("attempt=1", false),
        ("attempt=2", true),
        ("receipt_handle=7-2-00000000", false),
        ("receipt_handle=7-3-00000000", true),
    ];
    let cases: Vec<_> = cases
        .into_iter()
        .flat_map(|case| [(case, false), (case, true)])
        .collect();
    let jobs: Vec<_> = cases.iter().map(|_| Job::send(&group)).collect();
    let local = owner.service.local();
    let unconfirmed = PullCommand {
        messages_max: 100,
        bytes_max: 1_000,
        timeout: Some(Seconds(3_600)),
        lease: true,
        provisional_after: Some(Timestamp(0)),
        ..PullCommand::new(name("far"), Caller::node().as_worker(Protocol::Http))
    };
    let pulled = owner.run(local.execute(unconfirmed)).expect("a pull");
    assert_eq!(pulled.len(), jobs.len());
    owner.wait("the messages to return", || {
        let phase = |job| local.read_local(|replica| Some(replica.machine.message(job)?.phase));
        pulled
            .iter()
            .all(|item| matches!(phase(item.message.job), Ok(Some(Phase::Ready))))
    });
    let pulled = call(
        &group,
        "POST queues/far/pull",
        &json!({"max": 100, "timeout_s": 3_600}),
    );
    for (index, ((query, is_failed), is_late)) in cases.into_iter().enumerate() {
        let failure = json!({"fail": [{"lease_id": pulled["messages"][index]["lease_id"]}]});
        call(&group, "POST queues/far/settle", &failure);
        let error = jobs[index].finish(is_late, query, DECLINED);
        assert_eq!(error.is_some(), is_failed, "{query}, late: {is_late}");
    }
}

#[test]
fn a_search_finds_reports_and_resolutions_in_later_segments() {
    let group = Group::start();
    // A segment has 1/32 of this size, which is about eight of the jobs.
    let settings = json!({"history_s": 3_600, "history_bytes": 1 << 20});
    call(&group, "PUT queues/q", &settings);
    let messages = vec![json!({"body": "x".repeat(4_000)}); 60];
    call(
        &group,
        "POST queues/q/messages",
        &json!({"messages": messages}),
    );
    let pulled = call(&group, "POST queues/q/pull", &json!({"max": 60}));
    // The jobs finish out of order, so that the segments cover each other's IDs.
    for step in 0..60 {
        let lease = &pulled["messages"][step * 7 % 60]["lease_id"];
        call(&group, "POST queues/q/settle", &json!({"ack": [lease]}));
    }
    for id in (1..=60).filter(|id| id % 4 != 0) {
        let report = json!({"error": "declined", "will_retry": id % 4 == 1});
        call(
            &group,
            &format!("POST queues/q/messages/{id}/report"),
            &report,
        );
        if id % 4 == 2 {
            let selection = json!({"ids": [id.to_string()]});
            call(&group, "POST queues/q/failed-jobs/dismiss", &selection);
        }
    }
    for (query, remainders) in [
        ("state=done", &[0][..]),
        ("state=failed", &[2, 3]),
        ("state=failed&unresolved=true", &[3]),
        ("state=finished&error=declined", &[1, 2, 3]),
    ] {
        let found = call(
            &group,
            &format!("GET queues/q/search?{query}"),
            &Value::Null,
        );
        let messages = found["messages"].as_array().expect("messages");
        let ids: BTreeSet<_> = messages
            .iter()
            .map(|message| message["id"].to_string())
            .collect();
        let expected = (1..=60).filter(|id| remainders.contains(&(id % 4)));
        let expected: BTreeSet<_> = expected.map(|id| format!("\"msg_{id}\"")).collect();
        assert_eq!(ids, expected, "{query}");
    }
}
