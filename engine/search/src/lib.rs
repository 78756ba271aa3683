//! pinion-search: indexes over hashes and JSON documents, and the `FT.*` commands.
//!
//! ```text
//! commands     parse a command, and change or describe an index
//! run          a query as a job: its ticket, its merge, and its reply
//! index        a definition, its part in each shard, and the scans of a part
//! plan         a parsed FT.SEARCH or FT.AGGREGATE; `pipeline` has the steps of the latter
//! query        the query language, and what a query says about one document
//! schema, document, source    fields, their stored form, and their values in a hash or JSON document
//! args, text, value, memory
//! ```
//!
//! A write updates the indexes of its key before it returns. A query begins under a loan of all shards, and describes
//! the data as it was then. Each core scans its own shards afterwards, in steps. A write to a document that a scan has
//! not reached first passes the old document to that scan, as it does for a snapshot.
//!
//! Invariants
//! - Only `query::matching` decides whether a document matches. Postings and vector codes only leave documents out.
//! - A query returns all of its result, or an error.
#![forbid(unsafe_code)]

mod args;
mod commands;
mod document;
mod index;
mod memory;
mod pipeline;
mod plan;
mod query;
mod run;
mod schema;
mod source;
#[cfg(test)]
mod tests;
mod text;
mod value;

use cache::dispatch::CoreFamily;
use interface::{Family, Module, Sample};

/// The module alone, since all of its commands need the whole core.
pub static FAMILY: Family = Family { commands: &[], module: Some(&MODULE) };

/// The `FT.*` commands.
pub static COMMANDS: CoreFamily = (commands::COMMANDS, Some(&MODULE));

static MODULE: Module = Module {
    name: "search",
    version: 21032,
    category: "@search",
    title: "Search",
    types: &[],
    sample: Sample { create: sample, arguments: &[] },
};

/// Lets snapshots with indexes be loaded.
pub fn register_loader() {
    keyspace::register_index_loader(index::SearchIndex::load);
}

/// A hash that an index covers.
fn sample(key: &str, elements: usize, bytes: usize) -> Vec<Vec<String>> {
    let create = format!("FT._CREATEIFNX sample:{key} PREFIX 1 {key} SCHEMA field0 TAG field1 TEXT");
    let fields = (0..elements).flat_map(|at| [format!("field{at}"), "v".repeat(bytes / elements)]);
    vec![
        create.split(' ').map(str::to_owned).collect(),
        ["HSET", key].map(str::to_owned).into_iter().chain(fields).collect(),
    ]
}
