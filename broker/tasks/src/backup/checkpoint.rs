//! Uploads a checkpoint of a replica's state. Parts that the previous checkpoint has too are not uploaded again, which
//! covers every table that RocksDB has not compacted since.

use std::collections::HashMap;

use flotilla_bucket::backup::{
    BackupReader, CheckpointFile, CheckpointRef, FilePart, OBJECT_TARGET_BYTES, ObjectWriter, numbered_name,
};
use flotilla_process::fail_point;
use flotilla_raft_store::blocking;
use flotilla_replica::Replica;

use super::protocol::CheckpointRequest;
use super::uploader::{READ_BYTES, Uploader};

pub async fn upload(
    replica: &Replica,
    reader: &BackupReader,
    mut uploader: Uploader,
    request: CheckpointRequest,
) -> anyhow::Result<CheckpointRef> {
    // Objects by the hash of their content.
    let mut stored: HashMap<String, String> = HashMap::new();
    if let Some(previous) = &request.previous {
        // Without the list, everything is uploaded.
        for file in reader.checkpoint_files(previous).await.unwrap_or_default() {
            stored.extend(file.parts.into_iter().map(|part| (part.hash, part.object)));
        }
    }
    replica.group.read_index().await?;
    // Read first: the checkpoint may have freed more, but not less.
    let freed = replica.state.freed();
    let copy = replica.group.copy_state(rand::random::<u64>()).await?;
    let (mut files, mut objects) = (Vec::new(), 0);
    for (name, size) in &copy.files {
        let mut parts = Vec::new();
        for start in (0..*size).step_by(OBJECT_TARGET_BYTES) {
            let end = (start + OBJECT_TARGET_BYTES as u64).min(*size);
            let permit = uploader.reserve().await?;
            let mut content = ObjectWriter::default();
            for offset in (start..end).step_by(READ_BYTES) {
                let length = READ_BYTES.min((end - offset) as usize);
                let read = copy.read(name, offset, length).await?;
                content.put_bytes(read);
            }
            let hash = blocking::in_place(|| content.body_hash());
            let object = stored.entry(hash.clone()).or_insert_with(|| {
                let object = numbered_name(&request.name, objects);
                objects += 1;
                uploader.start(object.clone(), content, permit);
                object
            });
            parts.push(FilePart {
                object: object.clone(),
                bytes: end - start,
                hash,
            });
        }
        files.push(CheckpointFile {
            name: name.clone(),
            parts,
        });
    }
    fail_point::reached(fail_point::CHECKPOINT_READ);
    let permit = uploader.reserve().await?;
    uploader.start(request.name.clone(), ObjectWriter::json(&files), permit);
    uploader.finish().await?;
    Ok(CheckpointRef {
        name: request.name,
        applied: copy.applied.into(),
        freed,
        bytes: copy.files.iter().map(|(_, size)| *size).sum(),
        time_ms: request.time_ms,
    })
}
