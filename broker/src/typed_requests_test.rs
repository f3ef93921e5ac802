//! Checks that the server does not build remoting requests for itself. It constructs those of `flotilla_leader_requests::requests`.

use std::fs;
use std::path::Path;

/// The files and directories that really speak remoting.
const EXEMPT: &[&str] = &[
    // Clients of a cluster.
    "bench/src",
    "cli/src",
    // The form in which requests and failures travel between nodes.
    "cluster-view/src/envelopes.rs",
    "cluster-view/src/sends.rs",
    "leader-requests/src/remoting",
    // Requests to a link's source.
    "cluster-view/src/links/source.rs",
    "leader-requests/src/leader/cutover/sends.rs",
    "tasks/src/cutover/pending.rs",
    "tasks/src/cutover/pops.rs",
    "tasks/src/links/users.rs",
    // Requests to clients.
    "request-handlers/src/client_info.rs",
    "request-handlers/src/light/subscriptions.rs",
    "request-handlers/src/reply.rs",
    "request-handlers/src/reset_offset.rs",
    "leader-requests/src/members/membership.rs",
    "leader-requests/src/members/shared_ids.rs",
    "tasks/src/stuck_resets.rs",
    "tasks/src/waiting/checks.rs",
];

/// Collects the source files that build a request outside their tests.
fn builders(path: &Path, found: &mut Vec<String>) {
    let name = path.file_stem().unwrap().to_str().unwrap();
    if name.ends_with("_test") || name == "tests" || name == "examples" {
        return;
    }
    if path.is_dir() {
        fs::read_dir(path)
            .unwrap()
            .for_each(|entry| builders(&entry.unwrap().path(), found));
    } else if path.extension().is_some_and(|kind| kind == "rs") {
        let source = fs::read_to_string(path).unwrap();
        let code = source.split("mod tests {").next().unwrap();
        if [
            "RemotingCommand::request(",
            "envelope.request()",
            "envelope().request()",
        ]
        .iter()
        .any(|call| code.contains(call))
        {
            let relative = path.strip_prefix(env!("CARGO_MANIFEST_DIR")).unwrap();
            found.push(relative.to_str().unwrap().to_owned());
        }
    }
}

#[test]
fn server_builds_no_remoting_requests_for_itself() {
    let mut found = Vec::new();
    builders(Path::new(env!("CARGO_MANIFEST_DIR")), &mut found);
    for exempt in EXEMPT {
        assert!(
            found.iter().any(|file| file.starts_with(exempt)),
            "{exempt} builds no request; remove its exemption"
        );
    }
    found.retain(|file| !EXEMPT.iter().any(|exempt| file.starts_with(exempt)));
    assert!(
        found.is_empty(),
        "{found:?} build remoting requests; use or add a typed request"
    );
}
