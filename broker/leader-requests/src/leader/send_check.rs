//! Validates new messages for all protocols. Messages that official producers would not send are rejected; an empty
//! body, for example, permanently stalls 4.9 consumers.
//!
//! A copy of a stored message is not validated again, so that an accepted message can always be retried and
//! dead-lettered.

use flotilla_api::limits::{MESSAGE_BYTES_MAX, NEW_PROPERTIES_BYTES_MAX, PROPERTIES_BYTES_MAX};
use flotilla_api::message::SYS_COMPRESSED;
use flotilla_api::names;
use flotilla_cluster_view::Broker;
use flotilla_config::Settings;
use flotilla_controller::topic::PERM_WRITE;
use flotilla_conversions::message_body::has_valid_compression_header;
use flotilla_errors::{ErrorKind, Failure, check_topic};

/// The remark for a batch sent to a retry topic.
pub const NO_BATCH_OF_RETRIES: &str = "batches cannot be sent to retry topics";
/// The remark for a message that names LMQs but is not stored at once and by itself.
pub const NO_DISPATCH: &str =
    "a half message or a message in a batch cannot be dispatched to light queues: send it as a single, plain message";

/// The size limits for one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageLimits {
    body_bytes_max: usize,
    properties_bytes_max: usize,
    is_copy: bool,
}

impl MessageLimits {
    /// Returns the limits for sends under this producer group.
    pub fn for_producer(broker: &Broker, producer_group: &str) -> Self {
        Self::new(body_bytes_max(&broker.settings), producer_group)
    }

    fn new(body_bytes_max: usize, producer_group: &str) -> Self {
        let is_copy = producer_group == names::CLIENT_INNER_PRODUCER;
        Self {
            body_bytes_max: if is_copy { MESSAGE_BYTES_MAX } else { body_bytes_max },
            properties_bytes_max: match is_copy {
                true => PROPERTIES_BYTES_MAX,
                false => NEW_PROPERTIES_BYTES_MAX,
            },
            is_copy,
        }
    }

    /// Validates a message with the properties that will be stored.
    pub fn check(&self, sys_flag: i32, body: &[u8], properties: &str) -> Result<(), Failure> {
        if let Some(fault) = body_size_error(body.len(), self.body_bytes_max) {
            return Err(illegal(fault));
        }
        if properties.len() > self.properties_bytes_max {
            let (bytes, max) = (properties.len(), self.properties_bytes_max);
            return Err(illegal(format!(
                "the properties have {bytes} bytes, at most {max} are allowed"
            )));
        }
        if self.is_copy {
            return Ok(());
        }
        check_readable(sys_flag, body)
    }

    /// Checks a batch as a whole.
    pub fn check_batch(&self, topic: &str, body: &[u8]) -> Result<(), Failure> {
        if names::group_of_retry_topic(topic).is_some() {
            return Err(illegal(NO_BATCH_OF_RETRIES));
        }
        body_size_error(body.len(), self.body_bytes_max).map_or(Ok(()), |fault| Err(illegal(fault)))
    }
}

/// Rejects a body that consumers cannot read.
pub fn check_readable(sys_flag: i32, body: &[u8]) -> Result<(), Failure> {
    if body.is_empty() {
        return Err(illegal("the message body length is zero"));
    }
    if sys_flag & SYS_COMPRESSED != 0 && !has_valid_compression_header(sys_flag, body) {
        // A consumer that fails to decompress one message also drops the following ones.
        return Err(illegal("the message body is not compressed as its sysFlag says"));
    }
    Ok(())
}

/// Returns the maximum body size that this node accepts.
pub fn body_bytes_max(settings: &Settings) -> usize {
    settings.policy.message_bytes_max.min(MESSAGE_BYTES_MAX)
}

/// Returns the error text for an oversized body, or `None` if the size is allowed.
pub fn body_size_error(bytes: usize, bytes_max: usize) -> Option<String> {
    (bytes > bytes_max).then(|| format!("the message body has {bytes} bytes, at most {bytes_max} are allowed"))
}

/// Returns the failure for a message that can never be accepted.
pub fn illegal(remark: impl Into<String>) -> Failure {
    Failure::new(ErrorKind::IllegalMessage, remark)
}

/// Rejects a send to a topic that is not writable.
pub fn check_writable(topic: &str, perm: u8) -> Result<(), Failure> {
    if perm & PERM_WRITE == 0 {
        let remark = format!("the topic[{topic}] is not writable");
        return Err(Failure::new(ErrorKind::NoPermission, remark));
    }
    Ok(())
}

/// Rejects a send to an invalid or reserved topic name.
pub fn check_name(topic: &str) -> Result<(), Failure> {
    check_topic(topic)?;
    if names::is_send_forbidden(topic) {
        return Err(Failure::new(
            ErrorKind::NoPermission,
            format!("the topic[{topic}] is reserved for the server"),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use flotilla_api::remoting::codes::response;

    use super::*;

    #[test]
    fn invalid_and_reserved_topic_names_return_distinct_codes() {
        assert_eq!(check_name("a topic").unwrap_err().code_and_remark().0, 29);
        assert_eq!(check_name("SCHEDULE_TOPIC_XXXX").unwrap_err().code_and_remark().0, 16);
        assert_eq!(check_name("%RETRY%G"), Ok(()));
    }

    #[test]
    fn message_limits_match_official_producers() {
        let limits = MessageLimits::new(10, "PG");
        let check = |sys_flag, body: &[u8], properties: usize| {
            let checked = limits.check(sys_flag, body, &"x".repeat(properties));
            checked.map_err(|failure| failure.code_and_remark().0)
        };
        assert_eq!(check(0, b"body", NEW_PROPERTIES_BYTES_MAX), Ok(()));
        let zlib = [0x78, 0x5e, 0x03, 0x00];
        assert_eq!(check(SYS_COMPRESSED, &zlib, 0), Ok(()));
        for (sys_flag, body, properties) in [
            (0, "", 0),
            (0, "eleven byte", 0),
            (0, "body", NEW_PROPERTIES_BYTES_MAX + 1),
            (SYS_COMPRESSED, "body", 0),
        ] {
            let checked = check(sys_flag, body.as_bytes(), properties);
            assert_eq!(checked, Err(response::MESSAGE_ILLEGAL), "{body:?}");
        }
        assert!(limits.check_batch("T", &[0; 10]).is_ok() && limits.check_batch("T", &[0; 11]).is_err());
        assert!(limits.check_batch("%RETRY%G", &[0; 10]).is_err());
    }

    #[test]
    fn inner_producer_is_exempt_from_new_message_limits() {
        let properties = "x".repeat(PROPERTIES_BYTES_MAX);
        let limits = MessageLimits::new(10, names::CLIENT_INNER_PRODUCER);
        assert_eq!(limits.check(0, b"eleven byte", &properties), Ok(()));
        assert_eq!(
            limits.check(SYS_COMPRESSED, b"", ""),
            Ok(()),
            "stored by an earlier release"
        );
    }
}
