//! Replaces a primary's data with its slots from some backups.
//!
//! ```text
//!   empty:     --------------------------+
//!   has data:  copy to `dir`, verify ----+--> data removed, -LOADING --> load --> serve --> files and replicas follow
//!                                                                          +--failed--> data removed --> serve
//! ```
//!
//! Invariants
//! - No client sees a part of a backup, or a backup mixed with other data.
//! - Existing data is removed only once the backups are verified on the local disk, so the bucket no longer matters.
//!   If that disk fails during the load, they are loaded from the bucket. If that fails too, the old files are kept.
//! - A restore is reported as done only when the snapshot file or the AOF has the new data.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::time::Duration;

use cache::rdb::{FileEntry, FileParser};
use cache::{BackupRequest, DATABASE_COUNT, PrimaryStats, SLOT_COUNT};
use durability::persistence::{Distributor, aside, key_file, sealed};
use environment::FOREVER;
use l2::DataKey;
use reactor::CoreMessage;
use settings::human_bytes;
use status::backups::{Backup, OwnedSlots, Restored, newest_by_slot};

use super::download::Download;
use super::manifest::{Manifest, owned_slots};
use super::store::{Store, block_on};
use super::upload::NOT_PRIMARY;
use super::{Context, Progress, catalog};

/// How long the replicas may take to connect again.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const COPIED_AT_ONCE: usize = 1 << 20;
const STOPPING: &str = "the server is shutting down";
const HAS_CHANGED: &str = "this server's slots or role changed during the restore";
const HAS_DATA: &str = "this server has data; nothing was changed. To replace the data, give --replace";
const HAS_SSD: &str = "this server's SSD tier may have data; nothing was changed. To replace the data, give --replace";

/// A backup, and the slots to load from it.
pub struct Source {
    pub manifest: Manifest,
    /// By slot; `None` for all.
    pub slots: Option<Vec<bool>>,
    /// A local copy without a name, and the keys that it was verified with.
    pub staged: Option<(File, Vec<DataKey>)>,
}

/// Reports how many bytes are read.
struct Metered<'m, R>(R, &'m dyn Fn(u64));

impl<R: Read> Read for Metered<'_, R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.0.read(into).inspect(|length| self.1(*length as u64))
    }
}

/// Runs restores, one at a time.
pub async fn serve(context: Context) {
    let next = || context.saves.backups().take(|request| matches!(request, BackupRequest::Restore { .. }));
    let environment = context.live.environment();
    while let (number, BackupRequest::Restore { name, ids, replaces }) = environment.until_some(next).await {
        let context = context.clone();
        environment.run_job(move || run(&context, number, &name, &ids, replaces)).await;
    }
}

/// Reads backups as a restore would, one at a time, and changes nothing.
pub async fn serve_verifications(context: Context) {
    let next = || context.saves.backups().take(|request| matches!(request, BackupRequest::Verify(..)));
    let environment = context.live.environment();
    while let (number, BackupRequest::Verify(name, id)) = environment.until_some(next).await {
        let context = context.clone();
        let job = move || {
            let progress = Progress { context: &context, jobs: vec![number] };
            let sources = sources(&context, &name, &[id], &owned_slots(None));
            progress.end(sources.and_then(|sources| verify(&context, &sources, &progress)));
        };
        environment.run_job(job).await;
    }
}

fn run(context: &Context, number: u64, name: &str, ids: &[String], replaces: bool) {
    let progress = Progress { context, jobs: vec![number] };
    context.saves.backups().restored_ms = u64::MAX;
    let mut marks = Vec::new();
    let outcome = restore(context, (name, ids), replaces, &mut marks, &progress);
    // A mark that stays behind expires.
    let _ = set_marks(context, &marks, false);
    let now_ms = context.now_ms();
    context.saves.backups().restored_ms = now_ms;
    outcome.as_ref().err().into_iter().for_each(|why| tracing::error!("restore failed: {why}"));
    progress.end(outcome);
}

