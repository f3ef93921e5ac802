//! Drives a cluster from outside its processes, so that a scenario can alternate between requests, faults and measurements.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::{GET_MAX_OFFSET, SUCCESS, bound_request, expect, number};
use flotilla_group_simulator::random::Random;
use flotilla_virtual_os as os;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use crate::bucket::SimulatedBucket;
use crate::caller::Caller;
use crate::cluster::{CLIENTS, CONTROLLERS, Cluster, process_number};
use crate::http::{self, items};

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
        self.cluster.wires.heal_all();
        self.cluster.revive_servers()?;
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

    /// Restarts all processes with a simulated bucket, and with the other settings in the cluster's tables.
    pub fn restart_with_bucket(&mut self) -> Result<SimulatedBucket> {
        // The simulation's seed decides the keys of a hasher.
        let bucket = SimulatedBucket::install(Random::new(RandomState::new().hash_one(0)));
        self.cluster.tables.storage.url = "s3://simulated".to_owned();
        self.cluster.kill_all(self.cluster.servers(), false)?;
        self.restore()?;
        Ok(bucket)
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
        for controller in CONTROLLERS {
            self.cluster.machines.process(controller).paused_until = Some(os::now() + HANG);
        }
        self.cluster.wires.heal_all();
    }

    /// Drops everything that the first process of a link sends to the second.
    pub fn cut(&mut self, links: &[(u16, u16)]) {
        self.cluster.trace.add("network", format!("is cut between {links:?}"));
        self.cluster.wires.cut(links);
    }

    pub fn leading_controller(&mut self) -> Result<u16> {
        let cluster = self.get("/v1/cluster")?;
        let leader = items(&cluster["controllers"]).find(|controller| controller["leader"] == true);
        process_number(&leader.context("no controller leads")?["node"])
    }

    pub fn run_for(&mut self, duration: Duration) {
        self.cluster.machines.run_for(duration);
    }

    /// Repeats an attempt until it succeeds.
    pub fn retry<T>(&mut self, what: &str, mut attempt: impl FnMut(&mut Self) -> Result<T>) -> Result<T> {
        let begin = os::now();
        loop {
            let error = match attempt(self) {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let elapsed = os::now() - begin;
            ensure!(elapsed < HANG, "not within {HANG:?}: {what}: {error:#}");
            self.run_for(ms(20).max(elapsed / 20));
        }
    }

    /// Polls until `condition` holds, and returns how long that took. Its errors mean "not yet".
    pub fn until(&mut self, what: &str, mut condition: impl FnMut(&mut Self) -> Result<bool>) -> Result<Duration> {
        let begin = os::now();
        self.retry(what, |driver| {
            ensure!(condition(driver)?, "the condition does not hold");
            Ok(os::now() - begin)
        })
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

    /// Runs a task among the clients until it ends.
    pub fn run<T: Send + 'static>(&mut self, task: impl Future<Output = Result<T>> + Send + 'static) -> Result<T> {
        let task = self.spawn(task);
        Ok(self.join(task)?.0)
    }

    /// Runs `during` while one producer for each target sends, and returns their results. The producers start `stagger`
    /// apart, and each must end once its flag is set.
    pub fn with_producers<P, T, F>(
        &mut self,
        targets: impl IntoIterator<Item = P>,
        stagger: Duration,
        produce: impl Fn(P, Arc<AtomicBool>) -> F,
        during: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<Vec<T>>
    where
        T: Send + 'static,
        F: Future<Output = Result<Vec<T>>> + Send + 'static,
    {
        let (stop, mut producers) = (Arc::new(AtomicBool::new(false)), Vec::new());
        for target in targets {
            producers.push(self.spawn(produce(target, stop.clone())));
            self.run_for(stagger);
        }
        during(self)?;
        stop.store(true, Ordering::Relaxed);
        let mut results = Vec::new();
        for producer in producers {
            results.extend(self.join(producer)?.0);
        }
        Ok(results)
    }

    /// Sends a request to the admin API of a process. The response may have any status.
    pub fn try_http(&mut self, process: u16, method: &'static str, path: &str, body: Value) -> Result<(u16, Value)> {
        let path = path.to_owned();
        self.run(async move { http::request(process, method, &path, &body).await })
    }

    /// Like [`Self::try_http`], for a request that must succeed.
    pub fn http_at(&mut self, process: u16, method: &'static str, path: &str, body: Value) -> Result<Value> {
        let path = path.to_owned();
        self.run(async move { http::call(process, method, &path, &body).await })
    }

    /// Sends a request to the admin API of the first node.
    pub fn http(&mut self, method: &'static str, path: &str, body: Value) -> Result<Value> {
        self.http_at(1, method, path, body)
    }

    pub fn get(&mut self, path: &str) -> Result<Value> {
        self.http("GET", path, Value::Null)
    }

    /// Returns the Raft group that a queue is in now.
    pub fn group_of(&mut self, topic: &str, queue: usize) -> Result<Value> {
        Ok(self.get(&format!("/v1/topics/{topic}/queues"))?["queues"][queue]["group"].take())
    }

    /// Returns the names of all Raft groups except one.
    pub fn groups_except(&self, group: &Value) -> Vec<String> {
        let others = self.queues.iter().filter(|queue| *group != queue.group);
        others.map(|queue| queue.group.clone()).collect()
    }

    /// Asks a node to move a queue to a Raft group. Returns the path of the move in the admin API.
    pub fn start_move(&mut self, node: u16, topic: &str, queue: usize, group: &str) -> Result<String> {
        let path = format!("/v1/topics/{topic}/queues/{queue}/move");
        let started = self.http_at(node, "POST", &path, json!({ "group": group }))?;
        Ok(format!("/v1/moves/{}", started["id"]))
    }

    /// Moves a queue to a Raft group, which must succeed.
    pub fn move_queue(&mut self, topic: &str, queue: usize, group: &str) -> Result<()> {
        let path = format!("/v1/topics/{topic}/queues/{queue}/move?wait=10s");
        let moved = self.http("POST", &path, json!({ "group": group }))?;
        ensure!(moved["state"] == "done", "{moved}");
        Ok(())
    }

    /// Fails if the replicas of a Raft group report different digests.
    pub fn check_digests(&mut self, group: &str) -> Result<()> {
        let digests = self.http("POST", &format!("/v1/groups/{group}/digest"), Value::Null)?;
        ensure!(digests["equal"] == true, "{digests}");
        Ok(())
    }

    /// Like [`Self::check_digests`], and also fails unless three replicas report one.
    pub fn check_three_digests(&mut self, group: &str) -> Result<()> {
        let digests = self.http("POST", &format!("/v1/groups/{group}/digest"), json!({}))?;
        let computed = items(&digests["members"]).filter(|member| member["digest"].is_object());
        ensure!(computed.count() == 3 && digests["equal"] == true, "{digests}");
        Ok(())
    }

    /// Sends a remoting request on a connection of its own.
    pub fn start_call(&mut self, node: u16, request: RemotingCommand) -> Task<RemotingCommand> {
        self.spawn(async move { caller(node).call(request).await })
    }

    /// Waits for a response, which must have this code.
    pub fn response(&mut self, call: Task<RemotingCommand>, code: i32) -> Result<(RemotingCommand, Duration)> {
        let (response, end) = self.join(call)?;
        expect(&response, &[code])?;
        Ok((response, end))
    }

    /// Sends a remoting request, whose response may have any code.
    pub fn try_call(&mut self, node: u16, request: RemotingCommand) -> Result<RemotingCommand> {
        let call = self.start_call(node, request);
        Ok(self.join(call)?.0)
    }

    /// Sends a remoting request that must succeed.
    pub fn call(&mut self, node: u16, request: RemotingCommand) -> Result<RemotingCommand> {
        let call = self.start_call(node, request);
        Ok(self.response(call, SUCCESS)?.0)
    }

    pub fn end_offset(&mut self, node: u16, topic: &str, queue: u32) -> Result<i64> {
        number(&self.call(node, bound_request(GET_MAX_OFFSET, topic, queue))?, "offset")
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

/// Returns a client of a node that waits for each response until it counts as hung.
pub fn caller(node: u16) -> Caller {
    Caller::new(node).with_timeout(HANG)
}
