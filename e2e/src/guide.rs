//! Runs the commands that a page of the manual shows.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::cluster::Cluster;
use crate::{admin, process, wait};

/// Longer than any condition that a guide tells its reader to wait for.
const ACCEPTED_WITHIN: Duration = Duration::from_secs(90);

/// A page, and the texts in its commands that stand for this test's values.
pub struct Guide {
    /// The Markdown text.
    pub page: &'static str,
    /// Each placeholder with its replacement.
    pub values: Vec<(&'static str, String)>,
}

impl Guide {
    /// Runs one `sh` block of a section against a cluster's first running node. Fails unless every command succeeds.
    pub fn try_run(&self, cluster: &Cluster, heading: &str, block: usize) -> Result<String> {
        let section = self.page.split("\n## ").find(|section| section.starts_with(heading));
        let blocks = section.with_context(|| format!("no section {heading}"))?.split("```");
        let mut blocks = blocks.skip(1).step_by(2).filter_map(|block| block.strip_prefix("sh"));
        let mut commands = blocks.nth(block).context("no such block")?.to_owned();
        for (placeholder, value) in &self.values {
            commands = commands.replace(placeholder, value);
        }
        let node = &cluster.nodes()[cluster.first_running()?];
        let output = Command::new("sh")
            .args(["-ec", &format!("flotilla() {{ \"$PROGRAM\" \"$@\"; }}\n{commands}")])
            .env("PROGRAM", process::program()?)
            .env("FLOTILLA_HTTP", admin::at(node.ports.http))
            .output()?;
        let (printed, errors) = (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
        ensure!(output.status.success(), "{commands}{printed}{errors}");
        Ok(printed)
    }

    /// Repeats a block until it succeeds, as a reader does who is told to try again.
    pub fn run(&self, cluster: &Cluster, heading: &str, block: usize) -> Result<String> {
        wait::until(heading, ACCEPTED_WITHIN, || {
            self.try_run(cluster, heading, block).map(Some)
        })
    }
}
