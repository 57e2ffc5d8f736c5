//! Tests the counting and retrying of failed jobs, and the leader's background check of them.

use serde_json::{Value, json};
use trellis_api::{RawRequest, failed_jobs::PAGE_JOBS_MAX, fields::parse_json};
use trellis_queue::managed::ReviewNeed;
use trellis_service::{Caller, review_failed_jobs};

use crate::{fixture::Group, json::call};

/// A client for the queue `far`, which has the settings that `trellis tubes convert` applies. In
/// tests with two Raft groups, the queue is on the second group.
struct Tube<'a>(&'a Group);

fn job(class: &str, uuid: impl ToString) -> Value {
    json!({"displayName": class, "uuid": uuid.to_string()})
}

fn request(method: &str, path: &str, body: &Value) -> RawRequest {
    let prefix = if path.starts_with("/v1") {
        ""
    } else {
        "/v1/queues/far"
    };
    RawRequest {
        method: method.parse().expect("a method"),
        body: body.to_string().into(),
        ..RawRequest::get(format!("{prefix}{path}"))
    }
}

impl<'a> Tube<'a> {
    fn new(group: &'a Group) -> Self {
        let tube = Self(group);
        tube.call(
            "PUT",
            "",
            json!({"history_s": 3_600, "max_retries": null, "retry_delay_s": 0}),
        );
        tube
    }

    fn call(&self, method: &str, path: &str, body: Value) -> Value {
        let response = self
            .0
            .call_raw(&Caller::node(), &request(method, path, &body));
        assert!(response.status().is_success(), "{path}: {response:?}");
        parse_json(response.body()).unwrap_or_default()
    }

    fn get(&self, path: &str) -> Value {
        self.call("GET", path, json!({}))
    }

    fn send(&self, body: Value) {
        self.call("POST", "/messages", json!({"body": body}));
    }

    /// Pulls the next job, sends the failure `report` if given, and deletes the job. Returns its
    /// ID.
    fn work(&self, report: Option<Value>) -> String {
        let message = &self.call("POST", "/pull", json!({}))["messages"][0];
        let id = message["id"].as_str().expect("a job");
        if let Some(report) = report {
            self.call("POST", &format!("/messages/{id}/report"), report);
        }
        self.call("POST", "/settle", json!({"ack": [message["lease_id"]]}));
        id.to_owned()
    }

    fn succeed(&self, body: Value) -> String {
        self.send(body);
        self.work(None)
    }

    /// Runs a job and then reports its failure twice, like a worker that repeats the report on a
    /// second node. Returns the job's ID.
    fn fail(&self, body: Value) -> String {
        let id = self.succeed(body);
        for _ in 0..2 {
            self.call(
                "POST",
                &format!("/messages/{id}/report"),
                json!({"error": "declined", "trace": "#0 pay"}),
            );
        }
        id
    }

    /// Retries the selected failed jobs. Returns how many were resent, how many had already run
    /// again, and how many could not be checked for a later run.
    fn retry(&self, selection: Value) -> Value {
        let progress = self.call("POST", "/failed-jobs/retry", selection);
        json!([
            progress["done"],
            progress["superseded"],
            progress["unchecked"]
        ])
    }

    fn assert_unresolved(&self, expected: u64) {
        let sum = |path, list: &str, field: &str| {
            let response = self.get(path);
            let rows = response[list].as_array().expect("a list").iter();
            rows.map(|row| row[field].as_u64().expect("a count"))
                .sum::<u64>()
        };
        let views = json!([
            self.get("")["failed_jobs"],
            self.get("/v1/queues")["totals"]["failed_jobs"],
            sum("/names", "names", "failed_jobs"),
            sum("/failed-jobs/causes", "causes", "count"),
            self.get("/search?state=failed&unresolved=true")["messages"]
                .as_array()
                .map(Vec::len),
        ]);
        assert_eq!(views, json!(vec![expected; 5]));
    }
}

