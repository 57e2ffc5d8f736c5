//! Tests of keys, labels and deduplication IDs from the body.

use proptest::prelude::*;
use serde_json::Value;
use trellis_queue::managed::{
    BodyRule, DedupMode, DedupRule,
    JsonDialect::{Common, Strict},
    Pointer, find_values, hash,
};

use super::*;
use crate::fixture::put;

fn pointers(texts: &[&str]) -> Vec<Pointer> {
    texts
        .iter()
        .map(|text| Pointer::parse(text).unwrap())
        .collect()
}

fn rule(key: &[&str], id: &[&str]) -> BodyRule {
    BodyRule {
        key: pointers(key),
        labels: vec![("job".to_owned(), Pointer::parse("/job").unwrap())],
        dedup: (!id.is_empty()).then(|| DedupRule {
            id: pointers(id),
            mode: DedupMode::Latest,
            max_wait: None,
        }),
    }
}

fn policy(rule: BodyRule) -> Policy {
    Policy {
        from_body: Some(rule.into()),
        ..two_retries()
    }
}

#[test]
fn a_key_is_the_text_of_a_scalar_in_a_valid_prefix() {
    let deep = |levels| {
        format!(
            r#"{{"b": {}{}, "a": 1}}"#,
            "[".repeat(levels),
            "]".repeat(levels)
        )
    };
    let cut = format!(r#"{{"b": "{}", "a": 1234}}"#, "x".repeat(128 * 1_024 - 17));
    for (body, key) in [
        (r#"{"b": {"a": "decoy"}, "a": 7}"#, Some("7")),
        (r#"{"a": "7"}"#, Some("7")),
        (r#"{"a": 7.0e+1}"#, Some("7.0e+1")),
        (r#"{"a": false, "a": true}"#, Some("false")),
        (r#" {"\u0061" : "\ud83d\ude00\/é\n"} "#, Some("😀/é\n")),
        (r#"{"a": "x", no longer JSON"#, Some("x")),
        (&deep(63), Some("1")),
        (&deep(64), None),
        (&cut, None),
        (r#"{"a": null, "a": 1}"#, None),
        (r#"{"a": ""}"#, None),
        (r#"{"a": [1]}"#, None),
        (r#"{"a": "\ud83d"}"#, None),
        (r#"{"a": 01}"#, None),
        (r#"{"a": 12"#, None),
        (r#"{"b": [1,], "a": 1}"#, None),
        (r#"{"b": 1 "a": 1}"#, None),
        ("a:1:{s:1:\"a\";i:1;}", None),
    ] {
        let found = rule(&["/a"], &[]).read(body.as_bytes(), Strict).key;
        assert_eq!(found.as_deref(), key, "{:.80}", body);
    }
}

#[test]
fn long_keys_and_combined_ids_stay_distinct() {
    let read = |first: &str, second: &str| {
        let body = serde_json::json!([first, second]).to_string();
        rule(&["/0", "/1"], &["/0", "/1"]).read(body.as_bytes(), Common)
    };
    assert_eq!(read("a/b", "c").key.unwrap(), "a/b/c");
    assert_ne!(read("a/b", "c").dedup, read("a", "b/c").dedup);
    let long = ["x", "y"].map(|end| read(&"é".repeat(100), end).key.unwrap());
    assert!(long[0] != long[1] && long[0].len() <= 128 && long[0].starts_with("éé"));

    let id = |pointer, body: &[u8]| rule(&[], &[pointer]).read(body, Common).dedup.unwrap().hash;
    assert_ne!(id("", b"\xff"), id("", b"\xfe"));
    assert_eq!(id("/a", br#"{"a": [ 1 ]}"#), id("", b"[ 1 ]"));
    assert_ne!(id("/a", br#"{"a": 7}"#), hash("dedup", b"7"));
    // The hash is stored, so it must never change.
    assert_eq!(
        id("/a", br#"{"a": 7}"#),
        [0xa2aa17b2f7dd18a3, 0xc50eae487e578b2e]
    );
}

#[test]
fn a_put_gets_its_attributes_and_is_never_refused_for_its_body() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", policy(rule(&["/tenant"], &[])));
    let mut insert = |body: &str| match fixture.request(client, put("mail", 5, 0, 9, body)) {
        CommandReply::Inserted(job) => fixture.message(job),
        other => panic!("{other:?}"),
    };
    let message = insert(r#"{"tenant": 7, "job": "Send"}"#);
    assert_eq!(message.key.as_deref(), Some("7"));
    assert_eq!(message.labels, [("job".to_owned(), "Send".to_owned())]);
    assert_eq!(
        (message.priority, message.timeout),
        (Priority(5), Seconds(9))
    );
    let long = insert(&format!(r#"{{"tenant": 7, "job": "{}"}}"#, "x".repeat(510)));
    assert!(long.key.is_some() && long.labels.is_empty());
    assert_eq!(insert("not JSON").key, None);
    let queue = fixture
        .machine
        .queue(&name("mail"), Timestamp(0))
        .unwrap()
        .managed
        .unwrap();
    assert_eq!((queue.unmatched, queue.keyless_streak), (2, 1));
}

#[test]
fn the_values_of_a_sender_or_an_import_take_precedence() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", policy(rule(&["/tenant"], &[])));
    let body = message(r#"{"tenant": 7, "job": "Send"}"#);
    let labels = vec![("job".to_owned(), "mine".to_owned())];
    let explicit = Message {
        key: Some("k".to_owned()),
        labels: labels.clone(),
        ..body.clone()
    };
    let job = fixture.send_message(client, "mail", explicit);
    assert_eq!(
        (
            fixture.message(job).key.unwrap().as_str(),
            fixture.message(job).labels
        ),
        ("k", labels)
    );
    let imported = Message {
        imported: Some(Box::default()),
        ..body
    };
    let job = fixture.send_message(client, "mail", imported);
    assert_eq!(fixture.message(job).key, None);
}

#[test]
fn a_copy_of_an_older_message_replaces_nothing() {
    let (mut fixture, client) = setup();
    fixture.configure_queue(client, "mail", policy(rule(&[], &[""])));
    let pending = fixture.send_message(client, "mail", message("same"));
    let resent = fixture.send_message(
        client,
        "mail",
        Message {
            is_copy: true,
            ..message("same")
        },
    );
    fixture.request(client, put("mail", 5, u32::MAX, 9, "same"));
    assert_eq!(fixture.drain(client, "mail"), [pending, resent]);
}

#[test]
fn a_rule_has_no_effect_below_level_5() {
    let (mut fixture, client) = setup_at_level(4);
    fixture.configure_queue(client, "mail", policy(rule(&["/0"], &[])));
    let job = fixture.send_message(client, "mail", message("[1]"));
    assert_eq!(fixture.message(job).key, None);
}

#[test]
fn a_key_is_found_in_what_common_encoders_write_from_level_6() {
    let after = |value: &str| format!(r#"{{"b":{value},"a":7}}"#);
    let largest = after(&format!("{:?}", "é".repeat(512 * 1_024 - 7)));
    assert_eq!(largest.len(), 1 << 20);
    for (body, key) in [
        (largest, Some("7")),
        (format!("\u{feff}{}", after("1")), Some("7")),
        (after("[NaN, Infinity, -Infinity]"), Some("7")),
        (after(&("[".repeat(512) + &"]".repeat(512))), Some("7")),
        (r#"{"a":"\ud83d"}"#.to_owned(), Some(r#""\ud83d""#)),
        (r#"{"a":NaN}"#.to_owned(), None),
        (after("NaNa"), None),
    ] {
        for (level, key) in [(5, None), (6, key)] {
            let (mut fixture, client) = setup_at_level(level);
            fixture.configure_queue(client, "mail", policy(rule(&["/a"], &[])));
            let job = fixture.send_message(client, "mail", message(&body));
            assert_eq!(fixture.message(job).key.as_deref(), key, "{body:.40}");
        }
    }
}

#[test]
fn a_key_is_not_lost_silently() {
    let (mut fixture, client) = setup();
    let unread_at = |fixture: &Fixture| {
        fixture
            .machine
            .activity(&name("mail"), Timestamp(0))
            .unwrap()
            .key_unread_at
    };
    let move_to = |tube| BulkOperation::Move(name(tube));
    fixture.configure_queue(client, "mail", policy(rule(&["/0"], &[])));
    let plain = fixture.at(1).put(client, "parked");
    let jobs = ["[]", "[7]"].map(|body| fixture.send_message(client, "mail", message(body)));
    assert_eq!(
        fixture.apply_bulk(client, "mail", &jobs, move_to("parked")),
        ManagedReply::Refused(QueueError::KeyWouldBeLost)
    );
    assert_eq!((fixture.tube("mail").ready, unread_at(&fixture)), (2, None));

    fixture.apply_bulk(client, "parked", &[plain], move_to("mail"));
    assert_eq!(unread_at(&fixture), Some(Timestamp(1_000)));
    fixture
        .at(2)
        .send_message(client, "mail", message(&(" ".repeat(1 << 20) + "[7]")));
    assert_eq!(unread_at(&fixture), Some(Timestamp(2_000)));
}

fn json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        prop::sample::select(vec!["-0.5", "1e300", "2.5E-30"])
            .prop_map(|text| text.parse().unwrap()),
        prop::collection::vec(any::<char>(), 0..4).prop_map(|text| String::from_iter(text).into()),
    ];
    leaf.prop_recursive(4, 40, 5, |inner| {
        let name = prop::sample::select(vec!["a", "0", "1", "", "a/b", "~", "é\n"])
            .prop_map(str::to_owned);
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::vec((name, inner), 0..5).prop_map(Value::from_iter),
        ]
    })
}

fn pointer() -> impl Strategy<Value = Pointer> {
    let token = prop::sample::select(vec![
        "/a", "/0", "/1", "/01", "/", "/a~1b", "/~0", "/é\n", "/-",
    ]);
    prop::collection::vec(token, 1..4).prop_map(|tokens| Pointer::parse(&tokens.concat()).unwrap())
}

proptest! {
    #[test]
    fn the_search_agrees_with_a_full_parser(
        document in json(),
        is_pretty in any::<bool>(),
        pointers in prop::collection::vec(pointer(), 1..17),
        damage in prop::collection::vec((any::<prop::sample::Index>(), prop::sample::select(&b"\"\\,:[]{}0.e-u \x01\xff"[..])), 0..3),
    ) {
        let mut body = if is_pretty { format!("{document:#}") } else { document.to_string() }.into_bytes();
        for (index, byte) in &damage {
            *index.get_mut(&mut body) = *byte;
        }
        let found = find_values(&body, &pointers.iter().collect::<Vec<_>>(), Common);
        for (pointer, text) in pointers.iter().zip(found) {
            if damage.is_empty() {
                let parsed: Value = serde_json::from_slice(&body).unwrap();
                let value = text.map(|text| serde_json::from_str::<Value>(text).unwrap());
                prop_assert_eq!(value.as_ref(), parsed.pointer(pointer.as_str()));
            } else if let Some(text) = text {
                // The parser must accept everything up to the end of the value.
                let end = text.as_ptr() as usize - body.as_ptr() as usize + text.len();
                let error = serde_json::from_slice::<serde::de::IgnoredAny>(&body[..end]).unwrap_err();
                prop_assert!(error.is_eof(), "{error}");
            }
        }
    }
}
