//! Load balancing: decides which shard should move to which core.
//!
//! ```text
//! idle ---- a core is BEGIN off the mean ----> moving ---- all are within END, or no move pays off ----> idle
//!                                              at most one move per decision
//! ```
//!
//! A move transfers one shard's load to another core. The chosen move is the one that minimises the sum of the squared
//! loads. If no single move pays off because the shards are too large, two shards are exchanged instead; the second one
//! moves at the next decision, as an ordinary move.
//!
//! Invariants
//! - A move, or both moves of an exchange together, reduce the larger load of the two cores by at least
//!   1/`GAIN_DIVISOR` of the mean, and the second move of an exchange pays off by itself. Under constant load the
//!   moves therefore end: each move or pair reduces the sum of squares by a minimum amount, or leaves all cores within
//!   `END`.
//! - A shard that has moved stays for `REST_DECISIONS` decisions, regardless of load.
//! - If every shard's load is at least the minimum gain and less than `BEGIN` minus that gain, all cores end within
//!   `BEGIN` of the mean.
//!
//! The caller measures the loads. Load that belongs to no shard, such as that of connections, stays with its core.

use keyspace::CoreId;

/// Moves start when a core's load is this far from the mean, in percent.
const BEGIN_PERCENT: u64 = 9;
/// They continue until all cores are this close to the mean.
const END_PERCENT: u64 = 5;
/// A move must reduce the larger of the two cores' loads by at least the mean load divided by this. A smaller gain is
/// not worth pausing all cores for.
const GAIN_DIVISOR: u64 = 128;
/// Number of decisions for which a moved shard stays on its new core.
const REST_DECISIONS: u64 = 16;

/// The owner and load of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardLoad {
    /// The owning core.
    pub core: CoreId,
    /// Its share of that core's load.
    pub load: u64,
}

/// A shard to be moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// The shard's number.
    pub shard: usize,
    /// The destination.
    pub to: CoreId,
}

/// Decides on moves, one at a time.
#[derive(Debug, Default)]
pub struct Balance {
    /// Decisions so far.
    decisions: u64,
    is_moving: bool,
    /// For each shard, the first decision at which it may move again.
    rests_until: Vec<u64>,
}

/// One decision's view of the loads.
struct View<'a> {
    cores: &'a [u64],
    shards: &'a [ShardLoad],
    gain_min: u64,
}

impl Balance {
    /// Returns the next move, if any. The caller performs it before calling again. `cores` and `shards` are the loads
    /// by core and shard number, in the same unit (busy nanoseconds, requests), measured over one period that starts
    /// after the last move. One second works well: it averages out noise, and `REST_DECISIONS` such periods outlast a
    /// burst.
    pub fn decide(&mut self, cores: &[u64], shards: &[ShardLoad]) -> Option<Move> {
        debug_assert!(shards.iter().all(|shard| shard.core.index() < cores.len()));
        self.decisions += 1;
        self.rests_until.resize(shards.len(), 0);
        let mean = cores.iter().sum::<u64>() / (cores.len() as u64).max(1);
        let off = cores.iter().map(|load| load.abs_diff(mean)).max().unwrap_or(0);
        let bound_percent = if self.is_moving { END_PERCENT } else { BEGIN_PERCENT };
        let view = View { cores, shards, gain_min: (mean / GAIN_DIVISOR).max(1) };
        let found = if off * 100 > mean * bound_percent {
            let rested: Vec<usize> =
                (0..shards.len()).filter(|shard| self.rests_until[*shard] <= self.decisions).collect();
            view.best_move(&rested).or_else(|| view.best_exchange(&rested))
        } else {
            None
        };
        self.is_moving = found.is_some();
        if let Some(Move { shard, .. }) = found {
            self.rests_until[shard] = self.decisions + REST_DECISIONS;
        }
        found
    }
}

