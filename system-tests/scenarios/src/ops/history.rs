//! The model: the current dataset, and the digest that each key had at every earlier version.
//!
//! Writes are sent one at a time, so they have a total order; version N is the dataset after N of them, and version 0
//! is empty. A durability promise is a *floor*: each key must be as it was at some version from the floor on.
//!
//! Invariant: versions only grow. When a crash legitimately loses writes, the history is not rolled back: the data
//! found after the restart becomes the next version.

use std::collections::{BTreeMap, BTreeSet};

use super::check::{Check, Outcome};
use super::dataset::{Dataset, Digest, Key, Part, Scope, Value};

const KEYS_SHOWN: usize = 3;

/// A position in the history.
pub type Version = usize;

/// One effect of a write.
#[derive(Clone, Debug)]
pub enum Edit {
    Set(Key, Part, String),
    /// Removing the last element removes the key.
    Unset(Key, Part),
    Delete(Key),
    Copy {
        from: Key,
        to: Key,
    },
    /// Removes all keys, but not the function libraries.
    Flush,
}

/// What a server must hold.
#[derive(Clone, Copy, Debug)]
pub struct Promise {
    pub floor: Version,
    /// Any key may be missing, as in a cache; none may be older than the floor.
    pub may_miss: bool,
    /// All keys are from the same version, as in a snapshot.
    pub is_atomic: bool,
}

impl Promise {
    /// A promise that every write up to version `floor` is present.
    pub fn since(floor: Version) -> Promise {
        Promise { floor, may_miss: false, is_atomic: false }
    }
}

/// The dataset and its past.
#[derive(Default)]
pub struct History {
    dataset: Dataset,
    version: Version,
    /// For each key that ever existed: the versions that changed it, ascending from version 0.
    changes: BTreeMap<Key, Vec<(Version, Digest)>>,
}

impl History {
    /// The newest version.
    pub fn version(&self) -> Version {
        self.version
    }

    /// The dataset at the newest version.
    pub fn dataset(&self) -> &Dataset {
        &self.dataset
    }

    /// Adds the version that one write produces.
    pub fn apply(&mut self, edits: Vec<Edit>) {
        let mut touched = BTreeSet::new();
        for edit in edits {
            self.edit(edit, &mut touched);
        }
        self.record(touched);
    }

    /// Adds a version that equals what a server was found to hold.
    pub fn adopt(&mut self, found: Dataset) {
        let touched = self.dataset.keys().chain(found.keys()).cloned().collect();
        self.dataset = found;
        self.record(touched);
    }

    /// Checks `found` against a promise. Missing or old data violates `check`.
    pub fn verify(&self, found: &Dataset, promise: Promise, scope: Scope, check: Check) -> Outcome {
        let keys: BTreeSet<&Key> = self.changes.keys().chain(found.keys()).collect();
        let mut wrong = Vec::new();
        // A difference array: the sum of `steps[..=v]` is the number of keys whose found value matches version `v`.
        let mut steps = vec![0_isize; self.version + 2];
        for &key in &keys {
            let spans = self.spans(key, digest_of(found, key), promise.floor, scope);
            if spans.is_empty() && (found.contains_key(key) || !promise.may_miss) {
                wrong.push(key);
            }
            for (start, end) in spans {
                steps[start] += 1;
                steps[end] -= 1;
            }
        }
        if !wrong.is_empty() {
            let is_back = |key: &&Key| !self.dataset.contains_key(key) && self.changes.contains_key(key);
            let has_returned = check == Check::RestartLostData && wrong.iter().any(is_back);
            let shown: Vec<_> = wrong.iter().take(KEYS_SHOWN).map(|key| self.describe(key, found, scope)).collect();
            let (count, floor, version) = (wrong.len(), promise.floor, self.version);
            let detail = format!("{count} keys match no version from {floor} to {version}: {}", shown.join("; "));
            return Err(if has_returned { Check::DeletedKeyReturned } else { check }.violated(detail));
        }
        let mut matching = 0;
        let is_one_version = steps.iter().any(|step| {
            matching += step;
            matching.unsigned_abs() == keys.len()
        });
        if promise.is_atomic && !is_one_version {
            return Err(Check::SnapshotNotAtomic.violated("the keys are from different versions"));
        }
        Ok(())
    }

