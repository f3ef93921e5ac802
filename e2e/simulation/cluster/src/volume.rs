//! The disk of a simulated process: a directory of the host, or a file system of a fixed size that other programs share.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use flotilla_group_simulator::random::Random;
use flotilla_virtual_os::mounts;

use crate::power::copy_left;

const DATA: &str = "data";
/// The file that stands for the data of other programs.
const FOREIGN: &str = "foreign";

pub struct Volume {
    root: PathBuf,
    /// `None` if it never fills.
    bytes: Option<u64>,
}

impl Volume {
    /// Creates an empty volume at `root`.
    pub fn create(root: PathBuf, bytes: Option<u64>) -> io::Result<Self> {
        fs::create_dir_all(&root)?;
        if let Some(bytes) = bytes {
            mounts::mount(&root, bytes)?;
        }
        fs::create_dir(root.join(DATA))?;
        Ok(Self { root, bytes })
    }

    /// Returns the process's data directory.
    pub fn data(&self) -> PathBuf {
        self.root.join(DATA)
    }

    /// Returns a volume at `root` with what a kill or a power loss leaves of this one.
    pub fn left(&self, root: PathBuf, power_loss: Option<&Random>) -> io::Result<Self> {
        // A power loss can bring back deleted files, for which a full disk has no room.
        let mut left = Self::create(root, self.bytes.map(|bytes| 4 * bytes))?;
        copy_left(&self.data(), &left.data(), power_loss)?;
        if let Some(bytes) = self.bytes {
            mounts::resize(&left.root, bytes.max(used_bytes(&left.root)?))?;
            left.bytes = self.bytes;
            left.set_foreign_bytes(self.foreign_bytes())?;
        }
        Ok(left)
    }

    /// Deletes its files. Threads of the state may still write there: then some stay until the simulation ends.
    pub fn discard(self) {
        let _ = fs::remove_dir_all(&self.root);
    }

    /// Empties the data directory.
    pub fn erase(&self) -> io::Result<()> {
        fs::remove_dir_all(self.data())?;
        fs::create_dir(self.data())
    }

    /// Doubles the size of a volume that has a fixed one.
    pub fn enlarge(&mut self) -> io::Result<()> {
        let bytes = 2 * self.size()?;
        self.bytes = Some(bytes);
        mounts::resize(&self.root, bytes)
    }

    /// Returns how much of a volume with a fixed size is used.
    pub fn used_percent(&self) -> io::Result<u64> {
        Ok(100 * used_bytes(&self.root)? / self.size()?)
    }

    /// Lets other programs write or delete, so that this much of the volume is used if they can achieve that.
    pub fn fill_to(&self, percent: u64) -> io::Result<()> {
        let own = used_bytes(&self.root)? - self.foreign_bytes();
        self.set_foreign_bytes((self.size()? * percent / 100).saturating_sub(own))
    }

    fn size(&self) -> io::Result<u64> {
        self.bytes
            .ok_or_else(|| io::Error::other("the volume has no fixed size"))
    }

    fn foreign_bytes(&self) -> u64 {
        fs::metadata(self.root.join(FOREIGN)).map_or(0, |file| file.len())
    }

    fn set_foreign_bytes(&self, bytes: u64) -> io::Result<()> {
        let file = File::create(self.root.join(FOREIGN))?;
        let space = rustix::fs::statvfs(&self.root)?;
        mounts::occupy(&file, (bytes / space.f_frsize).min(space.f_bavail) * space.f_frsize)
    }
}

fn used_bytes(root: &Path) -> io::Result<u64> {
    let space = rustix::fs::statvfs(root)?;
    Ok((space.f_blocks - space.f_bavail) * space.f_frsize)
}
