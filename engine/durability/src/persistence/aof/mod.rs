//! The append-only file (AOF): all changes in the format of Redis 7, in a directory of its own.
//!
//! ```text
//!   startup:  manifest --> base snapshot --> cores;  incremental files --replay--> cores --> clients are served
//!   then:     cores --journal--> replication thread --> AofLog --> incremental file
//! ```
//!
//! Invariant: a file that was not loaded is never overwritten or removed, unless a newer base supersedes it.
//!
//! Absent on purpose: the order of changes, which the replication stream defines.

mod base;
mod encrypted;
mod log;
mod manifest;
mod repair;
mod replay;
mod syncer;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use cache::rdb::FileParser;
use environment::Environment;
use settings::Settings;

pub use self::base::{BaseFile, UNSYNCED_BYTES};
pub use self::log::{AofLog, Encryption};
pub use self::manifest::Manifest;
pub use self::replay::{Commands, Replay};

use self::manifest::AofPart;
use crate::persistence::{keep, key_file, sealed};

/// The directory of the append-only file.
pub fn directory(settings: &Settings) -> PathBuf {
    settings.dir.join(&settings.appenddirname)
}

/// Reads the manifest at startup. If there is none, creates one whose base is the single-file AOF of Redis before
/// version 7, or else the snapshot. The flag is true if the snapshot has just become the base.
///
/// # Errors
/// The files cannot be read or created.
pub fn open(environment: Environment, settings: &Settings) -> Result<(Manifest, bool), String> {
    let mut manifest = read_manifest(settings)?;
    let shown = manifest.dir.display().to_string();
    let failed = |error: io::Error| format!("cannot write to {shown}: {error}; choose another directory with --dir");
    fs::create_dir_all(&manifest.dir).map_err(failed)?;
    set_unlisted_aside(&manifest, settings.load_damaged)?;
    let (old, snapshot) = (settings.dir.join(&manifest.stem), settings.dir.join(&settings.dbfilename));
    if !manifest.is_empty() {
        if old.is_file() {
            tracing::warn!("{} is not loaded: the append-only file in {shown} takes precedence", old.display());
        }
        return Ok((manifest, false));
    }
    let adopts_snapshot = !old.is_file() && snapshot.is_file();
    if adopts_snapshot {
        check_snapshot(&snapshot, settings)?;
    }
    manifest.mark_unfinished().map_err(failed)?;
    if old.is_file() {
        let base = AofPart { name: format!("{}.1.base.aof", manifest.stem), number: 1 };
        let path = manifest.vacate(&base).map_err(failed)?;
        keep::link_or_copy(&old, &path).map_err(failed)?;
        manifest.base = Some(base);
    } else if adopts_snapshot {
        let base = manifest.next_base();
        // A copy, not a link: restoring a backup over the snapshot in place must not change the base.
        let path = manifest.vacate(&base).map_err(failed)?;
        File::open(&snapshot).and_then(|mut file| keep::write_new(&path, &mut file)).map_err(failed)?;
        tracing::info!("the append-only file begins with {}", snapshot.display());
        manifest.base = Some(base);
    }
    manifest.write(environment).map_err(failed)?;
    if old.is_file() {
        // The file is linked as the base now.
        let _ = fs::remove_file(&old);
    }
    Ok((manifest, adopts_snapshot))
}

/// Checks that a running server can start an AOF. If this process did not load or write the existing files (`owns` is
/// false), they are first linked into a sibling directory, because the first rewrite removes them.
///
/// # Errors
/// The manifest is damaged, or the files cannot be preserved.
pub(crate) fn prepare_begin(environment: Environment, settings: &Settings, owns: bool) -> Result<(), String> {
    let manifest = read_manifest(settings)?;
    if owns || manifest.lengths() == (0, 0) {
        return Ok(());
    }
    let shown = manifest.dir.display();
    let failed = |error| format!("cannot keep the files in {shown}, which were not loaded: {error}; move them away");
    let kept = keep::create_beside(&manifest.dir, "kept", |path| fs::create_dir(path)).map_err(failed)?;
    let copy = Manifest { dir: kept, ..manifest.clone() };
    for part in manifest.parts().filter(|part| manifest.path_of(part).exists()) {
        keep::link_or_copy(&manifest.path_of(part), &copy.path_of(part)).map_err(failed)?;
    }
    copy.write(environment).map_err(failed)?;
    tracing::warn!("the append-only file in {shown} was not loaded; it is kept in {}", copy.dir.display());
    Ok(())
}

/// Starts an AOF on a running server. It is incomplete until the first rewrite.
///
/// # Errors
/// The manifest is damaged, or the files cannot be created.
pub fn begin(environment: Environment, settings: &Settings) -> Result<AofLog, String> {
    let manifest = read_manifest(settings)?;
    set_unlisted_aside(&manifest, true)?;
    // Continue the existing manifest, so that no sequence number is reused.
    AofLog::open(environment, manifest, false, Encryption::of(settings)?).map_err(|error| error.to_string())
}

/// True if the base at `path` is a snapshot, plain or encrypted, rather than commands. Anything that does not look like
/// commands counts as a snapshot, whose parser reports a precise error and repairs nothing.
///
/// # Errors
/// An I/O error.
pub fn is_snapshot(path: &Path) -> io::Result<bool> {
    Ok(match encrypted::head_of(path)?.first() {
        Some(first) => !matches!(first, b'*' | b'#'),
        None => path.extension().is_some_and(|extension| extension == "rdb"),
    })
}

/// The manifest in the directory, or an empty one.
fn read_manifest(settings: &Settings) -> Result<Manifest, String> {
    let (directory, stem) = (directory(settings), &settings.appendfilename);
    Ok(Manifest::read(&directory, stem)?.unwrap_or_else(|| Manifest::new(directory, stem)))
}

/// Rejects a snapshot with an unknown format or key before it becomes the base, where it would be harder to replace.
fn check_snapshot(path: &Path, settings: &Settings) -> Result<(), String> {
    let (keys, shown) = (key_file::save_keys(settings)?, path.display());
    let source = File::open(path).and_then(|file| sealed::open(file, &keys));
    let source = source.map_err(|error| format!("cannot read {shown}: {error}"))?;
    match FileParser::new(source) {
        Err(error) if !settings.load_damaged => {
            Err(format!("{shown} {error}; restore it from a backup, or move it away to start empty"))
        }
        _ => Ok(()),
    }
}

/// Handles files that are newer than those in the manifest. After an interrupted rewrite, or with `may_skip`, they are
/// renamed. Otherwise this fails: the manifest was lost or truncated, and starting would silently drop their data.
fn set_unlisted_aside(manifest: &Manifest, may_skip: bool) -> Result<(), String> {
    for path in manifest.unlisted_files() {
        let shown = path.display();
        if !may_skip && !manifest.is_unfinished() {
            return Err(format!(
                "{shown} is not listed in {}; restore the manifest, or start without that file with --load-damaged yes",
                manifest.path().display()
            ));
        }
        let kept = keep::move_aside(&path, "kept").map_err(|error| format!("cannot keep {shown}: {error}"))?;
        tracing::warn!("{shown} is not in the manifest and is not loaded; it is kept as {}", kept.display());
    }
    Ok(())
}
