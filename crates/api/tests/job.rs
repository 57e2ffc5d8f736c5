//! Tests of the names and arguments of jobs. `bodies.json` has bodies from Laravel 13 and Symfony
//! 7.4.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use proptest::{collection::vec, prelude::*, sample::select};
use serde_json::{Value, json};
use trellis_api::{
    job::{
        DECODED_BYTES_MAX, NAME_BYTES_MAX, SUMMARY_BYTES_MAX, arguments_of, arguments_summary_of,
        close_prefix, framework_id_of, is_name_for, is_past_deadline, name_of,
    },
    search::Filter,
};

fn samples() -> BTreeMap<String, String> {
    serde_json::from_str(include_str!("bodies.json")).expect("JSON")
}

fn arguments(body: &[u8]) -> Value {
    let json = arguments_of(body).map(|json| serde_json::from_str(json.get()));
    json.transpose().expect("JSON").unwrap_or_default()
}

#[test]
fn real_bodies_have_a_name_and_arguments() {
    for (kind, body) in samples() {
        let payload: Value = serde_json::from_str(&body).expect("JSON");
        let name = payload["displayName"]
            .as_str()
            .unwrap_or(r"App\Message\Step");
        assert_eq!(name_of(body.as_bytes()).as_deref(), Some(name), "{kind}");
        let is_decoded = arguments(body.as_bytes()).is_object();
        assert_eq!(is_decoded, kind != "laravel/encrypted", "{kind}");
    }
}

#[test]
fn a_summary_has_only_the_applications_arguments() {
    let summary = |body: &str| arguments_summary_of(body.as_bytes()).expect("a summary");
    let samples = samples();
    assert_eq!(
        summary(&samples["laravel/plain"]),
        r#"name: "a", seconds: 0.0, fails: false"#
    );
    assert_eq!(summary(&samples["laravel/listener"]), "data: [{order: 7}]");
    assert!(!summary(&samples["laravel/mailable"]).contains("chainQueue"));
    let model = json!({"__class": r"Illuminate\Contracts\Database\ModelIdentifier", "class": r"App\Order", "id": 7});
    let job = json!({"class": "A", "args": [model, {"queue": null}, "a\nb"]});
    assert_eq!(
        summary(&job.to_string()),
        r#"Order#7, {queue: null}, "a b""#
    );
    let long = summary(&json!({"class": "A", "args": ["ä".repeat(500)]}).to_string());
    assert!(long.len() <= SUMMARY_BYTES_MAX && long.ends_with('…'));
}

#[test]
fn a_php_class_matches_without_its_namespace() {
    for typed in [r"App\Jobs\Pay", r"Jobs\Pay", "Pay", "AppJobsPay"] {
        assert!(is_name_for(typed, r"App\Jobs\Pay"), "{typed}");
    }
    assert!(!is_name_for("Pay", r"App\PrePay") && !is_name_for("paid", "order.paid"));
}

