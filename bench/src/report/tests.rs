//! Tests of the report page: its script runs, and every chart shows its data.
//!
//! The script runs in Node.js, without a DOM: the chart library renders to an SVG string.

use std::ops::RangeInclusive;
use std::process::Command;

use harness::about::About;
use system_tests::cluster::outcome::{ClusterReport, Fault};
use system_tests::cluster::write_stats::WriteTimeline;

use super::chart::{Axis, Chart, Line};
use super::hdr::tests::packed;
use super::page::{CHART_LIBRARY, Page, SCRIPT, escape};
use super::sections::page;
use super::source::{Results, Source};
use super::unit::Unit as PageUnit;
use crate::compare::memory::MemoryReport;
use crate::compare::report::{CellReport, CompareReport, Round};
use crate::load::caveat::Caveat;
use crate::load::counters::latency_histogram;
use crate::load::report::{Latency, LoadReport};
use crate::load::timeline::Timeline;
use crate::replay::{ReplayReport, Row, Unit};
use crate::sweep::{Step, SweepReport};

/// A load whose requests take `us` and more.
pub fn load(us: u64) -> LoadReport {
    let (mut histogram, mut timeline) = (latency_histogram(), Timeline::default());
    for request in 0..10_000 {
        let latency = us * 1000 * (1 + request % 100 / 90 * 7);
        histogram.saturating_record(latency);
        timeline.count(request * 500_000, latency);
    }
    let json = serde_json::json!({
        "requests": 10_000, "seconds": 5.0, "rate": 1e9 / us as f64, "hits": 10_000, "misses": 0, "stored": 0,
        "wrong": 0, "lost": 0,
        "out_of_memory": 0, "errors": {}, "latency": Latency::of(&histogram),
        "timeline": timeline.report(),
    });
    serde_json::from_value(json).unwrap()
}

fn compare(us: f64) -> CompareReport {
    let mut report = CompareReport { setting: "setting".into(), keys_per_get: 1, ..CompareReport::default() };
    for server in ["pinion", "redis"] {
        let round = Round { cpu_us_per_request: us, system_share: Some(0.9), rate: 1e5, ..Round::default() };
        let cell = serde_json::json!({
            "server": server, "pipeline": 16, "open_rate": null, "misses": 0, "faults": 0, "errors": {},
            "latency": load(50).latency, "rounds": [round.clone(), round],
        });
        report.cells.push(serde_json::from_value::<CellReport>(cell).unwrap());
    }
    report
}

fn cluster() -> ClusterReport {
    let fault = |number: u32| Fault {
        number,
        at_s: 1.0,
        gap_s: 1.2 * f64::from(number),
        lost: 3,
        kind: number.to_string(),
        ..Fault::default()
    };
    let pulse = WriteTimeline { span_ms: 500, shards: vec![vec![0, 150, 150, 160], vec![0, 170, 0, 160]] };
    ClusterReport { faults: vec![fault(1), fault(2)], pulse, ..ClusterReport::default() }
}

fn source(name: &str, results: Results) -> Source {
    Source::new(name, results)
}

/// Reads `text` as the file `name`.
pub fn read(name: &str, text: &str) -> Vec<Source> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(name);
    std::fs::write(&path, text).unwrap();
    Source::read(path.to_str().unwrap(), None).unwrap()
}

/// A file of memtier_benchmark with two commands of one name, whose latencies are `us`. Its second second is missing.
pub fn memtier(started_s: u64, us: RangeInclusive<u64>) -> String {
    let second = format!(r#"{{ "Count": 50, "Max Latency": {}e-3, "p50.00": 0.01 }}"#, us.end());
    let row = |copies: usize| {
        let (count, histogram) = (us.clone().count() * copies, packed(vec![us.clone(); copies].into_iter().flatten()));
        format!(
            r#"{{ "Count": {count}, "Ops/sec": {}, "Hits/sec": 0, "Misses/sec": 0, "KB/sec": inf, "Max Latency": 0,
            "Average Latency": 0.05, "Time-Serie": {{ "0": {second}, "2": {second}, "10": {second} }},
            "Percentile Latencies": {{ "Histogram log format": {{ "Compressed Histogram": "{histogram}" }} }} }}"#,
            count / 10
        )
    };
    let (one, both, ms) = (row(1), row(2), started_s * 1000);
    format!(
        r#"{{"ALL STATS": {{ "Runtime": {{ "Start time": {ms} }}, "<b>s": {one}, "<b>s": {one}, "Totals": {both} }}}}"#
    )
}

