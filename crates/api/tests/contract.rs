//! Checks that the route table, the encodings, the manual and the dashboard agree.

use std::collections::BTreeSet;

use serde_json::json;
use trellis_api::{
    Code, Operation, Precondition, Request,
    fields::parse_json,
    routes::{self, OperationId, PatchQueue, ROUTES, openapi},
    settings::{ChangedPerKey, ChangedSettings, setting_names, settings_json, validate_settings},
};
use trellis_queue::managed::Policy;
use trellis_types::TubeName;

#[test]
fn the_openapi_document_has_every_route() {
    let documented = openapi();
    let paths = documented["paths"].as_object().expect("paths");
    let documented: BTreeSet<(String, String)> = paths
        .iter()
        .flat_map(|(path, methods)| {
            let methods = methods.as_object().expect("methods").keys();
            methods.map(|method| (method.clone(), path.clone()))
        })
        .collect();
    let routes = ROUTES
        .iter()
        .map(|(_, route)| (route.method.as_str().to_lowercase(), route.path.to_owned()));
    assert_eq!(documented, routes.collect());
}

/// The `type` of each error links to its section in that document.
#[test]
fn every_error_code_is_documented() {
    let text = include_str!("../../../docs/errors/api.md");
    let document = openapi();
    let codes = document["components"]["schemas"]["Code"]["enum"]
        .as_array()
        .expect("codes");
    assert!(codes.len() > 20, "{codes:?}");
    for code in codes {
        let anchor = format!("\n### {}\n", code.as_str().expect("a text"));
        assert!(text.contains(&anchor), "{code} has no paragraph");
    }
}

#[test]
fn a_request_survives_encoding_and_keeps_null_apart_from_absent() {
    let queue = TubeName::parse(b"a/b+c;$(d)").expect("a name");
    let changes = ChangedSettings {
        max_retries: Some(None),
        ..ChangedSettings::default()
    };
    for precondition in [
        Precondition::None,
        Precondition::Exists,
        Precondition::Version(0),
        Precondition::Version(7),
    ] {
        let raw = PatchQueue::request(queue.clone(), changes.clone())
            .with_precondition(precondition)
            .encode();
        assert_eq!(raw.target, "/v1/queues/a%2Fb%2Bc%3B%24%28d%29");
        assert_eq!(raw.body, r#"{"max_retries":null}"#);
        let (id, _, params) = routes::find(&raw).expect("a route");
        assert_eq!(id, OperationId::PatchQueue);
        let decoded = Request::<PatchQueue>::decode(&raw, &params).expect("a request");
        assert_eq!(
            (&decoded.path, decoded.precondition),
            (&queue, precondition)
        );
        assert_eq!(json!(decoded.body), json!(changes));
    }
}

#[test]
fn a_blank_body_counts_as_omitted_but_other_invalid_json_is_refused() {
    let decode = |body: &'static str| {
        let queue = TubeName::parse(b"mail").expect("a name");
        let mut raw = PatchQueue::request(queue, ChangedSettings::default()).encode();
        raw.body = body.into();
        let (_, _, params) = routes::find(&raw).expect("a route");
        let decoded = Request::<PatchQueue>::decode(&raw, &params);
        decoded
            .map(|request| json!(request.body))
            .map_err(|problem| problem.code())
    };
    for blank in ["", "\t", "\x0c", " \r\n"] {
        assert_eq!(decode(blank), Ok(json!({})), "{blank:?}");
    }
    for invalid in ["\0", "\x0b", " x ", "\t{", "{} {}"] {
        assert_eq!(decode(invalid), Err(Code::Malformed), "{invalid:?}");
    }
}

#[test]
fn every_setting_can_be_changed() {
    assert_eq!(
        validate_settings(&settings_json(&Policy::default())),
        Ok(()),
        "add it to ChangedSettings"
    );
}

