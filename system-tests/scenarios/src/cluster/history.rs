//! A consistency checker: records the replies for each key, and checks that a valid history explains them.
//!
//! ```text
//!   reply: key, value, node, sent and received --> which primary served it? --> is the value valid then?
//!                                                      ^
//!   CLUSTER NODES: primary and epoch of each slot -----'
//! ```
//!
//! Invariants
//! - One client writes increasing numbers to a key, and abandons the key after a write without a reply. So only the
//!   newest write can be in doubt, and a smaller number is always an older value.
//! - A delete is the last write to its key, so any value seen after it is older too.
//! - The server may have executed a request at any moment between sending it and receiving the reply. A reply is a
//!   violation only if it is wrong for all of those moments.
//! - A value that goes backwards is a loss if the primary changed in between, and a stale read otherwise.
//!
//! Absent on purpose: clocks and connections. Tests supply the events directly.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;

use harness::clock::Nanos;
use harness::cluster::shards::SLOT_COUNT;

/// The number of violations whose descriptions are kept; further ones are only counted.
const DESCRIPTIONS_MAX: usize = 20;
/// The number of observed values kept per key. A reply is not checked if its request was sent before the oldest of
/// them.
const OBSERVATIONS_MAX: usize = 16;
/// Acknowledgement times kept per key. Older writes are assigned the oldest kept time.
const ACKS_MAX: usize = 256;
/// The number of deleted keys that are kept and read again after later faults, because a slot may return to a node that
/// still has their old values.
const DELETED_KEPT_MAX: usize = 20_000;

/// Identifies a key.
pub type KeyId = u64;
/// The sequence number of a write to a key, from 1. Zero means no value.
pub type Write = u64;

/// Something that a client did or observed.
#[derive(Clone, Debug)]
pub enum Event {
    /// The client created an unused key with this name.
    Opened(KeyId, String),
    /// The client abandoned the key, because the outcome of its last write is unknown.
    Abandoned(KeyId),
    /// The client is about to delete the key; the request is sent after this time.
    Deleting(KeyId, Nanos),
    /// The client received a reply. Replies are recorded in order of arrival.
    Replied(Reply),
}

/// A primary's reply about one key.
#[derive(Clone, Copy, Debug)]
pub struct Reply {
    /// The key.
    pub key: KeyId,
    /// The node that replied.
    pub node: SocketAddr,
    /// When the request was sent.
    pub sent: Nanos,
    /// When the reply arrived.
    pub received: Nanos,
    /// The content of the reply.
    pub observed: Observed,
}

/// What a reply shows about a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observed {
    /// The write succeeded: (its number, the previous value).
    Written(Write, Write),
    /// The delete succeeded: (its number, the previous value).
    Deleted(Write, Write),
    /// WAIT confirmed that a replica has this write.
    Replicated(Write),
    /// A read returned this value.
    Read(Write),
}

/// One node's period as the primary of a slot, until the next failover or migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Term {
    /// The cluster's epoch in which it began.
    pub epoch: u64,
    /// The primary.
    pub node: SocketAddr,
}

/// Acknowledged writes to one key that were lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The key's name.
    pub key: String,
    /// The term of the last primary that had the writes, followed by any later terms before the one in which the loss
    /// was noticed.
    pub terms: Vec<Term>,
    /// When the client received each lost write's acknowledgement, oldest first; never empty.
    pub acknowledged_at: Vec<Nanos>,
}

/// The losses and violations found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Acknowledged writes that were lost in a failover.
    pub lost: u64,
    /// Lost writes that WAIT had confirmed on a replica: a violation.
    pub lost_copied: u64,
    /// Replies with an older value than the same primary returned earlier: a violation.
    pub stale: u64,
    /// Replies from a primary that had already been replaced: a violation.
    pub deposed: u64,
    /// Writes that were lost in a planned change: a violation.
    pub lost_planned: u64,
    /// Lost writes that the server's report does not cover: a violation.
    pub lost_unreported: u64,
    /// Preloaded keys that are missing or wrong at the end: a violation.
    pub preloaded_wrong: u64,
    /// Descriptions of the first violations.
    pub descriptions: Vec<String>,
}

