//! Serves a bucket on loopback with the part of S3 that nodes use.
//!
//! The handler of a [`Server`] checks credentials or injects faults, and then calls [`execute`] with its [`Objects`].

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::{Method, StatusCode, header};
use percent_encoding::percent_decode_str;
use time::OffsetDateTime;

/// The largest request body: more than any object.
const BODY_BYTES_MAX: usize = 128 << 20;
/// The entries in one page of a listing, as in S3.
const PAGE_ENTRIES: usize = 1_000;

pub type Request = http::Request<Bytes>;
pub type Response = http::Response<Bytes>;

#[derive(Clone, Copy, Debug)]
pub struct ObjectInfo {
    pub bytes: u64,
    pub modified: SystemTime,
}

/// Stores the objects of a bucket. A missing object is an error of the kind [`io::ErrorKind::NotFound`].
pub trait Objects {
    /// Reads the part of `range` that lies within the object.
    fn get(&self, name: &str, range: Range<u64>) -> io::Result<(ObjectInfo, Bytes)>;

    /// Creates or replaces an object atomically.
    fn put(&self, name: &str, body: Bytes) -> io::Result<()>;

    fn delete(&self, name: &str) -> io::Result<()>;

    /// Returns all objects, in any order.
    fn list(&self) -> Vec<(String, ObjectInfo)>;
}

/// A running server. It handles no further request once it is dropped.
pub struct Server {
    pub address: SocketAddr,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    range_bytes: AtomicU64,
    is_stopped: AtomicBool,
}

impl Server {
    /// Starts a server with a thread for each connection. If `handle` returns `None`, the connection is closed.
    pub fn start(handle: impl Fn(Request, &TcpStream) -> Option<Response> + Send + Sync + 'static) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let server = Self {
            address: listener.local_addr()?,
            state: Arc::default(),
        };
        let (state, handle) = (server.state.clone(), Arc::new(handle));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if state.is_stopped.load(Ordering::Relaxed) {
                    return;
                }
                let (state, handle) = (state.clone(), handle.clone());
                // An error closes the connection, and the node repeats its request.
                std::thread::spawn(move || state.serve(&stream, &*handle));
            }
        });
        Ok(server)
    }

    /// Returns the bytes that successful ranged reads have requested.
    pub fn range_bytes(&self) -> u64 {
        self.state.range_bytes.load(Ordering::Relaxed)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.state.is_stopped.store(true, Ordering::Relaxed);
        // Wakes the thread that accepts connections.
        let _ = TcpStream::connect(self.address);
    }
}

impl State {
    fn serve(&self, mut stream: &TcpStream, handle: impl Fn(Request, &TcpStream) -> Option<Response>) -> Result<()> {
        stream.set_nodelay(true)?;
        let mut input = BufReader::with_capacity(256 << 10, stream);
        loop {
            let request = read_request(&mut input)?;
            ensure!(!self.is_stopped.load(Ordering::Relaxed), "the server has stopped");
            let requested = range_of(&request).map_or(0, |range| range.end.saturating_sub(range.start));
            let response = handle(request, stream).context("the handler has no response")?;
            let (status, length) = (response.status(), response.body().len());
            if status == StatusCode::PARTIAL_CONTENT {
                self.range_bytes.fetch_add(requested, Ordering::Relaxed);
            }
            let mut head = format!("HTTP/1.1 {status}\r\nETag: \"0\"\r\nContent-Length: {length}\r\n");
            for (name, value) in response.headers() {
                head += &format!("{name}: {}\r\n", value.to_str()?);
            }
            stream.write_all((head + "\r\n").as_bytes())?;
            stream.write_all(response.body())?;
        }
    }
}

/// Includes the body, because a client that is still sending would see a reset connection instead of an error response.
fn read_request(input: &mut BufReader<&TcpStream>) -> Result<Request> {
    let mut lines = input.lines();
    let mut next_line = || anyhow::Ok(lines.next().context("the connection is closed")??);
    let first = next_line()?;
    let mut words = first.split(' ');
    let (method, target) = words.next().zip(words.next()).context("invalid request line")?;
    let (mut request, mut length) = (http::Request::builder().method(method).uri(target), 0);
    while let Some((name, value)) = next_line()?.split_once(':') {
        if name.eq_ignore_ascii_case("content-length") {
            length = value.trim().parse()?;
        }
        request = request.header(name, value.trim());
    }
    ensure!(length <= BODY_BYTES_MAX, "the body is too large");
    let mut body = vec![0; length];
    input.read_exact(&mut body)?;
    Ok(request.body(Bytes::from(body))?)
}

/// Returns the value of a header, or an empty string if it is missing.
pub fn header_of<'a>(request: &'a Request, name: &str) -> &'a str {
    let value = request.headers().get(name).and_then(|value| value.to_str().ok());
    value.unwrap_or_default()
}

/// Returns the decoded parameters of the query.
pub fn parameters_of(request: &Request) -> BTreeMap<String, String> {
    let query = request.uri().query().unwrap_or_default().replace('+', " ");
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (decode(name), decode(value))).collect()
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn response(status: StatusCode, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response
}

