//! The model: the current dataset, and the digest that each key had at every earlier version.
//!
//! Writes are sent one at a time, so they have a total order; version N is the dataset after N of them, and version 0
//! is empty. A durability promise is a *floor*: each key must be as it was at some version from the floor on.
//!
//! Invariant: versions only grow. When a crash legitimately loses writes, the history is not rolled back: the data
//! found after the restart becomes the next version.

use std::collections::{BTreeMap, BTreeSet};

use harness::check::{Check, Outcome};
use harness::history::{Time, Timeline, Verdict, share_a_moment};

use super::dataset::{Dataset, Digest, Key, Part, Scope, Value};

const KEYS_SHOWN: usize = 3;

/// A position in the history.
pub type Version = Time;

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
    /// For each key that ever existed.
    timelines: BTreeMap<Key, Timeline<Digest>>,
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

    /// Checks `found` against a promise. Missing or old data violates `check`, but a filler key may be missing.
    pub fn verify(&self, found: &Dataset, promise: Promise, scope: Scope, check: Check) -> Outcome {
        let keys: BTreeSet<&Key> = self.timelines.keys().chain(found.keys()).collect();
        let judge = |key: &Key| match self.timelines.get(key) {
            Some(timeline) => timeline.judge(promise.floor, self.version, matcher(found.get(key), scope)),
            None => Verdict::Unwritten,
        };
        let is_checked = |key: &Key| found.contains_key(key) || !(promise.may_miss || key.is_filler());
        let checked = keys.iter().filter(|key| is_checked(key));
        let wrong = Vec::from_iter(checked.map(|key| (*key, judge(key))).filter(|(_, it)| *it != Verdict::Current));
        if !wrong.is_empty() {
            let is_back = |(_, verdict): &(&Key, Verdict)| matches!(verdict, Verdict::Resurrected(_));
            let has_returned = check == Check::RestartLostData && wrong.iter().any(is_back);
            let describe = |(key, verdict): &(&Key, Verdict)| self.describe(key, *verdict, found, scope);
            let shown: Vec<_> = wrong.iter().take(KEYS_SHOWN).map(describe).collect();
            let (count, floor, version) = (wrong.len(), promise.floor, self.version);
            let detail = format!("{count} keys match no version from {floor} to {version}: {}", shown.join("; "));
            return Err(if has_returned { Check::DeletedKeyReturned } else { check }.violated(detail));
        }
        let timelines = self.timelines.iter().filter(|(key, _)| is_checked(key));
        let spans = timelines.map(|(key, it)| it.spans(matcher(found.get(key), scope)).collect());
        if promise.is_atomic && !share_a_moment(&Vec::from_iter(spans), promise.floor) {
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
            let digest = self.dataset.get(&key).map(Value::digest);
            self.timelines.entry(key).or_default().write(digest, self.version, self.version);
        }
    }

    fn describe(&self, key: &Key, verdict: Verdict, found: &Dataset, scope: Scope) -> String {
        let Some(value) = found.get(key) else { return format!("{key} is missing") };
        let difference = match self.dataset.get(key) {
            Some(expected) => value.difference(expected, scope),
            None => "should not exist".into(),
        };
        match verdict {
            Verdict::Stale(end) | Verdict::Resurrected(end) => format!("{key} {difference} (as before version {end})"),
            Verdict::Current | Verdict::Lost(_) | Verdict::Unwritten => format!("{key} {difference}"),
        }
    }
}

/// Tells whether a digest in the history is that of the value that was found. A missing key has the empty digest.
fn matcher(found: Option<&Value>, scope: Scope) -> impl Fn(Option<&Digest>) -> bool {
    let found = found.map(Value::digest).unwrap_or_default();
    move |then| then.copied().unwrap_or_default().matches(found, scope)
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
    fn a_filler_key_may_be_missing_but_not_old() {
        let mut history = History::default();
        history.apply(vec![set("a", "1"), set("filler:0", "1")]);
        history.apply(vec![set("filler:0", "2")]);
        let promise = Promise { is_atomic: true, ..Promise::since(2) };
        let passes = |edits| history.verify(&dataset(edits), promise, ALL, Check::WrongData).is_ok();
        assert!(passes(vec![set("a", "1")]));
        assert!(!passes(vec![set("a", "1"), set("filler:0", "1")]));
        assert!(!passes(vec![set("filler:0", "2")]));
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
