//! flush_all, version, verbosity, cache_memlimit and slabs.

use protocol::{Protocol, Reply, Request};

use super::{Failure, MemcacheCall, VERSION};
use crate::dispatch::{Cache, Job, Outcome, views};
use crate::verbs::DATABASE;
use crate::verbs::number::{self, Expiry};

/// The highest level that `verbosity` stores.
const VERBOSITY_MAX: u64 = 3;

/// The smallest limit that memcached accepts, in MiB.
const MEMORY_MIB_MIN: u64 = 8;

/// The largest limit that `cache_memlimit` accepts, in MiB. A larger value was probably meant as bytes.
const MEMORY_MIB_MAX: u64 = 1_000_000_000;

impl Cache {
    /// Runs `each` on every core, then responds with `line`.
    pub(super) fn gather_line(
        &mut self,
        call: &MemcacheCall<'_>,
        line: &'static [u8],
        reply: &mut Reply<'_>,
        each: impl Fn(&mut Cache) + Send + Sync + 'static,
    ) -> Result<Outcome, Failure> {
        self.gather_answers(call, reply, each, move |_, _, reply| reply.memcache_line(line))
    }

    /// Runs `each` on every core, then `finish` with the results.
    pub(super) fn gather_answers<T: Send + 'static>(
        &mut self,
        call: &MemcacheCall<'_>,
        reply: &mut Reply<'_>,
        each: impl Fn(&mut Cache) -> T + Send + Sync + 'static,
        finish: impl FnOnce(&mut Cache, Vec<T>, &mut Reply<'_>) + 'static,
    ) -> Result<Outcome, Failure> {
        let header = call.header();
        let outcome = self.gather(None, reply, each, move |cache, answers, reply| {
            reply.memcache_report(header, |reply| finish(cache, answers, reply));
            Ok(Outcome::Done)
        });
        Ok(outcome.expect("`finish` cannot fail"))
    }
}

/// Flushes database 0, now or after a delay. A later flush_all replaces a pending one.
pub(super) fn flush_all(cache: &mut Cache, call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Result<Outcome, Failure> {
    cache.memcache.counters.flush_commands += 1;
    let given = call.words.len() != if call.is_silent() { 2 } else { 1 };
    let deadline = match given {
        _ if call.header().is_some() => Expiry::of_binary(Request::new(call.words), cache.now.unix_ms),
        true => Expiry::of(call.word(1).and_then(number::exptime).ok_or(Failure::EXPTIME)?, cache.now.unix_ms),
        false => Expiry::Never,
    };
    match deadline {
        Expiry::AtMs(at_ms) => {
            cache.shards.set_flush_at_ms(Some(at_ms));
            cache.save_after_delayed_flush(Some(at_ms));
        }
        Expiry::Never | Expiry::Past => {
            cache.shards.clear(DATABASE);
            views::note_flush(cache);
            cache.shards.set_flush_at_ms(None);
            cache.save_after_delayed_flush(None);
            if let Some(wait) = cache.save_after_flush(Protocol::Memcache, call.header()) {
                return Ok(Outcome::Job(Box::new(Job::event(wait))));
            }
        }
    }
    reply.memcache_status(call.header(), b"OK");
    Ok(Outcome::Done)
}

pub(super) fn version(reply: &mut Reply<'_>) -> Result<(), Failure> {
    reply.memcache_line(format!("VERSION {VERSION}").as_bytes());
    Ok(())
}

/// Stores the verbosity level. It is only reported by `stats settings`; logging is controlled by `loglevel`.
pub(super) fn verbosity(cache: &mut Cache, call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Result<Outcome, Failure> {
    let level = call.word(1).and_then(number::unsigned).filter(|&level| level <= u64::from(u32::MAX));
    let level = level.ok_or(Failure::FORMAT)?.min(VERBOSITY_MAX);
    cache.gather_line(call, b"OK", reply, move |cache| cache.memcache.verbosity = level)
}

/// Sets `maxmemory`, within the bounds of that setting.
pub(super) fn cache_memlimit(
    cache: &mut Cache,
    call: &MemcacheCall<'_>,
    reply: &mut Reply<'_>,
) -> Result<Outcome, Failure> {
    let mib = call.word(1).and_then(number::unsigned).filter(|&mib| mib <= u64::from(u32::MAX));
    let mib = mib.ok_or(Failure::UNKNOWN)?;
    let answer: &[u8] = if mib < MEMORY_MIB_MIN {
        b"MEMLIMIT_TOO_SMALL cannot set maxbytes to less than 8m"
    } else if mib > MEMORY_MIB_MAX {
        b"MEMLIMIT_ADJUST_FAILED input value is megabytes not bytes"
    } else if cache.config.set(&[("maxmemory", &(mib << 20).to_string())]).is_err() {
        b"MEMLIMIT_ADJUST_FAILED out of bounds or unable to adjust"
    } else {
        return cache.gather_line(call, b"OK", reply, Cache::apply_settings);
    };
    reply.memcache_line(answer);
    Ok(Outcome::Done)
}

/// Answers `slabs`. Pinion has no slabs, so reassignment and automove cannot be enabled.
pub(super) fn slabs(call: &MemcacheCall<'_>, reply: &mut Reply<'_>) -> Result<(), Failure> {
    match call.word(1) {
        Some(b"reassign") => Err(Failure::new("CLIENT_ERROR slab reassignment disabled")),
        Some(b"automove") => match call.word(2).and_then(number::unsigned).ok_or(Failure::FORMAT)? {
            0 => {
                reply.memcache_line(b"OK");
                Ok(())
            }
            _ => Err(Failure::UNKNOWN),
        },
        Some(_) | None => Err(Failure::UNKNOWN),
    }
}
