use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use super::*;
use crate::{timing, wait};

const PORT: u16 = 4000;
const LIMIT: Duration = Duration::from_secs(5);
/// Longer than any packet needs here.
const SILENCE: Duration = Duration::from_millis(200);

/// A socket of a machine: a socket stays where it was made.
fn socket(network: &Network, machine: &str) -> UdpSocket {
    let host = network.host(machine).unwrap();
    let namespace = File::open(Path::new(NAMESPACES).join(host.namespace.unwrap())).unwrap();
    std::thread::spawn(move || {
        enter(&namespace).unwrap();
        UdpSocket::bind((host.address, PORT)).unwrap()
    })
    .join()
    .unwrap()
}

/// Waits long for a packet that must arrive, and briefly for one that must not.
#[track_caller]
fn assert_passes(from: &UdpSocket, to: &UdpSocket, expected: bool) {
    from.send_to(b"x", to.local_addr().unwrap())
        .expect("the sender is not told of a cut");
    let timeout = if expected { timing::timeout(SILENCE) } else { SILENCE };
    to.set_read_timeout(Some(timeout)).unwrap();
    let arrived = loop {
        match to.recv(&mut [0]) {
            // The process was frozen and resumed.
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            result => break result.is_ok(),
        }
    };
    assert_eq!(arrived, expected, "from {from:?} to {to:?}");
}

/// For a and b, a and c, and b and c: whether packets pass from the first to the second, and back.
#[track_caller]
fn assert_open([a, b, c]: &[UdpSocket; 3], expected: [(bool, bool); 3]) {
    for ((first, second), (forth, back)) in [(a, b), (a, c), (b, c)].into_iter().zip(expected) {
        assert_passes(first, second, forth);
        assert_passes(second, first, back);
    }
}

#[test]
fn cut_drops_only_traffic_of_the_given_hosts_and_direction() {
    if !available_or_skip() {
        return;
    }
    let mut network = Network::new().unwrap();
    let sockets = ["a1", "b1", "c1"].map(|machine| {
        network.add(machine).unwrap();
        socket(&network, machine)
    });
    assert_open(&sockets, [(true, true), (true, true), (true, true)]);
    network.cut("a1", &["b1"], Direction::Outgoing).unwrap();
    assert_open(&sockets, [(false, true), (true, true), (true, true)]);
    // What is cut already stays cut once.
    network.cut("a1", &["b1", "c1"], Direction::Both).unwrap();
    assert_open(&sockets, [(false, false), (false, false), (true, true)]);
    network.heal().unwrap();
    assert_open(&sockets, [(true, true), (true, true), (true, true)]);
    network.cut("c1", &["a1", "b1"], Direction::Incoming).unwrap();
    assert_open(&sockets, [(true, true), (false, true), (false, true)]);
}

#[test]
fn network_is_reachable_by_its_creator_and_cleaned_up_on_drop() {
    if !available_or_skip() {
        return;
    }
    let here = || std::fs::read_link("/proc/thread-self/ns/net").unwrap();
    let before = here();
    let mut network = Network::new().unwrap();
    assert_ne!(here(), before);
    let prefix = network.prefix.clone();
    let host = network.add("n1").unwrap();
    let listing = host
        .command(Path::new("ip"))
        .args(["-brief", "address"])
        .output()
        .unwrap();
    let listing = String::from_utf8(listing.stdout).unwrap();
    assert!(listing.contains(&host.address.to_string()), "{listing}");
    let refused =
        TcpStream::connect_timeout(&SocketAddr::from((host.address, PORT)), timing::timeout(LIMIT)).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused, "the machine is reached");
    drop(network);
    let left = || {
        let names = std::fs::read_dir(NAMESPACES)?.collect::<std::io::Result<Vec<_>>>()?;
        Ok(names
            .iter()
            .all(|name| !name.file_name().to_string_lossy().starts_with(&prefix))
            .then_some(()))
    };
    wait::until("no namespace is left", LIMIT, left).unwrap();
    assert_eq!(here(), before, "the thread is back");
}
