//! Serves the Telemetry stream, on which a client sends its settings and receives the server's commands.
//!
//! Clients wait for the response headers before they send anything, and some stop reading after the first response, so
//! nothing here waits for a client. The task that writes the stream also drives it.

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::grpc::{ReconnectEndpointsCommand, Settings, TelemetryCommand, settings, telemetry_command};
use flotilla_api::remoting::bodies::{ConsumerData, HeartbeatData, ProducerData, SubscriptionData};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::language;
use flotilla_connected_clients::connection_table::Connection;
use flotilla_leader_requests::members::membership;
use flotilla_process::tasks::stopped;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::{self, Stream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};
use tonic::{Status, Streaming};
use tracing::debug;

use super::admission::owned_by_another_user;
use super::caller::GrpcCaller;
use super::error::{GrpcError, ok};
use super::known_clients::DEFAULT_REQUEST_TIMEOUT;
use super::namespaces::{self, ResolvedSettings};
use super::{CallContext, GrpcServer, client_commands, filter, lite, names, presence, refusals, settings as merged};

/// Delay before the settings are sent again to a client that may have missed them.
const RESEND_DELAY: Duration = Duration::from_secs(1);
/// A Java client repeats its settings every 5 minutes on the streams to its routes' endpoints. It leaves other streams
/// open, and after 30 minutes waits for them to end while it holds a lock that all its calls need. It reopens a stream
/// that it still uses.
const ABANDONED_AFTER: Duration = Duration::from_secs(11 * 60);

/// The state of one telemetry stream.
struct TelemetryStream {
    call: CallContext,
    server: Arc<GrpcServer>,
    caller: GrpcCaller,
    inbound: Streaming<TelemetryCommand>,
    stream: Arc<Connection>,
    pushes: mpsc::Receiver<Box<RemotingCommand>>,
    /// The client's registration as a member, while it is in progress.
    registration: Option<BoxFuture<'static, ()>>,
    /// Turns true when the client should reconnect; behind a load balancer it then reaches another node. `None` if the
    /// client was already notified, or connected afterwards.
    leaving: Option<watch::Receiver<bool>>,
    /// Turns true at shutdown.
    closed: watch::Receiver<bool>,
    /// The client's latest settings, one item per consumer group. Kept only if authentication is enabled.
    settings: Vec<Settings>,
    /// Removed from the topics of messages in commands to the client.
    namespace: String,
    /// Changes of users and their rules.
    access_changes: watch::Receiver<u64>,
    /// When to send the settings again, and the settings.
    resend: Option<(Instant, Box<Settings>)>,
    /// When a Java client's stream ends unless the settings arrive again.
    abandoned_at: Option<Instant>,
    is_finished: bool,
}

/// Opens a telemetry stream. The response headers are sent immediately.
pub(super) fn telemetry(
    call: CallContext,
    inbound: Streaming<TelemetryCommand>,
) -> Result<impl Stream<Item = Result<TelemetryCommand, Status>> + Send + use<>, Status> {
    let CallContext { server, caller, .. } = call.clone();
    if caller.client_id.is_empty() {
        return Err(Status::invalid_argument("x-mq-client-id is missing"));
    }
    // Authenticate before the stream takes a connection slot. Permissions are checked when the settings arrive.
    let authenticated = call.authorize(&Settings::default());
    authenticated.map_err(|error| Status::invalid_argument(error.status(&caller).message))?;
    let admitted = server.broker.clients.connections.admit_stream(caller.address);
    let (stream, pushes) = admitted.ok_or_else(|| Status::resource_exhausted("too many clients on this node"))?;
    let state = TelemetryStream {
        leaving: Some(server.leaving.clone()).filter(|leaving| !*leaving.borrow()),
        closed: server.closed.clone(),
        access_changes: server.broker.access.changes(),
        settings: Vec::new(),
        namespace: String::new(),
        call,
        server,
        caller,
        inbound,
        stream,
        pushes,
        registration: None,
        resend: None,
        abandoned_at: None,
        is_finished: false,
    };
    Ok(stream::unfold(state, |mut state| async move {
        let next = state.next().await?;
        let next = match next {
            Ok(command) => Ok(command),
            Err(error) => state.refuse(error).await,
        };
        Some((next, state))
    }))
}

