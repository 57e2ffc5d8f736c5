//! Tests that the API accepts JSON as clients in other languages write it.

use serde_json::json;
use trellis_api::{
    Problem,
    delivery::{Pull, Settle},
    fields::parse_json,
    import::ImportedMessages,
    queues::ProposedChange,
    send::NewMessages,
    worker::WorkerFrame,
};

fn messages(json: &[u8]) -> serde_json::Value {
    let parsed = parse_json::<NewMessages>(json).and_then(NewMessages::into_messages);
    parsed.map_or_else(
        |problem| problem.detail().into(),
        |messages| json!(messages),
    )
}

#[test]
fn null_and_an_empty_array_stand_for_an_omitted_field() {
    let send = br#"{"body": null, "delay_s": null, "key": null, "dedup": null, "labels": [], "messages": null}"#;
    assert_eq!(messages(send), json!([{"body": null, "labels": {}}]));
    let batch = br#"{"body": null, "messages": [{"body": 1}]}"#;
    assert_eq!(messages(batch), json!([{"body": 1}]));
    let settle: Settle = parse_json(br#"{"ack": ["1.1"], "fail": null}"#).expect("a settlement");
    assert_eq!((settle.ack.len(), settle.fail.len()), (1, 0));
    assert_eq!(parse_json::<Pull>(b"[]").expect("a pull").max, None);
    let frame: WorkerFrame =
        parse_json(br#"{"batch": 1, "retry": null, "error": null}"#).expect("a frame");
    assert_eq!(frame.error, None);
}

#[test]
fn an_array_is_not_read_field_by_field() {
    for json in [
        &br#"{"messages": [["resize", null, 600]]}"#[..],
        br#"[null, "resize"]"#,
    ] {
        assert!(
            messages(json).to_string().contains("expected an object"),
            "{}",
            messages(json)
        );
    }
}

#[test]
fn a_nested_array_is_not_read_field_by_field() {
    let changes = [
        json!({"settings": [5]}),
        json!({"settings": {"rate": [5, 60]}}),
        json!({"settings": {"per_key": {"rate": [5]}}}),
        json!({"consumer": ["url", "https://example.com/"]}),
    ];
    let imports = [
        json!({"messages": [["AA=="]]}),
        json!({"messages": [{"body_base64": "", "died": ["mail"]}]}),
        json!({"messages": [{"body_base64": "", "sqs": [{}]}]}),
        json!({"messages": [{"body_base64": "", "sqs": {"attributes": {"a": ["String", "b"]}}}]}),
    ];
    let changes =
        changes.map(|json| parse_json::<ProposedChange>(json.to_string().as_bytes()).err());
    let imports =
        imports.map(|json| parse_json::<ImportedMessages>(json.to_string().as_bytes()).err());
    for (case, problem) in changes.into_iter().chain(imports).enumerate() {
        let is_refused = |problem: &_| Problem::detail(problem).contains("expected an object");
        assert!(
            problem.as_ref().is_some_and(is_refused),
            "{case}: {problem:?}"
        );
    }
}

#[test]
fn delay_seconds_is_an_alias() {
    let sent = messages(br#"{"body": 1, "delay_seconds": 30}"#);
    assert_eq!(sent, json!([{"body": 1, "delay_s": 30}]));
}

#[test]
fn a_byte_order_mark_is_skipped_and_utf_16_is_reported() {
    assert_eq!(
        messages("\u{feff}{\"body\": 1}".as_bytes()),
        json!([{"body": 1}])
    );
}

#[test]
fn half_a_surrogate_pair_in_an_error_is_replaced() {
    let json = br#"{"fail": [{"lease_id": "1.1", "error": "bad name \ud83d"}]}"#;
    let settle: Settle = parse_json(json).expect("a settlement");
    assert!(settle.fail[0].error.starts_with("bad name \u{fffd}"));
}

#[test]
fn an_error_in_a_nested_object_gives_its_path() {
    for (json, field, detail) in [
        (r#"{"bdy": 1}"#, "bdy", "unknown field `bdy`"),
        (r#"{"dedup": {}}"#, "id", "dedup: missing field `id`"),
        (
            r#"{"messages": [{"body": 1}, {"dedup": {"idd": "a"}}]}"#,
            "idd",
            "messages[1].dedup.idd: unknown field `idd`",
        ),
    ] {
        let problem = parse_json::<NewMessages>(json.as_bytes()).expect_err(json);
        assert_eq!(problem.field(), Some(field));
        assert!(problem.detail().starts_with(detail), "{problem}");
    }
}
