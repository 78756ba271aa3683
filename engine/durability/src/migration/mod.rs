//! Copies the keys of a batch of slots to another primary while clients keep changing them.
//!
//! Invariant: after `finish`, with the slots paused, the target has every key as it is here. So does at least one of
//! its replicas, if any is up, so a write that WAIT has reported as replicated never ends up with a single copy.
//!
//! If both nodes have an SSD tier, the items there follow those in memory, from SSD to SSD. Finding them means reading
//! the whole tier, so all slots then form one batch.

mod large;

use std::borrow::Cow;
use std::io::{Read, Write};
use std::time::Duration;

use cache::Clustering;
use client::{Connection, Error, Value};

use self::large::LargeValues;

/// The most slots and keys in one batch.
const SLOTS_MAX: usize = 256;
const KEYS_MAX: u64 = 10_000;
/// The most keys that one round of copying takes from each core.
const ROUND_KEYS: usize = 256;
/// Once at most this many changed keys remain, clients can be paused to copy the rest.
const FINAL_KEYS_MAX: usize = 16;
/// Once a round has sent at most this many bytes, clients can be paused to copy the rest.
const FINAL_BYTES_MAX: usize = 16 << 10;
/// The bytes to keep in flight, estimated from the sizes of the preceding values.
const WINDOW_BYTES: usize = 1 << 20;
/// Clients may change keys faster than they are copied. They are paused anyway once about this many times the batch's
/// keys have been sent.
const PASSES_MAX: u64 = 3;
/// The pause while the source waits for its SSD or its rate limit, or the target's SSD is behind.
const SSD_PAUSE: Duration = Duration::from_micros(250);
/// How often the progress of the SSD's items is logged.
const LOG_EVERY: Duration = Duration::from_secs(5);

/// A blocking stream. The copier is not generic over it, so that it is compiled and optimized with this crate.
pub trait Duplex: Read + Write {}

impl<S: Read + Write> Duplex for S {}

/// A connection to a node.
pub type Link<'a> = Connection<dyn Duplex + 'a>;

/// Reads a monotonic clock, and sleeps.
pub type Timer<'a> = (&'a dyn Fn() -> Duration, &'a dyn Fn(Duration));

/// Fails once a copy has to stop.
fn check_not_stopped(clustering: &Clustering) -> Result<(), Error> {
    let stats = clustering.stats();
    match (stats.is_handing_over && !stats.is_leaving, stats.must_cancel_migrations) {
        (true, _) => Err(Error::Unexpected("this node is shutting down".to_owned())),
        (_, true) => Err(Error::Unexpected("the migration was cancelled".to_owned())),
        _ if stats.requested_failovers > 0 && !stats.is_leaving => {
            Err(Error::Unexpected("a planned failover goes first".to_owned()))
        }
        _ => Ok(()),
    }
}

/// The copy of one batch.
pub struct SlotCopier<'a> {
    /// The connection to this node's cores.
    local: &'a mut Link<'a>,
    /// The connection to the target node.
    target: &'a mut Link<'a>,
    /// The slots, in ascending order.
    pub slots: Vec<u16>,
    /// The number of keys in them at the start.
    pub key_count: u64,
    /// The number of keys that are exported in one pipeline.
    window: usize,
    /// The number of the target's replicas to wait for.
    replica_count: u64,
    clustering: &'a Clustering,
    /// `None` if the target runs an older version, which takes every value in one piece.
    large: Option<LargeValues>,
    /// The bytes of large values and their edits that the last round has sent.
    large_bytes: usize,
    /// Both nodes have an SSD tier.
    carries_ssd_items: bool,
}

