//! PULL_MESSAGE and LITE_PULL_MESSAGE.

use flotilla_api::filter;
use flotilla_api::light::LIGHT_QUEUE;
use flotilla_api::limits::{PULL_BYTES_MAX, PULL_MESSAGES_MAX};
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::{Envelope, RemotingCommand};
use flotilla_api::remoting::headers::pull::{
    PullMessageHeader, PullMessageResponse, SYS_COMMIT_OFFSET, SYS_SUBSCRIPTION, SYS_SUSPEND,
};
use flotilla_connected_clients::filters::CompiledFilters;
use flotilla_errors::{Failure, check_group};

use super::{IS_NOTICED, RemotingForm, malformed_response};
use crate::requests::pull::{MessageSelector, PullRequest};
use crate::requests::pull_result::{PullResponse, PullResult, PullStatus};
use crate::requests::queue_number;

pub fn decode(request: &RemotingCommand, filters: &CompiledFilters) -> Result<PullRequest, Failure> {
    let header = PullMessageHeader::decode(&request.fields)?;
    check_group(header.consumer_group)?;
    let light_queue = request.fields.get(LIGHT_QUEUE);
    if let Some(name) = light_queue {
        flotilla_api::light::validate(header.topic, name).map_err(Failure::invalid)?;
    }
    let selector = if header.has(SYS_SUBSCRIPTION) {
        MessageSelector::filter(filters, header.expression_type, header.subscription.unwrap_or_default())?
    } else {
        MessageSelector::Subscription {
            version: header.subscription_version,
            by_tags: header.expression_type.map(|kind| kind == filter::TAG),
        }
    };
    let limit = |requested: i32, max: usize| usize::try_from(requested).unwrap_or_default().clamp(1, max);
    let suspend_ms = if header.has(SYS_SUSPEND) {
        header.suspend_timeout_millis
    } else {
        0
    };
    Ok(PullRequest {
        consumer_group: header.consumer_group.to_owned(),
        topic: header.topic.to_owned(),
        queue: queue_number(header.queue),
        queue_offset: header.queue_offset,
        messages_max: limit(header.max_messages, PULL_MESSAGES_MAX),
        bytes_max: header
            .max_message_bytes
            .map_or(PULL_BYTES_MAX, |requested| limit(requested, PULL_BYTES_MAX)),
        suspend: PullRequest::suspend_for(suspend_ms),
        commit_offset: Some(header.commit_offset).filter(|offset| header.has(SYS_COMMIT_OFFSET) && *offset > 0),
        follows_resets: !request.fields.contains(IS_NOTICED),
        // The pulls of LMQ clients set this field too, but not to an offset.
        is_internal: request.fields.i64(IS_NOTICED).is_some(),
        light_queue: light_queue.map(str::to_owned),
        client_version: request.version,
        own_subscription: None,
        selector,
    })
}

impl RemotingForm for PullRequest {
    type Response = PullResponse;

