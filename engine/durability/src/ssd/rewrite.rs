//! Replaces a directory's data files with identical copies that have copy-on-write disabled.
//!
//! ```text
//! shard-000.l2 --copy--> shard-000.new --complete and synced--> renamed over the old file
//! ```
//!
//! Invariants
//! - The directory is locked, so no server uses it.
//! - After an interruption at any moment, each name has one complete file: the old or the new one.
//! - A file whose contents the next start would discard does not become reusable through a rewrite.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, fchown};
use std::path::Path;

use l2::raw::Blocks;
use l2::{BLOCK_BYTES, PIECE_BYTES, Superblock};
use reactor::{Clock, HostClock};
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use super::directories::{self, UNFINISHED};
use super::files;
use super::recovery::{StartState, boot_id, start_state_of, superblock_of};
use crate::persistence::data_files::check_directory;
use crate::persistence::keep::sync_parent;

/// Rewrites all data files of a directory in turn and returns their number. `on_progress` gets each file's copied and
/// total bytes.
///
/// # Errors
/// The directory cannot be locked, or a file cannot be copied. Files that were not rewritten are unchanged.
pub fn rewrite(dir: &Path, mut on_progress: impl FnMut(&Path, u64, u64)) -> Result<usize, String> {
    check_directory("DIRECTORY", dir)?;
    let mut paths: Vec<_> = directories::shard_files(dir)?.into_iter().map(|(_, path)| path).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "l2"));
    if paths.is_empty() {
        return Err(format!(
            "{} has no files of an SSD tier; choose a directory of the server's --l2-path",
            dir.display()
        ));
    }
    let _lock = files::lock(dir)?;
    let mut count = 0;
    for path in paths {
        // A file that the next start would discard needs no copy.
        let Some(superblock) = superblock_of(&path)?.filter(|superblock| is_reusable(&path, superblock)) else {
            continue;
        };
        let new = path.with_extension(UNFINISHED);
        let renewed = replace_with_copy(&path, &new, superblock, |done, all| on_progress(&path, done, all));
        if let Err(error) = renewed {
            let _ = fs::remove_file(&new);
            return Err(format!("cannot rewrite {}: {error}; the old file is unchanged", path.display()));
        }
        count += 1;
    }
    Ok(count)
}

/// True if the next start may reuse a file's contents.
fn is_reusable(path: &Path, superblock: &Superblock) -> bool {
    let now_ms = HostClock::default().now().unix_ms;
    let file = fs::metadata(path).map(|file| (file.ino(), file.ctime().cast_unsigned() * 1000));
    file.is_ok_and(|file| !matches!(start_state_of(superblock, &boot_id(), file, now_ms), StartState::Empty(_)))
}

/// Replaces the file that has this superblock with a copy.
fn replace_with_copy(
    path: &Path,
    new: &Path,
    mut superblock: Superblock,
    on_progress: impl FnMut(u64, u64),
) -> io::Result<()> {
    let old = files::open_direct(path, false).map_err(io::Error::other)?;
    let (metadata, bytes) = (old.metadata()?, superblock.geometry.file_bytes());
    let file = files::open_direct(new, true).map_err(io::Error::other)?;
    files::make(&file, bytes).map_err(|error| {
        io::Error::other(format!("{} needs {} MiB: {error}; free some space", new.display(), bytes >> 20))
    })?;
    copy(&old, &file, bytes, on_progress)?;
    file.set_permissions(metadata.permissions())?;
    fchown(&file, Some(metadata.uid()), Some(metadata.gid()))?;
    // The superblock records the file's inode and change time, so update both.
    superblock.sequence += 1;
    superblock.inode = file.metadata()?.ino();
    superblock.written_ms = HostClock::default().now().unix_ms;
    files::write_block(&file, superblock.file_offset(), &superblock.encode())?;
    file.sync_all()?;
    fs::rename(new, path)?;
    sync_parent(path)
}

/// Copies a file's data and skips its holes, which are already zero in the new file.
fn copy(old: &File, new: &File, bytes: u64, mut on_progress: impl FnMut(u64, u64)) -> io::Result<()> {
    let mut blocks = Blocks::zeroed(PIECE_BYTES);
    let mut at = 0;
    while at < bytes {
        let from = match seek(old, SeekFrom::Data(at)) {
            Ok(from) => from,
            Err(Errno::NXIO) => break,
            Err(error) => return Err(error.into()),
        };
        let end = seek(old, SeekFrom::Hole(from))?.min(bytes).next_multiple_of(BLOCK_BYTES as u64);
        at = from / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        while at < end {
            let piece = &mut blocks.bytes_mut()[..(end - at).min(PIECE_BYTES as u64) as usize];
            old.read_exact_at(piece, at)?;
            new.write_all_at(piece, at)?;
            at += piece.len() as u64;
            on_progress(at, bytes);
        }
    }
    Ok(())
}
