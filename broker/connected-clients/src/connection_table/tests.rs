use std::net::Ipv4Addr;

use super::*;
use crate::resubscriptions;

fn peer(port: u16) -> SocketAddr {
    SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port)
}

fn client(client_id: &str, consumer_group: &str) -> SeenClient {
    SeenClient {
        client_id: client_id.to_owned(),
        language: 0,
        version: 479,
        consumer_groups: BTreeSet::from([consumer_group.to_owned()]),
        consume_types: BTreeMap::new(),
        producer_groups: BTreeSet::from(["PG".to_owned()]),
        subscriptions: None,
    }
}

#[test]
fn a_client_departs_with_its_last_connection() {
    let table = ConnectionTable::new(10);
    let (first, _first_pushes) = table.admit(peer(1)).unwrap();
    let (second, _second_pushes) = table.admit(peer(2)).unwrap();
    assert_eq!(table.heartbeat(&first, client("c", "G")), Some(false));
    assert_eq!(table.heartbeat(&first, client("c", "G")), Some(true));
    assert_eq!(table.heartbeat(&second, client("c", "G")), Some(false));
    assert_eq!(table.remove(first.id), []);
    assert!(table.announces("c", "G"));
    let departed = table.remove(second.id);
    assert_eq!(departed.len(), 1);
    assert_eq!(departed[0].client_id, "c");
    assert!(!table.announces("c", "G"));
    assert!(table.is_empty());
}

#[test]
fn streams_count_by_the_connection_that_carries_them() {
    let table = Arc::new(ConnectionTable::new(2));
    let socket = table.admit_socket().unwrap();
    let (stream, _pushes) = table.admit_stream(peer(1)).unwrap();
    let (connection, _more_pushes) = table.admit(peer(2)).unwrap();
    assert_eq!(table.len(), 2);
    assert!(table.admit(peer(3)).is_none() && table.admit_socket().is_none());
    table.remove(stream.id);
    assert_eq!(table.len(), 2);
    drop(socket);
    table.remove(connection.id);
    assert!(table.is_empty());
}

#[test]
fn pushes_go_to_the_latest_connection_of_each_client() {
    let table = ConnectionTable::new(10);
    let (first, _first_pushes) = table.admit(peer(1)).unwrap();
    let (second, _second_pushes) = table.admit(peer(2)).unwrap();
    table.heartbeat(&first, client("c", "G"));
    table.heartbeat(&second, client("c", "G"));
    table.heartbeat(&first, client("d", "G"));
    let ids: Vec<u64> = table.consumers_of("G").iter().map(|connection| connection.id).collect();
    assert_eq!(ids, [second.id, first.id]);
    table.unregister("c", None, Some("G"));
    assert_eq!(table.consumers_of("G").len(), 1);
    assert_eq!(table.producers_of("PG").len(), 2);
}

#[test]
fn only_its_own_change_is_a_consumers_change() {
    let table = ConnectionTable::new(10);
    let subscribed = |client_id: &str, expression: &str, version| SeenClient {
        subscriptions: Some(resubscriptions::tests::subscribed("T", expression, version)),
        ..client(client_id, "G")
    };
    let (one, _one_pushes) = table.admit(peer(1)).unwrap();
    let (other, _other_pushes) = table.admit(peer(2)).unwrap();
    assert_eq!(table.client_subscription(&one, "G", "T"), None);
    table.heartbeat(&one, subscribed("c", "y", 1));
    table.heartbeat(&other, subscribed("d", "y", 1));
    let before = table.client_subscription(&one, "G", "T").unwrap();
    assert_eq!((before.subscription.expression.as_str(), before.changed), ("y", None));
    let (resubscribed, changed) = (one.resubscribed.subscribe(), other.resubscribed.subscribe());
    table.heartbeat(&other, subscribed("d", "z", 2));
    assert!(changed.has_changed().unwrap() && !resubscribed.has_changed().unwrap());
    assert_eq!(table.client_subscription(&one, "G", "T"), Some(before.clone()));
    assert_ne!(table.client_subscription(&other, "G", "T").unwrap().changed, None);
    table.heartbeat(&one, subscribed("c", "y", 2));
    assert!(!resubscribed.has_changed().unwrap(), "a new version of the same");
    table.heartbeat(&one, subscribed("e", "y", 1));
    assert_eq!(table.client_subscription(&one, "G", "T"), None, "two on one connection");
}

#[tokio::test]
async fn a_client_answers_over_the_connection_it_was_asked_on() {
    let table = ConnectionTable::new(10);
    let (connection, mut pushes) = table.admit(peer(1)).unwrap();
    table.heartbeat(&connection, client("c", "G"));
    let reached = table.find_client_connection("c", |client| client.consumer_groups.contains("G"));
    assert!(table.find_client_connection("c", |_| false).is_none());
    assert_eq!(
        table
            .find_connections(|client| client.producer_groups.contains("PG"))
            .len(),
        1
    );
    let asked = reached.unwrap();
    assert!(asked.push(RemotingCommand::request(40).mark_one_way()));
    let serve = async {
        let first = pushes.recv().await.unwrap();
        let second = pushes.recv().await.unwrap();
        assert_ne!(first.opaque, second.opaque);
        connection
            .pending_responses
            .complete(RemotingCommand::response(&second, 0).with_remark("done"));
    };
    let (response, ()) = tokio::join!(asked.call(RemotingCommand::request(307), CLIENT_SILENT_MAX), serve);
    assert_eq!(response.unwrap().remark.as_deref(), Some("done"));
    table.remove(connection.id);
    let closed = asked.call(RemotingCommand::request(307), CLIENT_SILENT_MAX).await;
    assert_eq!(closed, Err(ClientCallError::NotSent));
}

#[test]
fn requests_that_wait_have_a_bound_in_bytes() {
    let table = ConnectionTable::new(10);
    let (connection, mut pushes) = table.admit(peer(1)).unwrap();
    let large = || RemotingCommand::request(326).with_body(vec![0; PUSH_BYTES_WAITING_MAX]);
    assert!(connection.push(large()));
    assert!(!connection.push(large()));
    assert!(connection.push(RemotingCommand::request(40)));
    connection.push_dequeued(&pushes.try_recv().unwrap());
    assert!(connection.push(large()));
}

#[test]
fn a_heartbeat_of_a_closed_connection_is_not_entered() {
    let table = ConnectionTable::new(10);
    let (connection, _pushes) = table.admit(peer(1)).unwrap();
    table.remove(connection.id);
    assert_eq!(table.heartbeat(&connection, client("c", "G")), None);
    assert!(!table.announces("c", "G"));
}
