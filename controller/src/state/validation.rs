//! Checks the names and sizes in a command, before it is applied.

use std::collections::BTreeMap;

use super::command::Command;
use super::limits::{
    ATTRIBUTES_MAX, LINK_NAME_SERVERS_MAX, LINK_PATTERNS_MAX, NAME_BYTES_MAX, TEXT_BYTES_MAX, TOPIC_USES_MAX,
};
use crate::access::{SealedSecret, are_valid_rules, user_name_error};
use crate::link::LinkChange;
use crate::queue_move::MoveOutcome;
use crate::storage::TOKENS_MAX;

impl Command {
    pub(super) fn is_well_formed(&self) -> bool {
        match self {
            Self::Found {
                name, id, controllers, ..
            } => {
                is_valid_name(name)
                    && is_valid_name(id)
                    && controllers.iter().all(|(name, controller)| {
                        is_valid_name(name) && is_valid_text(&controller.address) && is_valid_text(&controller.volume)
                    })
            }
            Self::SetPolicy { .. }
            | Self::SetDraining { .. }
            | Self::EndGroup { .. }
            | Self::EndReplica { .. }
            | Self::RenewReplica { .. } => true,
            Self::PutController { name, address, volume } => {
                is_valid_name(name) && is_valid_text(address) && is_valid_text(volume)
            }
            Self::RemoveController { name } | Self::EndController { name, .. } | Self::AdmitController { name } => {
                is_valid_name(name)
            }
            Self::RegisterNode {
                name,
                volume,
                zone,
                peer,
            } => is_valid_name(name) && is_valid_text(volume) && is_valid_text(zone) && is_valid_text(peer),
            Self::PutTopic { config, .. } => is_valid_name(&config.name) && are_valid_attributes(&config.attributes),
            Self::PutSubscriptionGroups { configs, .. } => configs.iter().all(|config| {
                is_valid_name(&config.name)
                    && are_valid_attributes(&config.attributes)
                    && config.retry_policy.as_deref().is_none_or(is_valid_text)
            }),
            Self::SetRequestMode { group, topic, .. } => is_valid_name(group) && is_valid_name(topic),
            Self::RecordTopicUses { uses } => {
                let topics = || uses.values().flat_map(BTreeMap::keys);
                topics().count() <= TOPIC_USES_MAX && uses.keys().chain(topics()).all(|name| is_valid_name(name))
            }
            Self::DeleteTopic { name } | Self::DeleteSubscriptionGroup { name } => is_valid_name(name),
            Self::PreferLeader { node, .. } | Self::SetEvacuating { node, .. } | Self::RemoveNode { node } => {
                is_valid_name(node)
            }
            Self::ChangeMembers { add, remove, .. } => add.iter().chain(remove).all(|node| is_valid_name(node)),
            Self::CancelReplicaMoves { target, .. } => target.as_deref().is_none_or(is_valid_name),
            Self::SettleMembers { .. } => true,
            Self::SetNodeFull { node, .. } => is_valid_name(node),
            Self::StartMoves { moves, reason, .. } => {
                is_valid_text(reason) && moves.iter().all(|requested| is_valid_name(&requested.topic))
            }
            Self::EndMove { outcome, .. } => match outcome {
                MoveOutcome::Opened { end_offset, .. } => *end_offset >= 0,
                MoveOutcome::Cancelled { reason } => is_valid_text(reason),
            },
            Self::DropSegment { topic, .. } | Self::PinQueue { topic, .. } => is_valid_name(topic),
            Self::RaiseLevel { version, .. } => is_valid_name(version),
            Self::Lead { timeline } => *timeline != 0,
            Self::StartRecovery { plan, .. } => plan.lost_nodes.keys().all(|name| is_valid_name(name)),
            Self::PlaceRestore | Self::FinishRestore => true,
            Self::AdvanceRecovery { .. } => true,
            Self::ReopenQueue { topic, .. } | Self::RelistSegments { topic, .. } => is_valid_name(topic),
            Self::CreateUser { name, secret, .. } => user_name_error(name).is_none() && secret.is_well_formed(),
            Self::ChangeUser { name, secret, .. } => {
                is_valid_name(name) && secret.as_ref().is_none_or(SealedSecret::is_well_formed)
            }
            Self::DeleteUser { name } => is_valid_name(name),
            Self::SetStorageStatus { status, .. } => {
                status.tokens.len() <= TOKENS_MAX
                    && status.tokens.iter().all(|token| is_valid_name(token))
                    && is_valid_text(&status.error)
            }
            Self::PutRules { user, rules, .. } => is_valid_name(user) && are_valid_rules(rules),
            Self::DeleteRules { user, .. } => is_valid_name(user),
            Self::ChangeLink { name, change } => is_valid_name(name) && is_valid_link_change(change),
            Self::SetKvConfig { namespace, key, value } => {
                is_valid_name(namespace) && is_valid_name(key) && value.as_deref().is_none_or(is_valid_text)
            }
        }
    }
}

fn is_valid_link_change(change: &LinkChange) -> bool {
    let are_names = |names: &[String], max: usize| names.len() <= max && names.iter().all(|name| is_valid_name(name));
    match change {
        LinkChange::Put { settings } => {
            let credentials = settings.credentials.as_ref();
            are_names(&settings.source, LINK_NAME_SERVERS_MAX)
                && are_names(&settings.topics, LINK_PATTERNS_MAX)
                && settings.trust.as_deref().is_none_or(is_valid_text)
                && credentials.is_none_or(|given| is_valid_name(&given.user) && given.secret.is_well_formed())
        }
        // The topic gets one more attribute.
        LinkChange::PutTopic { config, queues, .. } => {
            is_valid_name(&config.name)
                && are_valid_attributes(&config.attributes)
                && config.attributes.len() < ATTRIBUTES_MAX
                && queues.iter().all(|queue| is_valid_name(&queue.broker_name))
        }
        LinkChange::FollowSettings { config, .. } => {
            is_valid_name(&config.name) && are_valid_attributes(&config.attributes)
        }
        LinkChange::AddGroups { groups: names } | LinkChange::Promote { topics: names, .. } => {
            are_names(names, usize::MAX)
        }
        LinkChange::SetGroupActive { group, .. } => is_valid_name(group),
        LinkChange::Delete | LinkChange::SetPaused { .. } => true,
    }
}

fn is_valid_name(name: &str) -> bool {
    !name.is_empty() && name.len() <= NAME_BYTES_MAX
}

fn is_valid_text(text: &str) -> bool {
    text.len() <= TEXT_BYTES_MAX
}

fn are_valid_attributes(attributes: &BTreeMap<String, String>) -> bool {
    attributes.len() <= ATTRIBUTES_MAX
        && attributes
            .iter()
            .all(|(name, value)| is_valid_name(name) && is_valid_text(value))
}
