//! Tests data directories on a real disk: locks, labels and replica directories.

use tokio::time::timeout;

use super::*;

fn owner(name: &str) -> Owner {
    Owner {
        role: Role::Node,
        name: name.into(),
    }
}

/// Opens the directory as node `n1`.
fn open(directory: &Path) -> Result<Volume, VolumeError> {
    Volume::open(directory, &owner("n1"))
}

fn cluster(id: &str) -> ClusterLabel {
    ClusterLabel {
        name: "c".into(),
        id: id.into(),
    }
}

fn replica(replica: u64) -> OpenedReplica {
    OpenedReplica { creation: 1, replica }
}

#[test]
fn a_volume_in_use_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let first = open(directory.path()).unwrap();
    let second = open(directory.path());
    assert!(matches!(second, Err(VolumeError::InUse(_))), "{second:?}");
    drop(first);
    open(directory.path()).unwrap();
}

#[tokio::test]
async fn volume_holder_is_notified_of_new_claim() {
    let directory = tempfile::tempdir().unwrap();
    let first = open(directory.path()).unwrap();
    fs::write(directory.path().join(CLAIM), "").unwrap();
    let claims = ClaimWatcher::watch(directory.path());
    let nobody = timeout(2 * CLAIM_POLL, claims.wait()).await;
    assert!(nobody.is_err(), "that claim was older");
    let owner = owner("n1");
    let second = Volume::open_when_free(directory.path(), &owner);
    let gives_way = async {
        claims.wait().await;
        drop(first);
    };
    let (second, ()) = tokio::join!(second, gives_way);
    second.unwrap();
    assert!(!directory.path().join(CLAIM).exists());
}

#[test]
fn a_foreign_volume_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let mut volume = open(directory.path()).unwrap();
    volume.join(cluster("1")).unwrap();
    volume.join(cluster("1")).unwrap();
    let outcome = volume.join(cluster("2"));
    assert!(
        matches!(outcome, Err(VolumeError::Foreign { what: "cluster", .. })),
        "{outcome:?}"
    );
    drop(volume);
    let role = Owner {
        role: Role::Controller,
        ..owner("n1")
    };
    for (other, part) in [(owner("n2"), "node"), (role, "a")] {
        match Volume::open(directory.path(), &other) {
            Err(VolumeError::Foreign { what, .. }) => assert_eq!(what, part),
            outcome => panic!("{part}: {outcome:?}"),
        }
    }
}

#[test]
fn label_keeps_newest_binary_version_and_newer_format_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("volume.json");
    drop(open(directory.path()).unwrap());
    let ours = fs::read_to_string(&path).unwrap();
    // As the first release writes it, and finds it.
    let first = ours.replace(&format!("  \"program\": \"{BINARY_VERSION}\",\n"), "");
    assert_ne!(first, ours);
    fs::write(&path, &first).unwrap();
    assert_eq!(open(directory.path()).unwrap().newest_version(), BINARY_VERSION);
    assert_eq!(fs::read_to_string(&path).unwrap(), ours);

    let later = ours.replace(BINARY_VERSION, "99.10.0");
    fs::write(&path, &later).unwrap();
    assert_eq!(open(directory.path()).unwrap().newest_version(), "99.10.0");
    assert_eq!(fs::read_to_string(&path).unwrap(), later);

    let later = later.replace("\"role\": \"node\"", "\"format\": 2, \"role\": {}");
    fs::write(&path, &later).unwrap();
    let outcome = open(directory.path());
    assert!(matches!(outcome, Err(VolumeError::Newer { .. })), "{outcome:?}");
    assert_eq!(fs::read_to_string(&path).unwrap(), later);
}

#[test]
fn versions_are_compared_numerically() {
    assert!(parse_version("0.10.0") > parse_version("0.9.9"));
    assert!(parse_version("1.0.0") > parse_version("0.10.0"));
}

#[test]
fn volume_reopens_after_blocking_first_release() {
    let directory = tempfile::tempdir().unwrap();
    let version = || fs::read_to_string(directory.path().join("version")).unwrap();
    for _ in 0..2 {
        drop(open(directory.path()).unwrap());
        // Several tasks see at once that it is time.
        std::thread::scope(|scope| {
            let closing = [(); 8].map(|()| scope.spawn(|| block_first_release(directory.path())));
            closing.into_iter().for_each(|closed| closed.join().unwrap().unwrap());
        });
        assert_eq!(version(), "flotilla volume 3\n");
    }
}

#[test]
fn data_without_a_label_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir_all(directory.path().join("groups/g1")).unwrap();
    let outcome = open(directory.path());
    assert!(matches!(outcome, Err(VolumeError::Unreadable { .. })), "{outcome:?}");
}

#[test]
fn lost_log_is_an_error_and_new_replica_id_starts_empty() {
    let directory = tempfile::tempdir().unwrap();
    let path = Path::new("groups/g1");
    let mut volume = open(directory.path()).unwrap();
    let group = volume.open_group("g1", path, replica(4)).unwrap();
    fs::write(group.join("kept"), "x").unwrap();
    drop(volume);
    let mut volume = open(directory.path()).unwrap();
    assert_eq!(volume.open_group("g1", path, replica(4)).unwrap(), group);
    assert!(group.join("kept").exists());
    assert_eq!(volume.open_group("g1", path, replica(9)).unwrap(), group);
    assert!(!group.join("kept").exists());
    assert!(directory.path().join("groups/g1.replica-4/kept").exists(), "set aside");
    assert!(volume.open_group("g1", path, replica(4)).is_err(), "ids only grow");
    fs::remove_dir_all(&group).unwrap();
    let outcome = volume.open_group("g1", path, replica(9));
    assert!(matches!(outcome, Err(VolumeError::Lost(_))), "{outcome:?}");
}

