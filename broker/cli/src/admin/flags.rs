//! The commands of `flotilla admin` in which a flag selects one of many verbs.

use anyhow::ensure;
use clap::{Arg, ArgGroup, Args};

use crate::acls::AclVerb;
use crate::consumer_groups::{ConsumerGroupOptions, ConsumerGroupVerb, parse_position};
use crate::keys::{KeySelection, KeyVerb};
use crate::links::{LinkChange, LinkOptions, LinkVerb};
use crate::messages::{HalfMessage, MessageVerb, TransactionVerb, WaitingSelection};
use crate::session::{Session, Verb};
use crate::topics::{TopicOptions, TopicVerb};
use crate::users::{UserOptions, UserVerb};

/// Restricts settings to `--put`. clap does not enforce `requires` once an option that conflicts with `--put` is present.
fn only_with_put(settings: ArgGroup) -> ArgGroup {
    settings.requires("put").conflicts_with("delete")
}

/// Same as `topic list` and `topic describe`.
#[derive(Debug, Args)]
#[command(mut_group("TopicOptions", only_with_put))]
pub(super) struct TopicFlags {
    topic: Option<String>,
    /// Create or update the topic.
    #[arg(long, requires = "topic", conflicts_with = "delete")]
    put: bool,
    /// Same as `topic delete`.
    #[arg(long, requires = "topic")]
    delete: bool,
    #[command(flatten)]
    options: TopicOptions,
}

impl TopicFlags {
    pub(super) fn into_verb(self) -> TopicVerb {
        let options = self.options;
        match self.topic {
            None => TopicVerb::List,
            Some(topic) if self.delete => TopicVerb::Delete { topic },
            Some(topic) if self.put => TopicVerb::Upsert { topic, options },
            Some(topic) => TopicVerb::Describe { topic },
        }
    }
}

/// Same as `consumer-group list` and `consumer-group describe`.
#[derive(Debug, Args)]
#[command(mut_group("ConsumerGroupOptions", only_with_put))]
pub(super) struct ConsumerGroupFlags {
    consumer_group: Option<String>,
    /// Create or update the consumer group.
    #[arg(long, requires = "consumer_group", conflicts_with = "delete")]
    put: bool,
    /// Same as `consumer-group delete`.
    #[arg(long, requires = "consumer_group")]
    delete: bool,
    /// Same as `consumer-group reset-offsets`.
    #[arg(long, value_name = "TOPIC", requires_all = ["consumer_group", "to"], conflicts_with_all = ["put", "delete"])]
    reset: Option<String>,
    #[arg(long, value_name = "POSITION", requires = "reset", value_parser = parse_position)]
    to: Option<i64>,
    /// Same as `consumer-group delete-offsets`.
    #[arg(long, value_name = "TOPIC", requires = "consumer_group", conflicts_with_all = ["put", "delete", "reset"])]
    delete_offsets: Option<String>,
    #[command(flatten)]
    options: ConsumerGroupOptions,
}

impl ConsumerGroupFlags {
    pub(super) fn into_verb(self) -> ConsumerGroupVerb {
        let (Some(consumer_group), options) = (self.consumer_group, self.options) else {
            return ConsumerGroupVerb::List;
        };
        match (self.delete_offsets, self.reset.zip(self.to)) {
            (Some(topic), _) => ConsumerGroupVerb::DeleteOffsets { consumer_group, topic },
            (_, Some((topic, to))) => ConsumerGroupVerb::ResetOffsets {
                consumer_group,
                topic,
                to: Some(to),
                queue: None,
                offset: None,
            },
            _ if self.delete => ConsumerGroupVerb::Delete { consumer_group },
            _ if self.put => ConsumerGroupVerb::Upsert {
                consumer_group,
                options,
            },
            _ => ConsumerGroupVerb::Describe { consumer_group },
        }
    }
}

/// The options that only `--put` and `--check` take.
const LINK_SETTINGS: [&str; 8] = [
    "source",
    "start",
    "read_only",
    "users",
    "tls",
    "source_trust",
    "source_credentials",
    "bytes_per_second",
];

