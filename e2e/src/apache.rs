//! Runs Apache RocketMQ's own name server, brokers and proxy from Maven Central, as the source of links, for
//! benchmarks and for the differential test.
//!
//! All addresses are on loopback or in a test network, and `bindAddress` makes the name server and the brokers listen only
//! there. No setting does that for a broker's replication port, for the proxy, or in RocketMQ 4: those listen on all
//! interfaces.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::remoting::bodies::{ClusterInfo, TopicRouteData, with_quoted_keys};
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_bench::local::process::OwnedChild;
use serde::de::DeserializeOwned;
use serde_json::json;
use tempfile::TempDir;

use crate::client::{Client, SUCCESS, expect};
use crate::cluster::Cluster;
use crate::java::{Java, NEWEST_VERSION};
use crate::placement::Placement;
use crate::ports::{Ports, Reserved};
use crate::requests::{consumer_group_request, topic_request};
use crate::settings::setting;
use crate::{fault, links, packages, wait};

/// The name of the cluster.
pub(crate) const CLUSTER: &str = "apache";
/// The administrator of a cluster with users: name and password.
pub const ADMIN: (&str, &str) = ("source-admin", "source-admins-secret");
/// Another user of such a cluster, who may only send to the topic [`SHOP_TOPIC`].
pub const SHOP: (&str, &str) = ("shop-user", "the-shops-old-secret");
pub const SHOP_TOPIC: &str = "orders";

/// The last release of RocketMQ 4 whose broker is on Maven Central.
const OLD_VERSION: &str = "4.9.7";
/// A release of RocketMQ 5 that still has ACL 1.0.
const PLAIN_ACL_VERSION: &str = "5.2.0";
/// A broker starts in 10 s, and in 45 s on a busy machine.
const STARTED_WITHIN: Duration = Duration::from_secs(180);
/// The store unmaps its files through classes that Java hides.
const OPENS: &str = "--add-opens=java.base/java.nio=ALL-UNNAMED --add-opens=java.base/sun.nio.ch=ALL-UNNAMED \
                     --add-opens=java.base/jdk.internal.ref=ALL-UNNAMED --add-opens=java.base/java.lang=ALL-UNNAMED";
/// No request fails only because the machine stalls.
const BROKER_SETTINGS: &str = "\
autoCreateTopicEnable=false
brokerFastFailureEnable=false
osPageCacheBusyTimeOutMills=120000
";
/// DLedger otherwise replicates one message per request. The load has no timers, and the timer wheel is flushed even when
/// the broker is idle.
const BENCHMARK_SETTINGS: &str = "enableBatchPush=true\ntimerWheelEnable=false\n";
/// Small files and short delays.
const TEST_SETTINGS: &str = "\
mappedFileSizeCommitLog=67108864
mappedFileSizeConsumeQueue=600000
mappedFileSizeTimerLog=8388608
maxHashSlotNum=100000
maxIndexNum=400000
messageDelayLevel=1s 2s 3s 4s 5s 6s 7s 8s 9s 10s 11s 12s 13s 14s 15s 16s 17s 18s
transactionCheckInterval=1000
flushConsumerOffsetInterval=200
";

/// A version of RocketMQ, and how its brokers are replicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edition {
    /// The newest version, with masters only.
    Current,
    /// The newest version, with three members for each broker name.
    DLedger,
    /// The newest version, with two slaves for each master, which waits for one of them.
    SynchronousMaster,
    /// RocketMQ 4, with masters only.
    Old,
    /// RocketMQ 5 with `plain_acl.yml`, with masters only.
    PlainAcl,
}

impl Edition {
    /// Returns the edition that `APACHE_EDITION` selects: `dledger` or `old`. `make soak` sets it.
    pub fn of_run() -> Self {
        match setting("APACHE_EDITION", String::new()).as_str() {
            "dledger" => Self::DLedger,
            "old" => Self::Old,
            _ => Self::Current,
        }
    }
}

/// One JVM. Dropping it kills the process.
struct Server {
    main: &'static str,
    /// The option that names its configuration file.
    option: &'static str,
    home: PathBuf,
    ports: Ports,
    process: Option<OwnedChild>,
}