#[test]
fn a_retry_sends_one_copy_of_each_job_that_has_no_successor() {
    let [group, _owner] = Group::pair();
    let tube = Tube::new(&group);
    tube.succeed(job("Charge", "done before"));
    for uuid in [
        "done",
        "running",
        "waiting",
        "twice",
        "twice",
        "done before",
    ] {
        tube.fail(job("Charge", uuid));
    }
    tube.fail(json!({"type": "Charge", "uuid": "done"}));
    tube.succeed(job("Charge", "done"));
    tube.send(job("Charge", "running"));
    tube.call("POST", "/pull", json!({"timeout_s": 3_600}));
    tube.send(job("Charge", "waiting"));

    assert_eq!(
        tube.retry(json!({"all": true, "dry_run": true})),
        json!([2, 4, 1])
    );
    tube.assert_unresolved(7);
    assert_eq!(tube.get("")["status"]["code"], "failed_jobs");
    assert_eq!(tube.retry(json!({"all": true})), json!([2, 4, 1]));
    tube.assert_unresolved(1);
    assert_eq!(
        tube.retry(json!({"all": true, "force": true})),
        json!([1, 0, 0])
    );
    tube.assert_unresolved(0);
    assert_eq!(tube.get("")["ready"], 4);
}

#[test]
fn concurrent_retries_send_one_copy_and_leave_later_failures_alone() {
    let group = Group::start();
    let tube = Tube::new(&group);
    tube.fail(job("Charge", 1));
    let preview = tube.call(
        "POST",
        "/failed-jobs/retry",
        json!({"all": true, "dry_run": true}),
    );
    tube.fail(job("Charge", 2));
    let retry = request(
        "POST",
        "/failed-jobs/retry",
        &json!({"all": true, "cursor": preview["start"]}),
    );
    let caller = Caller::node();
    group.run(futures::future::join_all(
        [(); 3].map(|()| group.service.call_raw(&caller, &retry)),
    ));
    assert_eq!(tube.get("")["ready"], 1);
    tube.assert_unresolved(1);
}

#[test]
fn a_retry_repeats_no_success_that_a_full_history_has_deleted() {
    let group = Group::start();
    let tube = Tube::new(&group);
    tube.call("PATCH", "", json!({"history_bytes": 65_536}));
    let [open, dismissed, _] =
        ["open", "dismissed", "repaired"].map(|uuid| tube.fail(job("Charge", uuid)));
    tube.call("POST", "/failed-jobs/dismiss", json!({"ids": [dismissed]}));
    let success = tube.succeed(job("Charge", "repaired"));
    for _ in 0..10 {
        tube.succeed(json!("x".repeat(8_000)));
    }
    let review = review_failed_jobs(group.service.local().clone());
    let task = group.run(async { tokio::spawn(review).abort_handle() });
    group.wait("the deletion of the success", || {
        tube.get(&format!("/v1/messages/{success}"))["status"] == "gap"
    });
    task.abort();
    tube.assert_unresolved(1);
    let timeline = tube.get(&format!("/v1/messages/{open}"));
    assert_eq!(timeline["attempts"][0]["full_error"], "declined\n#0 pay");
    assert_eq!(tube.retry(json!({"all": true})), json!([1, 0, 0]));
    assert_eq!(tube.get("/messages")["messages"][0]["body"]["uuid"], "open");
    tube.assert_unresolved(0);
}

#[test]
fn a_review_finds_the_later_run_of_a_job_whose_segment_it_has_skipped() {
    let group = Group::start();
    let tube = Tube::new(&group);
    tube.call("PATCH", "", json!({"history_bytes": 65_536}));
    for uuid in ["open", "repaired"] {
        tube.fail(job("Charge", uuid));
        // This fills the segment.
        tube.succeed(json!("x".repeat(3_000)));
    }
    let local = group.service.local();
    let name = crate::fixture::name("far");
    let review = review_failed_jobs(local.clone());
    let task = group.run(async { tokio::spawn(review).abort_handle() });
    for (uuid, unresolved) in [("first", 2), ("second", 2), ("repaired", 1)] {
        tube.succeed(job("Charge", uuid));
        group.wait("the review", || {
            let need = local.read_local(|replica| replica.machine.review_need(&name, replica.now));
            matches!(need, Ok(ReviewNeed::None))
        });
        tube.assert_unresolved(unresolved);
    }
    task.abort();
}