    /// Leaves out the consumer offset, which the client's node stores.
    fn encode(&self) -> RemotingCommand {
        let (subscription, expression_type, subscription_version) = match &self.selector {
            MessageSelector::Filter { kind, expression, .. } => (Some(expression.as_str()), kind.as_deref(), 0),
            MessageSelector::Subscription { version, by_tags } => {
                let kind = by_tags.map(|by_tags| if by_tags { filter::TAG } else { filter::SQL92 });
                (None, kind, *version)
            }
        };
        let header = PullMessageHeader {
            consumer_group: &self.consumer_group,
            topic: &self.topic,
            queue: self.queue.cast_signed(),
            queue_offset: self.queue_offset,
            max_messages: i32::try_from(self.messages_max).unwrap_or(i32::MAX),
            sys_flag: subscription.map_or(0, |_| SYS_SUBSCRIPTION) | self.suspend.map_or(0, |_| SYS_SUSPEND),
            commit_offset: 0,
            suspend_timeout_millis: self.suspend.map_or(0, |suspend| suspend.as_millis() as i64),
            subscription,
            subscription_version,
            expression_type,
            max_message_bytes: i32::try_from(self.bytes_max).ok(),
            request_source: None,
        };
        let mut request = RemotingCommand::request(codes::PULL_MESSAGE);
        header.encode(&mut request.fields);
        request.fields.push_some(LIGHT_QUEUE, self.light_queue.as_deref());
        match (self.is_internal, self.follows_resets) {
            (true, _) => request.with_field(IS_NOTICED, self.queue_offset),
            (false, false) => request.with_field(IS_NOTICED, true),
            (false, true) => request,
        }
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<PullResponse, Failure> {
        let of_code = || {
            PullStatus::ALL
                .into_iter()
                .filter(|status| status.code(self.queue_offset) == response.code)
        };
        let named = of_code().find(|status| response.remark.as_deref() == Some(status.remark()));
        let Some(status) = named.or_else(|| of_code().next()) else {
            return Err(Failure::of_response(response));
        };
        let header = PullMessageResponse::decode(&response.fields).map_err(malformed_response)?;
        let result = PullResult {
            status,
            next_offset: header.next_begin_offset,
            min_offset: header.min_offset,
            max_offset: header.max_offset,
        };
        Ok(result.with_body(response.body))
    }
}

pub fn encode_response(
    envelope: Envelope,
    pull: &PullRequest,
    PullResponse { result, body }: PullResponse,
) -> RemotingCommand {
    let mut response = envelope.response(result.status.code(pull.queue_offset));
    let header = PullMessageResponse {
        suggest_which_broker_id: 0,
        next_begin_offset: result.next_offset,
        min_offset: result.min_offset,
        max_offset: result.max_offset,
        offset_delta: None,
        topic_sys_flag: Some(0),
        group_sys_flag: Some(0),
        forbidden_type: None,
    };
    header.encode(&mut response.fields);
    response.with_remark(result.status.remark()).with_body(body)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use flotilla_api::filter::Filter;
    use flotilla_api::limits::{PULL_BYTES_MAX, PULL_MESSAGES_MAX};
    use flotilla_api::remoting::codes::request as codes;
    use flotilla_state::Subscription;

    use super::*;

    fn request(sys_flag: i32, subscription: Option<&str>, expression_type: Option<&str>) -> RemotingCommand {
        let mut request = RemotingCommand::request(codes::PULL_MESSAGE);
        let header = PullMessageHeader {
            max_messages: 1_000,
            sys_flag,
            commit_offset: 5,
            suspend_timeout_millis: 60_000,
            subscription,
            subscription_version: 11,
            expression_type,
            max_message_bytes: Some(i32::MAX),
            consumer_group: "G",
            topic: "T",
            queue: 3,
            queue_offset: 7,
            request_source: None,
        };
        header.encode(&mut request.fields);
        request
    }

    fn decode(request: &RemotingCommand) -> Result<PullRequest, Failure> {
        super::decode(request, &CompiledFilters::default())
    }

    fn filter_of(pull: PullRequest) -> Option<Filter> {
        match pull.selector {
            MessageSelector::Filter { filter, .. } => Some(filter),
            MessageSelector::Subscription { .. } => None,
        }
    }

    #[test]
    fn pull_and_its_response_round_trip() {
        let of_lmq = PullRequest {
            follows_resets: false,
            ..PullRequest::new("G", "T", 3, 7, 5)
        };
        let subscribed = decode(&request(SYS_SUSPEND, None, Some("SQL92"))).unwrap();
        for pull in [subscribed, of_lmq, PullRequest::internal("G/a", "T", 3, 7, 1)] {
            assert_eq!(decode(&pull.encode()).as_ref(), Ok(&pull));
            for status in PullStatus::ALL {
                let result = PullResult {
                    status,
                    next_offset: 8,
                    min_offset: 1,
                    max_offset: 9,
                };
                let response = encode_response(Envelope::of(codes::PULL_MESSAGE), &pull, result.empty());
                assert_eq!(pull.decode_response(response), Ok(result.empty()));
            }
            let failure = Failure::no_topic("T");
            assert_eq!(pull.decode_response(failure.fill_response(pull.encode())), Err(failure));
        }
    }

    fn of_version_11(by_tags: Option<bool>) -> MessageSelector {
        MessageSelector::Subscription { version: 11, by_tags }
    }

    #[test]
    fn only_tag_expression_type_marks_pull_as_client_filtered() {
        for (kind, by_tags) in [(Some("TAG"), Some(true)), (Some("SQL92"), Some(false)), (None, None)] {
            let pull = decode(&request(SYS_SUSPEND, None, kind)).unwrap();
            assert_eq!(pull.selector, of_version_11(by_tags), "{kind:?}");
        }
    }

    #[test]
    fn pull_flags_are_decoded_and_limits_are_capped() {
        let pull = decode(&request(SYS_SUSPEND | SYS_COMMIT_OFFSET, None, None)).unwrap();
        assert_eq!(
            pull.suspend,
            Some(Duration::from_secs(20)),
            "clients wait 30 s for the answer"
        );
        assert_eq!(pull.commit_offset, Some(5));
        assert_eq!((pull.messages_max, pull.bytes_max), (PULL_MESSAGES_MAX, PULL_BYTES_MAX));
        assert_eq!(pull.selector, of_version_11(None));

        let pull = decode(&request(SYS_SUBSCRIPTION, Some("TagA || TagB"), None)).unwrap();
        assert_eq!((pull.suspend, pull.commit_offset), (None, None));
        assert!(pull.follows_resets);
        assert_eq!(filter_of(pull), Filter::parse(None, "TagB||TagA").ok());
    }

    #[test]
    fn older_subscription_does_not_replace_requested_version() {
        let known = |version| Subscription {
            topic: "T".to_owned(),
            expression_type: "TAG".to_owned(),
            expression: "TagA".to_owned(),
            version,
        };
        let requested = decode(&request(SYS_SUSPEND, None, None)).unwrap();
        let forwarded = |known| requested.with_subscription(&CompiledFilters::default(), known).encode();
        for unknown in [None, Some(known(10))] {
            let told = forwarded(unknown);
            assert_eq!(
                told.fields,
                requested.encode().fields,
                "the owner compares the versions"
            );
            assert_eq!(decode(&told).unwrap().selector, of_version_11(None));
        }
        for enough in [11, 12] {
            let told = forwarded(Some(known(enough)));
            let pull = decode(&told).unwrap();
            assert!(pull.suspend.is_some(), "the other flags stay");
            assert_eq!(filter_of(pull), Filter::parse(None, "TagA").ok());
        }
    }

    #[test]
    fn filters_that_cannot_be_served_are_refused_with_their_codes() {
        let code = |kind, expression| {
            decode(&request(SYS_SUBSCRIPTION, Some(expression), kind))
                .map_or_else(|failure| failure.code_and_remark().0, |_| 0)
        };
        assert_eq!(code(Some("SQL92"), "a > 1"), 0);
        assert_eq!(code(Some("SQL92"), "a > 'x'"), 23);
        assert_eq!(code(Some("XPATH"), "a"), 23);
        assert_eq!(code(Some("TAG"), "||"), 23);
    }
}
