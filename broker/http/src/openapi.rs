//! Generates `/openapi.json` from the route table and the API types.

use flotilla_api::http::Problem;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use super::route_table::{Operation, RouteTable};
use super::schema::simplify;

const DESCRIPTION: &str = "Any node serves requests for the whole cluster. The flotilla-epoch header of a response is the metadata \
    epoch that it reflects. If no leader is reachable, reads are served from the node's local copy with \"stale\": true.";
const PROBLEMS: &str =
    "400 malformed request, 404 not found, 409 conflict, 413 too large, 429 limit exceeded, 503 unavailable";

pub fn document(table: RouteTable) -> Value {
    // Optional fields differ between deserialization and serialization.
    let settings = || {
        SchemaSettings::draft2020_12().with(|settings| {
            settings.definitions_path = "/components/schemas".into();
            settings.meta_schema = None;
        })
    };
    let mut request_schemas = settings().for_deserialize().into_generator();
    let mut response_schemas = settings().for_serialize().into_generator();
    let mut paths = Map::new();
    for operation in table.operations {
        let (method, path) = (operation.method.as_str().to_lowercase(), operation.path);
        let described = describe(&operation, &mut request_schemas, &mut response_schemas);
        paths.entry(path).or_insert_with(|| json!({}))[method] = described;
    }
    let problem = response_schemas.subschema_for::<Problem>();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Flotilla admin API",
            "version": "1",
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
            "description": DESCRIPTION,
        },
        "paths": paths,
        "components": {
            "responses": {
                "Problem": {
                    "description": PROBLEMS,
                    "content": { (Problem::CONTENT_TYPE): { "schema": problem } },
                },
            },
            "schemas": definitions([request_schemas, response_schemas]),
        },
    })
}

fn describe(
    operation: &Operation,
    request_schemas: &mut SchemaGenerator,
    response_schemas: &mut SchemaGenerator,
) -> Value {
    let request = (operation.request_schema)(request_schemas);
    let mut content = (operation.response_schema)(response_schemas);
    content.iter_mut().for_each(tidy_content);
    let responses = operation.doc.responses.iter().map(|(status, meaning)| {
        let mut response = json!({ "description": meaning });
        if let Some(content) = &content {
            response["content"] = content.clone();
        }
        (status.to_string(), response)
    });
    let mut responses: Map<String, Value> = responses.collect();
    if operation.may_fail {
        responses.insert(
            "default".to_owned(),
            json!({ "$ref": "#/components/responses/Problem" }),
        );
    }
    let mut described = json!({
        "operationId": operation.doc.id,
        "summary": operation.doc.summary,
        "responses": responses,
    });
    if !request.parameters.is_empty() {
        described["parameters"] = request.parameters.into();
    }
    if let Some(mut body) = request.body {
        tidy_content(&mut body["content"]);
        described["requestBody"] = body;
    }
    described
}

fn tidy_content(content: &mut Value) {
    for content in content.as_object_mut().into_iter().flat_map(Map::values_mut) {
        simplify(&mut content["schema"]);
    }
}

/// Collects the named schemas that others refer to.
fn definitions(generators: [SchemaGenerator; 2]) -> Map<String, Value> {
    let mut all = Map::new();
    for generator in generators {
        for (name, schema) in generator.definitions() {
            let mut schema = schema.clone();
            simplify(&mut schema);
            let known = all.insert(name.clone(), schema);
            assert!(
                known.is_none_or(|known| known == all[name]),
                "{name} has different schemas in requests and responses"
            );
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn names(list: &Value) -> BTreeSet<&str> {
        let parameters = list.as_array().into_iter().flatten();
        let parameters = parameters.filter(|parameter| parameter["in"] == "path");
        parameters.filter_map(|parameter| parameter["name"].as_str()).collect()
    }

    #[test]
    fn path_parameters_match_the_path_template() {
        let document = crate::openapi();
        for (path, methods) in document["paths"].as_object().unwrap() {
            let in_path = path
                .split('/')
                .filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
            let in_path: BTreeSet<&str> = in_path.collect();
            for operation in methods.as_object().unwrap().values() {
                assert_eq!(names(&operation["parameters"]), in_path, "{path}");
            }
        }
    }

    /// Fields without a description, by where they are.
    fn bare_fields(schema: &Value, at: &str, bare: &mut Vec<String>) {
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            let at = format!("{at}.{name}");
            if field["description"].as_str().is_none_or(str::is_empty) {
                bare.push(at.clone());
            }
            bare_fields(field, &at, bare);
            bare_fields(&field["items"], &at, bare);
        }
    }

    #[test]
    fn every_field_has_a_description() {
        let document = crate::openapi();
        let mut bare = Vec::new();
        for (name, schema) in document["components"]["schemas"].as_object().unwrap() {
            bare_fields(schema, name, &mut bare);
        }
        for (path, methods) in document["paths"].as_object().unwrap() {
            for operation in methods.as_object().unwrap().values() {
                let body = &operation["requestBody"]["content"]["application/json"]["schema"];
                bare_fields(body, path, &mut bare);
                for response in operation["responses"].as_object().unwrap().values() {
                    bare_fields(&response["content"]["application/json"]["schema"], path, &mut bare);
                }
                let parameters = operation["parameters"].as_array().into_iter().flatten();
                let silent = parameters.filter(|parameter| parameter["description"].is_null());
                bare.extend(silent.map(|parameter| format!("{path} {}", parameter["name"])));
            }
        }
        assert!(bare.is_empty(), "{}", bare.join("\n"));
    }
}
