use std::collections::BTreeMap;

use flotilla_bucket::backup::{
    CheckpointFile, CheckpointRef, EntryId, EntryRun, FilePart, GroupBackup, MetadataRef, ObjectWriter,
};
use flotilla_process::timeouts::HANG;

use super::*;

const HOUR: Duration = Duration::from_secs(3600);
const HOUR_MS: i64 = 3_600_000;

fn expiry(delete_delay: Duration) -> Expiry {
    let (bucket, ownership) = (Bucket::in_memory(), Ownership::default());
    ownership.set_valid_until(Some(Instant::now() + HANG));
    Expiry {
        bucket: bucket.within("c"),
        reader: BackupReader::new(bucket, "c"),
        ownership,
        retention: HOUR,
        delete_delay,
        usage: Usage::default(),
    }
}

async fn put(expiry: &Expiry, name: &str, object: ObjectWriter) {
    expiry.bucket.put_parts(name, object.seal(name)).await.unwrap();
}

/// Writes a restore point whose objects are called `label`. Its checkpoint consists of the part `part`.
async fn put_point(expiry: &Expiry, time_ms: i64, label: &str, part: &str) {
    let [metadata, run, checkpoint] = [METADATA, ENTRIES, STATE].map(|directory| format!("{directory}/{label}"));
    let part = format!("{STATE}/{part}");
    for name in [&metadata, &format!("{run}.0"), &part] {
        put(expiry, name, ObjectWriter::default()).await;
    }
    let parts = vec![FilePart {
        object: part,
        bytes: 0,
        hash: String::new(),
    }];
    let name = "1.sst".to_owned();
    put(
        expiry,
        &checkpoint,
        ObjectWriter::json(&[CheckpointFile { name, parts }]),
    )
    .await;
    let last = EntryId { term: 1, index: 1 };
    let group = GroupBackup {
        name: "g1".to_owned(),
        origin: (1, 1),
        checkpoint: CheckpointRef {
            name: checkpoint,
            applied: last,
            freed: 0,
            bytes: 0,
            time_ms,
        },
        runs: vec![EntryRun {
            name: run,
            objects: 1,
            first: 1,
            last,
            bytes: 0,
        }],
        last,
    };
    let manifest = Manifest {
        id: point_id::from_time(time_ms),
        time_ms,
        cluster_id: "c".to_owned(),
        cluster: "name".to_owned(),
        feature_level: None,
        metadata: MetadataRef {
            name: metadata,
            objects: 1,
            epoch: 1,
            bytes: 0,
        },
        groups: BTreeMap::from([(1, group)]),
    };
    put(expiry, &manifest_name(&manifest.id), ObjectWriter::json(&manifest)).await;
}

/// Returns the number of restore points, and the other objects without the first directory.
async fn contents(expiry: &Expiry) -> (usize, String) {
    let (ids, objects) = expiry.list().await.unwrap();
    let mut names: Vec<&str> = objects.iter().map(|name| &name[ROOT.len() + 1..]).collect();
    names.sort_unstable();
    (ids.len(), names.join(" "))
}

#[tokio::test]
async fn newest_restore_point_and_its_objects_are_retained() {
    let mut expiry = expiry(Duration::ZERO);
    put_point(&expiry, HOUR_MS, "a", "a.0").await;
    put_point(&expiry, 2 * HOUR_MS, "b", "a.0").await;
    for name in ["backup/entries/failed.0", "backup/entries/next.0"] {
        put(&expiry, name, ObjectWriter::default()).await;
    }
    let in_use = vec!["backup/entries/next".to_owned()];
    expiry.sweep(in_use, 2 * HOUR_MS).await.unwrap();
    let both = "entries/a.0 entries/b.0 entries/next.0 metadata/a metadata/b state/a state/a.0 state/b";
    assert_eq!(contents(&expiry).await, (2, both.to_owned()));
    expiry.sweep(Vec::new(), 100 * HOUR_MS).await.unwrap();
    let newest = "entries/b.0 metadata/b state/a.0 state/b";
    assert_eq!(contents(&expiry).await, (1, newest.to_owned()));
}

#[tokio::test]
async fn deletion_requires_bucket_ownership() {
    let mut expiry = expiry(Duration::ZERO);
    put_point(&expiry, HOUR_MS, "a", "a.0").await;
    put_point(&expiry, 2 * HOUR_MS, "b", "b.0").await;
    let before = contents(&expiry).await;
    expiry.ownership.set_valid_until(None);
    let (ids, listed) = expiry.list().await.unwrap();
    assert!(
        expiry
            .delete_unused(ids, &listed, Vec::new(), 100 * HOUR_MS)
            .await
            .is_err()
    );
    assert_eq!(contents(&expiry).await, before);
}

#[tokio::test]
async fn a_checkpoint_that_lacks_a_part_counts_as_missing() {
    let mut expiry = expiry(HOUR);
    put_point(&expiry, HOUR_MS, "a", "a.0").await;
    let in_use = || vec!["backup/state/a".to_owned()];
    assert!(expiry.sweep(in_use(), 0).await.unwrap().contains("backup/state/a"));
    expiry.bucket.delete("backup/state/a.0").await.unwrap();
    assert!(!expiry.sweep(in_use(), 0).await.unwrap().contains("backup/state/a"));
}

#[test]
fn deletion_delay_starts_when_an_object_becomes_unused() {
    let mut usage = Usage::default();
    let listed = HashSet::from(["run.0".to_owned()]);
    let (used, unused) = (HashSet::from(["run".to_owned()]), HashSet::new());
    let start = Instant::now();
    for (hours, names, count) in [(0, &unused, 0), (1, &used, 0), (2, &unused, 0), (3, &unused, 1)] {
        let due = usage.due(&listed, names, start + HOUR * hours, HOUR);
        assert_eq!(due.len(), count, "after {hours} hours");
    }
}