fn restore(
    context: &Context,
    (name, ids): (&str, &[String]),
    replaces: bool,
    marks: &mut Vec<String>,
    progress: &Progress<'_>,
) -> Result<Restored, String> {
    let (revision, slots) = (context.replica_role.revision(), owned_slots(context.view().as_ref()));
    if !context.owns_data() {
        return Err(NOT_PRIMARY.to_owned());
    }
    progress.step("reading the manifests", 0);
    let mut sources = sources(context, name, ids, &slots)?;
    let node = context.own_identity().node;
    marks.extend(sources.iter().map(|source| catalog::restore_mark(&source.manifest.backup, &node, context.now_ms())));
    // A restore needs no permission to write.
    set_marks(context, marks, true)
        .unwrap_or_else(|why| tracing::warn!("cannot protect the backup from deletion: {why}"));
    let is_unchanged = || context.replica_role.is_current(revision) && owned_slots(context.view().as_ref()) == slots;
    let (before, has_ssd) = (context.primary_role.stats(), !context.live.settings().l2_path.is_empty());
    let mut distributor = match (!has_ssd).then(|| begin(context, revision, false)).transpose()?.flatten() {
        Some(distributor) => distributor,
        None if !replaces => return Err(if has_ssd { HAS_SSD } else { HAS_DATA }.to_owned()),
        None => {
            let staged = stage(context, &mut sources, progress).and_then(|()| verify(context, &sources, progress));
            context.wait_until(|| staged.is_err() || context.saves.current().is_none());
            let ready = staged.and_then(|()| is_unchanged().then_some(()).ok_or_else(|| HAS_CHANGED.to_owned()));
            ready.map_err(|why| format!("{why}; nothing was changed"))?;
            begin(context, revision, true)?.ok_or(STOPPING)?
        }
    };
    let restored = load_any_copy(context, &mut sources, &mut distributor, progress)?;
    end_loading(context);
    // The snapshot may need the space of the copies.
    drop(sources);
    if !context.replica_role.is_current(revision) {
        return Err(HAS_CHANGED.to_owned());
    }
    context.saves.backups().stats.restores += 1;
    persist(context, &before, progress).map_err(|why| format!("the data is restored, but {why}"))?;
    let missing_replicas = await_replicas(context, &before, progress);
    distributor.take_error().map_or(Ok(()), |why| Err(format!("the other data is restored, but {why}")))?;
    // A failover during the load reaches the cores only after it.
    is_unchanged().then_some(Restored { missing_replicas, ..restored }).ok_or_else(|| HAS_CHANGED.to_owned())
}

/// Loads the local copies if there are any and they can be read, and otherwise those in the bucket. After an error the
/// server is empty, and serves clients again.
fn load_any_copy(
    context: &Context,
    sources: &mut [Source],
    distributor: &mut Distributor,
    progress: &Progress<'_>,
) -> Result<Restored, String> {
    let mut kept = String::new();
    let had_data = sources.iter().any(|source| source.staged.is_some());
    loop {
        // The old data is gone, so one value must not fail the whole restore.
        distributor.report.is_restore.store(true, Ordering::Relaxed);
        let why = match load(context, sources, distributor, progress) {
            Ok(restored) => return Ok(restored),
            Err(why) => why,
        };
        *distributor = discard(context).ok_or(STOPPING)?;
        if sources.iter_mut().filter_map(|source| source.staged.take()).count() > 0 {
            tracing::warn!("the local copy of {why}; loading it from the bucket");
            continue;
        }
        if had_data {
            let settings = context.live.settings().clone();
            let to = settings.dir.join(format!("before-restore-{}", context.now_ms()));
            match aside::link_files(&settings, &to) {
                Ok(()) if to.exists() => kept = format!(", and its old files are in {}", to.display()),
                Ok(()) => {}
                Err(error) => kept = format!(", and its old files cannot be kept: {error}"),
            }
        }
        await_cores(context, distributor)?;
        end_loading(context);
        return Err(format!("{why}; this server is now empty{kept}"));
    }
}

fn set_marks(context: &Context, marks: &[String], are_set: bool) -> Result<(), String> {
    let store = Store::open(&context.live)?;
    block_on(context.live.environment(), async {
        for mark in marks {
            if are_set { store.put(mark, "".into()).await? } else { store.delete(mark).await? }
        }
        Ok(())
    })
}

