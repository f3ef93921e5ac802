//! Tests certificates as people make them with `openssl`, and the renewal of peer certificates on a running cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use flotilla_e2e::admin::send;
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::command::{fails, succeeds, succeeds_with_progress};
use flotilla_e2e::process::{self, Node};
use flotilla_e2e::wait;
use serde_json::json;

const NOTICED_WITHIN: Duration = Duration::from_secs(30);
const P256: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";

/// Runs shell commands in a directory.
fn shell(directory: &Path, script: &str) -> Result<()> {
    let output = Command::new("sh")
        .args(["-ec", script])
        .current_dir(directory)
        .output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{script}: {errors}");
    Ok(())
}

/// Makes a CA and an X.509 version 1 certificate for `localhost`, as RocketMQ's TLS guide does. Returns their directory.
fn follow_guide(cluster: &Cluster) -> Result<PathBuf> {
    let directory = cluster.folder().join("certificates");
    fs::create_dir(&directory)?;
    shell(
        &directory,
        "openssl req -newkey rsa:2048 -nodes -subj /CN=ca -x509 -keyout ca.key -out ca.crt
         openssl req -newkey rsa:2048 -nodes -subj /CN=localhost -keyout v1.key -out v1.csr
         openssl x509 -req -in v1.csr -CA ca.crt -CAkey ca.key -CAcreateserial -out v1.crt",
    )?;
    Ok(directory)
}

/// Starts a node and waits until it is ready. If it exits, the error is its last line.
fn try_launch(node: &mut Node) -> Result<()> {
    node.launch()?;
    let started = node.await_ready();
    node.bury()?;
    started.context(node.logged()?.lines().last().unwrap_or_default().to_owned())
}

/// Restarts the first node with these files for clients. If it exits, the error is its last line.
fn serve(cluster: &mut Cluster, directory: &Path, certificate: &str, key: &str) -> Result<()> {
    let file = |name: &str| directory.join(name).display().to_string();
    let node = &mut cluster.nodes_mut()[0];
    if node.is_running() {
        node.kill()?;
    }
    node.set_environment([
        ("FLOTILLA_TLS_CERTIFICATE", file(certificate)),
        ("FLOTILLA_TLS_KEY", file(key)),
    ]);
    try_launch(node)
}

/// Returns an HTTP and a remoting command that trust `file`.
fn commands(cluster: &Cluster, host: &str, file: &Path) -> [String; 2] {
    let (ports, file) = (cluster.nodes()[0].ports, file.display());
    [
        format!("admin --http {host}:{} --trust {file} topics", ports.http),
        format!(
            "produce --server {host}:{} --trust {file} --topic t --body x",
            ports.remoting
        ),
    ]
}

#[test]
fn common_openssl_certificates_are_served_and_trusted() -> Result<()> {
    let mut cluster = Shape::of(1).start()?;
    cluster.http(0).create_topic("t", 1)?;
    let directory = follow_guide(&cluster)?;
    shell(
        &directory,
        &format!(
            r"openssl req -x509 {P256} -subj /CN=flotilla -keyout plain.key -out plain.crt
              openssl req -x509 {P256} -subj /CN=x -addext subjectAltName=IP:127.0.0.1 -keyout named.key -out named.crt
              uuid=2.25.329800735698586629295641978511506172918
              openssl req -x509 -key plain.key -subj /CN=x -addext $uuid=ASN1:NULL \
                -addext extendedKeyUsage=$uuid,serverAuth -out uuid.crt
              openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout other.key -out other.crt
              openssl x509 -in plain.crt -outform DER -out plain.cer
              openssl pkey -in plain.key -outform DER -out plain.der
              cat ca.crt v1.crt >reversed.crt
              for file in v1.crt v1.key ca.crt; do printf '\357\273\277' | cat - $file >marked-$file; done"
        ),
    )?;
    for (certificate, key, trusted, host, wrong_host) in [
        ("v1.crt", "v1.key", "ca.crt", "localhost", Some("127.0.0.1")),
        ("marked-v1.crt", "marked-v1.key", "marked-ca.crt", "localhost", None),
        ("reversed.crt", "v1.key", "v1.crt", "127.0.0.1", None),
        ("plain.crt", "plain.key", "plain.crt", "127.0.0.1", None),
        ("uuid.crt", "plain.key", "uuid.crt", "127.0.0.1", None),
        ("plain.cer", "plain.der", "plain.cer", "localhost", None),
        ("named.crt", "named.key", "named.crt", "127.0.0.1", Some("localhost")),
    ] {
        serve(&mut cluster, &directory, certificate, key)?;
        for command in commands(&cluster, host, &directory.join(trusted)) {
            succeeds(&command, "");
        }
        // This CA has the name of the right one, and another key.
        for command in commands(&cluster, host, &directory.join("other.crt")) {
            fails(&command, 1, &["not in the --trust file"]);
        }
        if let Some(host) = wrong_host {
            for command in commands(&cluster, host, &directory.join(trusted)) {
                fails(&command, 1, &["certificate", "name"]);
            }
        }
    }
    Ok(())
}

