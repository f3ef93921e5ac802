//! Writes configuration files like those that operators write. Earlier releases must accept them too.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::ports::{ControllerPorts, Ports};

/// The configuration of one process. Its methods write the file, and return the arguments that start the process.
pub struct Config<'a> {
    pub name: &'a str,
    /// The data directory. The file is written next to it.
    pub data: &'a Path,
    /// `None` keeps the default.
    pub listen: Option<Ipv4Addr>,
    /// The TOML tables that follow `[ports]`.
    pub tables: &'a str,
}

/// Returns the configuration file of the process with this data directory.
pub fn file_of(data: &Path) -> PathBuf {
    data.with_extension("toml")
}

impl Config<'_> {
    /// Configures a node. `controllers` lists the addresses of all controllers.
    pub fn write_node(&self, ports: Ports, controllers: &[String]) -> Result<Vec<String>> {
        let settings = format!(
            "controllers = {controllers:?}\n\n\
             [ports]\nremoting = {}\nhttp = {}\ngrpc = {}\npeer = {}\nname_server = {}\n",
            ports.remoting, ports.http, ports.grpc, ports.peer, ports.name_server
        );
        self.write("broker", &settings)
    }

    /// Configures a controller. `peers` lists the names and addresses of all controllers.
    pub fn write_controller(&self, cluster: &str, ports: ControllerPorts, peers: &[String]) -> Result<Vec<String>> {
        let settings = format!(
            "cluster = \"{cluster}\"\npeers = {peers:?}\n\n[ports]\ncontroller = {}\nhttp = {}\nname_server = {}\n",
            ports.controller, ports.http, ports.name_server
        );
        self.write("controller", &settings)
    }

    fn write(&self, subcommand: &str, settings: &str) -> Result<Vec<String>> {
        let mut text = format!("node = \"{}\"\ndata = \"{}\"\n", self.name, self.data.display());
        if let Some(listen) = self.listen {
            text += &format!("listen = \"{listen}\"\n");
        }
        text += &format!("{settings}\n{}", self.tables);
        let file = file_of(self.data).display().to_string();
        std::fs::write(&file, text).with_context(|| format!("failed to write {file}"))?;
        Ok(vec![subcommand.to_owned(), "--config".to_owned(), file])
    }
}