/// Ties an option of [`LinkOptions`] to the flags that use it.
fn restrict_link_option(option: Arg) -> Arg {
    match option.get_id().as_str() {
        "topics" => option.requires("selects"),
        id if LINK_SETTINGS.contains(&id) => option.required(false).requires("configures"),
        _ => option,
    }
}

/// Same as `link list` and `link describe`.
#[derive(Debug, Args)]
#[command(
    group(ArgGroup::new("action").requires("link")),
    group(ArgGroup::new("configures").args(["put", "check"]).requires("source")),
    group(ArgGroup::new("selects").args(["put", "check", "promote"])),
    group(ArgGroup::new("forces").args(["promote", "delete"])),
    mut_args(restrict_link_option)
)]
pub(super) struct LinkFlags {
    link: Option<String>,
    /// Create the link, or replace all its settings.
    #[arg(long, group = "action")]
    put: bool,
    /// Same as `link check`.
    #[arg(long, group = "action")]
    check: bool,
    #[command(flatten)]
    options: LinkOptions,
    /// Same as `link promote`.
    #[arg(long, group = "action", conflicts_with_all = LINK_SETTINGS)]
    promote: bool,
    /// Same as `link pause`.
    #[arg(long, group = "action", conflicts_with_all = LINK_SETTINGS)]
    pause: bool,
    /// Same as `link resume`.
    #[arg(long, group = "action", conflicts_with_all = LINK_SETTINGS)]
    resume: bool,
    /// Same as `link revert`.
    #[arg(long, value_name = "GROUP", group = "action", conflicts_with_all = LINK_SETTINGS)]
    revert: Option<String>,
    /// Same as `link delete`.
    #[arg(long, group = "action", conflicts_with_all = LINK_SETTINGS)]
    delete: bool,
    #[arg(long, requires = "forces")]
    force: bool,
    /// Same as `link wait`.
    #[arg(long, requires = "link", conflicts_with_all = ["check", "promote", "pause", "revert", "delete"])]
    wait: bool,
}

impl LinkFlags {
    pub(super) fn into_verb(self) -> LinkVerb {
        let Some(link) = self.link else {
            return LinkVerb::List;
        };
        let (options, force, wait) = (self.options, self.force, self.wait);
        match self.revert {
            Some(consumer_group) => LinkVerb::Revert { link, consumer_group },
            None if self.check => LinkVerb::Check { link, options },
            None if self.put => LinkVerb::Upsert(LinkChange { link, options, wait }),
            None if self.promote => LinkVerb::Promote {
                link,
                topics: options.topics,
                force,
            },
            None if self.pause => LinkVerb::Pause { link },
            None if self.resume => LinkVerb::Resume { link, wait },
            None if self.delete => LinkVerb::Delete { link, force },
            None if wait => LinkVerb::Wait { link },
            None => LinkVerb::Describe { link },
        }
    }
}

/// Same as `user list` and `user describe`.
#[derive(Debug, Args)]
#[command(mut_group("UserOptions", only_with_put))]
pub(super) struct UserFlags {
    user: Option<String>,
    /// Create or update the user.
    #[arg(long, requires = "user", conflicts_with = "delete")]
    put: bool,
    /// Same as `user delete`.
    #[arg(long, requires = "user")]
    delete: bool,
    #[command(flatten)]
    options: UserOptions,
    /// Same as `user renew-secrets`.
    #[arg(long, conflicts_with_all = ["user", "put", "delete", "UserOptions"])]
    renew_secrets: bool,
}

impl UserFlags {
    pub(super) fn into_verb(self) -> UserVerb {
        let options = self.options;
        match self.user {
            None if self.renew_secrets => UserVerb::RenewSecrets,
            None => UserVerb::List,
            Some(user) if self.delete => UserVerb::Delete { user },
            Some(user) if self.put => UserVerb::Upsert { user, options },
            Some(user) => UserVerb::Describe { user },
        }
    }
}