impl Server {
    fn launch(&mut self, java: &Java) -> Result<()> {
        if self.process.is_some() {
            return Ok(());
        }
        let output = File::create(self.home.join("output"))?;
        // Otherwise each start generates RSA keys, which can take minutes on a busy machine.
        let properties = [("tls.server.mode", "disabled".to_owned())];
        let mut command = java.command(self.main, &self.home, &properties)?;
        command.arg(self.option).arg(self.home.join("settings"));
        command.env("ROCKETMQ_HOME", &self.home).env("JDK_JAVA_OPTIONS", OPENS);
        self.process = Some(OwnedChild::spawn(command.current_dir(&self.home), output).context("run java")?);
        Ok(())
    }

    fn kill(&mut self) -> Result<()> {
        self.process
            .take()
            .map_or(Ok(()), |mut process| fault::kill(&mut process))
    }

    fn output(&self) -> String {
        fs::read_to_string(self.home.join("output")).unwrap_or_default()
    }

    fn has_ended(&mut self) -> bool {
        let process = self.process.as_mut();
        process.is_some_and(|process| matches!(process.try_wait(), Ok(Some(_))))
    }

    /// Waits until the server prints that it has started.
    fn await_line(&mut self, line: &str) -> Result<()> {
        let waited = wait::until(line, STARTED_WITHIN, || {
            Ok((self.has_ended() || self.output().contains(line)).then_some(()))
        });
        let output = self.output();
        ensure!(
            waited.is_ok() && output.contains(line),
            "{} did not start:\n{output}",
            self.main
        );
        Ok(())
    }
}

/// A name server with the brokers `broker-a`, `broker-b` and so on.
pub struct ApacheCluster {
    pub edition: Edition,
    java: Java,
    placement: Placement,
    has_users: bool,
    proxy: Option<Server>,
    /// The members of each broker name.
    brokers: Vec<Vec<Server>>,
    name_server: Server,
    ports: Reserved,
    directory: TempDir,
}

fn broker_name(master: usize) -> String {
    format!("broker-{}", char::from(b'a' + master as u8))
}

/// Writes a server's configuration into a new directory.
fn configure(main: &'static str, option: &'static str, home: PathBuf, ports: Ports, settings: &str) -> Result<Server> {
    fs::create_dir_all(home.join("conf/acl"))?;
    fs::write(home.join("settings"), settings)?;
    // RocketMQ 4 does not start without them.
    for file in ["conf/logback_namesrv.xml", "conf/logback_broker.xml"] {
        fs::write(home.join(file), "<configuration><root level=\"WARN\"/></configuration>")?;
    }
    Ok(Server {
        main,
        option,
        home,
        ports,
        process: None,
    })
}

impl ApacheCluster {
    /// Starts a cluster of [`Edition::of_run`] with this many broker names.
    pub fn start(masters: usize) -> Result<Self> {
        Self::start_with(masters, false)
    }

    /// Starts one broker name that requires authentication, with the users [`ADMIN`] and [`SHOP`].
    pub fn start_with_users() -> Result<Self> {
        let cluster = Self::start_with(1, true)?;
        if cluster.edition != Edition::Old {
            let ((user, password), resource) = (SHOP, format!("Topic:{SHOP_TOPIC}"));
            let (subject, account) = (
                format!("User:{user}"),
                json!({ "username": user, "password": password, "userType": "Normal" }),
            );
            let rule = json!({ "resource": resource, "actions": ["Pub"], "decision": "Allow" });
            let acl = json!({ "subject": subject, "policies": [{ "policyType": "Custom", "entries": [rule] }] });
            let create = RemotingCommand::request(request::AUTH_CREATE_USER).with_field("username", user);
            // DLedger does not replicate users or their rules.
            cluster.tell_members(0, &create.with_body(account.to_string()))?;
            let allow = RemotingCommand::request(request::AUTH_CREATE_ACL).with_field("subject", subject);
            cluster.tell_members(0, &allow.with_body(acl.to_string()))?;
        }
        Ok(cluster)
    }

