//! Decides which changes make a cluster match a file. This module is pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use flotilla_api::names::DLQ_PREFIX;
use flotilla_controller::topic::{Aspect, TopicConfig};
use flotilla_conversions::api_settings::{topic, warnings};
use serde::Serialize;
use serde_json::Value;

use super::item::{Declared, Fields, FileError, Item, Kind};

/// By kind and name.
pub type Warnings = BTreeMap<(Kind, String), Vec<String>>;

/// What a cluster has.
#[derive(Debug, Default)]
pub struct Present {
    pub items: BTreeMap<Kind, BTreeMap<String, Fields>>,
    pub raft_groups: BTreeSet<String>,
    /// Consumer groups that have members.
    pub consuming: BTreeSet<String>,
    /// Users that have the password that the file refers to.
    pub same_password: BTreeSet<String>,
    /// The user that sends the requests.
    pub caller: Option<String>,
    /// The topic that receives the audit log.
    pub audit_topic: Option<String>,
    /// Whether the cluster is known to have no `storage.url`.
    pub lacks_bucket: bool,
    /// The settings of each item that have no effect.
    pub warnings: Warnings,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Create,
    Update,
    Delete,
}

#[derive(Debug, Serialize)]
pub struct Change {
    pub action: Action,
    pub kind: Kind,
    pub name: String,
    /// The values of the changing fields before the change.
    pub from: Fields,
    pub to: Fields,
    pub new_password: bool,
}

/// Returns the changes in the order in which they are safe to make, and the reasons not to make any.
pub fn plan(declared: &Declared, present: &Present, prune: bool) -> (Vec<Change>, Vec<FileError>) {
    let (mut changes, mut errors) = (Vec::new(), Vec::new());
    let none = BTreeMap::new();
    for (kind, items) in declared {
        let existing = present.items.get(kind).unwrap_or(&none);
        for (name, item) in items {
            errors.extend(conflicts(*kind, name, item, existing.get(name), present));
            changes.extend(put(*kind, name, item, existing.get(name), present));
        }
        let undeclared = existing.keys().filter(|name| prune && !items.contains_key(*name));
        for name in undeclared.filter(|name| !present.is_kept(*kind, name)) {
            if *kind == Kind::ConsumerGroup && present.consuming.contains(name) {
                let text =
                    format!("--prune would delete consumer group {name}, which has members; declare it or stop them");
                errors.push(FileError::at(0, text));
            }
            changes.push(Change {
                action: Action::Delete,
                kind: *kind,
                name: name.clone(),
                from: Fields::new(),
                to: Fields::new(),
                new_password: false,
            });
        }
    }
    if removes_last_super_user(present.items.get(&Kind::User).unwrap_or(&none), &changes) {
        errors.push(FileError::at(0, "no enabled super user would remain; declare one"));
    }
    // The caller's own change can lock it out. New super users must exist before old ones go.
    changes.sort_by_key(|change| {
        let demotes = change.kind == Kind::User && ["super", "enabled"].iter().any(|field| change.unsets(field));
        (
            present.is_caller(change.kind, &change.name),
            change.action == Action::Delete,
            change.kind,
            change.action == Action::Update && demotes,
        )
    });
    (changes, errors)
}

impl Present {
    fn is_caller(&self, kind: Kind, name: &str) -> bool {
        kind == Kind::User && self.caller.as_deref() == Some(name)
    }

    /// Returns true for the items that `--prune` never deletes.
    fn is_kept(&self, kind: Kind, name: &str) -> bool {
        let is_written_by_cluster = name.starts_with(DLQ_PREFIX) || self.audit_topic.as_deref() == Some(name);
        self.is_caller(kind, name) || (kind == Kind::Topic && is_written_by_cluster)
    }
}

fn put(kind: Kind, name: &str, item: &Item, existing: Option<&Fields>, present: &Present) -> Option<Change> {
    let (mut from, mut to) = (Fields::new(), Fields::new());
    for (field, value) in &item.fields {
        let old = existing.and_then(|fields| fields.get(field));
        if old != Some(value) {
            from.extend(old.map(|old| (field.clone(), old.clone())));
            to.insert(field.clone(), value.clone());
        }
    }
    let new_password = item.password.is_some() && !present.same_password.contains(name);
    (existing.is_none() || new_password || !to.is_empty()).then(|| Change {
        action: existing.map_or(Action::Create, |_| Action::Update),
        kind,
        name: name.to_owned(),
        from,
        to,
        new_password,
    })
}

