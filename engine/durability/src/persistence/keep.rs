//! Preserves a file, or part of one, next to the original before a repair or replacement.
//!
//! Invariants
//! - An earlier preserved file is never overwritten: the names are `FILE.SUFFIX`, `FILE.SUFFIX.2`, and so on.
//! - The preserved file is durable when a function returns.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

pub use settings::FILE_MODE;

/// The most preserved versions of one file. Beyond that the operator has to clean up.
const VERSIONS_MAX: u32 = 100_000;

/// Copies a file from byte `from` on, and returns the path of the copy.
///
/// # Errors
/// An I/O error. No partial copy is left.
pub fn copy(path: &Path, from: u64, suffix: &str) -> io::Result<PathBuf> {
    let mut source = File::open(path)?;
    source.seek(SeekFrom::Start(from))?;
    create_beside(path, suffix, |kept| write_new(kept, &mut source))
}

/// Gives a file that is about to be replaced or removed a second name, and returns it.
///
/// # Errors
/// An I/O error.
pub fn link(path: &Path, suffix: &str) -> io::Result<PathBuf> {
    create_beside(path, suffix, |kept| link_or_copy(path, kept))
}

/// Renames a file, and returns its new path.
///
/// # Errors
/// An I/O error.
pub fn move_aside(path: &Path, suffix: &str) -> io::Result<PathBuf> {
    let kept = link(path, suffix)?;
    fs::remove_file(path).map(|()| kept)
}

/// Calls `create` with successive names until one is free, and returns that name.
///
/// # Errors
/// Any error of `create` other than `AlreadyExists`.
pub fn create_beside(
    path: &Path,
    suffix: &str,
    mut create: impl FnMut(&Path) -> io::Result<()>,
) -> io::Result<PathBuf> {
    for version in 1..=VERSIONS_MAX {
        let mut name = path.as_os_str().to_owned();
        name.push(if version == 1 { format!(".{suffix}") } else { format!(".{suffix}.{version}") });
        let kept = PathBuf::from(name);
        match create(&kept) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => return created.and_then(|()| sync_parent(&kept)).map(|()| kept),
        }
    }
    Err(io::Error::other(format!("{VERSIONS_MAX} kept versions exist already")))
}

/// Makes a hard link, or a copy on a file system without links.
///
/// # Errors
/// An I/O error; `AlreadyExists` if `to` exists.
pub fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::hard_link(from, to).or_else(|_| write_new(to, &mut File::open(from)?))
}

/// Creates a file with the content of `source`, and syncs it.
///
/// # Errors
/// An I/O error; `AlreadyExists` if the file exists. No partial file is left.
pub fn write_new(path: &Path, source: &mut impl Read) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(FILE_MODE).open(path)?;
    io::copy(source, &mut file).and_then(|_| file.sync_all()).inspect_err(|_| _ = fs::remove_file(path))
}

/// Makes the creation, removal or renaming of a file durable.
///
/// # Errors
/// An I/O error.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}
