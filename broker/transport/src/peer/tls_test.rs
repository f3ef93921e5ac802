//! Tests connections between processes with TLS, without it, and with another cluster's certificate.

use std::convert::identity;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_config::{Tls, TlsMode};
use flotilla_process::metrics::Metrics;
use flotilla_process::timeouts::HANG;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, IsCa, date_time_ymd};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::stub::{StubPeer, calls_hello};
use super::*;
use crate::tls::authority_for_test::Authority;
use crate::tls::peers::PeerTls;

/// A process that echoes requests until the sender is dropped.
async fn listen(settings: &Tls) -> (String, Arc<PeerTls>, watch::Sender<bool>) {
    let tls = PeerTls::open(settings, Arc::new(Metrics::new())).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (stop, stopped) = watch::channel(false);
    tokio::spawn(serve_peers(
        listener,
        tls.clone(),
        Arc::new(StubPeer(identity)),
        stopped,
    ));
    (address, tls, stop)
}

/// Sends a request over a new connection.
async fn ask(settings: &Tls, address: &str, request: Bytes) -> io::Result<Bytes> {
    ask_over(&Arc::default(), settings, address, request).await
}

async fn ask_over(line: &Arc<PeerLink>, settings: &Tls, address: &str, request: Bytes) -> io::Result<Bytes> {
    let tls = PeerTls::open(settings, Arc::new(Metrics::new())).unwrap();
    let deadline = Instant::now() + HANG;
    line.call(address, calls_hello, &tls, (CallKind::Info, request).into(), deadline)
        .await
}

fn refused(tls: &PeerTls, reason: &str) -> u64 {
    tls.metrics.peers_refused.with_label_values(&[reason]).get()
}

#[tokio::test]
async fn only_same_or_adjacent_tls_modes_connect() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let of = |mode| match mode {
        TlsMode::Disabled => Tls::default(),
        mode => authority.admit(&directory.path().join(format!("{mode:?}")), mode),
    };
    let modes = [TlsMode::Disabled, TlsMode::Permissive, TlsMode::Enforcing].map(|mode| (mode, of(mode)));
    for (number, (mode, settings)) in modes.iter().enumerate() {
        let (address, tls, _stop) = listen(settings).await;
        // A connection that says nothing counts as nothing.
        drop(tokio::net::TcpStream::connect(&address).await.unwrap());
        for (other, (dialling, dialler)) in modes.iter().enumerate() {
            let request = Bytes::from(vec![7; 3_000_000]);
            let response = ask(dialler, &address, request.clone()).await;
            if number.abs_diff(other) < 2 {
                assert!(response.unwrap() == request, "{dialling:?} to {mode:?}");
            } else {
                let error = response.unwrap_err().to_string();
                assert!(error.contains("TLS"), "{dialling:?} to {mode:?}: {error}");
            }
        }
        let plain = tls.metrics.plain_connections.with_label_values(&["peer"]).get();
        assert_eq!((plain, refused(&tls, "plain")), [(0, 0), (1, 0), (0, 1)][number]);
    }
}

#[tokio::test]
async fn repeated_rejections_are_all_counted_but_logged_once() {
    let directory = tempfile::tempdir().unwrap();
    let settings = Authority::new().admit(&directory.path().join("n2"), TlsMode::Enforcing);
    let (address, tls, _stop) = listen(&settings).await;
    for _ in 0..3 {
        let response = ask(&Tls::default(), &address, Bytes::new()).await;
        assert!(response.is_err());
    }
    assert_eq!(refused(&tls, "plain"), 3);
    let should_log = |from: [u8; 4], refusal| super::listener::should_log(&tls, from.into(), refusal);
    assert!(!should_log([127, 0, 0, 1], HandshakeRefusal::Plain));
    assert!(should_log([127, 0, 0, 1], HandshakeRefusal::Replica));
    assert!(should_log([127, 0, 0, 2], HandshakeRefusal::Plain));
}

#[tokio::test]
async fn foreign_certificate_is_rejected_and_renewal_keeps_open_connections() {
    let directory = tempfile::tempdir().unwrap();
    let admit = |authority: &Authority, name: &str| authority.admit(&directory.path().join(name), TlsMode::Enforcing);
    let (ours, theirs) = (Authority::new(), Authority::new());
    let (address, tls, _stop) = listen(&admit(&ours, "n2")).await;
    let request = Bytes::from_static(b"?");

    let foreign = admit(&theirs, "n1");
    ask(&foreign, &address, request.clone()).await.unwrap_err();
    // A peer that trusts our authority, but has no certificate from it, hears that it is refused.
    let deceived = Tls {
        peer_authority: admit(&ours, "n3").peer_authority,
        ..foreign.clone()
    };
    let both = [&deceived, &foreign].map(|tls| fs::read(&tls.peer_authority).unwrap());
    fs::write(&deceived.peer_authority, both.concat()).unwrap();
    let error = ask(&deceived, &address, request.clone()).await;
    let error = error.unwrap_err().to_string();
    assert!(error.contains("alert"), "{error}");
    // It may hear of it first.
    while refused(&tls, "certificate") < 2 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    let kept = Arc::default();
    let known = admit(&ours, "n1");
    ask_over(&kept, &known, &address, request.clone()).await.unwrap();
    let connection = kept.connection();
    renew(&tls, &theirs, &directory.path().join("n2"));
    assert_eq!(
        ask_over(&kept, &known, &address, request.clone()).await.unwrap(),
        request
    );
    assert_eq!(kept.connection(), connection);
    ask(&known, &address, request.clone()).await.unwrap_err();
    ask(&admit(&theirs, "n1"), &address, request).await.unwrap();
}

