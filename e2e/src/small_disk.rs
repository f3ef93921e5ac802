//! An in-memory disk of a fixed size, for tests of full and read-only disks. Requires root.
//!
//! It is unmounted on drop. Create it before the cluster that uses it, so that the processes exit first.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;

use crate::cluster::Cluster;
use crate::packages::run;

pub struct SmallDisk {
    directory: TempDir,
}

impl SmallDisk {
    /// Mounts a disk of `bytes` bytes. The error explains why this machine cannot do that.
    pub fn mount(bytes: u64) -> Result<Self> {
        ensure!(rustix::process::geteuid().is_root(), "only root may mount a disk");
        let directory = tempfile::Builder::new().prefix("flotilla-e2e-disk-").tempdir()?;
        let options = format!("size={bytes},mode=755");
        let kind = ["-t", "tmpfs", "-o", &options, "flotilla-e2e"];
        run(Command::new("mount").args(kind).arg(directory.path()))?;
        Ok(Self { directory })
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Makes the disk read-only.
    pub fn make_read_only(&self) -> Result<()> {
        run(Command::new("mount").args(["-o", "remount,ro"]).arg(self.path()))
    }

    /// Limits the number of files and directories.
    pub fn limit_inodes(&self, inodes: u64) -> Result<()> {
        let options = format!("remount,nr_inodes={inodes}");
        run(Command::new("mount").args(["-o", &options]).arg(self.path()))
    }

    /// Returns the free space in bytes.
    pub fn free_bytes(&self) -> Result<u64> {
        let space = rustix::fs::statvfs(self.path())?;
        Ok(space.f_bavail * space.f_frsize)
    }

    /// Moves a node's data to this disk. The node must be stopped.
    pub fn take_over(&self, cluster: &Cluster, node: usize) -> Result<()> {
        let node = &cluster.nodes()[node];
        ensure!(!node.is_running(), "{} runs", node.name);
        run(Command::new("cp").arg("-a").arg(node.data().join(".")).arg(self.path()))?;
        fs::remove_dir_all(node.data())?;
        symlink(self.path(), node.data()).context("put the disk in place of the data")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A busy mount is detached lazily.
        if run(Command::new("umount").arg(self.path())).is_err() {
            let _ = run(Command::new("umount").arg("-l").arg(self.path()));
        }
    }
}
