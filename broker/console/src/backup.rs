//! Renders the page that shows the bucket, the restore points, and the latest restore and recovery.

use std::sync::Arc;

use flotilla_api::http::{
    Backup, BackupQuery, Items, Recovery, RecoveryState, Restore, RestoreState, Storage, StorageState,
};
use flotilla_cluster_view::Broker;
use flotilla_http::response::ReadResult;
use flotilla_http::{backups, recovery, restore, storage};
use maud::{Html, html};

use super::actions::{self, FinishRestore, TakeBackup};
use super::humanize::{count, size, timestamp};
use super::layout::{Page, PageResult, problem_body};
use super::links;
use super::list::table;
use super::text::text;

/// Number of restore points shown. Each costs a request to the bucket.
const POINTS_MAX: u32 = 20;

pub async fn show(broker: Arc<Broker>, (): ()) -> PageResult {
    let restore = restore::status(&broker);
    let recovery = broker.metadata.read(recovery::latest);
    let storage = storage::storage(&broker).await.ok().map(|read| read.value);
    let newest = BackupQuery {
        before: None,
        max: Some(POINTS_MAX),
    };
    let points = match &storage {
        Some(storage) if storage.state != StorageState::Unreachable => Some(backups::list(&broker, newest).await),
        _ => None,
    };
    let body = html! {
        @if let Some(restore) = &restore { (restore_state(restore)) }
        @match &storage {
            Some(storage) => { (storage_state(storage)) }
            None => {
                p.health.open { "This cluster is not backed up." }
                p { "Set " code { "storage.url" } " on all processes and " code { "backup.enabled" } " on the controllers." }
            }
        }
        @match &points {
            Some(Ok(points)) => { (point_table(&points.value)) }
            Some(Err(problem)) => { (problem_body(problem)) }
            None => {}
        }
        (recovery_state(&recovery))
    };
    Ok(ReadResult::fresh(Page {
        // Every refresh lists the bucket, which providers charge for.
        is_live: recovery.state == RecoveryState::Running,
        ..Page::live(links::BACKUP, "Backup and recovery", body)
    }))
}

fn storage_state(storage: &Storage) -> Html {
    html! {
        @match &storage.error {
            None => { p.health.well { "The bucket is reachable." } }
            Some(error) => { p.health.weak { "No restore points are taken: " (text(error)) } }
        }
        dl {
            div { dt { "Bucket" } dd { (text(&storage.url)) } }
            div { dt { "Cluster id" } dd { (text(&storage.cluster_id)) } }
            div { dt { "In the bucket" } dd { (size(storage.backup_bytes + storage.tiered_bytes)) } }
            div { dt { "Tiered messages" } dd { (size(storage.tiered_bytes)) } }
            div { dt { "Not uploaded yet" } dd { (size(storage.pending_bytes)) } }
        }
    }
}

fn point_table(points: &Items<Backup>) -> Html {
    html! {
        h2 { "Restore points" }
        p { (actions::link::<TakeBackup>("Take a restore point", &[])) }
        @if points.items.is_empty() {
            p { "There are none yet. They are taken if the controllers have " code { "backup.enabled" } "." }
        } @else {
            (table("Restore points", &["Id", "Time", "#Size", "#Raft groups"], &html! {
                @for point in &points.items {
                    tr {
                        th scope="row" { (text(&point.id)) }
                        td { (text(&point.time)) }
                        td.number { (size(point.bytes)) }
                        td.number { (point.groups.len()) }
                    }
                }
            }))
        }
        @if points.truncated { p { "For older ones, run " code { "flotilla backup list" } "." } }
    }
}

fn restore_state(restore: &Restore) -> Html {
    let source = html! { "restore point " (text(&restore.point)) " of cluster " (text(&restore.cluster_id)) };
    html! {
        @match restore.state {
            RestoreState::Downloading => {
                p.health.open { "Restoring " (source) ": " (size(restore.bytes_done)) " of " (size(restore.bytes)) "." }
            }
            RestoreState::Restored => {
                p.health.weak { "Restored from " (source) ". No message expires until the restore is finished." }
                p { (actions::link::<FinishRestore>("Finish the restore", &[])) }
            }
            RestoreState::Finished => { p { "This cluster was restored from " (source) "." } }
        }
        @if let Some(error) = &restore.error { p.health.broken { (text(error)) } }
    }
}

fn recovery_state(recovery: &Recovery) -> Html {
    html! {
        h2 { "Recovery from a lost quorum" }
        p { "If most replicas of a Raft group are lost, " code { "flotilla cluster recover" } " shows what the rest can save." }
        @if !recovery.groups.is_empty() {
            (table("Latest recovery", &["Raft group", "State", "Continues from", "Last stored message", "#Queues"], &html! {
                @for group in &recovery.groups {
                    tr {
                        th scope="row" { (links::raft_group(&group.group)) }
                        td { @if group.done { "recovered" } @else { "recovering" } }
                        td { (text(group.survivor.as_deref().unwrap_or("–"))) }
                        td { @if let Some(time) = group.last_store_time { (timestamp(time)) } @else { "–" } }
                        td.number { (count(group.queues as u64)) }
                    }
                }
            }))
        }
    }
}
