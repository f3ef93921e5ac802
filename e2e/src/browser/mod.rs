//! Drives headless Chromium like a console user: opens pages, clicks and presses keys. ChromeDriver controls the
//! browser and closes it on exit.
//!
//! Both are looked up on `PATH`, unless `FLOTILLA_CHROMEDRIVER` and `FLOTILLA_CHROMIUM` are set.

pub mod accessibility;

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use flotilla_bench::local::process::OwnedChild;
use serde_json::{Value, json};
use ureq::Agent;

use crate::settings::setting;
use crate::{timing, wait};

/// How long one command may take: a whole page with a busy machine below it.
const COMMAND: Duration = Duration::from_secs(60);
/// WebDriver's default limit for one script.
const SCRIPT: Duration = Duration::from_secs(30);
/// How long expected content may take to appear.
pub const SHOWN: Duration = Duration::from_secs(60);
/// What the line of ChromeDriver begins with that tells its port.
const STARTED: &str = "ChromeDriver was started successfully on port ";
/// Most elements that the Tab key is pressed over.
const TABS_MAX: usize = 200;
/// Height of the window. Pictures show whole pages.
const HEIGHT: u32 = 900;
/// It reaches this machine only, whatever a page says, and looks for nothing by itself.
const ARGUMENTS: [&str; 10] = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--hide-scrollbars",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    // Has it end with ChromeDriver.
    "--remote-debugging-pipe",
];

/// The Tab key, which moves the focus to the next element.
pub const TAB: &str = "\u{e004}";
/// The Enter key.
pub const ENTER: &str = "\u{e007}";
/// The down arrow key, which selects the next option.
pub const DOWN: &str = "\u{e015}";

/// A browser with one open page. Dropping it closes the browser.
pub struct Browser {
    agent: Agent,
    /// Where it takes commands.
    session: String,
    _driver: OwnedChild,
    /// Open for as long as the driver writes to it.
    output: BufReader<ChildStdout>,
}

impl Browser {
    /// Starts a browser with no page open.
    pub fn start() -> Result<Self> {
        let program = setting("FLOTILLA_CHROMEDRIVER", "chromedriver".to_owned());
        let mut driver = Command::new(&program)
            .arg("--port=0")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map(OwnedChild)
            .with_context(|| format!("start {program}: `make test-all` installs it"))?;
        let output = BufReader::new(driver.stdout.take().context("its output")?);
        let config = Agent::config_builder()
            .timeout_global(Some(timing::timeout(COMMAND)))
            .http_status_as_error(false)
            .build();
        let mut browser = Self {
            agent: config.into(),
            session: String::new(),
            _driver: driver,
            output,
        };
        let port = browser.port()?;
        browser.session = format!("http://127.0.0.1:{port}/session");
        let id = browser.call("", &capabilities())?["sessionId"].take();
        let id = id.as_str().context("no session")?;
        browser.session = format!("{}/{id}", browser.session);
        Ok(browser)
    }

    fn port(&mut self) -> Result<u16> {
        let mut lines = self.output.by_ref().lines();
        let told = lines.find_map(|line| line.ok()?.strip_prefix(STARTED).map(str::to_owned));
        let port = told.context("ChromeDriver ended")?;
        Ok(port.trim_end_matches('.').parse()?)
    }

    fn call(&self, command: &str, parameters: &Value) -> Result<Value> {
        let answer = self
            .agent
            .post(format!("{}{command}", self.session))
            .send_json(parameters);
        let mut answer = answer.with_context(|| format!("the browser at {command}"))?;
        let mut body: Value = answer.body_mut().read_json()?;
        ensure!(answer.status() == 200, "{command}: {}", body["value"]["message"]);
        Ok(body["value"].take())
    }

    /// A command of Chromium's own.
    fn tell(&self, command: &str, parameters: Value) -> Result<Value> {
        self.call("/goog/cdp/execute", &json!({ "cmd": command, "params": parameters }))
    }

    /// Opens a page and waits until it has loaded.
    pub fn open(&self, address: &str) -> Result<()> {
        self.call("/url", &json!({ "url": address })).map(drop)
    }

    /// Runs `script` as a function body on the page, even if the page's own scripts are disabled.
    pub fn run(&self, script: &str, arguments: &[&str]) -> Result<Value> {
        self.call("/execute/sync", &json!({ "script": script, "args": arguments }))
    }

