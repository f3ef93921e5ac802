//! Headers for name-server requests: 100, 101, 102, 105, 205, 216, 219, 224.

use super::header;

header! {
    /// Request 105.
    RouteHeader<'a> {
        topic: &'a str = "topic",
        /// Whether the client accepts only standard JSON, whatever its version.
        accept_standard_json_only: Option<bool> = "acceptStandardJsonOnly",
    }
}

header! {
    /// Requests 101 and 102.
    KvHeader<'a> {
        namespace: &'a str = "namespace",
        key: &'a str = "key",
    }
}

header! {
    /// Request 100.
    PutKvHeader<'a> {
        namespace: &'a str = "namespace",
        key: &'a str = "key",
        value: &'a str = "value",
    }
}

header! {
    /// The response to request 101.
    KvResponse<'a> {
        /// The value found.
        value: Option<&'a str> = "value",
    }
}

header! {
    /// Request 219.
    NamespaceHeader<'a> {
        namespace: &'a str = "namespace",
    }
}

header! {
    /// Request 224.
    ClusterTopicsHeader<'a> {
        cluster: &'a str = "cluster",
    }
}

header! {
    /// Requests 205 and 327.
    BrokerNameHeader<'a> {
        broker_name: &'a str = "brokerName",
    }
}

header! {
    /// Request 216.
    DeleteTopicRouteHeader<'a> {
        topic: &'a str = "topic",
        /// Cluster name; if absent, all clusters.
        cluster: Option<&'a str> = "clusterName",
    }
}