/// Replaces the files of a process, and has the process read them.
fn renew(tls: &PeerTls, authority: &Authority, directory: &Path) {
    authority.admit(directory, TlsMode::Enforcing);
    tls.reload().unwrap();
}

#[tokio::test]
async fn clock_behind_own_certificate_still_accepts_equally_new_peers() {
    let directory = tempfile::tempdir().unwrap();
    let mut authority = Authority::new();
    let mut admit = |year: i32| {
        authority.year = year;
        authority.admit(&directory.path().join(year.to_string()), TlsMode::Enforcing)
    };
    let (address, _tls, _stop) = listen(&admit(2200)).await;
    let request = Bytes::from_static(b"?");
    for (year, is_valid) in [(2200, true), (2300, false)] {
        let response = ask(&admit(year), &address, request.clone()).await;
        assert_eq!(response.is_ok(), is_valid, "{year}: {response:?}");
    }
}

#[tokio::test]
async fn a_certificate_that_peers_would_reject_is_not_loaded() {
    type Change = fn(&mut CertificateParams);
    let directory = tempfile::tempdir().unwrap();
    let (own, authority) = (directory.path().join("n2"), Authority::new());
    let other = authority.admit(&directory.path().join("n1"), TlsMode::Enforcing);
    let settings = authority.admit(&own, TlsMode::Enforcing);
    let (address, tls, _stop) = listen(&settings).await;
    let open = |settings: &Tls| PeerTls::open(settings, Arc::new(Metrics::new()));
    let is_rejected = |cause: &str| {
        for error in [tls.reload().unwrap_err(), open(&settings).unwrap_err()] {
            let error = error.to_string();
            assert!(error.contains(cause) && error.contains("peer.crt"), "{error}");
        }
        let permissive = Tls {
            peers: TlsMode::Permissive,
            ..settings.clone()
        };
        open(&permissive).unwrap();
    };
    let cases: [(Change, &str); 4] = [
        (|made| made.extended_key_usages = vec![ServerAuth], "lacks clientAuth"),
        (|made| made.extended_key_usages = vec![ClientAuth], "lacks serverAuth"),
        (|made| made.not_after = date_time_ymd(2001, 1, 1), "expired at 2001"),
        (|made| made.is_ca = IsCa::Ca(BasicConstraints::Unconstrained), "CA:TRUE"),
    ];
    for (change, cause) in cases {
        authority.admit_with(&own, TlsMode::Enforcing, change);
        is_rejected(cause);
    }
    let admit_foreign = || {
        Authority::new().admit(&own, TlsMode::Enforcing);
        fs::copy(&other.peer_authority, &settings.peer_authority).unwrap();
    };
    admit_foreign();
    let error = tls.reload().unwrap_err().to_string();
    assert!(
        error.contains("no authority in") && error.contains("peer.crt"),
        "{error}"
    );
    // As in 0.2.0, a process starts and renews with a certificate that only its peers' authority files cover.
    let foreign = open(&settings).unwrap();
    admit_foreign();
    foreign.reload().unwrap();
    ask(&other, &address, Bytes::new()).await.unwrap();

    authority.admit_with(&own, TlsMode::Enforcing, |made| {
        made.extended_key_usages = vec![ServerAuth, ClientAuth];
    });
    tls.reload().unwrap();
}

#[tokio::test]
async fn not_yet_valid_renewal_is_deferred_and_accepts_old_and_renewed_peers() {
    let directory = tempfile::tempdir().unwrap();
    let mut authority = Authority::new();
    let admit = |authority: &Authority, name: &str| authority.admit(&directory.path().join(name), TlsMode::Enforcing);
    let (address, tls, _stop) = listen(&admit(&authority, "n2")).await;
    let not_renewed = admit(&authority, "n1");
    let own = directory.path().join("n2");
    let original = ["peer.crt", "peer.key"].map(|name| (own.join(name), fs::read(own.join(name)).unwrap()));
    authority.year = 2200;
    admit(&authority, "n2");
    let error = tls.reload().unwrap_err().to_string();
    assert!(error.contains("not valid before 2200"), "{error}");
    let renewed = admit(&authority, "n3");
    for peer in [&not_renewed, &renewed] {
        ask(peer, &address, Bytes::new()).await.unwrap();
    }

    // Once the renewal is withdrawn, certificates are verified at the real time again.
    for (path, bytes) in original {
        fs::write(path, bytes).unwrap();
    }
    tls.reload().unwrap();
    ask(&renewed, &address, Bytes::new()).await.unwrap_err();
}

#[tokio::test]
async fn new_authority_is_loaded_even_if_certificate_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let (own, old) = (directory.path().join("n2"), Authority::new());
    let other = Authority::new().admit(&directory.path().join("n1"), TlsMode::Enforcing);
    let settings = old.admit(&own, TlsMode::Enforcing);
    let (address, tls, _stop) = listen(&settings).await;
    old.admit_with(&own, TlsMode::Enforcing, |made| {
        made.extended_key_usages = vec![ServerAuth]
    });
    let files = [&settings.peer_authority, &other.peer_authority];
    let both = files.map(|file| fs::read(file).unwrap()).concat();
    files.iter().for_each(|file| fs::write(file, &both).unwrap());
    tls.reload().unwrap_err();
    ask(&other, &address, Bytes::new()).await.unwrap();
}