/// One of each kind.
fn everything() -> Page {
    let step = |clients| Step { clients, asked: Some(f64::from(clients) * 1000.0), report: load(100) };
    let sweep = SweepReport { about: About::default(), saturation: None, steps: vec![step(10), step(20)] };
    let row = |size| Row {
        trace: "web".into(),
        policy: "allkeys-lru".into(),
        unit: Unit::Objects,
        size,
        reads: 9,
        hit_ratio: 50.0,
        byte_hit_ratio: 40.0,
        refused: 0,
        reference: Some(49.0),
    };
    let replay = ReplayReport { about: About::default(), rows: vec![row(100), row(1000)] };
    let sources = [
        source("a </script> b", Results::Load(Box::new(load(50)))),
        source("after", Results::Load(Box::new(load(100)))),
        source("steps", Results::Sweep(Box::new(sweep))),
        source("traces", Results::Replay(Box::new(replay))),
        source("servers", Results::Compare(Box::new(compare(5.0)))),
        source("failovers", Results::Cluster(Box::new(cluster()))),
        read("memtier.json", &memtier(1, 1..=100)).remove(0),
    ];
    let mut page = page(None, &sources);
    super::sla::draw(&["p99=2ms".parse().unwrap()], &mut page);
    page
}

/// Runs the page's script and then the JavaScript in `last`, which may use the data in `given`.
fn run_script(given: &str, last: &str) -> Result<Vec<String>, String> {
    let sources = [CHART_LIBRARY, SCRIPT, last].join(";\n");
    let [sources, given] = [sources.as_str(), given].map(|text| serde_json::to_string(text).unwrap());
    let globals = format!("{{ given: {given}, setTimeout() {{}} }}");
    let call = format!("console.log(JSON.stringify(require('vm').runInNewContext({sources}, {globals})))");
    let script = tempfile::Builder::new().suffix(".cjs").tempfile().unwrap();
    std::fs::write(&script, call).unwrap();
    let output = Command::new("node").arg(script.path()).output().expect("Node.js is on the PATH");
    serde_json::from_slice(&output.stdout).map_err(|_| String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Draws a chart with the page's script, and returns the SVG and its legend.
fn draw(chart: &Chart, is_dark: bool, width: u32) -> Result<[String; 2], String> {
    let script = format!(
        "var place = echarts.init(null, null, {{ renderer: 'svg', ssr: true, width: {width}, height: 340 }});
         place.setOption(report.option(JSON.parse(given), {is_dark}, {width}));
         [place.renderToSVGString(), report.key(JSON.parse(given), {is_dark})]"
    );
    let drawn = run_script(&serde_json::to_string(chart).unwrap(), &script)?;
    Ok(drawn.try_into().expect("two texts"))
}

#[test]
#[ignore = "needs Node.js"]
fn every_chart_is_drawn_with_its_stats_and_without_an_error() {
    let page = everything();
    let mut kinds = [0; 4];
    for (number, titled) in page.charts().enumerate() {
        let (is_dark, width) = (number % 2 == 0, if number % 3 == 0 { 340 } else { 900 });
        let [svg, key] =
            draw(&titled.chart, is_dark, width).unwrap_or_else(|error| panic!("{}: {error}", titled.title));
        assert!(!svg.contains("NaN") && !svg.contains("undefined"), "{}: {svg}", titled.title);
        let shapes = svg.matches("<path").count();
        match &titled.chart {
            Chart::Lines { lines, y, .. } => {
                kinds[0] += 1;
                let is_drawn = key.contains("SLA p99") && svg.contains("stroke-width=\"1.5\"");
                assert_eq!(is_drawn, !y.limits.is_empty(), "{}: {key}", titled.title);
                assert!(lines.iter().all(|line| !line.points.is_empty()), "{}", titled.title);
                let is_named = lines.len() == 1 || lines.iter().all(|line| key.contains(&escape(&line.name)));
                assert!(is_named, "{}: {key}", titled.title);
                assert!(shapes >= lines.len(), "{}: {svg}", titled.title);
            }
            Chart::Areas { lines, marks, .. } => {
                kinds[3] += 1;
                assert!(lines.iter().all(|line| key.contains(&line.name)), "{}: {key}", titled.title);
                assert!(shapes >= 2 * lines.len() + marks.len(), "{}: {svg}", titled.title);
            }
            Chart::Heat { columns, .. } => {
                kinds[1] += 1;
                assert!(shapes >= columns.iter().map(Vec::len).sum(), "{}: {shapes} shapes", titled.title);
                let most = columns.iter().flatten().map(|(_, requests)| *requests).max().unwrap();
                assert!(key.contains(&format!("{most} requests")), "{}: {key}", titled.title);
            }
            Chart::Bars { categories, series, .. } => {
                kinds[2] += 1;
                assert!(categories.iter().all(|name| svg.contains(name)), "{}: {svg}", titled.title);
                let is_named = series.len() == 1 || series.iter().all(|series| key.contains(&series.name));
                assert!(is_named, "{}: {key}", titled.title);
                assert!(shapes >= categories.len() * series.len(), "{}: {svg}", titled.title);
            }
        }
    }
    assert!(kinds.iter().all(|count| *count > 0), "{kinds:?}");
}

#[test]
#[ignore = "needs Node.js"]
fn a_saved_chart_has_its_title_and_legend_as_text() {
    let script = "[chartFile(given, [{ text: given, colours: ['red'], isDashed: true }],
                  { width: 900, height: 300, svg: '<svg id=\"drawn\"/>' }, { ink: 'black', background: 'white' })]";
    let file = run_script("<a>\u{1}&", script).unwrap().remove(0);
    assert_eq!(file.matches(">&#60;a&#62;&#38;</text>").count(), 2, "{file}");
    assert!(
        file.starts_with("<svg xmlns=") && file.contains("<svg id=\"drawn\"/>") && file.contains("\"red\""),
        "{file}"
    );
}

