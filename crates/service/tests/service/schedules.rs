//! Schedules under different zone rules, after their removal, and at the limits.

use std::time::{SystemTime, UNIX_EPOCH};

use futures::future::join_all;
use serde_json::{Value, json};
use trellis_api::{
    Code, Operation, Problem,
    routes::{
        ActOnMessages, CountSchedules, CreateToken, DeleteSchedule, PauseOutgoing, PauseSchedule,
        PutConsumer, PutQueue, PutSchedule, RunSchedule, ShowQueue, ShowSchedule,
    },
    schedules::{DryRun, Schedule, ScheduleName},
};
use trellis_harness::nodes::Cluster;
use trellis_push::{Annotations, MessageTemplate, MissedRunPolicy, Timing, ZoneRules};
use trellis_queue::managed::{DocumentKind, Policy};
use trellis_service::{Caller, update_queue};
use trellis_types::limits::DOCUMENTS_MAX;

use crate::fixture::{Group, body, name, start_service_with};

const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;
const FUTURE: &str = "2999-01-01T00:00:00Z";
/// Nothing is delivered to these, because the tests that use them pause all webhooks or never run
/// their schedules.
const OLD_URL: &str = "http://127.0.0.1:1/in";
const NEW_URL: &str = "http://127.0.0.1:2/in";

fn now() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    since_epoch.expect("a time").as_secs().cast_signed()
}

fn path(name: &str) -> ScheduleName {
    ScheduleName(name.to_owned())
}

fn put(group: &Group, name: &str, schedule: Value) -> Result<Schedule, Problem> {
    group.call(PutSchedule::request(path(name), body(schedule)))
}

/// Sets the URL of the schedule `s`. A dry run must predict the outcome.
fn put_url(group: &Group, url: &str) -> Result<Schedule, Problem> {
    let request = PutSchedule::request(path("s"), body(json!({"at": FUTURE, "url": url})));
    let predicted = group.call(request.clone().with_query(DryRun { dry_run: true }));
    let result = group.call(request);
    assert_eq!(predicted.is_ok(), result.is_ok(), "{result:?}");
    result
}

fn set_header(group: &Group) {
    let consumer = json!({"kind": "url", "url": OLD_URL, "headers": {"Authorization": "private"}});
    let request = PutConsumer::request(name("schedule/s"), body(consumer));
    group.call(request).expect("a webhook");
}

/// Returns the URL of the schedule `s` and the number of its custom headers.
fn webhook(group: &Group) -> (String, usize) {
    let queue = group.call(ShowQueue::request(name("schedule/s"), ()));
    let consumer = queue.expect("the queue").consumer.expect("a webhook");
    (consumer.url, consumer.headers.len())
}

/// Stores a schedule that finished `age_s` seconds ago.
async fn store_finished(group: &Group, schedule: &str, queue: &str, age_s: i64) {
    let stored = trellis_push::Schedule::new(
        Timing::At { at: now() - age_s },
        &name(queue),
        MessageTemplate::default(),
        MissedRunPolicy::Once,
        now(),
        &ZoneRules::default(),
    );
    let value = Some(stored.expect("a schedule").to_bytes());
    let local = group.service.local();
    let stored = local.replace_document(DocumentKind::Schedule, schedule, 0, value);
    stored.await.expect("room");
}

