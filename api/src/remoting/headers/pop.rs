//! POP: requests 200050 to 200055 and their responses.

use super::header;

/// initMode: a consumer group without an offset starts at the queue's first message; any other value: at its end.
pub const INIT_MODE_MIN: i32 = 0;
/// reviveQid of messages that are handed out in any order: the official server's are 0 to 7, and mean nothing here.
pub const REVIVE_QUEUE: i32 = 0;
/// reviveQid of messages that are handed out in order.
pub const REVIVE_QUEUE_ORDERED: i32 = 999;

header! {
    /// Request 200050.
    PopMessageHeader<'a> {
        consumer_group: &'a str = "consumerGroup",
        topic: &'a str = "topic",
        /// Queue number; -1: any.
        queue: i32 = "queueId",
        /// Most messages wanted.
        max_messages: i32 = "maxMsgNums",
        /// How long, in milliseconds, nobody else gets what is not acknowledged.
        invisible_time: i64 = "invisibleTime",
        /// How long, in milliseconds from `born_time`, to hold the request when there is no message.
        poll_time: Option<i64> = "pollTime",
        /// When the client made the request.
        born_time: Option<i64> = "bornTime",
        /// Where a consumer group without an offset starts.
        init_mode: Option<i32> = "initMode",
        /// `TAG` (also when missing) or `SQL92`.
        expression_type: Option<&'a str> = "expType",
        /// Filter expression; nothing: all messages.
        expression: Option<&'a str> = "exp",
        /// In order, one batch at a time.
        order: Option<bool> = "order",
        /// Names an ordered pop: asked again it gets the same.
        attempt: Option<&'a str> = "attemptId",
    }
}

header! {
    /// The answer to 200050, which all clients need whole.
    PopMessageResponse<'a> {
        /// When the messages were handed out.
        pop_time: i64 = "popTime",
        /// For how long.
        invisible_time: i64 = "invisibleTime",
        /// [`REVIVE_QUEUE`] or [`REVIVE_QUEUE_ORDERED`].
        revive_queue: i32 = "reviveQid",
        /// Messages that are left.
        rest: i64 = "restNum",
        /// Of each queue, the first queue offset of the answer.
        start_offsets: Option<&'a str> = "startOffsetInfo",
        /// Of each queue, all of them.
        message_offsets: Option<&'a str> = "msgOffsetInfo",
        /// How often they were handed out before, if in order.
        order_counts: Option<&'a str> = "orderCountInfo",
    }
}

header! {
    /// Request 200051.
    AckMessageHeader<'a> {
        consumer_group: &'a str = "consumerGroup",
        topic: &'a str = "topic",
        queue: i32 = "queueId",
        /// The handle.
        extra_info: &'a str = "extraInfo",
        /// Queue offset.
        offset: i64 = "offset",
    }
}

header! {
    /// Request 200053.
    ChangeInvisibleTimeHeader<'a> {
        consumer_group: &'a str = "consumerGroup",
        topic: &'a str = "topic",
        queue: i32 = "queueId",
        /// The handle.
        extra_info: &'a str = "extraInfo",
        /// Queue offset.
        offset: i64 = "offset",
        /// For how long from now.
        invisible_time: i64 = "invisibleTime",
    }
}

header! {
    /// The answer to 200053: what the new handle is made of.
    ChangeInvisibleTimeResponse {
        /// When.
        pop_time: i64 = "popTime",
        /// For how long.
        invisible_time: i64 = "invisibleTime",
        /// [`REVIVE_QUEUE`] or [`REVIVE_QUEUE_ORDERED`].
        revive_queue: i32 = "reviveQid",
    }
}

header! {
    /// Request 200054.
    NotificationHeader<'a> {
        consumer_group: &'a str = "consumerGroup",
        topic: &'a str = "topic",
        /// Queue number; -1: any.
        queue: i32 = "queueId",
        /// How long, in milliseconds from `born_time`, to hold the request when there is no message.
        poll_time: Option<i64> = "pollTime",
        /// When the client made the request.
        born_time: Option<i64> = "bornTime",
        /// In order, one batch at a time.
        order: Option<bool> = "order",
        /// Names an ordered pop.
        attempt: Option<&'a str> = "attemptId",
    }
}

header! {
    /// The answer to 200054.
    NotificationResponse {
        /// There is something to pop.
        has_message: bool = "hasMsg",
        /// Too many wait already.
        polling_full: bool = "pollingFull",
    }
}

header! {
    /// Requests 200052, which asks for messages, and 200055.
    PeekMessageHeader<'a> {
        consumer_group: &'a str = "consumerGroup",
        topic: &'a str = "topic",
        /// Queue number; -1: any.
        queue: i32 = "queueId",
        /// Most messages wanted; 200052 only.
        max_messages: Option<i32> = "maxMsgNums",
    }
}

header! {
    /// The answer to 200055.
    PollingInfoResponse {
        /// Requests that wait.
        polling: i32 = "pollingNum",
    }
}
