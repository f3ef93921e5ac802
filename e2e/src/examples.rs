//! Installs the projects in `docs/examples`, and runs them with the commands that their README shows.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use crate::certificates::Certificates;
use crate::cluster::{ADMINS_PASSWORD, Cluster, Shape, users};
use crate::process::{READY, build_folder, program};
use crate::{admin, packages, skip, wait};

/// The projects, each with a directory and a make target of this name.
pub const NAMES: [&str; 7] = [
    "java-remoting",
    "java-grpc",
    "spring-boot",
    "go",
    "python",
    "canary",
    "secure",
];

const README: &str = include_str!("../../docs/examples/README.md");

/// Returns the commands in the README's table of examples.
pub fn commands() -> impl Iterator<Item = &'static str> {
    let first_cells = README
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    first_cells.filter(|cell| cell.starts_with("make "))
}

/// Downloads the dependencies of an example, and compiles it. Reports a skip and returns `false` if Go or its modules are
/// not available.
pub fn install(name: &str) -> Result<bool> {
    // One lock for all: they share Maven's repository and one virtual environment.
    let _lock = packages::lock(&build_folder()?.join("e2e-examples"))?;
    let directory = root().join("docs/examples").join(name);
    // A plugin's `help` goal downloads the plugin.
    let command = match name {
        "java-remoting" | "java-grpc" | "secure" => "mvn -q -B test-compile exec:help",
        "spring-boot" => "mvn -q -B test-compile spring-boot:help",
        "go" => {
            if Command::new("go").arg("version").output().is_err() {
                skip::unexpected("the example for Go needs go");
                return Ok(false);
            }
            if !packages::has_go_modules(&directory)? {
                return Ok(false);
            }
            "go build -o /dev/null"
        }
        _ => "make -C .. venv",
    };
    packages::run(shell(command)?.current_dir(directory))?;
    Ok(true)
}

/// Starts a controller and a node that enforce authentication and TLS, with their certificate in the directory `tls`.
/// Returns the cluster, and the environment variables that the example `secure` needs.
pub fn secure_cluster(tls: &Path) -> Result<(Cluster, Vec<(&'static str, String)>)> {
    let mut settings = users(true);
    settings.extend(Certificates::new(tls)?.environment("enforcing"));
    settings.push(("FLOTILLA_TLS_MODE", "enforcing".to_owned()));
    let variables = vec![
        ("FLOTILLA_USER", "admin".to_owned()),
        ("FLOTILLA_PASSWORD", ADMINS_PASSWORD.to_owned()),
        ("FLOTILLA_TRUST", tls.join("ca.crt").display().to_string()),
        ("FLOTILLA_TRUST_NAME", "flotilla".to_owned()),
        ("SHOP_PASSWORD", "s3cret".to_owned()),
    ];
    // `Shape::start` would poll over plain HTTP.
    let mut cluster = Shape::of(1).configure(settings)?;
    cluster.launch_stopped()?;
    let http = admin::at(cluster.nodes()[0].ports.http);
    wait::until("the cluster is healthy", READY, || {
        let mut health = Command::new(program()?);
        health.args(["cluster", "health", "--http", &http]);
        let output = health.envs(variables.iter().cloned()).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(Some(()))
    })?;
    Ok((cluster, variables))
}

/// Runs an installed example against a cluster's first node, and returns its output. The client gets `variables` in its
/// environment, and writes its log below `home`.
pub fn run(name: &str, cluster: &Cluster, variables: &[(&str, String)], home: &Path) -> Result<String> {
    let line = commands().find(|command| command.rsplit(' ').next() == Some(name));
    let line = line.with_context(|| format!("docs/examples/README.md has no command for {name}"))?;
    let ports = cluster.nodes()[0].ports;
    // Only a hang takes this long. `timeout` also ends the JVM below make, and exits with status 124.
    let mut command = shell(&format!("timeout --kill-after=10 900 {line}"))?;
    command
        .current_dir(root())
        .envs(variables.iter().cloned())
        .env("FLOTILLA", std::path::absolute(program()?)?)
        .env("FLOTILLA_HTTP", admin::at(ports.http))
        .env("NAMESRV_ADDR", admin::at(ports.name_server))
        .env("ROCKETMQ_ENDPOINT", admin::at(ports.grpc))
        .env("JAVA_TOOL_OPTIONS", format!("-Drocketmq.log.root={}", home.display()))
        .env("TMPDIR", home);
    // Not for Maven and Go, which keep their downloads there.
    if matches!(name, "python" | "canary") {
        command.env("HOME", home);
    }
    let output = command.stdin(Stdio::null()).output().context(line)?;
    let [printed, errors] = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    ensure!(output.status.success(), "{line}: {}\n{printed}{errors}", output.status);
    // Debian's Maven resets the terminal's colours even in batch mode.
    Ok(printed.replace("\x1b[0m", ""))
}

fn shell(line: &str) -> Result<Command> {
    let mut command = Command::new("sh");
    command.args(["-c", line]).env("CARGO_TARGET_DIR", build_folder()?);
    Ok(command)
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}
