//! What a new view means for the term that a node writes.
//!
//! Invariant: a promoted node begins a term only if it still has the data for which the leader chose it.

use crate::{Cause, Node, Position, View};

/// What a node must do about its term when it applies a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TermChange {
    /// Nothing.
    Keep,
    /// Stop writing, because it is a replica.
    End,
    /// Begin a term of this shard, in the view's epoch.
    Begin(u32),
    /// Give up its lease and ask for one, like any primary after a restart. It was promoted, but it has restarted since
    /// the leader chose it, and may have lost data.
    AskForLease,
}

/// Decides for a node that was `before`, and is `after` in `view`. `was_leased`: it has had a lease since it started.
/// `has_data`: its copy of the shard is loaded.
pub fn term_change([before, after]: [&Node; 2], view: &View, was_leased: bool, has_data: bool) -> TermChange {
    if after.primary.is_some() {
        return TermChange::End;
    }
    if before.primary.is_none() || after.slots.is_empty() {
        return TermChange::Keep;
    }
    let promotion = view.failovers.recent.iter().rfind(|it| it.successor == after.id);
    let is_forced = promotion.is_some_and(|it| it.loss.cause == Cause::Forced);
    if was_leased && (is_forced || has_data) {
        TermChange::Begin(Position::shard_of(after.shard_id()))
    } else {
        TermChange::AskForLease
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Failover, Loss, NodeId};

    #[test]
    fn only_a_promoted_node_with_a_lease_and_its_data_begins_a_term() {
        let [id, old] = [1, 2].map(|number| NodeId::parse(&format!("{number:040x}")).unwrap());
        let (empty, replica) = (Node::new(id, 1), Node { primary: Some(old), ..Node::new(id, 1) });
        let primary = Node { slots: vec![0..=9], ..empty.clone() };
        let begin = TermChange::Begin(Position::shard_of(primary.shard_id()));
        for (nodes, cause, was_leased, has_data, expected) in [
            ([&replica, &primary], Cause::Silent, true, true, begin),
            ([&replica, &primary], Cause::Silent, true, false, TermChange::AskForLease),
            ([&replica, &primary], Cause::Forced, true, false, begin),
            ([&replica, &primary], Cause::Forced, false, true, TermChange::AskForLease),
            ([&replica, &empty], Cause::Silent, true, true, TermChange::Keep),
            ([&primary, &primary], Cause::Silent, true, true, TermChange::Keep),
            ([&primary, &replica], Cause::Silent, true, true, TermChange::End),
        ] {
            let mut view = View::new(1, vec![primary.clone()]).unwrap();
            let loss = Loss { cause, at_ms: 0, whole_until_ms: 0 };
            view.failovers.recent.push(Failover { epoch: 1, primary: old, successor: id, loss });
            assert_eq!(term_change(nodes, &view, was_leased, has_data), expected, "{cause:?} {was_leased} {has_data}");
        }
    }
}