    /// Returns whether the page shows `text`.
    pub fn shows(&self, text: &str) -> Result<bool> {
        let shown = self.run("return document.body.innerText.includes(arguments[0])", &[text])?;
        Ok(shown == true)
    }

    /// Waits until the page shows a text.
    pub fn await_text(&self, text: &str) -> Result<()> {
        let shown = wait::until(&format!("the page shows {text:?}"), SHOWN, || {
            Ok(self.shows(text)?.then_some(()))
        });
        shown.with_context(|| {
            self.run("return document.body.innerText", &[])
                .unwrap_or_default()
                .to_string()
        })
    }

    /// Clicks on an element.
    pub fn click(&self, selector: &str) -> Result<()> {
        let found = self.call("/element", &json!({ "using": "css selector", "value": selector }))?;
        let element = found.as_object().and_then(|found| found.values().next()?.as_str());
        let element = element.with_context(|| format!("{selector}: {found}"))?;
        self.call(&format!("/element/{element}/click"), &json!({})).map(drop)
    }

    /// Sends key presses to the focused element.
    pub fn press(&self, keys: &str) -> Result<()> {
        let strokes = keys
            .chars()
            .flat_map(|key| ["keyDown", "keyUp"].map(|stroke| json!({ "type": stroke, "value": key })));
        let keyboard = json!({ "type": "key", "id": "keyboard", "actions": Vec::from_iter(strokes) });
        self.call("/actions", &json!({ "actions": [keyboard] })).map(drop)
    }

    /// Presses the Tab key until an element has the focus.
    pub fn tab_to(&self, selector: &str) -> Result<()> {
        for _ in 0..TABS_MAX {
            self.press(TAB)?;
            if self.run("return document.activeElement.matches(arguments[0])", &[selector])? == true {
                return Ok(());
            }
        }
        anyhow::bail!("the Tab key does not lead to {selector}")
    }

    /// Enables or disables the pages' scripts.
    pub fn allow_script(&self, allowed: bool) -> Result<()> {
        self.tell("Emulation.setScriptExecutionDisabled", json!({ "value": !allowed }))
            .map(drop)
    }

    /// Sets the window width and the preferred color scheme.
    pub fn look(&self, width: u32, is_dark: bool) -> Result<()> {
        let window = json!({ "width": width, "height": HEIGHT, "deviceScaleFactor": 1, "mobile": false });
        self.tell("Emulation.setDeviceMetricsOverride", window)?;
        let scheme = if is_dark { "dark" } else { "light" };
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.tell("Emulation.setEmulatedMedia", features).map(drop)
    }

    /// Returns a PNG screenshot of the whole page.
    pub fn picture(&self) -> Result<Vec<u8>> {
        let size = self.run(
            "const all = document.documentElement; return [all.clientWidth, all.scrollHeight]",
            &[],
        )?;
        let clip = json!({ "x": 0, "y": 0, "width": size[0], "height": size[1], "scale": 1 });
        let parameters = json!({ "captureBeyondViewport": true, "optimizeForSpeed": true, "clip": clip });
        let taken = self.tell("Page.captureScreenshot", parameters)?;
        Ok(BASE64.decode(taken["data"].as_str().context("a picture")?)?)
    }

    /// Returns the script errors and blocked resources that the browser has logged since the last call.
    pub fn complaints(&self) -> Result<Vec<String>> {
        let lines = self.call("/se/log", &json!({ "type": "browser" }))?;
        let lines = lines.as_array().context("a log")?.iter();
        Ok(lines
            .map(|line| line["message"].as_str().unwrap_or_default().to_owned())
            .collect())
    }
}

/// What the browser is to be.
fn capabilities() -> Value {
    let mut arguments = ARGUMENTS.to_vec();
    if rustix::process::geteuid().is_root() {
        // It does not start as root otherwise.
        arguments.push("--no-sandbox");
    }
    let mut options = json!({ "args": arguments });
    let program = setting("FLOTILLA_CHROMIUM", String::new());
    if !program.is_empty() {
        options["binary"] = program.into();
    }
    json!({ "capabilities": { "alwaysMatch": {
        "timeouts": { "script": timing::timeout(SCRIPT).as_millis() },
        "goog:chromeOptions": options,
        "goog:loggingPrefs": { "browser": "ALL" },
    } } })
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Ends Chromium in order, which then removes its files. It ends with the driver in any case.
        let _ = self.agent.delete(&self.session).call();
    }
}
