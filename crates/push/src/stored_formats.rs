//! Pins the JSON that is stored in the replicated state. It derives from Rust field and variant
//! names, so renaming one would break existing data. Unless a test says otherwise, the literals are
//! what release 1f0abf3 writes.
//!
//! Each literal is compared with a value built in code. A round trip alone would miss a renamed
//! field, because unknown fields are preserved.

use trellis_types::TubeName;

use crate::{
    Annotations, Consumer, DeliveryKind, Headers, LastRun, MessageTemplate, MissedRunPolicy,
    Schedule, Secret, Timing, ZoneRules,
};

fn secret() -> Secret {
    Secret::parse("whsec_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA").expect("a valid secret")
}

fn annotations_with(consumer: Consumer) -> Annotations {
    let mut annotations = Annotations::default();
    annotations.consumer = Some(consumer);
    annotations
}

fn schedule_with(timing: Timing, missed: MissedRunPolicy) -> Schedule {
    let (queue, message) = (TubeName::default_tube(), MessageTemplate::new(b"hi???", 7));
    Schedule::new(timing, &queue, message, missed, 1, &ZoneRules::default())
        .expect("a valid timing")
}

#[track_caller]
fn assert_annotations(annotations: &Annotations, json: &str) {
    assert_eq!(String::from_utf8_lossy(&annotations.to_bytes()), json);
    assert_eq!(&Annotations::read(json.as_bytes()), annotations);
}

#[track_caller]
fn assert_schedule(schedule: &Schedule, json: &str) {
    assert_eq!(String::from_utf8_lossy(&schedule.to_bytes()), json);
    assert_eq!(Schedule::read(json.as_bytes()).as_ref(), Some(schedule));
}

#[test]
fn current_and_rotated_secrets() {
    for (secret, json) in [
        (
            secret(),
            r#"{"secret":"whsec_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"}"#,
        ),
        (
            secret().expiring_at(100),
            r#"{"secret":"whsec_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA","until":100}"#,
        ),
    ] {
        assert_eq!(serde_json::to_string(&secret).expect("JSON"), json);
        assert_eq!(serde_json::from_str::<Secret>(json).expect("JSON"), secret);
    }
}

#[test]
fn annotations_of_each_consumer_kind() {
    for (kind, json) in [
        (DeliveryKind::Pull, r#"{"consumer":{"kind":"pull"}}"#),
        (DeliveryKind::Url, r#"{"consumer":{"kind":"url"}}"#),
        (
            DeliveryKind::Function,
            r#"{"consumer":{"kind":"function"}}"#,
        ),
    ] {
        assert_annotations(&annotations_with(Consumer::new(kind)), json);
    }
}

#[test]
fn annotations_of_a_stopped_webhook() {
    let mut consumer = Consumer::new(DeliveryKind::Url);
    consumer.url = "https://hooks.example/in".to_owned();
    consumer.secrets = vec![secret()];
    consumer.stopped = Some("gone".to_owned());
    let json = concat!(
        r#"{"consumer":{"kind":"url","url":"https://hooks.example/in","#,
        r#""secrets":[{"secret":"whsec_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"}],"stopped":"gone"}}"#,
    );
    assert_annotations(&annotations_with(consumer), json);
}

#[test]
fn a_paused_cron_schedule_with_missed_runs() {
    let timing =
        Timing::cron("0 * * * *", "UTC", &ZoneRules::default()).expect("a valid expression");
    let mut schedule = schedule_with(timing, MissedRunPolicy::Skip);
    schedule.paused = true;
    schedule.last = Some(LastRun {
        due: 0,
        at: 1,
        sent: false,
        missed: 2,
        totals: None,
    });
    let json = concat!(
        r#"{"timing":{"cron":"0 * * * *","zone":"UTC"},"queue":"default","#,
        r#""message":{"body":"aGk/Pz8=","priority":7},"missed":"skip","paused":true,"next":3600,"#,
        r#""last":{"due":0,"at":1,"sent":false,"missed":2}}"#,
    );
    assert_schedule(&schedule, json);
}

#[test]
fn a_one_time_schedule_before_and_after_its_run() {
    let mut schedule = schedule_with(Timing::At { at: 60 }, MissedRunPolicy::Once);
    let json = concat!(
        r#"{"timing":{"at":60},"queue":"default","message":{"body":"aGk/Pz8=","priority":7},"#,
        r#""missed":"once","next":60}"#,
    );
    assert_schedule(&schedule, json);

    schedule.next = None;
    schedule.last = Some(LastRun {
        due: 60,
        at: 61,
        sent: true,
        missed: 0,
        totals: None,
    });
    let json = concat!(
        r#"{"timing":{"at":60},"queue":"default","message":{"body":"aGk/Pz8=","priority":7},"#,
        r#""missed":"once","next":null,"last":{"due":60,"at":61,"sent":true}}"#,
    );
    assert_schedule(&schedule, json);
}

#[test]
fn fields_added_after_release_1f0abf3() {
    let mut consumer = Consumer::new(DeliveryKind::Url);
    consumer.version = 2;
    consumer.outage_grace_s = Some(60);
    let mut annotations = annotations_with(consumer);
    annotations.of_schedule = true;
    let json = r#"{"consumer":{"kind":"url","version":2,"outage_grace_s":60},"of_schedule":true}"#;
    assert_annotations(&annotations, json);

    // `LastRun` drops unknown fields, so a round trip is enough here.
    let json = r#"{"due":60,"at":61,"sent":true,"totals":{"done":3,"failed":4}}"#;
    let last: LastRun = serde_json::from_str(json).expect("JSON");
    assert_eq!(serde_json::to_string(&last).expect("JSON"), json);
}

#[test]
fn webhook_options_added_after_release_1f0abf3() {
    let mut consumer = Consumer::new(DeliveryKind::Url);
    let given = [("X-Key".to_owned(), "1".to_owned())].into();
    consumer.headers = Headers::parse(&given).expect("valid headers");
    consumer.id_prefix = "eu-".to_owned();
    consumer.added_concurrency = true;
    let json = r#"{"consumer":{"kind":"url","headers":{"x-key":"1"},"id_prefix":"eu-","added_concurrency":true}}"#;
    assert_annotations(&annotations_with(consumer), json);
}

#[test]
fn a_pending_url_added_after_release_1f0abf3() {
    let mut schedule = schedule_with(Timing::At { at: 60 }, MissedRunPolicy::Once);
    schedule.pending_url = Some("https://hooks.example/in".to_owned());
    let json = concat!(
        r#"{"timing":{"at":60},"queue":"default","message":{"body":"aGk/Pz8=","priority":7},"#,
        r#""missed":"once","next":60,"pending_url":"https://hooks.example/in"}"#,
    );
    assert_schedule(&schedule, json);
}

#[test]
fn a_position_added_after_release_01071ffd() {
    let timing = Timing::cron("0 10 * * *", "Asia/Tokyo", &ZoneRules::default());
    let schedule = schedule_with(timing.expect("a valid expression"), MissedRunPolicy::Once);
    let json = concat!(
        r#"{"timing":{"cron":"0 10 * * *","zone":"Asia/Tokyo"},"queue":"default","#,
        r#""message":{"body":"aGk/Pz8=","priority":7},"missed":"once","next":3600,"#,
        r#""position":{"at":1,"offset":32400,"next":3600}}"#,
    );
    assert_schedule(&schedule, json);
}