impl TelemetryStream {
    /// Returns the next command for the client, or `None` when the stream ends.
    async fn next(&mut self) -> Option<Result<TelemetryCommand, GrpcError>> {
        while !self.is_finished {
            let resend = self.resend.as_ref().map(|(at, _)| *at);
            tokio::select! {
                biased;
                Some(()) = OptionFuture::from(self.registration.as_mut()) => self.registration = None,
                Some(push) = self.pushes.recv() => {
                    self.stream.push_dequeued(&push);
                    match client_commands::to_command(&push) {
                        Ok(command) => return Some(Ok(self.with_own_names(command))),
                        Err(Some(answer)) => self.stream.pending_responses.complete(*answer),
                        Err(None) => {}
                    }
                }
                Some(()) = OptionFuture::from(resend.map(sleep_until)) => {
                    let settings = self.resend.take().map(|(_, settings)| settings)?;
                    return Some(Ok(settings_command(*settings)));
                }
                Ok(()) = self.access_changes.changed() => {
                    if let Some(fault) = self.settings.iter().find_map(|settings| self.call.authorize(settings).err()) {
                        return Some(Err(fault));
                    }
                }
                () = stopped(&mut self.closed) => return None,
                Some(()) = OptionFuture::from(self.leaving.as_mut().map(stopped)) => {
                    self.leaving = None;
                    let nonce = self.stream.id.to_string();
                    let command = telemetry_command::Command::ReconnectEndpointsCommand(ReconnectEndpointsCommand { nonce });
                    return Some(Ok(TelemetryCommand { status: None, command: Some(command) }));
                }
                // One at a time, so that a client that sends often cannot pile up work.
                said = self.inbound.message(), if self.registration.is_none() => match said {
                    Ok(Some(command)) => match self.handle_command(command) {
                        Ok(Some(answer)) => return Some(Ok(answer)),
                        Ok(None) => {}
                        Err(fault) => return Some(Err(fault)),
                    },
                    Ok(None) => return None,
                    Err(error) => {
                        debug!(client_id = self.caller.client_id, %error, "telemetry stream failed");
                        return None;
                    }
                },
                Some(()) = OptionFuture::from(self.abandoned_at.map(sleep_until)) => return None,
            }
        }
        None
    }

    fn with_own_names(&self, mut command: TelemetryCommand) -> TelemetryCommand {
        let message = match &mut command.command {
            Some(telemetry_command::Command::RecoverOrphanedTransactionCommand(check)) => check.message.as_mut(),
            Some(telemetry_command::Command::VerifyMessageCommand(verify)) => verify.message.as_mut(),
            _ => None,
        };
        if let Some(message) = message {
            namespaces::restore_message(&self.namespace, message);
        }
        command
    }

    /// Ends the stream because of a rejected request, in the way that shows the reason to this client's application.
    async fn refuse(&mut self, error: GrpcError) -> Result<TelemetryCommand, Status> {
        self.is_finished = true;
        refusals::record(&self.call, &error).await;
        let status = error.status(&self.caller);
        match self.caller.is_nodejs {
            // Node.js only logs a stream error, and its startup then waits forever.
            true => Ok(TelemetryCommand {
                status: Some(status),
                command: None,
            }),
            false => Err(Status::invalid_argument(status.message)),
        }
    }

    fn handle_command(&mut self, command: TelemetryCommand) -> Result<Option<TelemetryCommand>, GrpcError> {
        let status = command.status;
        match command.command {
            Some(telemetry_command::Command::Settings(settings)) => self.handle_settings(settings).map(Some),
            Some(other) => {
                if let Some(response) = client_commands::to_response(status, other) {
                    self.stream.pending_responses.complete(response);
                }
                Ok(None)
            }
            None => Ok(None),
        }
    }