#[test]
fn a_review_finds_later_runs_for_each_of_its_pages() {
    const JOBS: usize = PAGE_JOBS_MAX + 100;
    let group = Group::start();
    let tube = Tube::new(&group);
    for first in (0..JOBS).step_by(100) {
        let messages = (first..first + 100).map(|uuid| json!({"body": job("Charge", uuid)}));
        tube.call(
            "POST",
            "/messages",
            json!({"messages": Vec::from_iter(messages)}),
        );
        let pulled = tube.call("POST", "/pull", json!({"max": 100}));
        let messages = pulled["messages"].as_array().expect("messages").iter();
        let leases = Vec::from_iter(messages.map(|message| &message["lease_id"]));
        tube.call("POST", "/settle", json!({"ack": leases}));
    }
    for id in 1..=JOBS {
        let report = json!({"error": "declined"});
        tube.call("POST", &format!("/messages/{id}/report"), report);
    }
    for uuid in [0, JOBS - 1] {
        tube.succeed(job("Charge", uuid));
    }
    let review = review_failed_jobs(group.service.local().clone());
    let task = group.run(async { tokio::spawn(review).abort_handle() });
    let local = group.service.local();
    let name = crate::fixture::name("far");
    group.wait("the review", || {
        let need = local.read_local(|replica| replica.machine.review_need(&name, replica.now));
        matches!(need, Ok(ReviewNeed::None))
    });
    task.abort();
    assert_eq!(tube.get("")["failed_jobs"], JOBS - 2);
}

#[test]
fn a_full_queue_interrupts_a_retry_without_losing_a_job() {
    let group = Group::start();
    let tube = Tube::new(&group);
    for uuid in 0..3 {
        tube.fail(job("Charge", uuid));
    }
    tube.call("PATCH", "", json!({"max_messages": 2}));
    let progress = tube.call("POST", "/failed-jobs/retry", json!({"all": true}));
    assert_eq!(progress["done"], 2);
    tube.assert_unresolved(1);
    tube.call("PATCH", "", json!({"max_messages": 9}));
    assert_eq!(
        tube.retry(json!({"all": true, "cursor": progress["next"]})),
        json!([1, 0, 0])
    );
}

#[test]
fn a_job_keeps_its_trace_and_shows_how_it_was_resolved() {
    let group = Group::start();
    let tube = Tube::new(&group);
    let [copied, dismissed] = [true, false].map(|will_retry| {
        tube.send(json!(1));
        tube.work(Some(
            json!({"error": "declined", "trace": "#0 pay", "will_retry": will_retry}),
        ))
    });
    let [superseded, resent] = [2, 3].map(|body| tube.fail(json!(body)));
    tube.assert_unresolved(3);
    let progress = tube.call(
        "POST",
        "/failed-jobs/dismiss",
        json!({"ids": [copied, dismissed]}),
    );
    assert_eq!(progress["done"], 1);
    tube.call(
        "POST",
        &format!("/messages/{superseded}/supersede"),
        json!({}),
    );
    tube.call("POST", &format!("/messages/{resent}/resend"), json!({}));
    tube.assert_unresolved(0);
    for (id, resolution) in [
        (copied, None),
        (dismissed, Some("dismissed")),
        (superseded, Some("superseded")),
        (resent, Some("retried")),
    ] {
        let timeline = tube.get(&format!("/v1/messages/{id}"));
        assert_eq!(
            timeline["message"]["finished"]["resolution"].as_str(),
            resolution
        );
        assert_eq!(timeline["attempts"][0]["full_error"], "declined\n#0 pay");
    }
    let totals = &tube.get("/stats")["totals"];
    assert_eq!(
        json!([
            totals["done"],
            totals["given_up"],
            totals["retried_as_copy"]
        ]),
        json!([4, 3, 1])
    );
}

