//! Versions the *layout* of a data directory, stored in its `version` file, and migrates older layouts.
//!
//! Migrations run under the directory's lock, before anything else is opened. Binaries that predate a migration cannot
//! read its result. A migration may therefore only ship in a release that no longer supports any feature level of those
//! binaries (`flotilla_controller::features::OLDEST`); otherwise it would prevent rolling back an upgrade.

use std::fs;
use std::io;
use std::path::Path;

use flotilla_raft_store::format::Format;

use super::{VERSION_REMEDY, VolumeError, check_unused, write_durably};

/// The highest layout that this binary supports. Layout 3 is layout 2 under a number that the first release rejects:
/// that release is unaware of feature levels and must not open the directories of clusters that have moved past its
/// level.
pub const LAYOUT: Format = Format::new("data directory", 3);

/// The layout of new directories, and the target of migrations.
const CURRENT: u32 = 2;

/// The text before the layout number.
const PREFIX: &str = "flotilla volume ";

/// Migrates a directory from one layout to the next. After a crash it is rerun from the start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Migration {
    /// The layout that it applies to.
    pub from: u32,
    /// Performs the migration.
    pub run: fn(&Path) -> io::Result<()>,
}

/// All migrations. The first release already used the current layout.
pub(super) const MIGRATIONS: &[Migration] = &[];

/// Migrates `directory` to the current layout, or initializes a new directory with it.
pub(super) fn migrate(directory: &Path, steps: &[Migration]) -> Result<(), VolumeError> {
    let path = directory.join("version");
    let write =
        |layout: u32| write_durably(&path, format!("{PREFIX}{layout}\n").as_bytes()).map_err(VolumeError::io_at(&path));
    let mut layout = match fs::read(&path) {
        Ok(bytes) => {
            let found = String::from_utf8_lossy(&bytes).into_owned();
            match parse_layout(&found) {
                Some(layout) => layout,
                // The label shows that this is a volume, and not the directory of another program.
                None if directory.join("volume.json").exists() => {
                    let reason = format!("file is damaged; {VERSION_REMEDY}");
                    return Err(VolumeError::Unreadable { path, reason });
                }
                None => return Err(VolumeError::Version { path, found }),
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            check_unused(directory, &path, VERSION_REMEDY)?;
            return write(CURRENT);
        }
        Err(reason) => return Err(VolumeError::Io { path, reason }),
    };
    if let Err(newer) = LAYOUT.check(layout) {
        return Err(VolumeError::Newer { path, newer });
    }
    while layout < CURRENT {
        let Some(step) = steps.iter().find(|step| step.from == layout) else {
            let found = format!("{PREFIX}{layout}");
            return Err(VolumeError::Version { path, found });
        };
        tracing::info!(folder = %directory.display(), layout, "migrating data directory layout");
        (step.run)(directory).map_err(VolumeError::io_at(directory))?;
        layout += 1;
        write(layout)?;
    }
    Ok(())
}

fn parse_layout(text: &str) -> Option<u32> {
    text.strip_prefix(PREFIX)?.strip_suffix('\n')?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    fn directory(version: &str) -> (tempfile::TempDir, PathBuf) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("version");
        fs::write(&path, version).unwrap();
        (directory, path)
    }

    #[test]
    fn older_layout_is_migrated_once() {
        let steps = [Migration {
            from: 1,
            run: |folder| fs::rename(folder.join("old"), folder.join("new")),
        }];
        let (folder, version) = directory("flotilla volume 1\n");
        let outcome = migrate(folder.path(), &steps);
        assert!(matches!(outcome, Err(VolumeError::Io { .. })), "{outcome:?}");
        assert_eq!(fs::read_to_string(&version).unwrap(), "flotilla volume 1\n");
        fs::write(folder.path().join("old"), "x").unwrap();
        for _ in 0..2 {
            migrate(folder.path(), &steps).unwrap();
            assert_eq!(fs::read_to_string(&version).unwrap(), "flotilla volume 2\n");
            assert_eq!(fs::read_to_string(folder.path().join("new")).unwrap(), "x");
        }
    }

    #[test]
    fn unsupported_layout_versions_are_rejected() {
        for text in [
            "flotilla volume 1\n",
            "flotilla volume 0\n",
            "flotilla volume 2",
            "something else",
        ] {
            let (folder, version) = directory(text);
            let outcome = migrate(folder.path(), MIGRATIONS);
            assert!(
                matches!(outcome, Err(VolumeError::Version { .. })),
                "{text}: {outcome:?}"
            );
            assert_eq!(fs::read_to_string(version).unwrap(), text);
        }
        let (closed, version) = directory("flotilla volume 3\n");
        migrate(closed.path(), MIGRATIONS).unwrap();
        assert_eq!(fs::read_to_string(version).unwrap(), "flotilla volume 3\n");
        let (folder, version) = directory("flotilla volume 4\n");
        let outcome = migrate(folder.path(), MIGRATIONS);
        assert!(matches!(outcome, Err(VolumeError::Newer { .. })), "{outcome:?}");
        assert_eq!(fs::read_to_string(version).unwrap(), "flotilla volume 4\n");
    }
}
