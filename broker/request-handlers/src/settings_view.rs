//! Handles GET_BROKER_CONFIG and GET_NAMESRV_CONFIG: reports the settings of this process under RocketMQ's names.

use flotilla_api::limits::MESSAGE_BYTES_MAX;
use flotilla_api::remoting::bodies::DataVersion;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::admin::BrokerConfigResponse;
use flotilla_cluster_view::{Broker, store_host};
use flotilla_config::{Flush, Settings, TlsMode};
use flotilla_errors::Failure;

use crate::route;

/// Handles GET_BROKER_CONFIG.
pub fn broker_config(broker: &Broker, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let (settings, policy) = (&broker.settings, broker.directory.policy());
    let address = store_host(broker);
    let mut lines = vec![
        ("brokerName", route::own_name(broker)),
        ("nodeName", broker.node.clone()),
        ("brokerClusterName", broker.cluster.clone()),
        ("brokerIP1", address.ip().to_string()),
        ("listenPort", address.port().to_string()),
        ("autoCreateTopicEnable", policy.auto_create_topics.to_string()),
        ("defaultTopicQueueNums", policy.default_queues.to_string()),
    ];
    lines.extend(local_entries(settings));
    let version = DataVersion::default().to_bytes();
    let mut response = RemotingCommand::response(request, response::SUCCESS);
    let header = BrokerConfigResponse {
        version: &String::from_utf8_lossy(&version),
    };
    header.encode(&mut response.fields);
    Ok(response.with_body(format_properties(&lines)))
}

/// Returns the entries that do not depend on the cluster, under RocketMQ's names where an equivalent exists.
fn local_entries(settings: &Settings) -> Vec<(&'static str, String)> {
    let policy = &settings.policy;
    let flush = match settings.log.flush {
        Flush::Sync => "SYNC_FLUSH",
        Flush::Async => "ASYNC_FLUSH",
    };
    let message_bytes_max = policy.message_bytes_max.min(MESSAGE_BYTES_MAX);
    vec![
        ("brokerId", "0".to_owned()),
        // A send is acknowledged once a quorum has it.
        ("brokerRole", "SYNC_MASTER".to_owned()),
        ("brokerPermission", "6".to_owned()),
        ("autoCreateSubscriptionGroup", "true".to_owned()),
        ("enablePropertyFilter", "true".to_owned()),
        ("fileReservedTime", policy.retention_hours.to_string()),
        ("filterServerNums", "0".to_owned()),
        ("flushDiskType", flush.to_owned()),
        ("mappedFileSizeCommitLog", settings.log.file_bytes.to_string()),
        ("diskMaxUsedSpaceRatio", policy.disk_used_percent_max.to_string()),
        ("maxMessageSize", message_bytes_max.to_string()),
        ("messageDelayLevel", policy.delay_levels.to_string()),
        ("transactionCheckMax", policy.transaction_checks_max.to_string()),
        ("transactionCheckInterval", policy.transaction_check_ms().to_string()),
        ("msgTraceTopicName", "RMQ_SYS_TRACE_TOPIC".to_owned()),
        ("slaveReadEnable", "true".to_owned()),
        ("storePathRootDir", settings.data.display().to_string()),
        ("traceOn", "true".to_owned()),
        ("traceTopicEnable", "true".to_owned()),
        ("useTLS", (settings.tls.mode != TlsMode::Disabled).to_string()),
        ("connectionsMax", policy.connections_max.to_string()),
        ("parkedPullsMax", policy.parked_pulls_max.to_string()),
        ("retentionBytes", policy.retention_bytes.to_string()),
        ("httpPort", settings.ports.http.to_string()),
        ("peerPort", settings.ports.peer.to_string()),
        ("controllers", settings.controllers.join(";")),
    ]
}

/// Handles GET_NAMESRV_CONFIG. Every process acts as a name server.
pub fn name_server_config(broker: &Broker, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let settings = &broker.settings;
    let lines = [
        ("clusterName", broker.cluster.clone()),
        ("nodeName", broker.node.clone()),
        ("listenPort", settings.ports.name_server.to_string()),
        ("bindAddress", settings.listen.clone()),
        ("orderMessageEnable", "false".to_owned()),
        ("controllers", settings.controllers.join(";")),
    ];
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(format_properties(&lines)))
}

/// Formats the entries as Java properties, one per line.
fn format_properties(lines: &[(&str, String)]) -> String {
    let line = |(key, value): &(&str, String)| format!("{key}={}\n", value.replace('\\', "\\\\").replace('\n', " "));
    lines.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `exportConfigs` fails if one of them is missing.
    #[test]
    fn broker_config_includes_keys_required_by_admin_tools() {
        let told = format_properties(&local_entries(&Settings::default()));
        for key in [
            "brokerId",
            "brokerRole",
            "fileReservedTime",
            "filterServerNums",
            "flushDiskType",
            "maxMessageSize",
            "messageDelayLevel",
            "msgTraceTopicName",
            "slaveReadEnable",
            "traceOn",
            "traceTopicEnable",
            "useTLS",
            "autoCreateSubscriptionGroup",
        ] {
            assert!(told.lines().any(|line| line.starts_with(&format!("{key}="))), "{key}");
        }
        assert_eq!(
            format_properties(&[("path", "C:\\x\ny".to_owned())]),
            "path=C:\\\\x y\n"
        );
    }
}
