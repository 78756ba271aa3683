//! FT.CREATE, FT.ALTER, and the commands for aliases.

use std::sync::Arc;

use cache::{Cache, Incident};
use interface::spec::{Spec, flag};
use interface::{Call, CommandError};
use keyspace::Index;
use protocol::Reply;

use super::{WRITE, find, open, propagate, words};
use crate::args::{Args, Result, fail, require};
use crate::index::SearchIndex;
use crate::run::LOAN_BUILD_STEPS;

/// A write compares its key with the prefixes of each index.
const INDEXES_MAX: usize = 1024;
const ALIASES_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 1024;

pub const CREATE: Spec = Spec {
    name: "ft.create",
    arity: -5,
    syntax: "index/string [ON <data-type: HASH | JSON>] [PREFIX count prefix [prefix ...]] [SCORE score] \
             [STOPWORDS count word [word ...]] SCHEMA field definition [definition ...]",
    flags: WRITE.flags | flag::DENYOOM,
    summary: "Creates an index over the hashes or JSON documents with a key prefix.",
    ..WRITE
};

pub const CREATE_IF_NEW: Spec =
    Spec { name: "ft._createifnx", summary: "Like FT.CREATE, but does nothing if the index exists.", ..CREATE };

pub fn create(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let result = try_create(cache, call);
    answer(cache, call, call.arg(1), result, reply)
}

fn try_create(cache: &mut Cache, call: &Call<'_>) -> Result<()> {
    if cache.is_clustered() {
        return Err(CommandError::text("ERR FT.CREATE is not supported in cluster mode; use a standalone server"));
    }
    let words = words(call);
    if find(cache, call, words[1]).is_some() {
        return if call.is(&CREATE) { fail("Index already exists".into()) } else { Ok(()) };
    }
    check_name(words[1])?;
    require(cache.shards.all_indexes().len() < INDEXES_MAX, || {
        format!("ERR a server has at most {INDEXES_MAX} indexes")
    })?;
    let index: Arc<dyn Index> = Arc::new(SearchIndex::new(words[1], Args(&words[2..]))?);
    cache.check_prefixes(call, &index.coverage().prefixes, false)?;
    propagate(cache, call, &CREATE_IF_NEW, &words[1..]);
    cache.shards.add_index(call.keyspace, &index);
    start_build(cache, &*index);
    Ok(())
}

pub const ALTER: Spec = Spec {
    name: "ft.alter",
    arity: -6,
    syntax: "index/string SCHEMA ADD field definition [definition ...]",
    summary: "Adds fields to an index.",
    ..CREATE
};

pub const ALTER_IF_NEW: Spec =
    Spec { name: "ft._alterifnx", summary: "Like FT.ALTER, but skips the fields that exist.", ..ALTER };

pub fn alter(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let result = try_alter(cache, call);
    answer(cache, call, call.arg(1), result, reply)
}

fn try_alter(cache: &mut Cache, call: &Call<'_>) -> Result<()> {
    let (index, words) = (open(cache, call, call.arg(1))?, words(call));
    let (mut args, field_count) = (Args(&words[2..]), index.schema().fields.len());
    if args.take("SKIPINITIALSCAN") {
        return crate::args::unsupported("the option SKIPINITIALSCAN of FT.ALTER");
    }
    require(args.take("SCHEMA") && args.take("ADD"), || "ALTER must be followed by SCHEMA ADD".into())?;
    index.add_fields(args, call.is(&ALTER_IF_NEW))?;
    let schema = index.schema();
    if schema.fields.len() > field_count {
        propagate(cache, call, &ALTER_IF_NEW, &words[1..]);
        index.visit(&mut cache.shards, |part, _| {
            part.contents.set_schema(Arc::clone(&schema));
            part.is_complete = false;
        })?;
        cache.shards.rebuild_index(&*index);
        start_build(cache, &*index);
    }
    Ok(())
}

