//! The workload for hashes, sets, sorted sets and lists, and for generic commands on their keys.

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use super::Workload;
use crate::behavior::Behavior;
use crate::command::{Command, Deadline, Key, KeyOp, SetIf};
use crate::fault_rates::pick;
use crate::hashes::{self, CollectionOp};

/// Shared keys per database that hold hashes for the most part.
const HASH_KEYS: u32 = 4;
/// Shared keys per database that hold sets.
const SET_KEYS: u32 = 2;
/// Shared keys per database that hold sorted sets.
const SORTED_KEYS: u32 = 2;
/// Shared keys per database that hold lists.
const LIST_KEYS: u32 = 3;
/// The elements of the long list.
const LONG_ELEMENT_COUNT: usize = 48;
const LONG_ELEMENT_BYTES: std::ops::Range<usize> = 3_900..4_300;
/// Timeouts of blocking commands, in milliseconds; 0 is none.
const TIMEOUT_MS: [u32; 5] = [0, 1, 5, 50, 5_000];

impl Workload {
    /// Generates a command on a collection of any type.
    pub(super) fn with_hash(&mut self, rng: &mut StdRng, behavior: &Behavior) -> Command {
        if behavior.large_values && rng.random_bool(0.05) {
            return self.with_long_list(rng);
        }
        match rng.random_range(0..12) {
            10.. => return self.with_stream(rng, behavior),
            0..2 => return self.with_set(rng),
            2..4 => return self.with_sorted_set(rng),
            4..6 => return self.with_list(rng),
            _ => {}
        }
        let key = self.hash_key(rng);
        let touch = match rng.random_range(0..40) {
            0..12 => {
                let count = pick(rng, &[1, 1, 1, 3, 8]);
                CollectionOp::Set((0..count).map(|_| (field(rng), self.storable(rng, behavior.large_values))).collect())
            }
            12..20 => CollectionOp::Get(field(rng)),
            20..23 => CollectionOp::Delete((0..pick(rng, &[1, 2, 6])).map(|_| field(rng)).collect()),
            23 => CollectionOp::Len,
            24..27 => CollectionOp::All,
            27..29 => CollectionOp::Add(Bytes::from_static(b"number"), pick(rng, &[1, -3, 1 << 40])),
            29..32 => CollectionOp::Expire(field(rng), pick(rng, &[0, 1, 20, 300, 5_000])),
            32 => CollectionOp::Persist(field(rng)),
            33 => CollectionOp::Ttl(field(rng)),
            _ => return self.with_whole(rng, key),
        };
        Command::One(key, KeyOp::Hash(touch))
    }

    fn with_set(&mut self, rng: &mut StdRng) -> Command {
        let key = Key { db: self.db, name: Bytes::from(format!("s{}", rng.random_range(0..SET_KEYS))) };
        let members = |rng: &mut StdRng| (0..pick(rng, &[1, 1, 5])).map(|_| field(rng)).collect();
        let touch = match rng.random_range(0..20) {
            0..9 => CollectionOp::Join(members(rng)),
            9..13 => CollectionOp::Leave(members(rng)),
            13..15 => CollectionOp::HasMember(field(rng)),
            15..17 => CollectionOp::Card,
            17..19 => CollectionOp::Members,
            // A hash command on a set, to provoke WRONGTYPE.
            _ => CollectionOp::Len,
        };
        Command::One(key, KeyOp::Hash(touch))
    }

    fn with_sorted_set(&mut self, rng: &mut StdRng) -> Command {
        let key = Key { db: self.db, name: Bytes::from(format!("z{}", rng.random_range(0..SORTED_KEYS))) };
        let score = |rng: &mut StdRng| rng.random_range(-3..9) * pick(rng, &[1, 1, 100_000]);
        let touch = match rng.random_range(0..32) {
            0..12 => CollectionOp::AddScored((0..pick(rng, &[1, 1, 3, 9])).map(|_| (score(rng), field(rng))).collect()),
            12..15 => CollectionOp::IncrementScore(field(rng), pick(rng, &[1, -5, 70_000])),
            15..18 => CollectionOp::RemoveScored((0..pick(rng, &[1, 4])).map(|_| field(rng)).collect()),
            18..20 => CollectionOp::Score(field(rng)),
            20..22 => CollectionOp::Rank(field(rng)),
            22..24 => CollectionOp::CountScored(score(rng), score(rng)),
            24..27 => CollectionOp::Ranked,
            27..29 => CollectionOp::PopLeast,
            29..31 => CollectionOp::AwaitLeast(self.timeout_ms(rng)),
            // A set command on a sorted set, to provoke WRONGTYPE.
            _ => CollectionOp::Card,
        };
        Command::One(key, KeyOp::Hash(touch))
    }

