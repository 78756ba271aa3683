//! Random settings for restarting a server on the directories that earlier servers left.
//!
//! Invariant: each start shares a directory with the previous one. Otherwise the server could not detect that its data
//! is outdated; docs/operate/ssd-tier.md describes this limit.

use std::fmt;

use rand::RngExt;
use rand::rngs::StdRng;

/// The possible lists of tier directories.
const LAYOUTS: [&[usize]; 4] = [&[0, 1], &[0], &[1], &[1, 0]];
/// The possible values of `--l2-size`. The first two result in tier files of the same length.
const SIZES: [&str; 3] = ["64mb", "65mb", "96mb"];
const ITEM_SIZES: [&str; 2] = ["1kb", "2kb"];
/// At each start, each setting is redrawn with a probability of one in this many.
const CHANGED_ONE_IN: u32 = 5;

/// The settings of one start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Start {
    /// Numbers of the directories, in order.
    pub directories: &'static [usize],
    /// `--l2-size`.
    pub size: &'static str,
    /// `--l2-item-size`.
    pub item_size: &'static str,
    /// The number of cores.
    pub cores: usize,
    /// The number of encryption keys in the key file, which lists the newest first; 0 means no key file.
    pub keys: u32,
    /// A directory that is restored from its backup first.
    pub restored: Option<usize>,
}

impl Start {
    /// The settings of the first start.
    pub fn first(rng: &mut StdRng) -> Start {
        let keys = rng.random_range(0..2);
        Start { directories: LAYOUTS[0], size: SIZES[0], item_size: ITEM_SIZES[0], cores: 1, keys, restored: None }
    }

    /// The settings of the next start, on a host with `cores_max` cores. Only directories with a backup can be
    /// restored.
    pub fn next(&self, rng: &mut StdRng, cores_max: usize, has_copy: [bool; 2]) -> Start {
        let mut next = Start { restored: None, ..self.clone() };
        let mut is_changed = || rng.random_ratio(1, CHANGED_ONE_IN).then(|| rng.random_range(0..usize::MAX));
        if let Some(drawn) = is_changed() {
            let follows = |layout: &&&[usize]| layout.iter().any(|directory| self.directories.contains(directory));
            let layouts: Vec<&&[usize]> = LAYOUTS.iter().filter(follows).collect();
            next.directories = layouts[drawn % layouts.len()];
        }
        if let Some(drawn) = is_changed() {
            next.size = SIZES[drawn % SIZES.len()];
        }
        if let Some(drawn) = is_changed() {
            next.item_size = ITEM_SIZES[drawn % ITEM_SIZES.len()];
        }
        if let Some(drawn) = is_changed() {
            next.cores = 1 + drawn % cores_max.min(2);
        }
        if is_changed().is_some() && self.keys > 0 {
            next.keys += 1;
        }
        next.restored = is_changed().map(|drawn| drawn % 2).filter(|directory| has_copy[*directory]);
        next
    }
}

impl fmt::Display for Start {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Start { directories, size, item_size, cores, keys, restored } = self;
        write!(f, "directories {directories:?}, l2-size {size}, l2-item-size {item_size}, {cores} cores, {keys} keys")?;
        restored.map_or(Ok(()), |directory| write!(f, ", directory {directory} restored from its backup"))
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn starts_vary_every_setting_and_share_a_directory() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut starts = vec![Start { keys: 1, ..Start::first(&mut rng) }];
        for at in 0..500 {
            let next = starts[at].next(&mut rng, 8, [true, false]);
            assert!(next.directories.iter().any(|directory| starts[at].directories.contains(directory)), "{next}");
            assert_ne!(next.restored, Some(1), "it has no copy");
            starts.push(next);
        }
        let has = |wanted: &dyn Fn(&Start) -> bool| starts.iter().any(wanted);
        assert!(LAYOUTS.iter().all(|layout| has(&|start| start.directories == *layout)));
        assert!(SIZES.iter().all(|size| has(&|start| start.size == *size)));
        assert!(ITEM_SIZES.iter().all(|size| has(&|start| start.item_size == *size)));
        assert!(has(&|start| start.cores == 2) && !has(&|start| start.cores > 2));
        assert!(has(&|start| start.keys > 8) && has(&|start| start.restored == Some(0)));
        assert!(starts.windows(2).any(|pair| pair[0] == pair[1]), "some change nothing");
    }
}
