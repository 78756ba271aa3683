//! The memory check of operations with several writes: scripts, transactions, MSET and moves between keys.
//!
//! Such an operation is checked once, before its first change, and then finishes. Commands that only drain data need
//! no check, so consumers can always empty a full server.

use interface::spec::{Command, flag, keys};
use interface::text::number;
use interface::{Call, CommandError, Verdict};
use item::{KEY_BYTES_MAX, Key, Keyspace};
use keyspace::DATABASE_COUNT;
use l1::Growth;
use protocol::{Arg, Request};

use crate::dispatch::{Cache, Lookup};
use crate::session::{ClientIndex, Transaction};
use crate::stats::Incident;

/// A larger MSET runs as one operation, so that it cannot evict its own keys.
const PART_BYTES_MAX: u64 = 256 * 1024;

/// What the running script or transaction has done, so that it is reported only if it is really partly applied.
#[derive(Debug, Default)]
pub(super) struct Progress {
    has_written: bool,
    /// The running command has been refused memory.
    pub is_refused: bool,
    /// How many of its commands have timed out on the SSD.
    pub ssd_timeouts: u32,
    /// The error of a limit, until it is reported.
    error: Option<String>,
}

impl Cache {
    /// True if strings can be stored under these keys on any cores, without a further check. Near the limit it is
    /// false, and the command is checked under a loan instead.
    pub(crate) fn admit_parts(&mut self, pairs: &[[Arg<'_>; 2]]) -> bool {
        let (mut bytes, value_bytes_max) = (0, self.value_bytes_max());
        for [key, value] in pairs.iter().map(|pair| pair.map(|arg| arg.bytes().len())) {
            if key > KEY_BYTES_MAX || value > value_bytes_max {
                return false;
            }
            bytes += self.shards.cost_of(key, value);
        }
        // Every other core may have admitted as much.
        let growth = Growth::of((self.admitted_part_bytes + bytes) * self.shards.core_count() as u64);
        let fits = bytes <= PART_BYTES_MAX && self.shards.memory().fits_after_eviction(growth, 0);
        self.admitted_part_bytes += if fits { bytes } else { 0 };
        fits
    }

    /// Fails with OOM if memory use exceeds `maxmemory` by more than eviction can free. For commands that hold a little
    /// memory outside the keys, such as SUBSCRIBE, which must work on a full server.
    pub(crate) fn check_room(&self) -> Result<(), CommandError> {
        if self.shards.memory().is_exhausted() { Err(CommandError::NO_ROOM) } else { Ok(()) }
    }
}

/// Whether a full server refuses a command. Redis also refuses the moves between lists, with which consumers take jobs.
pub(crate) fn needs_memory(command: Command) -> bool {
    command.spec().flags & flag::DENYOOM != 0 && !command.has(flag::ONLY_MOVES)
}

/// Whether there is memory for a script with `key_count` keys to begin.
pub(crate) fn admit_script(cache: &mut Cache, call: &Call<'_>, key_count: usize) -> bool {
    /// The scripts of a queue's producers and workers name the same keys, but only producers pass this much data.
    const PRODUCER_BYTES_MIN: usize = 1024;
    // It asks for one byte, because a request for zero would succeed on an empty core under any limit.
    if cache.verdict == Verdict::Granted || cache.shards.has_ample_room(1) {
        return true;
    }
    let (keys, values) = call.args_from(3).split_at(key_count);
    let may_grow = values.iter().map(|arg| arg.bytes().len()).sum::<usize>() >= PRODUCER_BYTES_MIN;
    let keys: Vec<_> =
        keys.iter().filter_map(|arg| Some((key_of(cache, call.keyspace, arg.bytes())?, may_grow))).collect();
    cache.shards.admit(1, &keys).is_ok()
}

/// Checks that there is memory for a transaction. If none of its commands is known to need any, its scripts decide.
pub(crate) fn admit_transaction(
    cache: &mut Cache,
    call: &Call<'_>,
    transaction: &Transaction,
) -> Result<Verdict, CommandError> {
    if cache.shards.has_ample_room(transaction.held_bytes() as u64) {
        return Ok(Verdict::Granted);
    }
    let (mut bytes, mut names, mut keyspace) = (0, Vec::new(), call.keyspace);
    for queued in &transaction.queued {
        queued.with(|request| {
            let Some((command, positions)) = keys_of(cache, call.client, request) else { return };
            if command == Command::SELECT
                && let Some(database @ 0..DATABASE_COUNT) = number::parse(request.arg(1)).map(|number| number as usize)
            {
                keyspace = cache.shards.keyspace(database);
            }
            let may_grow = needs_memory(command);
            bytes += if may_grow { queued.held_bytes() as u64 } else { 0 };
            names.extend(positions.into_iter().map(|at| (keyspace, request.args()[at].bytes().to_vec(), may_grow)));
        });
    }
    if bytes == 0 {
        return Ok(Verdict::Undecided);
    }
    let keys = names.iter().filter_map(|(keyspace, name, may_grow)| Some((key_of(cache, *keyspace, name)?, *may_grow)));
    let keys: Vec<_> = keys.collect();
    cache.shards.admit(bytes, &keys)?;
    Ok(Verdict::Granted)
}

/// Records that a script was refused memory. The transaction around it, if any, then stops.
pub(super) fn note_refusal(cache: &mut Cache) {
    if cache.verdict == Verdict::Undecided {
        cache.verdict = Verdict::Refused;
    }
}

/// Records that a limit has failed a part of a script or transaction. It is logged if another part writes.
#[cold]
pub(super) fn note_limit(cache: &mut Cache, error: &str) {
    cache.progress.error = Some(error.to_owned());
    report_if_partly_applied(cache);
}

/// Records that a script or transaction has run a command.
#[inline]
pub(super) fn note_progress(cache: &mut Cache, command: Command) {
    if !std::mem::take(&mut cache.progress.is_refused) && command.spec().flags & flag::WRITE != 0 {
        cache.progress.has_written = true;
        report_if_partly_applied(cache);
    }
}

fn report_if_partly_applied(cache: &mut Cache) {
    if cache.progress.has_written
        && let Some(error) = cache.progress.error.take()
    {
        cache.effects.incidents.note(Incident::PartlyApplied, || error);
    }
}

/// Updates the verdict after a transaction has run a command. One that may have had an effect commits it to finish.
/// Scripts report their own writes.
pub(super) fn note_queued(cache: &mut Cache, command: Command) {
    note_progress(cache, command);
    let spec = command.spec();
    if cache.verdict == Verdict::Undecided && spec.flags & flag::READONLY == 0 && spec.group != "scripting" {
        cache.verdict = Verdict::Granted;
    }
}

/// A request's command, and the indexes of its keys.
fn keys_of(cache: &mut Cache, client: ClientIndex, request: Request<'_>) -> Option<(Command, Vec<usize>)> {
    let Lookup::Command(command) = cache.prepare(client, request).lookup else { return None };
    let spec_keys = command.spec().keys;
    let has_keys = spec_keys.first > 0 || !spec_keys.keyword.is_empty();
    Some((command, has_keys.then(|| keys::positions(spec_keys, request.args())).flatten().unwrap_or_default()))
}

fn key_of<'k>(cache: &Cache, keyspace: Keyspace, bytes: &'k [u8]) -> Option<Key<'k>> {
    (bytes.len() <= KEY_BYTES_MAX).then(|| cache.shards.key_of(keyspace, bytes))
}