impl Findings {
    /// The total number of violations.
    pub fn violations(&self) -> u64 {
        self.lost_copied + self.stale + self.deposed + self.lost_planned + self.lost_unreported + self.preloaded_wrong
    }

    /// Keeps the description of a violation, up to a limit.
    pub fn report_violation(&mut self, text: String) {
        if self.descriptions.len() < DESCRIPTIONS_MAX {
            self.descriptions.push(text);
        }
    }
}

/// An observed value.
#[derive(Clone, Copy, Debug)]
struct Observation {
    write: Write,
    term: usize,
    received: Nanos,
}

#[derive(Debug, Default)]
struct Key {
    name: String,
    slot: u16,
    /// The latest acknowledged writes that are not known to be lost, with their times.
    acks: VecDeque<(Write, Nanos)>,
    /// The newest write that was dropped from `acks` because it was full.
    dropped: Write,
    /// The earliest time at which a delete may have taken effect.
    deleting_at: Option<Nanos>,
    /// The delete, once it is acknowledged.
    deleted: Option<Write>,
    /// The last write that WAIT confirmed.
    copied: Write,
    /// The latest values seen for this key, in order of arrival.
    observations: Vec<Observation>,
    /// No client writes this key any more.
    is_abandoned: bool,
}

#[derive(Debug, Default)]
struct Slot {
    /// Ordered by epoch.
    terms: Vec<Term>,
    /// When a client first had a reply from each of these primaries.
    first_reply_at: Vec<Nanos>,
}

/// The checker's state for all keys and slots.
#[derive(Debug)]
pub struct History {
    keys: HashMap<KeyId, Key>,
    slots: Vec<Slot>,
    /// The deleted keys that are still tracked, oldest first.
    deleted: VecDeque<KeyId>,
    /// Replies not yet checked, in order of arrival.
    replies: Vec<Reply>,
    /// Slots are migrating a few at a time, so a reply for one slot implies nothing about the others.
    pub is_resharding: bool,
    /// Losses found since the caller last took them.
    pub losses: Vec<Loss>,
    /// The findings so far.
    pub findings: Findings,
}

impl History {
    /// Creates an empty history.
    pub fn new() -> History {
        History {
            keys: HashMap::new(),
            slots: (0..SLOT_COUNT).map(|_| Slot::default()).collect(),
            deleted: VecDeque::new(),
            replies: Vec::new(),
            is_resharding: false,
            losses: Vec::new(),
            findings: Findings::default(),
        }
    }

    /// Records the next event.
    pub fn record(&mut self, event: Event) {
        match event {
            Event::Opened(id, name) => {
                self.keys.insert(id, Key { slot: client::key_slot(name.as_bytes()), name, ..Key::default() });
            }
            Event::Abandoned(id) => {
                self.keys.entry(id).and_modify(|key| key.is_abandoned = true);
            }
            Event::Deleting(id, at) => {
                self.keys.entry(id).and_modify(|key| key.deleting_at = Some(at));
            }
            Event::Replied(reply) => {
                debug_assert!(reply.sent <= reply.received);
                self.replies.push(reply);
            }
        }
    }

    /// All keys, the deleted ones included.
    pub fn keys(&self) -> Vec<(KeyId, String)> {
        self.keys.iter().map(|(id, key)| (*id, key.name.clone())).collect()
    }

    /// Drops abandoned keys and the oldest deleted ones. Call it after all keys have been read.
    pub fn forget_unused(&mut self) {
        self.keys.retain(|_, key| !key.is_abandoned);
        let surplus = self.deleted.len().saturating_sub(DELETED_KEPT_MAX);
        for id in self.deleted.drain(..surplus) {
            self.keys.remove(&id);
        }
    }

