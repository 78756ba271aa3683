//! The metric families of search indexes.

use cache::{IndexReport, Report};
use status::text::printable;

use super::{Family, Labeled, labelled, metric};

const LABELS: &str = "database,index";

pub(super) const FAMILIES: &[Family] = &[
    labelled(
        LABELS,
        metric("pinion_search_index_documents", "Documents in a search index.", |r| {
            by_index(r, |it| it.documents as f64)
        }),
    ),
    labelled(
        LABELS,
        metric("pinion_search_index_bytes", "Memory of a search index.", |r| by_index(r, |it| it.bytes as f64)),
    ),
    labelled(
        LABELS,
        metric("pinion_search_index_building", "1 while a search index is being built.", |r| {
            by_index(r, |it| it.building_shards.min(1) as f64)
        }),
    ),
    labelled(
        LABELS,
        metric("pinion_search_queries_total", "Queries of a search index, including failed ones.", |r| {
            by_index(r, |it| it.queries.count as f64)
        }),
    ),
    labelled(
        LABELS,
        metric("pinion_search_failed_queries_total", "Queries of a search index that failed.", |r| {
            by_index(r, |it| it.queries.failed as f64)
        }),
    ),
    labelled(
        LABELS,
        metric(
            "pinion_search_query_seconds_total",
            "Time from the start of a search index's queries to their replies.",
            |r| by_index(r, |it| it.queries.total_us as f64 / 1e6),
        ),
    ),
];

fn by_index(report: &Report, value: fn(&IndexReport) -> f64) -> Labeled<f64> {
    report.indexes.iter().map(|it| (vec![it.database.to_string(), printable(&it.name)], value(it))).collect()
}
