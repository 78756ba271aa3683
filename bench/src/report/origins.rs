//! Report sections for `origin`, one per part.

use harness::stats::grouped;

use super::chart::{Axis, Chart, Line, Series};
use super::grid::{Cell, Grid};
use super::page::{Note, Section};
use super::sections::titled;
use super::unit::Unit;
use crate::load::report::Latency;
use crate::origin::outcome::{Changing, Herd, Idle, Invalidation, OriginReport, Paths, Reads, Side, Writes};

/// The sections of the parts that ran, with `name` before each heading.
pub fn of_origin(name: &str, report: &OriginReport) -> Vec<Section> {
    let failure = |text: &String| Section {
        heading: "The run failed".into(),
        notes: vec![Note { is_severe: true, text: text.clone() }],
        ..Section::default()
    };
    let sections = [
        report.failure.as_ref().map(failure),
        report.herd.as_ref().map(herd),
        report.expiry.as_ref().map(expiry),
        report.zipf.as_ref().map(zipf),
        report.hot.first().map(|first| hot(first.ttl_s, &report.hot)),
        report.invalidation.first().map(|first| invalidation(first.nodes, &report.invalidation)),
        report.paths.as_ref().map(paths),
        report.writes.as_ref().map(writes),
        report.changing.as_ref().map(changing),
        report.idle.as_ref().map(idle),
    ];
    let named = |section: Section| Section { heading: format!("{name}{}", section.heading), ..section };
    sections.into_iter().flatten().map(named).collect()
}

/// The headline numbers, with their descriptions.
pub fn headline(report: &OriginReport) -> Vec<(String, String)> {
    let herd = report.herd.as_ref().map(|herd| {
        let noun = if herd.with.queries == herd.waves { "query" } else { "queries" };
        let what = format!("{noun} for {} clients that miss one key", grouped(herd.clients));
        (Unit::Count.write(herd.with.queries as f64 / herd.waves as f64), what)
    });
    let p99 = report.invalidation.iter().map(|run| run.latency.p99_us).reduce(f64::max);
    herd.into_iter().chain(p99.map(|us| (Unit::Us.write(us), "from commit to push, worst p99".into()))).collect()
}

fn herd(herd: &Herd) -> Section {
    let sides = [("cache-aside", &herd.without), ("read-through", &herd.with)];
    let queries = |side: &Side| side.queries as f64 / herd.waves as f64;
    let rows = sides.map(|(name, side)| timed(row(name, [herd.waves as f64, queries(side)]), &side.latency));
    let lines = sides.map(|(name, side)| {
        let curve = [(0.0, 0.0)].iter().chain(&side.latency.curve);
        let points = curve.map(|(quantile, us)| (*us, ((1.0 - quantile) * herd.clients as f64).round())).collect();
        let noun = if side.queries == herd.waves { "query" } else { "queries" };
        Line { name: format!("{name}: {} {noun}", Unit::Count.write(queries(side))), is_dashed: false, points }
    });
    let (x, y) = (axis("time since the first GET", Unit::Us), axis("clients", Unit::Count));
    let chart = Chart::Lines { x, y, lines: lines.into(), is_ordered: false };
    let note = format!(
        "Cache-aside: GET, a prepared query through a pool of {} connections, SET. Read-through: GET. On both sides \
         queries are held back until every client has missed. Latency runs from the first GET of a wave until a \
         client has its value; one thread drives all clients.",
        herd.pool
    );
    let heading = format!("{} clients miss one key", grouped(herd.clients));
    let table = section(&heading, &note, &["pattern", "waves", "queries per wave", "p50", "p99", "max"], rows);
    Section { charts: vec![titled("Clients still waiting", chart)], ..table }
}

fn expiry(run: &Reads) -> Section {
    let [reads, misses, queries, rows] = totals(run);
    let each = rows / run.keys as f64 / run.expiries();
    section(
        &format!("{} keys expire together", grouped(run.keys)),
        &format!("They live for {} s, without jitter or early refresh. The first fill is not counted.", run.ttl_s),
        &["in flight", "expiries", "reads", "misses", "queries", "rows", "rows per key and expiry"],
        [row(&run.name, [run.expiries(), reads, misses, queries, rows, each])],
    )
}

fn zipf(run: &Reads) -> Section {
    let [reads, _, queries, rows] = totals(run);
    let shares = [queries, rows].map(|count| Cell::figure(100.0 * count / reads, Unit::Percent));
    section(
        &format!("Zipf 0.99 over {} rows, from cold", grouped(run.keys)),
        "Without a cache every read is a query. Keys that miss at the same time share a query, so there are fewer \
         queries than rows.",
        &["in flight", "reads", "misses", "queries", "rows", "queries / reads", "rows / reads"],
        [[row(&run.name, totals(run)), shares.into()].concat()],
    )
}

fn hot(ttl_s: f64, runs: &[Reads]) -> Section {
    let rows = runs.iter().map(|run| {
        let ([reads, misses, queries, _], expiries) = (totals(run), run.expiries());
        let refreshes = run.counts.refreshes as f64;
        row(&run.name, [reads / run.seconds, expiries, misses, refreshes / expiries, queries / expiries])
    });
    section(
        &format!("A hot key expires every {ttl_s} s"),
        "A miss is a read that waits for the database; a refresh runs in the background. The server counts both. \
         The first fill is not counted.",
        &["protection", "reads/s", "expiries", "misses", "refreshes per expiry", "queries per expiry"],
        rows,
    )
}

