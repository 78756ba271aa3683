//! Takes one backup: gets a snapshot file, uploads its parts, and then writes the manifest.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use cache::{BackupScope, BackupSnapshot};
use durability::persistence::data_files::FinishedSnapshot;
use durability::persistence::sealed;
use futures_util::{StreamExt, TryStreamExt, stream};
use settings::human_bytes;
use status::backups::{Backup, Retention};

use super::catalog::Catalog;
use super::manifest::{Manifest, checksum, data_directory, manifest_name, owned_slots, parts_in_flight};
use super::store::Store;
use super::{Context, Progress, probe};

/// How often a backup of the SSD starts again so that another snapshot need not wait.
const YIELDS_MAX: u32 = 3;
pub const NOT_PRIMARY: &str = "this server is a replica or has no slots; backups are taken and restored on primaries";

/// Takes a backup now.
pub async fn take(context: &Context, store: &Store, progress: &Progress<'_>) -> Result<Backup, String> {
    if !context.owns_data() {
        return Err(NOT_PRIMARY.to_owned());
    }
    progress.step("contacting the bucket", 0);
    let name = context.own_identity().name;
    // A full target would otherwise stay full.
    let _ = clean_up(context, store, &Catalog::read(store, &name).await?, None).await;
    // No snapshot is taken for a bucket that would refuse it.
    probe::check_uploads(store, &name).await?.inspect(|warning| tracing::warn!("{warning}"));
    progress.step("taking a snapshot", 0);
    let stream = context.primary_role.stats();
    let (snapshot, file) = snapshot(context).await?;
    let slots = owned_slots(snapshot.view.as_ref());
    if !snapshot.is_primary || slots.is_empty() {
        return Err("this server has lost its lease, its slots or its role as a primary".to_owned());
    }
    if snapshot.scope != BackupScope::Memory && owned_slots(context.view().as_ref()) != slots {
        return Err("a failover or migration happened while the SSD tier was read; repeat the backup".to_owned());
    }
    let mut manifest = Manifest::new(&context.identity(snapshot.view.as_ref()), snapshot.began_ms, slots);
    manifest.backup.omitted_keys = snapshot.omitted_keys;
    let manifest = Manifest { replication_id: stream.id, replication_offset: stream.offset, ..manifest };
    upload(context, store, manifest, file, progress).await
}

/// Stores a snapshot file under `manifest`, and applies the retention.
pub async fn upload(
    context: &Context,
    store: &Store,
    mut manifest: Manifest,
    FinishedSnapshot { file, keys }: FinishedSnapshot,
    progress: &Progress<'_>,
) -> Result<Backup, String> {
    let began_ms = context.now_ms();
    manifest.backup.keys = keys;
    manifest.backup.bytes = file.metadata().map_err(unreadable)?.len();
    manifest.backup.is_encrypted = sealed::is_sealed(&file).map_err(unreadable)?;
    let Backup { name, id, bytes, omitted_keys, .. } = manifest.backup.clone();
    progress.step("uploading", bytes);
    let in_flight = parts_in_flight(context.live.settings().maxmemory);
    match put_parts(store, &manifest, file, in_flight, progress).await {
        Ok(checksums) => manifest.checksums = checksums,
        Err(why) => {
            // What this leaves is deleted before the next backup.
            let _ = store.delete_all(&data_directory(&name, &id)).await;
            return Err(why);
        }
    }
    let json = serde_json::to_vec(&manifest).expect("the manifest is plain data");
    // After an error the manifest may still arrive, so the parts stay until the next backup.
    if !store.create(&manifest_name(&name, &id), json.into()).await? {
        return Err(format!("another server has stored a backup {id}; give each server its own backup-name"));
    }
    progress.step("deleting old backups", 0);
    let catalog = Catalog::read(store, &name).await.inspect_err(|why| tracing::warn!("cannot list old backups: {why}"));
    let listed = catalog.iter().flat_map(|it| &it.backups).find(|it| it.id == id && !it.slots.is_empty());
    if let Some(damage) = listed.and_then(|it| it.damage.as_ref()) {
        return Err(format!("the backup {id} {damage} just after its upload"));
    }
    let (size, took_ms) = (human_bytes(bytes), context.now_ms().saturating_sub(began_ms));
    tracing::info!("backup {id} stored: {keys} keys, {size}, in {took_ms} ms, at {}/{name}", store.url());
    if omitted_keys > 0 {
        tracing::warn!("backup {id} leaves out {omitted_keys} keys on the SSD; see l2-backups");
    }
    // A listing that lacks the new backup would make its parts look abandoned.
    manifest.backup.retention_error = match (&catalog, listed) {
        (Ok(catalog), Some(_)) => clean_up(context, store, catalog, Some(&manifest.backup)).await.err(),
        (Ok(_), None) => Some("the bucket does not list the new backup".to_owned()),
        (Err(why), _) => Some(why.clone()),
    };
    Ok(manifest.backup)
}

