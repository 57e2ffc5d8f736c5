//! Jobs of beanstalkd applications: their names, filters on their bodies, and failure reports.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use trellis_api::{
    Code, Operation, QueryParams, Request,
    routes::{
        ActOnMessages, DeleteQueue, ListMessages, ListNames, PullMessages, PutJob, PutQueue,
        ReportFailure, SearchMessages, SelectMessages, SendMessages, SettleMessages, ShowHistory,
        ShowStats, ShowTimeline,
    },
};

use crate::fixture::{Group, body, name};

fn put(group: &Group, tube: &str, class: &str, padding: usize) -> String {
    let job = json!({"displayName": class, "padding": " ".repeat(padding)}).to_string();
    let request = PutJob::request(
        name(tube),
        body(json!({"body_base64": STANDARD.encode(job)})),
    );
    group.call(request).expect("a job").id
}

fn call<O>(group: &Group, request: Request<O>, query: &str) -> Value
where
    O: Operation<Response: std::fmt::Debug + serde::Serialize>,
{
    let request = request.with_query(O::Query::decode(query).expect("a query"));
    json!(group.call(request).expect("a response"))
}

#[test]
fn jobs_of_a_plain_tube_are_listed_counted_and_moved_by_name() {
    let group = Group::start();
    for number in 0..600 {
        put(
            &group,
            "mail",
            if number % 200 == 199 { "Rare" } else { "Usual" },
            5_000 * (number % 2),
        );
    }
    let listed = call(
        &group,
        ListMessages::request(name("mail"), ()),
        "name=Rare&limit=2",
    );
    let last = &listed["messages"][1];
    assert_eq!(
        (&last["id"], &last["name"], &last["body"]),
        (&json!("msg_400"), &json!("Rare"), &Value::Null)
    );

    let rare = body(json!({"filter": {"name": "Rare"}}));
    let selected = group
        .call(SelectMessages::request(name("mail"), rare))
        .expect("a selection");
    assert_eq!(selected.count, 3);
    put(&group, "rare", "Rare", 0);
    // A node of 0.9.0 writes this token with a prefix.
    let token = format!("5.{}", selected.selection);
    let action = json!({"action": "move", "to": "rare", "selection": token});
    group
        .call(ActOnMessages::request(name("mail"), body(action)))
        .expect("moved");
    for (tube, class, ready) in [("mail", "Usual", 597), ("rare", "Rare", 4)] {
        let names = group
            .call(ListNames::request(name(tube), ()))
            .expect("names")
            .names;
        let counts: Vec<_> = names.iter().map(|job| (&*job.name, job.ready)).collect();
        assert_eq!(counts, [(class, ready)]);
    }
    group.wait("a sample of the backlog", || {
        let series = group
            .call(ShowHistory::request(name("rare"), ()))
            .expect("a series");
        series.steps.iter().any(|step| step.ready == 4)
    });
    let refused = group
        .call(SendMessages::request(
            name("mail"),
            body(json!({"body": 1})),
        ))
        .expect_err("no queue");
    assert!(refused.code() == Code::QueueNotFound && refused.detail().contains("tubes convert"));
}

#[test]
fn a_selection_by_name_does_not_allow_deleting_a_queue_with_other_jobs() {
    let group = Group::start();
    let queue = group.create_queue("mail");
    for class in ["A", "B"] {
        put(&group, "mail", class, 0);
    }
    let request = SelectMessages::request(queue.clone(), body(json!({"filter": {"name": "A"}})));
    let selection = group.call(request).expect("a selection").selection;
    let delete = DeleteQueue::request(queue, ()).with_query(body(json!({"selection": selection})));
    assert_eq!(
        group.call(delete).expect_err("a refusal").code(),
        Code::NotEmpty
    );
}

#[test]
fn a_job_that_is_reported_before_or_after_its_deletion_has_failed_in_every_view() {
    // The queue belongs to the other group.
    let [group, _owner] = Group::pair();
    let queue = name("far");
    group
        .call(PutQueue::request(
            queue.clone(),
            body(json!({"history_s": 3_600})),
        ))
        .expect("a queue");
    let report = |id: &str| {
        let report = body(json!({"error": "out of stock"}));
        group.call(ReportFailure::request(
            (queue.clone(), id.to_owned()),
            report,
        ))
    };
    let mut failed = Vec::new();
    for moment in ["before", "after", "never"] {
        let id = put(&group, "far", "Charge", 0);
        let pulled = call(
            &group,
            PullMessages::request(queue.clone(), body(json!({}))),
            "",
        );
        if moment == "before" {
            report(&id).expect("accepted");
        }
        let ack = json!({"ack": [pulled["messages"][0]["lease_id"]]});
        group
            .call(SettleMessages::request(queue.clone(), body(ack)))
            .expect("settled");
        if moment == "after" {
            report(&id).expect("accepted");
        }
        let timeline = call(&group, ShowTimeline::request(id.clone(), ()), "");
        let (message, attempts) = (&timeline["message"], &timeline["attempts"]);
        let shown = json!([
            message["finished"]["failed"],
            message["error"],
            attempts[0]["outcome"],
            attempts[1]
        ]);
        if moment == "never" {
            assert_eq!(shown, json!([null, null, "done", null]));
        } else {
            assert_eq!(shown, json!([true, "out of stock", "failed", null]));
            failed.insert(0, id);
        }
    }
    for query in ["state=failed", "error=stock&name=Charge"] {
        let found = call(&group, SearchMessages::request(queue.clone(), ()), query);
        let ids: Vec<_> = found["messages"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|message| &message["id"])
            .collect();
        assert_eq!(json!(ids), json!(failed), "{query}");
    }
    let job = &call(&group, ListNames::request(queue.clone(), ()), "")["names"][0];
    assert_eq!(
        json!([job["done"], job["failed"], job["last_error"]["error"]]),
        json!([1, 2, "out of stock"])
    );
    let stats = call(&group, ShowStats::request(queue.clone(), ()), "");
    assert_eq!(
        json!([
            stats["totals"]["done"],
            stats["totals"]["failed"],
            stats["reported"]
        ]),
        json!([3, 0, 2])
    );
    assert_eq!(
        report("msg_1").expect_err("no such job").code(),
        Code::NotKept
    );
}
