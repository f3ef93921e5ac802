//! Builds the response to a client's settings: its own settings, merged with the values that the server decides.
//!
//! Most of these values are required: without them clients fail at startup or later, each on different fields.

use flotilla_api::grpc::{ClientType, Language, Metric, RetryPolicy, Settings, settings};
use flotilla_api::limits::{LITE_NAME_BYTES_MAX, POP_MESSAGES_MAX};
use flotilla_cluster_view::Broker;
use flotilla_conversions::retry_policy::delays;
use flotilla_leader_requests::leader::send_check::body_bytes_max;
use flotilla_request_handlers::light::subscriptions;

use super::backoff::BackoffSupport;
use super::names::duration;

/// Attempts that a producer makes to send a message.
const SEND_ATTEMPTS: i32 = 3;
const SEND_BACKOFF_MS: u64 = 10;
const SEND_BACKOFF_MS_MAX: u64 = 1_000;
/// How long a receive waits for a message.
pub(super) const POLLING_MS_MAX: u64 = 20_000;
/// Attempts after the first one, for a consumer group without a record.
const RETRIES_MAX: i32 = 16;

/// Merges the server's values into a client's settings.
pub(super) fn for_client(broker: &Broker, mut client_settings: Settings) -> Settings {
    let kind = client_settings.client_type();
    let support = BackoffSupport::of(client_settings.user_agent.as_ref());
    client_settings.metric = Some(Metric::default());
    match &mut client_settings.pub_sub {
        Some(settings::PubSub::Publishing(publishing)) => {
            publishing.max_body_size = i32::try_from(body_bytes_max(&broker.settings)).unwrap_or(i32::MAX);
            publishing.validate_message_type = true;
            client_settings.backoff_policy = Some(RetryPolicy {
                max_attempts: SEND_ATTEMPTS,
                strategy: Some(support.exponential(SEND_BACKOFF_MS, SEND_BACKOFF_MS_MAX, 2.0)),
            });
        }
        Some(settings::PubSub::Subscription(subscription)) => {
            let group = subscription.group.as_ref().map(|group| group.name.as_str());
            let config = group.and_then(|group| broker.directory.subscription_group(group));
            let retries = config.as_ref().map_or(RETRIES_MAX, |config| config.retry_times_max);
            let policy = config.as_ref().and_then(|config| config.retry_policy.as_deref());
            subscription.fifo = Some(config.as_ref().is_some_and(|config| config.consume_message_orderly));
            subscription.receive_batch_size = i32::try_from(POP_MESSAGES_MAX).ok();
            subscription.long_polling_timeout = Some(duration(POLLING_MS_MAX));
            if matches!(kind, ClientType::LitePushConsumer | ClientType::LiteSimpleConsumer) {
                let light = config.as_ref().map(|config| config.light()).unwrap_or_default();
                subscription.lite_subscription_quota = i32::try_from(subscriptions::quota(&light)).ok();
                subscription.max_lite_topic_size = i32::try_from(LITE_NAME_BYTES_MAX).ok();
            }
            client_settings.backoff_policy = Some(RetryPolicy {
                max_attempts: retries.max(0).saturating_add(1),
                strategy: Some(support.strategy(&delays(policy))),
            });
        }
        None => {}
    }
    client_settings
}

/// Returns whether a client may miss the first response. Node.js clients may start waiting for it only after it has
/// arrived.
pub(super) fn needs_resend(client_settings: &Settings) -> bool {
    let agent = client_settings.user_agent.as_ref();
    agent.is_some_and(|agent| agent.language() == Language::NodeJs)
}
