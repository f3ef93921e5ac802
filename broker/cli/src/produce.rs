//! Implements `flotilla produce`, which sends messages from the command line.

use std::io::{BufRead, Read};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use clap::Args;
use flotilla_api::light::LIGHT_QUEUE;
use flotilla_api::limits::MESSAGE_BYTES_MAX;
use flotilla_api::names::AUTO_CREATE_TOPIC;
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::send::{SendMessageHeader, SendMessageResponse};
use flotilla_api::{light, properties, text};
use flotilla_client::remoting::RemotingClient;
use flotilla_process::clock::wall_ms;
use tracing::warn;

use super::connect::ServerArgs;
use super::run_client;

/// Timeout of a send; the same as in the official clients.
const SEND_TIMEOUT: Duration = Duration::from_secs(3);
/// Largest body read from standard input.
const BODY_BYTES_MAX: u64 = 16 << 20;

/// Send messages to a topic.
#[derive(Debug, Args)]
pub struct ProduceArgs {
    #[command(flatten)]
    server: ServerArgs,
    /// Topic to send to.
    #[arg(long)]
    topic: String,
    /// Message body; `-` reads it from standard input.
    #[arg(long, allow_hyphen_values = true)]
    body: Option<String>,
    /// Send each line of standard input as a message. Empty lines are skipped.
    #[arg(long, conflicts_with = "body")]
    lines: bool,
    /// Number of times to send the body.
    #[arg(long, default_value_t = 1)]
    count: u64,
    /// Message tag.
    #[arg(long)]
    tag: Option<String>,
    /// Message key for lookups; can be repeated.
    #[arg(long)]
    key: Vec<String>,
    /// Message property; can be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    property: Vec<String>,
    /// Queue number. By default, queues are selected round-robin.
    #[arg(long)]
    queue: Option<i32>,
    /// Light queue to send to. The topic must be of type lite.
    #[arg(long, value_name = "NAME", conflicts_with = "queue")]
    light_queue: Option<String>,
    /// Producer group.
    #[arg(long, default_value = "flotilla-produce")]
    group: String,
}

impl ProduceArgs {
    pub fn run(self) -> anyhow::Result<()> {
        run_client(self.produce())
    }

    async fn produce(self) -> anyhow::Result<()> {
        let client = self.server.connect().await?;
        if self.lines {
            return self.send_lines(&client).await;
        }
        let body = match self.body.as_deref() {
            Some("-") => {
                let mut body = Vec::new();
                std::io::stdin()
                    .lock()
                    .take(BODY_BYTES_MAX)
                    .read_to_end(&mut body)
                    .context("failed to read standard input")?;
                Bytes::from(body)
            }
            Some(text) => Bytes::copy_from_slice(text.as_bytes()),
            None => bail!("either --body or --lines is required"),
        };
        for _ in 0..self.count {
            self.send(&client, body.clone()).await?;
        }
        Ok(())
    }

    async fn send_lines(&self, client: &RemotingClient) -> anyhow::Result<()> {
        if self.count != 1 {
            warn!("--count has no effect with --lines; each line is sent once");
        }
        let mut number = 0_u64;
        loop {
            number += 1;
            let failed = || format!("line {number} of standard input");
            let line = read_line(std::io::stdin().lock(), number == 1).with_context(failed)?;
            match line {
                None => return Ok(()),
                // A message cannot have an empty body.
                Some(body) if body.is_empty() => {}
                Some(body) => self.send(client, body).await.with_context(failed)?,
            }
        }
    }

    async fn send(&self, client: &RemotingClient, body: Bytes) -> anyhow::Result<()> {
        let unique_key = format!("{:032X}", rand::random::<u128>());
        let keys = self.key.join(" ");
        let mut pairs = Vec::new();
        for property in &self.property {
            let pair = property.split_once('=');
            let (name, value) = pair.with_context(|| format!("--property {property}: expected NAME=VALUE"))?;
            properties::check_own(name, value).with_context(|| format!("--property {property}"))?;
            pairs.push((name, value));
        }
        self.key
            .iter()
            .try_for_each(|key| properties::check_key(key))
            .context("--key")?;
        self.tag
            .iter()
            .try_for_each(|tag| properties::check_text("the tag", tag))
            .context("--tag")?;
        pairs.extend([
            (properties::UNIQUE_KEY, unique_key.as_str()),
            (properties::WAIT, "true"),
        ]);
        pairs.extend(self.tag.as_deref().map(|tag| (properties::TAGS, tag)));
        pairs.extend((!keys.is_empty()).then_some((properties::KEYS, keys.as_str())));
        if let Some(name) = &self.light_queue {
            light::validate(&self.topic, name).map_err(|reason| anyhow!("--light-queue: {reason}"))?;
            pairs.push((properties::LITE_TOPIC, name.as_str()));
        }
        let properties = properties::encode(pairs);
        let header = SendMessageHeader {
            producer_group: &self.group,
            topic: &self.topic,
            default_topic: AUTO_CREATE_TOPIC,
            default_topic_queues: 8,
            queue: self.queue.unwrap_or(-1),
            born_timestamp: wall_ms(),
            properties: Some(&properties),
            ..SendMessageHeader::default()
        };
        let mut command = RemotingCommand::request(request::SEND_MESSAGE_V2).with_body(body);
        header.encode(&mut command.fields, true);
        if let Some(name) = &self.light_queue {
            command.fields.set(LIGHT_QUEUE, name.as_str());
        }
        let response = client
            .request_ok(command, SEND_TIMEOUT)
            .await
            .context("failed to send message")?;
        let stored = SendMessageResponse::decode(&response.fields).context("failed to decode send response")?;
        super::stdout::print(&format!(
            "{} queue {} offset {}\n",
            stored.message_id, stored.queue, stored.queue_offset
        ))
    }
}

/// Reads a line without its line break, and the first one without a byte order mark. Returns `None` at the end of the
/// input. A body is bytes, so the line need not be UTF-8.
fn read_line(input: impl BufRead, is_first: bool) -> anyhow::Result<Option<Bytes>> {
    let mut bytes = Vec::new();
    if input.take(BODY_BYTES_MAX).read_until(b'\n', &mut bytes)? == 0 {
        return Ok(None);
    }
    let mut line = bytes.as_slice();
    if is_first {
        ensure!(!text::is_utf16(line), "the input is UTF-16; convert it to UTF-8");
        line = text::strip_byte_order_mark(line);
    }
    if let Some(content) = line.strip_suffix(b"\n") {
        line = content.strip_suffix(b"\r").unwrap_or(content);
    }
    ensure!(
        line.len() <= MESSAGE_BYTES_MAX,
        "longer than the largest message body, {MESSAGE_BYTES_MAX} bytes"
    );
    Ok(Some(Bytes::copy_from_slice(line)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_line_accepts_non_utf8_bytes_up_to_the_body_limit() {
        let line = read_line(&b"caf\xe9\r\nnext"[..], true).unwrap();
        assert_eq!(line.unwrap(), &b"caf\xe9"[..]);
        let error = read_line(&b"\xff\xfea\0\n\0"[..], true).unwrap_err();
        assert!(error.to_string().contains("UTF-16"), "{error}");
        let long = vec![b'x'; MESSAGE_BYTES_MAX + 1];
        assert!(read_line(&long[1..], false).is_ok() && read_line(&long[..], false).is_err());
    }
}