impl View<'_> {
    /// The move that minimises the sum of squares.
    fn best_move(&self, rested: &[usize]) -> Option<Move> {
        let mut best: Option<(u128, Move)> = None;
        for &shard in rested {
            let ShardLoad { core, load } = self.shards[shard];
            for to in self.others(core) {
                if let Some(saved) = self.saving(core, to, load)
                    && best.as_ref().is_none_or(|(most, _)| saved > *most)
                {
                    best = Some((saved, Move { shard, to }));
                }
            }
        }
        best.map(|(_, found)| found)
    }

    /// The first move of the best exchange between the busiest and the idlest core.
    fn best_exchange(&self, rested: &[usize]) -> Option<Move> {
        let busiest = self.numbers().max_by_key(|core| self.cores[core.index()])?;
        let idlest = self.numbers().min_by_key(|core| self.cores[core.index()])?;
        let difference = self.cores[busiest.index()] - self.cores[idlest.index()];
        let of = |core: CoreId| rested.iter().copied().filter(move |shard| self.shards[*shard].core == core);
        let mut best: Option<(u128, Move)> = None;
        for shard in of(busiest) {
            for other in of(idlest) {
                let [heavy, light] = [shard, other].map(|shard| self.shards[shard].load);
                // How much busier the formerly idlest core would be after receiving the heavy shard, minus the light
                // shard. Moving the light shard back must be worthwhile by itself, as in `saving`.
                let rest = (2 * heavy).checked_sub(difference + light);
                let comes_back = rest.is_some_and(|rest| rest.min(light) >= self.gain_min);
                if comes_back
                    && let Some(saved) = heavy.checked_sub(light).and_then(|load| self.saving(busiest, idlest, load))
                    && best.as_ref().is_none_or(|(most, _)| saved > *most)
                {
                    // The heavier shard moves first. It may then not move again for `REST_DECISIONS`, so the next
                    // decision picks the lighter one.
                    best = Some((saved, Move { shard, to: idlest }));
                }
            }
        }
        best.map(|(_, found)| found)
    }

    /// Half the reduction in the sum of squares from moving `load` between two cores; `None` if the gain is too small.
    fn saving(&self, from: CoreId, to: CoreId, load: u64) -> Option<u128> {
        let difference = self.cores[from.index()].checked_sub(self.cores[to.index()])?;
        let rest = difference.checked_sub(load)?;
        (load.min(rest) >= self.gain_min).then(|| u128::from(load) * u128::from(rest))
    }

    fn numbers(&self) -> impl Iterator<Item = CoreId> + use<> {
        (0..self.cores.len() as u16).map(CoreId)
    }

    fn others(&self, core: CoreId) -> impl Iterator<Item = CoreId> + use<> {
        self.numbers().filter(move |other| *other != core)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use proptest::prelude::*;

    use super::*;

    /// Cores and shards under a load that is constant apart from noise.
    struct Load {
        /// The load of each core that belongs to no shard.
        bases: Vec<u64>,
        shards: Vec<ShardLoad>,
    }

    impl Load {
        fn new(bases: &[u64], shards: &[(u16, u64)]) -> Load {
            let shards = shards.iter().map(|(core, load)| ShardLoad { core: CoreId(*core), load: *load });
            Load { bases: bases.to_vec(), shards: shards.collect() }
        }

        fn cores(&self) -> Vec<u64> {
            let mut cores = self.bases.clone();
            self.shards.iter().for_each(|shard| cores[shard.core.index()] += shard.load);
            cores
        }

        /// The largest distance of a core from the mean, in percent.
        fn off_percent(&self) -> u64 {
            let cores = self.cores();
            let mean = cores.iter().sum::<u64>() / cores.len() as u64;
            cores.iter().map(|load| load.abs_diff(mean) * 100 / mean.max(1)).max().unwrap_or(0)
        }

        fn squares(&self) -> u128 {
            self.cores().iter().map(|load| u128::from(*load) * u128::from(*load)).sum()
        }

        /// Makes decisions until none has moved a shard for two rest periods, and returns the moves.
        fn settle(&mut self, balance: &mut Balance) -> Vec<Move> {
            const DECISIONS_MAX: usize = 100_000;
            let (mut moves, mut still) = (Vec::new(), 0);
            for _ in 0..DECISIONS_MAX {
                match balance.decide(&self.cores(), &self.shards) {
                    Some(found) => {
                        assert_ne!(self.shards[found.shard].core, found.to);
                        self.shards[found.shard].core = found.to;
                        moves.push(found);
                        still = 0;
                    }
                    None => still += 1,
                }
                if still > 2 * REST_DECISIONS {
                    return moves;
                }
            }
            panic!("moves never end: {:?}", &moves[moves.len() - 20..]);
        }
    }

    #[test]
    fn balanced_cores_cause_no_move() {
        for bases in [[0, 0], [100, 100]] {
            let mut load = Load::new(&bases, &[(0, 1080), (0, 10), (1, 1000), (1, 10)]);
            assert_eq!(load.settle(&mut Balance::default()), []);
        }
        assert_eq!(Load::new(&[0, 0], &[(0, 0), (1, 0)]).settle(&mut Balance::default()), []);
        assert_eq!(Load::new(&[5], &[(0, 7)]).settle(&mut Balance::default()), []);
        assert_eq!(Balance::default().decide(&[], &[]), None);
    }

    #[test]
    fn a_single_balancing_move_is_found_first() {
        let mut load = Load::new(&[0, 0], &[(0, 400), (0, 300), (0, 300), (1, 400)]);
        assert_eq!(load.settle(&mut Balance::default()), [Move { shard: 1, to: CoreId(1) }]);
        assert_eq!(load.cores(), [700, 700]);
    }

    #[test]
    fn large_shards_are_exchanged() {
        let mut load = Load::new(&[0, 0], &[(0, 500), (0, 700), (1, 400), (1, 400)]);
        let moves = load.settle(&mut Balance::default());
        assert_eq!(moves.len(), 2, "{moves:?}");
        assert!(load.off_percent() <= 10, "{:?}", load.cores());
    }

    #[test]
    fn a_single_hot_shard_gets_a_core_to_itself_and_stays() {
        let mut load = Load::new(&[0; 4], &[(0, 9000), (0, 500), (1, 500), (1, 500), (2, 500), (3, 500)]);
        let moves = load.settle(&mut Balance::default());
        assert_eq!(load.cores()[0], 9000, "{moves:?}");
        assert!(moves.iter().all(|found| found.shard != 0) && moves.len() <= 4, "{moves:?}");
    }

    #[test]
    fn shard_moves_compensate_for_connection_load() {
        let mut load = Load::new(&[600, 0], &[(0, 100), (0, 100), (0, 100), (1, 100), (1, 100), (1, 100)]);
        load.settle(&mut Balance::default());
        assert_eq!(load.cores(), [600, 600]);
    }

    #[test]
    fn a_moved_shard_stays_for_the_rest_period() {
        let mut balance = Balance::default();
        let first = Load::new(&[0, 0], &[(0, 400), (0, 300), (0, 300), (1, 400)]);
        assert_eq!(balance.decide(&first.cores(), &first.shards), Some(Move { shard: 1, to: CoreId(1) }));
        // Now only moving it back would help.
        let second = Load::new(&[500, 0], &[(0, 0), (1, 300), (0, 0), (1, 700)]);
        for decision in 1..=REST_DECISIONS {
            let back = (decision == REST_DECISIONS).then_some(Move { shard: 1, to: CoreId(0) });
            assert_eq!(balance.decide(&second.cores(), &second.shards), back);
        }
    }

    /// Up to eight cores, and shards with random owners and loads.
    fn loads(per_core: Range<usize>, load: Range<u64>) -> impl Strategy<Value = (usize, Vec<(u16, u64)>)> {
        (2usize..9).prop_flat_map(move |cores| {
            let shard = (0..cores as u16, load.clone());
            let count = per_core.start * cores..per_core.end * cores;
            (Just(cores), proptest::collection::vec(shard, count))
        })
    }

    proptest! {
        #[test]
        fn moves_end_under_any_constant_load_and_leave_it_no_worse(
            (cores, shards) in loads(1..12, 0..10_000),
            bases in proptest::collection::vec(0u64..20_000, 8),
        ) {
            let mut load = Load::new(&bases[..cores], &shards);
            let before = load.squares();
            let mut balance = Balance::default();
            let moves = load.settle(&mut balance);
            prop_assert!(load.squares() <= before);
            prop_assert!(moves.len() <= 4 * shards.len(), "{} moves", moves.len());
            prop_assert_eq!(load.settle(&mut balance), [], "a fixed point");
        }

        #[test]
        fn small_shards_come_within_a_tenth_of_even((cores, shards) in loads(30..40, 60..100)) {
            // The mean is between 1800 and 4000, so the largest shard is 6 % of it and the smallest is worth moving.
            let mut load = Load::new(&vec![0; cores], &shards);
            load.settle(&mut Balance::default());
            prop_assert!(load.off_percent() <= 10, "{:?}", load.cores());
        }

        #[test]
        fn noise_below_the_threshold_moves_nothing(noises in proptest::collection::vec(0u64..60, 8 * 40)) {
            let mut balance = Balance::default();
            for noise in noises.chunks(8) {
                let load = |(number, noise): (usize, &u64)| (number as u16 / 4, 1000 + noise);
                let load = Load::new(&[0, 0], &noise.iter().enumerate().map(load).collect::<Vec<_>>());
                prop_assert_eq!(balance.decide(&load.cores(), &load.shards), None);
            }
        }
    }
}
