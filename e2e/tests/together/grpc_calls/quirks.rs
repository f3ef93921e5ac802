//! Tests what single clients depend on, by making their calls. Those for C++ and C# are not installed for the tests.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use flotilla_api::grpc::{
    Address, AddressScheme, ClientType, Code, Encoding, Endpoints, HeartbeatRequest, NotifyClientTerminationRequest,
    Permission, QueryRouteRequest, QueryRouteResponse, ReceiveMessageRequest,
};
use flotilla_bench::caller::Caller;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::grpc_requests::{message, message_with, named, seconds};
use flotilla_e2e::{grpc_flows, time_bound, wait};

use super::telemetry::renewed;
use super::wire::{Wire, framed};
use super::{
    GROUP, ORDERED, TIMEOUT, TOPIC, create_consumed_topic, expect, give_up, handle, next, receive, run, some, take,
};

/// "hello", compressed with zlib.
const ZLIB_HELLO: [u8; 13] = [120, 156, 203, 72, 205, 201, 201, 7, 0, 6, 44, 2, 21];

fn start(nodes: usize) -> Result<Cluster> {
    let cluster = Cluster::steady(nodes)?;
    create_consumed_topic(&cluster)?;
    Ok(cluster)
}

#[test]
fn a_zlib_body_labelled_gzip_is_delivered_decompressed() -> Result<()> {
    let cluster = start(1)?;
    let labelled = |body: &[u8]| {
        message_with(TOPIC, body.to_vec(), |system| {
            system.body_encoding = Encoding::Gzip.into()
        })
    };
    run(async {
        let caller = Caller::connect(cluster.grpc(0), "cpp".to_owned()).await?;
        let truncated = labelled(&ZLIB_HELLO[..10]);
        expect(&caller, "SendMessage", &truncated, Code::MessageCorrupted).await?;
        expect(&caller, "SendMessage", &labelled(&ZLIB_HELLO[..]), Code::Ok).await?;
        let received = next(&caller, TOPIC).await?;
        ensure!(received.body == "hello", "{received:?}");
        Ok(())
    })
}

/// The Go client does not repeat this call: after a failure it sends an acknowledgement.
#[test]
fn first_dead_letter_forward_succeeds_despite_slow_controllers() -> Result<()> {
    let cluster = start(1)?;
    run(async {
        let caller = Caller::connect(cluster.grpc(0), "go".to_owned()).await?;
        expect(&caller, "SendMessage", &message(TOPIC, "hopeless"), Code::Ok).await?;
        let request = give_up(handle(&next(&caller, TOPIC).await?));
        let mut controllers = cluster.controllers().iter();
        controllers.clone().try_for_each(|controller| controller.pause())?;
        let resume = async {
            // Longer than one attempt to create the dead-letter topic.
            tokio::time::sleep(Duration::from_secs(6)).await;
            controllers.try_for_each(|controller| controller.resume())
        };
        let forward = expect(&caller, "ForwardMessageToDeadLetterQueue", &request, Code::Ok);
        let (forwarded, resumed) = tokio::join!(forward, resume);
        forwarded.and(resumed)
    })?;
    let stored = cluster.client(0)?.max_offset(&format!("%DLQ%{GROUP}"), 0)?;
    ensure!(stored == 1, "{stored} dead letters");
    Ok(())
}

fn endpoints(scheme: AddressScheme, host: &str, port: u16) -> Endpoints {
    Endpoints {
        scheme: scheme.into(),
        addresses: vec![Address {
            host: host.to_owned(),
            port: port.into(),
        }],
    }
}

/// Returns the permission and the endpoints of each entry in the route for a client in this language.
async fn routed(
    cluster: &Cluster,
    topic: &str,
    language: &'static str,
    access_point: &Endpoints,
) -> Result<Vec<(Permission, Endpoints)>> {
    let wire = Wire::connect(cluster.grpc(0), language).await?;
    let request = framed(&QueryRouteRequest {
        topic: named(topic),
        endpoints: Some(access_point.clone()),
    });
    let mut responses = wire.ask("QueryRoute", &[("x-mq-language", language)], request).await?;
    let route = responses.next::<QueryRouteResponse>().await?.context("no response")?;
    let entries = route.message_queues.iter();
    let entries = entries.map(|queue| Some((queue.permission(), queue.broker.clone()?.endpoints?)));
    let entries = entries
        .collect::<Option<Vec<_>>>()
        .filter(|entries| !entries.is_empty());
    entries.with_context(|| format!("{route:?}"))
}

