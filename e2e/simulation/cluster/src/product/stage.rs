//! Drives one seed from outside its processes: starts the main site, injects faults, and waits.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use flotilla_broker::config::StorageTables;
use flotilla_controller::features;
use flotilla_group_simulator::random::Random;
use flotilla_virtual_os as os;
use serde_json::{Value, json};
use tokio::sync::OwnedMutexGuard;

use super::damage::Damage;
use super::disks::Backlog;
use super::failing::RETURNERS;
use super::model::{CLOCKS_APART_MS, Kind, Topic};
use super::plan::REPLICAS;
use super::traffic::{FAILERS, POPPERS, PULLERS};
use super::world::{Site, World};
use super::{Feature, Plan, coverage, operations, reading, traffic};
use crate::bucket::{BucketFault, SimulatedBucket};
use crate::cluster::{CLIENTS, Cluster};
use crate::faults::Faults;
use crate::http::items;
use crate::summary::Summary;

/// `storage.delete_delay`.
pub const DELETE_DELAY: Duration = Duration::from_secs(4);
/// `backup.retention`.
pub const BACKUP_RETENTION: Duration = Duration::from_secs(20);
/// After faults have ended, whatever takes longer than this never finishes.
const FINISHES_WITHIN: Duration = Duration::from_secs(90);
/// The same for the aftermath of incidents: replicas are copied one at a time, and a leader trims its log once a minute.
const SETTLES_WITHIN: Duration = Duration::from_secs(300);
/// A wait of this length is traced.
const LONG_WAIT: Duration = Duration::from_secs(5);
const SLOWDOWN_MAX: Duration = Duration::from_secs(2);

pub struct Stage<'a> {
    pub cluster: &'a mut Cluster,
    pub world: World,
    pub faults: Faults,
    pub bucket: SimulatedBucket,
    /// When each recovery ended, and its offset gap.
    pub recoveries: Vec<(u64, u64)>,
    /// Whether the main site has been recovered or restored.
    pub has_skipped_offsets: bool,
    /// Whether each Raft group has had all its replicas, so that one may be lost.
    pub is_redundant: bool,
    /// Whether an incident may still lose a node or its disk in this round.
    pub may_lose_node: bool,
    /// Whether an incident has emptied a disk since the site last settled.
    pub has_lost_disk: bool,
    /// The nodes that never return, until they are removed from the cluster.
    pub lost: Vec<u16>,
    /// The controllers whose removal was requested, until it has ended.
    pub leaving: BTreeSet<u16>,
    /// The node that is down for long.
    pub in_outage: Option<u16>,
    pub damage: Damage,
    /// The backlogs since the site last settled.
    pub backlogs: Vec<Backlog>,
    /// The node that runs without the volume of the bucket.
    unmounted: Option<u16>,
}

impl<'a> Stage<'a> {
    pub fn new(cluster: &'a mut Cluster, plan: Plan, random: &Random) -> Self {
        let clocks_wrong = Duration::from_millis(CLOCKS_APART_MS / 2);
        Self {
            faults: Faults::new(random.fork(), &[], clocks_wrong).with_weights(plan.faults.clone()),
            is_redundant: plan.replicas == REPLICAS,
            world: World::new(plan, random.fork(), cluster.trace.clone()),
            bucket: SimulatedBucket::install(random.fork()),
            recoveries: Vec::new(),
            has_skipped_offsets: false,
            may_lose_node: false,
            has_lost_disk: false,
            lost: Vec::new(),
            leaving: BTreeSet::new(),
            in_outage: None,
            damage: Damage::default(),
            backlogs: Vec::new(),
            unmounted: None,
            cluster,
        }
    }

