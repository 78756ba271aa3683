//! FT.INFO and FT._LIST. Clients read the definition by position, so it has exactly Redis's layout.

use std::sync::atomic::Ordering::Relaxed;

use cache::Cache;
use interface::Call;
use interface::spec::Spec;
use keyspace::{Index, IndexPart};
use protocol::{Reply, Version};

use super::{READ, open};
use crate::args::Result;
use crate::index::{CURSORS_MAX, SearchIndex, locked};
use crate::query::postings::POSTING_BYTES;
use crate::schema::{ELEMENTS, Field, Kind, METRICS, Schema};

pub const INFO: Spec = Spec {
    name: "ft.info",
    arity: 2,
    syntax: "index/string",
    summary: "Returns the definition and the statistics of an index.",
    ..READ
};

pub fn info(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let index = open(cache, call, call.arg(1))?;
    let mut totals = [0; 7];
    index.visit(&mut cache.shards, |part, _| {
        let contents = &part.contents;
        let [terms, postings, vector_bytes] =
            [contents.frequencies.len(), contents.posting_count, contents.table_bytes];
        let own =
            [part.document_count(), terms, postings, vector_bytes, part.held_bytes(), part.is_building().into(), 1];
        totals.iter_mut().zip(own).for_each(|(total, own)| *total += own);
    })?;
    let (schema, failures, building) = (index.schema(), index.failure_count.load(Relaxed) as usize, totals[5]);
    let mut all = definition(&index, &schema);
    all.extend(statistics(&index, totals));
    let words = schema.given_stop_words.as_ref();
    all.extend(
        words.map(|words| ("stopwords_list", Part::List(words.iter().map(|it| Part::Bytes(it.clone())).collect()))),
    );
    let last = locked(&index.last_failure).as_ref().map(|(key, error)| (key.clone(), error.as_str().to_owned()));
    let (key, error) = last.unwrap_or_else(|| ("N/A".into(), "N/A".into()));
    let status = if building > 0 && cache.shards.lacks_room_for_index(&*index) { "OOM failure" } else { "OK" };
    let errors = vec![
        ("indexing failures", Part::Count(failures)),
        ("last indexing error", name(error)),
        ("last indexing error key", Part::Bytes(key)),
        ("background indexing status", name(status)),
    ];
    all.extend([
        ("Index Errors", Part::Map(errors)),
        ("vector_search", name("exact")),
        ("vector_kernel", name(vectors::kernel_name())),
    ]);
    Part::Map(all).write(reply);
    Ok(())
}

pub const LIST: Spec = Spec { name: "ft._list", arity: 1, summary: "Returns the names of the indexes.", ..READ };

pub fn list(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    reply.set(cache.shards.indexes(call.keyspace).count());
    cache.shards.indexes(call.keyspace).for_each(|index| name(index.name()).write(reply));
}

