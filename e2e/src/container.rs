//! Runs processes from the container image as a container runtime would: as the image's unprivileged user, on a
//! read-only root file system, with a volume, a configuration and name server addresses mounted.
//!
//! Uses the unpacked image of `make image-tar`. Requires root, which is dropped before the binary starts.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::packages::run;
use crate::process::program;
use crate::progress;

/// The user and group of the image.
const USER: u32 = 10001;
/// Its program.
const PROGRAM: &str = "/usr/local/bin/flotilla";
/// Makes the image.
const ARCHIVER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../charts/image/archive.py");
/// Unpacks it.
const UNPACK: &str = "import json, sys, tarfile\n\
    image = tarfile.open(sys.argv[1])\n\
    for layer in json.load(image.extractfile('manifest.json'))[0]['Layers']:\n\
    \x20   tarfile.open(fileobj=image.extractfile(layer)).extractall(sys.argv[2])\n";
/// What a runtime does before it starts the program. The caller's file systems must not be shared.
const ENTER: &str = "root=$1 volume=$2 configuration=$3; shift 3\n\
    mount --bind \"$root\" \"$root\"\n\
    mount --rbind /proc \"$root/proc\"\n\
    mount --bind \"$volume\" \"$root/var/lib/flotilla\"\n\
    mount --bind \"$configuration\" \"$root/etc/flotilla\"\n\
    mount --bind /etc/resolv.conf \"$root/etc/resolv.conf\"\n\
    mount -o remount,bind,ro \"$root\"\n\
    exec chroot --userspec=10001:10001 \"$root\" \"$@\"\n";

/// An unpacked image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    root: PathBuf,
}

/// The environment in which one process runs from an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Container {
    image: Image,
    volume: PathBuf,
    configuration: PathBuf,
}

impl Image {
    /// Builds the image of the `flotilla` binary, and unpacks it into `directory`.
    pub fn unpack(directory: &Path) -> Result<Self> {
        progress::line("making the container image");
        let (archive, root) = (directory.join("image.tar"), directory.join("image"));
        fs::create_dir(&root)?;
        let mut make = Command::new("python3");
        make.args([ARCHIVER, "flotilla", "--name", "flotilla:test", "--program"]);
        run(make.arg(program()?).arg("--out").arg(&archive))?;
        run(Command::new("python3").args(["-c", UNPACK]).arg(&archive).arg(&root))?;
        fs::remove_file(archive)?;
        // Where a runtime puts things; it makes these places itself.
        fs::create_dir(root.join("proc"))?;
        fs::create_dir(root.join("etc/flotilla"))?;
        fs::write(root.join("etc/resolv.conf"), "")?;
        Ok(Self { root })
    }

    /// Creates a container with a volume owned by its user, and the `configuration` directory mounted at
    /// `/etc/flotilla`.
    pub fn container(&self, volume: &Path, configuration: &Path) -> Result<Container> {
        fs::create_dir_all(volume)?;
        chown(volume, Some(USER), Some(USER)).context("give the volume to the user of the image")?;
        fs::set_permissions(configuration, fs::Permissions::from_mode(0o755))?;
        Ok(Container {
            image: self.clone(),
            volume: volume.to_owned(),
            configuration: configuration.to_owned(),
        })
    }
}

impl Container {
    /// Makes `command` start the image's binary in its own mount namespace.
    pub fn enter(&self, command: &mut Command) {
        command.args(["sh", "-ec", ENTER, "sh"]);
        command.args([&self.image.root, &self.volume, &self.configuration]);
        command.arg(PROGRAM);
    }
}
