//! Generates the HTTP API reference from the OpenAPI document.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_http::openapi as document;
use serde_json::{Map, Value};

use super::cell;

const METHODS: [&str; 4] = ["get", "put", "post", "delete"];
/// The location of request fields in a table that has no location column.
const REQUEST_FIELD: &str = "request";

/// Returns the entries sorted by name. A map's own order depends on which parser features other crates enable.
fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    let entries: BTreeMap<_, _> = value.as_object().into_iter().flat_map(Map::iter).collect();
    entries.into_iter()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value[key].as_str().unwrap_or_default()
}

/// Returns a table of all operations, followed by a section for each.
pub fn operations() -> String {
    let document = document();
    let (mut list, mut sections) = ("| Operation | Description |\n|---|---|\n".to_owned(), String::new());
    for (path, operations) in entries(&document["paths"]) {
        for method in METHODS {
            let operation = &operations[method];
            if operation.is_null() {
                continue;
            }
            let title = format!("{} {path}", method.to_uppercase());
            let summary = text(operation, "summary");
            let anchor = super::links::anchor(&format!("`{title}`"));
            list += &format!("| [`{title}`](#{anchor}) | {} |\n", cell(summary));
            sections += &format!("### `{title}`\n\n{summary}.\n\n");
            sections += &section(operation);
        }
    }
    format!("{list}\n{sections}")
}

fn section(operation: &Value) -> String {
    let mut rows = String::new();
    for parameter in items(&operation["parameters"]) {
        let location = if text(parameter, "in") == "path" {
            "path"
        } else {
            "query"
        };
        let required = parameter["required"] == true;
        rows += &row(
            location,
            text(parameter, "name"),
            &parameter["schema"],
            parameter,
            required,
        );
    }
    let body = &operation["requestBody"]["content"]["application/json"]["schema"];
    if body["$ref"].is_string() {
        rows += &format!("| body | | {} | |\n", kind(body));
    } else {
        rows += &fields("body", "", body);
    }
    if !rows.is_empty() {
        rows = format!("| In | Name | Type | Description |\n|---|---|---|---|\n{rows}\n");
    }
    let responses = entries(&operation["responses"]).filter(|(status, _)| *status != "default");
    let responses: Vec<String> = responses
        .map(|(status, response)| describe_response(status, response))
        .collect();
    format!("{rows}Responses: {}.\n\n", responses.join("; "))
}

fn describe_response(status: &str, response: &Value) -> String {
    let what = text(response, "description");
    let schema = entries(&response["content"])
        .next()
        .map_or(&Value::Null, |(_, content)| &content["schema"]);
    let listed = &schema["properties"]["items"];
    let kind = match () {
        () if schema["$ref"].is_string() => format!(": {}", kind(schema)),
        () if !listed.is_null() => format!(": `items`, {}", kind(listed)),
        () if entries(&schema["properties"]).next().is_some() => {
            let names = entries(&schema["properties"]).map(|(name, field)| format!("`{name}` ({})", kind(field)));
            format!(": {}", names.collect::<Vec<_>>().join(", "))
        }
        () => String::new(),
    };
    format!("{status}, {what}{kind}")
}

/// Returns a section for each named type.
pub fn types() -> String {
    let document = document();
    let operations = entries(&document["paths"]).flat_map(|(_, operations)| entries(operations));
    let bodies = operations.map(|(_, operation)| &operation["requestBody"]["content"]["application/json"]["schema"]);
    let request_types: BTreeSet<String> = bodies.map(kind).collect();
    let mut sections = String::new();
    for (name, schema) in entries(&document["components"]["schemas"]) {
        sections += &format!("### {name}\n\n");
        sections += &format!("{}\n\n", text(schema, "description"));
        let is_request = request_types.contains(&link(name));
        let rows = fields(if is_request { REQUEST_FIELD } else { "" }, "", schema);
        sections += &format!("| Field | Type | Description |\n|---|---|---|\n{rows}\n");
    }
    sections
}

/// Returns a row for each field of an object, including nested fields.
fn fields(location: &str, prefix: &str, schema: &Value) -> String {
    let required: Vec<&Value> = items(&schema["required"]).collect();
    let mut rows = String::new();
    for (name, field) in entries(&schema["properties"]) {
        let needed = !location.is_empty() && required.iter().any(|required| *required == name);
        let name = format!("{prefix}{name}");
        rows += &row(location, &name, field, field, needed);
        rows += &fields(location, &format!("{name}."), field);
        rows += &fields(location, &format!("{name}[]."), &field["items"]);
    }
    rows
}

fn row(location: &str, name: &str, schema: &Value, described: &Value, required: bool) -> String {
    let mut kind = kind(schema);
    if required && location != "path" {
        kind += ", required";
    }
    let location = match location {
        "" | REQUEST_FIELD => String::new(),
        location => format!("{location} | "),
    };
    format!(
        "| {location}`{name}` | {kind} | {} |\n",
        cell(text(described, "description"))
    )
}

fn link(name: &str) -> String {
    format!("[{name}](#{})", name.to_lowercase())
}

fn kind(schema: &Value) -> String {
    if let Some(name) = schema["$ref"].as_str().and_then(|path| path.rsplit('/').next()) {
        return link(name);
    }
    if schema["enum"].is_array() {
        let values = items(&schema["enum"]).map(|value| format!("`{value}`"));
        return values.collect::<Vec<_>>().join(" or ");
    }
    if schema["oneOf"].is_array() {
        return items(&schema["oneOf"]).map(kind).collect::<Vec<_>>().join(" or ");
    }
    match &schema["type"] {
        Value::String(name) if name == "array" => format!("list of {}", kind(&schema["items"])),
        Value::String(name) if name == "object" && schema["additionalProperties"].is_object() => {
            format!("map of {}", kind(&schema["additionalProperties"]))
        }
        Value::String(name) => name.clone(),
        names => items(names).filter_map(Value::as_str).collect::<Vec<_>>().join(" or "),
    }
}