    fn edit(&mut self, edit: Edit, touched: &mut BTreeSet<Key>) {
        let key = match edit {
            Edit::Set(key, part, text) => {
                self.dataset.entry(key.clone()).or_default().set(part, &text);
                key
            }
            Edit::Unset(key, part) => {
                if let Some(value) = self.dataset.get_mut(&key) {
                    value.unset(&part);
                    if matches!(part, Part::Element(_)) && value.elements().next().is_none() {
                        self.dataset.remove(&key);
                    }
                }
                key
            }
            Edit::Delete(key) => {
                self.dataset.remove(&key);
                key
            }
            Edit::Copy { from, to } => {
                if let Some(value) = self.dataset.get(&from).cloned() {
                    self.dataset.insert(to.clone(), value);
                }
                to
            }
            Edit::Flush => {
                touched.extend(self.dataset.keys().cloned());
                self.dataset.retain(|key, _| *key == Key::functions());
                return;
            }
        };
        touched.insert(key);
    }

    fn record(&mut self, touched: BTreeSet<Key>) {
        self.version += 1;
        for key in touched {
            let digest = digest_of(&self.dataset, &key);
            self.changes.entry(key).or_insert_with(|| vec![(0, Digest::default())]).push((self.version, digest));
        }
    }

    /// The half-open ranges of versions from `floor` on in which the key had this digest.
    fn spans(&self, key: &Key, digest: Digest, floor: Version, scope: Scope) -> Vec<(Version, Version)> {
        let changes = self.changes.get(key).map_or(&[][..], Vec::as_slice);
        let ends = changes.iter().skip(1).map(|(version, _)| *version).chain([self.version + 1]);
        let spans = changes.iter().zip(ends).filter(|((_, then), end)| *end > floor && then.matches(digest, scope));
        spans.map(|((start, _), end)| (floor.max(*start), end)).collect()
    }

    fn describe(&self, key: &Key, found: &Dataset, scope: Scope) -> String {
        let Some(value) = found.get(key) else { return format!("{key} is missing") };
        let difference = match self.dataset.get(key) {
            Some(expected) => value.difference(expected, scope),
            None => "should not exist".into(),
        };
        match self.spans(key, value.digest(), 0, scope).last() {
            Some((_, end)) => format!("{key} {difference} (as before version {end})"),
            None => format!("{key} {difference}"),
        }
    }
}

fn digest_of(dataset: &Dataset, key: &Key) -> Digest {
    dataset.get(key).map(Value::digest).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: Scope = Scope { flags: true, field_ttls: true };

    fn set(name: &str, text: &str) -> Edit {
        Edit::Set(Key::new(name), Part::Content, text.into())
    }

    fn dataset(edits: Vec<Edit>) -> Dataset {
        let mut history = History::default();
        history.apply(edits);
        history.dataset
    }

    #[test]
    fn a_dataset_passes_only_if_it_keeps_the_promise() {
        let mut history = History::default();
        for edit in [set("a", "1"), set("b", "1"), set("a", "2"), Edit::Delete(Key::new("b"))] {
            history.apply(vec![edit]);
        }
        let since = Promise::since;
        let cases = [
            (vec![set("a", "2")], since(4), None),
            (vec![set("a", "1"), set("b", "1")], Promise { is_atomic: true, ..since(2) }, None),
            (vec![], since(0), None),
            (vec![], since(1), Some(Check::RestartLostData)),
            (vec![], Promise { may_miss: true, ..since(4) }, None),
            (vec![set("a", "1")], Promise { may_miss: true, ..since(3) }, Some(Check::RestartLostData)),
            (vec![set("a", "3")], since(0), Some(Check::RestartLostData)),
            (vec![set("c", "1")], since(0), Some(Check::RestartLostData)),
            (vec![set("a", "2"), set("b", "1")], since(4), Some(Check::DeletedKeyReturned)),
            (vec![set("a", "1")], since(2), None),
            (vec![set("a", "1")], Promise { is_atomic: true, ..since(2) }, Some(Check::SnapshotNotAtomic)),
        ];
        for (edits, promise, expected) in cases {
            let outcome = history.verify(&dataset(edits.clone()), promise, ALL, Check::RestartLostData);
            assert_eq!(outcome.err().map(|violation| violation.check), expected, "{edits:?} {promise:?}");
        }
    }

    #[test]
    fn flags_count_only_within_the_scope() {
        let mut history = History::default();
        history.apply(vec![set("a", "1"), Edit::Set(Key::new("a"), Part::Flags, "5".into())]);
        let verify = |scope| history.verify(&dataset(vec![set("a", "1")]), Promise::since(1), scope, Check::WrongData);
        assert!(verify(Scope { flags: false, ..ALL }).is_ok());
        assert!(verify(ALL).unwrap_err().detail.contains("Flags"));
    }
}
