//! Separates `create` from `update` for the resources that the HTTP API stores with one `PUT` request.
//!
//! The check is a request of its own. It catches a mistyped name, but not two commands that run at the same moment.

use anyhow::{Context, bail};
use serde_json::Value;

use super::admin_client::{AdminClient, path_part};

/// What a command does, depending on whether the resource exists.
#[derive(Clone, Copy, Debug)]
pub enum PutMode {
    Create,
    /// Create it, or else leave it as it is.
    CreateIfAbsent,
    Update,
    /// Create or update it, as `admin … --put` does.
    Upsert,
}

impl PutMode {
    pub(super) fn create(if_not_exists: bool) -> Self {
        if if_not_exists {
            Self::CreateIfAbsent
        } else {
            Self::Create
        }
    }
}

/// A topic, consumer group, user or link.
pub(super) struct Resource {
    noun: &'static str,
    name: String,
    pub(super) path: String,
}

impl Resource {
    /// `noun` is the command's noun. Its plural is the collection in the HTTP API.
    pub(super) fn new(noun: &'static str, name: String) -> Self {
        let path = format!("/v1/{noun}s/{}", path_part(&name));
        Self { noun, name, path }
    }

    /// Calls `put` if `mode` allows it. Returns the resource as it is afterwards.
    pub(super) fn put(
        &self,
        client: &AdminClient,
        mode: PutMode,
        put: impl FnOnce() -> anyhow::Result<Value>,
    ) -> anyhow::Result<Value> {
        if let PutMode::Upsert = mode {
            return put();
        }
        let Self { noun, name, path } = self;
        let subject = format!("{} {name}", noun.replace('-', " "));
        let present = client.get_if_exists(path);
        let present = present.with_context(|| format!("failed to check whether {subject} exists"))?;
        match (mode, present) {
            (PutMode::Create, Some(_)) => bail!("{subject} already exists; change it with `flotilla {noun} update`"),
            (PutMode::CreateIfAbsent, Some(present)) => Ok(present),
            (PutMode::Update, None) => bail!("{subject} does not exist; create it with `flotilla {noun} create`"),
            _ => put(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::test_server::respond;

    #[test]
    fn nothing_is_stored_unless_the_mode_allows_it() {
        let cases: [(PutMode, &[&str], &str); 8] = [
            (PutMode::Create, &["404 Not Found"], "stored"),
            (PutMode::Create, &["200 OK"], "consumer group billing already exists"),
            (PutMode::Create, &["403 Forbidden"], "failed to check whether"),
            (PutMode::CreateIfAbsent, &["404 Not Found"], "stored"),
            (PutMode::CreateIfAbsent, &["200 OK"], "present"),
            (PutMode::Update, &["200 OK"], "stored"),
            (PutMode::Update, &["404 Not Found"], "flotilla consumer-group create"),
            (PutMode::Upsert, &[], "stored"),
        ];
        for (mode, statuses, expected) in cases {
            let (address, server) = respond(statuses, json!("present").to_string());
            let client = AdminClient::new(&address, None).unwrap();
            let group = Resource::new("consumer-group", "billing".to_owned());
            let outcome = group.put(&client, mode, || Ok(json!("stored")));
            let outcome = outcome.map_or_else(|error| error.to_string(), |value| value.to_string());
            assert!(outcome.contains(expected), "{mode:?}: {outcome}");
            server.join().unwrap();
        }
    }
}