    /// Registers the client's settings, and returns them merged with the server's values.
    fn handle_settings(&mut self, own: Settings) -> Result<TelemetryCommand, GrpcError> {
        let ResolvedSettings {
            main: resolved,
            plain,
            namespace,
        } = ResolvedSettings::of(&self.call, own.clone());
        self.namespace = namespace;
        self.abandoned_at = (self.caller.language == language::JAVA).then(|| Instant::now() + ABANDONED_AFTER);
        *self.stream.user.lock() = self.call.authorize(&resolved)?;
        let before = self
            .server
            .known_clients
            .get(&self.caller.client_id)
            .map(|client| client.heartbeat);
        let mut data = heartbeat(&self.server, &self.caller, &resolved)?;
        if let Some(plain) = &plain {
            self.call.authorize(plain)?;
            data.consumers
                .extend(heartbeat(&self.server, &self.caller, plain)?.consumers);
        }
        if self.call.credentials.is_some() {
            self.settings = plain.into_iter().chain([resolved.clone()]).collect();
        }
        assign_versions(&mut data, before.as_deref(), self.server.broker.clock.now_ms());
        let data = Arc::new(data);
        let request_timeout = resolved
            .request_timeout
            .and_then(names::millis)
            .map_or(DEFAULT_REQUEST_TIMEOUT, |ms| Duration::from_millis(ms.unsigned_abs()));
        if !self
            .server
            .known_clients
            .register(&self.stream, data.clone(), request_timeout)
        {
            return Err(owned_by_another_user());
        }
        let (server, caller, stream) = (self.server.clone(), self.caller.clone(), self.stream.clone());
        self.registration = Some(Box::pin(async move {
            if let Err(fault) = presence::register(&server, &caller, &data, &stream).await {
                // Its next heartbeat retries.
                debug!(
                    client_id = caller.client_id,
                    ?fault,
                    "failed to register gRPC client; retrying on its next heartbeat"
                );
            }
        }));
        let mut settings = merged::for_client(&self.server.broker, resolved);
        namespaces::restore_settings(own, &mut settings);
        self.resend =
            merged::needs_resend(&settings).then(|| (Instant::now() + RESEND_DELAY, Box::new(settings.clone())));
        Ok(settings_command(settings))
    }
}

impl Drop for TelemetryStream {
    fn drop(&mut self) {
        self.server
            .known_clients
            .remove_stream(&self.caller.client_id, &self.stream);
        let departed = self.server.broker.clients.connections.remove(self.stream.id);
        // At shutdown the client stays a member and moves to another node.
        if !*self.closed.borrow() {
            membership::clients_departed(&self.server.broker, departed);
        }
    }
}

fn settings_command(settings: Settings) -> TelemetryCommand {
    TelemetryCommand {
        status: Some(ok()),
        command: Some(telemetry_command::Command::Settings(settings)),
    }
}

/// Sets the subscription versions: as in `before` if nothing changed, otherwise to the current time.
fn assign_versions(data: &mut HeartbeatData, before: Option<&HeartbeatData>, now_ms: i64) {
    let version_of = |data: &HeartbeatData| Some(data.consumers.first()?.subscriptions.first()?.sub_version);
    let set = |data: &mut HeartbeatData, version| {
        let subscriptions = data
            .consumers
            .iter_mut()
            .flat_map(|consumer| &mut consumer.subscriptions);
        subscriptions.for_each(|subscription| subscription.sub_version = version);
    };
    set(data, before.and_then(version_of).unwrap_or(now_ms));
    if before.is_some_and(|before| before != data) {
        set(data, now_ms);
    }
}

/// Converts a client's settings into the equivalent remoting heartbeat.
fn heartbeat(server: &GrpcServer, caller: &GrpcCaller, resolved: &Settings) -> Result<HeartbeatData, GrpcError> {
    let mut data = HeartbeatData {
        client_id: caller.client_id.clone(),
        ..HeartbeatData::default()
    };
    match &resolved.pub_sub {
        Some(settings::PubSub::Publishing(publishing)) => {
            for topic in &publishing.topics {
                // Transaction checks may go to any producer of the topic.
                let group_name = names::topic(Some(topic.clone()))?;
                data.producers.push(ProducerData { group_name });
            }
        }
        Some(settings::PubSub::Subscription(subscription)) => {
            let subscriptions = subscription.subscriptions.iter().map(|entry| {
                let (kind, expression) = filter::expression(entry.expression.as_ref());
                server
                    .broker
                    .clients
                    .filters
                    .get(kind, expression)
                    .map_err(filter::illegal)?;
                Ok(SubscriptionData {
                    expression_type: kind.unwrap_or("TAG").to_owned(),
                    sub_string: expression.to_owned(),
                    topic: names::topic(entry.topic.clone())?,
                    ..SubscriptionData::default()
                })
            });
            let consumer = presence::consumer(resolved.client_type(), names::group(subscription.group.clone())?);
            let consumer = ConsumerData {
                subscriptions: subscriptions.collect::<Result<_, GrpcError>>()?,
                ..consumer
            };
            lite::check_consumer(&server.broker, resolved.client_type(), &consumer)?;
            data.consumers.push(consumer);
        }
        None => {
            let text = "the settings must describe a producer or a consumer";
            return Err(GrpcError::new(flotilla_api::grpc::Code::BadRequest, text));
        }
    }
    Ok(data)
}
