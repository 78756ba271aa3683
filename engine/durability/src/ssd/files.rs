//! File operations for the SSD tiers, with error messages that suggest a fix.
//!
//! A tier overwrites its preallocated file again and again. A copy-on-write file system (btrfs) instead allocates new
//! space for each overwrite and keeps an old extent while any part of it is in use, so a file may grow to several times
//! its length and fill the disk. The flag `FS_NOCOW_FL` (`chattr +C`) makes it overwrite in place, but can be set only
//! on an empty file.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use l2::BLOCK_BYTES;
use l2::raw::Blocks;
use rustix::fs::{
    FallocateFlags, FlockOperation, IFlags, OFlags, fallocate, flock, ioctl_getflags, ioctl_setflags, statvfs,
};
use rustix::io::Errno;

use crate::persistence::data_files::check_directory;

/// The permissions of all files created here, which contain user data.
const MODE: u32 = 0o600;

/// Locks a directory until the returned file is closed. `is_in_place` on that file shows whether the file system
/// supports `FS_NOCOW_FL`.
///
/// # Errors
/// The directory is missing, not writable, or used by another server.
pub fn lock(dir: &Path) -> Result<File, String> {
    check_directory("--l2-path", dir)?;
    let shown = dir.display();
    // Open it like a data file, to detect an unsuitable file system before any data file is changed.
    let file = open_direct(&dir.join("lock"), true)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {
            // Try `FS_NOCOW_FL` on the lock file to learn whether it is supported. The flag needs an empty file, which
            // this one always is.
            ask_for_overwrites_in_place(&file);
            Ok(file)
        }
        Err(Errno::WOULDBLOCK) => {
            Err(format!("--l2-path: another server uses {shown}; stop it, or choose another directory"))
        }
        Err(error) => Err(format!("--l2-path: cannot lock {shown}: {error}; choose a directory on a local disk")),
    }
}

/// The free bytes available to this user on a directory's file system.
///
/// # Errors
/// An I/O error.
pub fn free_bytes(dir: &Path) -> io::Result<u64> {
    let system = statvfs(dir)?;
    // A tmpfs may have no size limit.
    Ok(if system.f_blocks == 0 { u64::MAX } else { system.f_bavail * system.f_frsize })
}

/// The disk space that a file uses, or 0 if it does not exist.
pub fn taken_bytes(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |file| file.blocks() * 512)
}

/// Opens a file for reading and writing with direct I/O. `may_create` creates it if it is missing.
///
/// # Errors
/// The file system lacks direct I/O, or the file is not writable.
pub fn open_direct(path: &Path, may_create: bool) -> Result<File, String> {
    let shown = path.display();
    let direct = OFlags::DIRECT.bits().cast_signed();
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(may_create).truncate(false).mode(MODE).custom_flags(direct);
    options.open(path).map_err(|error| match error.raw_os_error().map(Errno::from_raw_os_error) {
        Some(Errno::INVAL) => {
            format!("--l2-path: the file system of {shown} has no direct I/O (O_DIRECT); use ext4, xfs or btrfs")
        }
        Some(Errno::ROFS) => format!(
            "--l2-path: the file system of {shown} is read-only here; mount it for writing, or have the service's unit \
             allow it (ReadWritePaths=)"
        ),
        _ => format!("--l2-path: cannot open {shown} for writing: {error}; give this user access to it"),
    })
}

/// Opens a shard's data file with direct I/O and preallocates it. With `must_be_in_place`, a copy-on-write file is
/// recreated.
///
/// # Errors
/// The file system lacks direct I/O or space.
pub fn open_data(path: &Path, bytes: u64, must_be_in_place: bool) -> Result<File, String> {
    let shown = path.display();
    let file = open_direct(path, true)?;
    let length = file.metadata().map_err(|error| format!("--l2-path: cannot access {shown}: {error}"))?.len();
    if length != bytes || (must_be_in_place && !is_in_place(&file)) {
        make(&file, bytes).map_err(|error| {
            format!("--l2-path: cannot allocate {} MiB for {shown}: {error}; lower --l2-size", bytes >> 20)
        })?;
    }
    check_blocks(&file, path)?;
    Ok(file)
}

/// Resets a file to `bytes` of zeroes, with copy-on-write disabled if the file system supports that.
///
/// # Errors
/// An I/O error.
pub fn make(file: &File, bytes: u64) -> io::Result<()> {
    file.set_len(0)?;
    ask_for_overwrites_in_place(file);
    reserve(file, bytes)
}

/// Disables copy-on-write for an empty file. Other file systems reject or ignore the flag, and do not need it.
fn ask_for_overwrites_in_place(file: &File) {
    if let Ok(flags) = ioctl_getflags(file) {
        let _ = ioctl_setflags(file, flags | IFlags::NOCOW);
    }
}

/// True if the file has `FS_NOCOW_FL` set.
pub fn is_in_place(file: &File) -> bool {
    ioctl_getflags(file).is_ok_and(|flags| flags.contains(IFlags::NOCOW))
}

