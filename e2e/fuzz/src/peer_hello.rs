//! Fuzzes the handshake between processes: a request survives a round trip, and any response is read without a panic.

use flotilla_controller::features::BinaryVersion;
use flotilla_transport::peer::{Channel, HandshakeRefusal, Hello};
use futures_util::FutureExt;

use crate::released::Released;
use crate::support::IDENTITY;

/// Returns the bytes that a dialler sends, and lets it read `response`.
fn send(hello: &Hello, response: &[u8]) -> Vec<u8> {
    let mut sent = Vec::new();
    let outcome = hello.send(&mut tokio::io::join(response, &mut sent)).now_or_never();
    assert!(
        outcome.unwrap().is_err() || response[0] == 0,
        "a rejection was taken for an acceptance"
    );
    sent
}

pub fn run(mut input: &[u8]) -> bool {
    match Hello::receive(&mut input).now_or_never().unwrap() {
        Ok(Ok(hello)) => {
            let again = Hello::receive(&mut &send(&hello, input)[..]).now_or_never().unwrap();
            assert_eq!(again.unwrap(), Ok(hello));
            return true;
        }
        Ok(Err(refusal)) => assert!(matches!(refusal, HandshakeRefusal::Magic | HandshakeRefusal::Version)),
        Err(_) => {}
    }
    false
}

pub fn seeds(_: &Released) -> Vec<Vec<u8>> {
    let hello = |program| Hello {
        channel: Channel::Calls,
        identity: IDENTITY,
        replica: 1,
        from: "n1".to_owned(),
        to: "n2".to_owned(),
        program,
        volume: "volume".to_owned(),
    };
    let hellos = [None, Some(BinaryVersion::own())].map(hello);
    // Zeros are a response that accepts the dialler.
    hellos.map(|hello| [send(&hello, &[]), vec![0; 16]].concat()).into()
}
