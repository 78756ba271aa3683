//! The initial slot range of each primary, which the cluster test calls a *shard*. Clients and statistics keep using
//! these ranges after slots have moved.

/// Slots of a cluster.
pub const SLOT_COUNT: usize = client::SLOT_COUNT as usize;

/// The shard of a slot. All shards have equal size.
pub fn shard_of(slot: u16, shard_count: usize) -> usize {
    usize::from(slot) * shard_count / SLOT_COUNT
}

/// The first and the last slot of a shard.
pub fn slots_of(shard: usize, shard_count: usize) -> (usize, usize) {
    let first = |shard: usize| (shard * SLOT_COUNT).div_ceil(shard_count);
    (first(shard), first(shard + 1) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_belongs_to_one_shard() {
        for shard_count in [1, 2, 3, 7, 100] {
            let mut next = 0;
            for shard in 0..shard_count {
                let (first, last) = slots_of(shard, shard_count);
                assert_eq!(first, next);
                assert!((first..=last).all(|slot| shard_of(slot as u16, shard_count) == shard), "{shard_count}");
                next = last + 1;
            }
            assert_eq!(next, SLOT_COUNT);
        }
    }
}
