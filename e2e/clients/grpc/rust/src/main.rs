//! Runs one task per input line, as specified in `e2e/src/grpc_clients.rs`. The Rust client supports no push consumers,
//! recall, priorities or lite topics, and cannot change a message's invisibility time.

use std::collections::HashMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use rocketmq::conf::{ClientOption, ProducerOption, SimpleConsumerOption};
use rocketmq::error::ClientError;
use rocketmq::model::common::{FilterExpression, FilterType};
use rocketmq::model::message::MessageBuilder;
use rocketmq::model::transaction::{Transaction as _, TransactionResolution};
use rocketmq::{Producer, SimpleConsumer};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::time::sleep;

/// Names of tasks that are to send no more.
static STOPPED: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// A line of the input: a verb, and words `name=value`.
struct Task {
    endpoint: String,
    verb: String,
    words: HashMap<String, String>,
    ending: Arc<AtomicBool>,
}

impl Task {
    fn word(&self, name: &str) -> &str {
        self.words.get(name).map_or("", String::as_str)
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.word(name).parse().ok()
    }

    fn tell(&self, result: impl Display) {
        println!("{} {result}", self.word("as"));
    }

    fn is_ending(&self) -> bool {
        self.ending.load(Ordering::Relaxed)
    }

    fn is_stopped(&self) -> bool {
        let stopped = STOPPED.lock().expect("nobody panics with it");
        stopped.iter().any(|name| name == self.word("as"))
    }

    fn client(&self) -> ClientOption {
        let mut option = ClientOption::default();
        option.set_access_url(self.endpoint.as_str());
        option.set_enable_tls(false);
        option.set_long_polling_timeout(Duration::from_secs(8));
        if let Some(seconds) = self.number("timeout") {
            option.set_timeout(Duration::from_secs(seconds));
            // This client's deadline for a receive is its polling time. A poll lasts at most 20 s, so a longer one leaves
            // time for a late response, whose messages would otherwise arrive as a second attempt.
            option.set_long_polling_timeout(Duration::from_secs(seconds.max(8)));
        }
        if let Some((user, password)) = self.word("user").split_once(':') {
            option.set_access_key(user);
            option.set_secret_key(password);
        }
        option
    }
}