#[test]
fn a_rare_class_that_fails_needs_attention_until_its_framework_has_retried_it() {
    let group = Group::start();
    let tube = Tube::new(&group);
    for uuid in 0..9 {
        tube.succeed(job("Mail", uuid));
    }
    tube.fail(job("Mail", "one of many"));
    tube.fail(job("Charge", "the only one"));
    let review_until = |what, is_reached: &dyn Fn(Value) -> bool| {
        let review = review_failed_jobs(group.service.local().clone());
        let task = group.run(async { tokio::spawn(review).abort_handle() });
        group.wait(what, || is_reached(tube.get("")));
        task.abort();
    };
    review_until("the alarm", &|queue| {
        queue["status"]["detail"]
            .to_string()
            .contains("named Charge")
    });
    tube.succeed(job("Charge", "the only one"));
    review_until("the end of the alarm", &|queue| {
        queue["status"]["code"] == "idle"
    });
    tube.assert_unresolved(1);
}

#[test]
fn a_successor_that_was_deleted_after_its_lease_is_unchecked_until_it_is_reported() {
    let group = Group::start();
    let tube = Tube::new(&group);
    tube.fail(job("Charge", 1));
    tube.send(job("Charge", 1));
    let message = &tube.call("POST", "/pull", json!({}))["messages"][0];
    let id = message["id"].as_str().expect("a job");
    tube.call(
        "POST",
        "/settle",
        json!({"release": [{"lease_id": message["lease_id"]}]}),
    );
    tube.call("POST", "/actions", json!({"action": "delete", "ids": [id]}));
    assert_eq!(tube.retry(json!({"all": true})), json!([0, 0, 1]));
    tube.call(
        "POST",
        &format!("/messages/{id}/report"),
        json!({"error": "too late"}),
    );
    assert_eq!(tube.retry(json!({"all": true})), json!([1, 1, 0]));
}

#[test]
fn a_full_key_does_not_keep_other_keys_from_their_retry() {
    let group = Group::start();
    let tube = Tube::new(&group);
    let settings = json!({"per_key": {"max_messages": 1}, "from_body": {"key": ["/displayName"]}});
    tube.call("PATCH", "", settings);
    for uuid in 0..=30 {
        tube.fail(job(if uuid < 30 { "Flood" } else { "Charge" }, uuid));
    }
    let all = json!({"all": true});
    let progress = tube.call("POST", "/failed-jobs/retry", all.clone());
    let full = &progress["full_keys"][0];
    assert_eq!(
        json!([progress["done"], full["key"], full["jobs"]]),
        json!([2, "Flood", 29])
    );
    assert!(progress["next"].is_null(), "the page must not be repeated");
    let again = request("POST", "/failed-jobs/retry", &all);
    assert_eq!(group.call_raw(&Caller::node(), &again).status(), 429);
}

#[test]
fn a_cause_with_varying_values_selects_its_jobs_and_has_the_latest_time() {
    let group = Group::start();
    let tube = Tube::new(&group);
    for user in ["ann", "bob", "eve", "cara"] {
        tube.send(job("Charge", user));
        tube.work(Some(json!({"error": format!("user {user} has no card")})));
    }
    let latest = &tube.get("/search?state=failed")["messages"][0];
    let cause = &tube.get("/failed-jobs/causes")["causes"][0];
    assert_eq!(cause["names"], json!({"Charge": 4}));
    // The offset between cluster time and the calendar can change, but only by whole seconds.
    let fraction = |time: &Value| time.as_str().expect("a time")[19..].to_owned();
    assert_eq!(
        fraction(&cause["last_seen_at"]),
        fraction(&latest["finished"]["at"])
    );
    tube.fail(job("Charge", "another cause"));
    let selection = json!({"filter": {"cause": cause["cause"]}});
    assert_eq!(tube.retry(selection), json!([4, 0, 0]));
}

