//! Validates topic and consumer group names as the official proxy does, and converts times and durations.

use std::time::Duration;

use flotilla_api::grpc::{self, Code, Resource};
use flotilla_api::names;

use super::error::GrpcError;

/// Longest name of a consumer group.
const GROUP_BYTES_MAX: usize = 120;

/// Returns the name of a request's topic, if it is a valid user topic.
pub(super) fn topic(topic: Option<Resource>) -> Result<String, GrpcError> {
    let name = topic.unwrap_or_default().name;
    check_topic(&name).map(|()| name)
}

pub(super) fn check_topic(name: &str) -> Result<(), GrpcError> {
    let illegal = |why: String| Err(GrpcError::new(Code::IllegalTopic, format!("topic {name:?}: {why}")));
    if let Err(error) = names::validate_topic(name) {
        return illegal(error.to_string());
    }
    if names::is_system_topic(name) {
        return illegal("the name is reserved for the system".to_owned());
    }
    Ok(())
}

/// Returns the name of a request's consumer group, if it is valid.
pub(super) fn group(group: Option<Resource>) -> Result<String, GrpcError> {
    let name = group.unwrap_or_default().name;
    let illegal = |why: String| {
        let text = format!("consumer group {name:?}: {why}");
        Err(GrpcError::new(Code::IllegalConsumerGroup, text))
    };
    if let Err(error) = names::validate_group(&name) {
        return illegal(error.to_string());
    }
    if name.len() > GROUP_BYTES_MAX {
        return illegal(format!("longer than {GROUP_BYTES_MAX} bytes"));
    }
    if names::is_system_group(&name) {
        return illegal("the name is reserved for the system".to_owned());
    }
    Ok(name)
}

/// Wraps a name in a `Resource`.
pub(super) fn resource(name: impl Into<String>) -> Resource {
    Resource {
        name: name.into(),
        ..Resource::default()
    }
}

/// Converts a duration to milliseconds. Returns `None` if it is negative or too large.
pub(super) fn millis(duration: grpc::Duration) -> Option<i64> {
    let duration = Duration::try_from(duration).ok()?;
    i64::try_from(duration.as_millis()).ok()
}

/// Converts Unix milliseconds to a timestamp.
pub(super) fn timestamp(ms: i64) -> grpc::Timestamp {
    grpc::Timestamp {
        seconds: ms.div_euclid(1_000),
        nanos: i32::try_from(ms.rem_euclid(1_000) * 1_000_000).unwrap_or_default(),
    }
}

/// Converts a timestamp to Unix milliseconds.
pub(super) fn time_ms(timestamp: grpc::Timestamp) -> i64 {
    let ms = timestamp.seconds.saturating_mul(1_000);
    ms.saturating_add(i64::from(timestamp.nanos / 1_000_000))
}

/// Converts milliseconds to a duration.
pub(super) fn duration(ms: u64) -> grpc::Duration {
    grpc::Duration {
        seconds: i64::try_from(ms / 1_000).unwrap_or(i64::MAX),
        nanos: i32::try_from(ms % 1_000 * 1_000_000).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_and_invalid_names_are_rejected() {
        let told = |name: &str| topic(Some(resource(name))).map_err(|error| error.code);
        assert_eq!(told("Orders"), Ok("Orders".to_owned()));
        for name in ["", " ", "a.b", "TBW102", "rmq_sys_x", &"t".repeat(128)] {
            assert_eq!(told(name), Err(Code::IllegalTopic), "{name}");
        }
        assert!(topic(None).is_err());
        let told = |name: &str| group(Some(resource(name))).map_err(|error| error.code);
        assert_eq!(told("Readers"), Ok("Readers".to_owned()));
        for name in ["", "a b", "CID_RMQ_SYS_x", "DEFAULT_CONSUMER", &"g".repeat(121)] {
            assert_eq!(told(name), Err(Code::IllegalConsumerGroup), "{name}");
        }
    }

    #[test]
    fn timestamps_and_durations_round_trip() {
        for ms in [0, 1, 1_700_000_000_123, -1] {
            assert_eq!(time_ms(timestamp(ms)), ms);
        }
        assert_eq!(millis(duration(1_500)), Some(1_500));
        assert_eq!(millis(grpc::Duration { seconds: -1, nanos: 0 }), None);
    }
}