#[test]
fn a_certificate_with_only_a_public_name_is_verified_under_that_name() -> Result<()> {
    let mut cluster = Shape::of(1).start()?;
    cluster.http(0).create_topic("t", 1)?;
    let directory = cluster.folder().join("certificates");
    fs::create_dir(&directory)?;
    let public = "-addext subjectAltName=DNS:mq.example.com -keyout tls.key -out tls.crt";
    shell(&directory, &format!("openssl req -x509 {P256} -subj /CN=x {public}"))?;
    serve(&mut cluster, &directory, "tls.crt", "tls.key")?;
    for command in commands(&cluster, "127.0.0.1", &directory.join("tls.crt")) {
        for (name, is_valid) in [("mq.example.com", true), ("other.example.com", false), ("", false)] {
            let output = Command::new(process::program()?)
                .args(command.split(' '))
                .env("FLOTILLA_TRUST_NAME", name)
                .output()?;
            ensure!(output.status.success() == is_valid, "{command} as {name:?}: {output:?}");
        }
    }
    Ok(())
}

#[test]
fn certificate_errors_report_the_cause_and_a_conversion_command() -> Result<()> {
    let mut cluster = Shape::of(1).start()?;
    let directory = follow_guide(&cluster)?;
    shell(
        &directory,
        &format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-521 -nodes -subj /CN=x -keyout 521.key -out 521.crt
             openssl req -x509 -newkey rsa:1024 -nodes -subj /CN=x -keyout short.key -out short.crt
             openssl req -x509 {P256} -subj /CN=x -keyout ec.key -out ec.crt
             openssl ec -in ec.key -no_public -out private-only.key
             openssl ec -in ec.key -param_enc explicit -out explicit.key
             openssl rsa -in v1.key -traditional -aes128 -passout pass:secret -out old.key
             openssl pkcs8 -topk8 -in v1.key -passout pass:secret -out new.key
             openssl pkcs12 -export -in v1.crt -inkey v1.key -passout pass:secret -out store.p12
             openssl crl2pkcs7 -nocrl -certfile v1.crt -outform DER -out bundle.p7b"
        ),
    )?;
    for (certificate, key, cause) in [
        ("521.crt", "521.key", "P-521 keys are not supported"),
        ("short.crt", "short.key", "must have 2048, 3072 or 4096 bits"),
        ("v1.csr", "v1.key", "CERTIFICATE REQUEST"),
        ("v1.crt", "ca.key", "not the key of"),
    ] {
        let error = serve(&mut cluster, &directory, certificate, key).err().context(cause)?;
        ensure!(error.to_string().contains(cause), "{error}");
    }
    let password = "-passin pass:secret";
    for (given, cause, input, converted) in [
        (("v1.crt", "old.key"), "password", password, ("v1.crt", "plain.key")),
        (("v1.crt", "new.key"), "password", password, ("v1.crt", "plain.key")),
        (("store.p12", "store.p12"), "PKCS#12", password, ("tls.pem", "tls.pem")),
        (("bundle.p7b", "v1.key"), "PKCS#7", "", ("tls.crt", "v1.key")),
        (("ec.crt", "private-only.key"), "public key", "", ("ec.crt", "tls.key")),
        (("ec.crt", "explicit.key"), "its curve", "", ("ec.crt", "tls.key")),
    ] {
        let error = serve(&mut cluster, &directory, given.0, given.1).err().context(cause)?;
        let error = error.to_string();
        ensure!(error.contains(cause), "{error}");
        let command = error.split('`').nth(1).context("no command")?;
        shell(&directory, &format!("{command} {input}"))?;
        serve(&mut cluster, &directory, converted.0, converted.1)?;
    }
    Ok(())
}

