//! Reads which backups exist and are complete, and deletes those that are no longer needed.
//!
//! Invariants
//! - Manifests are listed before parts, so a backup that is being uploaded never looks damaged.
//! - A manifest is deleted before its parts, so an interrupted deletion leaves only parts without a manifest.
//! - A backup whose manifest cannot be read, such as one of a newer version, is deleted only on request.
//! - A backup that a restore has marked is not deleted. A mark can come too late; that restore then changes nothing.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use status::backups::{Backup, Retention, expendable};

use super::manifest::{MANIFEST_BYTES_MAX, Manifest, data_directory, is_id, manifest_name, node_tag};
use super::store::{REQUESTS_MAX, Store};

const BACKUPS_MAX: usize = 20_000;
const NAMES_MAX: usize = 10_000;
const NAMES_AT_ONCE: usize = 4;
/// Another node's upload counts as abandoned once the bucket has a part that is this much newer than all of its own.
/// The mark of a restore lasts as long.
const ABANDONED_AFTER_MS: i64 = 24 * 3600 * 1000;

/// The backups of one name.
#[derive(Default)]
pub struct Catalog {
    /// In the order of their IDs.
    pub backups: Vec<Backup>,
    /// By ID.
    parts: BTreeMap<String, Parts>,
}

/// The parts that exist of one backup.
#[derive(Clone, Copy, Default)]
struct Parts {
    bytes: u64,
    /// By the bucket's clock.
    newest_ms: i64,
}

/// The IDs of the manifests of `name`, in ascending order.
pub async fn ids(store: &Store, name: &str) -> Result<Vec<String>, String> {
    let mut ids = Vec::new();
    let visit = |file: &str, _| {
        ids.extend(file.strip_suffix(".json").filter(|id| is_id(id) && ids.len() <= BACKUPS_MAX).map(str::to_owned));
    };
    store.list(&format!("{name}/manifests"), visit).await?;
    ids.sort_unstable();
    ids.dedup();
    match ids.len() > BACKUPS_MAX {
        true => Err(format!("{}/{name} has more than {BACKUPS_MAX} backups; delete some", store.url())),
        false => Ok(ids),
    }
}

/// Reads a manifest. The outer error is the bucket's, and the inner one completes "the backup ...".
pub async fn read_manifest(store: &Store, name: &str, id: &str) -> Result<Option<Result<Manifest, String>>, String> {
    Ok(store.get(&manifest_name(name, id), MANIFEST_BYTES_MAX).await?.map(|json| Manifest::parse(name, id, &json)))
}

/// The backups of as many names as a reply can hold, and the number of names that are left out.
pub async fn list(store: &Store, mut names: Vec<String>) -> Result<(Vec<Backup>, u64), String> {
    names.sort_unstable();
    let (mut backups, mut left) = (Vec::new(), names.len() as u64);
    let read = async |name: String| (Catalog::read(store, &name).await, name);
    let mut catalogs = stream::iter(names.iter().take(NAMES_MAX).cloned()).map(&read).buffered(NAMES_AT_ONCE);
    while let Some((catalog, name)) = catalogs.next().await.filter(|_| backups.len() < BACKUPS_MAX) {
        left -= 1;
        match catalog {
            Ok(catalog) => backups.extend(catalog.backups),
            Err(why) if names.len() == 1 => return Err(why),
            // A policy may deny the names of other servers.
            Err(why) => {
                let damage = Some(format!("cannot be listed: {why}"));
                backups.push(Backup { name, id: "*".to_owned(), damage, ..Backup::default() });
            }
        }
    }
    Ok((backups, left))
}

/// Deletes a backup on request, or the parts of an incomplete one.
pub async fn delete(store: &Store, name: &str, id: &str, now_ms: u64) -> Result<(), String> {
    let known = [ids(store, name).await?, store.directories(&format!("{name}/data")).await?].concat();
    if !is_id(id) || !known.iter().any(|it| it == id) {
        return Err(format!("the backup {id} does not exist in {}/{name}", store.url()));
    }
    if being_restored(store, name, now_ms).await?.iter().any(|it| it == id) {
        return Err(format!("the backup {id} is being restored, as {}/{name}/restores shows", store.url()));
    }
    remove(store, name, id).await.inspect(|()| tracing::info!("deleted the backup {id} of {name} on request"))
}

/// The object that says that `node` is restoring a backup.
pub fn restore_mark(backup: &Backup, node: &str, now_ms: u64) -> String {
    format!("{}/restores/{}_{now_ms}_{}", backup.name, backup.id, node_tag(node))
}