/// Returns an error response of S3.
pub fn error(status: StatusCode, code: &str, message: &str) -> Response {
    let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
    response(status, body)
}

/// Executes a request in path style, whichever bucket it names.
pub fn execute(objects: &impl Objects, request: &Request) -> Response {
    let name = decode(request.uri().path().splitn(3, '/').nth(2).unwrap_or_default());
    let executed = match *request.method() {
        Method::GET if name.is_empty() => Ok(list(objects, &parameters_of(request))),
        // Such a name could lead out of a directory that holds the objects.
        _ if name.split('/').any(|part| ["", ".", ".."].contains(&part)) => {
            Ok(error(StatusCode::BAD_REQUEST, "InvalidArgument", "invalid key"))
        }
        Method::GET => get(objects, &name, range_of(request)),
        Method::PUT => {
            let stored = objects.put(&name, request.body().clone());
            stored.map(|()| response(StatusCode::OK, ""))
        }
        Method::DELETE => match objects.delete(&name) {
            Err(cause) if cause.kind() != io::ErrorKind::NotFound => Err(cause),
            _ => Ok(response(StatusCode::NO_CONTENT, "")),
        },
        _ => Ok(error(StatusCode::NOT_IMPLEMENTED, "NotImplemented", "not supported")),
    };
    executed.unwrap_or_else(|cause| match cause.kind() {
        io::ErrorKind::NotFound => error(StatusCode::NOT_FOUND, "NoSuchKey", "the object does not exist"),
        _ => error(StatusCode::INTERNAL_SERVER_ERROR, "InternalError", &cause.to_string()),
    })
}

fn range_of(request: &Request) -> Option<Range<u64>> {
    let (first, last) = header_of(request, "range").strip_prefix("bytes=")?.split_once('-')?;
    Some(first.parse().ok()?..last.parse::<u64>().ok()?.saturating_add(1))
}

fn get(objects: &impl Objects, name: &str, range: Option<Range<u64>>) -> io::Result<Response> {
    let (info, body) = objects.get(name, range.clone().unwrap_or(0..u64::MAX))?;
    let mut head = http::Response::builder().header(header::LAST_MODIFIED, http_date(info.modified));
    if let Some(Range { start, .. }) = range {
        if body.is_empty() {
            return Ok(error(
                StatusCode::RANGE_NOT_SATISFIABLE,
                "InvalidRange",
                "the range is beyond the object",
            ));
        }
        let range = format!("bytes {start}-{}/{}", start + body.len() as u64 - 1, info.bytes);
        head = head
            .status(StatusCode::PARTIAL_CONTENT)
            .header(header::CONTENT_RANGE, range);
    }
    head.body(body).map_err(io::Error::other)
}

/// Returns one page of `ListObjectsV2`. The names that nodes use need no escaping in XML.
fn list(objects: &impl Objects, parameters: &BTreeMap<String, String>) -> Response {
    let parameter = |name: &str| parameters.get(name).map_or("", String::as_str);
    let (prefix, delimiter) = (parameter("prefix"), parameter("delimiter"));
    let mut entries = BTreeMap::new();
    for (name, ObjectInfo { bytes, modified }) in objects.list() {
        let Some(rest) = name.strip_prefix(prefix) else {
            continue;
        };
        if let Some((directory, _)) = rest.split_once(delimiter).filter(|_| !delimiter.is_empty()) {
            let name = format!("{prefix}{directory}{delimiter}");
            let entry = format!("<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>");
            entries.insert(name, entry);
        } else {
            let modified = rfc_3339(modified);
            let entry = format!(
                "<Contents><Key>{name}</Key><Size>{bytes}</Size><LastModified>{modified}</LastModified></Contents>"
            );
            entries.insert(name, entry);
        }
    }
    // A token is the first name of the next page.
    let mut entries = entries.split_off(parameter("continuation-token")).into_iter();
    let page = entries
        .by_ref()
        .take(parameter("max-keys").parse().unwrap_or(PAGE_ENTRIES));
    let mut page: String = page.map(|(_, entry)| entry).collect();
    if let Some((next, _)) = entries.next() {
        page += &format!("<IsTruncated>true</IsTruncated><NextContinuationToken>{next}</NextContinuationToken>");
    }
    response(StatusCode::OK, format!("<ListBucketResult>{page}</ListBucketResult>"))
}

fn rfc_3339(time: SystemTime) -> String {
    let time = OffsetDateTime::from(time);
    format!("{}T{}.{:03}Z", time.date(), time_of_day(time), time.millisecond())
}

fn http_date(time: SystemTime) -> String {
    let time = OffsetDateTime::from(time);
    let (weekday, month) = (time.weekday().to_string(), time.month().to_string());
    format!(
        "{weekday:.3}, {:02} {month:.3} {} {} GMT",
        time.day(),
        time.year(),
        time_of_day(time)
    )
}

fn time_of_day(time: OffsetDateTime) -> String {
    format!("{:02}:{:02}:{:02}", time.hour(), time.minute(), time.second())
}
