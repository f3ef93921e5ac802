//! Drives a cluster from outside its processes, so that a scenario can alternate between requests, faults and measurements.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::{SUCCESS, expect};
use flotilla_virtual_os as os;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::ask;
use crate::caller::Caller;
use crate::cluster::{CLIENTS, CONTROLLERS, CONTROLLERS_FROM, Cluster, remoting_port};

/// Has one queue in each Raft group.
pub const TOPIC: &str = "timed";
/// Far above every bound: an operation that takes this long is hung.
pub const HANG: Duration = Duration::from_secs(60);

pub const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// A queue of [`TOPIC`], and the Raft group in which it was created.
#[derive(Clone, Debug)]
pub struct Queue {
    pub id: u32,
    pub group: String,
    /// The preferred leader, which leads after [`Driver::restore`].
    pub leader: u16,
    pub members: Vec<u16>,
}

/// The result of a client task, with the time at which it ended.
pub type Task<T> = oneshot::Receiver<Result<(T, Duration)>>;

pub struct Driver<'a> {
    pub cluster: &'a mut Cluster,
    pub queues: Vec<Queue>,
    missed_bounds: Vec<String>,
}

impl<'a> Driver<'a> {
    /// Plays a scenario on a cluster in which every node leads one queue. Reports all the bounds that it missed.
    pub fn play(cluster: &'a mut Cluster, scenario: fn(&mut Self) -> Result<()>) -> Result<()> {
        let mut driver = Self {
            cluster,
            queues: Vec::new(),
            missed_bounds: Vec::new(),
        };
        driver.create_queues()?;
        driver.restore()?;
        let played = scenario(&mut driver);
        let mut failures = driver.missed_bounds;
        failures.extend(played.err().map(|error| format!("{error:#}")));
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        Ok(())
    }

    fn create_queues(&mut self) -> Result<()> {
        let nodes = self.cluster.nodes;
        self.until("every node has a Raft group", |driver| {
            Ok(items(&driver.get("/v1/groups")?["items"]).count() == usize::from(nodes))
        })?;
        self.http("PUT", &format!("/v1/topics/{TOPIC}"), json!({ "queues": nodes }))?;
        for (id, queue) in (0..).zip(items(&self.get(&format!("/v1/topics/{TOPIC}/queues"))?["queues"])) {
            let group = queue["group"].as_str().context("a queue without a group")?.to_owned();
            let document = self.get(&format!("/v1/groups/{group}"))?;
            let members = items(&document["members"]).map(|member| process_number(&member["node"]));
            self.queues.push(Queue {
                id,
                group,
                leader: process_number(&document["preferred_leader"])?,
                members: members.collect::<Result<_>>()?,
            });
        }
        let leads = |node| self.queues.iter().any(|queue| queue.leader == node);
        ensure!((1..=nodes).all(leads), "a node leads no queue: {:?}", self.queues);
        Ok(())
    }

    /// Heals the network, starts dead processes and returns every Raft group to its preferred leader.
    pub fn restore(&mut self) -> Result<()> {
        self.cluster.wires.change(|weather| weather.cut.clear());
        for process in self.cluster.servers() {
            self.cluster.machines.process(process).paused_until = None;
            self.cluster.start(process)?;
        }
        // Before and after the transfers: time for every node to reconnect and learn the current leaders.
        self.run_for(ms(1_000));
        for Queue { group, leader, .. } in self.queues.clone() {
            let (path, leader) = (format!("/v1/groups/{group}"), format!("n{leader}"));
            self.until(&format!("{leader} leads {group}"), |driver| {
                let leads = driver.get(&path)?["leader"] == leader;
                if !leads {
                    driver.http("POST", &format!("{path}/leader"), json!({ "node": leader }))?;
                }
                Ok(leads)
            })?;
        }
        self.run_for(ms(500));
        Ok(())
    }

    /// Cuts the nodes off from each other until no Raft group has a leader. They still reach the controllers.
    pub fn depose_leaders(&mut self) {
        let nodes = self.cluster.nodes;
        let between_nodes = (1..=nodes).flat_map(|from| (1..=nodes).map(move |to| (from, to)));
        self.cut(&Vec::from_iter(between_nodes.filter(|(from, to)| from != to)));
        self.run_for(ms(5_000));
    }

    /// Heals the network and freezes the controllers, so that new leaders wait for them.
    pub fn heal_without_controllers(&mut self) {
        for controller in CONTROLLERS_FROM..CONTROLLERS_FROM + CONTROLLERS {
            self.cluster.machines.process(controller).paused_until = Some(os::now() + HANG);
        }
        self.cluster.wires.change(|weather| weather.cut.clear());
    }