#[test]
fn a_dismissal_ends_the_alarm_until_another_attempt_fails() {
    let group = Group::start();
    let tube = Tube::new(&group);
    let attempt = |will_retry: bool| {
        tube.send(json!(1));
        tube.work(Some(json!({"error": "declined", "will_retry": will_retry})));
    };
    [true, true, true, false].into_iter().for_each(attempt);
    tube.call("POST", "/messages", json!({"body": 1, "delay_s": 3_600}));
    assert_eq!(tube.get("")["status"]["code"], "failed_jobs");
    tube.call("POST", "/failed-jobs/dismiss", json!({"all": true}));
    assert_eq!(tube.get("")["status"]["code"], "idle");
    attempt(true);
    assert_eq!(tube.get("")["status"]["code"], "failing");
}

#[test]
fn a_job_too_large_for_history_keeps_its_name_and_is_resolved_by_a_later_run() {
    let group = Group::start();
    let tube = Tube::new(&group);
    tube.call("PATCH", "", json!({"history_bytes": 65_536}));
    let large =
        |uuid: &str| json!({"displayName": "Import", "uuid": uuid, "values": "x".repeat(40_000)});
    let first = tube.succeed(json!(1));
    let [open, _] = ["open", "repaired"].map(|uuid| tube.fail(large(uuid)));
    for _ in 0..10 {
        tube.succeed(json!("y".repeat(8_000)));
    }
    let review = review_failed_jobs(group.service.local().clone());
    let task = group.run(async { tokio::spawn(review).abort_handle() });
    group.wait("the eviction of the first segment", || {
        tube.get(&format!("/v1/messages/{first}"))["status"] == "gap"
    });
    tube.succeed(large("repaired"));
    group.wait("the review", || tube.get("")["failed_jobs"] == 1);
    task.abort();

    assert_eq!(tube.get("/names")["names"][0]["name"], "Import");
    let search = |filter: &str| tube.get(&format!("/search?state=failed&unresolved=true&{filter}"));
    for filter in ["name=Import", "text=open"] {
        let message = &search(filter)["messages"][0];
        assert_eq!(message["id"], open);
        assert_eq!(message["name"], "Import");
        assert!(message["body"].is_null() && message["body_base64"].is_null());
    }
    assert_eq!(search("text=xxx")["without_body"], 1);
    let progress = tube.call(
        "POST",
        "/failed-jobs/retry",
        json!({"all": true, "force": true}),
    );
    assert_eq!(progress["without_body"], 1);
    assert_eq!(tube.get("")["ready"], 0);
}

#[test]
fn a_retry_sees_what_has_happened_since_an_earlier_request() {
    let group = Group::start();
    let tube = Tube::new(&group);
    for uuid in ["open", "done", "waiting", "finishing", "purged", "moved"] {
        tube.fail(job("Charge", uuid));
    }
    let send = |path: &str, uuid: &str| {
        let sent = tube.call("POST", path, json!({"body": job("Charge", uuid)}));
        sent["messages"][0]["id"]
            .as_str()
            .expect("an ID")
            .to_owned()
    };
    group.create_queue("other");
    let moved = send("/v1/queues/other/messages", "moved");
    send("/messages", "finishing");
    let purged = send("/messages", "purged");
    let dry_run = || tube.retry(json!({"all": true, "dry_run": true}));
    assert_eq!(dry_run(), json!([4, 2, 0]));

    tube.work(None);
    tube.call(
        "POST",
        "/actions",
        json!({"action": "delete", "ids": [purged]}),
    );
    assert_eq!(dry_run(), json!([5, 1, 0]));
    tube.succeed(job("Charge", "done"));
    send("/messages", "waiting");
    for _ in 0..2 {
        assert_eq!(dry_run(), json!([3, 3, 0]));
    }
    // A moved job keeps its ID, which is lower than those that the earlier requests have examined.
    let action = json!({"action": "move", "ids": [moved], "to": "far"});
    tube.call("POST", "/v1/queues/other/actions", action);
    assert_eq!(tube.retry(json!({"all": true})), json!([2, 4, 0]));
}

