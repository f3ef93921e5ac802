//! Checks that the OpenAPI document is backward compatible with that of an earlier release.

use std::collections::BTreeSet;

use serde_json::Value;

/// Who fills in what a schema describes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    /// The caller: what was taken before must be taken still.
    Request,
    /// The server: what came before must come still, and be nothing else.
    Answer,
}

impl Side {
    /// What the sender goes by, then what the other side does: callers keep to the old document, the server to the new one.
    /// The same again brings the old one first.
    fn sender_first<T>(self, old: T, new: T) -> (T, T) {
        match self {
            Self::Request => (old, new),
            Self::Answer => (new, old),
        }
    }
}

/// Two documents; what is missing in the later one is noted.
struct Documents<'a> {
    old: &'a Value,
    new: &'a Value,
    missing: Vec<String>,
}

/// What callers of `old` miss in `new`, one line each.
pub fn missing(old: &Value, new: &Value) -> Vec<String> {
    let mut documents = Documents {
        old,
        new,
        missing: Vec::new(),
    };
    for (path, methods) in members(&old["paths"]) {
        for (method, operation) in members(methods) {
            documents.operation(operation, &new["paths"][path][method], &format!("{method} {path}"));
        }
    }
    documents.missing
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn texts(value: &Value) -> BTreeSet<&str> {
    items(value).chain([value]).filter_map(Value::as_str).collect()
}

/// What a reference leads to.
fn resolved<'a>(document: &'a Value, value: &'a Value) -> &'a Value {
    let target = value["$ref"].as_str().and_then(|name| name.strip_prefix('#'));
    target.map_or(value, |pointer| document.pointer(pointer).unwrap_or(&Value::Null))
}

impl Documents<'_> {
    fn note(&mut self, at: &str, what: &str) {
        self.missing.push(format!("{at}: {what}"));
    }

    fn operation(&mut self, old: &Value, new: &Value, at: &str) {
        if new.is_null() {
            return self.note(at, "is gone");
        }
        let name = |parameter: &Value| (parameter["in"].clone(), parameter["name"].clone());
        let find = |all: &Value, wanted: &Value| items(all).find(|one| name(one) == name(wanted)).cloned();
        for parameter in items(&old["parameters"]) {
            let at = format!("{at} parameter {}", parameter["name"]);
            match find(&new["parameters"], parameter) {
                Some(kept) => self.schema(Side::Request, &parameter["schema"], &kept["schema"], &at),
                None => self.note(&at, "is gone"),
            }
        }
        for parameter in items(&new["parameters"]).filter(|one| one["required"] == true) {
            if find(&old["parameters"], parameter).is_none_or(|before| before["required"] != true) {
                self.note(at, &format!("asks for parameter {}", parameter["name"]));
            }
        }
        if new["requestBody"]["required"] == true && old["requestBody"]["required"] != true {
            self.note(at, "asks for a body");
        }
        self.content(Side::Request, &old["requestBody"], &new["requestBody"], at);
        for (status, answer) in members(&old["responses"]) {
            let kept = resolved(self.new, &new["responses"][status]);
            let at = format!("{at} answer {status}");
            if kept.is_null() {
                self.note(&at, "is gone");
            } else {
                self.content(Side::Answer, resolved(self.old, answer), kept, &at);
            }
        }
    }

    fn content(&mut self, side: Side, old: &Value, new: &Value, at: &str) {
        for (kind, content) in members(&old["content"]) {
            match &new["content"][kind] {
                Value::Null => self.note(at, &format!("no {kind}")),
                kept => self.schema(side, &content["schema"], &kept["schema"], at),
            }
        }
    }

    fn schema(&mut self, side: Side, old: &Value, new: &Value, at: &str) {
        let (old, new) = (resolved(self.old, old), resolved(self.new, new));
        let (choices, kept) = (alternatives(old), alternatives(new));
        if choices.len() > 1 || kept.len() > 1 {
            // Whichever of them was or is sent, the other side knows one like it.
            let (sent, known) = side.sender_first(&choices, &kept);
            for one in sent {
                let is_known = known.iter().any(|other| {
                    let (old, new) = side.sender_first(one, other);
                    let mut tried = Documents {
                        missing: Vec::new(),
                        ..*self
                    };
                    tried.schema(side, old, new, at);
                    tried.missing.is_empty()
                });
                if !is_known {
                    self.note(at, &format!("no alternative like {one}"));
                }
            }
            return;
        }
        let (sent, known) = side.sender_first(texts(&old["type"]), texts(&new["type"]));
        if !known.is_empty() && (sent.is_empty() || !sent.is_subset(&known)) {
            self.note(at, &format!("was {}, is {}", old["type"], new["type"]));
        }
        if side == Side::Request {
            if !new["enum"].is_null() && !texts(&old["enum"]).is_subset(&texts(&new["enum"])) {
                self.note(at, &format!("took {}, takes {}", old["enum"], new["enum"]));
            }
            for (bound, is_narrower) in [
                ("minimum", (|old, new| new > old) as fn(f64, f64) -> bool),
                ("minItems", |old, new| new > old),
                ("maximum", |old, new| new < old),
                ("maxItems", |old, new| new < old),
            ] {
                let is_narrower = new[bound]
                    .as_f64()
                    .is_some_and(|new| old[bound].as_f64().is_none_or(|old| is_narrower(old, new)));
                if is_narrower {
                    self.note(at, &format!("{bound} was {}, is {}", old[bound], new[bound]));
                }
            }
        }
        let (given, relied_on) = side.sender_first(texts(&old["required"]), texts(&new["required"]));
        for name in relied_on.difference(&given) {
            self.note(at, &format!("{name} is relied on, and may be missing"));
        }
        for (name, property) in members(&old["properties"]) {
            let at = format!("{at}.{name}");
            match &new["properties"][name] {
                Value::Null => self.note(&at, "is gone"),
                kept => self.schema(side, property, kept, &at),
            }
        }
        for (part, mark) in [("items", "[]"), ("additionalProperties", ".*")] {
            if old[part].is_object() {
                self.schema(side, &old[part], &new[part], &format!("{at}{mark}"));
            }
        }
    }
}