#[test]
fn a_leader_is_elected_after_a_renewal_without_client_auth() -> Result<()> {
    let mut cluster = Shape::of(3).controllers(1).start()?;
    cluster.http(0).create_topic("t", 1)?;
    let directory = follow_guide(&cluster)?;
    let issue = |usage: &str| {
        format!(
            "openssl req -x509 -key v1.key -subj /CN=n -CA ca.crt -CAkey ca.key -out new.crt \
             -addext basicConstraints=CA:FALSE -addext extendedKeyUsage={usage}; mv new.crt peer.crt"
        )
    };
    shell(&directory, &issue("serverAuth,clientAuth"))?;
    let file = |name: &str| directory.join(name).display().to_string();
    let environment = [
        ("FLOTILLA_TLS_PEERS", "enforcing".to_owned()),
        ("FLOTILLA_TLS_PEER_CERTIFICATE", file("peer.crt")),
        ("FLOTILLA_TLS_PEER_KEY", file("v1.key")),
        ("FLOTILLA_TLS_PEER_AUTHORITY", file("ca.crt")),
    ];
    cluster.kill_everything()?;
    cluster.controllers_mut()[0].set_environment(environment.clone());
    for node in cluster.nodes_mut() {
        node.set_environment(environment.clone());
    }
    cluster.launch_all()?;

    shell(&directory, &issue("serverAuth"))?;
    for node in cluster.nodes() {
        wait::until("the node reads the new file", NOTICED_WITHIN, || {
            let log = node.logged()?;
            Ok((log.contains("lacks clientAuth") || log.contains("reloaded peer")).then_some(()))
        })?;
    }
    let leader = cluster.queue_leader("t", 0)?;
    cluster.kill(leader)?;
    let survivor = (leader + 1) % 3;
    let http = cluster.http(survivor);
    wait::until("a new leader accepts a send", NOTICED_WITHIN, || {
        let (status, _) = http.post("/v1/topics/t/messages", &json!({ "body": "x" }))?;
        Ok((status < 300).then_some(()))
    })?;

    // The killed node has no earlier certificate to keep. It starts once the command in its error has run.
    let error = try_launch(&mut cluster.nodes_mut()[leader]).err();
    let error = error.context("it started without clientAuth")?.to_string();
    ensure!(error.contains("lacks clientAuth"), "{error}");
    shell(&directory, error.split('`').nth(1).context("no command")?)?;
    cluster.launch_all()?;
    send(&cluster.http(leader), "t", json!({ "body": "y" }));
    Ok(())
}

/// Reported for RocketMQ as apache/rocketmq#7179.
#[test]
fn commands_say_when_they_disagree_with_the_server_about_tls() -> Result<()> {
    let mut cluster = Shape::of(1).start()?;
    let directory = follow_guide(&cluster)?;
    let trust = format!(" --trust {}", directory.join("ca.crt").display());
    for (mode, option, advice) in [
        ("enforcing", "", ["requires TLS", "pass --trust FILE"]),
        ("disabled", trust.as_str(), ["TLS disabled", "without --trust"]),
    ] {
        let node = &mut cluster.nodes_mut()[0];
        node.kill()?;
        node.set_environment([("FLOTILLA_TLS_MODE", mode.to_owned())]);
        node.launch()?;
        let ports = node.ports;
        for command in [
            format!("topic list --http 127.0.0.1:{}{option}", ports.http),
            format!(
                "produce --server 127.0.0.1:{} --topic t --body x{option}",
                ports.remoting
            ),
        ] {
            wait::until(&format!("advice from `{command}`"), NOTICED_WITHIN, || {
                let output = Command::new(process::program()?).args(command.split(' ')).output()?;
                let error = String::from_utf8_lossy(&output.stderr);
                ensure!(advice.iter().all(|part| error.contains(part)), "{error}");
                Ok(Some(()))
            })?;
        }
    }
    Ok(())
}

