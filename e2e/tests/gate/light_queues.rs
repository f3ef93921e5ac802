//! A light queue delivers only its own messages, in order, also after its queue has moved. So does an LMQ.

use std::time::Duration;

use flotilla_e2e::cluster::Shape;
use flotilla_e2e::light_queues::{self, check_order, dispatch_request, lite_request, read_lmq, receive_until};
use flotilla_e2e::moves::move_elsewhere;

const TOPIC: &str = "chat";
const LIMIT: Duration = Duration::from_secs(20);

#[test]
fn a_light_queue_delivers_its_own_messages_across_a_move() -> anyhow::Result<()> {
    let cluster = Shape::of(1).groups_per_node(2).steady_leaders().start()?;
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    light_queues::create(&http, TOPIC, 1)?;
    let mut send = |name, body| client.call_ok(lite_request(TOPIC, name, body));
    send("ann", "a1")?;
    send("bob", "b1")?;
    move_elsewhere(&http, TOPIC, 0, LIMIT)?;
    send("ann", "a2")?;
    let delivered = receive_until(&http, TOPIC, "phones", "ann", "a2")?;
    check_order("ann", &["a1", "a2"].map(str::to_owned), &delivered)?;
    assert!(delivered.iter().all(|body| body.starts_with('a')), "{delivered:?}");

    http.create_topic("events", 1)?;
    for (list, body) in [("%LMQ%a,%LMQ%b", "both"), ("%LMQ%a", "one")] {
        client.call_ok(dispatch_request("events", list, body))?;
    }
    let mut bodies = read_lmq(&mut client, "%LMQ%b", "events")?;
    bodies.dedup();
    assert_eq!(bodies, ["both"]);
    Ok(())
}
