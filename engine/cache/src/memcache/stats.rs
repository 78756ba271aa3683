//! memcached's `stats` command and its subcommands.
//!
//! Stats on slabs, LRU lists and threads have no equivalent in Pinion and are omitted. Reports by slab class put all
//! items in class 1.

use std::fmt::Display;

use interface::time::Now;
use protocol::Reply;

use super::{Failure, MemcacheCall, VERSION};
use crate::dispatch::{Cache, Job, Listing, Outcome};
use crate::session::Session;
use crate::stats::detail::Detail;
use crate::stats::{PINION_VERSION, Report};
use crate::verbs::{DATABASE, number, stats_words};

/// Clients ask for one class after another, until one is refused.
const SLAB_CLASSES: u64 = 64;

/// Writes `STAT name value` for each pair.
macro_rules! stats {
    ($reply:expr, $($name:literal: $value:expr),+ $(,)?) => {{ $( stat($reply, $name, $value); )+ }};
}

pub(super) fn stats(cache: &mut Cache, call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Result<Outcome, Failure> {
    let [name, kind, first, second] = stats_words(call.words);
    let list = |cache: &Cache, listing| Ok(Outcome::Job(Box::new(Job::listing(cache, listing))));
    let mut end = || {
        reply.memcache_status(call.header(), b"END");
        Ok(Outcome::Done)
    };
    match (name, kind) {
        // A dump has no binary form.
        (_, b"cachedump" | b"metadump") if call.header().is_some() => Err(Failure::UNKNOWN),
        (b"lru_crawler", b"metadump") if matches!(first, b"all" | b"hash") => list(cache, Listing::Metadump),
        (b"lru_crawler", b"metadump") => {
            let classes: Option<Vec<_>> = first.split(|byte| *byte == b',').map(number::unsigned).collect();
            if classes.ok_or(Failure::new("BADCLASS invalid class id"))?.contains(&1) {
                list(cache, Listing::Metadump)
            } else {
                end()
            }
        }
        (b"lru_crawler", _) => Err(Failure::UNKNOWN),
        (b"stats", b"cachedump") => {
            match number::unsigned(first).zip(number::unsigned(second)).ok_or(Failure::FORMAT)? {
                (1, count) => list(cache, Listing::Cachedump { left: if count == 0 { u64::MAX } else { count } }),
                (..SLAB_CLASSES, _) => end(),
                _ => Err(Failure::new("CLIENT_ERROR Illegal slab id")),
            }
        }
        (_, b"") => gather(cache, call, reply, general),
        (_, b"reset") => reset(cache, call, reply),
        (_, b"detail") => detail(cache, call, first, reply),
        (_, b"settings") => gather(cache, call, reply, settings),
        (_, b"items") => gather(cache, call, reply, items),
        (_, b"slabs") => gather(cache, call, reply, slabs),
        // memcached also disables the size histogram by default.
        (_, b"sizes") => gather(cache, call, reply, |_, _, reply| stat(reply, "sizes_status", "disabled")),
        (_, b"conns") => connections(cache, call, reply),
        _ => Err(Failure::UNKNOWN),
    }
}

/// Calls `print` with the merged report of all cores.
fn gather(
    cache: &mut Cache,
    call: &MemcacheCall<'_>,
    reply: &mut Reply<'_>,
    print: fn(&Cache, &Report, &mut Reply<'_>),
) -> Result<Outcome, Failure> {
    let header = call.header();
    let outcome = cache.gather_report(None, reply, move |cache, report, reply| {
        reply.memcache_report(header, |reply| {
            print(cache, report, reply);
            reply.memcache_line(b"END");
        });
    });
    Ok(outcome.expect("gathering a report cannot fail"))
}

/// The number of items in the database that memcached clients use.
fn item_count(report: &Report) -> u64 {
    report.databases.iter().filter(|database| database.index == DATABASE).map(|database| database.keys).sum()
}

fn stat(reply: &mut Reply<'_>, name: &str, value: impl Display) {
    reply.memcache_stat(name, &interface::text::field::rest(value).to_string());
}

fn general(cache: &Cache, report: &Report, reply: &mut Reply<'_>) {
    process(cache, report, reply);
    commands(report, reply);
    let (server_info, usage) = (&report.server_info, &report.usage);
    let reclaim = usage.statistics;
    stats!(reply,
        "bytes_read": server_info.connections.received_bytes,
        "bytes_written": server_info.connections.sent_bytes,
        "limit_maxbytes": usage.limit_bytes,
        "accepting_conns": 1,
        "threads": report.cores.len(),
        "hash_bytes": usage.index_bytes,
        "bytes": usage.live_bytes + usage.heap_bytes,
        "curr_items": item_count(report),
        "total_items": report.memcache.items_stored,
        "evictions": report.evicted_keys,
        "reclaimed": report.expired_keys,
        "pinion_compacted_items": reclaim.compacted_items,
        "pinion_kept_items": reclaim.kept_items,
    );
}

fn process(cache: &Cache, report: &Report, reply: &mut Reply<'_>) {
    let server_info = &report.server_info;
    let seconds = |us: u64| format!("{}.{:06}", us / 1_000_000, us % 1_000_000);
    stats!(reply,
        "pid": server_info.process_id,
        "uptime": report.uptime_us / 1_000_000,
        "time": cache.now.unix_ms / 1000,
        "version": VERSION,
        "pinion_version": PINION_VERSION,
        "pointer_size": usize::BITS,
        "rusage_user": seconds(server_info.cpu_user_us),
        "rusage_system": seconds(server_info.cpu_system_us),
        "max_connections": server_info.clients_max,
        "curr_connections": report.clients,
        "total_connections": server_info.connections.connections_accepted,
        "rejected_connections": server_info.connections.connections_refused,
    );
}

fn commands(report: &Report, reply: &mut Reply<'_>) {
    let counters = &report.memcache;
    stats!(reply,
        "cmd_get": counters.get_commands,
        "cmd_set": counters.set_commands,
        "cmd_flush": counters.flush_commands,
        "cmd_touch": counters.touch_commands,
        "get_hits": counters.get_hits,
        "get_misses": counters.get_commands - counters.get_hits,
        "delete_misses": counters.delete_misses,
        "delete_hits": counters.delete_hits,
        "incr_misses": counters.incr_misses,
        "incr_hits": counters.incr_hits,
        "decr_misses": counters.decr_misses,
        "decr_hits": counters.decr_hits,
        "cas_misses": counters.cas_misses,
        "cas_hits": counters.cas_hits,
        "cas_badval": counters.cas_bad_values,
        "touch_hits": counters.touch_hits,
        "touch_misses": counters.touch_commands - counters.touch_hits,
        "store_too_large": counters.stores_too_large,
        "store_no_memory": counters.stores_out_of_memory,
        "auth_cmds": counters.auth_commands,
        "auth_errors": counters.auth_errors,
    );
}

fn settings(cache: &Cache, report: &Report, reply: &mut Reply<'_>) {
    let setting = |name: &str| cache.config.get(name).unwrap_or_default();
    let yes_or_no = |yes: bool| if yes { "yes" } else { "no" };
    let unix = setting("memcached-unixsocket");
    stats!(reply,
        "maxbytes": report.usage.limit_bytes,
        "maxconns": setting("maxclients"),
        "tcpport": setting("memcached-port"),
        "udpport": 0,
        "inter": setting("bind"),
        "verbosity": cache.memcache.verbosity,
        "evictions": if cache.settings.maxmemory_policy == l1::Policy::NoEviction { "off" } else { "on" },
        "domain_socket": if unix.is_empty() { "NULL" } else { &unix },
        "umask": setting("unixsocketperm"),
        "shutdown_command": "no",
        "num_threads": report.cores.len(),
        "stat_key_prefix": ':',
        "detail_enabled": yes_or_no(cache.memcache.is_detailed),
        "cas_enabled": "yes",
        "tcp_backlog": setting("tcp-backlog"),
        "binding_protocol": "auto-negotiate",
        "auth_enabled_sasl": yes_or_no(cache.requires_auth()),
        "auth_enabled_ascii": yes_or_no(cache.requires_auth()),
        "item_size_max": cache.settings.memcached_item_size_max,
        "flush_enabled": "yes",
        "dump_enabled": "yes",
        "idle_timeout": setting("timeout"),
        "track_sizes": "no",
        "client_flags_size": size_of::<u32>(),
    );
}

fn items(_: &Cache, report: &Report, reply: &mut Reply<'_>) {
    let usage = &report.usage;
    let count = item_count(report);
    if count == 0 {
        return;
    }
    stats!(reply,
        "items:1:number": count,
        "items:1:mem_requested": usage.live_bytes + usage.heap_bytes,
        "items:1:evicted": report.evicted_keys,
        "items:1:outofmemory": report.memcache.stores_out_of_memory,
        "items:1:reclaimed": report.expired_keys,
    );
}

fn slabs(_: &Cache, report: &Report, reply: &mut Reply<'_>) {
    let (usage, counters) = (&report.usage, &report.memcache);
    let items = item_count(report);
    // A memcached page is reported as one of Pinion's segments, and a chunk as one record. Records have the size of
    // their items, so no chunk is free.
    stats!(reply,
        "1:total_pages": usage.segments_used,
        "1:total_chunks": items,
        "1:used_chunks": items,
        "1:free_chunks": 0,
        "1:mem_requested": usage.live_bytes + usage.heap_bytes,
        "1:get_hits": counters.get_hits,
        "1:cmd_set": counters.set_commands,
        "1:delete_hits": counters.delete_hits,
        "1:incr_hits": counters.incr_hits,
        "1:decr_hits": counters.decr_hits,
        "1:cas_hits": counters.cas_hits,
        "1:cas_badval": counters.cas_bad_values,
        "1:touch_hits": counters.touch_hits,
        "active_slabs": 1,
        "total_malloced": usage.segments_used * usage.segment_bytes + usage.heap_bytes,
    );
}

/// A connection's client ID, file descriptor and named stats.
type Connection = (u64, i32, [(&'static str, String); 4]);

fn connections(cache: &mut Cache, call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Result<Outcome, Failure> {
    let describe = |cache: &mut Cache| -> Vec<Connection> {
        cache.clients.iter().map(|(_, session)| connection(session, cache.now)).collect()
    };
    cache.gather_answers(call, reply, describe, |_, connections, reply| {
        let mut connections = connections.concat();
        connections.sort_unstable_by_key(|(id, ..)| *id);
        for (_, fd, fields) in connections {
            fields.iter().for_each(|(name, value)| stat(reply, &format!("{fd}:{name}"), value));
        }
        reply.memcache_line(b"END");
    })
}

fn connection(session: &Session, now: Now) -> Connection {
    let origin = session.origin();
    let kind = if origin.address.starts_with('/') { "unix" } else { "tcp" };
    let idle_us = now.mono_us.saturating_sub(session.active_us());
    let state = if idle_us == 0 { "conn_parse_cmd" } else { "conn_read" };
    let fields = [
        ("addr", format!("{kind}:{}", origin.address)),
        ("listen_addr", format!("{kind}:{}", origin.local_address)),
        ("state", state.to_owned()),
        ("secs_since_last_cmd", (idle_us / 1_000_000).to_string()),
    ];
    (session.id(), origin.fd, fields)
}

fn reset(cache: &mut Cache, call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Result<Outcome, Failure> {
    cache.gather_line(call, b"RESET", reply, |cache| {
        cache.memcache.counters = crate::stats::MemcacheCounters::default();
        cache.memcache.detail.clear();
    })
}

fn detail(cache: &mut Cache, call: &MemcacheCall<'_>, what: &[u8], reply: &mut Reply<'_>) -> Result<Outcome, Failure> {
    match what {
        b"on" => cache.gather_line(call, b"OK", reply, |cache| cache.memcache.is_detailed = true),
        b"off" => cache.gather_line(call, b"OK", reply, |cache| cache.memcache.is_detailed = false),
        b"dump" => cache.gather_answers(
            call,
            reply,
            |cache| cache.memcache.detail.clone(),
            |_, details, reply| {
                Detail::merged(details).for_each_line(|line| reply.memcache_line(line));
                reply.memcache_line(b"END");
            },
        ),
        _ => Err(Failure::new("CLIENT_ERROR usage: stats detail on|off|dump")),
    }
}