    pub(super) fn with_list(&mut self, rng: &mut StdRng) -> Command {
        let key = Key { db: self.db, name: Bytes::from(format!("l{}", rng.random_range(0..LIST_KEYS))) };
        let place = |rng: &mut StdRng| rng.random_range(-6..9);
        let touch = match rng.random_range(0..36) {
            30..34 => CollectionOp::AwaitElement(rng.random_bool(0.5), self.timeout_ms(rng)),
            34..36 => {
                let other = Key { db: self.db, name: Bytes::from(format!("l{}", rng.random_range(0..LIST_KEYS))) };
                let timeout_ms = self.timeout_ms(rng);
                return if key == other {
                    Command::One(key, KeyOp::Hash(CollectionOp::Pop(false)))
                } else {
                    Command::AwaitMove(key, other, timeout_ms)
                };
            }
            0..12 => {
                let values = (0..pick(rng, &[1, 1, 4])).map(|_| field(rng)).collect();
                CollectionOp::Push(rng.random_bool(0.5), values)
            }
            12..18 => CollectionOp::Pop(rng.random_bool(0.5)),
            18..22 => CollectionOp::Range(place(rng), place(rng)),
            22..24 => CollectionOp::SetAt(place(rng), field(rng)),
            24..26 => CollectionOp::Insert(field(rng), field(rng)),
            26 => CollectionOp::RemoveEqual(rng.random_range(-2..3), field(rng)),
            27 => CollectionOp::Trim(place(rng), -1),
            28 => CollectionOp::Length,
            // A set command on a list, to provoke WRONGTYPE.
            _ => CollectionOp::Card,
        };
        Command::One(key, KeyOp::Hash(touch))
    }

    /// A command on a list whose elements take several chunks of a long reply. Its clients change it while it is sent.
    fn with_long_list(&mut self, rng: &mut StdRng) -> Command {
        let key = Key { db: self.db, name: Bytes::from_static(b"long") };
        let on_list = |op| Command::One(key.clone(), KeyOp::Hash(op));
        if rng.random_bool(0.4) {
            let bytes = rng.random_range(LONG_ELEMENT_BYTES);
            let values = (0..LONG_ELEMENT_COUNT).map(|_| self.value_of(bytes)).collect();
            self.script.push_back(Command::One(key.clone(), KeyOp::Delete));
            self.script.push_back(on_list(CollectionOp::Push(true, values)));
        }
        self.script.push_back(on_list(CollectionOp::Range(0, -1)));
        self.script.push_back(on_list(CollectionOp::SetAt(-1, field(rng))));
        on_list(CollectionOp::Pop(false))
    }

    fn with_whole(&mut self, rng: &mut StdRng, key: Key) -> Command {
        let other = self.hash_key(rng);
        match rng.random_range(0..10) {
            0..2 if key != other => Command::Rename(key, other),
            2..4 if key != other => Command::Copy(key, other),
            4 => Command::One(key, KeyOp::ExpireMillis(pick(rng, &[1, 300, 5_000]), crate::command::ExpireIf::Always)),
            5 => Command::One(key, KeyOp::Get),
            6 => Command::One(
                key,
                KeyOp::Set {
                    value: self.short_value(rng),
                    condition: SetIf::Always,
                    deadline: Deadline::Never,
                    answer_old: false,
                },
            ),
            7 => Command::One(key, KeyOp::Type),
            _ => Command::One(key, KeyOp::Delete),
        }
    }

    /// A timeout for a blocking command. Long and infinite ones are used only if clients unblock each other.
    pub(super) fn timeout_ms(&self, rng: &mut StdRng) -> u32 {
        pick(rng, if self.is_rough { &TIMEOUT_MS } else { &TIMEOUT_MS[1..4] })
    }

    fn hash_key(&self, rng: &mut StdRng) -> Key {
        Key { db: self.db, name: Bytes::from(format!("h{}", rng.random_range(0..HASH_KEYS))) }
    }
}

fn field(rng: &mut StdRng) -> Bytes {
    hashes::names().choose(rng).expect("there are some")
}
