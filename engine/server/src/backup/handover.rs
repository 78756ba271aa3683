//! `backup-on-shutdown`: a standalone server leaves its data in the bucket, and its successor loads it unasked.
//!
//! Each start creates the object `starts/N`, with the next number, before it takes a write. The backup at a clean
//! shutdown records the N of its process. A start that is about to create N + 1 loads only a backup that records N.
//!
//! ```text
//!   start 7, writes, clean shutdown: backup "ends 7"    start 8 loads it
//!   start 8, writes, killed                             start 9 finds no backup that ends 8
//!   start 9, writes, its backup arrives after start 10  start 11 finds no backup that ends 10
//! ```
//!
//! Invariants
//! - The object is created after the load, so a start that fails to load leaves the proof intact.
//! - A process that has had a replica or a primary records no N, because another server may have newer data.
//! - A process that finds a later start at its shutdown creates another object, which voids the proofs of both.
//! - The objects are never deleted: a slow start could otherwise take a number a second time.

use std::fs::File;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use durability::persistence::Distributor;
use durability::persistence::data_files::FinishedSnapshot;
use environment::random_name;

use super::catalog;
use super::manifest::{Manifest, checksum, owned_slots};
use super::restore::{self, Source};
use super::store::{Store, block_on};
use super::{Context, Progress, probe, upload};
use crate::notify;

/// The newest backups that are searched for a proof.
const CANDIDATES_MAX: usize = 4;
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// What a start with `backup-on-shutdown` has found in the bucket.
pub struct Handover {
    /// The number of this start.
    pub number: u64,
    /// The backup to load instead of the snapshot file.
    current: Option<Manifest>,
}

impl Handover {
    /// Reads the bucket. Unless there is a backup to load, it also records this start.
    ///
    /// # Errors
    /// The bucket cannot be read or written.
    pub fn open(context: &Context) -> Result<Handover, String> {
        let name = context.own_identity().name;
        let search = async {
            let store = Store::open(&context.live)?;
            probe::check_uploads(&store, &name).await?.map_or(Ok(()), Err)?;
            let number = last_start(&store, &name).await? + 1;
            let current = final_backup(&store, &name, number - 1).await?;
            if current.is_none() {
                tracing::info!("no backup in {}/{name} is known to be current, so none is loaded", store.url());
            }
            let current = current.filter(|manifest| !is_snapshot_file(context, manifest));
            if current.is_none() {
                record_start(&store, &name, number).await?;
            }
            Ok(Handover { number, current })
        };
        block_on(context.live.environment(), search).map_err(refusal)
    }

    /// True if `load` must be called, in place of loading the snapshot file.
    pub fn has_backup(&self) -> bool {
        self.current.is_some()
    }

    /// Loads the backup and records this start. Clients are served afterwards.
    ///
    /// # Errors
    /// Either has failed. The server is told to stop.
    pub fn load(self, context: &Context, mut distributor: Distributor, stop: &AtomicBool) -> Result<(), String> {
        let sources = Vec::from_iter(self.current.map(|manifest| Source { manifest, slots: None, staged: None }));
        let loaded = restore::load(context, &sources, &mut distributor, &Progress { context, jobs: Vec::new() });
        let loaded = loaded.and_then(|_| distributor.take_error().map_or(Ok(()), Err));
        if stop.load(Ordering::Relaxed) {
            return Ok(());
        }
        let name = context.own_identity().name;
        let record = |()| {
            block_on(context.live.environment(), async {
                record_start(&Store::open(&context.live)?, &name, self.number).await
            })
        };
        loaded.and_then(record).map_err(refusal).inspect_err(|_| stop.store(true, Ordering::Relaxed))?;
        if context.replica_role.unless_stopping(|| context.saves.set_loading(false)) {
            // After a crash, the snapshot file is all there is.
            context.saves.schedule(false);
            notify::send_state(notify::READY);
        }
        Ok(())
    }
}