    /// Restarts the main site with the bucket, creates the topics, and starts the clients and operators.
    pub fn start(&mut self) -> Result<()> {
        let plan = self.world.plan.clone();
        let StorageTables { storage, backup, .. } = &mut self.cluster.tables;
        storage.url = "s3://simulated".to_owned();
        storage.delete_delay = format!("{}s", DELETE_DELAY.as_secs());
        storage.object_bytes_min = 1;
        backup.enabled = plan.has_any(&[Feature::Backup, Feature::Restore, Feature::Drill]);
        backup.interval = "5s".to_owned();
        backup.checkpoint_interval = "20s".to_owned();
        backup.retention = format!("{}s", BACKUP_RETENTION.as_secs());
        // Heartbeats cost most of the CPU time of the long waits.
        if !self.world.random.one_in(4) {
            let policy = &mut self.cluster.policy;
            (policy.heartbeat_ms, policy.election_min_ms, policy.election_max_ms) = (240, 600, 1_000);
        }
        let random = &self.world.random;
        // On these small disks, 95 % leaves the smallest reserve, and 70 % a larger one.
        self.cluster.policy.disk_used_percent_max = random.pick(&[70, 95]);
        // Slow enough that faults meet a copy.
        self.cluster.policy.refill_bytes_per_second = if plan.has(Feature::Backlog) { 2 << 20 } else { 128 << 10 };
        // The first step of a scrub would cover these small logs, and repair them before a refill reads them.
        if !random.one_in(4) {
            self.cluster.log.scrub_seconds = 0;
        }
        if plan.has(Feature::Failing) {
            self.cluster.policy.pop_memory_messages = random.pick(&[2, 8, 32]);
        }
        self.cluster.controller_policy.replicas = plan.replicas;
        if plan.has(Feature::LostNode) && random.one_in(2) {
            self.cluster.controller_policy.replace_after = "15s".to_owned();
        }
        self.kill_main(false)?;
        if plan.has(Feature::Upgrade) {
            self.cluster.bootstrap_at(features::NEWEST - 1)?;
        }
        self.publish_nodes();
        self.heal()?;
        self.until("every node has a Raft group", |stage| {
            let groups = stage.group_names()?;
            ensure!(groups.len() == usize::from(stage.cluster.nodes), "{groups:?}");
            Ok(())
        })?;
        for (group, retries) in [(PULLERS, 16), (POPPERS, 1_000), (FAILERS, 0), (RETURNERS, 1_000_000)] {
            let path = format!("/v1/consumer-groups/{group}");
            self.insist(Site::Main, "PUT", &path, json!({ "max_retries": retries }))?;
        }
        self.run(|world| async move {
            traffic::start(&world);
            operations::create_topics(&world).await;
            operations::start(&world);
            Ok(())
        })
    }

    /// Tells the clients and operators which nodes there are.
    pub fn publish_nodes(&self) {
        self.world.state.lock().nodes = (self.cluster.present_nodes(), self.cluster.nodes);
    }

    /// Loses no further disk or node in this round.
    pub fn forbid_losses(&mut self) {
        self.may_lose_node = false;
        self.faults.allow_disk_loss(false);
    }

