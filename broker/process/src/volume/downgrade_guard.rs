//! Prevents the first release from opening a data directory once the cluster has moved past its feature level.
//!
//! That release is unaware of feature levels: it would skip commands in the logs and diverge from the other replicas.
//! The layout is unchanged but gets a new number, which that release rejects before it opens anything.

use std::fs;
use std::io;
use std::path::Path;

use parking_lot::Mutex;

use super::write_durably;

/// The layout number that the first release rejects.
const CLOSED: &str = "flotilla volume 3\n";
/// Serializes the tasks that notice the new feature level at the same time and would write the same file.
static CLOSING: Mutex<()> = Mutex::new(());

/// Durably marks the directory so that the first release rejects it. Newer releases accept both layout numbers.
pub fn block_first_release(directory: &Path) -> io::Result<()> {
    let _alone = CLOSING.lock();
    let path = directory.join("version");
    if fs::read(&path)? == CLOSED.as_bytes() {
        return Ok(());
    }
    write_durably(&path, CLOSED.as_bytes())
}
