//! Moves operations from the SSD tiers to the `Disk` queue, and passes the results to the requests that wait for them.

use bytes::BytesMut;
use cache::{Cache, Incident};
use uring::{Errno, Ring, Token};

use crate::reactor::core::Core;
use crate::reactor::fetch::disk::{self, Read};
use crate::reactor::fetch::resume;

/// Submits the tiers' operations, up to the limits on operations in flight. Returns true if it added any to the ring.
#[inline(never)]
pub fn submit<R: Ring>(core: &mut Core, ring: &mut R) -> bool {
    let now_us = core.cache.ssd_time_us();
    let next: fn(&mut Cache) -> _ = if core.loans.is_quiesced() {
        // Shards are about to move, so only the reads that other cores are waiting for may start.
        Cache::next_urgent_disk_op
    } else {
        core.cache.shards.advance_tiers();
        |cache: &mut Cache| cache.shards.next_disk_op()
    };
    while let Some((shard, op)) = next(&mut core.cache) {
        core.disk.enqueue(shard, op, now_us);
    }
    while let Some((shard, read)) = core.disk.shed_read(now_us).or_else(|| core.cache.take_blocked_ssd_read()) {
        if let Some(arrival) = core.cache.give_up_disk_read(shard, read, false) {
            resume::after_read(core, arrival);
        }
    }
    core.disk.submit(ring, now_us)
}

/// Handles a read's completion, and runs the requests that were waiting for it.
#[inline(never)]
pub fn on_read(core: &mut Core, token: Token, mut into: BytesMut, result: Result<usize, Errno>) {
    let Some(Read { shard, bytes, readers, .. }) = core.disk.on_read(token, core.cache.ssd_time_us()) else { return };
    let is_whole = result == Ok(bytes);
    let may_disable = !is_whole && !core.cache.shards.is_tier_off(shard);
    let last = readers.len() - 1;
    for (number, (read, wanted_bytes)) in readers.into_iter().enumerate() {
        // Encrypted data is decrypted in place, so every reader but the last gets a copy.
        let mut copy = if number < last && is_whole { into[..wanted_bytes].to_vec() } else { Vec::new() };
        let bytes = if number < last { &mut copy[..] } else { &mut into[..] };
        let read_bytes = if is_whole { bytes.get_mut(..wanted_bytes) } else { None };
        if let Some(arrival) = core.cache.disk_read_done(shard, read, read_bytes) {
            resume::after_read(core, arrival);
        }
    }
    core.disk.recycle(into);
    if may_disable {
        disk::log_if_disabled(&core.cache, shard, result);
    }
}

/// Times out hung reads, reports overload and flushes the write buffers. Call with each sweep.
pub fn maintain(core: &mut Core) {
    if !core.cache.has_tiers() {
        return;
    }
    for (shard, read) in core.disk.time_out_reads(core.cache.ssd_time_us()) {
        if let Some(arrival) = core.cache.give_up_disk_read(shard, read, true) {
            resume::after_read(core, arrival);
        }
    }
    core.disk.stats.overloaded_cores = core.disk.is_overloaded().into();
    if core.disk.is_overloaded() {
        core.cache.incidents().note(Incident::DiskOverloaded, String::new);
    }
    if core.disk.take_flush_due(core.now.mono_us) {
        core.cache.shards.observers.write_tiers();
    }
}
