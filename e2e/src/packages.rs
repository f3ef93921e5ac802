//! Installs packages for programs in other languages from their registries, once, into the build directory.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use crate::process::build_folder;
use crate::{progress, skip};

const SCHEMATHESIS_VERSION: &str = "4.32.5";

/// Creates a directory and locks it until the result is dropped, because two tests may install into it at once.
pub(crate) fn lock(directory: &Path) -> Result<File> {
    fs::create_dir_all(directory)?;
    let file = File::create(directory.join("lock"))?;
    file.lock().context("failed to lock the build directory")?;
    Ok(file)
}

/// Runs `install` unless the contents of the file `wanted` are already installed.
pub fn once(directory: &Path, wanted: &Path, install: impl FnOnce() -> Result<()>) -> Result<()> {
    let (done, wanted) = (directory.join("done"), fs::read_to_string(wanted)?);
    if fs::read_to_string(&done).is_ok_and(|text| text == wanted) {
        return Ok(());
    }
    progress::line(format!("installing into {}", directory.display()));
    install()?;
    Ok(fs::write(done, wanted)?)
}

/// Installs the dependencies of a `package.json`, unless already done.
pub fn npm(directory: &Path, wanted: &Path) -> Result<()> {
    once(directory, wanted, || {
        fs::copy(wanted, directory.join("package.json"))?;
        run(Command::new("npm")
            .args([
                "install",
                "--no-audit",
                "--no-fund",
                "--no-package-lock",
                "--ignore-scripts",
            ])
            .current_dir(directory))
    })
}

/// Creates a virtual environment of Python, and runs `pip install` in it.
pub(crate) fn pip(directory: &Path, arguments: &[&str]) -> Result<()> {
    run(Command::new("python3").args(["-m", "venv"]).arg(directory))?;
    run(Command::new(directory.join("bin/pip"))
        .args(["install", "--quiet", "--disable-pip-version-check"])
        .args(arguments))
}

/// The path of schemathesis, which tests an API against its OpenAPI document. Installs it if it is missing.
pub fn schemathesis() -> Result<PathBuf> {
    let directory = build_folder()?.join(format!("e2e-python/schemathesis-{SCHEMATHESIS_VERSION}"));
    let program = directory.join("bin/schemathesis");
    if !program.exists() {
        progress::line(format!("installing schemathesis {SCHEMATHESIS_VERSION}"));
        pip(
            &directory,
            &["--no-compile", &format!("schemathesis=={SCHEMATHESIS_VERSION}")],
        )?;
    }
    Ok(program)
}

/// Runs a command that must succeed.
pub fn run(command: &mut Command) -> Result<()> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("{command:?}"))?;
    let text = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    ensure!(output.status.success(), "{command:?}:\n{}", text.join("\n"));
    Ok(())
}

/// Returns whether the registry serves all modules of a Go program; not every registry does. If not, reports an
/// expected skip. Any other failure, such as a wrong `go.sum`, is an error.
pub fn has_go_modules(source: &Path) -> Result<bool> {
    let mut command = Command::new("go");
    command.args(["mod", "download"]).current_dir(source);
    let got = command.stdin(Stdio::null()).output().context("run go")?;
    if got.status.success() {
        return Ok(true);
    }
    let (source, said) = (source.display(), String::from_utf8_lossy(&got.stderr));
    let reason = failed_download(&said).with_context(|| format!("go mod download in {source}:\n{said}"))?;
    skip::expected(format!(
        "the Go registry does not serve the modules of {source}: {reason}"
    ));
    Ok(false)
}

/// The line in which Go says that a download failed, unless a checksum is wrong as well.
fn failed_download(said: &str) -> Option<&str> {
    // The registry refuses, cannot be reached, breaks off or is switched off; then Go tries the module's own home.
    const SIGNS: [&str; 7] = [
        "reading http",
        "Get \"http",
        "read \"http",
        "module lookup disabled",
        "toolchain not available",
        "git ls-remote",
        "unrecognized import path",
    ];
    if said.contains("checksum mismatch") {
        return None;
    }
    let line = said.lines().find(|line| SIGNS.iter().any(|sign| line.contains(sign)));
    line.map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_is_skipped_only_after_a_failed_download() {
        let refused = "go: a/b@v1.0.0: reading https://proxy.example/a/b/@v/v1.0.0.zip: 403 Forbidden";
        assert_eq!(
            failed_download(&format!("go: downloading a/b\n{refused}\n")),
            Some(refused)
        );
        let wrong_sum = format!("{refused}\nverifying a/c@v1.0.0/go.mod: checksum mismatch\n");
        for said in [wrong_sum.as_str(), "go: errors parsing go.mod:", "malformed go.sum:"] {
            assert_eq!(failed_download(said), None, "{said}");
        }
    }
}