/// Returns what the cluster would reject although the item is valid in itself.
fn conflicts(kind: Kind, name: &str, item: &Item, existing: Option<&Fields>, present: &Present) -> Vec<FileError> {
    let mut errors = Vec::new();
    let queues = |fields: &Fields| fields.get("queues").and_then(Value::as_u64);
    if let (Some(old), Some(new)) = (existing.and_then(queues), queues(&item.fields))
        && new < old
    {
        let text = format!("queues: topic {name} has {old} queues, and the number can only increase");
        errors.push(FileError::at(item.line_of("queues"), text));
    }
    if kind == Kind::Topic
        && let Err(text) = check_topic(name, &item.fields, existing, present)
    {
        errors.push(FileError::at(item.line, text));
    }
    let pins = item.fields.get("groups").and_then(Value::as_array);
    for group in pins.into_iter().flatten().filter_map(Value::as_str) {
        if !present.raft_groups.contains(group) {
            let text = format!("groups: Raft group {group} does not exist");
            errors.push(FileError::at(item.line_of("groups"), text));
        }
    }
    let has_password = item.lines.keys().any(|field| field.starts_with("password_"));
    if kind == Kind::User && existing.is_none() && !has_password {
        let text = format!("user {name} is new, so it needs password_file or password_env");
        errors.push(FileError::at(item.line, text));
    }
    errors
}

/// Returns the warnings for the declared items. Those of a topic that changes are predicted.
pub fn warnings(declared: &Declared, present: &Present, changes: &[Change]) -> Warnings {
    let mut all = present.warnings.clone();
    all.retain(|(kind, name), _| declared.get(kind).is_some_and(|items| items.contains_key(name)));
    for change in changes.iter().filter(|change| change.action != Action::Delete) {
        let (kind, name) = (change.kind, &change.name);
        let existing = present.items.get(&kind).and_then(|items| items.get(name));
        all.remove(&(kind, name.clone()));
        if kind == Kind::Topic
            && let Ok((_, after)) = topic_configs(name, &change.to, existing)
        {
            all.insert((kind, name.clone()), warnings::of_topic(&after, None));
        }
    }
    all
}

/// Returns a topic's settings before and after a change.
fn topic_configs(
    name: &str,
    declared: &Fields,
    existing: Option<&Fields>,
) -> Result<(Option<TopicConfig>, TopicConfig), String> {
    let apply = |config: TopicConfig, fields: &Fields| {
        let settings = serde_json::from_value(fields.clone().into()).map_err(|error| error.to_string())?;
        topic::apply(config, &settings)
    };
    let new = TopicConfig::new(name, 1);
    let before = existing.map(|fields| apply(new.clone(), fields)).transpose()?;
    let after = apply(before.clone().unwrap_or(new), declared)?;
    Ok((before, after))
}

/// Applies the server's rules to the settings that a topic would have.
fn check_topic(name: &str, declared: &Fields, existing: Option<&Fields>, present: &Present) -> Result<(), String> {
    let (before, after) = topic_configs(name, declared, existing)?;
    after.check_settings(before.as_ref())?;
    let becomes_tiered = after.has(Aspect::Tiered) && before.is_none_or(|before| !before.has(Aspect::Tiered));
    if becomes_tiered && present.lacks_bucket {
        return Err(topic::NEEDS_BUCKET.to_owned());
    }
    Ok(())
}

fn removes_last_super_user(users: &BTreeMap<String, Fields>, changes: &[Change]) -> bool {
    let is_super = |user: &Fields| {
        user.get("super") == Some(&Value::Bool(true)) && user.get("enabled") != Some(&Value::Bool(false))
    };
    let mut after = users.clone();
    for change in changes.iter().filter(|change| change.kind == Kind::User) {
        match change.action {
            Action::Delete => drop(after.remove(&change.name)),
            _ => after.entry(change.name.clone()).or_default().extend(change.to.clone()),
        }
    }
    users.values().any(is_super) && !after.values().any(is_super)
}

impl Change {
    fn unsets(&self, field: &str) -> bool {
        self.to.get(field) == Some(&Value::Bool(false))
    }
}

