//! Latency limits, drawn as lines on the charts of a page.

use std::str::FromStr;

use super::chart::{Chart, Line};
use super::page::Page;
use super::unit::Unit;

/// The latency that a percentile must not exceed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sla {
    /// One in this many requests may be slower; `None` if none may.
    one_in: Option<f64>,
    us: f64,
}

impl FromStr for Sla {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Sla, &'static str> {
        const EXPECTED: &str = "expected a latency in us, ms or s, optionally after a percentile: 2ms or p99.9=500us";
        let (percentile, latency) = text.split_once('=').unwrap_or(("100", text));
        let percentile = percentile.trim_start_matches('p').parse().ok().filter(|it: &f64| *it > 0.0 && *it <= 100.0);
        let in_us = |(suffix, us): (&str, f64)| Some(latency.strip_suffix(suffix)?.parse::<f64>().ok()? * us);
        let us = [("us", 1.0), ("µs", 1.0), ("ms", 1e3), ("s", 1e6)].into_iter().find_map(in_us);
        let (percentile, us) = percentile.zip(us.filter(|us| us.is_finite() && *us > 0.0)).ok_or(EXPECTED)?;
        Ok(Sla { one_in: (percentile < 100.0).then(|| 100.0 / (100.0 - percentile)), us })
    }
}

/// Adds the limits to every line chart of latency. On an axis of percentiles, a line ends at its percentile.
pub fn draw(limits: &[Sla], page: &mut Page) {
    for titled in page.sections.iter_mut().flat_map(|section| &mut section.charts) {
        let Chart::Lines { x, y, lines, .. } = &mut titled.chart else { continue };
        if y.name != "latency" {
            continue;
        }
        let places = lines.iter().flat_map(|line| &line.points).map(|(at, _)| *at);
        let (left, right) = places.fold((f64::MAX, f64::MIN), |(left, right), at| (at.min(left), at.max(right)));
        let line = |Sla { one_in, us }: &Sla| {
            let what = one_in.map_or_else(String::new, |one_in| format!(" {}", Unit::Percentile.write(one_in)));
            let ends = if x.unit == Unit::Percentile { [1.0, one_in.unwrap_or(right)] } else { [left, right] };
            let name = format!("SLA{what} ≤ {}", Unit::Us.write(*us));
            Line { name, is_dashed: true, points: ends.map(|at| (at, *us)).into() }
        };
        y.limits = limits.iter().map(line).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::super::sections::page;
    use super::super::tests::{memtier, read};
    use super::*;

    #[test]
    fn a_limit_needs_a_unit_and_a_possible_percentile() {
        assert_eq!("1.5s".parse(), Ok(Sla { one_in: None, us: 1.5e6 }));
        assert_eq!("p99=500us".parse(), Ok(Sla { one_in: Some(100.0), us: 500.0 }));
        for text in ["", "2", "0ms", "-1ms", "infs", "p101=1ms", "p0=1ms", "=1ms", "p99="] {
            assert!(text.parse::<Sla>().is_err(), "{text}");
        }
    }

    #[test]
    fn only_charts_of_latency_get_the_line() {
        let mut page = page(None, &read("m", &memtier(1, 1..=100)));
        draw(&["p99=2ms".parse().unwrap()], &mut page);
        for (title, expected) in [
            ("Latency by percentile", &[(1.0, 2000.0), (100.0, 2000.0)][..]),
            ("Latency over time, m", &[(0.0, 2000.0), (10.0, 2000.0)]),
            ("Throughput", &[]),
        ] {
            let Chart::Lines { y, .. } = &page.charts().find(|it| it.title == title).unwrap().chart else { panic!() };
            assert_eq!(y.limits.iter().flat_map(|line| line.points.clone()).collect::<Vec<_>>(), expected);
            assert!(y.limits.iter().all(|line| line.name == "SLA p99 ≤ 2 ms"));
        }
    }
}