    fn start_with(masters: usize, has_users: bool) -> Result<Self> {
        Self::start_edition(Edition::of_run(), masters, has_users, "")
    }

    /// Starts a cluster whose brokers have these additional lines of settings.
    pub fn start_edition(edition: Edition, masters: usize, has_users: bool, settings: &str) -> Result<Self> {
        let version = match edition {
            Edition::Old => OLD_VERSION,
            Edition::PlainAcl => PLAIN_ACL_VERSION,
            Edition::Current | Edition::DLedger | Edition::SynchronousMaster => NEWEST_VERSION,
        };
        let settings = format!("{TEST_SETTINGS}{settings}");
        Self::launch(
            edition,
            Java::apache(version)?,
            Placement::loopback(),
            &settings,
            masters,
            has_users,
        )
    }

    /// Starts one broker name with three DLedger members, and RocketMQ's default file sizes and flushing.
    pub(crate) fn start_for_benchmark(java: Java) -> Result<Self> {
        Self::launch(
            Edition::DLedger,
            java.for_benchmark(),
            Placement::loopback(),
            BENCHMARK_SETTINGS,
            1,
            false,
        )
    }

    /// Starts a master and two slaves that require authentication, with RocketMQ's default file sizes and these
    /// additional lines of settings.
    pub(crate) fn start_synchronous_master(java: Java, placement: Placement, settings: &str) -> Result<Self> {
        let (edition, tuning) = (Edition::SynchronousMaster, format!("{BENCHMARK_SETTINGS}{settings}"));
        Self::launch(edition, java.for_benchmark(), placement, &tuning, 1, true)
    }

