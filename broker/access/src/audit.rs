//! Writes the audit log: one JSON line for each change requested at this process, with its user, source address and
//! outcome.
//!
//! Auditing never blocks or fails a request. Lines wait in a bounded queue; a line that does not fit or cannot be
//! written is counted as lost. Rejected requests are rate-limited, see [`RejectionLimiter`].

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use flotilla_config::{AuditTo, Settings};
use flotilla_process::metrics::Metrics;
use flotilla_process::tasks::stopped;
use flotilla_raft_store::blocking;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use prometheus::IntCounter;
use serde::Serialize;
use tokio::sync::{mpsc, watch};
use tokio::time::{interval, sleep};
use tracing::{info, warn};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

use super::rejection_limiter::RejectionLimiter;

/// Capacity of the queue of lines to write, and of the queue of lines to publish.
const QUEUED_LINES_MAX: usize = 4_096;
/// Maximum lines per write.
const BATCH_MAX: usize = 256;
/// Size at which the file is rotated, and the number of files retained.
pub const AUDIT_FILE_BYTES_MAX: u64 = 16 << 20;
pub const AUDIT_FILES_MAX: usize = 8;
/// Client-supplied text is truncated to this length.
const TEXT_BYTES_MAX: usize = 1_024;
/// Enough for about fifty rules in one request.
const DETAIL_BYTES_MAX: usize = 4_096;
/// Tighter limits for the claimed user and the target of a rejected request. The longest valid names still fit.
const REFUSED_TEXT_BYTES_MAX: usize = 64;
const REFUSED_TARGET_BYTES_MAX: usize = 300;
/// Attempts to publish a line to the audit topic, and the delay between them.
const PUBLISH_ATTEMPTS_MAX: usize = 30;
const PUBLISH_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Interval at which the number of suppressed rejections is logged.
const SUPPRESSED_REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Sends one line to the audit topic.
pub type Publish = Box<dyn Fn(Bytes) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

#[derive(Debug)]
pub struct AuditLog {
    node: String,
    to: AuditTo,
    directory: PathBuf,
    /// `None` if auditing is disabled.
    lines: Option<mpsc::Sender<Bytes>>,
    receiver: Mutex<Option<mpsc::Receiver<Bytes>>>,
    rejections: RejectionLimiter,
    lost: IntCounter,
}

#[derive(Serialize)]
struct AuditLine<'a> {
    time: String,
    node: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    user: &'a str,
    address: IpAddr,
    action: &'a str,
    on: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    what: &'a str,
    outcome: &'a str,
    /// Number of suppressed rejections from this address that the line summarizes.
    #[serde(skip_serializing_if = "Option::is_none")]
    left_out: Option<u64>,
}

/// A change in flight. It is recorded on drop, because the client may disconnect before the outcome is known.
#[derive(Debug)]
pub struct AuditEvent {
    /// The log that records the event.
    pub log: Arc<AuditLog>,
    /// The requesting user; empty if authentication is disabled.
    pub user: String,
    /// The source address.
    pub address: IpAddr,
    /// The requested operation.
    pub action: String,
    /// The resource that the operation applies to.
    pub target: String,
    /// The values that the operation sets.
    pub detail: AuditDetail,
    /// The outcome; initially [`UNKNOWN`].
    pub outcome: &'static str,
}

/// The values that a change sets, formatted by [`super::audit_detail`]. Shared, because over HTTP only the handler
/// reads the body.
#[derive(Clone, Debug, Default)]
pub struct AuditDetail(Arc<OnceLock<String>>);

impl AuditDetail {
    /// Sets the description. Only the first call has an effect.
    pub fn set(&self, description: String) {
        let _ = self.0.set(description);
    }
}

/// The outcome of a change whose response was never sent.
pub const UNKNOWN: &str = "unknown";
/// The outcome of a request that turned out not to be a change. It is not recorded.
pub const NO_CHANGE: &str = "";
/// The outcome of a change that failed authentication or authorization.
pub const REFUSED: &str = "refused";

impl Drop for AuditEvent {
    fn drop(&mut self) {
        if self.outcome == NO_CHANGE {
            return;
        }
        let (who, action, on) = (&self.user, &self.action, &self.target);
        let what = self.detail.0.get().map_or("", String::as_str);
        self.log.record(who, self.address, action, on, what, self.outcome);
    }
}

impl AuditLog {
    /// Creates the log. Lines are queued until [`Self::run`] writes them.
    pub fn new(settings: &Settings, metrics: &Metrics) -> Self {
        let is_off = settings.audit.to == AuditTo::Nowhere && settings.audit.topic.is_empty();
        let (lines, waiting) = mpsc::channel(QUEUED_LINES_MAX);
        Self {
            node: settings.node.clone(),
            to: settings.audit.to,
            directory: settings.data.clone(),
            lines: (!is_off).then_some(lines),
            receiver: Mutex::new(Some(waiting)),
            rejections: RejectionLimiter::default(),
            lost: metrics.audit_lost.clone(),
        }
    }