/// Prints the change as a diff, with one line for each field or rule.
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let action = match self.action {
            Action::Create => "create",
            Action::Update => "update",
            Action::Delete => "delete",
        };
        writeln!(f, "{action} {} {}", self.kind, self.name)?;
        for field in self.to.keys() {
            let lines = |fields: &Fields| match fields.get(field) {
                Some(Value::Array(rules)) if field == "rules" => rules.clone(),
                value => value.cloned().into_iter().collect(),
            };
            let (old, new) = (lines(&self.from), lines(&self.to));
            for (sign, these, others) in [('-', &old, &new), ('+', &new, &old)] {
                for value in these.iter().filter(|value| !others.contains(value)) {
                    writeln!(f, "  {sign} {field}: {value}")?;
                }
            }
        }
        if self.new_password {
            writeln!(f, "  + password: (hidden)")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::file;
    use super::*;

    fn planned(text: &str, prune: bool) -> (String, Vec<String>) {
        let items = |items: Value| serde_json::from_value(items).unwrap();
        let present = Present {
            items: BTreeMap::from([
                (
                    Kind::Topic,
                    items(
                        json!({ "a": { "queues": 4, "type": "normal" }, "b": { "queues": 1, "type": "lite" }, "audit": {}, "%DLQ%busy": {} }),
                    ),
                ),
                (Kind::ConsumerGroup, items(json!({ "busy": {} }))),
                (Kind::User, items(json!({ "admin": { "super": true }, "bob": {} }))),
            ]),
            consuming: ["busy".to_owned()].into(),
            same_password: ["bob".to_owned()].into(),
            caller: Some("admin".to_owned()),
            audit_topic: Some("audit".to_owned()),
            lacks_bucket: true,
            ..Present::default()
        };
        let (declared, errors) = file::read(text, &|_, _| Ok("secret".to_owned()));
        assert_eq!(errors, []);
        let (changes, errors) = plan(&declared, &present, prune);
        let errors = errors.iter().map(|error| format!("{}: {}", error.line, error.text));
        (changes.iter().map(Change::to_string).collect(), errors.collect())
    }

    #[test]
    fn only_differences_are_changed() {
        let same = "topics: [{name: a, queues: 4}]\nusers: [{name: bob, password_env: P}]";
        assert_eq!(planned(same, false), (String::new(), Vec::new()));
        let (diff, _) = planned("topics: [{name: a, queues: 8, type: normal}, {name: c}]", false);
        assert_eq!(diff, "update topic a\n  - queues: 4\n  + queues: 8\ncreate topic c\n");
    }

    #[test]
    fn prune_deletes_only_from_declared_lists_and_never_the_caller_the_audit_topic_or_dead_letters() {
        let expected = "delete topic b\ndelete user bob\n".to_owned();
        assert_eq!(planned("topics: [{name: a}]\nusers: []", true), (expected, Vec::new()));
    }

    #[test]
    fn a_dead_letter_topic_can_be_declared() {
        let (diff, errors) = planned("topics: [{name: '%DLQ%busy', retention: {time: 30d}}]", false);
        assert_eq!(diff, "update topic %DLQ%busy\n  + retention: {\"time\":\"30d\"}\n");
        assert!(errors.is_empty(), "{errors:?}");
    }

    #[test]
    fn calling_user_is_updated_last() {
        let text = "users: [{name: admin, super: false}, {name: root, super: true, password_env: P}]";
        let (diff, errors) = planned(text, true);
        let headings: Vec<&str> = diff.lines().filter(|line| !line.starts_with(' ')).collect();
        assert_eq!(headings, ["create user root", "delete user bob", "update user admin"]);
        assert!(errors.is_empty(), "{errors:?}");
    }

    #[test]
    fn dry_run_rejects_the_same_changes_as_the_server() {
        for (topic, reason) in [
            ("{name: b, queues: 2}", "must keep its number of queues"),
            ("{name: b, type: normal}", "to or from lite"),
            ("{name: a, compaction: {}}", "existing topic"),
            (
                "{name: c, compaction: {}, retention: {time: 1d}}",
                "remove its retention",
            ),
            ("{name: c, retention: {local: 1h}}", "storage.url"),
        ] {
            let (_, errors) = planned(&format!("topics: [{topic}]"), false);
            assert!(errors.len() == 1 && errors[0].contains(reason), "{topic}: {errors:?}");
        }
    }

    #[test]
    fn conflicts_with_the_cluster_are_errors() {
        let text = "topics:\n- name: a\n  queues: 2\n  groups: [g9]\nconsumer_groups: []\n\
                    users:\n- name: new\n- {name: admin, enabled: false}";
        let (_, errors) = planned(text, true);
        let expected = [
            "3: queues",
            "4: groups",
            "0: --prune",
            "7: user new",
            "0: no enabled super",
        ];
        assert_eq!(errors.len(), expected.len(), "{errors:?}");
        for (error, start) in errors.iter().zip(expected) {
            assert!(error.starts_with(start), "{error}");
        }
    }
}
