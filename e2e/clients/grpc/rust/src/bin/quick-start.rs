//! Contains the quick-start example of `docs/examples/first-message.md`; a test checks that they match.

use rocketmq::Producer;
use rocketmq::conf::{ClientOption, ProducerOption};
use rocketmq::error::ClientError;
use rocketmq::model::message::MessageBuilder;

#[tokio::main]
#[rustfmt::skip]
async fn main() -> Result<(), ClientError> {
    let client = ClientOption::default(); // localhost:8081; client.set_access_url() changes it
    let mut producer = Producer::new(ProducerOption::default(), client)?;
    producer.start().await?;
    let message = MessageBuilder::builder().set_topic("hello").set_body(b"world".to_vec()).build()?;
    println!("{}", producer.send(message).await?.message_id());
    Ok(())
}
