//! Stores a replica's position with its files, so that it resyncs partially after a restart.
//!
//! A snapshot carries the position in Redis's AUX fields. For the append-only file, a clean shutdown writes the file
//! `replica-position` into its directory, and the next start removes it:
//!
//! ```text
//!   pinion-replica-position 1
//!   <replication ID> <offset> <selected database>
//!   <length> <name>                                  for each part of the append-only file
//! ```
//!
//! Invariant: a position is used only with exactly the data it was stored with. Anything else, an unknown version
//! included, counts as no position and costs a full sync.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;

use cache::{DATABASE_COUNT, StreamPosition};
use reactor::AofFiles;

const FILE_NAME: &str = "replica-position";
const HEADER: &str = "pinion-replica-position 1";
/// The AUX fields of a snapshot: replication ID, offset, selected database.
const AUX_FIELDS: [&str; 3] = ["repl-id", "repl-offset", "repl-stream-db"];
/// The length of a replication ID.
const ID_BYTES: usize = 40;

/// The AUX fields that store a position in a snapshot; none without a position.
pub(crate) fn position_aux_fields(position: Option<(StreamPosition, u64)>) -> Vec<(&'static str, String)> {
    let Some(((id, offset), database)) = position else { return Vec::new() };
    AUX_FIELDS.into_iter().zip([id, offset.to_string(), database.to_string()]).collect()
}

/// Reads the position from a snapshot's AUX fields. `note` returns the value of a field by name.
pub(crate) fn snapshot_position(note: impl Fn(&str) -> Option<Vec<u8>>) -> Option<(StreamPosition, u64)> {
    let [id, offset, database] = AUX_FIELDS.map(|name| String::from_utf8(note(name)?).ok());
    parse([&id?, &offset?, &database?])
}

/// Stores the position that the complete and synced append-only file matches.
///
/// # Errors
/// An I/O error.
pub(crate) fn save_aof_position(files: &AofFiles, ((id, offset), database): (StreamPosition, u64)) -> io::Result<()> {
    let Some(path) = path_beside(files) else { return Ok(()) };
    let text = format!("{HEADER}\n{id} {offset} {database}\n{}", fingerprint(files)?);
    let mut file = File::create(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// Reads and removes the stored position; `None` if there is none, or the append-only file has changed since.
pub fn take_aof_position(files: &AofFiles) -> Option<(StreamPosition, u64)> {
    let path = path_beside(files)?;
    let text = fs::read_to_string(&path).ok()?;
    fs::remove_file(&path).ok()?;
    let (line, parts) = text.strip_prefix(HEADER)?.strip_prefix('\n')?.split_once('\n')?;
    let position = parse(line.split(' ').collect::<Vec<_>>().try_into().ok()?);
    position.filter(|_| fingerprint(files).is_ok_and(|expected| expected == parts))
}

/// True if `take_aof_position` may find a position.
pub fn has_aof_position(files: &AofFiles) -> bool {
    path_beside(files).is_some_and(|path| path.exists())
}

fn parse([id, offset, database]: [&str; 3]) -> Option<(StreamPosition, u64)> {
    let is_id = id.len() == ID_BYTES && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let offset = u64::try_from(offset.parse::<i64>().ok()?).ok()?;
    let database = database.parse().ok().filter(|number| *number < DATABASE_COUNT as u64)?;
    is_id.then(|| ((id.to_owned(), offset), database))
}

fn path_beside(files: &AofFiles) -> Option<PathBuf> {
    Some(files.changes.last()?.with_file_name(FILE_NAME))
}

/// Lists the length and name of each AOF file, one per line. Any change alters this list, because files only grow and a
/// rewrite gives them new names.
fn fingerprint(files: &AofFiles) -> io::Result<String> {
    let line = |path: &PathBuf| {
        Ok(format!("{} {}\n", fs::metadata(path)?.len(), path.file_name().unwrap_or_default().to_string_lossy()))
    };
    files.base.iter().chain(&files.changes).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position() -> (StreamPosition, u64) {
        (("a".repeat(ID_BYTES), 4711), 3)
    }

    #[test]
    fn a_snapshot_has_a_position_only_if_all_three_fields_are_valid() {
        let read = |notes: &[(&str, String)]| {
            snapshot_position(|name| notes.iter().find(|note| note.0 == name).map(|note| note.1.clone().into_bytes()))
        };
        let notes = position_aux_fields(Some(position()));
        assert_eq!(read(&notes), Some(position()));
        assert_eq!(read(&notes[1..]), None);
        for (index, text) in [(0, "short"), (1, "-1"), (2, "100000")] {
            let mut notes = notes.clone();
            notes[index].1 = text.to_owned();
            assert_eq!(read(&notes), None, "{text}");
        }
    }

    #[test]
    fn a_position_is_used_once_and_only_with_an_unchanged_append_only_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("appendonly.aof.1.incr.aof");
        let files = AofFiles { base: None, changes: vec![path.clone()] };
        fs::write(&path, "one").unwrap();
        save_aof_position(&files, position()).unwrap();
        assert_eq!([take_aof_position(&files), take_aof_position(&files)], [Some(position()), None]);
        save_aof_position(&files, position()).unwrap();
        fs::write(&path, "one more").unwrap();
        assert_eq!(take_aof_position(&files), None);
    }
}
