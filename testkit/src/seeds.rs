//! The seeds of a randomized test.

use std::ops::Range;

/// The seeds that `PINION_SEEDS` names, as a count or as `FROM..TO`. Without it, the first `default_count`.
pub fn seeds(default_count: u64) -> Range<u64> {
    let Ok(text) = std::env::var("PINION_SEEDS") else { return 0..default_count };
    let (from, to) = text.split_once("..").unwrap_or(("0", &text));
    let [from, to] = [from, to].map(|number| number.parse().expect("PINION_SEEDS is a count, or FROM..TO"));
    from..to
}