/// The IDs that restores have marked. Deletes the marks that killed servers have left.
async fn being_restored(store: &Store, name: &str, now_ms: u64) -> Result<Vec<String>, String> {
    let (directory, mut marks, mut ids) = (format!("{name}/restores"), Vec::new(), Vec::new());
    store.list(&directory, |mark, _| marks.push(mark.to_owned())).await?;
    for mark in &marks {
        let mut fields = mark.split('_');
        match fields.next().filter(|id| is_id(id)).zip(fields.next().and_then(|it| it.parse().ok())) {
            Some((id, at_ms)) if now_ms.abs_diff(at_ms) < ABANDONED_AFTER_MS as u64 => ids.push(id.to_owned()),
            Some(_) => _ = store.delete(&format!("{directory}/{mark}")).await,
            None => {}
        }
    }
    Ok(ids)
}

async fn remove(store: &Store, name: &str, id: &str) -> Result<(), String> {
    store.delete(&manifest_name(name, id)).await?;
    store.delete_all(&data_directory(name, id)).await
}

impl Catalog {
    pub async fn read(store: &Store, name: &str) -> Result<Catalog, String> {
        let describe = async |id: String| {
            // One manifest that is archived, or whose KMS key is gone, must not hide the others.
            let found = read_manifest(store, name, &id).await;
            Some(match found.unwrap_or_else(|why| Some(Err(format!("cannot be read: {why}"))))? {
                Ok(manifest) => manifest.backup,
                Err(why) => Backup { name: name.into(), id, damage: Some(why), ..Backup::default() },
            })
        };
        let backups = stream::iter(ids(store, name).await?).map(&describe).buffered(REQUESTS_MAX);
        let backups: Vec<Option<Backup>> = backups.collect().await;
        let mut catalog = Catalog { backups: backups.into_iter().flatten().collect(), parts: BTreeMap::new() };
        if catalog.backups.is_empty() {
            return Ok(catalog);
        }
        let directory = format!("{name}/data");
        let listed = store.list(&directory, |path, object| {
            let is_part = |file: &str| file.len() == 6 && file.bytes().all(|byte| byte.is_ascii_digit());
            if let Some((id, _)) = path.split_once('/').filter(|(id, file)| is_id(id) && is_part(file)) {
                let parts = catalog.parts.entry(id.to_owned()).or_default();
                parts.bytes += object.bytes;
                parts.newest_ms = parts.newest_ms.max(object.modified_ms);
            }
        });
        listed.await?;
        for backup in catalog.backups.iter_mut().filter(|backup| backup.damage.is_none()) {
            let found = catalog.parts.get(&backup.id).map_or(0, |parts| parts.bytes);
            backup.damage = (found != backup.bytes).then(|| format!("has {found} of its {} bytes", backup.bytes));
        }
        Ok(catalog)
    }

    /// Deletes the backups that `own`, the newest of this node, makes expendable. One failure stops no other deletion.
    pub async fn prune(&self, store: &Store, own: &Backup, keep: Retention, now_ms: u64) -> Result<(), String> {
        let (expendable, mut outcome) = (expendable(&self.backups, own, keep), Ok(()));
        if keep.last > 0 && !expendable.is_empty() {
            let marked = being_restored(store, &own.name, now_ms).await?;
            for backup in expendable.into_iter().filter(|backup| !marked.contains(&backup.id)) {
                outcome = outcome.and(remove(store, &own.name, &backup.id).await);
            }
        }
        outcome
    }

    /// Deletes the parts without a manifest that are old, or from `node`, which must not be uploading.
    pub async fn sweep(&self, store: &Store, name: &str, node: &str) -> Result<(), String> {
        let of_backups = self.backups.iter().filter_map(|backup| self.parts.get(&backup.id));
        let (now_ms, mut outcome) = (of_backups.map(|parts| parts.newest_ms).next_back().unwrap_or(0), Ok(()));
        for id in store.directories(&format!("{name}/data")).await?.iter().filter(|id| is_id(id)) {
            let is_old = self.parts.get(id).is_some_and(|parts| now_ms - parts.newest_ms > ABANDONED_AFTER_MS);
            let is_listed = self.backups.binary_search_by(|backup| backup.id.cmp(id)).is_ok();
            // A versioned bucket still lists the directories of deleted backups.
            let is_gone = !matches!(store.url(), bucket::Url::File(_))
                && !self.backups.is_empty()
                && !self.parts.contains_key(id);
            if !is_listed && !is_gone && (is_old || id.ends_with(&node_tag(node))) {
                tracing::info!("deleting the parts of the incomplete backup {id}");
                outcome = outcome.and(store.delete_all(&data_directory(name, id)).await);
            }
        }
        outcome
    }
}