pub const ALIAS_ADD: Spec = Spec {
    name: "ft.aliasadd",
    arity: 3,
    syntax: "alias index/string",
    summary: "Gives an index another name.",
    ..WRITE
};

pub const ALIAS_ADD_IF_NEW: Spec =
    Spec { name: "ft._aliasaddifnx", summary: "Like FT.ALIASADD, but does nothing if the alias exists.", ..ALIAS_ADD };

pub const ALIAS_UPDATE: Spec =
    Spec { name: "ft.aliasupdate", summary: "Adds an alias, or moves it from another index.", ..ALIAS_ADD };

pub fn add_alias(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let result = try_add_alias(cache, call);
    answer(cache, call, call.arg(2), result, reply)
}

fn try_add_alias(cache: &mut Cache, call: &Call<'_>) -> Result<()> {
    let (alias, name) = (call.arg(1), call.arg(2));
    if find(cache, call, name).is_none_or(|index| index.name() != name) {
        return fail("Unknown index name (or name is an alias itself)".into());
    }
    let (index, owner) = (open(cache, call, name)?, find(cache, call, alias));
    check_name(alias)?;
    match &owner {
        Some(_) if call.is(&ALIAS_ADD_IF_NEW) => return Ok(()),
        Some(owner) if call.is(&ALIAS_ADD) || owner.name() == alias => return fail("Alias already exists".into()),
        Some(owner) => cache.check_prefixes(call, &owner.coverage().prefixes, false)?,
        None => {}
    }
    let others = index.definition().aliases.iter().filter(|it| *it != alias).count();
    require(others < ALIASES_MAX, || format!("ERR an index has at most {ALIASES_MAX} aliases"))?;
    owner.iter().for_each(|owner| owner.definition().aliases.retain(|it| it != alias));
    index.definition().aliases.push(alias.to_vec());
    propagate(cache, call, if call.is(&ALIAS_UPDATE) { &ALIAS_UPDATE } else { &ALIAS_ADD_IF_NEW }, &[alias, name]);
    Ok(())
}

pub const ALIAS_DEL: Spec =
    Spec { name: "ft.aliasdel", arity: 2, syntax: "alias", summary: "Removes an alias of an index.", ..WRITE };

pub const ALIAS_DEL_IF_EXISTS: Spec =
    Spec { name: "ft._aliasdelifx", summary: "Like FT.ALIASDEL, but a missing alias is no error.", ..ALIAS_DEL };

pub fn delete_alias(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let alias = call.arg(1);
    if find(cache, call, alias).is_some_and(|index| index.name() != alias) {
        open(cache, call, alias)?.definition().aliases.retain(|it| it != alias);
        propagate(cache, call, &ALIAS_DEL_IF_EXISTS, &[alias]);
    } else if call.is(&ALIAS_DEL) {
        return fail("Alias does not exist".into());
    }
    reply.ok();
    Ok(())
}

/// A primary may be Redis, with features that Pinion refuses. A refusal loses no data, so replication continues.
fn answer(cache: &mut Cache, call: &Call<'_>, name: &[u8], result: Result<()>, reply: &mut Reply<'_>) -> Result<()> {
    match result {
        Err(error) if cache.is_replicated(call) => {
            let example = || format!("\"{}\": {}", name.escape_ascii(), error.as_str().escape_debug());
            cache.incidents().note(Incident::IndexChangeSkipped, example);
        }
        other => other?,
    }
    reply.ok();
    Ok(())
}

fn check_name(name: &[u8]) -> Result<()> {
    require(name.len() <= NAME_BYTES_MAX, || format!("ERR the name is longer than {NAME_BYTES_MAX} bytes"))
}

fn start_build(cache: &mut Cache, index: &dyn Index) {
    cache.shards.build_index(index, LOAN_BUILD_STEPS);
    cache.start_index_work(cache.shards.all_cores());
}
