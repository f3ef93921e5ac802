//! A consumer group member that consumes nothing. It sends heartbeats to every node on separate connections, like an
//! official client but more often, and records the nodes' notifications. It uses broadcasting mode, so that no retry
//! topic is created for its groups.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::{self, RemotingCommand};
use flotilla_client::blocking::{self, BlockingClient};
use parking_lot::Mutex;
use serde_json::json;

use crate::background::Background;
use crate::client::expect;
use crate::requests::{consumer_data, heartbeat_request, unregister_request};
use crate::timing;

/// Between two heartbeats at one node, and before a lost connection is made anew.
const BEAT: Duration = Duration::from_millis(300);
/// How long one look at one connection takes at most.
const LOOK: Duration = Duration::from_millis(5);
/// How long a first heartbeat or a farewell may take.
const ANSWER: Duration = Duration::from_secs(10);

/// The responses and notifications that a consumer has received.
#[derive(Clone, Debug, Default)]
pub struct Told {
    /// Successful heartbeats.
    pub beats: u64,
    /// Rejected heartbeats: time and response.
    pub refused: Vec<(Instant, String)>,
    /// Membership change notifications: time and consumer group.
    pub changes: Vec<(Instant, String)>,
}

/// A consumer; dropping it closes its connections.
pub struct Consumer {
    client_id: String,
    told: Arc<Mutex<Told>>,
    thread: Option<Background<Vec<Connection>>>,
}

impl Consumer {
    /// Joins `groups` through the first port, then sends heartbeats to all ports.
    pub fn start(client_id: &str, groups: &[String], ports: &[u16]) -> Result<Self> {
        Self::subscribing(client_id, groups, "T", ports)
    }

    /// Like `start`, with a subscription to `topic`.
    pub fn subscribing(client_id: &str, groups: &[String], topic: &str, ports: &[u16]) -> Result<Self> {
        Self::beating(client_id, heartbeat(client_id, groups, topic), ports)
    }

    /// Like `subscribing`, but not broadcasting, so that the groups have a lag.
    pub fn clustering(client_id: &str, groups: &[String], topic: &str, ports: &[u16]) -> Result<Self> {
        let consumers: Vec<_> = groups.iter().map(|group| consumer_data(group, topic, "*")).collect();
        Self::beating(client_id, heartbeat_request(client_id, &consumers, &[]), ports)
    }

    fn beating(client_id: &str, heartbeat: RemotingCommand, ports: &[u16]) -> Result<Self> {
        let told = Arc::new(Mutex::new(Told::default()));
        let mut connections: Vec<Connection> = ports.iter().map(|port| Connection::to(*port)).collect();
        for connection in &mut connections {
            connection.call(&heartbeat, &told)?;
        }
        let thread = {
            let told = told.clone();
            Background::spawn(move |stop| {
                while !stop.load(Ordering::Relaxed) {
                    for connection in &mut connections {
                        connection.beat(&heartbeat, &told);
                    }
                }
                connections
            })
        };
        Ok(Self {
            client_id: client_id.to_owned(),
            told,
            thread: Some(thread),
        })
    }

    /// Returns the responses and notifications so far.
    pub fn told(&self) -> Told {
        self.told.lock().clone()
    }

    /// Unregisters from `groups` at every node, and disconnects.
    pub fn leave(mut self, groups: &[String]) -> Result<()> {
        for mut connection in self.stop() {
            for group in groups {
                connection.call(&unregister_request(&self.client_id, group), &self.told)?;
            }
        }
        Ok(())
    }

    fn stop(&mut self) -> Vec<Connection> {
        let ended = self.thread.take().map(Background::finish);
        ended.and_then(Result::ok).unwrap_or_default()
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        drop(self.stop());
    }
}

/// Builds the heartbeat of a member of `groups`.
pub fn heartbeat(client_id: &str, groups: &[String], topic: &str) -> RemotingCommand {
    let consumers = groups.iter().map(|group| {
        let mut consumer = consumer_data(group, topic, "*");
        consumer["messageModel"] = json!("BROADCASTING");
        consumer
    });
    heartbeat_request(client_id, &consumers.collect::<Vec<_>>(), &[])
}

/// A connection to one node, made again when it is lost.
struct Connection {
    port: u16,
    client: Option<BlockingClient>,
    last: Option<Instant>,
}

impl Connection {
    fn to(port: u16) -> Self {
        Self {
            port,
            client: None,
            last: None,
        }
    }

    /// Takes what has come, and sends a heartbeat when it is time.
    fn beat(&mut self, heartbeat: &RemotingCommand, told: &Mutex<Told>) {
        if self.receive(told, None).is_err() {
            self.client = None;
        }
        if self.last.is_none_or(|last| last.elapsed() >= BEAT) {
            self.last = Some(Instant::now());
            if self.send(heartbeat).is_err() {
                self.client = None;
            }
        }
    }

    /// Sends a request and waits until it is answered with success.
    fn call(&mut self, request: &RemotingCommand, told: &Mutex<Told>) -> Result<()> {
        let opaque = self.send(request)?;
        let timeout = timing::timeout(ANSWER);
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(answer) = self.receive(told, Some(opaque))? {
                return expect(&answer, &[response::SUCCESS]);
            }
            ensure!(Instant::now() < deadline, "no answer within {timeout:?}");
        }
    }

    fn send(&mut self, request: &RemotingCommand) -> Result<i32> {
        let client = match &mut self.client {
            Some(client) => client,
            None => {
                let address = ([127, 0, 0, 1], self.port).into();
                let stream = blocking::connect(address, timing::timeout(BEAT)).context("connect")?;
                stream.set_write_timeout(Some(timing::timeout(ANSWER)))?;
                self.client.insert(BlockingClient::new(stream, None))
            }
        };
        client.send(request.clone()).context("write")
    }

    /// Takes what has come for a moment; returns the answer to `wanted` if it is there.
    fn receive(&mut self, told: &Mutex<Told>, wanted: Option<i32>) -> Result<Option<RemotingCommand>> {
        let Some(client) = &mut self.client else {
            std::thread::sleep(LOOK);
            return Ok(None);
        };
        match client.fill(LOOK) {
            Err(error) if error.kind() == ErrorKind::TimedOut => {}
            filled => filled.context("read")?,
        }
        while let Some(frame) = frame::decode(&mut client.input)? {
            let mut told = told.lock();
            if !frame.is_response() {
                if frame.code == request::NOTIFY_CONSUMER_IDS_CHANGED {
                    let group = frame.fields.get("consumerGroup").unwrap_or_default();
                    told.changes.push((Instant::now(), group.to_owned()));
                }
            } else if Some(frame.opaque) == wanted {
                return Ok(Some(frame));
            } else if frame.code == response::SUCCESS {
                told.beats += 1;
            } else {
                let remark = frame.remark.as_deref().unwrap_or_default();
                told.refused
                    .push((Instant::now(), format!("code {}: {remark}", frame.code)));
            }
        }
        Ok(None)
    }
}
