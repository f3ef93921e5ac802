//! Compares the mirror with the official pull consumer, and many queues with few, on backlogs in Apache RocketMQ.

use std::time::{Duration, Instant};

use anyhow::Result;
use flotilla_bench::statistics::median;
use flotilla_e2e::apache::ApacheCluster;
use flotilla_e2e::client::send_request;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::java::{Java, VERSIONS};
use flotilla_e2e::resources::{Usage, mib};
use flotilla_e2e::settings::sized;
use flotilla_e2e::{filler, links, progress, time_bound, wait};
use serde_json::json;

const BODY_BYTES: usize = 1024;

struct Backlog {
    topic: &'static str,
    queues: u32,
    messages: u64,
}

struct Copied {
    messages_per_second: f64,
    cpu_us_per_message: f64,
}

impl Backlog {
    fn write(source: &ApacheCluster, topic: &'static str, queues: u32) -> Result<Self> {
        // A multiple of the queues; 1 GiB in the long form.
        let messages: u64 = sized(16, 1_049) * 1_000;
        source.create_topic(topic, queues)?;
        let queue = |number: u64| (number % u64::from(queues)) as i64;
        let sends = (0..messages).map(|number| send_request(topic, queue(number), filler::text(number, BODY_BYTES)));
        source.client(0)?.call_all_ok(sends)?;
        Ok(Self {
            topic,
            queues,
            messages,
        })
    }

    /// Mirrors the backlog into a new cluster.
    fn copy(&self, source: &ApacheCluster) -> Result<Copied> {
        let target = Cluster::standalone()?;
        let (mut here, usage) = (target.client(0)?, Usage::of(&target, "n1")?);
        let (begin, cpu_before) = (Instant::now(), usage.cpu_time()?);
        let settings = json!({ "source": [source.name_server()], "topics": [self.topic] });
        links::put(&target.http(0), &settings)?;
        let end = self.messages / u64::from(self.queues);
        for queue in 0..self.queues {
            wait::until("the backlog is copied", Duration::from_secs(600), || {
                Ok((here.max_offset(self.topic, queue)? as u64 == end).then_some(()))
            })?;
        }
        let messages_per_second = self.messages as f64 / begin.elapsed().as_secs_f64();
        let cpu_us_per_message = (usage.cpu_time()? - cpu_before).as_secs_f64() * 1e6 / self.messages as f64;
        println!("figure: M4 messages mirrored: {}", self.messages);
        progress::line(format!(
            "{} queues: {messages_per_second:.0} messages/s, {cpu_us_per_message:.1} us of CPU each, at most {}",
            self.queues,
            mib(usage.peak_bytes()?)
        ));
        Ok(Copied {
            messages_per_second,
            cpu_us_per_message,
        })
    }
}

#[test]
fn the_mirror_is_at_least_half_as_fast_as_the_official_pull_consumer() -> Result<()> {
    let (source, java) = (ApacheCluster::start(1)?, Java::build(VERSIONS[1])?.optimizing());
    let (few, many) = (
        Backlog::write(&source, "few", 10)?,
        Backlog::write(&source, "many", 1_000)?,
    );
    let read = || links::official_read_rate(&java, source.folder(), &source.name_server(), few.topic, few.messages);
    // The first pass warms up the broker for both.
    read()?;
    let (mut speeds, mut costs) = (Vec::new(), Vec::new());
    for _ in 0..sized(1, 3) {
        let official = read()?;
        progress::line(format!("the official consumer read {official:.0} messages/s"));
        let (narrow, wide) = (few.copy(&source)?, many.copy(&source)?);
        speeds.push(narrow.messages_per_second / official);
        costs.push(wide.cpu_us_per_message / narrow.cpu_us_per_message);
    }
    let (speed, cost) = median(&speeds).zip(median(&costs)).expect("at least one run");
    println!("the mirror reached {speed:.2} of the consumer's rate; 1,000 queues cost {cost:.2} of the CPU time of 10");
    // The short form mostly measures how long the link takes to start.
    time_bound!(sized(true, speed >= 0.5), "{speed:.2} of the consumer's rate");
    Ok(())
}
