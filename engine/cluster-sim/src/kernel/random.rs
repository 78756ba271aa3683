//! The random numbers of a run.

use std::cell::RefCell;

use rand::distr::uniform::{SampleRange, SampleUniform};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

thread_local!(static RANDOM: RefCell<SmallRng> = RefCell::new(SmallRng::seed_from_u64(0)));

pub fn seed(seed: u64) {
    RANDOM.set(SmallRng::seed_from_u64(seed));
}

/// A random value in a range.
pub fn random<T: SampleUniform>(range: impl SampleRange<T>) -> T {
    RANDOM.with_borrow_mut(|random| random.random_range(range))
}

/// True in `percent` of the calls.
pub fn chance(percent: u32) -> bool {
    random(0..100) < percent
}

/// One of the choices.
pub fn pick<T: Clone>(choices: &[T]) -> T {
    choices[random(0..choices.len())].clone()
}