/// Applies the retention, and deletes abandoned uploads. `completed` is the backup that has just been stored.
async fn clean_up(
    context: &Context,
    store: &Store,
    catalog: &Catalog,
    completed: Option<&Backup>,
) -> Result<(), String> {
    let (identity, slots, now_ms) = (context.own_identity(), owned_slots(context.view().as_ref()), context.now_ms());
    let settings = context.live.settings().clone();
    let [last, daily, weekly] =
        [settings.backup_keep, settings.backup_keep_daily, settings.backup_keep_weekly].map(|it| it as usize);
    let is_own = |it: &&Backup| it.cluster == identity.cluster && it.slots == slots && it.taken_ms <= now_ms;
    let mut outcome = catalog.sweep(store, &identity.name, &identity.node).await;
    if let Some(own) = completed.or_else(|| catalog.backups.iter().rfind(is_own)) {
        outcome = outcome.and(catalog.prune(store, own, Retention { last, daily, weekly }, now_ms).await);
    }
    outcome.inspect_err(|why| tracing::warn!("cannot delete old backups: {why}"))
}

/// Reads one part of a snapshot file.
pub fn read_part(file: &File, offset: u64, length: u64) -> Result<Vec<u8>, String> {
    let mut part = vec![0; length as usize];
    file.read_exact_at(&mut part, offset).map_err(unreadable)?;
    Ok(part)
}

async fn snapshot(context: &Context) -> Result<(BackupSnapshot, FinishedSnapshot), String> {
    let settings = context.live.settings().clone();
    let finished = || context.saves.stats().backup.filter(|snapshot| context.saves.current() != Some(snapshot.number));
    let (mut has_ssd_items, mut attempts) = (settings.l2_backups && !settings.l2_path.is_empty(), 0);
    loop {
        attempts += 1;
        let scope =
            if has_ssd_items { BackupScope::All { may_yield: attempts <= YIELDS_MAX } } else { BackupScope::Memory };
        context.saves.request_backup_snapshot(scope);
        let snapshot = context.live.environment().until_some(finished).await;
        let took_s = context.now_ms().saturating_sub(snapshot.began_ms) / 1000;
        if has_ssd_items && settings.save.iter().any(|point| point.seconds < took_s) {
            tracing::warn!(
                "save points waited {took_s} s for a backup of the SSD; see l2-transfer-rate and l2-backups"
            );
        }
        match context.files.take_for_backup(snapshot.number) {
            Some(Err(why)) if has_ssd_items => {
                tracing::warn!("backing up only the keys in memory: {why}");
                has_ssd_items = false;
            }
            Some(file) => return Ok((snapshot, file?)),
            // Another snapshot has replaced it.
            None => {}
        }
    }
}

async fn put_parts(
    store: &Store,
    manifest: &Manifest,
    file: File,
    in_flight: usize,
    progress: &Progress<'_>,
) -> Result<Vec<String>, String> {
    let file = Arc::new(file);
    let put = async |index: u64| {
        let (file, offset, length) = (Arc::clone(&file), index * manifest.part_bytes, manifest.part_length(index));
        let read = move || read_part(&file, offset, length).map(|part| (checksum(&part), Bytes::from(part)));
        let (checksum, part) = store.environment.run_job(read).await?;
        store.put(&manifest.part_name(index), part).await?;
        progress.add(length);
        Ok(checksum)
    };
    stream::iter(0..manifest.part_count()).map(&put).buffered(in_flight).try_collect().await
}

fn unreadable(error: impl std::fmt::Display) -> String {
    format!("cannot read the snapshot: {error}")
}
