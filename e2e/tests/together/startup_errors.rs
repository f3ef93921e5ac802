//! A process that cannot start exits within seconds with code 1, names the file or port and the reason, and changes
//! nothing.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::process;
use flotilla_e2e::progress;
use flotilla_e2e::small_disk::SmallDisk;
use flotilla_e2e::{skip, wait};

/// A refusal takes no longer.
const REFUSED_WITHIN: Duration = Duration::from_secs(30);
const DISK_BYTES: u64 = 64 << 20;
const TOPIC: &str = "refused-starts";

/// The `flotilla` command that starts a process, and its configuration file.
struct Start {
    command: &'static str,
    config: PathBuf,
}

impl Start {
    /// Starts a process that must refuse to; what it says must hold all of this.
    fn refuses(&self, what: &str, says: &[&str]) {
        let outcome = try_to_refuse(self.command, &self.config, says);
        outcome.unwrap_or_else(|error| panic!("{what}: {error:#}"));
    }
}

fn try_to_refuse(command: &str, config: &Path, says: &[&str]) -> Result<()> {
    let (out, errors) = (config.with_extension("out"), config.with_extension("errors"));
    let begin = Instant::now();
    let mut child = Command::new(process::program()?)
        .args([command, "--config"])
        .arg(config)
        .stdin(Stdio::null())
        .stdout(File::create(&out)?)
        .stderr(File::create(&errors)?)
        .spawn()?;
    let ended = wait::until("it ends", REFUSED_WITHIN, || Ok(child.try_wait()?));
    if ended.is_err() {
        let _ = child.kill();
        let _ = child.wait();
    }
    let (out, errors) = (fs::read_to_string(out)?, fs::read_to_string(errors)?);
    let status = ended.with_context(|| format!("it said {errors}"))?;
    ensure!(status.code() == Some(1), "ended with {status}: {errors}");
    ensure!(out.is_empty(), "said that it runs: {out}");
    // What is logged before does not count.
    let refusal: Vec<&str> = errors
        .lines()
        .skip_while(|line| !line.starts_with("flotilla: "))
        .collect();
    let refusal = refusal.join("\n");
    for part in says {
        ensure!(refusal.contains(part), "no {part:?} in {errors:?}");
    }
    for part in ["panicked", "backtrace", "RUST_"] {
        ensure!(!errors.contains(part), "{part:?} in {errors:?}");
    }
    progress::line(format!("{:?}: {}", begin.elapsed(), refusal.replace('\n', " ")));
    Ok(())
}

/// The configuration file of a process of the cluster, with other lines where they begin alike.
fn config(cluster: &Cluster, of: &str, name: &str, changes: &[(&str, &str)]) -> PathBuf {
    let text = fs::read_to_string(cluster.folder().join(of).with_extension("toml")).expect("settings");
    let mut changes: BTreeMap<&str, &str> = changes.iter().copied().collect();
    let lines = text.lines().map(|line| {
        let key = line.split(" = ").next().unwrap_or_default();
        match changes.remove(key) {
            Some(value) => format!("{key} = {value}\n"),
            None => format!("{line}\n"),
        }
    });
    let text: String = lines.collect();
    assert!(changes.is_empty(), "no {changes:?} in {text}");
    let file = cluster.folder().join(format!("{name}.toml"));
    fs::write(&file, text).expect("settings");
    file
}

/// Ports of its own, so that nothing but what is tested is in the way.
const OWN_PORTS: [(&str, &str); 5] = [
    ("remoting", "0"),
    ("http", "0"),
    ("peer", "0"),
    ("name_server", "0"),
    ("grpc", "0"),
];
const OWN_CONTROLLER_PORTS: [(&str, &str); 3] = [("controller", "0"), ("http", "0"), ("name_server", "0")];

fn quoted(path: &Path) -> String {
    format!("\"{}\"", path.display())
}

fn node(cluster: &Cluster, name: &str, changes: &[(&str, &str)]) -> Start {
    let config = config(cluster, "n1", name, &[&OWN_PORTS[..], changes].concat());
    Start {
        command: "broker",
        config,
    }
}

fn controller(cluster: &Cluster, name: &str, changes: &[(&str, &str)]) -> Start {
    let config = config(cluster, "c1", name, &[&OWN_CONTROLLER_PORTS[..], changes].concat());
    Start {
        command: "controller",
        config,
    }
}

