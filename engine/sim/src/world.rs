//! The layout of a simulated server: its cores, its slot mapping and its SSD tier.

use cache::{SLOT_COUNT, SlotMap, shard_count};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::command::Key;
use crate::disks::Ssds;
use crate::fault_rates::{FaultRates, pick};
use crate::terms::SimSettings;

/// The kinds of server that can be simulated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum World {
    /// One core.
    OneCore,
    /// Usually several cores, without SSDs.
    Cores,
    /// 16 or 64 cores, without SSDs.
    ManyCores,
    /// Several cores with healthy SSDs. All items are repeatedly evicted to them.
    Ssd,
    /// Several cores with SSDs that fail, corrupt data and hang. A key may be missing, but never wrong.
    BadSsd,
}

/// The share of runs in the multi-core scenarios that use only one core.
const ALONE: f64 = 0.1;
/// The share of runs that assign slots to shards round robin, if the shard count allows it.
const IN_TURN: f64 = 0.3;
/// The share of multi-core runs in which shards move between cores.
const MOVING: f64 = 0.4;
/// The share of `BadSsd` runs whose SSDs are small enough to fill up.
const TIGHT: f64 = 0.3;
/// Maximum value size with an SSD tier, so that the SSD never fills up and drops items.
const SSD_VALUE_BYTES_MAX: usize = 20_000;
/// One in so many seeds with an SSD tier has values of megabytes, which are stored in chunks.
const SEEDS_PER_CHUNKS: u64 = 23;
const CHUNKED_VALUE_BYTES_MAX: usize = 4 << 20;

/// The layout of the server in one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The scenario.
    pub world: World,
    /// Cores.
    pub cores: usize,
    /// The number of shards on all cores together.
    pub shards: usize,
    /// How slots are dealt to shards.
    pub map: SlotMap,
    /// Shards move from core to core.
    pub has_moves: bool,
    /// Some values are too large for one frame of the SSD tier.
    pub has_chunks: bool,
}

impl Layout {
    /// Draws a random layout. `rng` is separate from that of the faults and clients.
    pub fn random(world: World, rng: &mut StdRng) -> Layout {
        let several = rng.random_range(2..=4);
        let cores = match world {
            World::ManyCores => pick(rng, &[16, 16, 16, 64]),
            World::Cores | World::Ssd | World::BadSsd if !rng.random_bool(ALONE) => several,
            World::OneCore | World::Cores | World::Ssd | World::BadSsd => 1,
        };
        let shards = shard_count(cores);
        let map = SlotMap::interleaved(shards).filter(|_| world != World::OneCore && rng.random_bool(IN_TURN));
        let has_moves = cores > 1 && rng.random_bool(MOVING);
        Layout { world, cores, shards, map: map.unwrap_or_default(), has_moves, has_chunks: false }
    }

    /// Gives the values of some seeds chunks.
    pub fn of_seed(self, seed: u64) -> Layout {
        Layout { has_chunks: self.has_ssd() && seed % SEEDS_PER_CHUNKS == SEEDS_PER_CHUNKS - 1, ..self }
    }

    /// The generator from which the layout is drawn.
    pub fn rng(seed: u64) -> StdRng {
        StdRng::seed_from_u64(!seed)
    }

    /// The core that owns a key at the start.
    fn owner(&self, key: &Key) -> usize {
        let position = usize::from(self.map.position(cache::slot(&key.name)));
        position * self.shards / usize::from(SLOT_COUNT) * self.cores / self.shards
    }

    /// True if an atomic command on these keys must run after all earlier requests of its connection. That is certain
    /// only if the keys are on several cores and shards never move.
    pub fn is_barrier<'a>(&self, mut keys: impl Iterator<Item = &'a Key>) -> bool {
        let first = keys.next().map(|key| self.owner(key));
        !self.has_moves && keys.any(|key| Some(self.owner(key)) != first)
    }

    /// True if each connection's commands run in order whatever their keys, because none waits for a core or a disk.
    pub fn runs_in_order(&self) -> bool {
        self.cores == 1 && !self.has_ssd()
    }

    /// How many cores get a turn in one step, so that each gets about as many turns as on a small server.
    pub fn turns_per_step(&self) -> usize {
        self.cores.div_ceil(4)
    }

    /// True if there is an SSD.
    pub fn has_ssd(&self) -> bool {
        matches!(self.world, World::Ssd | World::BadSsd)
    }

    /// The SSDs.
    pub fn ssds(&self, rng: &mut StdRng) -> Ssds {
        let ssds = match self.world {
            World::OneCore | World::Cores | World::ManyCores => Ssds::sound(0),
            World::Ssd => Ssds::sound(self.shards),
            World::BadSsd => {
                let is_tight = rng.random_bool(TIGHT);
                Ssds::failing(rng, self.shards, is_tight)
            }
        };
        if self.has_chunks { ssds.enlarged() } else { ssds }
    }

    /// Adjusts the settings and fault rates to this layout.
    pub fn adapt(&self, terms: &mut SimSettings, fault_rates: &mut FaultRates, rng: &mut StdRng) {
        if self.world == World::OneCore {
            return;
        }
        terms.text_keys = pick(rng, &[3, 6, 12]);
        if self.world == World::ManyCores {
            // The smallest memory limit is less than so many cores need.
            terms.memory_bytes = SimSettings::generous().memory_bytes;
        }
        if self.has_ssd() {
            (terms.memory_bytes, terms.policy) = (SimSettings::generous().memory_bytes, "allkeys-s3fifo");
            terms.large_bytes_max = SSD_VALUE_BYTES_MAX;
            // Disable clock jumps: an item that expires on an SSD while the clock is ahead disappears without an event,
            // and the checker would expect it again once the clock is set back.
            fault_rates.clock_steps = 0.0;
        }
        if self.has_chunks {
            // So much memory that the tier's queue takes all keys at once.
            (terms.large_bytes_max, terms.memory_bytes) = (CHUNKED_VALUE_BYTES_MAX, 4 << 30);
            (fault_rates.buffer_count, fault_rates.buffer_bytes) = (64, 16 << 10);
            (fault_rates.server_window, fault_rates.client_window) = (4 << 20, (1 << 20, 4 << 20));
        }
    }
}
