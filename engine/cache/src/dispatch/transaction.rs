//! Transactions and WATCH: memory limits, registration of watched keys, and cleanup.

use hashbrown::HashTable;
use interface::CommandError;
use item::Key;
use protocol::Arg;

use crate::dispatch::Cache;
use crate::session::{ClientIndex, Transaction, Watch, WatchedState};

impl Cache {
    /// The resources held for clients, apart from their connections.
    pub fn client_resources(&self) -> ClientResources {
        ClientResources {
            transaction_bytes: self.transaction_bytes,
            watched_keys: self.shards.observers.watched_keys(),
            monitors: self.monitors.count(),
        }
    }
}

/// True if transactions and watches may grow by `bytes`. Together with the other cores' transactions and buffers they
/// may use three quarters of the memory; items are evicted to make room for them.
pub(super) fn may_hold(cache: &Cache, bytes: usize) -> bool {
    let (memory, bytes) = (cache.shards.memory(), (cache.transaction_bytes + bytes) as u64);
    // Only large transactions pay for a look at the other cores.
    bytes <= memory.even_limit() / 8 || bytes + memory.other_bytes_elsewhere() <= memory.limit() / 4 * 3
}

/// True if there is memory to watch these keys too.
pub(crate) fn may_watch(cache: &Cache, keys: &[Arg<'_>]) -> bool {
    may_hold(cache, keys.iter().map(|key| Watch::bytes_for(key.bytes().len())).sum())
}

/// Watches a key for a client, unless it already does.
pub(crate) fn watch(cache: &mut Cache, client: ClientIndex, key: &Key<'_>) {
    if !is_watching(cache, client, key) {
        let state = begin_watch(cache, key);
        add(cache, client, Watch::new(cache.clients.get(client).database(), key, Some(state)));
    }
}

/// Watches keys of another core for a client. Returns the new watches, which that core must `register`.
pub(super) fn watch_remote(cache: &mut Cache, client: ClientIndex, keys: &[Arg<'_>]) -> Vec<Watch> {
    let (database, mut added) = (cache.clients.get(client).database(), Vec::new());
    for name in keys {
        let key = cache.shards.key_of(cache.shards.keyspace(database), name.bytes());
        if !is_watching(cache, client, &key) {
            let watch = Watch::new(database, &key, None);
            added.push(watch.clone());
            add(cache, client, watch);
        }
    }
    added
}

/// Registers a watch from `watch_remote` with its shard, unless it has already ended.
pub(super) fn register(cache: &mut Cache, watch: &Watch) {
    watch.register(|key| begin_watch(cache, key));
}

fn is_watching(cache: &Cache, client: ClientIndex, key: &Key<'_>) -> bool {
    let session = cache.clients.get(client);
    session.watches.find(key.place.hash, |watch| watch.is(session.database(), key)).is_some()
}

fn begin_watch(cache: &mut Cache, key: &Key<'_>) -> WatchedState {
    let existed = cache.shards.peek_stored(key).is_some();
    if !existed {
        // The key may be absent only because its SSD read failed, so discard any SSD copy. Otherwise a later read could
        // bring it back and eviction remove it again, and the watch would miss both changes.
        cache.shards.invalidate_on_ssd(key);
    }
    WatchedState { existed, changes: cache.shards.watch(key) }
}

fn add(cache: &mut Cache, client: ClientIndex, watch: Watch) {
    cache.transaction_bytes += watch.held_bytes();
    cache.clients.get_mut(client).watch_bytes += watch.held_bytes();
    cache.clients.get_mut(client).watches.insert_unique(watch.place.hash, watch, |watch| watch.place.hash);
}

/// Removes the watches from a client's session, without ending them.
pub(super) fn take_watches(cache: &mut Cache, client: ClientIndex) -> HashTable<Watch> {
    let watches = std::mem::take(&mut cache.clients.get_mut(client).watches);
    cache.transaction_bytes -= std::mem::take(&mut cache.clients.get_mut(client).watch_bytes);
    watches
}

/// Gives a session the transaction and the watches that were taken from another.
pub(super) fn adopt(
    cache: &mut Cache,
    client: ClientIndex,
    transaction: Option<Transaction>,
    watches: HashTable<Watch>,
) {
    cache.transaction_bytes += transaction.as_ref().map_or(0, Transaction::held_bytes);
    let session = cache.clients.get_mut(client);
    session.watch_bytes = watches.iter().map(Watch::held_bytes).sum();
    cache.transaction_bytes += session.watch_bytes;
    session.watches = watches;
    transaction.into_iter().for_each(|transaction| session.set_transaction(transaction));
}

/// Ends all watches of a client. True if none of the keys has changed.
pub fn unwatch(cache: &mut Cache, client: ClientIndex) -> bool {
    let (mut unchanged, mut elsewhere) = (true, Vec::new());
    for watch in take_watches(cache, client) {
        if cache.shards.holds_slot(watch.slot()) {
            unchanged &= watch.end(&mut cache.shards);
        } else {
            elsewhere.push(watch);
        }
    }
    unwatch_remote(cache, elsewhere);
    unchanged
}

/// Ends watches on other cores without waiting. Only EXEC needs the result, and it has borrowed those shards.
fn unwatch_remote(cache: &mut Cache, watches: Vec<Watch>) {
    if watches.is_empty() {
        return;
    }
    // Send the task to all cores, not just the keys' current owners, since shards may move before it runs.
    let cores = cache.shards.all_cores();
    let end = move |cache: &mut Cache| {
        let own = cache.shards.core();
        for watch in &watches {
            if cache.shards.owner(watch.slot()) == own {
                watch.end(&mut cache.shards);
            }
        }
    };
    cache.effects.run_on(cores, end);
}

/// Discards a client's transaction because EXEC itself was rejected, as Redis does. Returns the EXECABORT error.
#[cold]
pub(super) fn reject_exec(cache: &mut Cache, client: ClientIndex, why: &str) -> CommandError {
    take(cache, client);
    unwatch(cache, client);
    CommandError::new(format!("EXECABORT Transaction discarded because of: {why}"))
}

/// Ends and returns a client's transaction, if it has one.
pub fn take(cache: &mut Cache, client: ClientIndex) -> Option<Transaction> {
    let transaction = cache.clients.get_mut(client).take_transaction()?;
    cache.transaction_bytes -= transaction.held_bytes();
    Some(transaction)
}

/// The resources held for clients, apart from their connections. All zero when no client is connected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientResources {
    /// Memory of transactions and watches, in bytes.
    pub transaction_bytes: usize,
    /// Number of distinct watched keys.
    pub watched_keys: usize,
    /// Number of monitors.
    pub monitors: usize,
}