#[test]
fn a_data_directory_that_cannot_be_used_is_refused() {
    let cluster = Cluster::start(1).expect("start");
    let directory = cluster.folder();
    let file = directory.join("a-file");
    fs::write(&file, "not a directory").expect("write");
    let below = file.join("data");
    let says = [below.to_str().expect("text"), "Not a directory"];
    for process in [node, controller] {
        process(&cluster, "below-a-file", &[("data", &quoted(&below))]).refuses("a path below a file", &says);
    }

    let disk = match SmallDisk::mount(DISK_BYTES) {
        Ok(disk) => disk,
        Err(error) => return skip::unexpected(format!("read-only data directories: {error:#}")),
    };
    let (new, used) = (disk.path().join("new"), disk.path().join("used"));
    for directory in [&new, &used] {
        fs::create_dir(directory).expect("directory");
    }
    let copied = Command::new("cp")
        .arg("-a")
        .arg(cluster.nodes()[0].data().join("volume.json"))
        .arg(&used)
        .status();
    assert!(copied.expect("cp").success());
    disk.make_read_only().expect("read-only");
    for data in [&new, &used] {
        let says = [data.to_str().expect("text"), "Read-only file system"];
        for process in [node, controller] {
            process(&cluster, "read-only", &[("data", &quoted(data))]).refuses("a read-only directory", &says);
        }
    }
}

#[test]
fn directory_or_port_in_use_by_another_process_is_rejected() {
    let cluster = Cluster::start(1).expect("start");
    cluster.http(0).create_topic(TOPIC, 1).expect("topic");
    let mut client = cluster.client(0).expect("connect");
    assert_eq!(client.send(TOPIC, 0, "kept").expect("send"), 0);

    let n1 = cluster.nodes()[0].data().display().to_string();
    let c1 = cluster.controllers()[0].data().display().to_string();
    let again = [
        (node(&cluster, "node-again", &[]), n1),
        (controller(&cluster, "controller-again", &[]), c1),
    ];
    // Each waits a while for the other process to end.
    thread::scope(|scope| {
        for (start, directory) in &again {
            let says = [directory.as_str(), "in use by another process"];
            scope.spawn(move || start.refuses("a directory in use", &says));
        }
    });

    let elsewhere = quoted(&cluster.folder().join("elsewhere"));
    let ports = cluster.nodes()[0].ports;
    let taken = [
        ("remoting", ports.remoting),
        ("http", ports.http),
        ("peer", ports.peer),
        ("name_server", ports.name_server),
        ("grpc", ports.grpc),
    ];
    for (name, port) in taken {
        let port = port.to_string();
        let start = node(&cluster, "port", &[(name, &port), ("data", &elsewhere)]);
        start.refuses("a port in use", &[&port, "in use"]);
    }
    let port = cluster.controllers()[0].ports.controller.to_string();
    let start = controller(&cluster, "port", &[("controller", &port), ("data", &elsewhere)]);
    start.refuses("a port in use", &[&port, "in use"]);
    assert!(
        !cluster.folder().join("elsewhere").exists(),
        "something was made for nothing"
    );

    assert_eq!(client.send(TOPIC, 0, "undisturbed").expect("send"), 1);
    assert_eq!(client.pull(TOPIC, 0, 0).expect("pull")[0].1, "kept");
}

/// Reported for Redpanda as redpanda-data/redpanda#2532.
#[test]
fn second_process_under_the_name_of_a_running_node_is_rejected() -> Result<()> {
    let mut cluster = Cluster::start(1)?;
    cluster.http(0).create_topic(TOPIC, 1)?;
    assert_eq!(cluster.client(0)?.send(TOPIC, 0, "kept")?, 0);
    let (empty, copy) = (cluster.folder().join("empty"), cluster.folder().join("copy"));
    cluster.terminate(0)?;
    let original = cluster.nodes()[0].data();
    ensure!(
        Command::new("cp")
            .arg("-a")
            .arg(original)
            .arg(&copy)
            .status()?
            .success()
    );
    cluster.launch(0)?;
    cluster.await_ready()?;

    for data in [empty, copy] {
        let says = ["already has this name", "set `node` to another name"];
        node(&cluster, "namesake", &[("data", &quoted(&data))]).refuses("a name in use", &says);
    }
    assert_eq!(cluster.client(0)?.send(TOPIC, 0, "undisturbed")?, 1);
    Ok(())
}

