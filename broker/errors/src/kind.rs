//! The table of errors: what each means for the caller, and how each protocol reports it. `docs/errors.md` is generated from it.

use flotilla_api::grpc::Code;
use flotilla_api::remoting::codes::response;

/// Whether a failed request has changed anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    None,
    Unknown,
}

/// Whether the same request can succeed later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// Not until the request or the cluster's settings change.
    No,
    /// After a backoff, or at another node.
    Yes,
    /// Yes, but it may then take effect twice.
    IfIdempotent,
}

/// One row of the table.
#[derive(Clone, Copy, Debug)]
pub struct ErrorRow {
    pub meaning: &'static str,
    pub effect: Effect,
    pub retry: Retry,
    pub remoting: i32,
    pub grpc: Code,
    pub http: u16,
}

macro_rules! error_kinds {
    ($(#[doc = $meaning:literal] $kind:ident: $effect:ident, $retry:ident, $remoting:ident, $grpc:ident, $http:literal;)*) => {
        /// The kinds of failure that a client can tell apart.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ErrorKind {
            $(#[doc = $meaning] $kind,)*
            /// Another remoting code, from a link's source, a client or a newer node.
            Other(i32),
        }

        impl ErrorKind {
            /// All kinds but [`Self::Other`]. Of those that share a remoting code, the most general comes first.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            pub fn row(self) -> ErrorRow {
                match self {
                    $(Self::$kind => ErrorRow {
                        meaning: $meaning,
                        effect: Effect::$effect,
                        retry: Retry::$retry,
                        remoting: response::$remoting,
                        grpc: Code::$grpc,
                        http: $http,
                    },)*
                    Self::Other(remoting) => ErrorRow { remoting, ..Self::Rejected.row() },
                }
            }
        }
    };
}

error_kinds! {
    /// The request is malformed, or the current state does not allow it. The text says why.
    Rejected: None, No, SYSTEM_ERROR, InternalServerError, 500;
    /// The leader failed or timed out after it had received the request. The text starts with `[UNKNOWN]`.
    Unknown: Unknown, IfIdempotent, SYSTEM_ERROR, ProxyTimeout, 503;
    // 14 is the only code that makes every client retry on another broker (Java 4.9 does not retry 2).
    /// The Raft group has no leader, the queue is moving, a disk is full, or the controllers cannot be reached.
    Unavailable: None, Yes, SERVICE_NOT_AVAILABLE, TooManyRequests, 503;
    /// Too many requests are waiting for the queue or its Raft group.
    Busy: None, Yes, SERVICE_NOT_AVAILABLE, TooManyRequests, 429;
    /// Added queues have moved the message's ordering key, and the node does not know them yet. The text starts with `[KEY_MOVED]`.
    KeyMoved: None, Yes, SERVICE_NOT_AVAILABLE, TooManyRequests, 503;
    /// A memory budget of the node is used up, or a consumer group has too many unacknowledged messages.
    Overloaded: None, Yes, SYSTEM_BUSY, TooManyRequests, 429;
    /// The topic's send limit is reached.
    RateLimited: None, Yes, FLOW_CONTROL, TooManyRequests, 429;
    /// The node has too many waiting pops.
    PollingFull: None, Yes, POLLING_FULL, TooManyRequests, 429;
    /// The node failed to read from its disk or from the bucket.
    ReadFailed: None, Yes, SYSTEM_ERROR, InternalServerError, 500;
    /// The user lacks a permission, or the settings of the topic or consumer group forbid the request.
    NoPermission: None, No, NO_PERMISSION, Forbidden, 409;
    /// An argument is out of range.
    InvalidArgument: None, No, INVALID_PARAMETER, BadRequest, 400;
    /// The message is too large, or has properties that its topic does not accept.
    IllegalMessage: None, No, MESSAGE_ILLEGAL, BadRequest, 400;
    /// The filter expression cannot be parsed.
    IllegalFilter: None, No, SUBSCRIPTION_PARSE_FAILED, IllegalFilterExpression, 400;
    /// The filter expression of the consumer group's subscription cannot be parsed.
    IllegalSubscription: None, No, FILTER_DATA_NOT_EXIST, InternalServerError, 400;
    /// The request comes too late, such as the recall of a message that is due.
    IllegalOperation: None, No, ILLEGAL_OPERATION, InternalServerError, 409;
    /// The receipt handle names no message of its queue.
    InvalidHandle: None, No, NO_MESSAGE, InvalidReceiptHandle, 400;
    /// The message has been acknowledged, or delivered again with another receipt handle.
    NotInFlight: None, No, SYSTEM_ERROR, InvalidReceiptHandle, 409;
    /// The topic does not exist.
    NoTopic: None, No, TOPIC_NOT_EXIST, TopicNotFound, 404;
    /// The consumer group does not exist.
    NoConsumerGroup: None, No, SUBSCRIPTION_GROUP_NOT_EXIST, ConsumerGroupNotFound, 404;
    /// The consumer offset, message or setting does not exist.
    NotFound: None, No, QUERY_NOT_FOUND, InternalServerError, 404;
    /// The user does not exist.
    NoUser: None, No, USER_NOT_EXIST, InternalServerError, 404;
    /// The access rule does not exist.
    NoRule: None, No, POLICY_NOT_EXIST, InternalServerError, 404;
    /// The consumer has not announced its subscription with a heartbeat yet.
    NoSubscription: None, Yes, SUBSCRIPTION_NOT_EXIST, InternalServerError, 409;
    /// The consumer has not announced the newest version of its subscription yet.
    OutdatedSubscription: None, Yes, SUBSCRIPTION_NOT_LATEST, InternalServerError, 409;
    /// The consumer group has reached its limit of subscriptions to light queues.
    TooManySubscriptions: None, No, LITE_SUBSCRIPTION_QUOTA_EXCEEDED, LiteSubscriptionQuotaExceeded, 429;
    /// The request needs a consumer that is not connected.
    ConsumerOffline: None, No, CONSUMER_NOT_ONLINE, InternalServerError, 409;
    /// The request was passed to a consumer, which did not respond in time.
    ConsumerTimeout: Unknown, IfIdempotent, CONSUME_MSG_TIMEOUT, InternalServerError, 503;
    /// Flotilla does not implement the request.
    NotSupported: None, No, REQUEST_CODE_NOT_SUPPORTED, NotImplemented, 501;
}
