//! Maps requests to the permissions they require, with one list per protocol. Unlisted requests require a super user.
//!
//! Retry and dead-letter topics belong to their consumer group: a user who may consume as the group may read and write
//! them.

pub mod grpc;
pub mod http;
pub mod remoting;

use flotilla_api::light::LMQ_TOPIC;
use flotilla_errors::{ErrorKind, Failure};

use super::acl::group_of;
use super::{AccessDenied, Action, Resource};

/// Checks that at least one of the actions is permitted on a resource. An empty list requires a super user.
pub type PermissionCheck<'m> = dyn FnMut(&[Action], Resource<'_>) -> Result<(), AccessDenied> + 'm;

/// Either action allows reading: `Sub` for consumers, `Get` for observers.
const READ: &[Action] = &[Action::Sub, Action::Get];
/// Either action allows changing a consumer offset: `Sub` for consumers, `Update` for operators.
const UPDATE_OFFSET: &[Action] = &[Action::Sub, Action::Update];

/// No rule can grant this; it requires a super user.
const ONLY_SUPER: &[Action] = &[];

impl From<AccessDenied> for Failure {
    fn from(denied: AccessDenied) -> Self {
        Self::new(ErrorKind::NoPermission, denied.to_string())
    }
}

/// Returns the resource of a topic: the topic itself, or the consumer group that owns it.
fn topic(name: &str) -> Resource<'_> {
    group_of(name).map_or(Resource::Topic(name), Resource::Group)
}

/// Returns the actions that allow reading a topic's messages. Only super users read the topic that holds all LMQs, because
/// each LMQ has permissions of its own.
pub fn to_read<'a>(name: &str, actions: &'a [Action]) -> &'a [Action] {
    if name == LMQ_TOPIC { ONLY_SUPER } else { actions }
}

/// Checks the permission to send to a topic.
pub fn publish(name: &str, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
    match topic(name) {
        Resource::Topic(name) => may(&[Action::Pub], Resource::Topic(name)),
        group => may(&[Action::Sub], group),
    }
}

/// Checks the permission to change users and rules. Only super users have it: others could grant themselves anything.
pub fn change_users(may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
    may(ONLY_SUPER, Resource::Cluster)
}

/// Checks the permission to consume a topic as a consumer group.
pub fn consume(group: &str, name: &str, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
    may(to_read(name, &[Action::Sub]), topic(name))?;
    may(&[Action::Sub], Resource::Group(group))
}
