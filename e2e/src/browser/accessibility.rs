//! Checks console pages for accessibility violations with axe-core.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::Browser;
use crate::packages;
use crate::process::build_folder;

/// Runs on a page that has the checker.
const RUN: &str = "
    const done = arguments[arguments.length - 1];
    const told = (fault) => fault.impact + ': ' + fault.help + ' (' + fault.id + ')\\n' +
        fault.nodes.map((node) => node.html + '\\n' + node.failureSummary).join('\\n');
    const rules = arguments[0] ? { runOnly: ['color-contrast'] } : {};
    axe.run(document, { resultTypes: ['violations'], ...rules }).then(
        (found) => done(found.violations.map(told)),
        (error) => done(['it failed: ' + error]));";

pub struct Checker(String);

impl Checker {
    /// Installs axe-core from npm, unless it is already installed.
    pub fn install() -> Result<Self> {
        let directory = build_folder()?.join("e2e-browser");
        let _lock = packages::lock(&directory)?;
        let wanted = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/browser/package.json");
        packages::npm(&directory, &wanted)?;
        Ok(Self(fs::read_to_string(
            directory.join("node_modules/axe-core/axe.min.js"),
        )?))
    }

    /// Returns the violations on the current page, each prefixed with its impact.
    pub fn faults(&self, browser: &Browser) -> Result<Vec<String>> {
        self.run(browser, false)
    }

    /// Checks only color contrast, which is faster.
    pub fn faults_of_colours(&self, browser: &Browser) -> Result<Vec<String>> {
        self.run(browser, true)
    }

    fn run(&self, browser: &Browser, only_colours: bool) -> Result<Vec<String>> {
        // Once a page: it is half a megabyte of script.
        if browser.run("return 'axe' in window", &[])? == false {
            browser.run(&self.0, &[])?;
        }
        let found = browser.call("/execute/async", &json!({ "script": RUN, "args": [only_colours] }))?;
        let Value::Array(found) = found else {
            anyhow::bail!("no list of faults: {found}")
        };
        let told = found.iter().filter_map(Value::as_str).map(str::to_owned);
        let told: Vec<String> = told.collect();
        ensure!(told.len() == found.len(), "{found:?}");
        Ok(told)
    }
}
