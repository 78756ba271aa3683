//! Commands on whole databases: DBSIZE, FLUSHDB, FLUSHALL and SWAPDB.
//!
//! A flush empties all cores atomically and returns at once; background maintenance reclaims the memory. ASYNC and SYNC
//! are therefore equivalent. If save points are configured, FLUSHALL also replaces the snapshot.

use interface::spec::{Spec, category, flag};
use interface::text::number;
use interface::{Call, CommandError};
use item::Keyspace;
use keyspace::{DATABASE_COUNT, Shards};
use protocol::{Protocol, Reply};

use crate::dispatch::{Cache, Gather, Job, Outcome, views};

pub(crate) const DBSIZE: Spec = Spec {
    name: "dbsize",
    arity: 1,
    flags: flag::READONLY | flag::FAST | flag::QUERIES_SHARDS,
    categories: category::KEYSPACE,
    tips: &["request_policy:all_shards", "response_policy:agg_sum"],
    group: "server",
    summary: "Returns the number of keys in the selected database.",
    ..Spec::PLAIN
};

pub(crate) fn dbsize(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let (keyspace, has_ssd) = (call.keyspace, cache.settings.l2_scan);
    let count = move |shards: &mut Shards| {
        if has_ssd {
            shards.request_ssd_recount(keyspace);
            count_with_ssd(shards, keyspace)
        } else {
            (shards.len(keyspace), None)
        }
    };
    let until_us = cache.now.mono_us + RECOUNT_WAIT_MS * 1000;
    cache.gather_data(call.command, reply, count, move |cache, counts, reply| {
        Ok(reply_size(cache, keyspace, until_us, &counts, reply))
    })
}

/// DBSIZE waits for a recount of the SSD until that has run this long.
const RECOUNT_WAIT_MS: u64 = 500;
const RECOUNT_POLL_US: u64 = 1000;

/// The keys of one core, and the age of the recount that may change their number.
type Count = (u64, Option<u64>);

fn count_with_ssd(shards: &mut Shards, keyspace: Keyspace) -> Count {
    (shards.len(keyspace) + shards.ssd_len(keyspace), shards.ssd_recount_age_ms())
}

fn reply_size(
    cache: &mut Cache,
    keyspace: Keyspace,
    until_us: u64,
    counts: &[Count],
    reply: &mut Reply<'_>,
) -> Outcome {
    let is_recounting = counts.iter().filter_map(|(_, age_ms)| *age_ms).max().is_some_and(|ms| ms < RECOUNT_WAIT_MS);
    if !is_recounting || !cache.may_block() || cache.now.mono_us >= until_us {
        reply.integer(counts.iter().map(|(count, _)| count).sum::<u64>() as i64);
        return Outcome::Done;
    }
    let mut again =
        Gather::new(None, cache.shards.all_cores(), move |cache| count_with_ssd(&mut cache.shards, keyspace));
    again.due_us = cache.now.mono_us + RECOUNT_POLL_US;
    again.then(move |cache, counts, reply| Ok(reply_size(cache, keyspace, until_us, &counts, reply))).later()
}

pub(crate) const FLUSHDB: Spec = Spec {
    name: "flushdb",
    arity: -1,
    syntax: "[flush-type: ASYNC | SYNC]",
    flags: flag::WRITE | flag::BORROWS_ALL,
    categories: category::KEYSPACE | category::DANGEROUS,
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    group: "server",
    summary: "Deletes all keys in the selected database.",
    ..Spec::PLAIN
};

pub(crate) fn flushdb(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    check_mode(call)?;
    cache.dataset.shards.clear(cache.clients.get(call.client).database());
    views::note_flush(cache);
    reply.ok();
    Ok(())
}

pub(crate) const FLUSHALL: Spec = Spec {
    name: "flushall",
    summary: "Deletes all keys in all databases.",
    flags: FLUSHDB.flags | flag::ALL_DATABASES,
    ..FLUSHDB
};

pub(crate) fn flushall(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    check_mode(call)?;
    cache.dataset.shards.propagate_in(cache.clients.get(call.client).database());
    cache.shards.clear_all();
    views::note_flush(cache);
    if let Some(wait) = cache.save_after_flush(Protocol::Resp, None) {
        return Ok(Outcome::Job(Box::new(Job::event(wait))));
    }
    reply.ok();
    Ok(Outcome::Done)
}