    fn record(&self, user: &str, address: IpAddr, action: &str, target: &str, detail: &str, outcome: &str) {
        let address = address.to_canonical();
        let is_refused = outcome == REFUSED;
        if is_refused && !self.rejections.should_log(address) {
            return;
        }
        let (text_max, on_max) = match is_refused {
            true => (REFUSED_TEXT_BYTES_MAX, REFUSED_TARGET_BYTES_MAX),
            false => (TEXT_BYTES_MAX, TEXT_BYTES_MAX),
        };
        self.enqueue(AuditLine {
            time: String::new(),
            node: &self.node,
            user: truncate(user, text_max),
            address,
            action: truncate(action, text_max),
            on: truncate(target, on_max),
            // Any caller can provoke a rejection, and could flood the log with details.
            what: if is_refused {
                ""
            } else {
                truncate(detail, DETAIL_BYTES_MAX)
            },
            outcome,
            left_out: None,
        });
    }

    fn report_suppressed(&self) {
        for (address, count) in self.rejections.take_suppressed() {
            self.enqueue(AuditLine {
                time: String::new(),
                node: &self.node,
                user: "",
                address,
                action: "*",
                on: "*",
                what: "",
                outcome: REFUSED,
                left_out: Some(count),
            });
        }
    }

    /// Timestamps a line and queues it for writing.
    fn enqueue(&self, mut line: AuditLine<'_>) {
        let Some(lines) = &self.lines else { return };
        // Writing to a string cannot fail.
        let _ = SystemTime.format_time(&mut Writer::new(&mut line.time));
        let line = serde_json::to_vec(&line).expect("a line is plain text");
        if lines.try_send(line.into()).is_err() {
            self.lost.inc();
        }
    }

    /// Writes lines until `stop`, then the lines still queued. `publish` sends them to the topic, if there is one.
    pub async fn run(&self, publish: Option<Publish>, mut stop: watch::Receiver<bool>) {
        let Some(mut receiver) = self.receiver.lock().take() else {
            return;
        };
        let (copies, published) = mpsc::channel(QUEUED_LINES_MAX);
        let mut file = (self.to == AuditTo::File).then(|| RotatingFile::new(&self.directory));
        let write = async {
            let mut batch = Vec::with_capacity(BATCH_MAX);
            let mut minute = interval(SUPPRESSED_REPORT_INTERVAL);
            loop {
                let received = tokio::select! {
                    received = receiver.recv_many(&mut batch, BATCH_MAX) => received,
                    _ = minute.tick() => {
                        self.report_suppressed();
                        continue;
                    }
                    () = stopped(&mut stop), if !receiver.is_closed() => {
                        self.report_suppressed();
                        receiver.close();
                        continue;
                    }
                };
                if received == 0 {
                    return;
                }
                if publish.is_some() {
                    let taken = batch.iter().filter(|line| copies.try_send((*line).clone()).is_ok());
                    let taken = taken.count();
                    self.lost.inc_by((batch.len() - taken) as u64);
                }
                self.write(&mut file, std::mem::take(&mut batch)).await;
            }
        };
        tokio::select! {
            () = write => {}
            () = self.publish(publish.as_ref(), published) => {}
        }
    }

    async fn write(&self, file: &mut Option<RotatingFile>, batch: Vec<Bytes>) {
        let count = batch.len() as u64;
        match self.to {
            AuditTo::Nowhere => {}
            AuditTo::Log => {
                for line in batch {
                    info!(target: "audit", "{}", String::from_utf8_lossy(&line));
                }
            }
            AuditTo::File => {
                let Some(mut open) = file.take() else { return };
                // The write may block on a stalled disk.
                let written = blocking::spawn(move || {
                    let outcome = open.append(&batch);
                    (open, outcome)
                });
                match written.await {
                    Ok((open, outcome)) => {
                        if let Err(error) = outcome {
                            warn!(%error, lines = count, "failed to write audit log; lines were lost");
                            self.lost.inc_by(count);
                        }
                        *file = Some(open);
                    }
                    Err(_) => *file = Some(RotatingFile::new(&self.directory)),
                }
            }
        }
    }

    /// Never returns.
    async fn publish(&self, publish: Option<&Publish>, mut lines: mpsc::Receiver<Bytes>) {
        while let Some(publish) = publish
            && let Some(line) = lines.recv().await
        {
            for attempt in 1..=PUBLISH_ATTEMPTS_MAX {
                match publish(line.clone()).await {
                    Ok(()) => break,
                    Err(error) if attempt == PUBLISH_ATTEMPTS_MAX => {
                        warn!(error, "failed to publish to audit topic; dropping the line");
                        self.lost.inc();
                    }
                    Err(_) => sleep(PUBLISH_RETRY_DELAY).await,
                }
            }
        }
        std::future::pending().await
    }
}