#[test]
fn foreign_data_directory_is_rejected_and_left_unchanged() {
    let mut cluster = Cluster::start(1).expect("start");
    let other = Cluster::start(1).expect("another cluster");
    cluster.http(0).create_topic(TOPIC, 1).expect("topic");
    let mut client = cluster.client(0).expect("connect");
    assert_eq!(client.send(TOPIC, 0, "kept").expect("send"), 0);
    cluster.terminate(0).expect("stop");
    cluster.controllers_mut()[0].terminate().expect("stop");
    let (n1, c1) = (
        cluster.nodes()[0].data().to_owned(),
        cluster.controllers()[0].data().to_owned(),
    );
    let (n1_text, c1_text) = (n1.display().to_string(), c1.display().to_string());
    let labels = || [&n1, &c1].map(|data| fs::read(data.join("volume.json")).expect("label"));
    let before = labels();

    let start = node(&cluster, "renamed", &[("node", "\"n2\"")]);
    start.refuses("the directory of another node", &[&n1_text, "belongs to node n1", "n2"]);
    let start = controller(
        &cluster,
        "renamed",
        &[("node", "\"c2\""), ("peers", "[\"c2=127.0.0.1:1\"]")],
    );
    start.refuses(
        "the directory of another controller",
        &[&c1_text, "belongs to node c1", "c2"],
    );
    let start = node(&cluster, "role", &[("data", &quoted(&c1)), ("node", "\"c1\"")]);
    start.refuses("a controller's directory", &[&c1_text, "belongs to a controller"]);
    let start = controller(
        &cluster,
        "role",
        &[("data", &quoted(&n1)), ("node", "\"n1\""), ("peers", "[]")],
    );
    start.refuses("a node's directory", &[&n1_text, "belongs to a node"]);

    let theirs = format!("[\"127.0.0.1:{}\"]", other.controllers()[0].ports.controller);
    let start = node(&cluster, "foreign", &[("controllers", &theirs)]);
    start.refuses("a directory of another cluster", &[&n1_text, "belongs to cluster e2e"]);
    // Its copy of the metadata is worth no more.
    let copy = n1.join("metadata.json");
    let bytes = fs::read(&copy).expect("copy");
    fs::remove_file(&copy).expect("remove the copy");
    start.refuses("a directory of another cluster", &[&n1_text, "belongs to cluster e2e"]);
    fs::write(&copy, bytes).expect("put the copy back");
    let start = controller(&cluster, "foreign", &[("cluster", "\"other\"")]);
    start.refuses(
        "a directory of another cluster",
        &[&c1_text, "belongs to cluster e2e", "other"],
    );

    for (file, bytes, says) in [
        ("version", "flotilla volume 1\n", "flotilla volume 1"),
        ("volume.json", "{", "EOF"),
    ] {
        let path = n1.join(file);
        let whole = fs::read(&path).expect("read");
        fs::write(&path, bytes).expect("write");
        node(&cluster, "damaged", &[]).refuses(file, &[path.to_str().expect("text"), says]);
        fs::write(&path, whole).expect("write");
    }
    // As after an upgrade to a later release that was finished.
    let whole = fs::read_to_string(&copy).expect("copy");
    let newer = whole.replace("\"feature_level\":", "\"feature_level\":99");
    fs::write(&copy, &newer).expect("write");
    let says = ["feature level 99", env!("CARGO_PKG_VERSION")];
    node(&cluster, "newer", &[]).refuses("a cluster of a newer feature level", &says);
    assert_eq!(fs::read_to_string(&copy).expect("copy"), newer);
    fs::write(&copy, whole).expect("write");
    assert_eq!(labels(), before);

    cluster.controllers_mut()[0].launch().expect("start");
    cluster.launch(0).expect("start");
    cluster.await_whole().expect("the rightful owners start");
    let mut client = cluster.client(0).expect("connect");
    assert_eq!(client.pull(TOPIC, 0, 0).expect("pull"), [(0, "kept".to_owned())]);
}

