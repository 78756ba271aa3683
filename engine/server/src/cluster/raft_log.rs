//! Opens the node's Raft log, and turns any damage into one line with a safe remedy.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::panic;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cluster::NodeId;
use consensus::{Store, StoreError};
use environment::Environment;
use settings::Settings;

/// The path of the log.
pub fn path(settings: &Settings) -> PathBuf {
    settings.dir.join(Path::new(&settings.cluster_config_file).with_extension("log"))
}

/// Opens or creates the log. Returns it with the ID of the node that it belongs to, if it names one.
///
/// # Errors
/// The file is damaged or cannot be used.
pub fn open(environment: Environment, settings: &Settings) -> Result<(Store, Option<NodeId>), String> {
    let path = path(settings);
    let name = path.display().to_string();
    let damaged = |why: &str| {
        format!("{name} is damaged ({why}); move it away and restart, and the node asks its cluster to admit it again")
    };
    let read = || Store::open(environment, &path).and_then(|store| store.node_id().map(|id| (store, id)));
    let opened = exit_on_panic(damaged("its structure is inconsistent"), read).map_err(|error| match error {
        StoreError::Damaged(why) => damaged(&why),
        StoreError::Unusable(why) => format!("cannot use {name}: {why}"),
    })?;
    // The log has the secret with which nodes log in to each other.
    if let Err(error) = fs::set_permissions(&path, Permissions::from_mode(0o600)) {
        tracing::warn!("cannot make {name} private, although it holds the cluster's secret: {error}");
    }
    Ok(opened)
}

/// Runs `work`. If it panics, prints `line` and exits, since a panic cannot be caught in this program. The database
/// library panics on some damaged files.
fn exit_on_panic<T>(line: String, work: impl FnOnce() -> T) -> T {
    let (is_running, other_hook) = (Arc::new(AtomicBool::new(true)), panic::take_hook());
    let (applies, thread) = (Arc::clone(&is_running), std::thread::current().id());
    panic::set_hook(Box::new(move |panic| {
        if applies.load(Ordering::Relaxed) && std::thread::current().id() == thread {
            eprintln!("pinion: {line}");
            std::process::exit(1);
        }
        other_hook(panic);
    }));
    let result = work();
    is_running.store(false, Ordering::Relaxed);
    result
}