    /// The number of deleted keys that are still tracked.
    pub fn deleted_count(&self) -> usize {
        self.deleted.len()
    }

    /// Records a current or former primary of a slot.
    pub fn learn(&mut self, slot: u16, term: Term) {
        let Slot { terms, first_reply_at } = &mut self.slots[usize::from(slot)];
        let at = terms.partition_point(|known| known.epoch < term.epoch);
        let is_same = |known: Option<&Term>| known.is_some_and(|known| known.node == term.node);
        // The epoch may have advanced without a change of primary.
        if is_same(terms.get(at)) || is_same(at.checked_sub(1).and_then(|before| terms.get(before))) {
            return;
        }
        terms.insert(at, term);
        first_reply_at.insert(at, Nanos::MAX);
    }

    /// Records that every slot had its newest primary by `at`, even if no client has seen that yet.
    pub fn confirm_primaries(&mut self, at: Nanos) {
        for first_reply_at in self.slots.iter_mut().filter_map(|slot| slot.first_reply_at.last_mut()) {
            *first_reply_at = at.min(*first_reply_at);
        }
    }

    /// The newest primary of a slot.
    pub fn primary(&self, slot: u16) -> Option<SocketAddr> {
        self.slots[usize::from(slot)].terms.last().map(|term| term.node)
    }

    /// The number of primary assignments, summed over all slots.
    pub fn term_count(&self) -> usize {
        self.slots.iter().map(|slot| slot.terms.len()).sum()
    }

    /// Checks the replies that arrived up to `until`. The primaries that sent them must already be known.
    pub fn check_replies(&mut self, until: Nanos) {
        let end = self.replies.partition_point(|reply| reply.received <= until);
        let later = self.replies.split_off(end);
        for reply in std::mem::replace(&mut self.replies, later) {
            self.check_reply(reply);
        }
    }

    fn check_reply(&mut self, reply: Reply) {
        let Some(key) = self.keys.get_mut(&reply.key) else { return };
        let slot = usize::from(key.slot);
        let Some(term) = self.slots[slot].term_of(&reply) else {
            self.findings.deposed += 1;
            self.findings.report_violation(format!(
                "{} answered for {} after another primary had taken over",
                reply.node, key.name
            ));
            return;
        };
        if self.slots[slot].first_reply_at[term] > reply.received {
            // A failover moves all slots of a primary at once, so this reply confirms the new primary for its other
            // slots too.
            let (heard, slots) =
                (self.slots[slot].terms[term], if self.is_resharding { slot..slot + 1 } else { 0..SLOT_COUNT });
            self.slots[slots].iter_mut().for_each(|slot| slot.confirm_term(heard, reply.received));
        }
        let (seen, now) = match reply.observed {
            Observed::Written(write, before) => (before, Some(write)),
            Observed::Deleted(write, before) => {
                key.deleted = Some(write);
                self.deleted.push_back(reply.key);
                (before, Some(write))
            }
            Observed::Read(0) if key.deleting_at.is_some_and(|at| at <= reply.received) => match key.deleted {
                Some(write) => (write, None),
                // A delete is in flight, so the key may have been deleted or lost. The reply to the delete will show
                // which.
                None => return,
            },
            Observed::Read(write) => (write, None),
            Observed::Replicated(write) => {
                key.copied = key.copied.max(write);
                return;
            }
        };
        self.losses.extend(key.compare(seen, &self.slots[slot].terms[..term], &reply, &mut self.findings));
        key.observe(Observation { write: seen, term, received: reply.received });
        if let Some(write) = now {
            key.acknowledge(write, reply.received);
            key.observe(Observation { write, term, received: reply.received });
        }
    }
}

impl Slot {
    /// The index of the term in which a reply may have been served; `None` if the node was replaced before the request
    /// was sent.
    fn term_of(&self, reply: &Reply) -> Option<usize> {
        let first = self.first_reply_at.iter().rposition(|first_reply_at| *first_reply_at < reply.sent).unwrap_or(0);
        (first..self.terms.len()).find(|at| self.terms[*at].node == reply.node)
    }

