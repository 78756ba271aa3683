//! The CLAIM option of XREADGROUP, with which a consumer takes over idle pending entries before it reads new ones.
//!
//! Invariant: a pending entry that was deleted from the stream is skipped, and stays pending.
//!
//! Absent on purpose: an index by delivery time, which would add overhead to every pending entry. Each call scans the
//! group's pending entries instead.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use keyspace::{ConsumerGroup, Delivery, ENTRY_EDIT_WORK, Stepper, Stream, StreamId};

/// Which pending entries may be claimed.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    /// Entries that were delivered more recently are not claimed.
    pub min_idle_ms: u64,
    /// The current Unix time.
    pub now_ms: u64,
}

impl Claim {
    /// Whether there is an entry to claim.
    pub fn finds_any(self, stream: &Stream, group: &ConsumerGroup) -> bool {
        self.idle(group, &Stepper::at_once()).any(|delivery| stream.has(delivery.id))
    }

    /// The previous deliveries of up to `count` entries to claim, the longest idle first.
    pub fn oldest(self, stream: &Stream, group: &ConsumerGroup, count: usize, stepper: &Stepper<'_>) -> Vec<Delivery> {
        let mut idle = BinaryHeap::with_capacity(group.pending_len());
        for Delivery { id, delivered_ms, count } in self.idle(group, stepper) {
            idle.push(Reverse((delivered_ms, id, count)));
        }
        let mut found = Vec::with_capacity(count.min(idle.len()));
        let by_age = std::iter::from_fn(|| idle.pop()).inspect(|_| stepper.spend(2 * ENTRY_EDIT_WORK));
        let by_age = by_age.map(|Reverse((delivered_ms, id, count))| Delivery { id, delivered_ms, count });
        found.extend(by_age.filter(|delivery| stream.has(delivery.id)).take(count));
        found
    }

    /// Milliseconds until the next pending entry reaches `min_idle_ms`, allowing for one that is delivered right now.
    /// `None` if `min_idle_ms` is 0.
    pub fn next_idle_in_ms(self, group: &ConsumerGroup) -> Option<u64> {
        let idle_ms = group.pending_from(StreamId::MIN).map(|(_, pending)| self.idle_ms(pending.delivered_ms));
        idle_ms.chain([0]).map(|idle_ms| self.min_idle_ms.saturating_sub(idle_ms)).filter(|ms| *ms > 0).min()
    }

    fn idle(self, group: &ConsumerGroup, stepper: &Stepper<'_>) -> impl Iterator<Item = Delivery> {
        let pending = group.pending_from(StreamId::MIN).inspect(|_| stepper.spend(1));
        pending
            .map(|(id, pending)| Delivery { id, delivered_ms: pending.delivered_ms, count: pending.count })
            .filter(move |delivery| self.idle_ms(delivery.delivered_ms) >= self.min_idle_ms)
    }

    /// How long an entry has been idle.
    pub fn idle_ms(self, delivered_ms: u64) -> u64 {
        self.now_ms.saturating_sub(delivered_ms)
    }
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn idle_entries_come_first_in_order_of_age() {
        let mut rig = Rig::new();
        for id in 1..=5 {
            rig.run(&format!("XADD s {id} a b"));
        }
        rig.check(&[("XGROUP CREATE s g 0", "+OK"), ("XREADGROUP GROUP g one COUNT 3 STREAMS s >", "...")]);
        rig.advance_ms(30);
        rig.check(&[("XCLAIM s g one 0 1", "..."), ("XDEL s 2", ":1")]);
        rig.advance_ms(20);
        rig.check(&[
            (
                "XREADGROUP GROUP g two COUNT 3 CLAIM 20 STREAMS s >",
                "[['s' [['3-0' ['a' 'b'] :50 :1] ['1-0' ['a' 'b'] :20 :2] ['4-0' ['a' 'b'] :0 :0]]]]",
            ),
            (
                "XPENDING s g - + 9",
                "[['1-0' 'two' :0 :3] ['2-0' 'one' :50 :1] ['3-0' 'two' :0 :2] ['4-0' 'two' :0 :1]]",
            ),
            ("XREADGROUP GROUP g two COUNT 1 CLAIM 0 STREAMS s 0", "[['s' [['1-0' ['a' 'b']]]]]"),
            ("XREADGROUP GROUP g one COUNT 1 CLAIM 0 NOACK STREAMS s >", "[['s' [['1-0' ['a' 'b'] :0 :4]]]]"),
            ("XREADGROUP GROUP g one CLAIM 1 NOACK STREAMS s >", "[['s' [['5-0' ['a' 'b'] :0 :0]]]]"),
            ("XPENDING s g", "[:4 '1-0' '4-0' [['one' '2'] ['two' '2']]]"),
            ("XREADGROUP GROUP g one CLAIM 1 STREAMS s >", "nil"),
        ]);
    }

    #[test]
    fn a_blocked_consumer_claims_an_entry_when_it_becomes_idle() {
        for cores in [1, 3] {
            let mut rig = Rig::on_cores(cores);
            rig.check(&[("XGROUP CREATE s g $ MKSTREAM", "+OK"), ("XGROUP CREATE other g $ MKSTREAM", "+OK")]);
            let mut wait = rig.begin("XREADGROUP GROUP g two BLOCK 0 CLAIM 100 STREAMS other s > >");
            assert_eq!(rig.resume(&mut wait), None);
            let waiter = rig.switch_client();
            rig.advance_ms(30);
            rig.check(&[
                ("MULTI", "+OK"),
                ("XADD s 1 a b", "+QUEUED"),
                ("XREADGROUP GROUP g one STREAMS s >", "+QUEUED"),
                ("EXEC", "..."),
            ]);
            rig.switch_to(waiter);
            for ms in [70, 29] {
                rig.advance_ms(ms);
                assert_eq!(rig.resume(&mut wait), None);
            }
            rig.advance_ms(1);
            assert_eq!(rig.resume(&mut wait).as_deref(), Some("[['s' [['1-0' ['a' 'b'] :100 :1]]]]"));
            let mut wait = rig.begin("XREADGROUP GROUP g two BLOCK 50 CLAIM 100 STREAMS s >");
            assert_eq!(rig.resume(&mut wait), None);
            rig.advance_ms(50);
            assert_eq!(rig.resume(&mut wait).as_deref(), Some("nil"));
            assert_eq!(rig.cache().blocked.next_deadline_us(), None);
        }
    }

    /// A count above `i64::MAX` could not be replayed from the AOF.
    #[test]
    fn the_delivery_count_saturates() {
        check(&[
            ("XADD s 1 a b", "'1-0'"),
            ("XGROUP CREATE s g $", "+OK"),
            ("XCLAIM s g c 0 1 FORCE RETRYCOUNT 9223372036854775807", "..."),
            ("XCLAIM s g c 0 1", "..."),
            ("XAUTOCLAIM s g c 0 0", "..."),
            ("XREADGROUP GROUP g c STREAMS s 0", "..."),
            ("XREADGROUP GROUP g c CLAIM 0 STREAMS s >", "..."),
            ("XPENDING s g - + 1", "[['1-0' 'c' :0 :9223372036854775807]]"),
        ]);
    }

    #[test]
    fn invalid_idle_times_are_rejected() {
        check(&[
            ("XREADGROUP GROUP g c CLAIM -1 STREAMS s >", "-ERR min-idle-time must be a positive integer"),
            ("XREADGROUP GROUP g c CLAIM x STREAMS s >", "-ERR min-idle-time is not an integer or out of range"),
            (
                "XREAD CLAIM 1 STREAMS s 0",
                "-ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.",
            ),
        ]);
    }
}
