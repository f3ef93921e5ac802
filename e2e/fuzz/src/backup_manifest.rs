//! Fuzzes the manifest of a restore point, and what a listing and a restore compute from it. The input is an object without
//! its magic number and checksum.

use flotilla_bucket::backup::{Manifest, manifest_name};
use flotilla_virtual_disk::Random;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use crate::backup_object::{input_of, store};
use crate::released::Released;
use crate::support::block_on;

/// Replaces about one number in eight by one at the limit of its type or of the reader. Mutations of text hardly ever do.
fn insert_extremes(value: &mut Value, random: &mut Random) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| insert_extremes(item, random)),
        Value::Object(fields) => fields.values_mut().for_each(|field| insert_extremes(field, random)),
        Value::Number(_) if random.below(8) == 0 => {
            let extremes = json!([u64::MAX, i64::MAX, i64::MIN, 1_u64 << 62, u32::MAX, 4_096, 0]);
            *value = extremes[random.below(7) as usize].clone();
        }
        _ => {}
    }
}

async fn read(input: &[u8]) -> Option<Manifest> {
    let reader = store(&manifest_name("point"), input).await;
    let manifest = reader.manifest("point").await.ok()?;
    assert_eq!(serde_json::from_value::<Manifest>(json!(manifest)).unwrap(), manifest);
    assert!(manifest.summary().bytes >= manifest.metadata.bytes);
    assert_eq!(
        manifest.metadata.object_names().len(),
        manifest.metadata.objects as usize
    );
    for group in manifest.groups.values() {
        // Plans the download. The bucket holds none of the objects.
        let entries = reader.entries(&group.runs, group.checkpoint.freed + 1, 1).await;
        assert!(entries.is_ok(), "only an unreachable bucket fails the plan");
    }
    Some(manifest)
}

pub fn run(input: &[u8]) -> bool {
    block_on(async {
        let Some(manifest) = read(input).await else {
            return false;
        };
        let mut extreme = json!(manifest);
        insert_extremes(&mut extreme, &mut Random::new(xxh3_64(input)));
        read(&[&[1], extreme.to_string().as_bytes()].concat()).await;
        true
    })
}

pub fn seeds(released: &Released) -> Vec<Vec<u8>> {
    released
        .files("/backup/points/")
        .map(|(_, object)| input_of(object))
        .collect()
}
