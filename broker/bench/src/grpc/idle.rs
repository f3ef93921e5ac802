//! Opens idle gRPC clients and measures their memory cost on the servers.

use std::net::SocketAddr;

use anyhow::{Context, bail};
use bytes::BytesMut;
use flotilla_api::grpc::{
    ClientType, Code, HeartbeatRequest, HeartbeatResponse, Publishing, Resource, Settings, Status, TelemetryCommand,
    framed, settings, telemetry_command,
};
use futures_util::future::join_all;
use rustix::process::{Resource as Limit, Rlimit, getrlimit, setrlimit};

use crate::SendArgs;
use crate::caller::{Caller, read_message};
use crate::local::procfs::resident_bytes;
use crate::report::IdleClients;

/// Number of idle clients that connect concurrently.
const CONNECT_CONCURRENCY: usize = 50;
/// File descriptors that the process needs in addition to its connections.
const OTHER_FILES: u64 = 100;

/// Connects clients that register and then stay idle until the event loop ends. Returns the servers' memory growth per
/// client.
pub(super) async fn connect_idle_clients(
    args: &SendArgs,
    addresses: &[SocketAddr],
) -> anyhow::Result<Option<IdleClients>> {
    if args.idle == 0 {
        return Ok(None);
    }
    let files = args.idle as u64 + OTHER_FILES;
    let limit = getrlimit(Limit::Nofile);
    if limit.current.is_some_and(|current| current < files) {
        let current = Some(limit.maximum.map_or(files, |maximum| maximum.min(files)));
        setrlimit(Limit::Nofile, Rlimit { current, ..limit }).context("failed to raise the open file limit")?;
    }
    let memory = || {
        args.run
            .pids
            .iter()
            .filter_map(|pid| resident_bytes(*pid).ok())
            .sum::<u64>()
    };
    let before = memory();
    let numbers: Vec<usize> = (0..args.idle).collect();
    for together in numbers.chunks(CONNECT_CONCURRENCY) {
        let arrived = join_all(together.iter().map(|number| {
            let address = addresses[number % addresses.len()];
            connect_producer(
                address,
                format!("idle-{}-{number}", std::process::id()),
                &args.target.topic,
            )
        }));
        arrived.await.into_iter().collect::<anyhow::Result<()>>()?;
    }
    let grown = memory().saturating_sub(before);
    let bytes_each = (!args.run.pids.is_empty()).then(|| grown / args.idle as u64);
    Ok(Some(IdleClients {
        clients: args.idle,
        bytes_each,
    }))
}

/// Connects and registers a producer for `topic`, as official clients do.
async fn connect_producer(address: SocketAddr, client_id: String, topic: &str) -> anyhow::Result<()> {
    let caller = Caller::connect(address, client_id)
        .await
        .context("failed to connect an idle client")?;
    let topics = vec![Resource {
        name: topic.to_owned(),
        ..Resource::default()
    }];
    let settings = Settings {
        client_type: Some(ClientType::Producer.into()),
        pub_sub: Some(settings::PubSub::Publishing(Publishing {
            topics,
            ..Publishing::default()
        })),
        ..Settings::default()
    };
    let command = TelemetryCommand {
        command: Some(telemetry_command::Command::Settings(settings)),
        ..TelemetryCommand::default()
    };
    let (response, mut commands) = caller.start_call("Telemetry").await?;
    commands.send_data(framed(&command), false)?;
    let mut responses = response.await?.into_body();
    let mut rest = BytesMut::new();
    let answered: Option<TelemetryCommand> = read_message(&mut responses, &mut rest).await?;
    check_status(answered.and_then(|response| response.status))?;
    let beat = HeartbeatRequest {
        client_type: ClientType::Producer.into(),
        ..HeartbeatRequest::default()
    };
    check_status(caller.call::<_, HeartbeatResponse>("Heartbeat", &beat).await?.status)?;
    tokio::task::spawn_local(async move {
        // The stream stays open until both halves are dropped.
        let _open = (commands, caller);
        while let Ok(Some(TelemetryCommand { .. })) = read_message(&mut responses, &mut rest).await {}
    });
    Ok(())
}

fn check_status(status: Option<Status>) -> anyhow::Result<()> {
    match status {
        Some(status) if status.code == i32::from(Code::Ok) => Ok(()),
        other => bail!("failed to register an idle client: status {other:?}"),
    }
}
