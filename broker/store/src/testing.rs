//! Lets tests inspect and damage a store and its files.

use std::fs;
use std::path::{Path, PathBuf};

use crate::kv::Kv;

/// Returns the records with keys in `from..to`, in the order of a cursor.
pub fn records_in(kv: &Kv, from: &[u8], to: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut cursor = kv.cursor(from.to_vec(), to.to_vec());
    let mut found = Vec::new();
    cursor.seek_to_first().unwrap();
    while let Some((key, value)) = cursor.item() {
        found.push((key.to_vec(), value.to_vec()));
        cursor.step().unwrap();
    }
    found
}

/// Returns the files of a directory whose names contain `part`, sorted by name.
pub fn files_named(directory: &Path, part: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(Result::unwrap);
    let named = entries.filter(|entry| entry.file_name().to_string_lossy().contains(part));
    let mut paths: Vec<_> = named.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// Returns the table files of the store in a directory, oldest first.
pub fn tables(directory: &Path) -> Vec<PathBuf> {
    files_named(directory, ".sst")
}

/// Flips one bit of the byte at this offset of a file.
pub fn flip_bit(path: &Path, offset: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[offset] ^= 1;
    fs::write(path, bytes).unwrap();
}