/// A part of a reply.
enum Part {
    /// A simple string, if it can be one.
    Name(Vec<u8>),
    Bytes(Vec<u8>),
    Count(usize),
    Double(f64),
    List(Vec<Part>),
    Map(Vec<(&'static str, Part)>),
    /// A map, and flags. RESP2 appends those to its pairs.
    Flagged(Vec<(&'static str, Part)>, Vec<Part>),
}

fn name(text: impl AsRef<[u8]>) -> Part {
    Part::Name(text.as_ref().to_vec())
}

impl Part {
    fn write(self, reply: &mut Reply<'_>) {
        match self {
            Part::Name(text) => match std::str::from_utf8(&text).ok().filter(|it| !it.contains(['\r', '\n'])) {
                Some(line) => reply.simple(line),
                None => reply.bulk(&text),
            },
            Part::Bytes(bytes) => reply.bulk(&bytes),
            Part::Count(count) => reply.integer(count as i64),
            Part::Double(number) => reply.double(number),
            Part::List(parts) => {
                reply.array(parts.len());
                parts.into_iter().for_each(|part| part.write(reply));
            }
            Part::Map(pairs) => {
                reply.map(pairs.len());
                pairs.into_iter().flat_map(|(key, value)| [name(key), value]).for_each(|part| part.write(reply));
            }
            Part::Flagged(mut pairs, flags) if reply.version() == Version::Resp3 => {
                pairs.push(("flags", Part::List(flags)));
                Part::Map(pairs).write(reply);
            }
            Part::Flagged(pairs, flags) => {
                Part::List(pairs.into_iter().flat_map(|(key, value)| [name(key), value]).chain(flags).collect())
                    .write(reply);
            }
        }
    }
}

/// The figures about structures that only Redis has are zero.
fn statistics(index: &SearchIndex, totals: [usize; 7]) -> Vec<(&'static str, Part)> {
    let [documents, terms, postings, vector_bytes, bytes, building, shards] = totals;
    let megabytes = |bytes: usize| Part::Double(bytes as f64 / f64::from(1 << 20));
    let zeros = |names: &'static str| names.split(' ').map(|name| (name, Part::Count(0)));
    let (posting_bytes, cursor_count) = (postings * POSTING_BYTES, locked(&index.cursors).len());
    let mut all = vec![
        ("num_docs", Part::Count(documents)),
        ("max_doc_id", Part::Count(index.last_serial.load(Relaxed) as usize)),
        ("num_terms", Part::Count(terms)),
        ("num_records", Part::Count(postings)),
        ("inverted_sz_mb", megabytes(posting_bytes)),
        ("vector_index_sz_mb", megabytes(vector_bytes)),
    ];
    all.extend(zeros("total_inverted_index_blocks offset_vectors_sz_mb"));
    all.push(("doc_table_size_mb", megabytes(bytes - posting_bytes - vector_bytes)));
    all.extend(zeros("sortable_values_size_mb key_table_size_mb tag_overhead_sz_mb text_overhead_sz_mb"));
    all.extend([
        ("total_index_memory_sz_mb", megabytes(bytes)),
        ("geoshapes_sz_mb", Part::Count(0)),
        ("records_per_doc_avg", Part::Double(postings as f64 / documents.max(1) as f64)),
        ("bytes_per_record_avg", Part::Double(POSTING_BYTES as f64)),
    ]);
    all.extend(zeros("offsets_per_term_avg offset_bits_per_record_avg"));
    let collections = "bytes_collected total_ms_run total_cycles average_cycle_time_ms last_run_time_ms \
                       gc_numeric_trees_missed gc_blocks_denied";
    let cursors = ["global_idle", "global_total", "index_capacity", "index_total"].into_iter();
    let cursors = cursors.zip([cursor_count, cursor_count, CURSORS_MAX, cursor_count].map(Part::Count));
    all.extend([
        ("hash_indexing_failures", Part::Count(index.failure_count.load(Relaxed) as usize)),
        ("total_indexing_time", Part::Count(0)),
        ("indexing", Part::Count(building.min(1))),
        ("percent_indexed", Part::Double(1.0 - building as f64 / shards as f64)),
        ("number_of_uses", Part::Count(index.queries().count as usize)),
        ("cleaning", Part::Count(0)),
        ("gc_stats", Part::Map(zeros(collections).collect())),
        ("cursor_stats", Part::Map(cursors.collect())),
    ]);
    all
}

fn definition(index: &SearchIndex, schema: &Schema) -> Vec<(&'static str, Part)> {
    let rule = vec![
        ("key_type", name(if schema.is_json() { "JSON" } else { "HASH" })),
        ("prefixes", Part::List(schema.coverage.prefixes.iter().map(name).collect())),
        ("default_score", Part::Double(schema.score)),
    ];
    vec![
        ("index_name", name(index.name())),
        ("index_options", Part::List(schema.ignored_options.iter().map(name).collect())),
        ("index_definition", Part::Map(rule)),
        ("attributes", Part::List(schema.fields.iter().map(attribute).collect())),
    ]
}

fn attribute(field: &Field) -> Part {
    let mut pairs = vec![("identifier", name(&field.locator.text)), ("attribute", name(&field.name))];
    match field.kind {
        Kind::Text { weight, .. } => pairs.extend([("type", name("TEXT")), ("WEIGHT", Part::Double(weight))]),
        Kind::Tag { separator, .. } => pairs.extend([("type", name("TAG")), ("SEPARATOR", name(separator.as_slice()))]),
        Kind::Numeric => pairs.push(("type", name("NUMERIC"))),
        Kind::Vector { space, graph } => {
            pairs.extend([
                ("type", name("VECTOR")),
                ("algorithm", name(if graph.is_some() { "HNSW" } else { "FLAT" })),
                ("data_type", name(ELEMENTS.iter().find(|it| it.1 == space.element).map_or("", |it| it.0))),
                ("dim", Part::Count(space.dimensions)),
                ("distance_metric", name(METRICS.iter().find(|it| it.1 == space.metric).map_or("", |it| it.0))),
            ]);
            pairs.extend(["M", "ef_construction"].into_iter().zip(graph.into_iter().flatten().map(Part::Count)));
        }
    }
    let flags = [
        ("CASESENSITIVE", matches!(field.kind, Kind::Tag { is_case_sensitive: true, .. })),
        ("SORTABLE", field.is_sortable),
        ("UNF", field.is_unnormalized),
        ("NOSTEM", matches!(field.kind, Kind::Text { is_stemmed: false, .. })),
        ("NOINDEX", field.is_unindexed),
        ("WITHSUFFIXTRIE", field.has_suffix_trie),
        ("INDEXEMPTY", field.indexes_empty),
        ("INDEXMISSING", field.indexes_missing),
    ];
    Part::Flagged(pairs, flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| name(flag)).collect())
}
