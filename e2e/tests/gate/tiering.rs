//! A tiered topic's messages move to an S3 server, and consumers read them from there.

use flotilla_e2e::cluster::Shape;
use flotilla_e2e::storage::{S3Server, decompressed, tiering};

const TOPIC: &str = "history";

#[test]
fn tiered_messages_are_read_from_s3() -> anyhow::Result<()> {
    let s3 = S3Server::start()?;
    let shape = Shape::of(1).steady_leaders();
    let cluster = shape.start_with_environment(tiering::environment(s3.environment()))?;
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    http.create_topic(TOPIC, 2)?;
    client.fill(TOPIC, 2, "auditors", 10, "old")?;
    let sent = client.dump(TOPIC, 2)?;
    tiering::enable(&http, TOPIC)?;
    tiering::await_tiered(&http, TOPIC)?;
    assert_eq!(client.dump(TOPIC, 2)?, sent);
    assert!(s3.range_bytes() > 0 && !tiering::objects(&s3.directory()).is_empty());
    assert_eq!(client.send(TOPIC, 0, &"new ".repeat(10_000))?, 10);
    tiering::await_tiered(&http, TOPIC)?;
    let mut stored = Vec::new();
    for name in tiering::objects(&s3.directory()) {
        stored.extend(std::fs::read(s3.directory().join(name))?);
    }
    assert!(stored.len() < 10_000 && decompressed(&stored).len() > 40_000);
    Ok(())
}