#[test]
fn a_limit_selects_the_oldest_jobs_and_lists_them() {
    let group = Group::start();
    let tube = Tube::new(&group);
    let late = tube.fail(json!({"displayName": "Charge", "uuid": "late", "retryUntil": 1}));
    let [second, third] = [2, 3].map(|uuid| tube.fail(job("Charge", uuid)));
    let page = tube.call(
        "POST",
        "/failed-jobs/retry",
        json!({"all": true, "limit": 2}),
    );
    let jobs = json!([{"id": late, "retryable": false}, {"id": second, "retryable": true}]);
    assert_eq!(page["jobs"], jobs);
    tube.assert_unresolved(2);
    let rest = json!({"all": true, "limit": 2, "cursor": page["next"]});
    let page = tube.call("POST", "/failed-jobs/dismiss", rest);
    assert_eq!(page["jobs"], json!([{"id": third, "retryable": true}]));
    assert_eq!(page["next"], Value::Null);

    for body in [
        json!({"all": true, "limit": 0}),
        json!({"ids": [late], "limit": 1}),
        json!({"expired": true, "limit": 1}),
    ] {
        let raw = request("POST", "/failed-jobs/dismiss", &body);
        let response = group.call_raw(&Caller::node(), &raw);
        let problem: Value = parse_json(response.body()).expect("an error");
        assert!(response.status().is_client_error() && problem.to_string().contains("limit"));
    }
    tube.assert_unresolved(1);
}

#[test]
fn one_search_finds_several_uuids_in_waiting_and_finished_jobs() {
    let [group, _owner] = Group::pair();
    let tube = Tube::new(&group);
    tube.call("PATCH", "", json!({"history_bytes": 65_536}));
    let uuid = |digit: u8| format!("0000000{digit}-aaaa-4bbb-8ccc-dddddddddddd");
    tube.fail(job("Charge", uuid(1)));
    tube.fail(job("Charge", uuid(9)));
    // History keeps only a prefix of this body.
    tube.fail(json!({"displayName": "Charge", "uuid": uuid(2), "x": "x".repeat(40_000)}));
    tube.send(json!([uuid(1), uuid(3)]));
    tube.send(job("Charge", uuid(8)));
    let found = tube.get(&format!(
        "/search?uuids={}",
        [1, 2, 3, 4].map(uuid).join(",")
    ));
    let messages = found["messages"].as_array().expect("a list");
    let uuids: Value = messages
        .iter()
        .map(|message| message["uuids"].clone())
        .collect();
    assert_eq!(uuids, json!([[uuid(1), uuid(3)], [uuid(2)], [uuid(1)]]));
}

#[test]
fn a_plain_put_or_delete_loses_no_failed_job() {
    let group = Group::start();
    let tube = Tube::new(&group);
    tube.call(
        "PATCH",
        "",
        json!({"history_bytes": 1 << 20, "failed_history_s": 7_200}),
    );
    tube.fail(job("Charge", 1));
    let settings = &tube.call("PUT", "", json!({"max_messages": 5}))["settings"];
    let kept = ["history_s", "history_bytes", "failed_history_s"].map(|name| &settings[name]);
    assert_eq!(json!(kept), json!([3_600, 1 << 20, 7_200]));

    let delete = |query: &str| call(&group, &format!("DELETE queues/far{query}"), &Value::Null);
    assert_eq!(delete("")["field"], "failed_jobs");
    tube.send(json!(1));
    let selected = tube.call("POST", "/selections", json!({"all": true}));
    let selection = selected["selection"].as_str().expect("a selection");
    assert_eq!(
        delete(&format!("?selection={selection}"))["field"],
        "failed_jobs"
    );
    tube.assert_unresolved(1);
    assert_eq!(tube.get("")["ready"], 1);
    assert_eq!(
        delete(&format!("?selection={selection}&failed_jobs=true")),
        Value::Null
    );
}

