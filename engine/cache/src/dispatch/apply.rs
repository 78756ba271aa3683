//! Applies the commands of a primary or of the AOF, and stops at the first one that fails.
//!
//! With several cores the replica link wraps commands that can fail between `REPLCONF batch` and `EXEC`. A batch runs
//! in order on borrowed shards, like a transaction, but it is not atomic: an unknown command fails only in its turn.
//!
//! Invariants
//! - If an applied command fails, the error reply names the command and its first argument.
//! - After an error nothing more runs on the primary's connection, not even the rest of a transaction.
//! - Replaying the append-only file does not stop here: the loader decides whether an error is fatal.

use protocol::{Reply, Request};

use crate::dispatch::{Cache, Outcome};

/// Bytes of an argument that an error quotes.
const QUOTED_BYTES_MAX: usize = 64;

/// Calls `run` for a command of the primary. If it fails, names the command in the error and stops replication.
pub(super) fn run(
    cache: &mut Cache,
    request: Request<'_>,
    reply: &mut Reply<'_>,
    run: impl FnOnce(&mut Cache, &mut Reply<'_>) -> Outcome,
) -> Outcome {
    let start = reply.mark();
    let outcome = run(cache, reply);
    if let Some(error) = cache.replication.apply_state.take_error(reply.bytes_since(start)) {
        reply.rewind(start);
        reply.error(&format!("{error} (in {})", describe(request)));
        stop(cache);
    }
    outcome
}

/// Stops replication if the reply that a job has just written for the primary's connection is an error. `reply_bytes`
/// is the length of that reply.
pub(super) fn stop_if_job_failed(cache: &mut Cache, reply_bytes: usize) {
    if cache.replication.apply_state.take_error(reply_bytes).is_some() {
        stop(cache);
    }
}

/// Runs the primary's commands at time 0, so that they see no key as expired.
pub(super) fn without_expiry<T>(cache: &mut Cache, run: impl FnOnce(&mut Cache) -> T) -> T {
    let now_ms = std::mem::take(&mut cache.now.unix_ms);
    cache.clock_ms_of_primary = now_ms;
    cache.shards.set_time(0);
    let result = run(cache);
    cache.now.unix_ms = now_ms;
    cache.shards.set_time(now_ms);
    result
}

fn stop(cache: &mut Cache) {
    cache.replication.apply_state.has_stopped = !cache.saves.is_loading();
}

/// The command's name and its first argument, which is usually the key.
fn describe(request: Request<'_>) -> String {
    let quoted = |bytes: &[u8]| bytes[..bytes.len().min(QUOTED_BYTES_MAX)].escape_ascii().to_string();
    let name = quoted(request.name()).to_ascii_uppercase();
    match request.args().get(1) {
        Some(first) => format!("{name} \"{}\"", quoted(first.bytes())),
        None => name,
    }
}
