//! The workloads, and their requests. They follow those of `pinion-bench scale`.
//!
//! Every request is random: a repeated set of pipelines would make its keys hot.

use cache::{SLOT_COUNT, initial_owner, shard_count};
use client::{encode, request};
use pinion_sim::prompt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::node::Node;

const KEY_COUNT: usize = 100_000;
const VALUE: &[u8] = &[b'v'; 64];
const ZIPF_ALPHA: f64 = 1.2;
const SCRIPT: &str = "return redis.call('INCR', KEYS[1])";
/// The SHA-1 of [`SCRIPT`].
const SCRIPT_SHA: &[u8] = b"61636018f4e6b5817b89791bbed242f93fa089e3";
/// The SETs per pipeline while the keys are created.
const FILL_DEPTH: usize = 256;

/// What the clients send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Workload {
    /// Ten GETs per SET, of equally popular keys
    Uniform,
    /// Like `uniform`, with `strict-order no`
    UniformPerKey,
    /// Like `uniform`, with each key sent to the core that owns it
    Direct,
    /// Ten GETs per SET, with Zipf 1.2 popularity
    Zipf,
    /// Like `zipf`, with `strict-order no`, and so with hot key copies
    ZipfPerKey,
    /// 1,000 GETs per SET, with Zipf 1.2 popularity
    ZipfReads,
    /// MSET of two unrelated keys
    Mset,
    /// EVALSHA of a script that increments its key
    Evalsha,
    /// SETs on a primary that has a replica
    Primary,
    /// The replication stream of `primary`, applied by a replica
    Replica,
    /// Like `replica`, with one MSET per 1,000 SETs
    ReplicaMset,
}

impl Workload {
    /// Its name on the command line and in the table.
    pub fn name(self) -> String {
        clap::ValueEnum::to_possible_value(&self).expect("no variant is hidden").get_name().to_owned()
    }

    /// True if a replica is measured.
    pub fn is_replica(self) -> bool {
        matches!(self, Workload::Replica | Workload::ReplicaMset)
    }

    /// True if some keys are hot.
    pub fn is_skewed(self) -> bool {
        matches!(self, Workload::Zipf | Workload::ZipfPerKey | Workload::ZipfReads)
    }
}

/// The source of a workload's requests.
pub struct Requests {
    workload: Workload,
    rng: StdRng,
    keys: Vec<Vec<u8>>,
    /// For each key, the sum of the Zipf weights up to it.
    weight_sums: Vec<f64>,
    /// For each core, the indexes of its keys.
    owned: Vec<Vec<usize>>,
}

impl Requests {
    pub fn new(workload: Workload, core_count: usize) -> Requests {
        let keys: Vec<_> = (0..KEY_COUNT).map(|index| format!("key:{index}").into_bytes()).collect();
        let (mut owned, shards) = (vec![Vec::new(); core_count], shard_count(core_count));
        for (index, key) in keys.iter().enumerate() {
            let shard =
                usize::from(prompt::routing().map.position(cache::slot(key))) * shards / usize::from(SLOT_COUNT);
            owned[initial_owner(shard, shards, core_count).index()].push(index);
        }
        let add = |sum: &mut f64, rank: usize| {
            *sum += (rank as f64).powf(-ZIPF_ALPHA);
            Some(*sum)
        };
        let weight_sums = (1..=KEY_COUNT).scan(0.0, add).collect();
        Requests { workload, rng: StdRng::seed_from_u64(1), keys, weight_sums, owned }
    }

    /// Starts a server that has all keys and the script.
    pub fn start_node(&self) -> Node {
        let mut node =
            Node::new(self.owned.len(), !matches!(self.workload, Workload::UniformPerKey | Workload::ZipfPerKey));
        let value = if self.workload == Workload::Evalsha { b"0" } else { VALUE };
        for keys in self.keys.chunks(FILL_DEPTH) {
            node.send(&Vec::from_iter(keys.iter().map(|key| request([b"SET", &key[..], value]))));
        }
        node.send(&[request(["SCRIPT", "LOAD", SCRIPT])]);
        node
    }

    /// Appends the next request of a client of `core`.
    pub fn write(&mut self, core: usize, out: &mut Vec<u8>) {
        let index = self.draw_key(core);
        let key = &self.keys[index][..];
        let gets_per_set = match self.workload {
            Workload::Uniform | Workload::UniformPerKey | Workload::Direct | Workload::Zipf | Workload::ZipfPerKey => {
                10
            }
            Workload::ZipfReads => 1000,
            Workload::ReplicaMset if !self.rng.random_ratio(1, 1000) => 0,
            Workload::Primary | Workload::Replica => 0,
            Workload::Evalsha => return encode([b"EVALSHA", SCRIPT_SHA, b"1", key], out),
            Workload::Mset | Workload::ReplicaMset => {
                let other = &self.keys[self.rng.random_range(0..KEY_COUNT)];
                return encode([b"MSET", key, VALUE, other, VALUE], out);
            }
        };
        match self.rng.random_range(0..=gets_per_set) {
            0 => encode([b"SET", key, VALUE], out),
            _ => encode([b"GET", key], out),
        }
    }

    fn draw_key(&mut self, core: usize) -> usize {
        if self.workload.is_skewed() {
            let point = self.rng.random_range(0.0..self.weight_sums[KEY_COUNT - 1]);
            self.weight_sums.partition_point(|sum| *sum < point)
        } else if self.workload == Workload::Direct {
            self.owned[core][self.rng.random_range(0..self.owned[core].len())]
        } else {
            self.rng.random_range(0..KEY_COUNT)
        }
    }
}