fn alternatives(schema: &Value) -> Vec<Value> {
    match schema["oneOf"].as_array() {
        Some(all) => all.clone(),
        None => vec![schema.clone()],
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::missing;

    fn document() -> serde_json::Value {
        json!({
            "paths": { "/a/{b}": { "put": {
                "parameters": [{ "name": "b", "in": "path", "required": true, "schema": { "type": "string" } }],
                "requestBody": { "required": false, "content": { "application/json": { "schema": {
                    "type": "object", "required": ["x"],
                    "properties": { "x": { "type": ["integer", "null"], "maximum": 9 }, "y": { "enum": ["p", "q"] } },
                } } } },
                "responses": { "200": { "content": { "application/json": { "schema": { "$ref": "#/schemas/A" } } } } },
            } } },
            "schemas": { "A": { "type": "object", "required": ["k"], "properties": {
                "k": { "type": "string" },
                "l": { "oneOf": [{ "type": "array", "items": { "type": "integer" } }, { "type": "null" }] },
            } } },
        })
    }

    #[test]
    fn backward_compatible_api_changes_are_accepted() {
        let (old, mut new) = (document(), document());
        new["paths"]["/c"] = json!({});
        let put = &mut new["paths"]["/a/{b}"]["put"];
        let more = json!({ "name": "c", "in": "query", "required": false, "schema": { "type": "string" } });
        put["parameters"].as_array_mut().unwrap().push(more);
        let body = &mut put["requestBody"]["content"]["application/json"]["schema"];
        body["required"] = json!([]);
        body["properties"]["x"]["maximum"] = json!(10);
        body["properties"]["y"]["enum"] = json!(["p", "q", "r"]);
        put["responses"]["202"] = json!({});
        new["schemas"]["A"]["properties"]["m"] = json!({ "type": "string" });
        new["schemas"]["A"]["properties"]["l"] = json!({ "type": "array", "items": { "type": "integer" } });
        assert_eq!(missing(&old, &new), [""; 0]);
    }

    #[test]
    fn breaking_api_changes_are_reported() {
        let body = "/paths/~1a~1{b}/put/requestBody/content/application~1json/schema";
        for (place, value, told) in [
            ("/paths/~1a~1{b}", json!({}), "put /a/{b}: is gone"),
            ("/paths/~1a~1{b}/put/parameters", json!([]), "parameter \"b\": is gone"),
            (
                "/paths/~1a~1{b}/put/parameters/0/schema/type",
                json!("integer"),
                "was \"string\"",
            ),
            (
                "/paths/~1a~1{b}/put/requestBody/required",
                json!(true),
                "asks for a body",
            ),
            (&format!("{body}/required"), json!(["x", "y"]), "y is relied on"),
            (&format!("{body}/properties/x/type"), json!("integer"), ".x: was"),
            (&format!("{body}/properties/x/maximum"), json!(8), ".x: maximum"),
            (&format!("{body}/properties/y/enum"), json!(["p"]), ".y: took"),
            ("/paths/~1a~1{b}/put/responses", json!({}), "answer 200: is gone"),
            ("/schemas/A/required", json!([]), "k is relied on"),
            ("/schemas/A/properties/k/type", json!(["string", "null"]), ".k: was"),
            (
                "/schemas/A/properties/l/oneOf/0/items/type",
                json!("string"),
                ".l: no alternative",
            ),
            (
                "/schemas/A/properties",
                json!({ "k": { "type": "string" } }),
                ".l: is gone",
            ),
        ] {
            let mut new = document();
            *new.pointer_mut(place).expect(place) = value;
            let missing = missing(&document(), &new);
            assert!(missing.len() == 1 && missing[0].contains(told), "{place}: {missing:?}");
        }
    }
}