/// Tables are formatted in Rust, and charts by the script.
#[test]
#[ignore = "needs Node.js"]
fn a_figure_looks_the_same_in_a_table_and_in_a_chart() {
    let units = [
        (PageUnit::Us, "us"),
        (PageUnit::Seconds, "seconds"),
        (PageUnit::Count, "count"),
        (PageUnit::Percent, "percent"),
        (PageUnit::Bytes, "bytes"),
        (PageUnit::Percentile, "percentile"),
    ];
    let stats = [1.0, 2.5, 10.0, 12.25, 99.95, 100.0, 999.4, 999.6, 1000.0, 12_345.6, 999_600.0, 1_234_567.0, 4e9];
    let cases: Vec<(PageUnit, &str, f64)> =
        units.iter().flat_map(|(unit, name)| stats.map(|figure| (*unit, *name, figure))).collect();
    let given = serde_json::to_string(&cases.iter().map(|(_, name, figure)| (name, figure)).collect::<Vec<_>>());
    let script = "JSON.parse(given).map(function (one) { return report.write(one[0], one[1]); })";
    let drawn = run_script(&given.unwrap(), script).unwrap();
    for ((unit, _, figure), drawn) in cases.iter().zip(&drawn) {
        assert_eq!(unit.write(*figure), *drawn, "{figure} {unit:?}");
    }
}

