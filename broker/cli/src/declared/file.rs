//! Reads the items that a file declares, and collects all of its errors.

use std::collections::BTreeMap;

use flotilla_api::http::Rule;
use flotilla_api::limits::PASSWORD_BYTES_MAX;
use flotilla_controller::state::limits::RULES_PER_USER_MAX;
use serde_json::Value;

use super::fields;
use super::item::{Declared, FileError, Item, Kind};
use super::yaml::{self, Content, Node};

/// Returns the password that the field `password_file` or `password_env` refers to, given that field and its value.
pub type PasswordSource<'a> = &'a dyn Fn(&str, &str) -> Result<String, String>;

/// Returns the valid items with their valid fields, so that these can still be checked against the cluster.
pub fn read(text: &str, passwords: PasswordSource<'_>) -> (Declared, Vec<FileError>) {
    let root = match yaml::parse(text) {
        Ok(root) => root,
        Err(error) => return (Declared::new(), vec![error]),
    };
    let errors = root.ambiguous_numbers(text);
    let mut reader = Reader { passwords, errors };
    (reader.lists(root), reader.errors)
}

struct Reader<'a> {
    passwords: PasswordSource<'a>,
    errors: Vec<FileError>,
}

impl Reader<'_> {
    fn error(&mut self, line: u64, text: impl Into<String>) {
        self.errors.push(FileError::at(line, text));
    }

    fn lists(&mut self, root: Node) -> Declared {
        const EXPECTED: &str = "expected the lists topics, consumer_groups and users";
        let mut declared = Declared::new();
        let Content::Map(lists) = root.content else {
            self.error(root.line, EXPECTED);
            return declared;
        };
        for (key, list) in lists {
            match (Kind::ALL.into_iter().find(|kind| kind.list() == key), list.content) {
                (Some(kind), Content::List(items)) => drop(declared.insert(kind, self.items(kind, items))),
                (Some(_), Content::Scalar(Value::Null)) => {}
                (Some(_), _) => self.error(list.line, format!("{key}: expected a list of items that have a name")),
                (None, _) => self.error(list.line, format!("unknown key `{key}`; {EXPECTED}")),
            }
        }
        declared
    }

    fn items(&mut self, kind: Kind, nodes: Vec<Node>) -> BTreeMap<String, Item> {
        let schema = fields::schema(kind);
        let mut items: BTreeMap<String, Item> = BTreeMap::new();
        for mut node in nodes {
            self.remove_unknown_fields(&mut node, &schema);
            let Some((name, item)) = self.item(kind, node) else {
                continue;
            };
            match items.get(&name) {
                Some(first) => self.error(
                    item.line,
                    format!("{kind} {name} is already declared on line {}", first.line),
                ),
                None => drop(items.insert(name, item)),
            }
        }
        items
    }

    /// Also removes the known fields without a value, which count as omitted.
    fn remove_unknown_fields(&mut self, node: &mut Node, schema: &Value) {
        match (&mut node.content, schema["properties"].as_object()) {
            (Content::List(items), _) => {
                for item in items {
                    self.remove_unknown_fields(item, &schema["items"]);
                }
            }
            (Content::Map(entries), Some(known)) => entries.retain_mut(|(key, value)| {
                let names = || known.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
                match known.get(key.as_str()) {
                    Some(_) if key.as_str() == "rules" && value.is_empty() => {
                        self.error(value.line, "rules: write `[]` to remove all rules, or omit the field to keep them");
                    }
                    // An empty template variable would reset the time, and so delete messages.
                    Some(_) if key.as_str() == "time" && value.is_empty() => {
                        self.error(value.line, "time: give a duration, or omit the field for the cluster's default");
                    }
                    Some(schema) => self.remove_unknown_fields(value, schema),
                    None if key.as_str() == "password" => self.error(
                        value.line,
                        "a password does not belong in this file; use password_file or password_env",
                    ),
                    // Also what a missing space or a comma in a number leaves. It could be `password:secret`.
                    None if value.is_empty() => self.error(
                        value.line,
                        format!(
                            "unknown field `{}` without a value; put a space after each colon, and no commas in a number",
                            key.split(':').next().unwrap_or_default()
                        ),
                    ),
                    None => self.error(
                        value.line,
                        format!("unknown field `{key}`; expected one of {}", names()),
                    ),
                }
                known.contains_key(key.as_str()) && !value.is_empty()
            }),
            _ => {}
        }
    }

    fn item(&mut self, kind: Kind, node: Node) -> Option<(String, Item)> {
        let Content::Map(entries) = node.content else {
            self.error(node.line, format!("expected a {kind}, such as `- name: orders`"));
            return None;
        };
        let mut item = Item {
            line: node.line,
            ..Item::default()
        };
        let mut name = None;
        for (field, node) in entries {
            let outcome = match (field.as_str(), &node.content) {
                ("name", Content::Scalar(Value::String(text))) => fields::check_name(kind, text)
                    .map(|()| name = Some(text.clone()))
                    .map_err(|reason| format!("name: {reason}")),
                ("password_file" | "password_env", _) if item.password.is_some() => {
                    Err("set either password_file or password_env".to_owned())
                }
                ("password_file" | "password_env", Content::Scalar(Value::String(text))) => {
                    self.password(&field, text).map(|found| item.password = Some(found))
                }
                ("name" | "password_file" | "password_env", _) => {
                    Err(format!("{field}: expected text; put a number in quotes"))
                }
                ("rules", Content::List(rules)) => {
                    item.fields.insert(field.clone(), self.rules(rules));
                    Ok(())
                }
                ("rules", _) => Err("rules: expected a list".to_owned()),
                _ => fields::normalize(kind, &field, node.to_json())
                    .map(|value| drop(item.fields.insert(field.clone(), value))),
            };
            if let Err(text) = outcome {
                self.error(node.line, text);
            }
            item.lines.insert(field, node.line);
        }
        if !item.lines.contains_key("name") {
            self.error(item.line, format!("this {kind} has no name"));
        }
        Some((name?, item))
    }

    fn password(&self, field: &str, reference: &str) -> Result<String, String> {
        let password = (self.passwords)(field, reference).map_err(|reason| format!("{field}: {reason}"))?;
        match password.len() {
            1..=PASSWORD_BYTES_MAX => Ok(password),
            _ => Err(format!("{field}: a password has 1 to {PASSWORD_BYTES_MAX} bytes")),
        }
    }

    fn rules(&mut self, nodes: &[Node]) -> Value {
        if let Some(excess) = nodes.get(RULES_PER_USER_MAX) {
            self.error(excess.line, format!("a user has at most {RULES_PER_USER_MAX} rules"));
        }
        let mut rules: Vec<Rule> = Vec::new();
        for node in nodes.iter().take(RULES_PER_USER_MAX) {
            let has = |new: &Rule| {
                let mut earlier = rules.iter();
                earlier.any(|rule| rule.resource == new.resource && rule.default == new.default)
            };
            match fields::rule(node.to_json()) {
                Ok(rule) if has(&rule) => {
                    self.error(
                        node.line,
                        format!("rules: there is already a rule for {}", rule.resource),
                    );
                }
                Ok(rule) => rules.push(rule),
                Err(reason) => self.error(node.line, format!("rules: {reason}")),
            }
        }
        fields::sorted_rules(rules)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read_with_password(text: &str) -> (Declared, Vec<FileError>) {
        read(text, &|_, name| match name {
            "KNOWN" => Ok("secret".to_owned()),
            _ => Err("it is not set".to_owned()),
        })
    }

    #[test]
    fn fields_are_normalized_and_omitted_ones_stay_omitted() {
        let (declared, errors) = read_with_password(
            "topics:\n- name: off\n  retention: {time: 72h, bytes: 1.073741824e+09}\n  limits: {bytes: 0}\n  type:\nusers:\n",
        );
        assert_eq!(errors, []);
        assert_eq!(
            json!(declared[&Kind::Topic]["off"].fields),
            json!({ "retention": { "time": "3d", "bytes": 1 << 30 }, "limits": {} })
        );
        assert!(!declared.contains_key(&Kind::User));
    }

    #[test]
    fn key_without_a_value_is_validated() {
        for text in [
            "topics: [{name: t, retention: {bytes: 1,073,741,824}}]",
            "topics: [{name: t, retention: {time:365d}}]",
            "topics: [{name: t, retention: {time: }}]",
            "users: [{name: u, enabled:false}]",
            "users: [{name: u, password:hunter2}]",
            "users:\n- name: u\n  rules:\n",
            "topic:\n",
        ] {
            let (_, errors) = read_with_password(text);
            assert!(
                !errors.is_empty() && !format!("{errors:?}").contains("hunter2"),
                "{text}"
            );
        }
    }

    #[test]
    fn a_dot_that_may_separate_thousands_is_an_error() {
        let errors = |number| {
            let text = format!("# é\ntopics:\n- name: t\n  limits: {{messages: {number}}}");
            read_with_password(&text).1
        };
        for number in ["1.000", "250.000"] {
            let errors = errors(number);
            let is_reported = matches!(&errors[..], [error] if error.line == 4 && error.text.contains("thousands"));
            assert!(is_reported, "{number}: {errors:?}");
        }
        for number in ["1.500", "1.000.000"] {
            assert_eq!(errors(number).len(), 1, "{number}");
        }
        for number in ["1000", "1000.0", "1.000e+03"] {
            assert_eq!(errors(number), [], "{number}");
        }
    }

    #[test]
    fn many_aliases_and_a_final_separator_are_accepted() {
        let aliases: String = (0..200)
            .map(|n| format!("- {{name: t{n}, retention: *kept}}\n"))
            .collect();
        let text = format!("---\ntopics:\n- {{name: t, retention: &kept {{time: 9d}}}}\n{aliases}---\n");
        let (declared, errors) = read_with_password(&text);
        assert_eq!(errors, []);
        assert_eq!(declared[&Kind::Topic].len(), 201);
        assert_eq!(read_with_password("topics: []\n---\nusers: []\n").1.len(), 1);
    }

    #[test]
    fn every_error_is_reported_with_its_line() {
        let lines = [
            ("topics:", ""),
            ("  - name: a", ""),
            ("    queues: many", "queues: invalid type"),
            ("    retension:", "unknown field `retension`"),
            ("      time: 1h", ""),
            ("    limits:", ""),
            ("      message: 5", "unknown field `message`"),
            ("  - name: a", "already declared on line 2"),
            ("  - queues: 1", "has no name"),
            ("  - name: '%RETRY%g'", "manages this topic itself"),
            ("consumer_groups:", ""),
            (
                "  - {name: g, retry_policy: {delays: [soon]}}",
                "`soon` is not a duration",
            ),
            ("users:", ""),
            ("  - name: ann", ""),
            ("    password: hunter2", "does not belong in this file"),
            ("    password_env: OTHER", "it is not set"),
            ("    rules:", ""),
            ("      - {resource: 'Topic:a', actions: [Pub], decision: allow}", ""),
            (
                "      - {resource: 'topic:a', actions: [Sub], decision: allow}",
                "already a rule",
            ),
            (
                "      - {resource: 'Topic:b', actions: [Fly], decision: allow}",
                "invalid action",
            ),
            ("groups: []", "unknown key `groups`"),
        ];
        let (_, mut errors) = read_with_password(&lines.map(|(line, _)| line).join("\r\n"));
        errors.sort();
        let expected = lines.iter().zip(1..).filter(|((_, says), _)| !says.is_empty());
        assert_eq!(errors.len(), expected.clone().count(), "{errors:#?}");
        for (error, ((_, says), line)) in errors.iter().zip(expected) {
            assert!(error.line == line && error.text.contains(says), "{line}: {error:?}");
            assert!(!error.text.contains("hunter2"));
        }
    }
}
