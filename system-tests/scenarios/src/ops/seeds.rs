//! The flags with which every operations test chooses its seeds.

use clap::{Args, value_parser};

#[derive(Args)]
pub struct Seeds {
    /// Number of seeds to run
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u64).range(1..=u64::from(u32::MAX)))]
    pub seeds: u64,
    /// The first of these seeds
    #[arg(long, default_value_t = 1)]
    pub first_seed: u64,
    /// Run only this seed, and print its actions as they happen
    #[arg(long, conflicts_with_all = ["seeds", "first_seed"])]
    pub seed: Option<u64>,
    /// Seeds to run at the same time; a seed mostly waits
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u64).range(1..=64))]
    pub jobs: u64,
}

impl Seeds {
    pub fn count(&self) -> u64 {
        if self.seed.is_some() { 1 } else { self.seeds }
    }

    /// The seed that runs as number `index`.
    pub fn at(&self, index: u64) -> u64 {
        self.seed.unwrap_or(self.first_seed.wrapping_add(index))
    }
}