/// Copies the backups into `dir`, still encrypted.
fn stage(context: &Context, sources: &mut [Source], progress: &Progress<'_>) -> Result<(), String> {
    let (settings, bytes) = (context.live.settings().clone(), total_bytes(sources));
    let unwritable =
        |error: io::Error| format!("cannot copy {} to {}: {error}", human_bytes(bytes), settings.dir.display());
    // Filling the disk would also fail the writes to the AOF.
    if rustix::fs::statvfs(&settings.dir)
        .is_ok_and(|it| it.f_blocks > 0 && it.f_bavail.saturating_mul(it.f_frsize) < bytes)
    {
        return Err(unwritable(io::ErrorKind::StorageFull.into()));
    }
    progress.step("downloading", bytes);
    let mut buffer = vec![0; COPIED_AT_ONCE];
    for Source { manifest, staged, .. } in sources {
        let unreadable = |error| format!("the backup {} cannot be read: {error}", manifest.backup.id);
        let mut file = context.live.environment().file(tempfile::tempfile_in(&settings.dir).map_err(unwritable)?);
        let mut download = Download::start(context, manifest)?;
        while let length @ 1.. = download.read(&mut buffer).map_err(unreadable)? {
            file.write_all(&buffer[..length]).map_err(unwritable)?;
            progress.add(length as u64);
        }
        file.sync_data().map_err(unwritable)?;
        *staged = Some((file.inner, key_file::save_keys(&settings)?));
    }
    Ok(())
}

fn verify(context: &Context, sources: &[Source], progress: &Progress<'_>) -> Result<(), String> {
    progress.step("verifying", total_bytes(sources));
    sources.iter().try_for_each(|source| read(context, source, None, &|bytes| progress.add(bytes)))
}

/// Loads the backups into cores that are empty and answer `-LOADING`. An entry that they refuse is an error of
/// `distributor`.
pub fn load(
    context: &Context,
    sources: &[Source],
    distributor: &mut Distributor,
    progress: &Progress<'_>,
) -> Result<Restored, String> {
    let (began_ms, bytes) = (context.now_ms(), total_bytes(sources));
    progress.step("loading", bytes);
    context.saves.note_load(|load| (load.began_s, load.bytes, load.loaded_bytes) = (began_ms / 1000, bytes, 0));
    let on_read = |bytes| {
        progress.add(bytes);
        context.saves.note_load(|load| load.loaded_bytes += bytes);
    };
    let outcome = sources.iter().try_for_each(|source| read(context, source, Some(&mut *distributor), &on_read));
    await_cores(context, distributor)?;
    outcome?;
    let report = &distributor.report;
    let [stored, expired, evicted] =
        [&report.stored, &report.expired, &report.evicted].map(|it| it.load(Ordering::Relaxed));
    let (keys, load_ms) = (stored.saturating_sub(evicted), context.now_ms().saturating_sub(began_ms));
    context.saves.note_load(|load| (load.keys, load.expired_keys) = (keys, expired));
    let oldest = sources.first().map_or("no backup", |source| &source.manifest.backup.id);
    let others = if sources.len() > 1 { format!(" and {} later ones", sources.len() - 1) } else { String::new() };
    tracing::info!("restored {keys} keys in {load_ms} ms from {oldest}{others}; {expired} had expired");
    if evicted > 0 {
        tracing::warn!("{evicted} keys of the backup are missing: neither memory nor an SSD tier has kept them");
    }
    Ok(Restored { keys, expired, evicted, load_ms, missing_replicas: 0 })
}