#[test]
fn crash_during_replica_replacement_does_not_restart_old_replica_empty() {
    let directory = tempfile::tempdir().unwrap();
    let path = Path::new("groups/g1");
    let mut volume = open(directory.path()).unwrap();
    let group = volume.open_group("g1", path, replica(4)).unwrap();
    fs::write(group.join("kept"), "x").unwrap();
    // The state after the crash: the old directory is set aside and the successor's is created.
    let aside = directory.path().join("groups/g1.replica-4");
    fs::rename(&group, &aside).unwrap();
    fs::create_dir(&group).unwrap();
    let outcome = volume.open_group("g1", path, replica(4));
    assert!(matches!(outcome, Err(VolumeError::Lost(_))), "{outcome:?}");
    assert_eq!(volume.open_group("g1", path, replica(9)).unwrap(), group);
    assert!(aside.join("kept").exists());
    assert_eq!(volume.stored_groups(Path::new("groups")), ["g1"]);
    remove_group(&group).unwrap();
    assert!(!aside.exists());
    assert!(volume.stored_groups(Path::new("groups")).is_empty());
}

#[test]
fn reopened_volume_keeps_bootstrap_record_and_wiped_volume_gets_new_id() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("data");
    let mut volume = open(&path).unwrap();
    let id = volume.id().to_owned();
    let bootstrap = BootstrapRecord {
        cluster: "c".into(),
        id: new_id(),
        ..BootstrapRecord::default()
    };
    volume.set_bootstrap(bootstrap.clone()).unwrap();
    drop(volume);
    let volume = open(&path).unwrap();
    assert_eq!(volume.bootstrap(), Some(&bootstrap));
    assert_eq!(volume.cluster().map(|cluster| cluster.name.as_str()), Some("c"));
    drop(volume);
    fs::remove_dir_all(&path).unwrap();
    let volume = open(&path).unwrap();
    assert_ne!(volume.id(), id);
    assert!(volume.bootstrap().is_none() && volume.cluster().is_none());
}

/// Reported as apache/rocketmq#1498.
#[test]
fn damaged_or_missing_version_and_label_are_reported_with_a_remedy() {
    let directory = tempfile::tempdir().unwrap();
    let mut volume = open(directory.path()).unwrap();
    volume.open_group("g1", Path::new("groups/g1"), replica(4)).unwrap();
    drop(volume);
    for (name, remedy) in [("version", VERSION_REMEDY), ("volume.json", LABEL_REMEDY)] {
        let path = directory.path().join(name);
        let intact = fs::read(&path).unwrap();
        let assert_refused = |problem: &str| {
            let error = open(directory.path()).unwrap_err().to_string();
            let says = error.contains(&format!("{name}: file is {problem}")) && error.ends_with(remedy);
            assert!(says, "{error}");
        };
        for damaged in [vec![0; intact.len()], vec![0xff; intact.len()], Vec::new()] {
            fs::write(&path, &damaged).unwrap();
            assert_refused("damaged");
            assert_eq!(fs::read(&path).unwrap(), damaged);
        }
        fs::remove_file(&path).unwrap();
        assert_refused("missing");
        fs::write(&path, intact).unwrap();
        open(directory.path()).unwrap();
    }
}

/// Reported for NATS as nats-io/nats-server#2922.
#[test]
fn deleted_or_replaced_volume_is_lost_but_an_inaccessible_one_is_not() {
    let parent = tempfile::tempdir().unwrap();
    let (path, aside) = (parent.path().join("data"), parent.path().join("aside"));
    let volume = open(&path).unwrap();
    assert_eq!(volume.loss(), None);
    fs::rename(&path, &aside).unwrap();
    assert!(volume.loss().is_some());
    // Permissions do not stop root, but a link to itself does.
    std::os::unix::fs::symlink(&path, &path).unwrap();
    assert_eq!(volume.loss(), None);
    fs::remove_file(&path).unwrap();
    let other = open(&path).unwrap();
    assert!(volume.loss().is_some());
    fs::remove_dir_all(&path).unwrap();
    fs::create_dir(&path).unwrap();
    assert!(other.loss().is_some());
}

#[test]
fn replica_that_lost_its_log_while_open_does_not_reopen_empty() {
    let directory = tempfile::tempdir().unwrap();
    let path = Path::new("groups/g1");
    let mut volume = open(directory.path()).unwrap();
    let group = volume.open_group("g1", path, replica(4)).unwrap();
    let (log, file) = (group.join("commitlog"), group.join("commitlog/0.log"));
    fs::create_dir(&log).unwrap();
    fs::write(&file, "x").unwrap();
    let watch = ReplicaWatch::new(group.clone());
    assert_eq!(watch.loss(|| Some(file.clone())), None);

    fs::remove_file(&file).unwrap();
    let until_trimmed = std::cell::Cell::new(Some(file.clone()));
    assert_eq!(watch.loss(|| until_trimmed.take()), None);
    assert!(watch.loss(|| Some(file.clone())).unwrap().contains("0.log was deleted"));
    volume.set_aside_if_lost("g1", &watch);
    assert_eq!(volume.open_group("g1", path, replica(4)).unwrap(), group);

    fs::remove_dir(&log).unwrap();
    assert!(watch.loss(|| None).unwrap().contains("commitlog was deleted"));
    volume.set_aside_if_lost("g1", &watch);
    let outcome = volume.open_group("g1", path, replica(4));
    assert!(matches!(outcome, Err(VolumeError::Lost(_))), "{outcome:?}");
    assert_eq!(volume.open_group("g1", path, replica(9)).unwrap(), group);
}
