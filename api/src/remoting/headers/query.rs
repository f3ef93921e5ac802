//! Headers for message queries: requests 12, 33 and 321.

use super::header;

header! {
    /// Request 12.
    QueryMessageHeader<'a> {
        topic: &'a str = "topic",
        key: &'a str = "key",
        /// Maximum number of messages to return.
        max_messages: i32 = "maxNum",
        /// Earliest store time.
        begin_timestamp: i64 = "beginTimestamp",
        /// Latest store time.
        end_timestamp: i64 = "endTimestamp",
        /// Whether the key is a unique key.
        unique_key: Option<bool> = "_UNIQUE_KEY_QUERY",
    }
}

header! {
    /// The fields of request 12 that select an index. Clients up to 5.3 do not send them.
    QueryIndexHeader<'a> {
        /// `K` for keys, `U` for unique keys or [`TAG_INDEX`].
        index_type: Option<&'a str> = "indexType",
    }
}

/// The index type with which the key of request 12 is a tag.
pub const TAG_INDEX: &str = "T";

header! {
    /// The response to request 12.
    QueryMessageResponse {
        /// Time of the last index update.
        index_last_update_timestamp: i64 = "indexLastUpdateTimestamp",
        /// Last indexed position.
        index_last_update_position: i64 = "indexLastUpdatePhyoffset",
    }
}

header! {
    /// Request 33.
    ViewMessageHeader<'a> {
        /// Position of the message. Clients may send an arbitrary number.
        position: i64 = "offset",
        topic: Option<&'a str> = "topic",
    }
}

header! {
    /// Request 321.
    QueryQueueHeader<'a> {
        topic: &'a str = "topic",
        queue: i32 = "queueId",
        /// First queue offset to return.
        index: i64 = "index",
        /// Maximum number of entries to return.
        count: i32 = "count",
    }
}
