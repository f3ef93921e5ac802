//! Headers for topic administration: requests 17, 21, 202, 215, 300, 351, 513.

use super::header;

header! {
    /// Requests 17 and 513.
    CreateTopicHeader<'a> {
        topic: &'a str = "topic",
        /// Template; unused.
        default_topic: Option<&'a str> = "defaultTopic",
        /// Number of readable queues.
        read_queues: i32 = "readQueueNums",
        /// Number of writable queues.
        write_queues: i32 = "writeQueueNums",
        /// Permission bits.
        perm: i32 = "perm",
        /// `SINGLE_TAG` or `MULTI_TAG`.
        topic_filter_type: Option<&'a str> = "topicFilterType",
        /// Unit flags; omitted by the C++ client.
        topic_sys_flag: Option<i32> = "topicSysFlag",
        /// Whether the topic is ordered; omitted by the C++ client.
        order: Option<bool> = "order",
        /// Changes of attributes: `+key=value,-key`.
        attributes: Option<&'a str> = "attributes",
        /// Whether to overwrite a static topic.
        force: Option<bool> = "force",
    }
}

header! {
    /// Requests 202, 215, 300 and 351.
    TopicHeader<'a> {
        topic: &'a str = "topic",
    }
}

header! {
    /// Request 21.
    TopicPageHeader<'a> {
        /// Index of the first topic to return, in a stable order.
        topic_sequence: Option<i32> = "topicSeq",
        /// Data version of the previous page.
        data_version: Option<&'a str> = "dataVersion",
        /// Maximum number of topics to return.
        max_topics: Option<i32> = "maxTopicNum",
    }
}

header! {
    /// The response to request 21.
    TopicPageResponse {
        /// Total number of topics.
        total_topics: Option<i32> = "totalTopicNum",
    }
}
