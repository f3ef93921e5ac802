//! Lists restore points for the admin API and the command line. Only the manifests of one page are read.

use flotilla_api::http::{Backup, BackupGroup, BackupQuery, Items};
use futures_util::StreamExt;
use tracing::warn;

use super::{BackupError, BackupReader, Manifest, point_id};

/// The default and the maximum number of restore points in a page.
const PAGE_POINTS: u32 = 100;
const PAGE_POINTS_MAX: u32 = 1_000;

/// A valid [`BackupQuery`].
#[derive(Clone, Copy, Debug)]
pub struct PointPage {
    before_ms: i64,
    max: usize,
}

impl PointPage {
    pub fn new(query: &BackupQuery) -> Result<Self, String> {
        let max = query.max.unwrap_or(PAGE_POINTS);
        if !(1..=PAGE_POINTS_MAX).contains(&max) {
            return Err(format!("max: must be from 1 to {PAGE_POINTS_MAX}"));
        }
        let before_ms = match query.before.as_deref() {
            None => i64::MAX,
            Some(text) => point_id::to_time(text)
                .or_else(|| point_id::parse_rfc3339(text))
                .ok_or("before: must be the id of a restore point, or an RFC 3339 time such as 2026-12-29T16:40:00Z")?,
        };
        Ok(Self {
            before_ms,
            max: max as usize,
        })
    }

    /// Reads the page, newest first. Leaves out restore points whose manifest is damaged.
    pub async fn read(self, reader: &BackupReader) -> Result<Items<Manifest>, BackupError> {
        let mut ids = reader.point_ids().await?;
        ids.retain(|id| point_id::to_time(id) < Some(self.before_ms));
        ids.reverse();
        let Items { items, truncated, .. } = Items::at_most(self.max, ids);
        let mut manifests = reader.manifests(items);
        let mut page = Items::all(Vec::new());
        page.truncated = truncated;
        while let Some(manifest) = manifests.next().await {
            match manifest {
                Ok(manifest) => page.items.push(manifest),
                // It has expired since it was listed.
                Err(BackupError::Missing { .. }) => {}
                Err(error) if error.is_transient() => return Err(error),
                Err(error) => warn!(%error, "leaving out a restore point"),
            }
        }
        Ok(page)
    }
}

impl Manifest {
    /// Describes the restore point to users.
    pub fn summary(&self) -> Backup {
        let groups = self.groups.values().map(|group| BackupGroup {
            group: group.name.clone(),
            index: group.last.index,
        });
        Backup {
            id: self.id.clone(),
            time: point_id::rfc3339(self.time_ms),
            bytes: self.bytes(),
            feature_level: self.feature_level,
            groups: groups.collect(),
        }
    }
}