/// The backups that are the newest for some of the `owned` slots, oldest first, so that newer functions win.
fn sources(context: &Context, name: &str, ids: &[String], owned: &[OwnedSlots]) -> Result<Vec<Source>, String> {
    let store = Store::open(&context.live)?;
    let mut manifests = block_on(context.live.environment(), async {
        let mut manifests = Vec::new();
        for id in ids {
            let found = catalog::read_manifest(&store, name, id).await?;
            let found = found.unwrap_or_else(|| Err(format!("does not exist in {}/{name}", store.url())));
            manifests.push(found.map_err(|why| format!("the backup {id} {why}"))?);
        }
        Ok(manifests)
    })?;
    manifests.sort_by_key(|manifest| manifest.backup.taken_ms);
    let backups: Vec<&Backup> = manifests.iter().map(|manifest| &manifest.backup).collect();
    if backups.iter().any(|backup| backup.cluster != backups[0].cluster) {
        return Err("these backups are from different clusters".to_owned());
    }
    let is_owned =
        |slot: &u16| owned.get(owned.partition_point(|it| it.last < *slot)).is_some_and(|it| it.first <= *slot);
    let mut wanted: Vec<Option<Vec<bool>>> = vec![None; manifests.len()];
    for (slots, index) in newest_by_slot(&backups).into_iter().filter_map(|(slots, index)| Some((slots, index?))) {
        for slot in slots.filter(is_owned) {
            wanted[index].get_or_insert_with(|| vec![false; SLOT_COUNT.into()])[usize::from(slot)] = true;
        }
    }
    let source = |(manifest, slots): (Manifest, Option<Vec<bool>>)| {
        Some(Source { manifest, slots: Some(slots?).filter(|slots| slots.contains(&false)), staged: None })
    };
    Ok(manifests.into_iter().zip(wanted).filter_map(source).collect())
}

fn total_bytes(sources: &[Source]) -> u64 {
    sources.iter().map(|source| source.manifest.backup.bytes).sum()
}

/// Parses a backup, and passes the wanted keys to the cores if there is a distributor.
fn read(
    context: &Context,
    Source { manifest, slots, staged }: &Source,
    mut distributor: Option<&mut Distributor>,
    on_read: &dyn Fn(u64),
) -> Result<(), String> {
    let bad = |what: String| format!("the backup {} {what}", manifest.backup.id);
    let unreadable = |error: io::Error| bad(format!("cannot be read: {error}"));
    let settings = context.live.settings().clone();
    let (bytes, keys): (Box<dyn Read>, _) = match staged {
        Some((file, keys)) => (Box::new((&*file).rewind().map(|()| file).map_err(unreadable)?), keys.clone()),
        None => (Box::new(Download::start(context, manifest)?), key_file::save_keys(&settings)?),
    };
    let source = sealed::open(Metered(bytes, on_read), &keys).map_err(unreadable)?;
    let mut parts = FileParser::new(source).map_err(|error| bad(error.to_string()))?;
    let is_wanted = |key: &[u8]| slots.as_ref().is_none_or(|slots| slots[usize::from(cache::slot(key))]);
    let (mut database, database_count) = (0, if context.clustering.is_some() { 1 } else { DATABASE_COUNT as u64 });
    loop {
        let part = match &mut distributor {
            Some(distributor) => distributor.next_part_if(&mut parts, is_wanted),
            None => parts.next_in_chunks(&mut |_, _| {}),
        };
        match (part.map_err(|error| bad(error.to_string()))?, &mut distributor) {
            _ if context.has_ended() => return Err(STOPPING.to_owned()),
            (None, _) => return Ok(()),
            (Some(FileEntry::Database(number)), _) => database = number,
            (Some(FileEntry::Item { .. }), _) if database >= database_count => {
                return Err(bad(format!("has keys in database {database}, which does not exist here")));
            }
            (Some(FileEntry::Item { key, expires_at_ms, notes, value }), Some(distributor)) if is_wanted(&key) => {
                distributor.item(database as usize, key, expires_at_ms, notes, value);
            }
            (Some(FileEntry::Library(code)), Some(distributor)) => distributor.library(code),
            (Some(FileEntry::Dictionaries(update)), Some(distributor)) => distributor.dictionaries(&update),
            (Some(FileEntry::Index { database, definition }), Some(to)) => to.index(database, &definition),
            (Some(FileEntry::Module { .. }), _) => return Err(bad("has a module value".to_owned())),
            (Some(FileEntry::Item { .. } | FileEntry::Library(_) | FileEntry::Dictionaries(_)), _) => {}
            (Some(FileEntry::Index { .. }), None) => {}
        }
    }
}

