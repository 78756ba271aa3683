//! The warm start: a primary stores the names of its hot origin keys, and its successor reads them from their origins.
//!
//! Invariants
//! - Every value comes from its origin, through the same path as a client's read. Keys that are cached cost no query.
//! - At most `backup-warm-rate` keys per second are read, and none while an origin fails or refuses queries.
//! - A list is overwritten only after it has been read, so a node that has just started does not erase it.

use std::cell::RefCell;
use std::time::Duration;

use cache::Origins;
use durability::persistence::key_file;
use tokio::time::sleep;

use super::Context;
use super::hot_keys::{Capacity, HotKeys, decode, split};
use super::manifest::owned_slots;
use super::store::Store;

const SAMPLE_EVERY: Duration = Duration::from_millis(100);
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// The pause after an origin has shown signs of overload.
const BACK_OFF: Duration = Duration::from_secs(1);
const STEPS_PER_S: u64 = 20;
/// The list takes at most this fraction of `maxmemory`, and at most `LIST_BYTES_MAX`.
const MEMORY_DIVISOR: u64 = 32;
const LIST_BYTES_MAX: u64 = 256 << 20;
/// A node whose shard has no list looks for its keys in this many lists of other shards.
const OTHER_LISTS_MAX: usize = 32;

pub async fn run(context: &Context, store: &Store) {
    let Some(origins) = &context.origins else { return };
    let hot = RefCell::new(HotKeys::default());
    let is_on = || capacity(context).keys > 0 && !origins.sources().is_empty();
    let count = async {
        loop {
            let is_on = is_on();
            context.saves.backups().samples_reads = is_on;
            let reads = std::mem::take(&mut context.saves.backups().reads);
            hot.borrow_mut().count(&reads, capacity(context));
            sleep(SAMPLE_EVERY).await;
        }
    };
    let transfer = async {
        // The number of restores when the keys were last warmed. A restore removes them.
        let (mut warmed_at, mut stored_ms, mut has_failed) = (None, 0, false);
        loop {
            sleep(SAMPLE_EVERY).await;
            let restores = Some(context.saves.backups().stats.restores);
            let interval_ms = context.live.settings().backup_hot_keys_interval.as_millis() as u64;
            let outcome = if !is_on() || !may_store(context) {
                warmed_at = warmed_at.filter(|_| context.owns_data());
                continue;
            } else if warmed_at != restores {
                warm(context, store, origins, &hot).await.map(|()| warmed_at = restores)
            } else if context.now_ms() >= stored_ms + interval_ms && hot.borrow().has_changed {
                store_list(context, store, &hot).await
            } else {
                continue;
            };
            stored_ms = context.now_ms();
            if let Err(why) = &outcome {
                (!has_failed).then(|| tracing::warn!("cannot transfer the list of hot keys: {why}"));
                sleep(RETRY_AFTER).await;
            }
            has_failed = outcome.is_err();
        }
    };
    tokio::join!(count, transfer);
}

fn capacity(context: &Context) -> Capacity {
    let settings = context.live.settings();
    let bytes = (settings.maxmemory / MEMORY_DIVISOR).min(LIST_BYTES_MAX) as usize;
    Capacity { keys: settings.backup_hot_keys as usize, bytes }
}

/// True if the cores would store what an origin returns.
fn may_store(context: &Context) -> bool {
    let is_covered = |(view, _): (std::sync::Arc<cluster::View>, _)| {
        view.assigned_slots() == usize::from(cache::SLOT_COUNT)
            || !context.live.settings().cluster_require_full_coverage
    };
    context.is_serving() && context.view().is_none_or(is_covered)
}

async fn store_list(context: &Context, store: &Store, hot: &RefCell<HotKeys>) -> Result<(), String> {
    let (identity, keys) = (context.own_identity(), key_file::save_keys(&context.live.settings().clone())?);
    let list = hot.borrow_mut().encode(capacity(context), keys.first());
    store.put(&format!("{}/hot-keys/{}", identity.name, identity.shard), list.into()).await
}