#[test]
fn a_retry_and_a_dismissal_claim_each_job_once() {
    let group = Group::start();
    let tube = Tube::new(&group);
    for uuid in 0..20 {
        tube.fail(job("Charge", uuid));
    }
    let caller = Caller::node();
    let requests = ["retry", "dismiss", "retry"].map(|verb| {
        request(
            "POST",
            &format!("/failed-jobs/{verb}"),
            &json!({"all": true}),
        )
    });
    let calls = requests
        .iter()
        .map(|raw| group.service.call_raw(&caller, raw));
    let responses = group.run(futures::future::join_all(calls));
    let done = |index: usize| {
        let progress: Value = parse_json(responses[index].body()).expect("JSON");
        progress["done"].as_u64().expect("a count")
    };
    assert_eq!(done(0) + done(1) + done(2), 20);
    assert_eq!(tube.get("")["ready"], done(0) + done(2));
}

#[test]
fn only_a_copy_that_requires_an_unresolved_job_is_refused_after_a_retry() {
    let group = Group::start();
    let tube = Tube::new(&group);
    let id = tube.fail(job("Charge", 1));
    let copy = |edit| {
        call(
            &group,
            &format!("POST queues/far/messages/{id}/copy"),
            &edit,
        )
    };
    assert_eq!(copy(json!({"dry_run": true}))["unresolved"], true);
    assert!(copy(json!({"if_unresolved": true}))["id"].is_string());
    tube.assert_unresolved(0);
    assert_eq!(copy(json!({"if_unresolved": true}))["code"], "conflict");
    assert!(copy(json!({}))["id"].is_string());
    tube.call("POST", &format!("/messages/{id}/resend"), Value::Null);
    assert_eq!(tube.get("")["ready"], 3);
}

#[test]
fn no_copy_overtakes_a_refused_one_of_its_key() {
    let group = Group::start();
    let tube = Tube::new(&group);
    let fail = |uuid: u32, padding: usize| {
        let body = json!({"displayName": "x".repeat(padding), "uuid": uuid.to_string()});
        tube.call("POST", "/messages", json!({"body": body, "key": "ann"}));
        tube.work(Some(json!({"error": "declined"})));
    };
    for (uuid, padding) in [(1, 1_000), (2, 1), (3, 1)] {
        fail(uuid, padding);
    }
    let retry = |selection| call(&group, "POST queues/far/failed-jobs/retry", &selection);
    tube.call(
        "PATCH",
        "",
        json!({"max_bytes": 500, "per_key": {"ordered": true}}),
    );
    assert_eq!(retry(json!({"all": true}))["code"], "queue_full");
    assert_eq!(tube.get("")["ready"], 0);

    // The key gets room between two pages.
    tube.call(
        "PATCH",
        "",
        json!({"max_bytes": null, "per_key": {"max_messages": 1}}),
    );
    let first = retry(json!({"all": true, "limit": 2}));
    tube.work(None);
    let second = retry(json!({"all": true, "limit": 2, "cursor": first["next"]}));
    assert_eq!(json!([first["done"], second["done"]]), json!([1, 0]));
    assert_eq!(second["full_keys"][0]["first_id"], "msg_3");
}

#[test]
fn resolved_jobs_do_not_hide_the_causes_of_older_ones() {
    let group = Group::start();
    let tube = Tube::new(&group);
    tube.fail(job("Rare", 0));
    // These exceed the 64 MiB that a list of causes reads.
    for uuid in 1..560 {
        tube.send(
            json!({"displayName": "Common", "uuid": uuid.to_string(), "x": "x".repeat(120_000)}),
        );
        tube.work(Some(json!({"error": "no mail server"})));
    }
    let selection = json!({"filter": {"name": "Common"}});
    while tube.call("POST", "/failed-jobs/dismiss", selection.clone())["done"] != 0 {}
    tube.assert_unresolved(1);
}

#[test]
fn an_imported_copy_resolves_no_job_of_the_target() {
    let group = Group::start();
    let tube = Tube::new(&group);
    let id = tube.fail(job("Charge", 1));
    let imported = json!({"body_base64": "MQ==", "labels": {"resent_from": id}});
    tube.call("POST", "/import", json!({"messages": [imported]}));
    assert_eq!(tube.retry(json!({"all": true})), json!([1, 0, 0]));
}