/// True if this server has or has had a replica or a primary, as far as its current state shows.
pub fn is_replicating(context: &Context) -> bool {
    let stats = context.primary_role.stats();
    // The first revision is the role at startup.
    context.replica_role.revision() > 1 || !stats.replicas.is_empty() || stats.sync_full > 0 || !stats.id.is_empty()
}

/// Uploads the snapshot of a clean shutdown, if there was one.
pub async fn upload_final(context: &Context, store: &Store, ends_start: Option<u64>) -> Result<(), String> {
    if context.saves.last_outcome() != Some(true) || !context.owns_data() {
        return Ok(());
    }
    if ends_start.is_none() {
        tracing::warn!("this server has used replication, so its successor will not load its last backup unasked");
    }
    let name = context.own_identity().name;
    let last = last_start(store, &name).await?;
    if ends_start.is_some_and(|number| number != last) {
        tracing::warn!("another server has run with the backup-name {name}, so no backup will be loaded unasked");
        record_start(store, &name, last + 1).await?;
    }
    let (stats, path) = (context.saves.stats(), context.files.snapshot());
    let file = File::open(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let manifest = Manifest { ends_start, ..Manifest::new(&context.own_identity(), stats.began_ms, owned_slots(None)) };
    let (file, progress) = (FinishedSnapshot { file, keys: stats.keys }, Progress { context, jobs: Vec::new() });
    upload::upload(context, store, manifest, file, &progress).await.map(drop)
}

/// On a standalone server without `backup-on-shutdown`: records this start if earlier ones have used the setting, so
/// that their last backup is not taken for current when the setting is turned on again.
pub async fn invalidate_earlier(context: &Context, store: &Store, start_number: Option<u64>) {
    let name = context.own_identity().name;
    let record = async || match last_start(store, &name).await? {
        0 => Ok(()),
        number => record_start(store, &name, number + 1).await,
    };
    while start_number.is_none() && context.clustering.is_none() && record().await.is_err() {
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

fn refusal(why: String) -> String {
    format!("backup-on-shutdown: {why}. Fix that, or set backup-on-shutdown to no to start without the backup")
}

async fn last_start(store: &Store, name: &str) -> Result<u64, String> {
    let mut last = 0;
    store.list(&format!("{name}/starts"), |number, _| last = number.parse::<u32>().unwrap_or(0).max(last)).await?;
    Ok(last.into())
}

async fn record_start(store: &Store, name: &str, number: u64) -> Result<(), String> {
    match store.create(&format!("{name}/starts/{number:010}"), random_name().into()).await? {
        true => Ok(()),
        false => Err(format!("another server with the backup-name {name} has just started")),
    }
}

async fn final_backup(store: &Store, name: &str, start: u64) -> Result<Option<Manifest>, String> {
    for id in catalog::ids(store, name).await?.iter().rev().take(CANDIDATES_MAX) {
        let manifest = catalog::read_manifest(store, name, id).await?.transpose();
        let manifest = manifest.map_err(|why| format!("the backup {id} {why}"))?;
        if manifest.as_ref().is_some_and(|manifest| manifest.ends_start == Some(start)) {
            return Ok(manifest);
        }
    }
    Ok(None)
}

/// True if the snapshot file is the one that was uploaded. Its last part ends with a checksum of the whole.
fn is_snapshot_file(context: &Context, manifest: &Manifest) -> bool {
    let Ok(file) = File::open(context.files.snapshot()) else { return false };
    let is_same = |index: u64| {
        let part = upload::read_part(&file, index * manifest.part_bytes, manifest.part_length(index));
        part.is_ok_and(|part| checksum(&part) == manifest.checksums[index as usize])
    };
    // The last part may be shorter than that checksum.
    file.metadata().is_ok_and(|it| it.len() == manifest.backup.bytes)
        && (0..manifest.part_count()).rev().take(2).all(is_same)
}
