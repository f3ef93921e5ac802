//! Serves a bucket on loopback with the part of S3 that nodes use, and delays every request as a remote service would.
//!
//! Objects are kept in memory: on the nodes' disk, their reads would delay the log's fsyncs. Signatures are not checked.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

pub(super) const BUCKET: &str = "bench";
/// Nothing that the rows measure depends on the times of objects.
const MODIFIED: &str = "2020-01-01T00:00:00.000Z";

struct Shared {
    objects: Mutex<BTreeMap<String, Bytes>>,
    delay: Duration,
    range_bytes: AtomicU64,
    is_stopped: AtomicBool,
}

/// A running server. It stops accepting connections when it is dropped.
pub(super) struct SlowBucket {
    pub(super) address: SocketAddr,
    shared: Arc<Shared>,
}

impl SlowBucket {
    pub(super) fn start(delay: Duration) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let shared = Arc::new(Shared {
            objects: Mutex::default(),
            delay,
            range_bytes: AtomicU64::new(0),
            is_stopped: AtomicBool::new(false),
        });
        let (address, server) = (listener.local_addr()?, shared.clone());
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if server.is_stopped.load(Ordering::Relaxed) {
                    return;
                }
                let server = server.clone();
                // An error closes the connection, and the node repeats its request.
                std::thread::spawn(move || server.serve(&stream));
            }
        });
        Ok(Self { address, shared })
    }

    /// Returns the total size of all objects.
    pub(super) fn stored_bytes(&self) -> usize {
        self.shared.objects.lock().values().map(Bytes::len).sum()
    }

    /// Returns the bytes that ranged reads have fetched.
    pub(super) fn range_bytes(&self) -> u64 {
        self.shared.range_bytes.load(Ordering::Relaxed)
    }
}

impl Drop for SlowBucket {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        // Wakes the thread that accepts connections.
        let _ = TcpStream::connect(self.address);
    }
}

/// The parts of a request that matter.
#[derive(Default)]
struct Request {
    method: String,
    target: String,
    length: usize,
    /// The first and the last byte.
    range: Option<(usize, usize)>,
}

/// Reads the head of a request. Returns `None` at the end of the connection.
fn read_request(from: &mut impl BufRead) -> io::Result<Option<Request>> {
    let mut request = Request::default();
    for line in from.lines() {
        let line = line?;
        let Some((name, value)) = line.split_once(' ') else {
            return Ok(Some(request));
        };
        match name.to_ascii_lowercase().as_str() {
            _ if request.method.is_empty() => {
                request.method = name.to_owned();
                request.target = value.split(' ').next().unwrap_or_default().to_owned();
            }
            "content-length:" => request.length = value.parse().map_err(io::Error::other)?,
            "range:" => {
                let bounds = value.trim_start_matches("bytes=").split_once('-');
                request.range = bounds.and_then(|(first, last)| first.parse().ok().zip(last.parse().ok()));
            }
            _ => {}
        }
    }
    Ok(None)
}

fn respond(mut to: &TcpStream, status: &str, headers: &str, body: &[u8]) -> io::Result<()> {
    let length = body.len();
    let head = format!("HTTP/1.1 {status}\r\nETag: \"0\"\r\n{headers}Content-Length: {length}\r\n\r\n");
    to.write_all(head.as_bytes())?;
    to.write_all(body)
}

impl Shared {
    fn serve(&self, stream: &TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut from = BufReader::with_capacity(256 << 10, stream);
        let text = |status: &str, body: &str| respond(stream, status, "", body.as_bytes());
        while let Some(request) = read_request(&mut from)? {
            std::thread::sleep(self.delay);
            let target = request.target.replace("%2F", "/");
            let (path, query) = target.split_once('?').unwrap_or((target.as_str(), ""));
            let name = path.splitn(3, '/').nth(2).unwrap_or_default();
            let object = self.objects.lock().get(name).cloned();
            match (request.method.as_str(), object) {
                ("GET", _) if name.is_empty() => text("200 OK", &self.list(query))?,
                ("GET" | "DELETE", None) => text("404 Not Found", "<Error><Code>NoSuchKey</Code></Error>")?,
                ("GET", Some(object)) => self.get(stream, &object, request.range)?,
                ("DELETE", Some(_)) => {
                    self.objects.lock().remove(name);
                    text("204 No Content", "")?;
                }
                ("PUT", _) => {
                    let mut body = vec![0; request.length];
                    from.read_exact(&mut body)?;
                    self.objects.lock().insert(name.to_owned(), body.into());
                    text("200 OK", "")?;
                }
                _ => return text("501 Not Implemented", ""),
            }
        }
        Ok(())
    }

    fn get(&self, stream: &TcpStream, object: &[u8], range: Option<(usize, usize)>) -> io::Result<()> {
        let Some((first, last)) = range else {
            return respond(stream, "200 OK", "", object);
        };
        let (size, end) = (object.len(), object.len().min(last + 1));
        let bytes = object.get(first..end).unwrap_or_default();
        self.range_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        let header = format!("Content-Range: bytes {first}-{}/{size}\r\n", end.saturating_sub(1));
        respond(stream, "206 Partial Content", &header, bytes)
    }

    fn list(&self, query: &str) -> String {
        let prefix = query.split('&').find_map(|pair| pair.strip_prefix("prefix="));
        let mut contents = String::new();
        for (key, object) in self.objects.lock().iter() {
            if key.starts_with(prefix.unwrap_or_default()) {
                let size = object.len();
                contents += &format!(
                    "<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>{MODIFIED}</LastModified></Contents>"
                );
            }
        }
        format!("<ListBucketResult>{contents}</ListBucketResult>")
    }
}