#[test]
#[ignore = "needs Node.js"]
fn each_ordered_line_is_further_from_the_background_than_the_one_before() {
    let line = |name: u32| Line { name: name.to_string(), is_dashed: false, points: vec![(1.0, 1.0), (2.0, 2.0)] };
    let axis = || Axis::new("", PageUnit::Count, false);
    let chart = Chart::Lines { x: axis(), y: axis(), lines: (0..10).map(line).collect(), is_ordered: true };
    for is_dark in [false, true] {
        let [_, key] = draw(&chart, is_dark, 900).unwrap();
        // Luminance, which viewers without colour vision rely on.
        let brightness = |colour: &str| {
            let channel = |at: usize| f64::from(u8::from_str_radix(&colour[at..at + 2], 16).unwrap());
            0.2126 * channel(0) + 0.7152 * channel(2) + 0.0722 * channel(4)
        };
        let steps: Vec<f64> = key.split("solid #").skip(1).map(brightness).collect();
        let is_ordered = steps.is_sorted_by(|a, b| if is_dark { a < b } else { a > b });
        assert!(steps.len() == 10 && is_ordered, "{is_dark}: {steps:?}");
    }
}

#[test]
fn the_page_is_one_file_with_a_place_for_every_chart() {
    let page = everything();
    let html = page.html();
    assert_eq!(html.matches("class=\"chart\"").count(), page.charts().count());
    assert_eq!(html.matches("<button type=\"button\" data-save=").count(), page.charts().count());
    assert!(html.contains(&format!("id=\"chart-{}\"", page.charts().count() - 1)));
    let own = html.replace(include_str!("assets/echarts.js"), "");
    for foreign in [" src=", " href=", "@import", "url(", "a </script> b", "<b>s"] {
        assert!(!own.contains(foreign), "{foreign}");
    }
    for heading in
        ["Load", "steps: latency and throughput", "traces: web, sizes in objects", "servers: closed loop, pipeline 16"]
    {
        assert!(html.contains(heading) && page.text().contains(heading) && page.csv().contains(heading), "{heading}");
    }
}

/// Two loads, one after the other.
fn two_loads(change: impl FnOnce(&mut LoadReport)) -> Page {
    let mut changed = load(100);
    change(&mut changed);
    page(
        None,
        &[source("first", Results::Load(Box::new(load(50)))), source("second", Results::Load(Box::new(changed)))],
    )
}

#[test]
fn a_misleading_run_is_marked_above_all_tables() {
    for (what, change) in [
        ("the load was the limit", (|report| report.lag_p50_us = Some(90.0)) as fn(&mut LoadReport)),
        ("nearly all reads missed", |report| (report.hits, report.misses) = (1, 9999)),
    ] {
        let page = two_loads(change);
        let html = page.html();
        let result = html.find("<div class=\"result flawed\">").unwrap();
        let mark = html.find(&format!("<p class=\"flaw\">{what}</p>")).unwrap();
        assert!(result < mark && mark < html.find("<table>").unwrap(), "{what}");
        assert_eq!(html.matches("<div class=\"result flawed\">").count(), 1, "the other run is not marked");
        assert!(html.contains(&format!("<p class=\"note grave\">second: {what}")), "{what}");
        assert!(page.text().contains(&format!("WARNING: {what}")), "{}", page.text());
    }
    assert!(!two_loads(|_| ()).html().contains("<p class=\"flaw\">"));
}

#[test]
fn an_invalid_run_is_neither_better_nor_worse() {
    let is_marked =
        |page: Page| ["better", "worse"].iter().any(|mark| page.html().contains(&format!("<td class=\"{mark}")));
    assert!(is_marked(two_loads(|report| report.are_faults_unknown = true)));
    for change in [
        (|report| report.requests = 0) as fn(&mut LoadReport),
        |report| report.wrong = 1,
        |report| report.errors = [("NOAUTH".to_owned(), 1)].into(),
        |report| report.stated_caveats = vec![Caveat::UncountedErrors],
        |report| (report.hits, report.misses) = (1, 9999),
    ] {
        let page = two_loads(change);
        assert!(page.text().contains("WARNING") && !is_marked(page));
    }
    let mut failed = compare(4.0);
    failed.cells.iter_mut().for_each(|cell| cell.faults = 1);
    assert!(!is_marked(page(None, &[compare(5.0), failed].map(|it| source("a", Results::Compare(Box::new(it)))))));
}