impl<'a> SlotCopier<'a> {
    /// Takes as many of the first `slots` as fit into one batch.
    pub fn new(
        local: &'a mut Link<'a>,
        target: &'a mut Link<'a>,
        slots: &[u16],
        replica_count: u64,
        clustering: &'a Clustering,
    ) -> Result<SlotCopier<'a>, Error> {
        let has_ssd_items = has_ssd_tier(local)?;
        let carries_ssd_items = has_ssd_items && has_ssd_tier(target)?;
        let slots = if carries_ssd_items { slots } else { &slots[..slots.len().min(SLOTS_MAX)] };
        slots.iter().for_each(|slot| local.send(["CLUSTER", "COUNTKEYSINSLOT", &slot.to_string()]));
        let (mut key_count, mut batch) = (0, Vec::new());
        for slot in slots {
            let count = unsigned(local.receive_ok()?)?;
            if !batch.is_empty() && key_count + count > KEYS_MAX && !carries_ssd_items {
                break;
            }
            key_count += count;
            batch.push(*slot);
        }
        local.drain()?;
        if has_ssd_items && !carries_ssd_items {
            tracing::warn!("migrating {} slots without their keys on the SSD: the target has no SSD tier", batch.len());
        }
        // Both features came with the same version.
        let large = match target.call(["CLUSTER", "GETSLOTMIGRATIONS"]) {
            Err(Error::Server(_)) => None,
            answer => answer.map(|_| Some(LargeValues::default()))?,
        };
        let (slots, window, large_bytes) = (batch, 1, 0);
        Ok(SlotCopier {
            local,
            target,
            slots,
            key_count,
            window,
            replica_count,
            clustering,
            large,
            large_bytes,
            carries_ssd_items,
        })
    }

    /// Loads this node's function libraries on the target, except those whose names it already has.
    pub fn copy_functions(&mut self) -> Result<(), Error> {
        for library in self.local.call(["FUNCTION", "LIST", "WITHCODE"])?.items() {
            let field =
                library.items().as_chunks::<2>().0.iter().find(|pair| pair[0].as_bytes() == Some(b"library_code"));
            let code = field.and_then(|pair| pair[1].as_bytes()).unwrap_or_default();
            match self.target.call([&b"FUNCTION"[..], b"LOAD", code]) {
                Err(Error::Server(text)) if text.contains("already exists") => {}
                loaded => _ = loaded?,
            }
        }
        Ok(())
    }

    /// Sends all keys, and then changed keys until their number stops falling.
    pub fn start(&mut self, session: u64, timeout: Duration, timer: Timer<'_>) -> Result<(), Error> {
        self.target.call(slots_command(&["EXPECT-SLOTS", &session.to_string()], &self.slots))?;
        let track = ["TRACK-SLOTS", "SSD"];
        self.local.send(slots_command(&track[..1 + usize::from(self.carries_ssd_items)], &self.slots));
        self.catch_up()?;
        if self.carries_ssd_items {
            self.copy_ssd_items(timer)?;
        }
        self.await_replicas(timeout)?;
        // Send the changes made while the replicas caught up.
        self.catch_up()
    }

    /// Pauses the clients of the slots, and sends the remaining changes.
    pub fn finish(&mut self, timeout: Duration) -> Result<(), Error> {
        self.local.send(slots_command(&["HOLD-SLOTS"], &self.slots));
        while self.round()? >= ROUND_KEYS {}
        if self.carries_ssd_items {
            // Only bans are left.
            self.ssd_round()?;
        }
        self.large.iter().for_each(|large| large.send_metadata(self.target));
        self.await_replicas(timeout)
    }

    /// Sends the items on the SSD, and meanwhile the keys that change.
    fn copy_ssd_items(&mut self, (now, sleep): Timer<'_>) -> Result<(), Error> {
        let mut logged_at = now();
        loop {
            check_not_stopped(self.clustering)?;
            let (left_bytes, should_pause) = self.ssd_round()?;
            let Some(left_bytes) = left_bytes else { return Ok(()) };
            if self.round()? == 0 && should_pause {
                sleep(SSD_PAUSE);
            }
            if now() - logged_at >= LOG_EVERY {
                logged_at = now();
                tracing::info!("migrating {} slots: {} MiB of the SSD remain", self.slots.len(), left_bytes >> 20);
            }
        }
    }

    /// Sends the next items on the SSD. Returns the bytes that are left to read there, and whether to pause.
    fn ssd_round(&mut self) -> Result<(Option<i64>, bool), Error> {
        let unsent = self.local.call(["PINION", "UNSENT-SSD"])?;
        let [left_bytes, commands] = unsent.items() else {
            return Err(Error::Unexpected("invalid reply to PINION UNSENT-SSD".to_owned()));
        };
        self.target.drain()?;
        commands.items().iter().filter_map(Value::as_bytes).for_each(|command| self.target.send_encoded(command));
        let mut is_behind = false;
        for _ in commands.items() {
            is_behind = self.target.receive_ok()?.as_integer() == Some(1) || is_behind;
        }
        self.key_count += commands.items().len() as u64;
        Ok((left_bytes.as_integer(), is_behind || commands.items().is_empty()))
    }

    fn catch_up(&mut self) -> Result<(), Error> {
        let (mut budget, mut previous, mut previous_bytes) =
            ((self.key_count + KEYS_MAX) * PASSES_MAX, usize::MAX, usize::MAX);
        loop {
            check_not_stopped(self.clustering)?;
            let count = self.round()?;
            self.target.drain()?;
            budget = budget.saturating_sub(count as u64);
            // While a large value is sent, its edits pile up for the next round.
            let are_edits_pending = self.large_bytes > FINAL_BYTES_MAX && self.large_bytes < previous_bytes;
            let is_done = count <= FINAL_KEYS_MAX || (previous..ROUND_KEYS).contains(&count) || budget == 0;
            if is_done && !are_edits_pending {
                return Ok(());
            }
            (previous, previous_bytes) = (count, if is_done { self.large_bytes } else { usize::MAX });
        }
    }

    /// Queues the current values of the next unsent keys for the target, and returns the number of keys.
    fn round(&mut self) -> Result<usize, Error> {
        let keys = self.local.call(["PINION", "UNSENT-KEYS", &ROUND_KEYS.to_string()])?;
        let keys: Vec<&[u8]> = keys.items().iter().filter_map(Value::as_bytes).collect();
        let (mut rest, follow) = (&keys[..], self.large.as_ref().map(|_| &b"FOLLOW"[..]));
        self.large_bytes = 0;
        while !rest.is_empty() {
            self.target.drain()?;
            let (next, mut bytes) = (&rest[..self.window.min(rest.len())], 1);
            for key in next {
                self.local.send([&b"PINION"[..], b"EXPORT", key].into_iter().chain(follow).collect::<Vec<_>>());
            }
            for key in next {
                let exported = self.local.receive_ok()?;
                bytes += match exported.as_bytes() {
                    Some(command) => self.store_on_ssd(key, command),
                    None => self.import(key, exported.items())?,
                };
            }
            self.window = (next.len() * WINDOW_BYTES / bytes).clamp(1, ROUND_KEYS.min(self.window * 4));
            rest = &rest[next.len()..];
        }
        Ok(keys.len())
    }

    /// Passes on the command for a key that has moved to the SSD. Returns the bytes that are left in flight.
    fn store_on_ssd(&mut self, key: &[u8], command: &[u8]) -> usize {
        self.large.iter_mut().for_each(|large| large.forget(key));
        self.target.send_encoded(command);
        command.len()
    }

    /// Passes the reply to PINION EXPORT on to the target. Returns the bytes that are left in flight.
    fn import(&mut self, key: &[u8], exported: &[Value]) -> Result<usize, Error> {
        let fields: Vec<_> = exported.iter().map(as_argument).collect();
        if let Some(large) = &mut self.large {
            match (exported, &fields[..]) {
                ([value, ..], [_, expires_at_ms, _, marks @ ..]) if value.as_bytes().is_none() => {
                    self.large_bytes += match value.items().first().and_then(Value::as_bytes) {
                        Some(edits) => large.send_edits(self.target, key, edits)?,
                        None => {
                            let frozen = self.clustering.frozen().remove(key);
                            let frozen = frozen.ok_or_else(|| Error::Unexpected("a value is missing".to_owned()))?;
                            large.send_whole(self.target, key, &frozen, self.clustering)?
                        }
                    };
                    large.note_metadata(key, expires_at_ms, marks.first().map(|marks| &marks[..]));
                    return Ok(0);
                }
                _ => large.forget(key),
            }
        }
        let mut import = vec![&b"PINION"[..], b"IMPORT", key];
        match &fields[..] {
            [value, expires_at_ms, flags, tags @ ..] => {
                import.extend([expires_at_ms, flags, value].into_iter().chain(tags).map(|field| &field[..]));
            }
            // The key no longer exists. An import without a value deletes it.
            _ => import.extend([&b"0"[..], b"0", b""]),
        }
        let bytes = import.iter().map(|arg| arg.len()).sum();
        self.target.send(import);
        Ok(bytes)
    }

    fn await_replicas(&mut self, timeout: Duration) -> Result<(), Error> {
        if self.replica_count == 0 {
            return self.target.drain();
        }
        let acked = self.target.call(["WAIT", &self.replica_count.to_string(), &timeout.as_millis().to_string()])?;
        // Later waits expect only as many replicas as acknowledged this time, so a lagging one delays the copy once.
        self.replica_count = unsigned(acked)?.min(self.replica_count);
        if self.replica_count == 0 {
            return Err(Error::Unexpected("none of the target's replicas keeps up".to_owned()));
        }
        Ok(())
    }
}