    /// `tuning` is added to the settings of every broker.
    fn launch(
        edition: Edition,
        java: Java,
        placement: Placement,
        tuning: &str,
        masters: usize,
        has_users: bool,
    ) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("flotilla-apache-").tempdir()?;
        let mut ports = Reserved::default();
        let (own, home) = (ports.node()?, directory.path().join("name-server"));
        let settings = format!(
            "listenPort={}\nbindAddress={}\n",
            own.name_server, placement.clients.address
        );
        let mut cluster = Self {
            edition,
            java,
            placement,
            has_users,
            proxy: None,
            brokers: Vec::new(),
            name_server: configure("namesrv.NamesrvStartup", "-c", home, own, &settings)?,
            ports,
            directory,
        };
        cluster.name_server.launch(&cluster.java)?;
        // A broker that finds no name server registers again only after 30 s.
        cluster.name_server.await_line("boot success")?;
        for master in 0..masters {
            let members = cluster.configure_members(master, tuning)?;
            cluster.brokers.push(members);
            cluster.launch_members(master)?;
        }
        for master in 0..masters {
            cluster.restart(master)?;
        }
        Ok(cluster)
    }

    fn launch_members(&mut self, master: usize) -> Result<()> {
        let mut members = self.brokers[master].iter_mut().zip(&self.placement.servers);
        members.try_for_each(|(member, host)| member.launch(&self.java.on(host, &self.placement.environment)))
    }

    fn configure_members(&mut self, master: usize, tuning: &str) -> Result<Vec<Server>> {
        let (name, count) = (
            broker_name(master),
            if matches!(self.edition, Edition::DLedger | Edition::SynchronousMaster) {
                3
            } else {
                1
            },
        );
        let ports: Vec<Ports> = (0..count).map(|_| self.ports.node()).collect::<Result<_>>()?;
        let peers = ports.iter().enumerate();
        let peers: Vec<String> = peers
            .map(|(member, ports)| format!("n{member}-{}:{}", self.placement.servers[member].address, ports.grpc))
            .collect();
        let mut members = Vec::new();
        for (member, ports) in ports.into_iter().enumerate() {
            let home = self.folder().join(format!("{name}-{member}"));
            let address = self.placement.servers[member].address;
            let mut settings = format!(
                "{BROKER_SETTINGS}{tuning}brokerClusterName={CLUSTER}\nbrokerName={name}\n\
                 brokerIP1={address}\nbrokerIP2={address}\nbindAddress={address}\n\
                 namesrvAddr={}\nlistenPort={}\nhaListenPort={}\n",
                self.name_server(),
                ports.remoting,
                ports.peer
            );
            if self.edition == Edition::DLedger {
                let peers = peers.join(";");
                settings += &format!(
                    "enableDLegerCommitLog=true\ndLegerGroup={name}\ndLegerSelfId=n{member}\ndLegerPeers={peers}\n"
                );
            }
            if self.edition == Edition::SynchronousMaster {
                let role = if member == 0 { "SYNC_MASTER" } else { "SLAVE" };
                // Without the last two, the master waits for no slave.
                settings += &format!("brokerId={member}\nbrokerRole={role}\ntotalReplicas=3\ninSyncReplicas=2\n");
            }
            if self.has_users {
                settings += &user_settings(self.edition, &home)?;
            }
            members.push(configure("broker.BrokerStartup", "-c", home, ports, &settings)?);
        }
        Ok(members)
    }

    /// Returns the name server's `host:port`.
    pub fn name_server(&self) -> String {
        self.name_server_address().to_string()
    }

    fn name_server_address(&self) -> SocketAddr {
        (self.placement.clients.address, self.name_server.ports.name_server).into()
    }

    /// Returns the number of broker names.
    pub fn masters(&self) -> usize {
        self.brokers.len()
    }

    /// Returns the process ids of the running brokers.
    pub(crate) fn broker_pids(&self) -> Vec<u32> {
        let members = self.brokers.iter().flatten();
        members
            .filter_map(|member| member.process.as_ref().map(|process| process.id()))
            .collect()
    }

    /// Returns a directory that is removed with the cluster.
    pub fn folder(&self) -> &Path {
        self.directory.path()
    }

    fn ask_name_server<T: DeserializeOwned>(&self, request: RemotingCommand) -> Result<T> {
        let response = Client::stall_tolerant(self.name_server_address())?.call(request)?;
        expect(&response, &[SUCCESS])?;
        Ok(serde_json::from_slice(&with_quoted_keys(&response.body))?)
    }

    /// Sends a request to the name server, which must succeed.
    pub fn tell_name_server(&self, request: RemotingCommand) -> Result<()> {
        expect(
            &Client::stall_tolerant(self.name_server_address())?.call(request)?,
            &[SUCCESS],
        )
    }

    fn master_address(&self, master: usize) -> Result<SocketAddr> {
        let info: ClusterInfo = self.ask_name_server(RemotingCommand::request(request::GET_BROKER_CLUSTER_INFO))?;
        let broker = info.brokers.get(&broker_name(master));
        let address = broker.and_then(|broker| broker.addresses.get(&0));
        Ok(address.context("the broker name has no master")?.parse()?)
    }

    /// Connects to the present master of a broker name, as [`ADMIN`] if the cluster has users.
    pub fn client(&self, master: usize) -> Result<Client> {
        wait::until("a master", STARTED_WITHIN, || {
            self.connect_to(self.master_address(master)?).map(Some)
        })
    }

    fn connect_to(&self, address: SocketAddr) -> Result<Client> {
        let mut client = Client::stall_tolerant(address)?;
        if self.has_users {
            client.sign_in(ADMIN.0, ADMIN.1);
        }
        Ok(client)
    }

    fn tell_masters(&self, request: &RemotingCommand) -> Result<()> {
        (0..self.masters()).try_for_each(|master| expect(&self.client(master)?.call(request.clone())?, &[SUCCESS]))
    }

    /// Sends a request to each running member of a broker name, where it must succeed.
    fn tell_members(&self, master: usize, request: &RemotingCommand) -> Result<()> {
        let members = self.brokers[master].iter().zip(&self.placement.servers);
        let mut running = members.filter(|(member, _)| member.process.is_some());
        running.try_for_each(|(member, host)| {
            let mut client = self.connect_to((host.address, member.ports.remoting).into())?;
            expect(&client.call(request.clone())?, &[SUCCESS])
        })
    }

    /// Creates or changes a topic with this many queues on each broker name, and waits for its route.
    pub fn create_topic(&self, topic: &str, queues_per_master: u32) -> Result<()> {
        self.create_typed_topic(topic, self.masters(), queues_per_master, "NORMAL")
    }

    /// Like [`Self::create_topic`], on the first `masters` broker names, and with the message type that the proxy enforces.
    pub fn create_typed_topic(
        &self,
        topic: &str,
        masters: usize,
        queues_per_master: u32,
        message_type: &str,
    ) -> Result<()> {
        let create = topic_request(topic, queues_per_master, 6)
            .with_field("defaultTopic", "TBW102")
            .with_field("topicFilterType", "SINGLE_TAG")
            .with_field("order", "false")
            .with_field("attributes", format!("+message.type={message_type}"));
        (0..masters).try_for_each(|master| expect(&self.client(master)?.call(create.clone())?, &[SUCCESS]))?;
        if self.edition == Edition::DLedger {
            // Followers copy topics from the master every few seconds. A failover before that would lose the topic.
            let lookup = RemotingCommand::request(request::GET_TOPIC_CONFIG).with_field("topic", topic);
            wait::until("the followers have the topic", STARTED_WITHIN, || {
                let told = (0..masters).try_for_each(|master| self.tell_members(master, &lookup));
                told.map(Some)
            })?;
        }
        wait::until("the topic's route", STARTED_WITHIN, || {
            let lookup = RemotingCommand::request(request::GET_ROUTEINFO_BY_TOPIC).with_field("topic", topic);
            let route: TopicRouteData = self.ask_name_server(lookup)?;
            let complete = route
                .queues
                .iter()
                .filter(|queues| queues.read_queues == queues_per_master);
            Ok((complete.count() == masters).then_some(()))
        })
    }

    /// Creates a consumer group. `is_ordered` matters only to gRPC consumers.
    pub fn create_group(&self, group: &str, is_ordered: bool) -> Result<()> {
        let settings = json!({ "consumeMessageOrderly": is_ordered });
        self.tell_masters(&consumer_group_request(group, settings))
    }

    /// Kills the present master of a broker name. A DLedger member also loses its log.
    pub fn kill(&mut self, master: usize) -> Result<()> {
        let port = wait::until("a master", STARTED_WITHIN, || {
            Ok(Some(self.master_address(master)?.port()))
        })?;
        let mut members = self.brokers[master].iter_mut().enumerate();
        let found = members.find(|(_, member)| member.ports.remoting == port);
        let (number, member) = found.context("the master is not one of ours")?;
        member.kill()?;
        if self.edition == Edition::DLedger {
            // After a kill, RocketMQ 5.5.1 can leave a gap in a member's consume queues, and then reports wrong offsets if
            // that member becomes master again. Without its log, it drops those queues and copies all messages again.
            fs::remove_dir_all(member.home.join(format!("store/dledger-n{number}")))?;
        }
        Ok(())
    }

    /// Starts the members of a broker name that do not run, and waits for its master.
    pub fn restart(&mut self, master: usize) -> Result<()> {
        self.launch_members(master)?;
        for member in &mut self.brokers[master] {
            member.await_line("boot success")?;
        }
        self.client(master).map(drop)
    }

    /// Kills a master and the leader of a topic's first queue in `cluster`, and starts both again.
    pub fn crash_with(&mut self, master: usize, cluster: &mut Cluster, topic: &str) -> Result<()> {
        self.kill(master)?;
        links::restart_leader(cluster, topic)?;
        self.restart(master)
    }

    /// Kills all members of a broker name, and keeps a copy of their files. [`Self::restart`] starts them again.
    pub fn kill_and_save(&mut self, master: usize) -> Result<()> {
        self.brokers[master].iter_mut().try_for_each(|member| {
            member.kill()?;
            let mut copy = Command::new("cp");
            copy.args(["-a", "--sparse=always", "store", "saved"]);
            packages::run(copy.current_dir(&member.home))
        })
    }

    /// Kills all members of a broker name, and puts the saved files back, as if the later writes had never been flushed.
    pub fn kill_and_roll_back(&mut self, master: usize) -> Result<()> {
        self.brokers[master].iter_mut().try_for_each(|member| {
            member.kill()?;
            fs::remove_dir_all(member.home.join("store"))?;
            Ok(fs::rename(member.home.join("saved"), member.home.join("store"))?)
        })
    }

    /// Fills the first log file of a master without DLedger with messages of `topic`, and removes it as the retention would.
    pub fn expire_first_file(&mut self, master: usize, topic: &str) -> Result<()> {
        let log = self.brokers[master][0].home.join("store/commitlog");
        let (mut client, body) = (self.client(master)?, "x".repeat(1 << 20));
        // The tests' files have 64 MiB.
        for _ in 0..66 {
            client.send(topic, 0, &body)?;
        }
        // The broker indexes messages in the background, and could not do that without their file.
        wait::until("the messages are indexed", STARTED_WITHIN, || {
            Ok((client.max_offset(topic, 0)? >= 66).then_some(()))
        })?;
        self.kill(master)?;
        fs::remove_file(log.join(format!("{:020}", 0)))?;
        self.restart(master)
    }

    /// Starts the proxy for gRPC clients, and returns its `host:port`. RocketMQ 4 has none. The proxy admits every client,
    /// and uses the brokers as [`ADMIN`] if they require a user.
    pub fn start_proxy(&mut self) -> Result<Option<String>> {
        if self.edition == Edition::Old {
            return Ok(None);
        }
        let credentials = json!({ "accessKey": ADMIN.0, "secretKey": ADMIN.1 }).to_string();
        let ports = self.ports.node()?;
        let settings = json!({
            "rocketMQClusterName": CLUSTER,
            "namesrvAddr": self.name_server(),
            "localServeAddr": "127.0.0.1",
            "grpcServerPort": ports.grpc,
            "remotingListenPort": ports.remoting,
            "enableAclRpcHookForClusterMode": self.has_users,
            "innerClientAuthenticationCredentials": credentials,
        });
        let home = self.folder().join("proxy");
        let proxy = self.proxy.insert(configure(
            "proxy.ProxyStartup",
            "-pc",
            home,
            ports,
            &settings.to_string(),
        )?);
        // The proxy exits if its first request to the name server takes 3 s, as it can on a busy machine.
        wait::until("the proxy starts", STARTED_WITHIN, || {
            proxy.kill()?;
            proxy.launch(&self.java)?;
            proxy.await_line("startup successfully").map(Some)
        })?;
        Ok(Some(format!("127.0.0.1:{}", ports.grpc)))
    }
}