#[test]
fn sends_to_a_fifo_topic_get_endpoints_that_outlive_any_node() -> Result<()> {
    let mut cluster = start(3)?;
    grpc_flows::topic(&cluster, ORDERED, "fifo", None)?;
    let used = endpoints(AddressScheme::DomainName, "mq.example.com", 8081);
    let mut all: Vec<i32> = (0..3).map(|node| cluster.grpc(node).port().into()).collect();
    all.sort_unstable();
    let for_sends = |cluster: &Cluster, topic: &str, language: &'static str| {
        wait::until("a route of three nodes", TIMEOUT, || {
            let mut entries = run(routed(cluster, topic, language, &used))?;
            let for_sends = entries.pop_if(|(permission, _)| *permission == Permission::Write);
            let expected = if for_sends.is_some() {
                Permission::Read
            } else {
                Permission::ReadWrite
            };
            let mut nodes = BTreeSet::new();
            for (permission, endpoints) in entries {
                ensure!(
                    permission == expected && endpoints.addresses.len() == 1,
                    "{endpoints:?}"
                );
                nodes.insert(endpoints.addresses[0].port);
            }
            let mut ports: Vec<i32> = for_sends
                .iter()
                .flat_map(|(_, one)| &one.addresses)
                .map(|one| one.port)
                .collect();
            ports.sort_unstable();
            Ok(nodes.iter().eq(&all).then_some(ports))
        })
    };
    assert_eq!(for_sends(&cluster, ORDERED, "JAVA")?, all);
    assert!(for_sends(&cluster, TOPIC, "JAVA")?.is_empty());
    assert!(for_sends(&cluster, ORDERED, "PYTHON")?.is_empty());
    let home = ("FLOTILLA_HOME_ADDRESS", cluster.remoting(0).to_string());
    cluster.nodes_mut()[0].add_environment([home]);
    cluster.restart(0)?;
    assert_eq!(for_sends(&cluster, ORDERED, "JAVA")?, all);
    assert_eq!(for_sends(&cluster, ORDERED, "PYTHON")?, [8081]);
    assert!(for_sends(&cluster, ORDERED, "GOLANG")?.is_empty());
    Ok(())
}

#[test]
fn route_caching_clients_behind_a_load_balancer_get_the_address_they_dialed() -> Result<()> {
    let mut cluster = start(1)?;
    let own = endpoints(AddressScheme::IPv4, "127.0.0.1", cluster.grpc(0).port());
    let used = endpoints(AddressScheme::DomainName, "mq.example.com", 8081);
    let expect_route = |cluster: &Cluster, language: &'static str, given: &Endpoints, expected: &Endpoints| {
        run(async {
            let (_, listed) = &routed(cluster, TOPIC, language, given).await?[0];
            ensure!(listed == expected, "{language}: {listed:?}");
            Ok(())
        })
    };
    expect_route(&cluster, "CPP", &used, &own)?;
    let home = ("FLOTILLA_HOME_ADDRESS", cluster.remoting(0).to_string());
    cluster.nodes_mut()[0].set_environment([home]);
    cluster.restart(0)?;
    expect_route(&cluster, "CPP", &used, &used)?;
    expect_route(&cluster, "RUST", &used, &used)?;
    expect_route(&cluster, "JAVA", &used, &own)?;
    expect_route(&cluster, "CPP", &Endpoints::default(), &own)
}

