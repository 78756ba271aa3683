//! The multi-core workload: atomic commands across cores, reads of hot keys, and shard moves.

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;

use super::Workload;
use crate::command::{Command, Key, KeyOp};

/// Keys that one command names at most.
const KEYS_MAX: usize = 6;

/// The number of hot keys per database.
const HOT_KEYS: u32 = 3;

impl Workload {
    /// Generates a command that may involve several cores.
    pub(super) fn between_cores(&mut self, rng: &mut StdRng) -> Command {
        match rng.random_range(0..20) {
            0..6 => Command::Mset(self.pairs(rng)),
            6..8 => Command::MsetNx(self.pairs(rng)),
            8..14 => {
                let (from, to) = (self.text_key(rng), self.text_key(rng));
                match rng.random_bool(0.5) {
                    _ if from == to => Command::One(from, KeyOp::GetDel),
                    true => Command::Rename(from, to),
                    false => Command::Copy(from, to),
                }
            }
            14 if rng.random_bool(0.3) => Command::FlushAll,
            15..17 if self.layout.has_moves => {
                Command::MoveShard(rng.random_range(0..self.layout.shards), rng.random_range(0..self.layout.cores))
            }
            _ => Command::One(self.text_key(rng), KeyOp::GetDel),
        }
    }

    /// Reads one or two of the keys that every run writes.
    pub(super) fn hot_read(&self, rng: &mut StdRng) -> Command {
        let is_single = rng.random_bool(0.8);
        let mut key = || Key { db: self.db, name: Bytes::from(format!("k{}", rng.random_range(0..HOT_KEYS))) };
        if is_single { Command::One(key(), KeyOp::Get) } else { Command::Mget(vec![key(), key()]) }
    }

    /// Different keys with new values.
    fn pairs(&mut self, rng: &mut StdRng) -> Vec<(Key, Bytes)> {
        let mut keys: Vec<Key> = (0..rng.random_range(1..=KEYS_MAX)).map(|_| self.text_key(rng)).collect();
        keys.sort();
        keys.dedup();
        keys.into_iter().map(|key| (key, self.short_value(rng))).collect()
    }
}