    /// Starts a task among the clients.
    pub fn spawn<F: Future<Output = ()> + Send + 'static>(&mut self, task: impl FnOnce(World) -> F) {
        self.cluster.machines.process(CLIENTS).spawn(task(self.world.clone()));
    }

    /// Runs a task among the clients until it ends.
    pub fn run<T, F>(&mut self, task: impl FnOnce(World) -> F) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let outcome = self.cluster.ask(FINISHES_WITHIN, task(self.world.clone()));
        outcome.with_context(|| format!("a request did not end within {FINISHES_WITHIN:?}"))?
    }

    pub fn admin(&mut self, site: Site, method: &'static str, path: &str, body: Value) -> Result<Value> {
        let path = path.to_owned();
        self.run(|world| async move { world.admin(site, method, &path, &body).await })
    }

    pub fn get(&mut self, site: Site, path: &str) -> Result<Value> {
        self.admin(site, "GET", path, Value::Null)
    }

    /// Repeats a request until it succeeds.
    pub fn insist(&mut self, site: Site, method: &'static str, path: &str, body: Value) -> Result<Value> {
        self.until("a request succeeds", |stage| {
            stage.admin(site, method, path, body.clone())
        })
    }

    /// Repeats an attempt until it succeeds.
    pub fn until<T>(&mut self, what: &str, attempt: impl FnMut(&mut Self) -> Result<T>) -> Result<T> {
        self.retry(FINISHES_WITHIN, what, attempt)
    }

    /// Like [`Self::until`], for the aftermath of incidents.
    pub fn eventually<T>(&mut self, what: &str, attempt: impl FnMut(&mut Self) -> Result<T>) -> Result<T> {
        self.retry(SETTLES_WITHIN, what, attempt)
    }

    fn retry<T>(&mut self, limit: Duration, what: &str, mut attempt: impl FnMut(&mut Self) -> Result<T>) -> Result<T> {
        let begin = os::now();
        loop {
            let error = match attempt(self) {
                Ok(value) if os::now() - begin < LONG_WAIT => return Ok(value),
                Ok(value) => {
                    self.cluster
                        .trace
                        .add("waited", format!("{:?} until {what}", os::now() - begin));
                    return Ok(value);
                }
                Err(error) => error,
            };
            let elapsed = os::now() - begin;
            if elapsed > limit {
                bail!("not within {limit:?}: {what}: {error:#}");
            }
            self.idle(Duration::from_millis(200).max(elapsed / 4))?;
        }
    }

    /// Lets time pass without new faults.
    pub fn wait(&mut self, duration: Duration) -> io::Result<()> {
        self.cluster.machines.run_for(duration);
        self.damage.observe(self.cluster);
        self.cluster.supervise().map(drop)
    }

    /// Like [`Self::wait`], with less traffic if it is long.
    pub fn idle(&mut self, duration: Duration) -> io::Result<()> {
        let mut state = self.world.state.lock();
        state.slowdown = (duration / 2).min(SLOWDOWN_MAX) * u32::from(state.sends);
        drop(state);
        let outcome = self.wait(duration);
        self.world.state.lock().slowdown = Duration::ZERO;
        outcome
    }

    pub fn wait_up_to(&mut self, seconds: u64) -> io::Result<()> {
        self.wait(self.world.random.millis(0..1_000 * seconds))
    }

    /// Like [`Self::wait_up_to`], with many operations, so that a copy that is cut off misses all kinds of changes.
    pub fn fall_behind(&mut self, seconds: u64) -> io::Result<()> {
        self.keep_busy(self.world.random.millis(0..1_000 * seconds))
    }

    /// Like [`Self::wait`], with many operations.
    pub fn keep_busy(&mut self, duration: Duration) -> io::Result<()> {
        self.world.state.lock().is_busy = true;
        let outcome = self.wait(duration);
        self.world.state.lock().is_busy = false;
        outcome
    }

    /// Injects the plan's faults into the main site and the bucket for a while, and then heals them.
    pub fn disturb(&mut self, duration: Duration) -> Result<()> {
        let end = os::now() + duration;
        while os::now() < end {
            self.faults.step(self.cluster)?;
            self.damage.observe(self.cluster);
            self.cluster.supervise()?;
            if self.world.random.one_in(12) {
                self.change_bucket_fault()?;
            }
        }
        self.heal()
    }

    fn change_bucket_fault(&mut self) -> io::Result<()> {
        use BucketFault::{Corrupting, Down, Flaky, Hung, Slow};
        self.heal_bucket()?;
        let among = [Feature::BucketOutage, Feature::CorruptUploads, Feature::MissingMount];
        let Some(fault) = self.world.plan.pick(&self.world.random, &among, 2) else {
            return Ok(());
        };
        match fault {
            Feature::BucketOutage => {
                let outage = self.world.random.pick(&[Down, Flaky, Hung, Slow]);
                self.bucket.set_fault(outage);
            }
            Feature::CorruptUploads => self.bucket.set_fault(Corrupting),
            _ => self.restart_with_mounts(Some(self.world.node(Site::Main)))?,
        }
        self.cluster.trace.add("bucket", format!("{fault:?}"));
        self.world.reach(fault);
        Ok(())
    }

    fn heal_bucket(&mut self) -> io::Result<()> {
        self.bucket.set_fault(BucketFault::None);
        self.restart_with_mounts(None)
    }

    /// Restarts the node that loses the volume of the bucket, or the one that gets it back.
    fn restart_with_mounts(&mut self, unmounted: Option<u16>) -> io::Result<()> {
        let Some(node) = std::mem::replace(&mut self.unmounted, unmounted).or(unmounted) else {
            return Ok(());
        };
        self.cluster.kill(node, false)?;
        self.bucket.unmount(unmounted);
        self.cluster.start(node)
    }

    /// Ends all faults, and starts all processes of the main site.
    pub fn heal(&mut self) -> Result<()> {
        self.heal_bucket()?;
        Ok(self.faults.heal(self.cluster)?)
    }

    pub fn finish_upgrade(&mut self) -> Result<()> {
        self.until("the upgrade is finished", |stage| {
            stage.run(|world| async move { operations::finish_upgrade(&world).await })
        })
    }

    pub fn kill_main(&mut self, power_loss: bool) -> io::Result<()> {
        self.cluster.kill_all(self.cluster.servers(), power_loss)
    }

    /// Keeps operators from changing topics until the guard is dropped.
    pub fn hold_topic_changes(&mut self) -> Result<OwnedMutexGuard<()>> {
        self.run(|world| async move { Ok(world.topic_changes.lock_owned().await) })
    }

    /// Waits until each Raft group of the main site has three equal replicas. Returns the entry that they all have.
    pub fn await_replicated(&mut self) -> Result<BTreeMap<String, u64>> {
        self.with_placement_paused(|stage| stage.until("three replicas are equal", Self::replicated_indexes))
    }

    /// Returns the same, or fails at once.
    pub fn replicated_indexes(&mut self) -> Result<BTreeMap<String, u64>> {
        let names = self.group_names()?.into_iter();
        names
            .map(|name| Ok((name.clone(), self.replicated_index(&name)?)))
            .collect()
    }

    /// Keeps operators from moving replicas meanwhile.
    pub fn with_placement_paused<T>(&mut self, action: impl FnOnce(&mut Self) -> T) -> T {
        self.world.state.lock().pauses_placement = true;
        let outcome = action(self);
        self.world.state.lock().pauses_placement = false;
        outcome
    }

    /// Returns the Raft groups of the main site. A drain may have removed some.
    pub fn group_names(&mut self) -> Result<Vec<String>> {
        let groups = self.get(Site::Main, "/v1/groups")?;
        let names = items(&groups["items"]).filter_map(|group| group["name"].as_str());
        Ok(names.map(str::to_owned).collect())
    }

    fn replicated_index(&mut self, group: &str) -> Result<u64> {
        let digests = self.admin(Site::Main, "POST", &format!("/v1/groups/{group}/digest"), json!({}))?;
        let computed = items(&digests["members"]).filter(|member| member["digest"].is_object());
        let all = items(&digests["members"]).count();
        ensure!(
            all >= REPLICAS && computed.count() == all && digests["equal"] == true,
            "{digests}"
        );
        digests["members"][0]["digest"]["index"].as_u64().context("no index")
    }

    /// Waits until a site holds what was acknowledged before `as_of` in the topics that `matches` selects.
    pub fn check(&mut self, site: Site, as_of: u64, matches: fn(&Topic) -> bool) -> Result<()> {
        self.until("the model agrees", |stage| {
            stage.run(|world| async move { reading::check(&world, site, as_of, matches).await })
        })
    }

    /// Adds to the trace how full the disks of the main site are.
    pub fn trace_disks(&mut self) {
        let limit = self.cluster.policy.disk_used_percent_max;
        for node in self.cluster.present_nodes() {
            if let Ok(percent) = self.cluster.machines.process(node).volume.used_percent() {
                let line = format!("the disk of n{node} is {percent} % full, with a limit of {limit} %");
                self.cluster.trace.add("layout", line);
            }
        }
    }

    /// Adds the disks, Raft groups, moves and queues of the main site to the trace, to explain a failure.
    pub fn trace_layout(&mut self) {
        self.trace_disks();
        let topics = self.world.state.lock().topics.clone();
        let existing = topics
            .iter()
            .filter(|topic| topic.exists_since.is_some() && topic.kind != Kind::Derived);
        let queues = existing.map(|topic| format!("/v1/topics/{}/queues", topic.name));
        for path in ["/v1/groups", "/v1/moves"].map(str::to_owned).into_iter().chain(queues) {
            let shown = self
                .get(Site::Main, &path)
                .unwrap_or_else(|error| error.to_string().into());
            self.cluster.trace.add("layout", format!("{path}: {shown}"));
        }
    }

    pub fn report(&self, summary: &mut Summary) {
        if !self.bucket.tiered_bytes().is_empty() {
            self.world.reach(Feature::Tiered);
        }
        let state = self.world.state.lock();
        summary.violations.extend(state.violations.iter().take(3).cloned());
        summary
            .violations
            .extend(self.damage.check_snapshots().err().map(|error| error.to_string()));
        summary.count("sent", state.bodies);
        for name in coverage::states(&state.reached, &state.events) {
            summary.count(&name, 1);
        }
        for (fault, times) in &self.faults.counts {
            summary.count(fault, *times);
        }
    }
}
