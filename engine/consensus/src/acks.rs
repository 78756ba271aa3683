//! When the other members have last acknowledged this leader, which bounds the leases that it grants.
//!
//! `links` passes late replies on as those of newer heartbeats. So openraft's own times can be too recent, and these
//! are the exact ones.
//!
//! Invariant: a member had the recorded vote at some moment after the recorded time.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use crate::member::lock;
use crate::raft::Membership;

/// For each member, the term and the send time of the latest request that it has accepted.
// Arc, mutex: shared by the links of one Raft instance and its member.
#[derive(Clone, Default)]
pub struct Acks(Arc<Mutex<HashMap<u64, (u64, Instant)>>>);

impl Acks {
    /// Records that a member has accepted this leader in a request that was sent at `sent`.
    pub fn note(&self, member: u64, term: u64, sent: Instant) {
        let mut acks = lock(&self.0);
        acks.retain(|_, (other, _)| *other >= term);
        acks.entry(member).and_modify(|last| *last = (term, sent).max(*last)).or_insert((term, sent));
    }

    /// The latest time from which on a majority of each set of voters has accepted the leader `own` in `term`.
    pub fn of_majority(&self, membership: &Membership, own: u64, term: u64, now: Instant) -> Option<Instant> {
        let acks = lock(&self.0);
        let time_of =
            |id: &u64| if *id == own { Some(now) } else { acks.get(id).filter(|it| it.0 == term).map(|it| it.1) };
        let times = membership.get_joint_config().iter().map(|voters| {
            let mut times = Vec::from_iter(voters.iter().map(time_of));
            times.sort_unstable();
            times.get(voters.len().saturating_sub(1) / 2).copied().flatten()
        });
        times.min().flatten()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::time::Duration;

    use super::*;
    use crate::raft::Member;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "only a base for the other times")]
    fn a_majority_of_every_set_of_voters_must_have_acknowledged_the_term() {
        let (start, acks) = (Instant::now(), Acks::default());
        let at = |seconds| start + Duration::from_secs(seconds);
        [(5, 6, 9), (2, 7, 8), (2, 7, 1), (3, 7, 3), (6, 6, 9)].iter().for_each(|it| acks.note(it.0, it.1, at(it.2)));
        let member = Member { node: cluster::NodeId::parse(&"1".repeat(40)).unwrap(), host: String::new(), port: 1 };
        for (sets, expected) in [
            (&[&[1, 2, 3][..]][..], Some(8)),
            (&[&[1, 2, 3, 4]], Some(3)),
            (&[&[2, 3]], Some(3)),
            (&[&[1, 5, 6]], None),
            (&[&[1, 2, 3], &[1, 3, 4]], Some(3)),
            (&[&[1, 2, 3], &[3, 4, 5]], None),
        ] {
            let sets = Vec::from_iter(sets.iter().map(|set| BTreeSet::from_iter(set.iter().copied())));
            let membership =
                Membership::new(sets, BTreeMap::from_iter((1..=6).map(|id| (id, member.clone())))).unwrap();
            assert_eq!(acks.of_majority(&membership, 1, 7, at(10)), expected.map(at), "{membership:?}");
        }
    }
}