#[test]
fn other_formats_are_recognized() {
    let celery = json!({"body": STANDARD.encode("[[7],{}]"), "headers": {"task": "mail.send"}});
    let active_job = r#"{"class":"Wrapper","args":[{"job_class":"MailJob","arguments":[7]}]}"#;
    // A stamp has a property `message` too, and the envelope is not UTF-8.
    let envelope = b"O:1:\\\"S\\\":1:{s:7:\\\"message\\\";i:1;}s:1:\\\"\\0Envelope\\0message\\\";O:1:\\\"M\\\":1:{s:1:\\\"a\\\";s:1:\\\"\xff\\\";}}";
    let symfony = json!({"body": STANDARD.encode(envelope), "headers": []}).to_string();
    for (body, name, expected) in [
        (
            &*STANDARD.encode(celery.to_string()),
            Some("mail.send"),
            json!([[7], {}]),
        ),
        (active_job, Some("MailJob"), json!([7])),
        (
            &symfony,
            Some("M"),
            json!({"__class": "M", "a": "\u{fffd}"}),
        ),
        (
            r#"{"class":"Mail","args":[1,2]}"#,
            Some("Mail"),
            json!([1, 2]),
        ),
        (
            "O:5:\"a\\Job\":1:{s:5:\"\0*\0id\";i:7;}",
            Some(r"a\Job"),
            json!({"__class": r"a\Job", "id": 7}),
        ),
        (
            r#" {"type":"<b>\u001b[2J\u202e"} "#,
            Some("<b>?[2J?"),
            Value::Null,
        ),
        (r#"{"type":7,"name":"Ann"}"#, None, Value::Null),
        ("hello", None, Value::Null),
    ] {
        assert_eq!(name_of(body.as_bytes()).as_deref(), name, "{body}");
        assert_eq!(arguments(body.as_bytes()), expected, "{body}");
    }
}

#[test]
fn size_and_depth_are_bounded() {
    let deep = format!(r#"O:1:"A":1:{{i:0;{}"#, "a:1:{i:0;".repeat(20_000));
    let huge = br#"O:1:"A":999999999999:{i:0;s:999999999999:""#;
    for body in [deep.as_bytes(), huge] {
        assert_eq!(
            (name_of(body).as_deref(), arguments(body)),
            (Some("A"), Value::Null)
        );
    }
    let name_length = |bytes| {
        name_of(
            json!({"task": "ä".repeat(bytes / 2)})
                .to_string()
                .as_bytes(),
        )
        .map(|name| name.len())
    };
    assert_eq!(name_length(1_000), Some(NAME_BYTES_MAX));
    assert_eq!(name_length(DECODED_BYTES_MAX), Some(NAME_BYTES_MAX));
}

#[test]
fn a_large_job_has_its_name_and_id_in_every_format() {
    let long = "ä\"\0".repeat(DECODED_BYTES_MAX / 2);
    let text = json!(long);
    let php = format!(r#"O:1:"A":1:{{s:1:"v";{}}}"#, serialize(&text));
    let envelope = format!("Envelope\\0message\\\";{php}");
    let celery = format!(r#"{{"body":{text},"headers":{{"task":"A","id":"7"}}}}"#);
    let with_id = [
        json!({"uuid": "7", "displayName": "A", "data": {"command": php}}).to_string(),
        format!(r#"{{"args":[{text}],"class":"A","jid":"7"}}"#),
        json!({"args": [{"job_class": "A", "job_id": "7", "arguments": [text]}]}).to_string(),
        STANDARD.encode(&celery),
        celery,
    ];
    let without_id = [
        json!({"body": text, "headers": {"type": "A"}}).to_string(),
        json!({"body": envelope}).to_string(),
        json!({"body": STANDARD.encode(&envelope)}).to_string(),
        php,
    ];
    for (index, body) in with_id.iter().chain(&without_id).enumerate() {
        let body = body.as_bytes();
        let id = (index < with_id.len()).then_some("7");
        assert_eq!(name_of(body).as_deref(), Some("A"), "{index}");
        assert_eq!(framework_id_of(body).as_deref(), id, "{index}");
        assert_eq!(arguments_summary_of(body), None, "{index}");
    }
}

#[test]
fn a_deadline_passes_as_in_laravel() {
    for (deadline, has_passed) in [
        ("99", true),
        ("99.5", true),
        ("\"99\"", true),
        ("100", false),
        ("0", false),
        ("null", false),
    ] {
        let body = format!(r#"{{"displayName":"A","retryUntil":{deadline}}}"#);
        assert_eq!(
            is_past_deadline(body.as_bytes(), 100_999),
            has_passed,
            "{body}"
        );
    }
    assert!(!is_past_deadline(br#"{"retryUntil":99}"#, 100_999));
}

#[test]
fn a_search_finds_what_lists_show() {
    let filter = |text: &str| Filter {
        text: Some(text.to_owned()),
        ..Filter::default()
    };
    for body in samples().values().map(String::as_bytes) {
        for shown in name_of(body).into_iter().chain(arguments_summary_of(body)) {
            // A summary may be cut within a word or a number.
            let whole = shown
                .trim_end_matches('…')
                .trim_end_matches(char::is_alphanumeric);
            assert!(filter(whole).matches_body(body), "{shown}");
        }
    }
    let class = r"Illuminate\Contracts\Database\ModelIdentifier";
    let user = json!({"__class": class, "class": r"App\User", "id": 31});
    let command = serialize(&json!({"note": "x".repeat(SUMMARY_BYTES_MAX), "user": user}));
    let body = json!({"displayName": "A", "data": {"command": command}}).to_string();
    assert!(filter("user: User#31").matches_body(body.as_bytes()));
    assert!(!filter("User#3").matches_body(body.as_bytes()));
    assert!(!filter("User#31").matches_body_exactly(body.as_bytes()));
}

/// PHP's `serialize`, for JSON values.
fn serialize(value: &Value) -> String {
    let array = |items: Vec<String>| format!("a:{}:{{{}}}", items.len(), items.concat());
    match value {
        Value::Null => "N;".to_owned(),
        Value::Bool(value) => format!("b:{};", u8::from(*value)),
        Value::Number(number) => format!("i:{number};"),
        Value::String(text) => format!("s:{}:\"{text}\";", text.len()),
        Value::Array(items) => {
            let item = |(index, item)| format!("i:{index};{}", serialize(item));
            array(items.iter().enumerate().map(item).collect())
        }
        Value::Object(fields) => {
            let field = |(key, value)| serialize(&json!(key)) + &serialize(value);
            array(fields.iter().map(field).collect())
        }
    }
}

fn any_value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        "[\"\\\\;:{}\0aä]{0,8}".prop_map(Value::from),
    ];
    leaf.prop_recursive(6, 40, 4, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(Value::from),
            vec(("[a-z\0\"]{1,3}", inner), 1..4).prop_map(Value::from_iter),
        ]
    })
}

proptest! {
    #[test]
    fn a_serialized_value_is_decoded_exactly(value in any_value()) {
        let command = format!(r#"O:1:"A":1:{{s:1:"v";{}}}"#, serialize(&value));
        let body = json!({"displayName": "A", "data": {"command": command}}).to_string();
        prop_assert_eq!(arguments(body.as_bytes()), json!({"__class": "A", "v": value}));
    }

    #[test]
    fn a_damaged_body_yields_bounded_text_or_nothing(
        body in select(samples().into_values().collect::<Vec<_>>()),
        changes in vec((any::<usize>(), select(b"0129:;{}\"\\aOsidbNCEr\0\xff".to_vec())), 0..4),
    ) {
        let mut body = body.into_bytes();
        for (index, byte) in changes {
            let index = index % body.len();
            body[index] = byte;
        }
        let summary = arguments_summary_of(&body).unwrap_or_default();
        prop_assert!(summary.len() <= SUMMARY_BYTES_MAX && !summary.contains(char::is_control));
        let name = name_of(&body).unwrap_or_default();
        prop_assert!(name.len() <= NAME_BYTES_MAX && !name.contains(char::is_control));
        prop_assert!(arguments_of(&body).is_none_or(|json| json.get().len() <= 6 * body.len()));
    }
}

#[test]
fn a_prefix_has_the_whole_id_or_none_wherever_it_is_cut() {
    let text = r#"é\"},\\\ud83d\ude00"#.repeat(120);
    let body = format!(r#"{{"displayName":"A","uuid":"1234","data":[{{}},1.5,"{text}"]}}"#);
    let id_end = body.find("\"data").expect("a field");
    for end in 0..=body.len() {
        let id = framework_id_of(&close_prefix(&body.as_bytes()[..end]));
        assert_eq!(id.as_deref(), (end >= id_end).then_some("1234"), "{end}");
    }
    let php = format!(r#"O:1:"A":1:{{s:1:"v";s:4000:"{}";}}"#, "x".repeat(4_000));
    let symfony = json!({"body": format!("Envelope\\0message\\\";{php}")}).to_string();
    for body in [STANDARD.encode(&body), symfony, php] {
        let name = name_of(&close_prefix(&body.as_bytes()[..3_001]));
        assert_eq!(name.as_deref(), Some("A"), "{body}");
    }
}

#[test]
fn a_summary_hides_the_encoding_of_closures_and_encrypted_jobs() {
    let summary = |body: &str| arguments_summary_of(body.as_bytes()).expect("a summary");
    assert_eq!(summary(&samples()["laravel/encrypted"]), "(encrypted)");
    assert_eq!(summary(&samples()["laravel/closure"]), "");
    let native = json!({"use": {"order": 7}, "function": "fn () => $order"});
    let signed = json!({"serializable": serialize(&native), "hash": "x"});
    for serializer in [native, signed] {
        let class = r"Illuminate\Queue\CallQueuedClosure";
        let job = json!({"__class": class, "closure": {"serializable": serializer}});
        let body = json!({"displayName": "Closure", "data": {"command": serialize(&job)}});
        assert_eq!(summary(&body.to_string()), "order: 7");
    }
}
