//! Defines the requests that leaders serve, and their responses. The protocol servers and background tasks construct them.

pub mod ack;
pub mod admin;
pub mod light;
pub mod membership;
pub mod offsets;
pub mod pop;
pub mod pull;
pub mod pull_result;
pub mod send;
pub mod stored_message;

use flotilla_api::light as light_names;
use flotilla_errors::{Failure, check_group};
use flotilla_state::limits::NAME_BYTES_MAX;

/// Converts a queue id from the wire. A negative id maps to a queue that does not exist.
pub fn queue_number(queue: i32) -> u32 {
    u32::try_from(queue).unwrap_or(u32::MAX)
}

/// Returns the scoped group for a consumer group and a light queue, or an error if the two do not form one.
pub fn scoped_group(consumer_group: &str, topic: &str, name: &str) -> Result<String, Failure> {
    light_names::validate(topic, name).map_err(Failure::invalid)?;
    let group = flotilla_state::light::scoped(consumer_group, name);
    match group.len() <= NAME_BYTES_MAX {
        true => Ok(group),
        false => Err(Failure::invalid(format!(
            "the names of the consumer group and the light queue must together be shorter than {NAME_BYTES_MAX} bytes"
        ))),
    }
}

/// Returns the group whose state a request refers to. A request names a light queue separately, so that permissions are checked
/// for the consumer group itself.
pub fn group_of(consumer_group: &str, topic: &str, light_queue: Option<&str>) -> Result<String, Failure> {
    check_group(consumer_group)?;
    match light_queue {
        Some(name) => scoped_group(consumer_group, topic, name),
        None => Ok(consumer_group.to_owned()),
    }
}

/// Rejects a group, scoped or not, that [`group_of`] would not return.
pub fn check_scoped_group(group: &str, topic: &str) -> Result<(), Failure> {
    let (consumer_group, light_queue) = flotilla_state::light::split(group);
    group_of(consumer_group, topic, light_queue).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn light_queue_is_named_separately_and_names_are_bounded() {
        assert!(group_of("G/a", "T", None).is_err());
        assert_eq!(group_of("G", "T", Some("a")).as_deref(), Ok("G/a"));
        assert!(check_scoped_group("G/a", "T").is_ok() && check_scoped_group("a b/c", "T").is_err());
        assert!(scoped_group(&"g".repeat(200), "T", &"n".repeat(55)).is_err());
    }
}
