//! Reads a cluster's items, and changes them, through the HTTP API.

use std::collections::BTreeMap;

use anyhow::ensure;
use flotilla_api::http::{
    ConsumerGroup, Items, PasswordCheck, PasswordMatch, RaftGroup, Topic, TopicSettings, User, UserRules,
};
use flotilla_api::names::DLQ_PREFIX;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::fields::{is_internal, sorted_rules};
use super::item::{Declared, Fields, Kind};
use super::plan::{Action, Change, Present};
use crate::admin_client::{AdminClient, parse, path_part};

/// Reads the items of these kinds.
pub fn read(client: &AdminClient, kinds: impl IntoIterator<Item = Kind>) -> anyhow::Result<Present> {
    let mut present = Present::default();
    for kind in kinds {
        let mut items: Vec<(String, Value)> = Vec::new();
        match kind {
            Kind::Topic => {
                for topic in list::<Topic>(client, kind.path())? {
                    if topic.audit {
                        present.audit_topic = Some(topic.topic.clone());
                    }
                    present
                        .warnings
                        .insert((kind, topic.topic.clone()), topic.warnings.clone());
                    items.push((topic.topic.clone(), json!(topic_settings(topic))));
                }
            }
            Kind::ConsumerGroup => {
                for group in list::<ConsumerGroup>(client, kind.path())? {
                    if !group.members.is_empty() {
                        present.consuming.insert(group.name.clone());
                    }
                    present.warnings.insert((kind, group.name.clone()), group.warnings);
                    items.push((group.name, json!(group.settings)));
                }
            }
            Kind::User => {
                let rules = list::<UserRules>(client, "/v1/acls")?.into_iter();
                let mut rules: BTreeMap<_, _> = rules.map(|user| (user.user, user.rules)).collect();
                for user in list::<User>(client, kind.path())? {
                    let rules = sorted_rules(rules.remove(&user.user).unwrap_or_default());
                    let fields = json!({ "super": user.is_super, "enabled": user.enabled, "rules": rules });
                    items.push((user.user, fields));
                }
            }
        }
        let existing = present.items.entry(kind).or_default();
        for (name, fields) in items.into_iter().filter(|(name, _)| !is_internal(kind, name)) {
            existing.insert(name, parse::<Fields>(&fields)?);
        }
    }
    Ok(present)
}

/// Reads all that the plan for a file depends on.
pub fn read_for(client: &AdminClient, declared: &Declared) -> anyhow::Result<Present> {
    let mut present = read(client, declared.keys().copied())?;
    let items = |kind: Kind| declared.get(&kind).into_iter().flatten();
    if items(Kind::Topic).any(|(_, topic)| topic.fields.contains_key("groups")) {
        let groups: Items<RaftGroup> = parse(&client.get("/v1/groups")?)?;
        present.raft_groups = groups.items.into_iter().map(|group| group.name).collect();
    }
    if items(Kind::Topic).any(|(_, topic)| topic.fields.get("retention").is_some_and(|it| it["local"].is_string())) {
        // A caller who may not read this learns of it when the change is refused.
        present.lacks_bucket = matches!(client.get_if_exists("/v1/storage"), Ok(None));
    }
    for (name, user) in items(Kind::User) {
        if let Some(password) = user.password.clone()
            && present.items[&Kind::User].contains_key(name)
        {
            let path = format!("/v1/users/{}/check-password", path_part(name));
            let PasswordMatch { matches } = parse(&client.post(&path, &PasswordCheck { password })?)?;
            present.same_password.extend(matches.then(|| name.clone()));
        }
    }
    Ok(present)
}

/// Returns a list only if it is current and complete; otherwise the plan would be wrong.
fn list<T: DeserializeOwned>(client: &AdminClient, path: &str) -> anyhow::Result<Vec<T>> {
    let mut response = client.get(path)?;
    ensure!(
        response["stale"] != true,
        "{path}: a leader is unreachable, so the list may be stale; try again when the cluster is healthy"
    );
    ensure!(
        response["truncated"] != true,
        "{path}: the cluster has more items than one response holds; manage them through the HTTP API"
    );
    parse(&response["items"].take())
}

fn topic_settings(topic: Topic) -> TopicSettings {
    TopicSettings {
        queues: Some(topic.queues),
        kind: Some(topic.kind),
        retention: Some(topic.retention),
        compaction: topic.compaction,
        unique_keys: Some(topic.unique_keys),
        limits: Some(topic.limits),
        groups: Some(topic.pinned),
    }
}

/// Makes one change, and returns the cluster's warnings for the item. `password` is the declared password of a user.
pub fn execute(client: &AdminClient, change: &Change, password: Option<&str>) -> anyhow::Result<Vec<String>> {
    let name = path_part(&change.name);
    let path = format!("{}/{name}", change.kind.path());
    if change.action == Action::Delete {
        return client.delete(&path).map(|_| Vec::new());
    }
    let mut settings = change.to.clone();
    let rules = settings.remove("rules");
    // A file's `retention` is complete, while the API keeps a time that is not given.
    if let Some(Value::Object(retention)) = settings.get_mut("retention") {
        retention.entry("time").or_insert(Value::Null);
    }
    // As the cluster would create it. The number of queues cannot be lowered later.
    if change.action == Action::Create && change.kind == Kind::Topic && change.name.starts_with(DLQ_PREFIX) {
        settings.entry("queues").or_insert(json!(1));
    }
    if change.new_password {
        settings.insert("password".to_owned(), json!(password));
    }
    let put_rules = || match &rules {
        Some(rules) => client
            .put(&format!("/v1/acls/{name}"), &json!({ "rules": rules }))
            .map(drop),
        None => Ok(()),
    };
    let put_settings = || {
        let response = client.put(&path, &settings)?;
        response.get("warnings").map_or(Ok(Vec::new()), parse)
    };
    if change.action == Action::Create {
        let warnings = put_settings()?;
        return put_rules().map(|()| warnings);
    }
    // Rules first: a caller that has changed its own password cannot send another request.
    put_rules()?;
    match settings.is_empty() {
        true => Ok(Vec::new()),
        false => put_settings(),
    }
}