fn one_line(error: &ClientError) -> String {
    let text = format!("{error:?}");
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

async fn send(task: Arc<Task>) -> Result<(), ClientError> {
    let count = task.number("count").unwrap_or(1);
    let mut option = ProducerOption::default();
    option.set_topics(vec![task.word("topic")]);
    let mut producer = if task.word("end").is_empty() {
        Producer::new(option, task.client())?
    } else {
        let asked = Arc::clone(&task);
        let checker = move |_, message: rocketmq::model::message::MessageView| {
            asked.tell(format!("checked {}", String::from_utf8_lossy(message.body())));
            match asked.word("end") {
                "check" => TransactionResolution::COMMIT,
                _ => TransactionResolution::UNKNOWN,
            }
        };
        Producer::new_transaction_producer(option, task.client(), Box::new(checker))?
    };
    producer.start().await?;
    for number in 0..count {
        if task.is_ending() || task.is_stopped() {
            break;
        }
        let name = if task.word("body").is_empty() { "as" } else { "body" };
        let body = format!("{}-{number}", task.word(name));
        if let Err(error) = send_one(&task, &producer, &body, number).await {
            task.tell(format!("refused {body} {}", one_line(&error)));
        }
        sleep(Duration::from_millis(task.number("pause").unwrap_or(0))).await;
    }
    if task.is_stopped() || task.word("end") == "check" {
        task.tell("stopped");
        while !task.is_ending() {
            sleep(Duration::from_millis(100)).await;
        }
        return producer.shutdown().await;
    }
    producer.shutdown().await?;
    task.tell("done");
    Ok(())
}

async fn send_one(task: &Task, producer: &Producer, body: &str, number: u64) -> Result<(), ClientError> {
    let mut bytes = body.as_bytes().to_vec();
    let mut properties = HashMap::from([("number".to_owned(), number.to_string())]);
    if let Some(size) = task.word("sizes").split_terminator(',').nth(number as usize) {
        let size: Vec<usize> = size.split(':').map(|part| part.parse().expect("a number")).collect();
        bytes.extend(b".".repeat(size[0] - body.len()));
        properties.insert("p0".to_owned(), "x".repeat(size[2]));
        properties.extend((1..size[1]).map(|place| (format!("p{place}"), "x".to_owned())));
    }
    let mut builder = MessageBuilder::builder()
        .set_topic(task.word("topic"))
        .set_body(bytes)
        .set_keys(vec![body])
        .set_properties(properties);
    if !task.word("tag").is_empty() {
        builder = builder.set_tag(task.word("tag"));
    }
    if let Some(groups) = task.number("groups") {
        builder = builder.set_message_group(format!("group-{}", number % groups));
    }
    if let Some(delay) = task.number("delay") {
        let at = SystemTime::now() + Duration::from_millis(delay);
        let at = at.duration_since(SystemTime::UNIX_EPOCH).expect("after 1970").as_secs();
        builder = builder.set_delivery_timestamp(i64::try_from(at).expect("a time in this millennium"));
        if number == 0 {
            task.tell(format!("due {}", at * 1_000));
        }
    }
    if task.word("end").is_empty() {
        let receipt = producer.send(builder.build()?).await?;
        task.tell(format!("sent {body} {}", receipt.message_id()));
        return Ok(());
    }
    let message = builder.enable_transaction().build()?;
    let transaction = producer.send_transaction_message(message).await?;
    task.tell(format!("sent {body} {}", transaction.message_id()));
    match task.word("end") {
        "commit" => transaction.commit().await,
        "rollback" => transaction.rollback().await,
        _ => Ok(()),
    }
}

async fn simple(task: Arc<Task>) -> Result<(), ClientError> {
    let mut option = SimpleConsumerOption::default();
    option.set_topics(vec![task.word("topic")]);
    option.set_consumer_group(task.word("group"));
    let mut consumer = SimpleConsumer::new(option, task.client())?;
    consumer.start().await?;
    task.tell("ready");
    let filter = match (task.word("sql"), task.word("tag")) {
        ("", "") => FilterExpression::new(FilterType::Tag, "*"),
        ("", tag) => FilterExpression::new(FilterType::Tag, tag),
        (expression, _) => FilterExpression::new(FilterType::Sql, expression),
    };
    while !task.is_ending() {
        let received = consumer.receive_with(task.word("topic"), &filter, 16, Duration::from_secs(20));
        match received.await {
            Ok(messages) => {
                for message in messages {
                    let text = String::from_utf8_lossy(message.body());
                    let body = text.trim_end_matches('.');
                    if let Some(first) = message.properties().get("p0") {
                        let properties = message.properties().len() - 1;
                        task.tell(format!("size {body} {}:{properties}:{}", text.len(), first.len()));
                    }
                    task.tell(format!(
                        "got {body} {} {}",
                        message.message_id(),
                        message.delivery_attempt()
                    ));
                    // Not acknowledged, it comes again.
                    if let Err(error) = consumer.ack(&message).await {
                        task.tell(format!("failed {}", one_line(&error)));
                    }
                }
            }
            Err(error) => {
                task.tell(format!("failed {}", one_line(&error)));
                sleep(Duration::from_millis(500)).await;
            }
        }
    }
    consumer.shutdown().await
}

#[tokio::main]
async fn main() {
    let endpoint = std::env::args().nth(1).expect("an endpoint");
    let ending = Arc::new(AtomicBool::new(false));
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let mut tasks = Vec::new();
    while let Ok(Some(line)) = lines.next_line().await {
        let (verb, words) = line.split_once(' ').expect("a verb and words");
        let words = words.split(' ').filter_map(|word| word.split_once('='));
        let task = Arc::new(Task {
            endpoint: endpoint.clone(),
            verb: verb.to_owned(),
            words: words.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            ending: Arc::clone(&ending),
        });
        tasks.push(tokio::spawn(async move {
            let result = match task.verb.as_str() {
                "send" => send(Arc::clone(&task)).await,
                "simple" => simple(Arc::clone(&task)).await,
                "stop" => {
                    let mut stopped = STOPPED.lock().expect("nobody panics with it");
                    stopped.push(task.word("as").to_owned());
                    Ok(())
                }
                verb => unreachable!("{verb} is not for this client"),
            };
            if let Err(error) = result {
                task.tell(format!("error {}", one_line(&error)));
            }
        }));
    }
    ending.store(true, Ordering::Relaxed);
    for task in tasks {
        let _ = task.await;
    }
    println!("ended");
}