    /// Drops everything that the first process of a link sends to the second.
    pub fn cut(&mut self, links: &[(u16, u16)]) {
        self.cluster.trace.add("network", format!("is cut between {links:?}"));
        self.cluster.wires.change(|weather| weather.cut.extend(links));
    }

    /// The links from and to a process, except those of clients.
    pub fn links_of(&self, process: u16) -> Vec<(u16, u16)> {
        let others = self.cluster.servers().into_iter().filter(|other| *other != process);
        others.flat_map(|other| [(process, other), (other, process)]).collect()
    }

    pub fn leading_controller(&mut self) -> Result<u16> {
        let cluster = self.get("/v1/cluster")?;
        let leader = items(&cluster["controllers"]).find(|controller| controller["leader"] == true);
        process_number(&leader.context("no controller leads")?["node"])
    }

    pub fn run_for(&mut self, duration: Duration) {
        self.cluster.machines.run_for(duration);
    }

    /// Polls until `condition` holds, and returns how long that took. Its errors mean "not yet".
    pub fn until(&mut self, what: &str, mut condition: impl FnMut(&mut Self) -> Result<bool>) -> Result<Duration> {
        let begin = os::now();
        loop {
            let (holds, elapsed) = (condition(self), os::now() - begin);
            if matches!(holds, Ok(true)) {
                return Ok(elapsed);
            }
            ensure!(elapsed < HANG, "not within {HANG:?}: {what}: {holds:?}");
            self.run_for(ms(20).max(elapsed / 20));
        }
    }

    /// Starts a task among the clients.
    pub fn spawn<T: Send + 'static>(&mut self, task: impl Future<Output = Result<T>> + Send + 'static) -> Task<T> {
        let (sender, receiver) = oneshot::channel();
        self.cluster.machines.process(CLIENTS).spawn(async move {
            // A scenario that failed has dropped the receiver.
            let _ = sender.send(task.await.map(|value| (value, os::now())));
        });
        receiver
    }

    /// Runs the cluster until the task ends.
    pub fn join<T>(&mut self, mut task: Task<T>) -> Result<(T, Duration)> {
        loop {
            match task.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => self.run_for(ms(1)),
                ended => return ended?,
            }
        }
    }

    /// Sends a request to the admin API of the first node.
    pub fn http(&mut self, method: &'static str, path: &str, body: Value) -> Result<Value> {
        let path = path.to_owned();
        let task = self.spawn(async move { ask(method, &path, body).await });
        Ok(self.join(task)?.0)
    }

    pub fn get(&mut self, path: &str) -> Result<Value> {
        self.http("GET", path, Value::Null)
    }

    /// Sends a remoting request on a connection of its own.
    pub fn start_call(&mut self, node: u16, request: RemotingCommand) -> Task<RemotingCommand> {
        self.spawn(async move { Caller::new(remoting_port(node)).call(request, HANG).await })
    }

    /// Waits for a response, which must have this code.
    pub fn response(&mut self, call: Task<RemotingCommand>, code: i32) -> Result<(RemotingCommand, Duration)> {
        let (response, end) = self.join(call)?;
        expect(&response, &[code])?;
        Ok((response, end))
    }

    /// Sends a remoting request that must succeed.
    pub fn call(&mut self, node: u16, request: RemotingCommand) -> Result<RemotingCommand> {
        let call = self.start_call(node, request);
        Ok(self.response(call, SUCCESS)?.0)
    }

    pub fn at_most(&mut self, what: &str, measured: Duration, bound: Duration) {
        self.between(what, measured, Duration::ZERO, bound);
    }

    /// Traces a measured time. One that is out of bounds fails the scenario when it ends.
    pub fn between(&mut self, what: &str, measured: Duration, min: Duration, max: Duration) {
        let line = format!("{what}: {} ms, allowed {min:?} to {max:?}", measured.as_millis());
        self.cluster.trace.add("measured", &line);
        if !(min..=max).contains(&measured) {
            self.missed_bounds.push(line);
        }
    }
}

pub fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// The process of a node name such as `n2` or a controller name such as `c1`.
pub fn process_number(name: &Value) -> Result<u16> {
    let split = name.as_str().and_then(|name| name.split_at_checked(1));
    let (kind, number) = split.with_context(|| format!("not a process name: {name}"))?;
    Ok(number.parse::<u16>()? + if kind == "c" { CONTROLLERS_FROM - 1 } else { 0 })
}