#[test]
fn a_daily_schedule_runs_once_while_leaders_with_different_zone_rules_alternate() {
    let nodes = ["behind", "ahead", "third"];
    let mut cluster = Cluster::new(&nodes);
    cluster.start_all();
    cluster.wait_ready(&nodes);
    let start = |node, offset_s| {
        let rules = ZoneRules::with_offsets(move |_| Some(offset_s));
        start_service_with(rules, &cluster, node)
    };
    let service = start("behind", 0);
    let _ahead = start("ahead", 3_600);
    let lead = |node: &str| {
        cluster.wait("the new leader", |cluster| {
            let members = cluster.node(node).cluster().clone();
            let _ = cluster.block_on(node, members.transfer_leader(Some(node)));
            (cluster.wait_leader(&nodes) == node).then_some(())
        });
    };
    // Waits for this next run time, and returns the number of runs so far.
    let runs_when_next_is = |next: i64| {
        cluster.wait("the next run time", |_| {
            let runs = service.local().read_local(|replica| {
                let document = replica.machine.document(DocumentKind::Schedule, "s")?;
                let schedule = trellis_push::Schedule::read(&document.value)?;
                let queue = replica.machine.queue(&name("q"), replica.now)?;
                (schedule.next == Some(next)).then_some(queue.ready)
            });
            runs.ok()?
        })
    };
    lead("behind");
    // This is half an hour from now on one node, and was half an hour ago on the other.
    let due = (now() + HOUR / 2) / 60 * 60;
    let cron = format!("{} {} * * *", due / 60 % 60, due % DAY / HOUR);
    let schedule =
        json!({"cron": cron, "zone": "America/Vancouver", "queue": "q", "missed": "skip"});
    cluster.block_on("behind", async {
        let caller = Caller::node();
        let queue = PutQueue::request(name("q"), body(json!({})));
        service.call(&caller, queue).await.expect("a queue");
        let schedule = PutSchedule::request(path("s"), body(schedule));
        service.call(&caller, schedule).await.expect("a schedule");
    });
    assert_eq!(runs_when_next_is(due), 0);
    for _ in 0..2 {
        lead("ahead");
        assert_eq!(runs_when_next_is(due - HOUR + DAY), 1);
        lead("behind");
        assert_eq!(runs_when_next_is(due + DAY), 1);
    }
}

#[test]
fn replacing_a_schedule_keeps_its_pause_unless_the_request_ends_it() {
    let group = Group::start();
    group.create_queue("q");
    let is_paused = |schedule| put(&group, "s", schedule).expect("a schedule").paused;
    assert!(!is_paused(json!({"cron": "@yearly", "queue": "q"})));
    let paused = group.call(PauseSchedule::request(path("s"), ()));
    paused.expect("a pause");
    assert!(is_paused(json!({"at": FUTURE, "queue": "q"})));
    assert!(!is_paused(
        json!({"at": FUTURE, "queue": "q", "paused": false})
    ));
}

#[test]
fn a_new_schedule_gets_neither_the_runs_nor_the_headers_of_a_removed_one() {
    let group = Group::start();
    group.create_queue("q");
    group.call(PauseOutgoing::request((), ())).expect("a pause");
    put_url(&group, OLD_URL).expect("a schedule");
    set_header(&group);
    let run = group.call(RunSchedule::request(path("s"), ()));
    let run = run.expect("a run");
    let remove = || {
        let removed = group.call(DeleteSchedule::request(path("s"), ()));
        removed.expect("a removal");
    };
    remove();

    let refusal = put_url(&group, NEW_URL).expect_err("an old run");
    assert_eq!(refusal.code(), Code::NotEmpty);
    assert!(refusal.detail().contains("1 still being tried, 0 buried"));
    put(&group, "s", json!({"at": FUTURE, "queue": "q"})).expect("a schedule without a URL");
    let refusal = put_url(&group, OLD_URL).expect_err("an old run");
    assert_eq!(refusal.code(), Code::NotEmpty);
    assert_eq!(webhook(&group), (OLD_URL.to_owned(), 1));
    remove();

    let purge = body(json!({"action": "delete", "ids": [run.id]}));
    let purge = ActOnMessages::request(name("schedule/s"), purge);
    group.call(purge).expect("no runs");
    let created = put_url(&group, NEW_URL).expect("a schedule");
    assert!(created.secret.is_some());
    assert_eq!(webhook(&group), (NEW_URL.to_owned(), 0));
}

#[test]
fn the_headers_of_a_schedule_stay_with_their_origin() {
    let group = Group::start();
    put_url(&group, OLD_URL).expect("a schedule");
    set_header(&group);
    let refusal = put_url(&group, NEW_URL).expect_err("another origin");
    assert!(refusal.detail().contains("--no-headers"), "{refusal:?}");
    assert_eq!(webhook(&group), (OLD_URL.to_owned(), 1));
    let same_origin = format!("{OLD_URL}/2");
    put_url(&group, &same_origin).expect("the same origin");
    assert_eq!(webhook(&group), (same_origin, 1));

    // The header may be set after a change was accepted, but before it is complete.
    let local = group.service.local();
    let document = local.read_local(|replica| {
        let document = replica.machine.document(DocumentKind::Schedule, "s");
        document.cloned()
    });
    let document = document.expect("a node").expect("the schedule");
    let mut schedule = trellis_push::Schedule::read(&document.value).expect("a schedule");
    schedule.pending_url = Some(NEW_URL.to_owned());
    let value = Some(schedule.to_bytes());
    let stored = local.replace_document(DocumentKind::Schedule, "s", document.version, value);
    group.run(stored).expect("a new version");
    group.wait("the new URL", || webhook(&group).0 == NEW_URL);
    assert_eq!(webhook(&group).1, 0);
}