/// Same as `acl list`.
#[derive(Debug, Args)]
pub(super) struct AclFlags {
    user: Option<String>,
    /// Same as `acl create --allow`.
    #[arg(long, value_name = "ACTIONS", value_delimiter = ',', requires_all = ["user", "on"], group = "what")]
    allow: Option<Vec<String>>,
    /// Same as `acl create --deny`.
    #[arg(long, value_name = "ACTIONS", value_delimiter = ',', requires_all = ["user", "on"], group = "what")]
    deny: Option<Vec<String>>,
    /// Same as `acl check`.
    #[arg(long, value_name = "ACTION", requires_all = ["user", "on"], group = "what")]
    check: Option<String>,
    /// Same as `acl delete`. Without --on, deletes all rules of the user.
    #[arg(long, requires = "user", group = "what")]
    delete: bool,
    #[arg(long, value_name = "RESOURCE", requires = "what")]
    on: Option<String>,
    #[arg(long, value_name = "SOURCES", value_delimiter = ',', requires = "on")]
    from: Vec<String>,
    #[arg(long, requires = "on", conflicts_with = "check")]
    default: bool,
}

impl AclFlags {
    pub(super) fn into_verb(self) -> anyhow::Result<AclVerb> {
        let Some(user) = self.user else {
            return Ok(AclVerb::List { user: None });
        };
        let (from, default) = (self.from, self.default);
        Ok(match (self.on, self.check) {
            (on, _) if self.delete => AclVerb::Delete {
                user,
                all: on.is_none(),
                on,
                from,
                default,
            },
            (Some(on), Some(action)) => {
                ensure!(from.len() <= 1, "--check takes one address in --from");
                let from = from.into_iter().next();
                AclVerb::Check { user, action, on, from }
            }
            (Some(on), None) => AclVerb::Create {
                user,
                allow: self.allow,
                deny: self.deny,
                on,
                from,
                default,
            },
            (None, _) => AclVerb::List { user: Some(user) },
        })
    }
}

/// Same as `key get`.
#[derive(Debug, Args)]
pub(super) struct KeyFlags {
    #[command(flatten)]
    key: KeySelection,
    /// Same as `key set`.
    #[arg(long, value_name = "BODY", conflicts_with = "delete")]
    put: Option<String>,
    /// Same as `key delete`.
    #[arg(long)]
    delete: bool,
}

impl KeyFlags {
    pub(super) fn into_verb(self) -> KeyVerb {
        match self.put {
            Some(value) => KeyVerb::Set { key: self.key, value },
            None if self.delete => KeyVerb::Delete(self.key),
            None => KeyVerb::Get(self.key),
        }
    }
}

/// Same as `message list-waiting`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("decision").conflicts_with_all(["undecided", "max"])))]
pub(super) struct WaitingFlags {
    #[command(flatten)]
    selection: WaitingSelection,
    /// Same as `transaction list-undecided`.
    #[arg(long)]
    undecided: bool,
    /// Same as `transaction resume`.
    #[arg(long, value_name = "ID", group = "decision")]
    resume: Option<String>,
    /// Same as `transaction commit`.
    #[arg(long, value_name = "ID", group = "decision")]
    commit: Option<String>,
    /// Same as `transaction rollback`.
    #[arg(long, value_name = "ID", group = "decision")]
    rollback: Option<String>,
}

impl WaitingFlags {
    pub(super) fn run(self, session: &Session) -> anyhow::Result<()> {
        let topic = self.selection.topic.clone();
        let verb = match (self.resume, self.commit, self.rollback) {
            (Some(id), ..) => TransactionVerb::Resume(HalfMessage { topic, id }),
            (_, Some(id), _) => TransactionVerb::Commit(HalfMessage { topic, id }),
            (.., Some(id)) => TransactionVerb::Rollback(HalfMessage { topic, id }),
            _ if self.undecided => TransactionVerb::ListUndecided(self.selection),
            _ => return MessageVerb::ListWaiting(self.selection).run(session),
        };
        verb.run(session)
    }
}
