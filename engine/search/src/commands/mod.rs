//! The `FT.*` commands. Each borrows all shards, so no index changes while it looks at one.

mod define;
mod describe;
mod drop;
mod search;

use std::sync::Arc;

use cache::Cache;
use cache::dispatch::CoreCommand;
use interface::Call;
use interface::spec::{Spec, flag};
use keyspace::Index;

use crate::args::{Result, fail, quoted};
use crate::index::SearchIndex;

pub const COMMANDS: &[CoreCommand] = cache::core_commands! {
    define::{CREATE, create};
    define::{CREATE_IF_NEW, create};
    define::{ALTER, alter};
    define::{ALTER_IF_NEW, alter};
    define::{ALIAS_ADD, add_alias};
    define::{ALIAS_ADD_IF_NEW, add_alias};
    define::{ALIAS_UPDATE, add_alias};
    define::{ALIAS_DEL, delete_alias};
    define::{ALIAS_DEL_IF_EXISTS, delete_alias};
    drop::{DROP_INDEX, drop_index};
    drop::{DROP_INDEX_IF_EXISTS, drop_index};
    drop::{DROP, drop_index};
    drop::{DROP_IF_EXISTS, drop_index};
    describe::{INFO, info};
    describe::{LIST, list};
    search::{SEARCH, search};
    search::{AGGREGATE, search};
    search::{CURSOR, cursor};
};

const READ: Spec = Spec {
    flags: flag::READONLY | flag::BORROWS_ALL | flag::BARRIER,
    group: "module",
    complexity: "O(N) where N is the number of shards",
    ..Spec::PLAIN
};

const WRITE: Spec = Spec { flags: flag::WRITE | flag::BORROWS_ALL | flag::BARRIER, ..READ };

/// All arguments of a call, with its name.
fn words<'a>(call: &Call<'a>) -> Vec<&'a [u8]> {
    call.args_from(0).iter().map(|arg| arg.bytes()).collect()
}

/// The index with this name, or else with this alias.
fn find(cache: &Cache, call: &Call<'_>, name: &[u8]) -> Option<Arc<SearchIndex>> {
    let all = || SearchIndex::all(&cache.shards, call.keyspace);
    let at = cache.shards.indexes(call.keyspace).position(|index| index.name() == name);
    at.and_then(|at| all().nth(at))
        .or_else(|| all().find(|it| it.definition().aliases.iter().any(|alias| alias == name)))
}

/// Like `find`, for a user who may read all keys of the index.
fn open(cache: &mut Cache, call: &Call<'_>, name: &[u8]) -> Result<Arc<SearchIndex>> {
    let Some(index) = find(cache, call, name) else {
        // Clients look for either text, and some for both in turn.
        return fail(match call.command.has(flag::EXPENSIVE) {
            true => format!("No such index {}", quoted(name)),
            false => "Unknown index name".to_owned(),
        });
    };
    cache.check_prefixes(call, &index.coverage().prefixes, false)?;
    Ok(index)
}

/// Propagates a change as Redis does: under a name that does not fail if the change has been made already.
fn propagate(cache: &mut Cache, call: &Call<'_>, spec: &Spec, args: &[&[u8]]) {
    let name = spec.name.to_ascii_uppercase();
    cache.shards.propagate_index_change(call.keyspace, &[&[name.as_bytes()], args].concat());
}
