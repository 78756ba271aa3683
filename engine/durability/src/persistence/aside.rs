//! Keeps data that a cluster node has to give up, although it may hold acknowledged writes that no other node has.
//!
//! It goes to `DIR/before-failover-EPOCH`, which a standalone server can load as its `dir`.

use std::path::{Path, PathBuf};
use std::{fs, io};

use cache::{Clustering, SaveState};
use environment::FOREVER;
use settings::{LiveSettings, Settings};

use crate::persistence::{aof, keep};

const PREFIX: &str = "before-failover-";
/// The number of such directories that are kept. Each can hold a whole dataset.
const KEPT_MAX: usize = 2;

/// Has `fill` write the data into a directory, which gets its name only once it is complete. Does nothing if data was
/// set aside for `epoch` before.
///
/// # Errors
/// The data cannot be set aside.
pub fn keep(
    epoch: u64,
    settings: &Settings,
    clustering: &Clustering,
    fill: impl FnOnce(&Path) -> io::Result<()>,
) -> Result<(), String> {
    let kept = settings.dir.join(format!("{PREFIX}{epoch}"));
    let temporary = settings.dir.join(format!("{PREFIX}temp"));
    if kept.exists() {
        return Ok(());
    }
    let _ = fs::remove_dir_all(&temporary);
    let filled = fs::create_dir(&temporary).and_then(|()| fill(&temporary));
    if filled.is_ok() && fs::remove_dir(&temporary).is_ok() {
        return Ok(());
    }
    filled.and_then(|()| fs::rename(&temporary, &kept)).and_then(|()| keep::sync_parent(&kept)).map_err(|error| {
        let _ = fs::remove_dir_all(&temporary);
        format!("cannot set this node's data aside in {}: {error}; free some space", kept.display())
    })?;
    tracing::warn!("this node may have writes that the cluster has lost; its data is set aside in {}", kept.display());
    clustering.stats().set_aside = Some(kept);
    remove_oldest(&settings.dir);
    Ok(())
}

/// True if the files are set aside as they are. Otherwise memory may have more, and a new snapshot is needed.
pub fn is_in_files(settings: &Settings, saves: &SaveState, clustering: &Clustering) -> bool {
    let is_in_aof = saves.aof_mailbox().is_complete;
    is_in_aof || (settings.appendonly || !settings.save.is_empty()) && clustering.copy().position.term == 0
}

/// Saves a snapshot in `to`.
pub fn save(live: &LiveSettings, saves: &SaveState, to: &Path, is_interrupted: impl Fn() -> bool) -> io::Result<()> {
    let (settings, outcome) = (live.settings().clone(), || saves.stats().aside.and_then(|aside| aside.outcome));
    if !settings.l2_path.is_empty() && !settings.l2_snapshots {
        tracing::warn!("the items on the SSD are not set aside; set l2-snapshots or appendonly to include them");
    }
    let path = to.join(&settings.dbfilename);
    saves.request_aside(Some(path.clone()));
    live.environment().wait_until(FOREVER, || outcome().is_some() || is_interrupted());
    saves.request_aside(None);
    outcome().ok_or(io::ErrorKind::Interrupted)?.map_err(io::Error::other).and_then(|()| keep::sync_parent(&path))
}

/// Gives the data files second names in `to`. They must be replaced next, and not changed.
pub fn link_files(settings: &Settings, to: &Path) -> io::Result<()> {
    duplicate_files(settings, to, keep::link_or_copy)
}

/// Copies the data files to `to`.
pub fn copy_files(settings: &Settings, to: &Path) -> io::Result<()> {
    duplicate_files(settings, to, |from, to| keep::write_new(to, &mut fs::File::open(from)?))
}

/// The snapshot and the parts of the append-only file that exist.
fn data_files(settings: &Settings) -> Vec<PathBuf> {
    let manifest = aof::Manifest::read(&aof::directory(settings), &settings.appendfilename).ok().flatten();
    let parts = manifest.iter().flat_map(|it| it.parts().map(|part| it.path_of(part)).chain([it.path()]));
    parts.chain([settings.dir.join(&settings.dbfilename)]).filter(|file| file.is_file()).collect()
}

fn duplicate_files(settings: &Settings, to: &Path, duplicate: fn(&Path, &Path) -> io::Result<()>) -> io::Result<()> {
    data_files(settings).iter().try_for_each(|file| {
        let link = to.join(file.strip_prefix(&settings.dir).map_err(io::Error::other)?);
        fs::create_dir_all(link.parent().unwrap_or(to))?;
        duplicate(file, &link).and_then(|()| keep::sync_parent(&link))
    })
}

fn remove_oldest(directory: &Path) {
    let epoch_of = |entry: fs::DirEntry| entry.file_name().to_str()?.strip_prefix(PREFIX)?.parse::<u64>().ok();
    let mut epochs: Vec<u64> = fs::read_dir(directory).into_iter().flatten().flatten().filter_map(epoch_of).collect();
    epochs.sort_unstable();
    for epoch in epochs.iter().rev().skip(KEPT_MAX) {
        let path = directory.join(format!("{PREFIX}{epoch}"));
        match fs::remove_dir_all(&path) {
            Ok(()) => tracing::warn!("removed {}: the files of {KEPT_MAX} failovers are kept", path.display()),
            Err(error) => tracing::warn!("cannot remove {}: {error}", path.display()),
        }
    }
}