/// Checks that the disk accepts direct I/O in units of `BLOCK_BYTES`.
fn check_blocks(file: &File, path: &Path) -> Result<(), String> {
    file.read_exact_at(Blocks::zeroed(BLOCK_BYTES).bytes_mut(), 0).map_err(|error| {
        let shown = path.display();
        format!("--l2-path: cannot read {BLOCK_BYTES} bytes of {shown} with direct I/O: {error}; use another disk")
    })
}

/// Sets a file's length, and reserves the space if the file system supports that.
fn reserve(file: &File, bytes: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) => Ok(()),
        Err(Errno::OPNOTSUPP) => file.set_len(bytes),
        Err(error) => Err(error.into()),
    }
}

/// Opens the backing file of an index of `bytes`, and returns it with true if an existing file was reused. A file is
/// reused if it has this size, or the smaller size `bytes_before` of an older format, in which case it is extended with
/// zeroes. A file of any other size is replaced, never truncated: a server in another container whose directory has the
/// same path may have it mapped.
///
/// # Errors
/// The file belongs to another user, or there is no space.
pub fn open_index(path: &Path, bytes: u64, bytes_before: u64) -> Result<(File, bool), String> {
    let shown = path.display();
    let no_link = OFlags::NOFOLLOW.bits().cast_signed();
    let failed =
        |error| format!("cannot open the SSD tier's index {shown}: {error}; remove it, or change --l2-index-path");
    let no_room = |error| {
        format!(
            "the SSD tier's index needs {} MiB in {shown}: {error}; free some space, change --l2-index-path, \
             lower --l2-size or raise --l2-item-size",
            bytes.div_ceil(1 << 20)
        )
    };
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(MODE).custom_flags(no_link);
    match options.open(path) {
        Ok(file) => {
            let metadata = file.metadata().map_err(|error| format!("cannot access {shown}: {error}"))?;
            if metadata.uid() != rustix::process::geteuid().as_raw() {
                return Err(format!("{shown} belongs to another user, so it cannot be trusted as an index; remove it"));
            }
            if metadata.mode() & 0o077 != 0 {
                return Err(format!("{shown} is open to other users, so it cannot be trusted as an index; remove it"));
            }
            if metadata.len() == bytes {
                return Ok((file, true));
            }
            if metadata.len() == bytes_before && bytes_before < bytes {
                reserve(&file, bytes).map_err(no_room)?;
                return Ok((file, true));
            }
            fs::remove_file(path).map_err(failed)?;
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(failed(error)),
    }
    let file = options.create_new(true).open(path).map_err(failed)?;
    // Preallocate, since writing to a mapped file on a full file system raises SIGBUS.
    make(&file, bytes).map_err(|error| {
        // Free the space that was already allocated.
        let _ = fs::remove_file(path);
        no_room(error)
    })?;
    Ok((file, false))
}

/// Writes and syncs one block of a file opened with direct I/O.
///
/// # Errors
/// An I/O error.
pub fn write_block(file: &File, at: u64, block: &[u8]) -> io::Result<()> {
    let mut blocks = Blocks::zeroed(BLOCK_BYTES);
    blocks.bytes_mut().copy_from_slice(block);
    file.write_all_at(blocks.bytes(), at)?;
    file.sync_data()
}

/// The alignment that direct reads of a file need, or 0 if the kernel does not say.
pub(super) fn sector_bytes(file: &File) -> usize {
    use rustix::fs::{AtFlags, StatxFlags, statx};
    statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).map_or(0, |it| it.stx_dio_offset_align as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: two containers with equally named directories shared /dev/shm. The second server truncated the index
    /// that the first had mapped, which killed it.
    #[test]
    fn an_index_of_another_size_may_be_in_use() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("index");
        let open_index = |bytes| open_index(&path, bytes, 2048);
        let (used, is_there) = open_index(4096).expect("there is room");
        assert!(!is_there);
        used.write_all_at(b"words", 0).expect("there is room");
        assert!(open_index(4096).expect("there is room").1);
        for bytes in [8192, 1024] {
            let (_, is_there) = open_index(bytes).expect("there is room");
            let mut words = [0; 5];
            used.read_exact_at(&mut words, 0).expect("it is as long as before");
            assert_eq!((is_there, &words), (false, b"words"));
        }
    }

    /// A killed server of an older version leaves an index that is shorter than the current format's.
    #[test]
    fn an_index_of_an_older_format_grows() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("index");
        let (older, _) = open_index(&path, 4096, 4096).expect("there is room");
        older.write_all_at(b"words", 4091).expect("there is room");
        for _ in 0..2 {
            let (file, is_there) = open_index(&path, 8192, 4096).expect("there is room");
            let mut end = [1; 4101];
            file.read_exact_at(&mut end, 4091).expect("it is longer now");
            assert!(is_there && end.starts_with(b"words") && end[5..].iter().all(|byte| *byte == 0));
        }
    }
}
