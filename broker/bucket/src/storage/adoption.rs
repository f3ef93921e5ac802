//! Lets a restored cluster take over the tiered messages of the cluster that was backed up, and so delete them.
//!
//! The record is in the bucket: `NEW-ID/adopted/OLD-ID` exists, and `OLD-ID/owner` names the new cluster. If the old one
//! still runs, it finds a token that it never wrote, and stops uploading and deleting.

use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;

use super::backend::ObjectInfo;
use super::bucket::Bucket;
use super::error::StorageError;
use super::ownership::OWNER_OBJECT;
use super::usage::TIERED_DIRECTORY;

const DIRECTORY: &str = "adopted";
/// An empty object that is written to read the server's clock.
const CLOCK_OBJECT: &str = "checks/clock";
const TOKEN_PREFIX: &str = "adopted by ";

/// Makes the cluster `new` the owner of the directory of `old`. `root` is `storage.url`.
pub async fn adopt(root: &Bucket, old: &str, new: &str) -> Result<(), StorageError> {
    root.put(&format!("{new}/{DIRECTORY}/{old}"), Bytes::new()).await?;
    let token = format!("{TOKEN_PREFIX}{new}\n");
    root.put(&format!("{old}/{OWNER_OBJECT}"), token.into()).await
}

/// Returns for how long `old` has written neither its `owner` object nor a tiered one, by the server's clock. Its nodes
/// keep tiering while its controllers are down. Returns `None` if there is no such object.
pub async fn idle_time(root: &Bucket, old: &str, new: &str) -> Result<Option<Duration>, StorageError> {
    let marker = format!("{new}/{CLOCK_OBJECT}");
    root.put(&marker, Bytes::new()).await?;
    let now_ms = root.modified_ms(&marker).await?;
    let mut written_ms = match root.modified_ms(&format!("{old}/{OWNER_OBJECT}")).await {
        Err(error) if error.is_missing() => None,
        written_ms => Some(written_ms?),
    };
    let mut tiered = root.within(old).list(TIERED_DIRECTORY);
    while let Some(object) = tiered.try_next().await? {
        written_ms = written_ms.max(Some(object.modified_ms));
    }
    Ok(written_ms.map(|written_ms| Duration::from_millis(now_ms.saturating_sub(written_ms))))
}

/// Returns the cluster that has adopted `old`, if one has.
pub async fn adopter(root: &Bucket, old: &str) -> Result<Option<String>, StorageError> {
    let token = match root.get(&format!("{old}/{OWNER_OBJECT}")).await {
        Err(error) if error.is_missing() => return Ok(None),
        token => String::from_utf8_lossy(&token?).into_owned(),
    };
    Ok(token.trim().strip_prefix(TOKEN_PREFIX).map(str::to_owned))
}

/// Returns the clusters that `new` has adopted and still owns.
pub async fn adopted(root: &Bucket, new: &str) -> Result<Vec<String>, StorageError> {
    let listed: Vec<ObjectInfo> = root.within(new).within(DIRECTORY).list("").try_collect().await?;
    let mut owned = Vec::new();
    for object in listed {
        if adopter(root, &object.name).await?.as_deref() == Some(new) {
            owned.push(object.name);
        }
    }
    Ok(owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_last_writer_of_the_owner_object_owns_the_directory() {
        let root = Bucket::in_memory();
        assert_eq!(adopter(&root, "a").await, Ok(None));
        adopt(&root, "a", "b").await.unwrap();
        assert_eq!(adopted(&root, "b").await.unwrap(), ["a"]);
        adopt(&root, "a", "c").await.unwrap();
        assert!(adopted(&root, "b").await.unwrap().is_empty());
        root.put("a/owner", "token\n".into()).await.unwrap();
        assert!(adopted(&root, "c").await.unwrap().is_empty());
    }

    #[tokio::test]
    async fn idle_time_counts_tiered_objects_as_activity() {
        let root = Bucket::in_memory();
        assert_eq!(idle_time(&root, "a", "b").await, Ok(None));
        root.put("a/tiered/1/object", Bytes::new()).await.unwrap();
        assert!(idle_time(&root, "a", "b").await.unwrap().is_some());
    }
}
