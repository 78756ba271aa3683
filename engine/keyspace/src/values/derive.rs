//! Builds a collection from others, for the commands that store their result.
//!
//! A result that has much in common with a large source starts as a clone of it, and shares the runs that do not
//! change. Any other result is written directly in its final form, so no result exists twice.

use std::ops::Range;

use hashbrown::HashSet;
use l1::Value;

use super::score::compare;
use super::{Builder, Built, EditOp, Elements, MutableCollection, Score, Table, Type};
use crate::stepper::Stepper;

/// Sets with at most this many members in total are united without a table.
const FEW_MEMBERS: usize = 1024;

impl Builder {
    /// The members of a set for which `keep` is true. `keep` counts its own work.
    pub fn filtered(mut self, set: Elements<'_>, mut keep: impl FnMut(&[u8]) -> bool, stepper: &Stepper<'_>) -> Built {
        if let Elements::Table(table) = set {
            let mut table = table.clone();
            table.retain(keep, stepper);
            return self.adopt(table);
        }
        set.each(0, |member| {
            if keep(member.name) {
                self.push(member.name, &[]);
            }
        });
        self.build()
    }

    /// The members of all these sets.
    pub fn united(mut self, sets: &[Elements<'_>], stepper: &Stepper<'_>) -> Built {
        let total: usize = sets.iter().map(|set| set.len(0)).sum();
        if total <= FEW_MEMBERS {
            let mut seen = HashSet::with_capacity(total);
            for set in sets {
                set.each(0, |member| {
                    stepper.look_up(member.name);
                    if seen.insert(member.name) {
                        self.push(member.name, &[]);
                    }
                });
            }
            return self.build();
        }
        let (mut table, cloned) = match sets.iter().enumerate().max_by_key(|(_, set)| set.len(0)) {
            Some((at, Elements::Table(largest))) => ((*largest).clone(), Some(at)),
            Some((_, Elements::Packed(_))) | None => (Table::new(Type::Set, self.seed), None),
        };
        for (_, set) in sets.iter().enumerate().filter(|(at, _)| Some(*at) != cloned) {
            set.each(0, |member| {
                stepper.look_up(member.name);
                table.put(member.name, &Value::Inline(&[]), |_| None);
            });
        }
        self.adopt(table)
    }

    /// The members of a sorted set with these ranks.
    pub fn sliced(mut self, members: Elements<'_>, ranks: Range<usize>, stepper: &Stepper<'_>) -> Built {
        let len = members.len(0);
        if let Elements::Table(table) = members
            && ranks.len() > len / 4 * 3
        {
            let cut = |at, removed| EditOp::Splice { at, removed, added: &[] };
            let head = table.without(&cut(ranks.end, len - ranks.end), stepper);
            let middle = head.without(&cut(0, ranks.start), stepper);
            Built::Object(Box::new(head)).free(stepper);
            return self.adopt(middle);
        }
        self.expect(ranks.len(), stepper);
        members.ranked(ranks, false, |name, score| self.push_member(name, score, stepper));
        self.build()
    }

    /// A sorted set of these distinct members, given in any order.
    pub fn sorted(mut self, mut members: Vec<(&[u8], f64)>, stepper: &Stepper<'_>) -> Built {
        sort_members(&mut members, stepper);
        self.expect(members.len(), stepper);
        members.into_iter().for_each(|(name, score)| self.push_member(name, score, stepper));
        self.build()
    }

    #[inline]
    fn push_member(&mut self, name: &[u8], score: f64, stepper: &Stepper<'_>) {
        stepper.look_up(name);
        self.push(name, Score::new(score).as_bytes());
    }

    /// Returns `table`, or its elements in packed form if they fit.
    fn adopt(mut self, table: Table) -> Built {
        if table.len() > self.packed_count_max() {
            return Built::Object(Box::new(table));
        }
        Elements::Table(&table).each(0, |element| self.push(element.name, element.value));
        self.build()
    }
}

impl Elements<'_> {
    /// What `op`, which removes some elements of a set, sorted set or list, leaves of it. `Edit::prepared` takes the
    /// result. It is `Built::Empty` for a packed collection, which needs no preparation.
    pub fn without(self, op: &EditOp<'_>, stepper: &Stepper<'_>) -> Built {
        match self {
            Elements::Packed(_) => Built::Empty,
            Elements::Table(table) => Built::Object(Box::new(table.without(op, stepper))),
        }
    }
}

/// Sorts distinct members in the order of a sorted set.
pub fn sort_members(members: &mut [(&[u8], f64)], stepper: &Stepper<'_>) {
    stepper.sort(members, |a, b| {
        stepper.spend(1);
        compare((a.1, a.0), (b.1, b.0))
    });
}
