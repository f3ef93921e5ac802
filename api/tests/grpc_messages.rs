//! Checks that `api/src/grpc/messages.rs` matches `api/proto/messaging.proto`. Set `FLOTILLA_WRITE=1` to regenerate it.

use std::fs;
use std::path::Path;

#[test]
fn generated_messages_match_proto_file() {
    let api = Path::new(env!("CARGO_MANIFEST_DIR"));
    let checked_in = api.join("src/grpc/messages.rs");
    let directory = tempfile::tempdir().unwrap();
    let files = protox::compile(["messaging.proto"], [api.join("proto")]).unwrap();
    let mut maker = prost_build::Config::new();
    // Bodies are slices of what was received; maps have one order.
    maker.out_dir(directory.path()).bytes(["."]).btree_map(["."]);
    maker.compile_fds(files).unwrap();
    let made = fs::read_to_string(directory.path().join("apache.rocketmq.v2.rs")).unwrap();
    if std::env::var_os("FLOTILLA_WRITE").is_some() {
        fs::write(&checked_in, &made).unwrap();
    }
    let is_same = fs::read_to_string(&checked_in).unwrap() == made;
    assert!(
        is_same,
        "messages.rs is out of date: run this test with FLOTILLA_WRITE=1"
    );
}
