//! Tests whether a process can use the bucket, and whether it is the same bucket as that of another process.
//!
//! The process that starts a check writes a *marker* object, which every other process must be able to read.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use flotilla_process::volume::new_id;
use futures_util::TryStreamExt;
use tokio::time::timeout;

use super::backend::ObjectInfo;
use super::bucket::Bucket;

/// Time limit of [`run`].
pub const CHECK_TIMEOUT: Duration = Duration::from_secs(8);
/// Time limit for writing or deleting a marker.
const MARKER_TIMEOUT: Duration = Duration::from_secs(3);
/// The directory of all objects that checks write, within the cluster's directory.
const DIRECTORY: &str = "checks";
const CONTENT: &[u8] = b"written by flotilla admin storage --check\n";

fn new_name(process: &str) -> String {
    format!("{DIRECTORY}/{process}-{}", new_id())
}

/// Writes a marker to the cluster's directory and returns its name. A failure is not reported, because [`run`] fails
/// for the same reason.
pub async fn write_marker(bucket: &Bucket, process: &str) -> Option<String> {
    let name = new_name(process);
    timeout(MARKER_TIMEOUT, bucket.put(&name, Bytes::from_static(CONTENT)))
        .await
        .ok()?
        .ok()?;
    Some(name)
}

pub async fn delete_marker(bucket: &Bucket, marker: &str) {
    // A marker that stays behind only wastes a few bytes.
    let _ = timeout(MARKER_TIMEOUT, bucket.delete(marker)).await;
}

/// Tries each kind of request in the cluster's directory, and looks for the marker unless that is empty. `root` is `None`
/// in a process without `storage.url`. Returns what failed.
pub async fn run(root: Option<&Bucket>, cluster_id: &str, process: &str, marker: &str) -> Option<String> {
    let Some(root) = root else {
        return Some("storage.url is not set; set it on all nodes and controllers".to_owned());
    };
    match timeout(CHECK_TIMEOUT, try_requests(&root.within(cluster_id), process, marker)).await {
        Ok(outcome) => outcome.err().map(|error| format!("{error:#}")),
        Err(_) => Some(format!(
            "no response from {} within {CHECK_TIMEOUT:?}; check storage.endpoint and the network",
            root.url()
        )),
    }
}

async fn try_requests(bucket: &Bucket, process: &str, marker: &str) -> anyhow::Result<()> {
    // With two objects, the listing also shows whether the service continues a page.
    let (name, second) = (new_name(process), new_name(process));
    bucket.put(&name, Bytes::new()).await?;
    let read = overwrite_and_read(bucket, &name, &second).await;
    let deleted = tokio::try_join!(bucket.delete(&name), bucket.delete(&second));
    read?;
    deleted?;
    if marker.is_empty() {
        return Ok(());
    }
    match bucket.get(marker).await {
        Ok(_) => Ok(()),
        Err(error) if error.is_missing() => bail!(
            "the storage is not shared: {} does not exist here, although another process has just written {marker}; \
             all nodes and controllers need the same storage.url and storage.endpoint, and a directory must be on a \
             file system that they all mount",
            bucket.url_of(marker)
        ),
        Err(error) => Err(error.into()),
    }
}

async fn overwrite_and_read(bucket: &Bucket, name: &str, second: &str) -> anyhow::Result<()> {
    let put = |name| bucket.put(name, Bytes::from_static(CONTENT));
    tokio::try_join!(put(name), put(second))?;
    let url = bucket.url_of(name);
    let part = bucket.get_range(name, 2..9).await;
    let part = part.context("cannot read an object that was just written")?;
    ensure!(part[..] == CONTENT[2..9], "a ranged read of {url} returned other bytes");
    let objects: Vec<ObjectInfo> = bucket.list(DIRECTORY).try_collect().await?;
    let is_listed = objects.iter().any(|object| object.name == name);
    ensure!(
        is_listed,
        "a listing lacks {url}, which was just written; the storage must be strongly consistent"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn check_detects_unshared_bucket_and_leaves_no_objects() {
        let (shared, other) = (Bucket::in_memory(), Bucket::in_memory());
        let marker = write_marker(&shared.within("id"), "n1").await.unwrap();
        assert_eq!(run(Some(&shared), "id", "n2", &marker).await, None);
        let error = run(Some(&other), "id", "n2", &marker).await.unwrap();
        assert!(error.contains("not shared") && error.contains("n1"), "{error}");
        delete_marker(&shared.within("id"), &marker).await;
        for bucket in [shared, other] {
            assert_eq!(bucket.list("").try_next().await, Ok(None));
        }
    }
}