/// Returns the settings that turn on ACL 2.0. For older editions, writes the accounts of ACL 1.0 below `home` instead.
fn user_settings(edition: Edition, home: &Path) -> Result<String> {
    let ((admin, secret), (shop, shop_secret)) = (ADMIN, SHOP);
    if matches!(edition, Edition::Old | Edition::PlainAcl) {
        let accounts = format!(
            "accounts:\n- accessKey: {admin}\n  secretKey: {secret}\n  admin: true\n\
             - accessKey: {shop}\n  secretKey: {shop_secret}\n  admin: false\n  defaultTopicPerm: DENY\n  \
             defaultGroupPerm: DENY\n  topicPerms:\n  - {SHOP_TOPIC}=PUB\n"
        );
        fs::create_dir_all(home.join("conf"))?;
        fs::write(home.join("conf/plain_acl.yml"), accounts)?;
        return Ok("aclEnable=true\n".to_owned());
    }
    Ok(format!(
        "authenticationEnabled=true\nauthorizationEnabled=true\n\
         authenticationMetadataProvider=org.apache.rocketmq.auth.authentication.provider.LocalAuthenticationMetadataProvider\n\
         authorizationMetadataProvider=org.apache.rocketmq.auth.authorization.provider.LocalAuthorizationMetadataProvider\n\
         initAuthenticationUser={}\ninnerClientAuthenticationCredentials={}\n",
        json!({ "username": admin, "password": secret }),
        json!({ "accessKey": admin, "secretKey": secret })
    ))
}
