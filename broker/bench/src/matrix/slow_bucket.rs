//! Serves a bucket on loopback, and delays every request as a remote service would.
//!
//! Objects are kept in memory: on the nodes' disk, their reads would delay the log's fsyncs. Signatures are not checked.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::local::s3::{self, ObjectInfo, Objects, Server};

pub(super) const BUCKET: &str = "bench";

pub(super) struct SlowBucket {
    pub(super) server: Server,
    objects: Arc<Memory>,
}

impl SlowBucket {
    pub(super) fn start(delay: Duration) -> io::Result<Self> {
        let objects = Arc::new(Memory::default());
        let served = objects.clone();
        let server = Server::start(move |request, _| {
            std::thread::sleep(delay);
            Some(s3::execute(&*served, &request))
        })?;
        Ok(Self { server, objects })
    }

    /// Returns the total size of all objects.
    pub(super) fn stored_bytes(&self) -> usize {
        self.objects.0.lock().values().map(Bytes::len).sum()
    }
}

#[derive(Default)]
struct Memory(Mutex<BTreeMap<String, Bytes>>);

fn info(object: &Bytes) -> ObjectInfo {
    ObjectInfo {
        bytes: object.len() as u64,
        // Nothing that the rows measure depends on the times of objects.
        modified: UNIX_EPOCH,
    }
}

impl Objects for Memory {
    fn get(&self, name: &str, range: Range<u64>) -> io::Result<(ObjectInfo, Bytes)> {
        let object = self.0.lock().get(name).cloned().ok_or(io::ErrorKind::NotFound)?;
        let end = range.end.min(object.len() as u64);
        Ok((info(&object), object.slice(range.start.min(end) as usize..end as usize)))
    }

    fn put(&self, name: &str, body: Bytes) -> io::Result<()> {
        self.0.lock().insert(name.to_owned(), body);
        Ok(())
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        self.0.lock().remove(name);
        Ok(())
    }

    fn list(&self) -> Vec<(String, ObjectInfo)> {
        let objects = self.0.lock();
        objects
            .iter()
            .map(|(name, object)| (name.clone(), info(object)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn execute(objects: &Memory, method: &str, target: &str, range: &str) -> (u16, String) {
        let request = http::Request::builder()
            .method(method)
            .uri(target)
            .header("range", range);
        let response = s3::execute(objects, &request.body(Bytes::from_static(b"0123")).unwrap());
        (
            response.status().as_u16(),
            String::from_utf8_lossy(response.body()).into(),
        )
    }

    #[test]
    fn ranges_end_with_the_object_and_invalid_keys_are_refused() {
        let objects = Memory::default();
        assert_eq!(execute(&objects, "PUT", "/b/k", "").0, 200);
        assert_eq!(execute(&objects, "GET", "/b/k", "bytes=2-9"), (206, "23".to_owned()));
        assert_eq!(execute(&objects, "GET", "/b/k", "bytes=4-9").0, 416);
        for target in ["/b/../k", "/b/%2E%2E/k", "/b//k", "/b/"] {
            assert_eq!(execute(&objects, "PUT", target, "").0, 400, "{target}");
        }
    }

    #[test]
    fn listing_with_a_delimiter_continues_on_the_next_page() {
        let objects = Memory::default();
        for target in ["/b/a/1", "/b/a/2", "/b/c"] {
            execute(&objects, "PUT", target, "");
        }
        let (_, first) = execute(&objects, "GET", "/b?delimiter=%2F&max-keys=1", "");
        assert!(first.contains("<Prefix>a/<") && first.contains("Token>c<"), "{first}");
        let (_, second) = execute(&objects, "GET", "/b?delimiter=%2F&continuation-token=c", "");
        assert!(
            second.contains("<Key>c<") && !second.contains("Prefix") && !second.contains("Token"),
            "{second}"
        );
    }
}
