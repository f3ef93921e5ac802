//! Tests TLS and plaintext clients on every port of three nodes: one accepts both, one only TLS, one only plaintext.

use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpStream;

use bytes::BytesMut;
use flotilla_api::remoting::frame::{self, RemotingCommand};
use flotilla_config::{Tls, TlsMode};
use flotilla_process::timeouts::HANG;
use tokio::runtime::Runtime;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::test_support::until;
use super::*;

type Secret = StreamOwned<ClientConnection, TcpStream>;

fn connect(port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(HANG))?;
    Ok(stream)
}

/// Shakes hands with a server that shows this certificate, or a certificate signed by it.
fn connect_tls(port: u16, trusted: &CertificateDer<'static>, protocol: &str) -> io::Result<Secret> {
    let mut roots = RootCertStore::empty();
    roots.add(trusted.clone()).unwrap();
    #[expect(deprecated, reason = "as the server has it")]
    let provider: Arc<CryptoProvider> = Arc::new(ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let mut config = config.unwrap().with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
    if protocol.is_empty() {
        config.alpn_protocols.clear();
    }
    let name = ServerName::try_from("localhost").unwrap();
    let tls = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
    let mut stream = StreamOwned::new(tls, connect(port)?);
    while stream.conn.is_handshaking() {
        stream.conn.complete_io(&mut stream.sock)?;
    }
    Ok(stream)
}

/// A request of the remoting protocol that any node answers.
fn ask(stream: &mut (impl Read + Write)) -> io::Result<()> {
    let mut bytes = BytesMut::new();
    RemotingCommand::request(9_999).encode(&mut bytes);
    stream.write_all(&bytes)?;
    let mut response = BytesMut::new();
    loop {
        if let Some(response) = frame::decode(&mut response).unwrap() {
            assert_eq!(response.remark.as_deref(), Some(" request type 9999 not supported"));
            return Ok(());
        }
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        response.extend_from_slice(&byte);
    }
}

/// The first line of the answer to a request over HTTP, and the last one.
fn get(stream: &mut (impl Read + Write), path: &str) -> io::Result<(String, String)> {
    write!(stream, "GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    let response = String::from_utf8(response).unwrap();
    let line = |line: Option<&str>| line.unwrap_or_default().to_owned();
    Ok((line(response.lines().next()), line(response.lines().last())))
}

/// The beginning of HTTP/2, and that of the answer: settings.
fn greet(stream: &mut (impl Read + Write)) -> io::Result<()> {
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")?;
    let mut head = [0; 9];
    stream.read_exact(&mut head)?;
    assert_eq!(head[3], 4);
    Ok(())
}

/// Tries all ports, with TLS and without.
fn check(node: &Node, trusted: &CertificateDer<'static>, (plain, secret): (bool, bool)) {
    let ports = node.ports();
    for port in [ports.remoting, ports.vip, ports.name_server] {
        assert_eq!(connect(port).and_then(|mut stream| ask(&mut stream)).is_ok(), plain);
        let asked = connect_tls(port, trusted, "").and_then(|mut stream| ask(&mut stream));
        assert_eq!(asked.is_ok(), secret, "{asked:?}");
    }
    let grpc = ports.grpc.unwrap();
    assert_eq!(connect(grpc).and_then(|mut stream| greet(&mut stream)).is_ok(), plain);
    let greeted = connect_tls(grpc, trusted, "h2").and_then(|mut stream| greet(&mut stream));
    assert_eq!(greeted.is_ok(), secret, "{greeted:?}");
    let (status, last) = get(&mut connect(ports.http).unwrap(), "/healthz").unwrap();
    match plain {
        true => assert_eq!(status, "HTTP/1.1 200 OK"),
        false => assert!(status.contains(" 400 ") && last.contains("https://"), "{status} {last}"),
    }
    match connect_tls(ports.http, trusted, "http/1.1") {
        Ok(mut stream) if secret => assert_eq!(get(&mut stream, "/healthz").unwrap().0, "HTTP/1.1 200 OK"),
        Err(_) if !secret => {}
        other => panic!("{other:?}"),
    }
}

/// A certificate for `localhost`, and its files.
fn write_certificate(tls: &Tls) -> CertificateDer<'static> {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    fs::write(&tls.key, made.signing_key.serialize_pem()).unwrap();
    fs::write(&tls.certificate, made.cert.pem()).unwrap();
    made.cert.der().clone()
}

#[test]
fn tls_modes_accept_their_clients_and_reload_keeps_connections() {
    let directory = tempfile::tempdir().unwrap();
    let runtime = Runtime::new().unwrap();
    let options = StandaloneOptions::for_test(directory.path().join("data"), 1, 1);
    let cluster = runtime.block_on(Standalone::start(&options)).unwrap();
    let controller = cluster.controller.ports().controller.unwrap();
    let start = |name: &str, tls: Tls| {
        let settings = Settings {
            node: name.to_owned(),
            data: directory.path().join(name),
            controllers: vec![format!("127.0.0.1:{controller}")],
            ports: Ports::chosen_by_system(),
            policy: policy(),
            tls,
            ..Settings::default()
        };
        let _runtime = runtime.enter();
        let listeners = Listeners::bind(&settings).unwrap();
        runtime.block_on(Node::start(settings, listeners)).unwrap()
    };
    let given = |mode| Tls {
        mode,
        certificate: directory.path().join("tls.crt"),
        key: directory.path().join("tls.key"),
        ..Tls::default()
    };
    let first = write_certificate(&given(TlsMode::Enforcing));
    let enforcing = start("n2", given(TlsMode::Enforcing));
    let disabled = start("n3", given(TlsMode::Disabled));

    let own = fs::read(options.data.join("nodes/n1/certificate.pem")).unwrap();
    let own = tokio_rustls::rustls::pki_types::pem::PemObject::from_pem_slice(&own).unwrap();
    check(&cluster.nodes[0], &own, (true, true));
    check(&enforcing, &first, (false, true));
    check(&disabled, &first, (true, false));

    let mut kept = connect_tls(enforcing.ports().remoting, &first, "").unwrap();
    ask(&mut kept).unwrap();
    let second = write_certificate(&given(TlsMode::Enforcing));
    until("the new certificate is served", || {
        connect_tls(enforcing.ports().remoting, &second, "").ok()
    });
    connect_tls(enforcing.ports().remoting, &first, "").unwrap_err();
    ask(&mut kept).unwrap();

    // A stop resets a quiet connection, as it does without TLS.
    runtime.block_on(enforcing.stop(std::future::ready(())));
    assert_eq!(kept.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    runtime.block_on(disabled.stop(std::future::ready(())));
    runtime.block_on(cluster.stop());
}
