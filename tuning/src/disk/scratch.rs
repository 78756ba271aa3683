//! The temporary file on which the disk is measured.
//!
//! Invariants
//! - It is newly created and has no name when it is written, so the kernel frees it however the process ends.
//! - Its length never changes, and there is room for all of it.
//!
//! Absent on purpose: opening an existing file.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate, fcntl_getfl, fcntl_setfl, fstatfs, fstatvfs, open};
use rustix::io::Errno;

use super::error::DiskError;

/// The smallest useful size. The disk must have this much free, unless less was requested.
const BYTES_MIN: u64 = 64 << 20;
/// The free space divided by this is left unused.
const MARGIN_PART: u64 = 10;
/// The magic numbers of tmpfs and ramfs, which accept direct I/O but have no disk.
const IN_MEMORY: [i64; 2] = [0x0102_1994, 0x8584_58f6];

/// An unlinked, preallocated file.
#[derive(Debug)]
pub struct Scratch {
    /// Opened with direct I/O.
    pub file: File,
    /// Its length.
    pub bytes: u64,
}

impl Scratch {
    /// Creates a file in the directory `path`, or at `path`. Its size is `bytes`, or less if space is short, rounded to
    /// a multiple of `step`.
    ///
    /// # Errors
    /// `path` is a file, or the system refuses.
    pub fn new(path: &Path, bytes: u64, step: u64) -> Result<Scratch, DiskError> {
        let path = &if path.is_dir() { path.join(format!("pinion-tune-{}", std::process::id())) } else { path.into() };
        let file = create_unnamed(path)?;
        bypass_cache(&file).map_err(|_| DiskError::NoDirect(path.clone()))?;
        let fail = |errno| DiskError::at(path, "reserving room for the file", errno);
        let system = fstatvfs(&file).map_err(fail)?;
        let bytes = size_that_fits(bytes, system.f_bavail * system.f_frsize);
        let bytes = bytes.ok_or_else(|| DiskError::NoRoom(path.clone()))? / step * step;
        match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
            // Without preallocation, blocks are allocated as they are written.
            Err(Errno::OPNOTSUPP) => rustix::fs::ftruncate(&file, bytes).map_err(fail)?,
            outcome => outcome.map_err(fail)?,
        }
        Ok(Scratch { file, bytes })
    }
}

/// Creates a file in the directory of `path`, which must not exist. The file lives as long as it is open.
fn create_unnamed(path: &Path) -> Result<File, DiskError> {
    let create = |path: &Path, flags| open(path, flags | OFlags::RDWR | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR);
    if path.symlink_metadata().is_err()
        && let Ok(file) = create(&directory(path), OFlags::TMPFILE)
    {
        return Ok(file.into());
    }
    // Some file systems lack O_TMPFILE. Any other error occurs here again.
    let file = create(path, OFlags::CREATE | OFlags::EXCL);
    let file = file.map_err(|errno| DiskError::at(path, "making a file", errno))?;
    fs::remove_file(path).map_err(|_| DiskError::Denied(path.to_owned()))?;
    Ok(file.into())
}

/// Enables direct I/O after opening: where it is unsupported, `open` would fail and leave the file behind.
fn bypass_cache(file: &File) -> Result<(), Errno> {
    if IN_MEMORY.contains(&fstatfs(file)?.f_type) {
        return Err(Errno::INVAL);
    }
    fcntl_setfl(file, fcntl_getfl(file)? | OFlags::DIRECT)
}

fn size_that_fits(wanted: u64, free: u64) -> Option<u64> {
    let room = free - free / MARGIN_PART;
    (room >= wanted.min(BYTES_MIN)).then(|| room.min(wanted))
}

/// The directory to name in a plan: `path` itself if it is a directory, otherwise its parent.
pub fn directory(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    match path.parent() {
        Some(parent) if !path.is_dir() => parent.to_owned(),
        _ => path,
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn a_full_disk_keeps_a_tenth_of_what_is_free_and_gets_no_tiny_file() {
        const MIB: u64 = 1 << 20;
        for (wanted, free, size) in [
            (1024 * MIB, 5000 * MIB, Some(1024 * MIB)),
            (1024 * MIB, 1000 * MIB, Some(900 * MIB)),
            (1024 * MIB, 70 * MIB, None),
            (4 * MIB, 70 * MIB, Some(4 * MIB)),
            (4 * MIB, 4 * MIB, None),
            (4 * MIB, 0, None),
        ] {
            assert_eq!(size_that_fits(wanted, free), size, "{wanted} of {free}");
        }
    }

    #[test]
    fn the_file_never_has_a_name_that_sigkill_could_leave_behind() {
        // tmpfs supports O_TMPFILE on every kernel.
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        File::open(&directory).unwrap().set_modified(UNIX_EPOCH).unwrap();
        create_unnamed(&directory.path().join("new")).unwrap();
        assert_eq!(fs::metadata(&directory).unwrap().modified().unwrap(), UNIX_EPOCH);
    }

    #[test]
    fn the_directory_of_a_path_is_itself_or_its_parent() {
        assert_eq!(directory(Path::new("/")), Path::new("/"));
        assert_eq!(directory(Path::new("/dev/no such file")), Path::new("/dev"));
    }
}
