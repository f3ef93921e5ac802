//! Tests which requests to the API and the console reach the audit log.

use std::sync::Arc;

use flotilla_cluster_view::Broker;
use flotilla_config::{Settings, Tls, TlsMode};
use flotilla_controller::feed::Feed;
use flotilla_controller::metadata::Metadata;
use flotilla_http::BrokerCell;
use flotilla_process::clock::Clock;
use flotilla_process::metrics::Metrics;
use flotilla_transport::peer::controllers::ControllerClient;
use flotilla_transport::tls::ClientTls;
use flotilla_transport::tls::peers::PeerTls;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

#[tokio::test]
async fn changes_are_audited_regardless_of_name_and_messages_are_not() {
    let directory = tempfile::tempdir().unwrap();
    let settings = Settings {
        data: directory.path().to_owned(),
        tls: Tls {
            mode: TlsMode::Disabled,
            ..Tls::default()
        },
        ..Settings::default()
    };
    let metrics = Arc::new(Metrics::new());
    let tls = ClientTls::open(&settings, metrics.clone()).unwrap().http();
    let controllers = ControllerClient::new("n1", &[], [0; 16], PeerTls::disabled(metrics.clone()));
    let mut metadata = Metadata::default();
    metadata.cluster.id = "0".repeat(32);
    let feed = Arc::new(Feed::new(Arc::new(metadata)));
    let clock = Arc::new(Clock::single_machine());
    let (broker, _appeared) = Broker::new(settings, feed, controllers, metrics, clock).unwrap();
    let broker = Arc::new(broker);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (stop, stopped) = watch::channel(false);
    let broker_cell = BrokerCell::default();
    assert!(broker_cell.set(broker.clone()).is_ok());
    tokio::spawn(flotilla_http::serve(
        flotilla_transport::tls::WithTls { socket: listener, tls },
        crate::router_with_api(broker_cell),
        Arc::default(),
        stopped.clone(),
    ));
    for asked in [
        "PUT /v1/topics/receive",
        "POST /v1/topics/t/receive",
        "PUT /none",
        "POST /console/none",
    ] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = format!("{asked} HTTP/1.1\r\nhost: n1\r\nconnection: close\r\ncontent-length: 1\r\n\r\n{{");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 4"), "{asked}: {response}");
    }
    stop.send_replace(true);
    broker.audit.run(None, stopped).await;
    let noted = std::fs::read_to_string(directory.path().join("audit.jsonl")).unwrap();
    assert_eq!(noted.lines().count(), 1, "{noted}");
    assert!(
        noted.contains(r#""on":"/v1/topics/receive","outcome":"failed""#),
        "{noted}"
    );
}
