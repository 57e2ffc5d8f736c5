//! The HTTP API reference, from the OpenAPI document and the permissions in the route table.

use serde_json::Value;
use trellis_api::{
    Route, Scope,
    routes::{ROUTES, openapi},
};

use super::{link, one_line, sentence, table};

const INTRODUCTION: &str = "# HTTP API reference

Every node serves the API on `api_listen` (by default `127.0.0.1:11303`), and its OpenAPI document at `/v1/openapi.json`. Bodies are
JSON. If `api_auth` requires a token, send it as `Authorization: Bearer TOKEN`. A failed request returns a
[Problem](#problem) with one of the [error codes](../errors/api.md).

";

pub(super) fn page() -> String {
    let document = openapi();
    let (mut index, mut sections) = (Vec::new(), String::new());
    for (_, route) in ROUTES {
        let operation = &document["paths"][route.path][route.method.as_str().to_lowercase()];
        let summary = text(&operation["summary"]);
        index.push([
            link(summary, summary),
            format!("`{} {}`", route.method, route.path),
        ]);
        sections += &operation_section(route, operation);
    }
    let schemas = document["components"]["schemas"].as_object();
    let schemas: String = schemas
        .expect("schemas")
        .iter()
        .map(|(name, schema)| schema_section(name, schema))
        .collect();
    let index = table(["Operation", "Request"], &index);
    format!("{INTRODUCTION}{index}## Operations\n\n{sections}## Schemas\n\n{schemas}")
}

fn operation_section(route: &Route, operation: &Value) -> String {
    let mut section = format!(
        "### {}\n\n`{} {}`\n\n{}",
        text(&operation["summary"]),
        route.method,
        route.path,
        paragraph(operation)
    );
    let scope = match route.scope {
        Scope::Queue => "the queue",
        Scope::AnyQueue => "at least one queue",
        Scope::AllQueues => "all queues",
    };
    let access = format!("{:?}", route.access).to_lowercase();
    section += &format!("- Permission: `{access}` on {scope}\n");
    let body = &operation["requestBody"];
    if let Some(schema) = body.pointer("/content/application~1json/schema") {
        let optional = if body["required"] == true {
            ""
        } else {
            " (optional)"
        };
        section += &format!("- Body{optional}: {}\n", type_of(schema));
    }
    let response = &operation["responses"][route.status.to_string()];
    let result = match response.pointer("/content/application~1json/schema") {
        Some(schema) => type_of(schema),
        None => text(&response["description"]).to_owned(),
    };
    section += &format!("- Response {}: {result}\n\n", route.status);
    let parameters: Vec<_> = items(&operation["parameters"])
        .map(|parameter| {
            [
                name(text(&parameter["name"]), parameter["required"] == true),
                text(&parameter["in"]).to_owned(),
                type_of(&parameter["schema"]),
                description(parameter),
            ]
        })
        .collect();
    section + &table(["Parameter", "In", "Type", "Description"], &parameters)
}

fn schema_section(title: &str, schema: &Value) -> String {
    format!("### {title}\n\n{}{}", paragraph(schema), fields(schema))
}

fn fields(schema: &Value) -> String {
    // utoipa describes a struct with a flattened field as `allOf`.
    if let Some(parts) = schema["allOf"].as_array() {
        let describe = |part: &Value| match part.get("$ref") {
            Some(_) => format!("Includes the fields of {}.\n\n", type_of(part)),
            None => fields(part),
        };
        return parts.iter().map(describe).collect();
    }
    let Some(properties) = schema["properties"].as_object() else {
        return format!("Type: {}\n\n", type_of(schema));
    };
    let rows: Vec<_> = properties
        .iter()
        .map(|(field, property)| {
            let is_required = items(&schema["required"]).any(|required| required == field);
            [
                name(field, is_required),
                type_of(property),
                description(property),
            ]
        })
        .collect();
    table(["Field", "Type", "Description"], &rows)
}

fn type_of(schema: &Value) -> String {
    let either = |types: Vec<String>| types.join(" or ");
    if let Some(target) = text(&schema["$ref"]).strip_prefix("#/components/schemas/") {
        return link(target, target);
    }
    if schema["oneOf"].is_array() {
        let mut types: Vec<String> = items(&schema["oneOf"]).map(type_of).collect();
        types.sort_by_key(|name| name == "null");
        return either(types);
    }
    if schema["enum"].is_array() {
        let values = items(&schema["enum"]).map(|value| format!("`{}`", text(value)));
        return values.collect::<Vec<_>>().join(", ");
    }
    assert!(
        schema.get("allOf").or(schema.get("anyOf")).is_none(),
        "the reference cannot describe {schema}"
    );
    let describe = |kind: &Value| match (text(kind), &schema["additionalProperties"]) {
        ("array", _) => format!("array of {}", type_of(&schema["items"])),
        ("object", values @ Value::Object(_)) => format!("map of {}", type_of(values)),
        ("integer", _) => format!("integer{}", range(schema, "minimum", "maximum", "")),
        ("string", _) => format!(
            "string{}",
            range(schema, "minLength", "maxLength", "length ")
        ),
        ("", _) => "any JSON".to_owned(),
        (other, _) => other.to_owned(),
    };
    match &schema["type"] {
        Value::Array(kinds) => either(kinds.iter().map(describe).collect()),
        kind => describe(kind),
    }
}

fn range(schema: &Value, min: &str, max: &str, label: &str) -> String {
    match (schema[min].as_f64(), schema[max].as_f64()) {
        (Some(min), Some(max)) => format!(" ({label}{min} to {max})"),
        (None, Some(max)) => format!(" ({label}up to {max})"),
        (Some(min), None) if min > 0.0 => format!(" ({label}at least {min})"),
        _ => String::new(),
    }
}

/// utoipa puts the description of an optional reference inside its `oneOf`.
fn description(value: &Value) -> String {
    let mut candidates = [value].into_iter().chain(items(&value["oneOf"]));
    let found = candidates.find_map(|candidate| candidate["description"].as_str());
    sentence(&one_line(found.unwrap_or_default()))
}

fn paragraph(value: &Value) -> String {
    match description(value) {
        description if description.is_empty() => description,
        description => description + "\n\n",
    }
}

fn name(name: &str, is_required: bool) -> String {
    if is_required {
        format!("`{name}` (required)")
    } else {
        format!("`{name}`")
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