#[test]
fn unknown_faults_are_not_shown_as_zero() {
    for (lost, expected) in [(0, "Load,faults,0,unknown,"), (2, "Load,faults,0,at least 2,")] {
        let csv = two_loads(|report| (report.are_faults_unknown, report.lost) = (true, lost)).csv();
        assert!(csv.contains(expected), "{csv}");
    }
}

#[test]
fn a_request_that_was_lost_with_its_connection_is_one_fault() {
    let errors = [("connection closed by the server".to_owned(), 2), ("ERR no".to_owned(), 1)];
    // An older file does not say how many of its errors are connections.
    for broken in [Some(2), None] {
        let page = two_loads(|report| {
            (report.lost, report.broken, report.errors) = (5, broken, errors.clone().into_iter().collect());
        });
        let text = page.text();
        assert!(text.contains("6 requests were answered wrongly or not at all: 0 wrong, 1 refused, 5 lost"), "{text}");
        let faults = text.lines().find(|line| line.trim_start().starts_with("faults")).unwrap();
        assert_eq!(faults.split_whitespace().collect::<Vec<_>>(), ["faults", "0", "6"]);
    }
}

#[test]
fn all_tables_of_all_files_are_kept_and_named() {
    let memory = |server: &str| MemoryReport {
        server: server.into(),
        items: 1000,
        value_bytes: 64,
        key_bytes: 8.0,
        rss_before: 0,
        rss_after: 100_000,
    };
    let (mut before, mut after) = (compare(5.0), compare(4.0));
    before.cells.iter_mut().for_each(|cell| cell.pipeline = 1);
    before.cells.extend(compare(5.0).cells);
    before.memory.push(memory("pinion"));
    after.memory.push(memory("pinion"));
    let steps = SweepReport {
        about: About::default(),
        saturation: None,
        steps: vec![Step { clients: 1, asked: None, report: load(9) }],
    };
    let mut sources = vec![
        source("before", Results::Compare(Box::new(before))),
        source("after", Results::Compare(Box::new(after))),
        source("steps", Results::Sweep(Box::new(steps))),
    ];
    for count in [2, 3] {
        let page = page(None, &sources[..count]);
        let tables: Vec<&str> = page
            .sections
            .iter()
            .filter(|section| section.grid.as_ref().is_some_and(|grid| !grid.rows.is_empty()))
            .map(|section| section.heading.as_str())
            .collect();
        for heading in [
            "before: closed loop, pipeline 1",
            "before: closed loop, pipeline 16",
            "after: closed loop, pipeline 16",
            "before: Bytes per item over key and value, 1,000 items",
            "after: Bytes per item over key and value, 1,000 items",
            "before and after: closed loop, pipeline 16",
        ] {
            assert!(tables.contains(&heading), "{heading}: {tables:?}");
        }
    }
    sources.truncate(1);
    assert_eq!(page(None, &sources).sections[0].heading, "closed loop, pipeline 1", "one file needs no name");
}

#[test]
fn a_sweep_of_an_older_version_has_open_loops_too() {
    let step = Step { clients: 10, asked: Some(1000.0), report: load(100) };
    let title = "127.0.0.1:6379 (resp), 10 connections, pipeline 1, closed loop\n100 keys".to_owned();
    let json = serde_json::json!({ "about": About { title, ..About::default() }, "steps": [step] }).to_string();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("old.json");
    std::fs::write(&path, json).unwrap();
    let html = page(None, &Source::read(path.to_str().unwrap(), None).unwrap()).html();
    assert!(html.contains("pipeline 1, open loops<br>") && !html.contains("closed loop<br>"));
}

