//! Simplifies derived JSON schemas for the OpenAPI document, to make them shorter and easier for client generators.

use serde_json::{Map, Value, json};

/// Simplifies a schema recursively.
pub fn simplify(schema: &mut Value) {
    let Value::Object(fields) = schema else { return };
    fields.remove("title");
    fields.remove("default");
    remove_bounds_of_type(fields);
    if let Some(Value::String(text)) = fields.get_mut("description") {
        *text = text.replace('\n', " ");
    }
    if let Some(choices) = fields.remove("anyOf") {
        fields.insert("oneOf".to_owned(), choices);
    }
    for inner in ["items", "additionalProperties"] {
        if let Some(inner) = fields.get_mut(inner) {
            simplify(inner);
        }
    }
    let is_described = fields.contains_key("description");
    if let Some(Value::Array(choices)) = fields.get_mut("oneOf") {
        for choice in choices {
            if let Value::Object(choice) = choice
                && is_described
                && choice.contains_key("oneOf")
            {
                // The field's own description is enough.
                choice.remove("description");
            }
            simplify(choice);
        }
    }
    merge_constants(fields);
    merge_nullable_enum(fields);
    let required = fields.get("required").cloned().unwrap_or_default();
    if let Some(Value::Object(properties)) = fields.get_mut("properties") {
        for (name, property) in properties {
            simplify(property);
            if let Value::Object(property) = property
                && !is_listed(&required, name)
            {
                remove_null(property);
            }
        }
    }
}

/// Returns whether a list such as `required` exists and has this name.
pub fn is_listed(names: &Value, name: &str) -> bool {
    names.as_array().into_iter().flatten().any(|one| one == name)
}

/// Removes the bounds that follow only from a number's Rust type. Explicit bounds stay.
fn remove_bounds_of_type(fields: &mut Map<String, Value>) {
    let Some(Value::String(format)) = fields.remove("format") else {
        return;
    };
    if format.starts_with("uint") && fields.get("minimum") == Some(&json!(0)) {
        fields.remove("minimum");
    }
    let largest = match format.as_str() {
        "uint8" => json!(u8::MAX),
        "uint16" => json!(u16::MAX),
        _ => return,
    };
    if fields.get("maximum") == Some(&largest) {
        fields.remove("maximum");
    }
}

/// Merges a `oneOf` of string constants into one `enum`, and appends their descriptions to its own.
fn merge_constants(fields: &mut Map<String, Value>) {
    let Some(Value::Array(choices)) = fields.get("oneOf") else {
        return;
    };
    if !choices.iter().all(|choice| choice["const"].is_string()) {
        return;
    }
    let meanings = choices.iter().map(|choice| {
        let (value, meaning) = (&choice["const"], choice["description"].as_str().unwrap_or_default());
        format!(" `{}`: {meaning}", value.as_str().unwrap_or_default())
    });
    let meanings: String = meanings.collect();
    let values: Value = choices.iter().map(|choice| choice["const"].clone()).collect();
    let own_description = fields.get("description").and_then(Value::as_str).unwrap_or_default();
    let description = format!("{own_description}{meanings}");
    fields.remove("oneOf");
    fields.insert("type".to_owned(), json!("string"));
    fields.insert("enum".to_owned(), values);
    fields.insert("description".to_owned(), json!(description.trim()));
}

/// Merges a `oneOf` of an `enum` and null into one `enum` that includes null.
fn merge_nullable_enum(fields: &mut Map<String, Value>) {
    let Some(Value::Array(choices)) = fields.get_mut("oneOf") else {
        return;
    };
    let [Value::Object(listed), other] = &mut choices[..] else {
        return;
    };
    let Some(Value::Array(values)) = listed.get_mut("enum") else {
        return;
    };
    if other["type"] != "null" {
        return;
    }
    values.push(Value::Null);
    let values = std::mem::take(values);
    let meanings = listed.remove("description").unwrap_or_default();
    let texts = [fields.get("description"), Some(&meanings)].into_iter().flatten();
    let texts: Vec<&str> = texts.filter_map(Value::as_str).collect();
    let description = texts.join(" ");
    fields.remove("oneOf");
    fields.insert("type".to_owned(), json!(["string", "null"]));
    fields.insert("enum".to_owned(), values.into());
    fields.insert("description".to_owned(), description.into());
}

/// Removes null from the type of an optional field, which is omitted instead of null, unless it is marked `nullable`.
fn remove_null(fields: &mut Map<String, Value>) {
    if fields.remove("nullable").is_some() {
        return;
    }
    if let Some(Value::Array(kinds)) = fields.get_mut("type") {
        kinds.retain(|kind| kind != "null");
        if let [kind] = &mut kinds[..] {
            let kind = kind.take();
            fields.insert("type".to_owned(), kind);
        }
    }
    if let Some(Value::Array(values)) = fields.get_mut("enum") {
        values.retain(|value| !value.is_null());
    }
    if let Some(Value::Array(choices)) = fields.get_mut("oneOf") {
        choices.retain(|choice| choice["type"] != "null");
        if let [Value::Object(only)] = &mut choices[..] {
            let only = std::mem::take(only);
            fields.remove("oneOf");
            // The field's own keywords take precedence over those of its type.
            for (name, value) in only {
                fields.entry(name).or_insert(value);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn optional_field_is_not_nullable_unless_marked() {
        let mut schema = json!({
            "type": "object",
            "required": ["always"],
            "properties": {
                "always": { "type": ["integer", "null"], "format": "uint32", "minimum": 0 },
                "sometimes": { "type": ["integer", "null"], "format": "uint32", "minimum": 1 },
                "either": { "type": ["integer", "null"], "nullable": true },
                "named": { "description": "Own.", "anyOf": [{ "$ref": "#/a" }, { "type": "null" }] },
            },
        });
        simplify(&mut schema);
        let expected = json!({
            "always": { "type": ["integer", "null"] },
            "sometimes": { "type": "integer", "minimum": 1 },
            "either": { "type": ["integer", "null"] },
            "named": { "description": "Own.", "$ref": "#/a" },
        });
        assert_eq!(schema["properties"], expected);
    }

    #[test]
    fn enum_values_are_listed_with_their_descriptions() {
        let value = |name, meaning| json!({ "type": "string", "const": name, "description": meaning });
        let mut schema =
            json!({ "description": "Its\nstate.", "oneOf": [value("on", "It runs."), value("off", "It rests.")] });
        simplify(&mut schema);
        let description = "Its state. `on`: It runs. `off`: It rests.";
        assert_eq!(
            schema,
            json!({ "type": "string", "enum": ["on", "off"], "description": description })
        );
        let listed = json!({ "description": "A state.", "oneOf": [value("on", "It runs.")] });
        let mut schema = json!({ "description": "Null: gone.", "anyOf": [listed, { "type": "null" }] });
        simplify(&mut schema);
        assert_eq!(
            schema,
            json!({ "type": ["string", "null"], "enum": ["on", null], "description": "Null: gone. `on`: It runs." })
        );
    }
}
