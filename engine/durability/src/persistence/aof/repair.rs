//! Truncates an AOF file to its last complete command or transaction.
//!
//! Invariants
//! - The removed bytes, or the whole original, are on disk next to the file before it changes.
//! - A base is never changed in place: it may be a hard link to the user's snapshot.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use l2::DataKey;

use super::encrypted::{RecordReader, RecordWriter};
use crate::persistence::keep::{self, FILE_MODE};

/// The size of the copy buffer.
const COPY_BYTES: usize = 64 * 1024;

/// Truncates a plain incremental file in place, since it is open for appending. First saves a copy and returns its
/// path: of the removed bytes if the file merely ends mid-command (`is_torn`), and otherwise of the whole file.
///
/// # Errors
/// An I/O error.
pub fn truncate(path: &Path, length: u64, is_torn: bool) -> io::Result<PathBuf> {
    let kept = if is_torn { keep::copy(path, length, "removed")? } else { keep::copy(path, 0, "damaged")? };
    let file = File::options().write(true).open(path)?;
    file.set_len(length)?;
    file.sync_all().map(|()| kept)
}

/// Replaces a file with the first `length` bytes of its plaintext, encrypted with a new salt if `key` is given.
/// Preserves the original and returns its path.
///
/// # Errors
/// An I/O error.
pub fn replace(path: &Path, length: u64, key: Option<&DataKey>) -> io::Result<PathBuf> {
    let temporary = path.with_file_name(format!("temp-{}", path.file_name().unwrap_or_default().display()));
    let replaced = write_prefix(path, &temporary, length, key).and_then(|()| {
        let kept = keep::link(path, "damaged")?;
        fs::rename(&temporary, path)?;
        keep::sync_parent(path).map(|()| kept)
    });
    replaced.inspect_err(|_| _ = fs::remove_file(&temporary))
}

fn write_prefix(from: &Path, to: &Path, length: u64, key: Option<&DataKey>) -> io::Result<()> {
    let source = File::open(from)?;
    let mut file = File::options().write(true).create(true).truncate(true).mode(FILE_MODE).open(to)?;
    let Some(key) = key else { return io::copy(&mut source.take(length), &mut file).and_then(|_| file.sync_all()) };
    let mut reader = RecordReader::open(source, std::slice::from_ref(key))?.take(length);
    let (mut writer, mut plain, mut records) = (RecordWriter::new(key), vec![0; COPY_BYTES], Vec::new());
    while let count @ 1.. = reader.read(&mut plain)? {
        records.clear();
        writer.add(&plain[..count], &mut records);
        file.write_all(&records)?;
    }
    file.sync_all()
}
