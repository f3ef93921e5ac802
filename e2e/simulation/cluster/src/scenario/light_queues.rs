//! Sends to light queues and receives from them, while their queues move and processes lose power.

use anyhow::{Result, ensure};
use flotilla_e2e::client::{SUCCESS, is_transient};
use flotilla_e2e::light_queues::{check_order, lite_request, received};
use serde_json::{Value, json};

use super::driver::{Driver, ms};
use super::random_numbers;

const TOPIC: &str = "chat";
const QUEUES: usize = 2;
const NAMES: usize = 6;

/// The history of one light queue. The body of each message starts with its name.
#[derive(Default)]
struct History {
    name: String,
    sent: usize,
    acknowledged: Vec<String>,
    delivered: Vec<String>,
}

impl History {
    fn send(&mut self, driver: &mut Driver, node: u16) -> Result<()> {
        self.sent += 1;
        let body = format!("{}-{}", self.name, self.sent);
        let answer = driver.try_call(node, lite_request(TOPIC, &self.name, &body))?;
        ensure!(answer.code == SUCCESS || is_transient(&answer), "{answer:?}");
        self.acknowledged.extend((answer.code == SUCCESS).then_some(body));
        Ok(())
    }

    /// Receives one batch, and acknowledges it or lets it expire.
    fn receive(&mut self, driver: &mut Driver, node: u16, acknowledges: bool) -> Result<()> {
        let wanted = json!({ "group": "phones", "light_queue": self.name, "max": 3, "invisible": "5s" });
        let (status, response) = post(driver, node, "receive", wanted)?;
        if status == 429 || status >= 500 {
            return Ok(());
        }
        let (bodies, handles) = received(&response)?;
        if acknowledges && !bodies.is_empty() {
            post(driver, node, "acks", handles)?;
        }
        self.delivered.extend(bodies);
        Ok(())
    }
}

fn post(driver: &mut Driver, node: u16, operation: &str, body: Value) -> Result<(u16, Value)> {
    driver.try_http(node, "POST", &format!("/v1/topics/{TOPIC}/{operation}"), body)
}

pub fn play(driver: &mut Driver) -> Result<()> {
    let mut random = random_numbers();
    let topic = format!("/v1/topics/{TOPIC}");
    driver.http("PUT", &topic, json!({ "queues": QUEUES, "type": "lite" }))?;
    let history = |number| History {
        name: format!("room{number}"),
        ..History::default()
    };
    let mut histories: Vec<History> = (0..NAMES).map(history).collect();
    for round in 0..8 {
        for _ in 0..30 {
            histories[random(NAMES)].send(driver, 1 + random(3) as u16)?;
            if random(3) == 0 {
                histories[random(NAMES)].receive(driver, 1 + random(3) as u16, random(4) > 0)?;
            }
        }
        let queue = random(QUEUES);
        let source = driver.group_of(TOPIC, queue)?;
        let groups = driver.groups_except(&source);
        driver.move_queue(TOPIC, queue, &groups[random(groups.len())])?;
        histories[random(NAMES)].receive(driver, 1 + random(3) as u16, true)?;
        driver.cluster.kill(1 + round % 3, true)?;
        driver.run_for(ms(random(3_000) as u64));
        driver.restore()?;
    }
    for history in &mut histories {
        let path = format!("{topic}/light-queues/{}", history.name);
        driver.until("the light queue is consumed", |driver| {
            history.receive(driver, 1, true)?;
            Ok(driver.get(&path)?["consumer_groups"][0]["lag"] == 0)
        })?;
        let (name, delivered) = (history.name.as_str(), &history.delivered);
        ensure!(
            delivered.iter().all(|body| body.starts_with(name)),
            "{name}: {delivered:?}"
        );
        check_order(name, &history.acknowledged, delivered)?;
    }
    for queue in driver.queues.clone() {
        driver.check_digests(&queue.group)?;
    }
    Ok(())
}