#[test]
fn nodejs_gets_the_name_it_dialed_while_the_cluster_has_one_node() -> Result<()> {
    let mut cluster = start(1)?;
    let used = endpoints(AddressScheme::DomainName, "mq.example.com", 8081);
    let listed = |cluster: &Cluster, language: &'static str| -> Result<BTreeSet<String>> {
        let entries = run(routed(cluster, TOPIC, language, &used))?;
        let addresses = entries.into_iter().flat_map(|(_, endpoints)| endpoints.addresses);
        Ok(addresses.map(|address| address.host).collect())
    };
    let only = |host: &str| BTreeSet::from([host.to_owned()]);
    assert_eq!(listed(&cluster, "NODE_JS")?, only("mq.example.com"));
    assert_eq!(listed(&cluster, "JAVA")?, only("127.0.0.1"));

    cluster.nodes_mut()[0].add_environment([("FLOTILLA_GRPC_ADDRESS", "n1.example.com".to_owned())]);
    cluster.restart(0)?;
    assert_eq!(listed(&cluster, "NODE_JS")?, only("n1.example.com"));

    cluster.nodes_mut()[0].add_environment([("FLOTILLA_GRPC_ADDRESS", String::new())]);
    cluster.restart(0)?;
    cluster.add_node()?;
    wait::until("a route of the nodes' own addresses", TIMEOUT, || {
        Ok((listed(&cluster, "NODE_JS")? == only("127.0.0.1")).then_some(()))
    })
}

fn members(cluster: &Cluster) -> Result<usize> {
    Ok(cluster.http(0).members(GROUP)?.len())
}

async fn heartbeat(caller: &Caller, kind: ClientType) -> Result<()> {
    let request = HeartbeatRequest {
        group: named(GROUP).filter(|_| kind != ClientType::Producer),
        client_type: kind.into(),
    };
    expect(caller, "Heartbeat", &request, Code::Ok).await
}

async fn lives_by_heartbeats(cluster: &Cluster) -> Result<()> {
    // Without heartbeats, a node releases the message after 15 to 25 s.
    const HELD: Duration = Duration::from_secs(30);
    const STALL: Duration = Duration::from_secs(15);
    let connect = |node: usize, client_id: &str| Caller::connect(cluster.grpc(node), client_id.to_owned());
    let other = connect(0, "other").await?;
    heartbeat(&other, ClientType::Producer).await?;
    // The heartbeats reach another node than the one that delivered the message.
    let (receiving, beating) = (connect(1, "csharp").await?, connect(2, "csharp").await?);
    expect(&other, "SendMessage", &message(TOPIC, "slow"), Code::Ok).await?;
    some(&receiving, &renewed(TOPIC)).await?;
    let poll = ReceiveMessageRequest {
        long_polling_timeout: seconds(2),
        ..receive(TOPIC)
    };
    let (begin, mut slowest) = (Instant::now(), Duration::ZERO);
    while begin.elapsed() < HELD {
        let round = Instant::now();
        heartbeat(&beating, ClientType::PushConsumer).await?;
        let redelivered = take(&other, &poll).await?;
        slowest = slowest.max(round.elapsed());
        if !redelivered.is_empty() {
            ensure!(slowest >= STALL, "redelivered after {:?}", begin.elapsed());
            time_bound!(slowest < STALL, "a heartbeat was {slowest:?} late");
            return Ok(());
        }
    }
    ensure!(members(cluster)? == 1, "the consumer is not a member");
    // The heartbeats stop.
    let redelivered = next(&other, TOPIC).await?;
    ensure!(redelivered.body == "slow", "{redelivered:?}");
    Ok(())
}

#[test]
fn a_consumer_without_a_stream_is_alive_while_it_sends_heartbeats() -> Result<()> {
    let cluster = start(3)?;
    let await_empty = || wait::until("no members", TIMEOUT, || Ok((members(&cluster)? == 0).then_some(())));
    run(lives_by_heartbeats(&cluster))?;
    await_empty()?;
    run(async {
        let caller = Caller::connect(cluster.grpc(0), "leaving".to_owned()).await?;
        heartbeat(&caller, ClientType::SimpleConsumer).await?;
        let termination = NotifyClientTerminationRequest { group: named(GROUP) };
        expect(&caller, "NotifyClientTermination", &termination, Code::Ok).await
    })?;
    await_empty()
}