#[test]
fn every_integer_setting_has_the_documented_range_and_is_named_in_errors() {
    let document = openapi();
    let mut checked = 0;
    for (schema, parent) in [
        ("ChangedSettings", ""),
        ("ChangedPerKey", "per_key"),
        ("Rate", "rate"),
        ("SqsSettings", "sqs"),
    ] {
        let fields = document["components"]["schemas"][schema]["properties"].as_object();
        for (name, field) in fields.expect(schema) {
            if !field["type"].to_string().contains("integer") {
                continue;
            }
            let apply = |value: i64| {
                let mut body = json!({ name: value });
                if parent == "rate" && name != "starts" {
                    body["starts"] = 1.into();
                }
                if !parent.is_empty() {
                    body = json!({ parent: body });
                }
                parse_json::<ChangedSettings>(body.to_string().as_bytes())
                    .and_then(|changes| changes.apply(&Policy::default()))
            };
            let path = format!("{parent}.{name}");
            let [min, max] = ["minimum", "maximum"].map(|end| field[end].as_i64().expect(&path));
            assert!(apply(min).is_ok() && apply(max).is_ok(), "{path}");
            for value in [min - 1, max + 1] {
                let problem = json!(apply(value).expect_err(&path));
                assert_eq!(problem["field"], path.trim_start_matches('.'), "{problem}");
            }
            checked += 1;
        }
    }
    assert!(checked >= 18, "{checked}");
}

#[test]
fn the_manual_and_the_dashboard_have_every_setting() {
    let mut names: Vec<_> = setting_names().collect();
    names.extend(ChangedPerKey::FIELDS);
    let mut missing = Vec::new();
    for file in [
        "docs/guides/queues.md",
        "crates/http/dashboard/types.js",
        "crates/http/dashboard/pages/settings.js",
    ] {
        let text = std::fs::read_to_string(format!("{}/../../{file}", env!("CARGO_MANIFEST_DIR")))
            .expect(file);
        let words: BTreeSet<_> = text
            .split(|c: char| !c.is_alphanumeric() && c != '_')
            .collect();
        let absent = names.iter().filter(|name| !words.contains(*name));
        missing.extend(absent.map(|name| format!("{file} lacks {name}")));
    }
    assert_eq!(missing, [""; 0]);
}

#[test]
fn every_mutating_route_takes_an_idempotency_key_or_is_a_documented_exception() {
    let (keyed, exceptions) = include_str!("../../../docs/guides/queues.md")
        .split_once("do not take the idempotency key.")
        .expect("two tables");
    let document = openapi();
    for (_, route) in ROUTES.iter().filter(|(_, route)| !route.method.is_safe()) {
        let operation = &document["paths"][route.path][route.method.as_str().to_lowercase()];
        let id = format!("`{}`", operation["operationId"].as_str().expect("an ID"));
        let takes_key = operation["parameters"]
            .to_string()
            .contains("Idempotency-Key");
        assert_eq!(
            (keyed.contains(&id), exceptions.contains(&id)),
            (takes_key, !takes_key),
            "{id} in docs/guides/queues.md"
        );
    }
}

#[test]
fn the_openapi_document_has_what_generated_clients_need() {
    let document = openapi();
    assert_eq!(
        document["components"]["securitySchemes"]["bearer"]["scheme"],
        "bearer"
    );
    let parameters =
        |path: &str, method: &str| document["paths"][path][method]["parameters"].to_string();
    assert!(parameters("/v1/queues/{queue}/dead-letters", "get").contains("cursor"));
    assert!(parameters("/v1/queues/{queue}", "patch").contains("If-Match"));
    let pull = &document["paths"]["/v1/queues/{queue}/pull"]["post"]["requestBody"];
    assert!(
        pull["content"]["application/json"]["schema"]["$ref"].is_string(),
        "{pull}"
    );
    let message = &document["components"]["schemas"]["Message"];
    assert_eq!(message["properties"]["priority"]["format"], "int64");
}

#[test]
fn the_openapi_document_allows_what_the_server_accepts() {
    let document = openapi();
    let body = &document["paths"]["/v1/queues/{queue}/pause"]["post"]["requestBody"];
    assert_eq!(
        body["content"]["application/json"]["schema"]["type"],
        json!(["object", "null"])
    );
    let schemas = &document["components"]["schemas"];
    assert_eq!(schemas["Pause"].get("type"), None);
    assert_eq!(schemas["NewMessage"]["else"]["required"], json!(["body"]));
    let secret = &schemas["NewConsumer"]["properties"]["secret"];
    assert_eq!(secret["type"], json!(["string", "null"]));
    assert!(secret["pattern"].is_string(), "{secret}");
}
