//! Tests how log entries, requests and metadata updates from a newer release are handled.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use bytes::Bytes;
use flotilla_config::controller::ControllerPorts;
use flotilla_controller::features::{self, BinaryVersion};
use flotilla_controller::protocol::{Request, Response, Status};
use flotilla_process::runner::{Next, Task};
use flotilla_process::timeouts::{self, HANG};
use flotilla_transport::peer::stub::StubPeer;
use flotilla_transport::peer::{CallKind, Channel, Hello, PeerLink, calls_identity};
use tokio::sync::watch;

use super::*;

async fn start(settings: &ControllerSettings) -> anyhow::Result<ControllerProcess> {
    let listeners = ControllerListeners::bind(settings, false)?;
    let options = Options {
        settings: settings.clone(),
        policy: settings.policy.shared(),
    };
    ControllerProcess::start(options, listeners).await
}

/// The controller refuses unknown questions, changes nothing and answers the next question on that connection.
async fn check_unknown_questions(process: &ControllerProcess) {
    let address = format!("127.0.0.1:{}", process.ports().controller.unwrap());
    let tls = PeerTls::disabled(Arc::new(Metrics::new()));
    let line = Arc::new(PeerLink::default());
    let deadline = Instant::now() + HANG;
    let ask = async |request: &'static str| {
        let hello = || Hello {
            channel: Channel::Calls,
            identity: calls_identity([0; 16]),
            replica: 0,
            from: "n1".to_owned(),
            to: String::new(),
            volume: String::new(),
            program: Some(BinaryVersion::own()),
        };
        let call = (CallKind::Controller, Bytes::from_static(request.as_bytes()));
        let response = line.call(&address, hello, &tls, call.into(), deadline).await.unwrap();
        serde_json::from_slice::<Response>(&response).unwrap()
    };
    // A new controller's reconciler may change the metadata in between; the requests are then repeated.
    loop {
        let before = ask(r#""epoch""#).await;
        let connection = line.connection();
        for request in [r#"{"tomorrow":{}}"#, r#"{"propose":{"tomorrow":{}}}"#] {
            let response = ask(request).await;
            let Response::Unavailable(reason) = &response else {
                panic!("{request}: {response:?}");
            };
            for part in ["does not support", "tomorrow", env!("CARGO_PKG_VERSION")] {
                assert!(reason.contains(part), "no {part} in {reason}");
            }
        }
        let after = ask(r#""epoch""#).await;
        assert_eq!(line.connection(), connection);
        if matches!(after, Response::Epoch(_)) && after == before {
            return;
        }
        assert!(Instant::now() < deadline, "{before:?}, then {after:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_request_is_rejected_and_unknown_command_stops_the_controller() {
    timeouts::relax();
    let directory = tempfile::tempdir().unwrap();
    let settings = ControllerSettings {
        data: directory.path().to_owned(),
        ports: ControllerPorts {
            controller: 0,
            ..ControllerPorts::default()
        },
        ..ControllerSettings::default()
    };
    let state = || std::fs::read(directory.path().join("controller/state/state.json")).ok();
    let process = start(&settings).await.unwrap();
    let mut epochs = process.feed.subscribe();
    epochs.wait_for(|epoch| *epoch > 0).await.unwrap();
    check_unknown_questions(&process).await;
    let later = vec![Bytes::from_static(b"\x01{\"tomorrow\":{}}")];
    let reason = tokio::select! {
        Ok(proposed) = process.group.propose(later) => panic!("carried out: {proposed:?}"),
        reason = timeout(HANG, process.must_end()) => reason.unwrap(),
    };
    process.stop().await;
    let before = state();
    let again = match start(&settings).await {
        Ok(process) => {
            let reason = timeout(HANG, process.must_end()).await.unwrap();
            process.stop().await;
            reason
        }
        Err(error) => format!("{error:#}"),
    };
    for reason in [reason, again] {
        for part in ["tomorrow", env!("CARGO_PKG_VERSION")] {
            assert!(reason.contains(part), "no {part} in {reason}");
        }
    }
    assert_eq!(state(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_rejects_update_with_unknown_change_and_stops_at_unknown_level() {
    const UPDATE: &str =
        r#"{"update":{"changes":{"epoch":2,"changes":[{"node":["n9",null]},{"tomorrow":["T",null]}]}}}"#;
    serde_json::from_str::<Response>(&UPDATE.replace("tomorrow", "topic")).expect("only the kind is unknown");
    timeouts::relax();
    // The first status names this program's level, so the node goes on and asks again. The second names the next one.
    let statuses = Arc::new(AtomicU32::new(0));
    let counted = statuses.clone();
    let controller = StubPeer(move |request: Bytes| {
        if serde_json::from_slice::<Request>(&request).unwrap() != Request::Status {
            return Bytes::from_static(UPDATE.as_bytes());
        }
        let status = Status {
            feature_level: features::NEWEST + counted.fetch_add(1, Ordering::Relaxed),
            feature_version: "9.9.9".to_owned(),
            ..Status::default()
        };
        Bytes::from(serde_json::to_vec(&Response::Status(Box::new(status))).unwrap())
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let metrics = Arc::new(Metrics::new());
    let tls = PeerTls::disabled(metrics.clone());
    let (_running, stop) = watch::channel(false);
    tokio::spawn(serve_peers(listener, tls.clone(), Arc::new(controller), stop));

    let directory = tempfile::tempdir().unwrap();
    let settings = Settings {
        data: directory.path().to_owned(),
        ..Settings::default()
    };
    let mut metadata = Metadata {
        epoch: 1,
        ..Metadata::default()
    };
    metadata.cluster.id = "0".repeat(32);
    metadata.cluster.feature_level = features::NEWEST;
    let before = Arc::new(metadata);
    let feed = Arc::new(Feed::new(before.clone()));
    let controllers = ControllerClient::new("n1", &[address], [0; 16], tls);
    let clock = Arc::new(Clock::single_machine());
    let (broker, _appeared) = Broker::new(settings, feed.clone(), controllers, metrics, clock).unwrap();

    let (mut follower, broker) = (metadata_copy::Follower::new(&broker), Arc::new(broker));
    let rounds = async { while follower.round(&broker).await.unwrap() != Next::Never {} };
    timeout(HANG, rounds).await.unwrap();
    let reason = timeout(HANG, feed.refused()).await.unwrap().to_string();
    for part in ["9.9.9", env!("CARGO_PKG_VERSION")] {
        assert!(reason.contains(part), "no {part} in {reason}");
    }
    assert!(statuses.load(Ordering::Relaxed) >= 2);
    assert_eq!(feed.snapshot(), before);
}