#[test]
fn a_team_learns_how_many_schedules_send_to_its_queue_but_not_their_names() {
    let group = Group::start();
    for queue in ["q", "other"] {
        group.create_queue(queue);
        put(&group, queue, json!({"at": FUTURE, "queue": queue})).expect("a schedule");
    }
    group.run(store_finished(&group, "finished", "q", 1));
    for (permission, names) in [("admin:q", vec![]), ("read:*", vec!["q"])] {
        let request = CountSchedules::request(name("q"), ());
        let found = group.call_as(&group.caller(&[permission]), request);
        let found = found.expect("a count");
        assert_eq!(found.count, 1);
        assert_eq!(found.names, names);
    }
}

#[test]
fn finished_schedules_make_room_for_a_schedule_or_token_and_the_limit_is_named() {
    let group = Group::start();
    let local = group.service.local();
    group.create_queue("q");
    // The pause is a document too. It also shows that making room needs no scheduler.
    group.call(PauseOutgoing::request((), ())).expect("a pause");
    let others: Vec<_> = (0..DOCUMENTS_MAX - 2).map(|n| n.to_string()).collect();
    for names in others.chunks(500) {
        let store = |name| local.replace_document(DocumentKind::Task, name, 0, Some("".into()));
        let stored = group.run(join_all(names.iter().map(String::as_str).map(store)));
        assert!(stored.iter().all(Result::is_ok), "{stored:?}");
    }
    let schedule = PutSchedule::request(path("s"), body(json!({"at": FUTURE, "queue": "q"})));
    let dry_run = schedule.clone().with_query(DryRun { dry_run: true });
    let token = || {
        let token = body(json!({"name": "t", "rights": ["read:*"]}));
        group.call(CreateToken::request((), token)).map(drop)
    };
    let has_finished = || group.call(ShowSchedule::request(path("old"), ())).is_ok();

    group.run(store_finished(&group, "old", "q", 1));
    group.call(dry_run.clone()).expect("room");
    assert!(has_finished());
    group.call(schedule.clone()).expect("room");
    assert!(!has_finished());
    let removed = group.call(DeleteSchedule::request(path("s"), ()));
    removed.expect("a removal");

    group.run(store_finished(&group, "old", "q", 1));
    token().expect("room");
    for refused in [
        token(),
        group.call(schedule).map(drop),
        group.call(dry_run).map(drop),
    ] {
        let problem = refused.expect_err("no room");
        assert!(problem.detail().contains("20000 schedules"), "{problem:?}");
    }
}

#[test]
fn the_oldest_finished_schedules_make_room_for_a_webhook() {
    let group = Group::start();
    group.call(PauseOutgoing::request((), ())).expect("a pause");
    // The consumer is stopped, so that the node starts no sender for it.
    let annotations = br#"{"consumer":{"kind":"url","stopped":"test"},"of_schedule":true}"#;
    let annotations = Annotations::read(annotations).to_bytes();
    let store = async |age_s: &i64| {
        let queue = format!("schedule/{age_s}");
        let settings =
            |_: Option<&_>| Ok::<_, Problem>((Policy::default(), annotations.clone().into()));
        let created = update_queue(group.service.local(), &name(&queue), settings).await;
        created.expect("a queue");
        store_finished(&group, &age_s.to_string(), &queue, 60 * age_s).await;
    };
    let ages: Vec<i64> = (1..=5_000).collect();
    for ages in ages.chunks(250) {
        group.run(join_all(ages.iter().map(store)));
    }
    put_url(&group, NEW_URL).expect("room");
    let exists = |schedule| {
        group
            .call(ShowSchedule::request(path(schedule), ()))
            .is_ok()
    };
    assert!(exists("1") && !exists("5000"));
}
