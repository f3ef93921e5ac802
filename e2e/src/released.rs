//! Earlier releases: their fixtures in `e2e/fixtures/releases`, and their binaries, which are not in the repository.

use std::fs::{self, File, Permissions};
use std::hash::{DefaultHasher, Hasher as _};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::process::build_folder;
use crate::skip;

/// The commit of the first release, 0.1.0.
pub const FIRST: &str = "d6a685d";
/// The commit of the latest release, from which users upgrade to this build.
pub const PREVIOUS: &str = "f2888ef";

/// Names a directory that holds `<commit>/flotilla.zst`. A relative path starts at the root of the repository.
const BINARIES_VARIABLE: &str = "FLOTILLA_RELEASES";
const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/releases");
const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// The fixtures of one release.
#[derive(Clone, Debug)]
pub struct Release {
    /// The commit that was released.
    pub name: String,
}

impl Release {
    /// Every release that has fixtures.
    pub fn all() -> Result<Vec<Self>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(FIXTURES).with_context(|| format!("read {FIXTURES}"))? {
            let entry = entry?;
            if entry.path().is_dir() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names.sort();
        for known in [FIRST, PREVIOUS] {
            ensure!(names.iter().any(|name| name == known), "{FIXTURES} lacks {known}");
        }
        Ok(names.into_iter().map(|name| Self { name }).collect())
    }

    /// Unpacks the data directory of a standalone cluster.
    pub fn unpack_data(&self, into: &Path) -> Result<()> {
        self.unpack("standalone.tar.zst", "old", into)
    }

    /// Unpacks the contents of one top-level directory of an archive.
    pub fn unpack(&self, name: &str, directory: &str, into: &Path) -> Result<()> {
        let archive = File::open(self.file(name)).with_context(|| format!("open {name}"))?;
        let mut archive = zstd::Decoder::new(archive).with_context(|| format!("read {name}"))?;
        fs::create_dir_all(into)?;
        let mut tar = Command::new("tar")
            .args(["--extract", "--strip-components=1", "--directory"])
            .arg(into)
            .arg(directory)
            .stdin(Stdio::piped())
            .spawn()
            .context("run tar")?;
        let mut input = tar.stdin.take().context("input of tar")?;
        let copied = io::copy(&mut archive, &mut input);
        drop(input);
        let status = tar.wait()?;
        copied.context("unpack the data")?;
        ensure!(status.success(), "tar: {status}");
        Ok(())
    }

    /// The path of one of its files.
    pub fn file(&self, name: &str) -> PathBuf {
        Path::new(FIXTURES).join(&self.name).join(name)
    }

    /// One of its JSON files.
    pub fn json(&self, name: &str) -> Result<Value> {
        let file = self.file(name);
        let text = fs::read(&file).with_context(|| format!("read {}", file.display()))?;
        serde_json::from_slice(&text).with_context(|| format!("no JSON in {}", file.display()))
    }
}

/// The binary of the release with this commit. Reports an expected skip and returns `None` if this machine has none.
pub fn binary(commit: &str) -> Result<Option<PathBuf>> {
    if let Some(directory) = std::env::var_os(BINARIES_VARIABLE).filter(|value| !value.is_empty()) {
        let archive = Path::new(REPOSITORY).join(directory).join(commit).join("flotilla.zst");
        let binary = decompress(&archive, &build_folder()?.join("e2e-released").join(commit));
        let context = || format!("{BINARIES_VARIABLE} is set, but {} is unusable", archive.display());
        return binary.with_context(context).map(Some);
    }
    let built = build_folder()?.join("releases").join(commit).join("flotilla");
    if built.exists() {
        return Ok(Some(built));
    }
    let build = match commit {
        PREVIOUS => "run `make test-all`, which builds it".to_owned(),
        _ => format!("build that commit and copy its binary to {}", built.display()),
    };
    skip::expected(format!(
        "no binary of release {commit}: set {BINARIES_VARIABLE} to a directory with {commit}/flotilla.zst, or {build}"
    ));
    Ok(None)
}

/// Decompresses a binary into `cache` once. Its path holds a hash of the archive, so a replaced archive is decompressed again.
fn decompress(archive: &Path, cache: &Path) -> Result<PathBuf> {
    let compressed = fs::read(archive)?;
    let mut hasher = DefaultHasher::new();
    hasher.write(&compressed);
    let directory = cache.join(format!("{:016x}", hasher.finish()));
    let binary = directory.join("flotilla");
    if !binary.exists() {
        fs::create_dir_all(&directory)?;
        // Renamed into place, so that no other test runs a partial file.
        let mut partial = tempfile::NamedTempFile::new_in(&directory)?;
        io::copy(&mut zstd::Decoder::new(compressed.as_slice())?, &mut partial)?;
        fs::set_permissions(partial.path(), Permissions::from_mode(0o755))?;
        partial.into_temp_path().persist(&binary)?;
    }
    Ok(binary)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_binary_is_refreshed_when_its_archive_changes() {
        let directory = tempfile::tempdir().unwrap();
        let (archive, cache) = (directory.path().join("flotilla.zst"), directory.path().join("cache"));
        for content in ["one", "two", "one"] {
            let compressed = zstd::encode_all(content.as_bytes(), 1).unwrap();
            fs::write(&archive, compressed).unwrap();
            let binary = decompress(&archive, &cache).unwrap();
            assert_eq!(fs::read_to_string(binary).unwrap(), content);
        }
        fs::remove_file(&archive).unwrap();
        assert!(decompress(&archive, &cache).is_err());
    }
}
