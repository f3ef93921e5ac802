//! `flotilla validate` and a start reject the same configuration files, and name every bad key.

use flotilla_e2e::command::{fails, succeeds};

/// A configuration file for the given subcommand, in its own directory.
struct ConfigFile {
    command: &'static str,
    path: String,
    _directory: tempfile::TempDir,
}

impl ConfigFile {
    fn of(command: &'static str) -> Self {
        let directory = tempfile::tempdir().expect("directory");
        Self {
            command,
            path: directory.path().join("server.toml").display().to_string(),
            _directory: directory,
        }
    }

    /// With this text it is valid for a `kind`.
    fn is_valid(&self, kind: &str, text: &str) {
        std::fs::write(&self.path, text).expect("write");
        let path = &self.path;
        let said = succeeds(&format!("validate {path}"), "");
        assert_eq!(said, format!("{path}: valid for a {kind}\n"));
    }

    /// With this text it is neither valid nor started with, and both say all of this.
    fn is_refused(&self, text: &str, says: &[&str]) {
        std::fs::write(&self.path, text).expect("write");
        for command in ["validate", &format!("{} --config", self.command)] {
            fails(&format!("{command} {}", self.path), 1, says);
        }
    }
}

#[test]
fn node_config_validation_reports_every_invalid_key() {
    let file = ConfigFile::of("broker");
    let controllers = "controllers = [\"c1.example.net:9878\", \"c2.example.net:9878\"]\n";
    file.is_valid(
        "node",
        &format!("node = \"n1\"\ndata = \"/var/lib/flotilla\"\nlisten = \"0.0.0.0\"\n{controllers}"),
    );
    let text =
        "node = \"n 3\"\nlisten = \"here\"\ncolour = 1\ncontrollers = [\"c1\"]\n[policy]\nelection_min_ms = 50\n";
    let bad = [
        "node: ",
        "listen: `here`",
        "colour: ",
        "controllers: ",
        "policy.election_min_ms: ",
    ];
    file.is_refused(text, &bad);
    file.is_refused("listen = \"0.0.0.0\"\n", &["controllers: "]);
    file.is_refused(
        "[ports]\nhttp = \"x\"\nremoting = 99999\n[log]\nflush = \"never\"\n",
        &["ports.http: ", "ports.remoting: ", "log.flush: "],
    );
    file.is_refused("node =\n", &["line 1"]);
    std::fs::remove_file(&file.path).expect("remove");
    fails(&format!("validate {}", file.path), 1, &[&file.path]);
}

#[test]
fn controller_config_validation_reports_every_invalid_key() {
    let file = ConfigFile::of("controller");
    let peers = "peers = [\"c1=c1.example.net:9878\", \"c2=c2.example.net:9878\", \"c3=c3.example.net:9878\"]\n";
    file.is_valid(
        "controller",
        &format!("node = \"c1\"\ncluster = \"orders\"\n{peers}[policy]\nreplicas = 3\n"),
    );
    let text = format!(
        "node = \"c9\"\ncluster = \"or ders\"\nlisten = \"here\"\ncolour = 1\n{peers}\
         [ports]\nhttp = 9878\n[policy]\nreplicas = 0\ngroups_per_node = 0\n"
    );
    let bad = [
        "`c9`",
        "cluster: ",
        "listen: `here`",
        "colour: ",
        "9878",
        "policy.replicas: ",
        "policy.groups_per_node: ",
    ];
    file.is_refused(&text, &bad);
}