pub(crate) const SWAPDB: Spec = Spec {
    name: "swapdb",
    arity: 3,
    syntax: "index1 index2",
    flags: flag::WRITE | flag::FAST | flag::BORROWS_ALL,
    categories: category::KEYSPACE | category::DANGEROUS,
    group: "server",
    since: "4.0.0",
    summary: "Swaps two databases for all clients.",
    ..Spec::PLAIN
};

pub(crate) fn swapdb(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    if cache.is_clustered() {
        return Err(CommandError::text("ERR SWAPDB is not allowed in cluster mode"));
    }
    let number = |index: usize, name: &'static str| {
        let number = number::parse(call.arg(index)).and_then(|number| i32::try_from(number).ok());
        number.ok_or_else(|| CommandError::new(format!("ERR invalid {name} DB index")))
    };
    let numbers = [number(1, "first")?, number(2, "second")?];
    let databases = numbers.map(|number| usize::try_from(number).unwrap_or(usize::MAX));
    if databases.iter().any(|&database| database >= DATABASE_COUNT) {
        return Err(CommandError::text("ERR DB index is out of range"));
    }
    cache.dataset.shards.propagate_in(cache.clients.get(call.client).database());
    cache.shards.swap(databases);
    reply.ok();
    Ok(())
}

fn check_mode(call: &Call<'_>) -> Result<(), CommandError> {
    match call.args_from(1) {
        [] => Ok(()),
        [mode] if mode.bytes().eq_ignore_ascii_case(b"async") || mode.bytes().eq_ignore_ascii_case(b"sync") => Ok(()),
        _ => Err(CommandError::SYNTAX),
    }
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn databases_are_independent() {
        check(&[
            ("MSET a 1 b 2", "+OK"),
            ("SELECT 15", "+OK"),
            ("DBSIZE", ":0"),
            ("GET a", "nil"),
            ("SET a other", "+OK"),
            ("SELECT 0", "+OK"),
            ("GET a", "'1'"),
            ("FLUSHDB", "+OK"),
            ("DBSIZE", ":0"),
            ("GET a", "nil"),
            ("SELECT 15", "+OK"),
            ("GET a", "'other'"),
            ("FLUSHALL async", "+OK"),
            ("DBSIZE", ":0"),
            ("FLUSHDB SYNC", "+OK"),
            ("FLUSHALL now", "-ERR syntax error"),
            ("FLUSHDB ASYNC SYNC", "-ERR syntax error"),
        ]);
    }

    #[test]
    fn swapdb_swaps_databases() {
        check(&[
            ("SET a 1", "+OK"),
            ("SWAPDB 0 1", "+OK"),
            ("GET a", "nil"),
            ("SET b 2 EX 100", "+OK"),
            ("SELECT 1", "+OK"),
            ("GET a", "'1'"),
            ("SWAPDB 1 0", "+OK"),
            ("TTL b", ":100"),
            ("FLUSHDB", "+OK"),
            ("DBSIZE", ":0"),
            ("SELECT 0", "+OK"),
            ("KEYS *", "['a']"),
            ("SWAPDB 0 0", "+OK"),
            ("DBSIZE", ":1"),
            ("SWAPDB 44 55", "-ERR DB index is out of range"),
            ("SWAPDB -1 0", "-ERR DB index is out of range"),
            ("SWAPDB 44 a", "-ERR invalid second DB index"),
            ("SWAPDB a 55", "-ERR invalid first DB index"),
        ]);
    }

    #[test]
    fn repeated_flushes_do_not_exhaust_memory() {
        let mut rig = Rig::with(&[("maxmemory", "33554432"), ("maxmemory-policy", "noeviction")]);
        for round in 0..300 {
            rig.check(&[(if round % 2 == 0 { "SELECT 0" } else { "SELECT 3" }, "+OK"), ("FLUSHDB", "+OK")]);
            for i in 0..18 {
                rig.check(&[(&format!("SET k{i} {round}"), "+OK")]);
            }
        }
    }

    #[test]
    fn a_flushed_database_fills_again() {
        let mut rig = Rig::new();
        for round in 0..50 {
            for i in 0..200 {
                rig.check(&[(&format!("SET k{i} round{round} EX 100"), "+OK")]);
            }
            rig.check(&[("DBSIZE", ":200"), ("GET k0", &format!("'round{round}'"))]);
            let flush = if round % 2 == 0 { "FLUSHDB" } else { "FLUSHALL" };
            rig.check(&[(flush, "+OK"), ("DBSIZE", ":0"), ("KEYS *", "[]")]);
            if round % 7 == 0 {
                rig.maintain();
            }
        }
    }
}