    fn confirm_term(&mut self, term: Term, now: Nanos) {
        if let Some(at) = self.terms.iter().rposition(|known| *known == term) {
            self.first_reply_at[at] = self.first_reply_at[at].min(now);
        }
    }
}

impl Key {
    /// Checks that the value `seen` is no older than those observed before the request was sent. An older one is a
    /// stale read, or a loss if the primary has changed since. `past` holds the slot's earlier terms.
    fn compare(&mut self, seen: Write, past: &[Term], reply: &Reply, findings: &mut Findings) -> Option<Loss> {
        let earlier = self.observations.iter().rev().find(|observation| observation.received < reply.sent);
        let earlier = earlier.filter(|earlier| seen < earlier.write)?;
        let (name, node) = (&self.name, reply.node);
        if earlier.term >= past.len() {
            findings.stale += 1;
            let did = if self.deleted == Some(earlier.write) { "deleted it by" } else { "returned" };
            findings.report_violation(format!(
                "{node} returned write {seen} of {name}, and had {did} write {} before",
                earlier.write
            ));
            return None;
        }
        if self.copied > seen && self.copied <= earlier.write {
            findings.lost_copied += self.copied - seen;
            findings.report_violation(format!(
                "{node} has write {seen} of {name}, and WAIT had confirmed write {}",
                self.copied
            ));
            self.copied = seen;
        }
        // A value that was read but never acknowledged does not count as lost.
        let gone = seen + 1..=earlier.write;
        let oldest_at = self.acks.front().map_or(earlier.received, |(_, at)| *at);
        let mut acknowledged_at = vec![oldest_at; self.dropped.saturating_sub(seen) as usize];
        acknowledged_at.extend(self.acks.iter().filter(|(write, _)| gone.contains(write)).map(|(_, at)| *at));
        findings.lost += acknowledged_at.len() as u64;
        // Report each loss once.
        self.acks.retain(|(write, _)| !gone.contains(write));
        self.dropped = self.dropped.min(seen);
        (!acknowledged_at.is_empty()).then(|| Loss {
            key: name.clone(),
            terms: past[earlier.term..].to_vec(),
            acknowledged_at,
        })
    }

    fn acknowledge(&mut self, write: Write, now: Nanos) {
        if self.acks.len() == ACKS_MAX {
            (self.dropped, _) = self.acks.pop_front().expect("it is full");
        }
        self.acks.push_back((write, now));
    }