fn truncate(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

/// A file that is rotated when it reaches its size limit.
struct RotatingFile {
    path: PathBuf,
    open: Option<(File, u64)>,
}

impl RotatingFile {
    fn new(directory: &Path) -> Self {
        Self {
            path: directory.join("audit.jsonl"),
            open: None,
        }
    }

    /// Returns the path of a generation: `audit.jsonl` is the newest, `audit.1.jsonl` the one before.
    fn rotated_path(&self, number: usize) -> PathBuf {
        match number {
            0 => self.path.clone(),
            number => self.path.with_extension(format!("{number}.jsonl")),
        }
    }

    fn append(&mut self, lines: &[Bytes]) -> io::Result<()> {
        let mut text = lines.join(&b'\n');
        text.push(b'\n');
        let (mut file, bytes) = match self.open.take() {
            Some(open) => open,
            None => {
                let options = OpenOptions::new()
                    .create(true)
                    .append(true)
                    .mode(0o600)
                    .open(&self.path)?;
                let bytes = options.metadata()?.len();
                (options, bytes)
            }
        };
        if let Err(error) = file.write_all(&text) {
            // A partial line would corrupt the next one.
            file.set_len(bytes)?;
            return Err(error);
        }
        let bytes = bytes + text.len() as u64;
        if bytes < AUDIT_FILE_BYTES_MAX {
            self.open = Some((file, bytes));
            return Ok(());
        }
        for number in (0..AUDIT_FILES_MAX - 1).rev() {
            match fs::rename(self.rotated_path(number), self.rotated_path(number + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use flotilla_api::limits::TOPIC_BYTES_MAX;
    use flotilla_config::Audit;
    use serde_json::Value;

    use super::*;

    fn trail(directory: &Path, topic: &str) -> AuditLog {
        let settings = Settings {
            data: directory.to_owned(),
            audit: Audit {
                topic: topic.to_owned(),
                ..Audit::default()
            },
            ..Settings::default()
        };
        AuditLog::new(&settings, &Metrics::new())
    }

    #[tokio::test]
    async fn change_is_logged_as_one_line_to_file_and_topic() {
        let directory = tempfile::tempdir().unwrap();
        let trail = trail(directory.path(), "audit");
        trail.record("ops", [10, 0, 0, 1].into(), "PUT", "two\nlines", "", "done");
        let sent = Arc::new(Mutex::new(Vec::new()));
        let (stop, stopped) = watch::channel(false);
        let publish: Publish = Box::new({
            let sent = sent.clone();
            move |line| {
                sent.lock().push(line);
                // The end: what waits is still written.
                stop.send_replace(true);
                Box::pin(async { Ok(()) })
            }
        });
        trail.run(Some(publish), stopped).await;
        let text = fs::read(directory.path().join("audit.jsonl")).unwrap();
        assert_eq!([&sent.lock()[0][..], b"\n"].concat(), text);
        let line: Value = serde_json::from_slice(&text).unwrap();
        assert_eq!((&line["user"], &line["on"]), (&"ops".into(), &"two\nlines".into()));
        assert!(line["time"].as_str().unwrap().ends_with('Z'), "{line}");
    }

    #[tokio::test]
    async fn excess_rejections_are_summarized_in_one_line() {
        let directory = tempfile::tempdir().unwrap();
        let trail = trail(directory.path(), "");
        let on = format!("/v1/topics/{}", "t".repeat(TOPIC_BYTES_MAX));
        for _ in 0..QUEUED_LINES_MAX {
            trail.record("eve", [10, 0, 0, 9].into(), "PUT", &on, "", REFUSED);
        }
        trail.record("ann", [10, 0, 0, 1].into(), "PUT", "/v1/topics/t", "", "done");
        let (_stop, stopped) = watch::channel(true);
        trail.run(None, stopped).await;
        let text = fs::read_to_string(directory.path().join("audit.jsonl")).unwrap();
        let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let told = lines.iter().filter(|line| line["user"] == "eve" && line["on"] == on);
        let told = told.count() as u64;
        let left_out: Vec<u64> = lines.iter().filter_map(|line| line["left_out"].as_u64()).collect();
        assert_eq!(
            (left_out, lines.len() as u64),
            (vec![QUEUED_LINES_MAX as u64 - told], told + 2)
        );
        assert_eq!(trail.lost.get(), 0);
    }

    #[test]
    fn full_queue_drops_and_counts_lines_without_blocking() {
        let directory = tempfile::tempdir().unwrap();
        let trail = trail(directory.path(), "");
        for _ in 0..QUEUED_LINES_MAX + 3 {
            trail.record("", [127, 0, 0, 1].into(), "PUT", &"ü".repeat(2_000), "", "done");
        }
        assert_eq!(trail.lost.get(), 3);
    }

    #[test]
    fn rotation_bounds_file_count_and_keeps_newest_lines() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = RotatingFile::new(directory.path());
        let line = Bytes::from(vec![b'x'; AUDIT_FILE_BYTES_MAX as usize / 2]);
        for _ in 0..2 * AUDIT_FILES_MAX + 2 {
            file.append(std::slice::from_ref(&line)).unwrap();
        }
        file.append(&[Bytes::from_static(b"last")]).unwrap();
        assert_eq!(fs::read(directory.path().join("audit.jsonl")).unwrap(), b"last\n");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), AUDIT_FILES_MAX);
    }
}