/// True if a node has an SSD tier and knows the commands that fill it.
fn has_ssd_tier(node: &mut Link<'_>) -> Result<bool, Error> {
    Ok(node.call(["REPLCONF", "capa", "ssd-tier"])?.as_bytes() == Some(cache::HAS_SSD_TIER.as_bytes()))
}

/// Converts a reply that must be a non-negative integer.
pub fn unsigned(reply: Value) -> Result<u64, Error> {
    let number = reply.as_integer().and_then(|number| number.try_into().ok());
    number.ok_or_else(|| Error::Unexpected(format!("expected an integer reply, got {reply:?}")))
}

/// Converts a string or an integer of a reply into a command argument.
fn as_argument(value: &Value) -> Cow<'_, [u8]> {
    match value.as_integer() {
        Some(number) => number.to_string().into_bytes().into(),
        None => value.as_bytes().unwrap_or_default().into(),
    }
}

/// Builds the arguments of a PINION subcommand that ends with the first and last slot of each range in `slots`.
pub fn slots_command(subcommand: &[&str], slots: &[u16]) -> Vec<String> {
    let ranges = cluster::runs(slots.iter().copied()).into_iter();
    let bounds = ranges.flat_map(|range| [range.start().to_string(), range.end().to_string()]);
    ["PINION"].iter().chain(subcommand).map(|arg| (*arg).to_owned()).chain(bounds).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_sent_as_ranges() {
        assert_eq!(slots_command(&["HOLD-SLOTS"], &[1, 2, 3, 7, 9, 10]).join(" "), "PINION HOLD-SLOTS 1 3 7 7 9 10");
    }
}
