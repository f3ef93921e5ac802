//! Fuzzes the objects of a backup that hold log entries, the file list of a checkpoint, or the metadata. The input is an
//! object without its magic number and checksum.

use std::path::{Component, Path};

use bytes::Bytes;
use flotilla_bucket::backup::{BackupReader, EntryId, EntryRun, FilePart, Manifest, MetadataRef, ObjectWriter};
use flotilla_bucket::storage::Bucket;
use futures_util::TryStreamExt;

use crate::released::Released;
use crate::support::block_on;

const RUN: &str = "run";
const NAME: &str = "run.0";

thread_local! {
    static BUCKET: Bucket = Bucket::in_memory();
}

/// Stores the input as the object `name`, with a valid checksum, and returns a reader of its bucket.
pub async fn store(name: &str, input: &[u8]) -> BackupReader {
    let mut object = [b"FLbk", input].concat();
    object.extend(crc32c::crc32c_append(crc32c::crc32c(name.as_bytes()), &object).to_be_bytes());
    let bucket = BUCKET.with(Bucket::clone);
    bucket.within("cluster").put(name, object.into()).await.unwrap();
    BackupReader::new(bucket, "cluster")
}

/// The inverse of [`store`].
pub fn input_of(object: &[u8]) -> Vec<u8> {
    object[4..object.len() - 4].to_vec()
}

/// Returns the body of the stored object. The reader needs its size, which a compressed one states in its zstd frame.
async fn body(reader: &BackupReader, input: &[u8]) -> Option<Bytes> {
    let bytes = match input.split_first()? {
        (2, content) => zstd::zstd_safe::get_frame_content_size(content.get(16..)?).ok()??,
        (_, body) => body.len() as u64,
    };
    let (object, hash) = (NAME.to_owned(), String::new());
    reader.part(&FilePart { object, bytes, hash }).await.ok()
}

async fn has_entries(reader: &BackupReader, body: &[u8]) -> bool {
    // A manifest names the first and the last entry. Take both from the body, so that the reader may accept it.
    let number = |at: usize| Some(u64::from_be_bytes(*body.get(at..)?.first_chunk()?));
    let (mut at, mut last) = (0, EntryId { term: 0, index: 0 });
    while let (Some(term), Some(index), Some(crc_and_length)) = (number(at), number(at + 8), number(at + 17)) {
        last = EntryId { term, index };
        at += 25 + crc_and_length as u32 as usize;
    }
    // The reader rejects a manifest with a larger index.
    let first = number(8).unwrap_or(0).min(1 << 62);
    let (name, objects, bytes) = (RUN.to_owned(), 1, 0);
    let runs = [EntryRun {
        name,
        objects,
        first,
        last,
        bytes,
    }];
    let objects = reader.entries(&runs, 0, 1).await.unwrap();
    let Ok(records) = objects.try_concat().await else {
        return false;
    };
    let mut again = ObjectWriter::default();
    again.put_entries(records);
    assert_eq!(input_of(&again.seal(NAME).concat())[1..], *body);
    true
}

async fn has_file_list(reader: &BackupReader) -> bool {
    let Ok(files) = reader.file_list(NAME).await else {
        return false;
    };
    for file in files {
        let components: Vec<Component> = Path::new(&file.name).components().collect();
        assert!(
            matches!(components[..], [Component::Normal(_)]),
            "{} leaves its directory",
            file.name
        );
    }
    true
}

async fn has_metadata(reader: &BackupReader) -> bool {
    let manifest = Manifest {
        id: String::new(),
        time_ms: 0,
        cluster_id: String::new(),
        cluster: String::new(),
        feature_level: None,
        metadata: MetadataRef {
            name: RUN.to_owned(),
            objects: 1,
            epoch: 0,
            bytes: 0,
        },
        groups: [].into(),
    };
    let Ok(metadata) = reader.metadata(&manifest).await else {
        return false;
    };
    let again = serde_json::to_vec(&metadata).unwrap();
    assert_eq!(serde_json::from_slice(&again).ok(), Some(metadata));
    true
}

pub fn run(input: &[u8]) -> bool {
    block_on(async {
        let reader = store(NAME, input).await;
        let body = body(&reader, input).await.unwrap_or_default();
        assert!(body.len() <= 64 << 20);
        has_entries(&reader, &body).await | has_file_list(&reader).await | has_metadata(&reader).await
    })
}

pub fn seeds(released: &Released) -> Vec<Vec<u8>> {
    let file_lists = released
        .files("/backup/state/")
        .filter(|(path, _)| Path::new(path).extension().is_none());
    let objects = file_lists
        .chain(released.files("/backup/entries/"))
        .chain(released.files("/backup/metadata/"));
    let mut seeds = Vec::new();
    for input in objects.map(|(_, object)| input_of(object)) {
        if let [1, body @ ..] = &input[..] {
            seeds.push(input_of(
                &ObjectWriter::of(body.to_vec().into()).seal_compressed(NAME).concat(),
            ));
        }
        seeds.push(input);
    }
    seeds
}