fn invalidation(first_nodes: u16, runs: &[Invalidation]) -> Section {
    let names = runs.iter().take_while(|run| run.nodes == first_nodes).map(|run| &run.keys);
    let lines = names.flat_map(|keys| {
        [("p99", false), ("p50", true)].map(|(name, is_dashed)| {
            let us = |latency: &Latency| if is_dashed { latency.p50_us } else { latency.p99_us };
            let points = runs.iter().filter(|run| run.keys == *keys).map(|run| (run.nodes.into(), us(&run.latency)));
            Line { name: format!("{keys} {name}"), is_dashed, points: points.collect() }
        })
    });
    let (x, y) = (axis("nodes", Unit::Count), Axis::new("commit to last push", Unit::Us, true));
    let maxima = runs.iter().map(|run| (f64::from(run.nodes), run.latency.max_us)).collect::<Vec<_>>();
    let worst = |same: &[(f64, f64)]| (same[0].0, same.iter().map(|(_, us)| *us).fold(0.0, f64::max));
    let points = maxima.chunk_by(|a, b| a.0 == b.0).map(worst).collect();
    let lines = lines.chain([Line { name: "max of all".into(), is_dashed: false, points }]).collect();
    let table = section(
        "From a commit to every tracking client",
        "One UPDATE at a time, of a key that is cached and tracked. The time runs from sending COMMIT until the \
         owner's tracking client and a BCAST client on every node have their push. A GET must then give the new \
         value. Drifting: most updates go to a few keys, and that window moves.",
        &["keys", "nodes", "commits", "p50", "p99", "max"],
        runs.iter().map(|run| timed(row(&run.keys, [run.nodes.into(), run.latency.count as f64]), &run.latency)),
    );
    let chart = Chart::Lines { x, y, lines, is_ordered: false };
    Section { charts: vec![titled("Delay by number of nodes", chart)], ..table }
}

fn paths(paths: &Paths) -> Section {
    let (names, parts) = (["hit", "miss"], paths.parts_us());
    let heads = ["path", "network", "cache", "database", "total", "Raft entries"];
    let rows = names.iter().zip(parts).map(|(name, parts)| {
        let times = parts.into_iter().chain([parts.iter().sum()]).map(|us| Cell::figure(us, Unit::Us));
        let raft = Cell::figure(paths.raft_entries as f64, Unit::Count);
        [Cell::from(*name)].into_iter().chain(times).chain([raft]).collect()
    });
    let series = (0..3).map(|at| Series { name: heads[at + 1].into(), values: parts.map(|path| path[at]).into() });
    let (categories, series) = (names.map(String::from).into(), series.collect());
    let chart = Chart::Bars { name: "median round trip".into(), unit: Unit::Us, categories, series };
    let note = format!(
        "Medians of {} round trips each, on one connection to one of {} primaries. Network: the round trip of PING. \
         Database: the server's query_p50_us, which includes the trip to PostgreSQL. Cache: the rest, which for a \
         miss includes the hand-over between threads. Raft entries: the growth of cluster_log_index over all reads.",
        grouped(paths.samples),
        paths.nodes
    );
    Section { charts: vec![titled("Where the time goes", chart)], ..section("A hit and a miss", &note, &heads, rows) }
}

fn writes(run: &Writes) -> Section {
    let [writes, transactions, errors] = [run.writes, run.transactions, run.errors].map(|count| count as f64);
    section(
        "Writing through",
        "Pipelines of SETs to different keys on one connection. Each row is read back, and its change is streamed.",
        &["pipeline", "writes/s", "writes per transaction", "errors"],
        [row(&grouped(run.pipeline), [writes / run.seconds, writes / transactions, errors])],
    )
}

fn changing(run: &Changing) -> Section {
    let [reads, changes, misses] = [run.reads, run.changes, run.misses].map(|count| count as f64);
    section(
        "A hot key keeps changing",
        "It is read 1,000 times and updated 10 times a second. A miss is a read that waits for the database.",
        &["keys", "reads", "changes", "misses", "misses / reads"],
        [[row("1", [reads, changes, misses]), vec![Cell::figure(100.0 * misses / reads, Unit::Percent)]].concat()],
    )
}

fn idle(run: &Idle) -> Section {
    let percents = [run.idle_percent, run.busy_percent].map(|percent| Cell::figure(percent, Unit::Percent));
    section(
        "The cost of watching the database",
        "CPU time of the server's sessions in PostgreSQL, as a share of one core, while no key is read. The commits \
         go to a published table that no template uses, 20 a second.",
        &["templates", "published tables", "idle", "with commits"],
        [[row(&grouped(run.templates), [run.tables as f64]), percents.into()].concat()],
    )
}

fn section(heading: &str, note: &str, heads: &[&str], rows: impl IntoIterator<Item = Vec<Cell>>) -> Section {
    let grid = Grid { heads: heads.iter().copied().map(Cell::from).collect(), rows: rows.into_iter().collect() };
    Section { heading: heading.into(), notes: vec![note.to_owned().into()], grid: Some(grid), charts: Vec::new() }
}

fn row(name: &str, counts: impl IntoIterator<Item = f64>) -> Vec<Cell> {
    [Cell::from(name)].into_iter().chain(counts.into_iter().map(|count| Cell::figure(count, Unit::Count))).collect()
}

fn timed(mut row: Vec<Cell>, latency: &Latency) -> Vec<Cell> {
    row.extend([latency.p50_us, latency.p99_us, latency.max_us].map(|us| Cell::figure(us, Unit::Us)));
    row
}

fn totals(run: &Reads) -> [f64; 4] {
    [run.reads, run.counts.misses, run.counts.queries, run.counts.rows].map(|count| count as f64)
}

fn axis(name: &str, unit: Unit) -> Axis {
    Axis { from_zero: true, ..Axis::new(name, unit, false) }
}