#[test]
fn a_report_in_json_can_be_read_again() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("all.json");
    let sources =
        [source("a", Results::Load(Box::new(load(50)))), source("b", Results::Curve(vec![(0.5, 1.0), (0.9, 2.0)]))];
    std::fs::write(&path, serde_json::to_string(&sources).unwrap()).unwrap();
    let names = |input: String| {
        Source::read(&input, None).unwrap().into_iter().map(|source| source.name).collect::<Vec<String>>()
    };
    assert_eq!(names(path.display().to_string()), ["a", "b"]);
    assert_eq!(names(format!("old={}", path.display())), ["old, a", "old, b"]);
}

#[test]
fn a_histogram_alone_has_a_table_of_percentiles() {
    let curve = Results::Curve(vec![(0.5, 10.0), (0.995, 20.0), (0.9995, 30.0), (1.0, 40.0)]);
    let csv = super::sections::page(None, &[source("a", curve)]).csv();
    assert_eq!(csv, "section,,p50 µs,p99 µs,p99.9 µs,max µs\nLoad,a,10,20,30,40\n");
}

#[test]
fn a_histogram_beside_a_load_keeps_its_table() {
    let sources = [source("a", Results::Load(Box::new(load(50)))), source("b", Results::Curve(vec![(1.0, 40.0)]))];
    assert!(page(None, &sources).csv().ends_with("Histograms,b,40,40,40,40\n"));
}

#[test]
fn memtier_has_a_row_per_command_and_charts_over_time() {
    let original = read("m.json", &memtier(1, 1..=100));
    let saved = read("all.json", &serde_json::to_string(&original).unwrap());
    for page in [page(None, &original), page(None, &saved)] {
        let rows =
            "m: commands,<b>s,100,10,-,-,-,50,50,99,100,100\nm: commands,<b>s (2),100,10,-,-,-,50,50,99,100,100\n";
        assert!(page.csv().ends_with(rows), "{}", page.csv());
        let lines = |title: &str| match &page.charts().find(|titled| titled.title == title).unwrap().chart {
            Chart::Lines { lines, .. } => lines.clone(),
            other => panic!("{other:?}"),
        };
        let [median, max] = &lines("Latency over time, m")[..] else { panic!("two lines") };
        assert_eq!((&median.name[..], &max.name[..], max.points[2]), ("p50", "max", (10.0, 100.0)));
        assert_eq!(lines("Throughput")[0].points[..4], [(0.0, 50.0), (1.0, 0.0), (1.0, 0.0), (2.0, 50.0)]);
    }
}

#[test]
fn a_run_without_a_throughput_line_keeps_its_color() {
    let untimed = read("a", &memtier(1, 1..=100).replace("Time-Serie", "other"));
    let page = page(None, &untimed.into_iter().chain(read("b", &memtier(1, 1..=100))).collect::<Vec<_>>());
    let Chart::Lines { lines, .. } = &page.charts().find(|it| it.title == "Throughput").unwrap().chart else {
        panic!()
    };
    let drawn: Vec<(&str, bool)> = lines.iter().map(|line| (&line.name[..], !line.points.is_empty())).collect();
    assert_eq!(drawn, [("a", false), ("b", true)]);
}

#[test]
fn of_two_runs_the_differences_are_marked() {
    let sources =
        [source("before", Results::Load(Box::new(load(50)))), source("after", Results::Load(Box::new(load(100))))];
    let html = page(None, &sources).html();
    assert!(
        html.contains("<td class=\"worse\">+100 %</td>") && html.contains("<td class=\"worse\">-50 %</td>"),
        "{html}"
    );
    let sources = [
        source("before", Results::Compare(Box::new(compare(5.0)))),
        source("after", Results::Compare(Box::new(compare(4.0)))),
    ];
    let html = page(Some("Title"), &sources).html();
    assert!(html.contains("<td class=\"better\">-20 %</td>") && html.contains("<h1>Title</h1>"), "{html}");
}
