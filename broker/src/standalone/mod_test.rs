//! Tests that data from a newer release is not treated as corruption: a cluster that finds some in each of its Raft
//! groups reports it and changes nothing, and a binary that can read it finds everything intact.
//!
//! The records of the state are tested one by one in `machine/tests/reopen.rs`.

use std::fs;

use flotilla_raft_store::format::{self, Format};
use flotilla_state::formats::{FRAME_KINDS, FRAMES, RECORD_KINDS};
use flotilla_state::records::{KeyBuilder, MEMBERSHIP};
use flotilla_store::kv::{self, Kv, KvSettings};
use rocksdb::WriteBatch;
use serde_json::json;
use tokio::runtime::Runtime;

use super::test_support::{Client, get, until};
use super::*;

const LOG_FILE: &str = "commitlog/files-0/00000000000000000000-00000000000000000000.log";
/// The first byte of a second version where the first one had none.
const SECOND: u8 = 0x82;

/// Writes data of a newer release into a Raft group's directory.
type Change = fn(&Path);

/// Data that a newer release may have written into a Raft group's directory.
const CHANGES: [(Format, Change); 13] = [
    (format::LOG_FILE, |group| {
        change(&group.join(LOG_FILE), |file| {
            file[11] = 2;
            let crc = crc32c::crc32c(&file[..73]);
            file[73..77].copy_from_slice(&crc.to_be_bytes());
        });
    }),
    (format::LOG_RECORD, |group| change_last_record(group, 49, 1)),
    (format::LOG_RECORD_KINDS, |group| change_last_record(group, 48, 3)),
    (format::LOG_INDEX, |group| {
        let mut index = [b"FLLOGI\0\x02".as_slice(), &[0; 60]].concat();
        index.extend(crc32c::crc32c(&index).to_be_bytes());
        fs::write(group.join(LOG_FILE).with_extension("index"), index).unwrap();
    }),
    (format::VOTE, |group| change_slots(&group.join("commitlog/vote"))),
    (format::MARKER, |group| change_slots(&group.join("commitlog/marker"))),
    (format::ENTRY, |group| append(group, &[SECOND + 1, 0, 0])),
    // An entry with one frame: of an unknown kind.
    (FRAME_KINDS, |group| append(group, &[0, 1, 0, 0, 0, 2, 200, 1])),
    (format::INSTALLATION, |group| install(group, &[SECOND])),
    (format::MANIFEST, |group| {
        install(group, &[&[0, 1, b'x'][..], &[7; 28], &[SECOND]].concat());
    }),
    (format::MEMBERSHIP, |group| {
        let mut value = vec![0; 18];
        (value[0], value[17]) = (1, SECOND);
        put_record(group, KeyBuilder::new(MEMBERSHIP).finish(), value);
    }),
    (RECORD_KINDS, |group| put_record(group, vec![0x0c], vec![1])),
    (kv::FORMAT, |group| {
        fs::write(group.join("state/live/format"), "2\n").unwrap()
    }),
];