/// Starts the loading state with empty cores. `None` if there is data and `may_remove` is false.
fn begin(context: &Context, revision: u64, may_remove: bool) -> Result<Option<Distributor>, String> {
    context.wait_until(|| context.saves.current().is_none());
    if context.saves.is_loading() {
        return Err("this server is still loading its data".to_owned());
    }
    // This is how a replica tells the cores that a complete snapshot will replace their data.
    context.replica_role.update_stats(revision, |stats| stats.has_snapshot = may_remove);
    let distributor = clear(context, revision);
    context.replica_role.update_stats(revision, |stats| stats.has_snapshot = false);
    match distributor {
        None if !context.replica_role.is_current(revision) => Err(NOT_PRIMARY.to_owned()),
        None if context.replica_role.is_stopping() => Err(STOPPING.to_owned()),
        distributor => Ok(distributor),
    }
}

/// Asks the cores to remove all data, as for a full sync. That also ends the streams to the replicas and the AOF.
fn clear(context: &Context, revision: u64) -> Option<Distributor> {
    let (reply, owners) = mpsc::channel();
    context.inboxes[0].send(CoreMessage::ClearForFullSync(reply, revision));
    // Without a timeout, because even a late request removes the data.
    let owners = context.live.environment().receive(&owners, FOREVER).ok()?;
    let (distributor, inputs) =
        Distributor::for_owners(context.live.environment(), context.inboxes.len(), context.routing, owners);
    for (inbox, input) in context.inboxes.iter().zip(inputs) {
        inbox.send(CoreMessage::Load(Box::new(input)));
    }
    Some(distributor)
}

fn await_cores(context: &Context, distributor: &mut Distributor) -> Result<(), String> {
    distributor.finish(|| context.has_ended()).then_some(()).ok_or_else(|| STOPPING.to_owned())
}

/// Removes a partial load, and starts another. `None` once the cores have stopped.
fn discard(context: &Context) -> Option<Distributor> {
    while !context.has_ended() {
        match clear(context, context.replica_role.revision()) {
            None => context.wait_until(|| !context.replica_role.is_stopping()),
            distributor => return distributor,
        }
    }
    None
}

/// Serves clients again, but not during a shutdown: that has decided to keep the old files.
fn end_loading(context: &Context) {
    context.wait_until(|| context.replica_role.unless_stopping(|| context.saves.set_loading(false)));
}

/// Waits until a restart would load the new data instead of the old.
fn persist(context: &Context, before: &PrimaryStats, progress: &Progress<'_>) -> Result<(), String> {
    progress.step("saving", 0);
    let has_save_points = !context.live.settings().save.is_empty();
    let saved_after = has_save_points.then(|| context.saves.schedule(false));
    let mut outcome = Err(STOPPING.to_owned());
    context.wait_until(|| {
        let (saves, aof) = (context.saves.stats(), context.primary_role.stats().aof);
        let is_saved = saved_after.is_none_or(|number| saves.ended_for_file > number);
        let has_rewritten = aof.rewrites.count > before.aof.rewrites.count && !aof.is_rewriting;
        outcome = if let Some(why) = saves.failure.filter(|_| has_save_points && is_saved) {
            Err(format!("no snapshot of it is saved: {why}"))
        } else if aof.is_on && aof.rewrites.consecutive_failures > before.aof.rewrites.consecutive_failures {
            Err("the rewrite of the append-only file has failed; see the log".to_owned())
        } else if is_saved && (!aof.is_on || has_rewritten && !aof.needs_rewrite) {
            Ok(())
        } else {
            return false;
        };
        true
    });
    outcome
}

/// Waits for the full syncs of the replicas that were connected `before`. Returns how many did not come back.
fn await_replicas(context: &Context, before: &PrimaryStats, progress: &Progress<'_>) -> u64 {
    progress.step("syncing the replicas", 0);
    // The missing replicas, and whether any is syncing.
    let state = || {
        let stats = context.primary_role.stats();
        let synced = stats.replicas.iter().filter(|replica| stats.id != before.id && replica.has_acknowledged).count();
        (before.replicas.len().saturating_sub(synced), stats.replicas.len() > synced)
    };
    context.live.environment().wait_until(RECONNECT_TIMEOUT, || context.has_ended() || state().0 == 0);
    context.wait_until(|| matches!(state(), (0, _) | (_, false)));
    state().0 as u64
}
