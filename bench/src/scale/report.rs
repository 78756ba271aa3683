//! The scaling table, in Markdown.

use harness::stats::{cpu_micros, grouped, micros, with_quartiles};
use harness::table::Table;

use crate::compare::report::{CellReport, Round};

/// The results of all servers for one workload and pipeline depth.
pub struct Group {
    /// The workload's name.
    pub title: &'static str,
    /// The commands that count as one request. The rounds count commands.
    pub commands_per_request: u32,
    /// Pinion's results with their core counts, starting with one core.
    pub pinion: Vec<(usize, CellReport)>,
    /// The results of the reference server.
    pub reference: Option<CellReport>,
}

/// One row per group and server. Ratios are taken per round, and shown as their median and quartiles.
pub fn markdown(groups: &[Group]) -> String {
    let heads = ["Workload", "Pipeline", "Cores", "Requests/s", "Speed-up", "CPU µs/request", "CPU x 1 core"];
    let reference = groups.iter().find_map(|group| group.reference.as_ref());
    let reference_head = reference.map(|cell| format!("CPU x {}", cell.server));
    let mut table = Table::new(heads.into_iter().chain(reference_head.as_deref()).chain(["p99.9 µs", "Busy"]));
    for group in groups {
        for (cores, cell) in &group.pinion {
            table.row(row(group, cell, cores.to_string(), *cores));
        }
        if let Some(cell) = &group.reference {
            table.row(row(group, cell, cell.server.clone(), 1));
        }
    }
    table.markdown()
}

fn row(group: &Group, cell: &CellReport, label: String, cores: usize) -> Vec<String> {
    let (one_core, commands) = (&group.pinion[0].1, f64::from(group.commands_per_request));
    let (rate, cpu) = (|round: &Round| round.rate, Round::cpu_us);
    let mut row = vec![
        group.title.to_owned(),
        cell.pipeline.to_string(),
        label,
        grouped((cell.rounds.median(rate) / commands).round() as u64),
        with_quartiles(&cell.rounds.ratios(&one_core.rounds, rate)),
        cpu_micros(cell.rounds.median(cpu) * commands),
        with_quartiles(&cell.rounds.ratios(&one_core.rounds, cpu)),
    ];
    row.extend(group.reference.as_ref().map(|reference| with_quartiles(&cell.rounds.ratios(&reference.rounds, cpu))));
    let busy_share = cell.rounds.median(|round| rate(round) * cpu(round) / 1e6 / cores as f64);
    row.push(micros((cell.rounds.median(|round| round.p999_us) * 1000.0) as u64));
    row.push(format!("{:.0}%", busy_share * 100.0));
    row
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rounds::Series;

    fn cell(server: &str, rounds: &[(f64, f64)]) -> CellReport {
        let round =
            |&(rate, cpu_us_per_request)| Round { rate, cpu_us_per_request, p999_us: 250.0, ..Round::default() };
        let rounds = Series(rounds.iter().map(round).collect());
        CellReport { server: server.into(), pipeline: 16, rounds, ..CellReport::default() }
    }

    #[test]
    fn rows_count_whole_requests_and_compare_within_rounds() {
        let one = cell("pinion", &[(1e6, 1.0), (2e6, 0.5), (1e6, 1.0)]);
        let two = cell("pinion", &[(1.5e6, 1.2), (3e6, 0.6), (2e6, 1.0)]);
        let reference = Some(cell("valkey", &[(5e5, 2.0); 3]));
        let group = Group { title: "MULTI", commands_per_request: 4, pinion: vec![(1, one), (2, two)], reference };
        let text = markdown(&[group]);
        let lines: Vec<String> =
            text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert!(
            lines[0].contains("| CPU x valkey |") && lines[4].starts_with("| MULTI | 16 | valkey | 125,000 |"),
            "{text}"
        );
        let ratios = "1.50 (1.50..1.75) | 4.000 | 1.20 (1.10..1.20) | 0.50 (0.40..0.55)";
        assert_eq!(lines[3], format!("| MULTI | 16 | 2 | 500,000 | {ratios} | 250.0 | 90% |"));
    }
}