/// Reported for etcd as etcd-io/etcd#15740, and for Redpanda as redpanda-data/redpanda#16840.
#[test]
fn health_fails_from_the_expiry_of_an_intermediate_peer_certificate_until_its_renewal() -> Result<()> {
    let mut cluster = Shape::of(1).controllers(1).start()?;
    let directory = follow_guide(&cluster)?;
    // Of the `openssl` commands only `ca` sets an end to the second.
    let issue = |lifetime: &str| {
        format!(
            "openssl ca -batch -notext -config ca.conf -in middle.csr -out middle.crt -startdate 200101000000Z \
               -enddate $(date -u -d '{lifetime}' +%y%m%d%H%M%SZ)
             cat leaf.crt middle.crt >new.crt; mv new.crt peer.crt"
        )
    };
    let config = "[ca]\ndefault_ca=own\n[own]\ndatabase=index\nserial=serial\nnew_certs_dir=.\ncertificate=ca.crt\n\
        private_key=ca.key\ndefault_md=sha256\nunique_subject=no\npolicy=names\nx509_extensions=authority\n\
        [names]\ncommonName=supplied\n[authority]\nbasicConstraints=critical,CA:TRUE\n";
    fs::write(directory.join("ca.conf"), config)?;
    shell(
        &directory,
        &format!(
            "touch index; echo 01 >serial
             openssl req -x509 {P256} -subj /CN=middle -keyout middle.key -out middle.crt
             openssl req -new -key middle.key -subj /CN=middle -out middle.csr
             openssl req -x509 -key v1.key -subj /CN=n -CA middle.crt -CAkey middle.key -out leaf.crt \
               -addext basicConstraints=CA:FALSE
             {}",
            issue("1 day")
        ),
    )?;
    let file = |name: &str| directory.join(name).display().to_string();
    let environment = [
        ("FLOTILLA_TLS_PEERS", "enforcing".to_owned()),
        ("FLOTILLA_TLS_PEER_CERTIFICATE", file("peer.crt")),
        ("FLOTILLA_TLS_PEER_KEY", file("v1.key")),
        ("FLOTILLA_TLS_PEER_AUTHORITY", file("ca.crt")),
    ];
    cluster.kill_everything()?;
    cluster.controllers_mut()[0].set_environment(environment.clone());
    cluster.nodes_mut()[0].set_environment(environment);
    cluster.launch_all()?;
    let http = cluster.http(0);
    let health = format!("cluster health --http 127.0.0.1:{}", cluster.nodes()[0].ports.http);
    let named = "the certificate \"middle\" in `tls.peer_certificate`";
    for process in ["n1", "c1"] {
        http.await_warning(
            "certificate_ends",
            &format!("On {process}, {named} expires at"),
            NOTICED_WITHIN,
        )?;
    }
    succeeds_with_progress(&format!("{health} --wait 2m"), "");
    fails(&format!("{health} --strict"), 1, &[named]);

    // A process loads no certificate that has expired already, so after a stall the node gets another.
    wait::until("the node's certificate expires", NOTICED_WITHIN, || {
        shell(&directory, &issue("8 seconds"))?;
        // Outlasts the certificate. Issuing another at every poll would keep it from expiring.
        std::thread::sleep(Duration::from_secs(15));
        Ok(cluster.nodes()[0].logged()?.contains("nor start again").then_some(()))
    })?;
    http.await_warning(
        "certificate_ends",
        &format!("On n1, {named} expired at"),
        NOTICED_WITHIN,
    )?;
    fails(&health, 1, &["n1 can neither reconnect nor start again"]);
    let node = &mut cluster.nodes_mut()[0];
    node.kill()?;
    let error = try_launch(node).err().context("it started")?.to_string();
    ensure!(
        error.contains("intermediate CA \"middle\": the certificate expired"),
        "{error}"
    );

    shell(&directory, &issue("1 year"))?;
    cluster.launch_all()?;
    wait::until("the warnings end", NOTICED_WITHIN, || {
        let shown = cluster.http(0).get_ok("/v1/cluster")?;
        ensure!(!shown.to_string().contains("certificate"), "{shown}");
        Ok(Some(()))
    })?;
    succeeds_with_progress(&format!("{health} --wait 2m"), "");
    Ok(())
}
