//! Origin diagnostics: the `origin` section of INFO, and PINION SLOW-QUERIES.

use std::fmt::{self, Write};

use cache::dispatch::Cache;
use cache::stats::Report;
use interface::Call;
use interface::spec::{Spec, flag};
use protocol::Reply;

use crate::server::pinion::SUBCOMMAND;

const SLOW_QUERIES_MAX: usize = 128;

/// Writes the INFO section, with one line per configured origin.
pub(crate) fn section(cache: &Cache, _: &Report, text: &mut String) -> fmt::Result {
    write!(text, "origins:{}\r\n", cache.flights.sources.len())?;
    for source in cache.flights.sources.iter() {
        let (name, stats) = (source.name(), source.stats(cache.now.unix_ms));
        let stats: Vec<String> = stats.iter().map(|(name, value)| format!("{name}={value}")).collect();
        write!(text, "origin_{name}:{}\r\n", stats.join(","))?;
    }
    Ok(())
}

pub(crate) const PINION_SLOW_QUERIES: Spec = Spec {
    name: "pinion|slow-queries",
    arity: 2,
    flags: flag::ADMIN | flag::LOADING | flag::STALE | flag::READS_ALL_KEYS,
    summary: "Returns recent slow origin queries, newest first.",
    ..SUBCOMMAND
};

pub(crate) fn slow_queries(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) {
    let mut queries = Vec::new();
    for source in cache.flights.sources.iter() {
        queries.extend(source.database.slow_queries().into_iter().map(|query| (source.name(), query)));
    }
    queries.sort_by_key(|(_, query)| std::cmp::Reverse(query.at_ms));
    queries.truncate(SLOW_QUERIES_MAX);
    reply.array(queries.len());
    for (name, query) in queries {
        let statement = if query.is_write { "write" } else { "read" };
        reply.map(6);
        for (name, text) in
            [("origin", name.as_bytes()), ("statement", statement.as_bytes()), ("key", &query.first_key)]
        {
            reply.bulk(name.as_bytes());
            reply.bulk(text);
        }
        for (name, number) in [("keys", query.key_count as u64), ("time-ms", query.at_ms), ("took-us", query.took_us)] {
            reply.bulk(name.as_bytes());
            reply.integer(number as i64);
        }
    }
}
