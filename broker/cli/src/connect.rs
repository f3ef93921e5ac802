//! Opens the remoting connection of `produce` and `consume`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow};
use clap::Args;
use flotilla_client::credentials::Credentials;
use flotilla_client::remoting::RemotingClient;
use flotilla_client::trust::{TRUST_ADVICE, Trust};
use flotilla_process::dns;
use flotilla_transport::tls;
use tokio::time::timeout;

/// Timeout for the TCP connection, and again for the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

// No doc comment: clap would show it as the description of the command.
#[derive(Clone, Debug, Args)]
pub struct ServerArgs {
    /// Remoting or name server address of any node.
    #[arg(
        long,
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:9876",
        env = "FLOTILLA_SERVER"
    )]
    server: String,
    #[command(flatten)]
    trust: Trust,
}

impl ServerArgs {
    /// Connects to a remoting port of any node: the first that responds, if `--server` is a list such as RocketMQ's
    /// `a:9876;b:9876`. Uses TLS if `--trust`, a PEM file of trusted certificates, is given.
    pub async fn connect(&self) -> anyhow::Result<RemotingClient> {
        let mut failure = anyhow!("--server: expected HOST:PORT");
        let servers = self.server.split([';', ',']).map(str::trim);
        for server in servers.filter(|server| !server.is_empty()) {
            match connect_to(server, self.trust.file()).await {
                Ok(client) => return Ok(client),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }
}

async fn connect_to(server: &str, trusted: Option<&Path>) -> anyhow::Result<RemotingClient> {
    let credentials = Credentials::given()?;
    let connecting = timeout(CONNECT_TIMEOUT, dns::connect(server)).await;
    let stream = connecting.context("timed out").and_then(|done| Ok(done?));
    let stream = stream.with_context(|| format!("failed to connect to {server}"))?;
    stream.set_nodelay(true)?;
    let client_id = format!("{}@{}", stream.local_addr()?.ip(), std::process::id());
    let Some(trusted) = trusted else {
        return Ok(RemotingClient::new(stream, client_id, credentials.as_ref()).without_tls(TRUST_ADVICE));
    };
    let handshake = timeout(CONNECT_TIMEOUT, tls::client::connect(stream, server, trusted)).await;
    let handshake = handshake.context("timed out").and_then(|done| Ok(done?));
    let stream = handshake.with_context(|| format!("TLS handshake with {server} failed"))?;
    Ok(RemotingClient::new(stream, client_id, credentials.as_ref()))
}
