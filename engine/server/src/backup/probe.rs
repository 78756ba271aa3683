//! Tries the requests that backups need, without touching a backup.
//!
//! Invariants
//! - A bucket's probe always has the same name and content, so probes can overlap and never pile up.
//! - Nothing stays in a directory, because `--check-config` may run as another user than the server.

use std::path::Path;
use std::{fs, io};

use bucket::FailureKind;
use environment::Environment;
use settings::Settings;

use super::store::Store;

const CONTENT: &str = "Pinion writes this object to test its permissions.\n";

/// Tries every kind of request, with one retry. Returns a warning, if there is one.
pub async fn check(settings: &Settings, environment: Environment, name: &str) -> Result<Option<String>, String> {
    let store = Store::with_retries(settings, environment, 1)?;
    let warning = check_uploads(&store, name).await?;
    if settings.backup_keep > 0 {
        // S3 checks the permission even if there is no such object.
        store.delete(&format!("{name}/probe-absent")).await.map_err(|why| format!("cannot delete in {why}"))?;
    }
    warning.clone().filter(|_| settings.backup_on_shutdown).map_or(Ok(warning), Err)
}

/// Tries what an upload needs. Returns a warning if the service overwrites an object that it is told to keep.
pub async fn check_uploads(store: &Store, name: &str) -> Result<Option<String>, String> {
    store.list(&format!("{name}/manifests"), |_, _| {}).await.map_err(|why| format!("cannot list {why}"))?;
    if let Some(outcome) = store.on_directory(name, check_directory).await {
        return outcome.map(|()| None).map_err(|why| format!("cannot write to {why}"));
    }
    let (probe, url) = (format!("{name}/probe"), store.url());
    store.put(&probe, CONTENT.into()).await.map_err(|why| format!("cannot write to {why}"))?;
    let found = store.get(&probe, CONTENT.len() as u64).await.map_err(|why| format!("cannot read from {why}"))?;
    if found.as_deref() != Some(CONTENT.as_bytes()) {
        return Err(format!("{url} does not return what was written to it; check bucket-endpoint"));
    }
    match store.put_if_absent(&probe, CONTENT.into()).await {
        Err(failure) if failure.kind == FailureKind::Conflict => Ok(None),
        Err(failure) => Err(format!("cannot write with If-None-Match to {failure}")),
        Ok(()) => Ok(Some(format!("{url} ignores If-None-Match, so two servers with one backup-name go unnoticed"))),
    }
}

/// A conditional write is a hard link.
fn check_directory(path: &Path) -> io::Result<()> {
    let file = tempfile::NamedTempFile::new_in(path.parent().filter(|_| !path.exists()).unwrap_or(path))?;
    let link = file.path().with_extension("link");
    fs::write(&file, CONTENT).and_then(|()| fs::hard_link(&file, &link)).and_then(|()| fs::remove_file(link))
}
