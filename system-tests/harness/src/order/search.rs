//! A depth-first search for a serial order of the connections' histories.
//!
//! Three rules keep it small without losing an order: a read that fits is taken at once, a value is not overwritten
//! while a later command must see it, and values that no later command sees are all alike.

use std::collections::{HashMap, HashSet};
use std::fmt::Write;

use super::Operation;
use super::command::Store;

/// Replaces a value that no later command sees. Counts in replies are also at most this.
const UNSEEN: u32 = 99;
/// The commands of each connection that a failure shows.
const SHOWN_COUNT: usize = 4;

/// How many commands of each connection have run, and their result.
#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    counts: Vec<usize>,
    store: Store,
}

struct Search<'a> {
    histories: &'a [&'a [Operation]],
    /// For each value, the connections and positions of the commands that have seen it.
    readers: HashMap<u32, Vec<(usize, usize)>>,
}

/// Succeeds if an order exists.
pub(super) fn find_order(histories: &[&[Operation]]) -> Result<(), String> {
    let mut search = Search { histories, readers: HashMap::new() };
    for (connection, history) in histories.iter().enumerate() {
        for (at, operation) in history.iter().enumerate() {
            let values = operation.seen.iter().flatten().filter(|value| **value > UNSEEN);
            values.for_each(|value| search.readers.entry(*value).or_default().push((connection, at)));
        }
    }
    let mut furthest = State { counts: vec![0; histories.len()], store: Store::default() };
    let (mut stack, mut visited) = (vec![furthest.clone()], HashSet::new());
    while let Some(state) = stack.pop() {
        if state.counts.iter().zip(histories).all(|(count, history)| *count == history.len()) {
            return Ok(());
        }
        stack.extend(search.successors(&state).into_iter().filter(|next| visited.insert(next.clone())));
        if state.counts.iter().sum::<usize>() > furthest.counts.iter().sum() {
            furthest = state;
        }
    }
    Err(search.describe(&furthest))
}

impl Search<'_> {
    /// The states after each command that can run next, the most likely last.
    fn successors(&self, state: &State) -> Vec<State> {
        let next = (0..state.counts.len()).filter_map(|it| Some((it, self.histories[it].get(state.counts[it])?)));
        let mut next: Vec<(usize, &Operation)> = next.collect();
        next.sort_by_key(|(_, operation)| std::cmp::Reverse(operation.replied_at));
        let first_reply_at = next.last().map_or(0, |(_, operation)| operation.replied_at);
        let mut states = Vec::new();
        for (connection, operation) in next.into_iter().filter(|(_, it)| it.sent_at <= first_reply_at) {
            match self.run(state, connection, operation) {
                Some(after) if operation.command.is_read() => return vec![after],
                after => states.extend(after),
            }
        }
        states
    }

    fn run(&self, before: &State, connection: usize, operation: &Operation) -> Option<State> {
        let mut after = before.clone();
        after.counts[connection] += 1;
        if !operation.command.apply(&mut after.store, &operation.seen) {
            return None;
        }
        let is_awaited = |value: &u32| {
            self.readers.get(value).is_some_and(|readers| readers.iter().any(|(it, at)| *at >= after.counts[*it]))
        };
        for (old, new) in before.store.iter().zip(&mut after.store) {
            if old != new && old.as_ref().is_some_and(is_awaited) {
                return None;
            }
            *new = new.map(|value| if is_awaited(&value) { value } else { UNSEEN });
        }
        Some(after)
    }

    fn describe(&self, state: &State) -> String {
        let mut text = format!("no serial order explains the replies; the longest ends at {:?}, before:", state.store);
        for (connection, (history, count)) in self.histories.iter().zip(&state.counts).enumerate() {
            for operation in history[*count..].iter().take(SHOWN_COUNT) {
                let _ = write!(text, "\n  connection {connection}: {operation:?}");
            }
        }
        text
    }
}