async fn warm(context: &Context, store: &Store, origins: &Origins, hot: &RefCell<HotKeys>) -> Result<(), String> {
    let (list, began_ms) = (read_lists(context, store).await?, context.now_ms());
    hot.borrow_mut().inherit(split(&list), capacity(context));
    let (mut keys, total) = (split(&list).peekable(), split(&list).count() as u64);
    let (mut left, mut troubles) = (total, trouble_count(context, origins));
    if total > 0 {
        tracing::info!("warming {total} hot keys through their origins");
    }
    while keys.peek().is_some() && context.owns_data() && capacity(context).keys > 0 {
        context.saves.backups().stats.unwarmed_keys = left;
        let before = std::mem::replace(&mut troubles, trouble_count(context, origins));
        if troubles.is_none() || troubles > before || !may_store(context) {
            sleep(BACK_OFF).await;
            continue;
        }
        let rate = u64::from(context.live.settings().backup_warm_rate);
        let step: Vec<Vec<u8>> = keys.by_ref().take(rate.div_ceil(STEPS_PER_S) as usize).map(<[u8]>::to_vec).collect();
        let count = step.len() as u64;
        origins.warm(step);
        left -= count;
        context.saves.backups().stats.warmed_keys += count;
        sleep(Duration::from_micros(count * 1_000_000 / rate)).await;
    }
    context.saves.backups().stats.unwarmed_keys = 0;
    if total > 0 {
        tracing::info!("warmed {} hot keys in {} ms", total - left, context.now_ms().saturating_sub(began_ms));
    }
    Ok(())
}

/// The queries that origins have refused or that have timed out; `None` while an origin fails.
fn trouble_count(context: &Context, origins: &Origins) -> Option<u64> {
    let stats: Vec<_> = origins.sources().iter().flat_map(|source| source.stats(context.now_ms())).collect();
    let sum = |names: &[&str]| stats.iter().filter(|(name, _)| names.contains(name)).map(|(_, count)| count).sum();
    let (failing, troubles): (u64, u64) = (sum(&["failing"]), sum(&["refused", "timeouts"]));
    (failing == 0).then_some(troubles)
}

/// The listed keys of this server's slots: from its shard's list, or else from the newest lists of other shards.
async fn read_lists(context: &Context, store: &Store) -> Result<Vec<u8>, String> {
    let (identity, slots) = (context.own_identity(), owned_slots(context.view().as_ref()));
    let (directory, mut shards) = (format!("{}/hot-keys", identity.name), Vec::new());
    store.list(&directory, |shard, object| shards.push((object.modified_ms, shard.to_owned()))).await?;
    if shards.iter().any(|(_, shard)| *shard == identity.shard) {
        shards.retain(|(_, shard)| *shard == identity.shard);
    }
    shards.sort_unstable();
    let is_owned = |slot| slots.get(slots.partition_point(|run| run.last < slot)).is_some_and(|run| run.first <= slot);
    let (mut own, mut count, capacity) = (Vec::new(), 0, capacity(context));
    for (_, shard) in shards.iter().rev().take(OTHER_LISTS_MAX) {
        let Some(object) = store.get(&format!("{directory}/{shard}"), LIST_BYTES_MAX).await? else { continue };
        let list = decode(&object, &key_file::save_keys(&context.live.settings().clone())?);
        let list = list.inspect_err(|why| tracing::warn!("ignoring a list of hot keys: {why}")).unwrap_or_default();
        for key in split(&list).filter(|key| is_owned(cache::slot(key))) {
            if count < capacity.keys && own.len() < capacity.bytes {
                own.extend_from_slice(&(key.len() as u16).to_le_bytes());
                own.extend_from_slice(key);
                count += 1;
            }
        }
    }
    Ok(own)
}