#[test]
fn all_config_file_errors_are_reported_at_once() {
    let directory = tempfile::tempdir().expect("directory");
    let data = directory.path().join("data");
    let data = quoted(&data);
    let bad: [(&str, &str, String, &[&str]); 12] = [
        (
            "broker",
            "wrong values",
            format!(
                "node = \"n 1\"\ndata = {data}\nlisten = \"nowhere\"\ncontrollers = [\"c1\", \"c2:1\", \"c2:1\"]\ncolour = 1\n\
             [ports]\nremoting = 2\nhttp = 9876\n[log]\nfile_bytes = 1\n\
             [policy]\ndisk_used_percent_max = 100\nmessage_bytes_max = 0\nelection_min_ms = 1\n"
            ),
            &[
                "node",
                "listen",
                "c1",
                "twice",
                "colour",
                "ports.remoting",
                "9876",
                "log.file_bytes",
                "disk_used_percent_max",
                "message_bytes_max",
                "election_min_ms",
            ],
        ),
        (
            "broker",
            "wrong types",
            format!(
                "node = 1\ndata = {data}\ncontrollers = \"c1:1\"\n[ports]\nhttp = \"x\"\npeer = 70000\n[log]\nflush = \"never\"\n"
            ),
            &["node", "controllers", "ports.http", "ports.peer", "log.flush"],
        ),
        ("broker", "no controllers", format!("data = {data}\n"), &["controllers"]),
        (
            "broker",
            "a controller's file",
            format!("data = {data}\ncluster = \"e2e\"\npeers = []\n"),
            &["cluster", "peers"],
        ),
        ("broker", "no TOML", "node = = 1\n".to_owned(), &["TOML", "line 1"]),
        (
            "broker",
            "an unknown way of filling up",
            format!("data = {data}\ncontrollers = [\"c1:1\"]\n[policy]\non_disk_pressure = \"explode\"\n"),
            &["on_disk_pressure"],
        ),
        (
            "controller",
            "wrong values",
            format!(
                "node = \"c9\"\ndata = {data}\ncluster = \"a b\"\npeers = [\"c1\", \"c2=h:1\", \"c2=h:2\"]\nlisten = \"\"\ncolour = 1\n\
             [ports]\nhttp = 9878\n[policy]\nreplicas = 0\ngroups_per_node = 0\nreplace_after = \"soon\"\n"
            ),
            &[
                "cluster",
                "c1",
                "twice",
                "c9",
                "listen",
                "colour",
                "9878",
                "replicas",
                "groups_per_node",
                "replace_after",
            ],
        ),
        (
            "controller",
            "wrong types",
            format!(
                "cluster = 7\ndata = {data}\npeers = [1]\n[ports]\ncontroller = -1\n[policy]\nreplicas = \"three\"\n"
            ),
            &["cluster", "peers", "ports.controller", "policy.replicas"],
        ),
        (
            "controller",
            "a node's file",
            format!("data = {data}\ncontrollers = [\"c1:1\"]\n"),
            &["controllers"],
        ),
        ("controller", "no TOML", "[policy\n".to_owned(), &["TOML", "line 1"]),
        (
            "broker",
            "no data directory",
            "data = \"\"\ncontrollers = [\"c1:1\"]\n".to_owned(),
            &["data"],
        ),
        ("controller", "no data directory", "data = \"\"\n".to_owned(), &["data"]),
    ];
    for (number, (command, what, text, says)) in bad.into_iter().enumerate() {
        let config = directory.path().join(format!("bad-{number}.toml"));
        fs::write(&config, text).expect("write");
        let says = [&["error(s) in the configuration"], says].concat();
        Start { command, config }.refuses(&format!("{command}: {what}"), &says);
    }
    let [missing, no_text] = ["missing.toml", "no-text.toml"].map(|name| directory.path().join(name));
    fs::write(&no_text, b"node = \"\xff\"\n").expect("write");
    for command in ["broker", "controller"] {
        for (what, file, reason) in [("no file", &missing, "No such file"), ("no text", &no_text, "UTF-8")] {
            let config = file.clone();
            Start { command, config }.refuses(what, &[file.to_str().expect("text"), reason]);
        }
    }
    assert!(
        !directory.path().join("data").exists(),
        "something was made for nothing"
    );
}