fn change(path: &Path, edit: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    edit(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// Changes a byte of the last record's header, and its checksum.
fn change_last_record(group: &Path, place: usize, value: u8) {
    change(&group.join(LOG_FILE), |file| {
        let last = records(file).pop().unwrap().0;
        file[last + place] = value;
        seal(file, last);
    });
}

/// Where the records of a log file start, and where the next one would.
fn records(file: &[u8]) -> Vec<(usize, usize)> {
    let mut found = Vec::new();
    let mut at = 4096;
    while file.get(at..at + 4) == Some(b"FLr1") {
        let payload = u32::from_be_bytes(file[at + 40..at + 44].try_into().unwrap()) as usize;
        let next = (at + 56 + payload).next_multiple_of(8);
        found.push((at, next));
        at = next;
    }
    found
}

fn seal(file: &mut [u8], record: usize) {
    let group = crc32c::crc32c(&file[12..40]);
    let crc = crc32c::crc32c_append(group, &file[record + 8..record + 56]);
    file[record + 4..record + 8].copy_from_slice(&crc.to_be_bytes());
}

/// Adds an entry with this payload to the log.
fn append(group: &Path, payload: &[u8]) {
    change(&group.join(LOG_FILE), |file| {
        let (last, at) = records(file).pop().unwrap();
        let number = |file: &[u8], at: usize| u64::from_be_bytes(file[at..at + 8].try_into().unwrap());
        let (offset, term, index) = (at as u64 - 4096, number(file, last + 16), number(file, last + 24));
        let mut record = b"FLr1\0\0\0\0".to_vec();
        for field in [offset, term, index + 1, index] {
            record.extend(field.to_be_bytes());
        }
        record.extend((payload.len() as u32).to_be_bytes());
        record.extend(crc32c::crc32c(payload).to_be_bytes());
        record.extend([1, 0, 0, 0, 0, 0, 0, 0]);
        record.extend(payload);
        record.resize(record.len().next_multiple_of(8), 0);
        file.resize(file.len().max(at + record.len()), 0);
        file[at..at + record.len()].copy_from_slice(&record);
        seal(file, at);
    });
}

/// Marks the values of both slots.
fn change_slots(path: &Path) {
    change(path, |file| {
        for slot in [0, 4096] {
            file[slot + 48] = SECOND;
            let crc = crc32c::crc32c(&file[slot + 8..slot + 512]);
            file[slot + 4..slot + 8].copy_from_slice(&crc.to_be_bytes());
        }
    });
}

fn install(group: &Path, body: &[u8]) {
    let marker = [&crc32c::crc32c(body).to_be_bytes(), body].concat();
    fs::write(group.join("snapshot/installing"), marker).unwrap();
}

fn put_record(group: &Path, key: Vec<u8>, value: Vec<u8>) {
    let kv = Kv::open(&group.join("state/live"), &KvSettings::default()).unwrap();
    let mut batch = WriteBatch::default();
    batch.put(key, value);
    kv.write(batch).and_then(|()| kv.flush()).unwrap();
}

/// Returns all files of a directory. For a store, only its tables, which change only by compaction; RocksDB rewrites
/// its own metadata on every open.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let is_of_store = path.parent().is_some_and(|directory| directory.ends_with("live"));
        if path.is_dir() {
            found.extend(files(&path));
        } else if !is_of_store || path.extension().is_some_and(|extension| extension == "sst") {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        match path.is_dir() {
            true => copy(&path, &target),
            false => drop(fs::copy(&path, &target).unwrap()),
        }
    }
}

struct Bench {
    runtime: Runtime,
    options: StandaloneOptions,
}

impl Bench {
    /// Starts the cluster, does something with the address of its HTTP port, and stops it.
    fn run(&self, work: impl FnOnce(&Standalone, &str)) {
        let cluster = self.runtime.block_on(Standalone::open(&self.options)).unwrap();
        let http = format!("http://127.0.0.1:{}", cluster.nodes[0].ports().http);
        work(&cluster, &http);
        self.runtime.block_on(cluster.stop());
    }

    fn group(&self, number: usize) -> PathBuf {
        self.options.data.join(format!("nodes/n1/groups/g{number}"))
    }
}

/// Reads the first message of each queue.
fn check_messages(http: &str, queues: usize) {
    for queue in 0..queues {
        let found = Client::RETRYING.get(&format!("{http}/v1/messages?topic=T&queue={queue}&offset=0"));
        assert_eq!(found["tag"], format!("t{queue}"));
    }
}

/// Starts the cluster with something newer in its first Raft groups, one format in each, and sees them stop with their
/// files unchanged. Then puts back the `kept` files: the later release reads its own as this one reads those.
fn check_stopped(bench: &Bench, groups: usize, formats: &[Format], kept: &Path) {
    let before: Vec<_> = (1..=formats.len()).map(|number| files(&bench.group(number))).collect();
    bench.run(|cluster, http| {
        let stopped = || cluster.nodes[0].broker().replicas.stopped();
        until("all changed replicas stop", || {
            (stopped().len() >= formats.len()).then_some(())
        });
        let (status, not_ready) = get(&format!("{http}/readyz"));
        assert_eq!(status, 503);
        let shown = Client::RETRYING.get(&format!("{http}/v1/groups"));
        let metrics = get(&format!("{http}/metrics")).1;
        assert!(metrics.contains(&format!("flotilla_replicas_stopped {}\n", formats.len())));
        for (format, number) in formats.iter().zip(1_u16..) {
            let reason = &stopped()[&number];
            assert!(reason.starts_with(format.name), "{}: {reason}", format.name);
            assert!(
                reason.contains("newer release") && not_ready.contains(reason),
                "{not_ready}"
            );
            let shown = shown["items"]
                .as_array()
                .unwrap()
                .iter()
                .find(|group| group["number"] == number);
            assert_eq!(shown.unwrap()["members"][0]["closed"], reason.as_str());
            assert!(metrics.contains(&format!("flotilla_raft_closed{{group=\"g{number}\"}} 1\n")));
        }
        let refusal = bench
            .runtime
            .block_on(cluster.wait_for_leaders(groups))
            .unwrap_err()
            .to_string();
        assert!(stopped().values().all(|reason| refusal.contains(reason)), "{refusal}");
    });
    for ((format, number), before) in formats.iter().zip(1..).zip(before) {
        assert!(files(&bench.group(number)) == before, "{}: files changed", format.name);
        fs::remove_dir_all(bench.group(number)).unwrap();
        copy(&kept.join(format!("g{number}")), &bench.group(number));
    }
}

#[test]
fn data_from_a_newer_release_stops_the_replica_and_is_unmodified() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    // One of them is left as it is.
    let groups = CHANGES.len() + 1;
    let bench = Bench {
        runtime: Runtime::new().unwrap(),
        options: StandaloneOptions {
            log: Log {
                file_bytes: 1 << 20,
                ..Log::default()
            },
            ..StandaloneOptions::for_test(data.clone(), groups, 1)
        },
    };
    bench.run(|cluster, http| {
        bench.runtime.block_on(cluster.wait_for_leaders(groups)).unwrap();
        let topic = json!({ "queues": groups });
        Client::RETRYING.put(&format!("{http}/v1/topics/T"), &topic);
        for queue in 0..groups {
            let message = json!({ "body": "x", "tag": format!("t{queue}"), "queue": queue });
            Client::RETRYING.post(&format!("{http}/v1/topics/T/messages"), &message);
        }
        check_messages(http, groups);
    });

    let kept = directory.path().join("kept");
    copy(&data.join("nodes/n1/groups"), &kept);
    for ((_, change), number) in CHANGES.iter().zip(1..) {
        change(&bench.group(number));
    }
    check_stopped(&bench, groups, &CHANGES.map(|(format, _)| format), &kept);
    // The next version of every command, in as many Raft groups at a time as there are.
    for commands in FRAMES.chunks(CHANGES.len()) {
        for ((kind, format), number) in commands.iter().zip(1..) {
            append(&bench.group(number), &[0, 1, 0, 0, 0, 2, *kind, format.known as u8 + 1]);
        }
        let formats: Vec<Format> = commands.iter().map(|(_, format)| *format).collect();
        check_stopped(&bench, groups, &formats, &kept);
    }
    bench.run(|cluster, http| {
        bench.runtime.block_on(cluster.wait_for_leaders(groups)).unwrap();
        check_messages(http, groups);
    });

    // An unknown directory layout: neither process starts.
    let state = "flotilla controller state 2 crc32c ";
    let state = format!("{state}{:08x}\n{{}}", crc32c::crc32c_append(2, b"{}"));
    for (file, text) in [
        ("version", "flotilla volume 4\n"),
        ("controller/state/state.json", &state),
        ("nodes/n1/volume.json", "{\"format\": 2}"),
    ] {
        let path = data.join(file);
        let ours = fs::read(&path).unwrap();
        fs::write(&path, text).unwrap();
        let refusal = bench.runtime.block_on(Standalone::open(&bench.options)).unwrap_err();
        assert!(format!("{refusal:#}").contains("newer release"), "{file}: {refusal:#}");
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
        fs::write(&path, ours).unwrap();
    }
}
