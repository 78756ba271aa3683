//! pinion-bloom: scalable Bloom filters, with the commands, the layout and the hash of Redis.
//!
//! ```text
//! add, query, chunks    the commands
//! encoding              the value type: RDB fields, and the commands that rebuild a filter
//! filter, murmur        the layers of a filter, and its hash
//! ```
//!
//! Invariant: the same commands give the same bits here and in Redis, so either can be a replica of the other.
#![forbid(unsafe_code)]

mod add;
mod chunks;
mod encoding;
mod filter;
mod murmur;
mod query;
#[cfg(test)]
mod tests;

use interface::{Family, Module, Sample, commands};

/// The `BF.*` commands.
pub static FAMILY: Family = Family {
    commands: commands! {
        add::{RESERVE, reserve};
        add::{ADD, add};
        add::{MADD, add};
        add::{INSERT, insert};
        query::{EXISTS, exists};
        query::{MEXISTS, exists};
        query::{CARD, card};
        query::{INFO, info};
        query::{DEBUG, debug};
        chunks::{SCANDUMP, scandump};
        chunks::{LOADCHUNK, loadchunk};
    },
    module: Some(&MODULE),
};

static MODULE: Module = Module {
    name: "bf",
    version: 80800,
    category: "@bloom",
    title: "Bloom filters",
    types: &[&encoding::Bloom],
    sample: Sample {
        create: sample,
        arguments: &[("error-rate", &["0.01", "1e-9"]), ("iterator", &["2", "0", "1"]), ("chunk", &["x"])],
    },
};

/// A filter whose first layer is full, and whose second has about `bytes`.
fn sample(key: &str, _: usize, bytes: usize) -> Vec<Vec<String>> {
    let capacity = bytes / 50_000 + 2;
    let expansion = (bytes * 2 / 3 / capacity).clamp(1, 32_768);
    let request = format!("BF.INSERT {key} CAPACITY {capacity} EXPANSION {expansion} ITEMS");
    vec![request.split(' ').map(str::to_owned).chain((0..capacity * 2).map(|it| format!("item:{it}"))).collect()]
}