    fn observe(&mut self, observation: Observation) {
        // Ignore a value that is no newer than the last one observed: its reply may just have been slow to arrive.
        let is_old = |last: &Observation| (observation.term, observation.write) <= (last.term, last.write);
        if self.observations.last().is_some_and(is_old) {
            return;
        }
        if self.observations.len() == OBSERVATIONS_MAX {
            self.observations.remove(0);
        }
        self.observations.push(observation);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    /// Creates keys 0 and 1 in two slots, with successive primaries whose epochs are 100 apart.
    fn history(masters: &[u16]) -> History {
        let mut history = History::new();
        // The empty name has slot 0.
        for (id, name) in [(0, ""), (1, "other")] {
            for (at, port) in masters.iter().enumerate() {
                history.learn(client::key_slot(name.as_bytes()), Term { epoch: at as u64 * 100, node: node(*port) });
            }
            history.record(Event::Opened(id, name.to_owned()));
        }
        history
    }

    /// Checks replies given as (port, sent, received, content). `expected` is [lost, lost_copied, stale, deposed].
    #[track_caller]
    fn check(masters: &[u16], replies: &[(u16, Nanos, Nanos, Observed)], expected: [u64; 4]) -> Vec<Loss> {
        let mut history = history(masters);
        for (port, sent, received, observed) in replies.iter().copied() {
            if matches!(observed, Deleted(..)) {
                history.record(Event::Deleting(0, sent));
            }
            history.record(Event::Replied(Reply { key: 0, node: node(port), sent, received, observed }));
        }
        history.check_replies(Nanos::MAX);
        let findings = &history.findings;
        let Findings { lost, lost_copied, stale, deposed, descriptions, .. } = findings;
        assert_eq!([*lost, *lost_copied, *stale, *deposed], expected, "{descriptions:?}");
        assert_eq!(descriptions.len() as u64 > 0, findings.violations() > 0, "each violation is described");
        history.losses
    }

    use Observed::{Deleted, Read, Replicated, Written};

    #[test]
    fn a_failover_that_keeps_everything_is_fine() {
        let replies =
            [(1, 0, 1, Written(1, 0)), (1, 2, 3, Written(2, 1)), (2, 4, 5, Read(2)), (2, 6, 7, Written(3, 2))];
        check(&[1, 2], &replies, [0; 4]);
    }

    #[test]
    fn writes_lost_in_a_failover_are_counted_once() {
        let written = [(1, 0, 1, Written(1, 0)), (1, 2, 3, Written(2, 1)), (1, 4, 5, Written(3, 2))];
        let replies = [&written[..], &[(2, 6, 7, Read(1)), (2, 8, 9, Read(1)), (2, 10, 11, Written(4, 1))]].concat();
        check(&[1, 2], &replies, [2, 0, 0, 0]);
        check(&[1, 2], &[&written[..], &[(2, 6, 7, Written(4, 0))]].concat(), [3, 0, 0, 0]);
    }

    #[test]
    fn the_loss_of_a_write_that_wait_has_counted_is_a_violation() {
        let replies = [(1, 0, 1, Written(1, 0)), (1, 0, 2, Replicated(1)), (1, 3, 4, Written(2, 1))];
        check(&[1, 2], &[&replies[..], &[(2, 5, 6, Read(1))]].concat(), [1, 0, 0, 0]);
        check(&[1, 2], &[&replies[..], &[(2, 5, 6, Read(0))]].concat(), [2, 1, 0, 0]);
    }

    #[test]
    fn an_older_value_from_the_same_primary_is_stale() {
        let written = [(1, 0, 1, Written(1, 0)), (1, 2, 3, Written(2, 1))];
        check(&[1], &[&written[..], &[(1, 4, 5, Read(1))]].concat(), [0, 0, 1, 0]);
        check(&[1], &[&written[..], &[(1, 4, 5, Written(3, 0))]].concat(), [0, 0, 1, 0]);
        // The read was sent before the newer value existed.
        check(&[1], &[&written[..], &[(1, 2, 5, Read(1))]].concat(), [0; 4]);
        check(&[1], &[&written[..], &[(1, 2, 5, Read(1)), (1, 6, 7, Read(1))]].concat(), [0, 0, 1, 0]);
    }

    #[test]
    fn a_value_that_was_read_does_not_go_back_though_its_write_was_in_doubt() {
        let replies = [(1, 0, 1, Written(1, 0)), (1, 2, 3, Read(2)), (1, 4, 5, Read(1))];
        check(&[1], &replies, [0, 0, 1, 0]);
        // A failover may lose it, since it was never acknowledged.
        check(&[1, 2], &[&replies[..2], &[(2, 4, 5, Read(1))]].concat(), [0; 4]);
    }

    #[test]
    fn a_reply_from_a_replaced_primary_is_detected() {
        let taken_over = [(1, 0, 1, Written(1, 0)), (2, 2, 3, Written(2, 1))];
        for observed in [Written(3, 1), Read(1), Read(2)] {
            check(&[1, 2], &[&taken_over[..], &[(1, 4, 5, observed)]].concat(), [0, 0, 0, 1]);
        }
        // The request was sent earlier, so it may have been served in time.
        check(&[1, 2], &[&taken_over[..], &[(1, 2, 5, Read(1))]].concat(), [0; 4]);
        // The node has become the primary again.
        check(&[1, 2, 1], &[&taken_over[..], &[(1, 4, 5, Read(2))]].concat(), [0; 4]);
    }

    #[test]
    fn a_reply_from_a_node_that_never_was_primary_is_a_violation() {
        check(&[1, 2], &[(3, 0, 1, Read(0))], [0, 0, 0, 1]);
    }

    #[test]
    fn an_epoch_in_which_the_primary_stays_is_no_failover() {
        let mut history = history(&[1]);
        for (epoch, port) in [(7, 1), (9, 2), (9, 2), (3, 1), (12, 2)] {
            history.learn(0, Term { epoch, node: node(port) });
        }
        let ports: Vec<u16> = history.slots[0].terms.iter().map(|term| term.node.port()).collect();
        assert_eq!((ports, history.primary(0)), (vec![1, 2], Some(node(2))));
    }

    #[test]
    fn a_value_that_is_back_after_its_delete_is_stale_or_a_loss() {
        let deleted = [(1, 0, 1, Written(1, 0)), (1, 2, 3, Deleted(2, 1))];
        for (port, found, expected) in [(1, 0, [0; 4]), (2, 0, [0; 4]), (1, 1, [0, 0, 1, 0]), (2, 1, [1, 0, 0, 0])] {
            check(&[1, 2], &[&deleted[..], &[(port, 4, 5, Read(found))]].concat(), expected);
        }
        check(&[1, 2, 1], &[&deleted[..], &[(2, 4, 5, Read(0)), (1, 6, 7, Read(1))]].concat(), [1, 0, 0, 0]);
    }

    #[test]
    fn a_key_may_be_missing_only_once_its_delete_was_sent() {
        let written = (1, 0, 1, Written(1, 0));
        check(&[1], &[written, (1, 3, 4, Read(0)), (1, 2, 6, Deleted(2, 1))], [0; 4]);
        check(&[1], &[written, (1, 3, 4, Read(0)), (1, 5, 6, Deleted(2, 1))], [0, 0, 1, 0]);
        check(&[1, 2], &[written, (2, 3, 4, Read(0)), (2, 2, 6, Deleted(2, 0))], [1, 0, 0, 0]);
    }

    #[test]
    fn a_loss_names_its_primary_and_when_each_write_was_acknowledged() {
        let replies =
            [(1, 0, 1, Written(1, 0)), (1, 2, 3, Written(2, 1)), (2, 4, 5, Written(3, 1)), (3, 6, 7, Read(1))];
        let losses = check(&[1, 2, 3], &replies, [2, 0, 0, 0]);
        let descriptions: Vec<_> =
            losses.into_iter().map(|loss| (loss.terms[0].node.port(), loss.acknowledged_at)).collect();
        assert_eq!(descriptions, [(1, vec![3]), (2, vec![5])]);
    }

    #[test]
    fn lost_writes_are_counted_beyond_those_whose_times_are_kept() {
        let mut replies: Vec<_> = (0..1000).map(|at| (1, 2 * at, 2 * at + 1, Written(at + 1, at))).collect();
        replies.push((2, 3000, 3001, Read(10)));
        check(&[1, 2], &replies, [990, 0, 0, 0]);
    }

    #[test]
    fn a_failover_deposes_a_primary_in_all_its_slots_and_a_move_in_one() {
        for (is_resharding, late_key, deposed) in [(false, 1, 1), (true, 1, 0), (true, 0, 1)] {
            let mut history = History { is_resharding, ..history(&[1, 2]) };
            for (key, port, sent) in [(0, 2, 0), (late_key, 1, 2)] {
                history.record(Event::Replied(Reply {
                    key,
                    node: node(port),
                    sent,
                    received: sent + 1,
                    observed: Read(0),
                }));
            }
            history.check_replies(Nanos::MAX);
            assert_eq!(history.findings.deposed, deposed, "{is_resharding} {late_key}");
        }
    }
}
