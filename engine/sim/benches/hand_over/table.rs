//! Prints the results, one line per case. Each line begins with its number, which shows the progress.

use crate::callgrind::Instructions;
use crate::case::{Case, Costs};

const CASE_TITLES: &str = "case   workload        pipeline  cores";
const COST_TITLES: &str = "  hand-offs  loans/1000  cores/loan";

/// A table that is being printed. All figures are per request.
pub struct Table {
    case_count: usize,
    printed_count: usize,
    /// The last one-core case and its cost, which the same case on more cores is compared with.
    baseline: Option<(Case, f64)>,
}

impl Table {
    pub fn new(case_count: usize) -> Table {
        Table { case_count, printed_count: 0, baseline: None }
    }

    /// Prints the line of a timed case.
    pub fn print_time(&mut self, case: Case, costs: Costs) {
        let columns = format!("{:10.1}{:>12}", costs.ns, self.over_one_core(case, costs.ns));
        self.print(case, costs, "        ns  / one core", &columns);
    }

    /// Prints the line of a case that has run under callgrind.
    pub fn print_instructions(&mut self, case: Case, costs: Costs, instructions: Instructions) {
        let Instructions { total, busiest, follower } = instructions;
        let (ratio, skew) = (self.over_one_core(case, total), busiest * case.core_count as f64 / total);
        let follower = if follower > 0.0 { format!("{follower:.0}") } else { "-".to_owned() };
        let columns = format!("{total:14.0}{ratio:>12}{busiest:14.1}{skew:8.2}{follower:>15}");
        self.print(case, costs, "  instructions  / one core  busiest core  / mean  pinion-follow", &columns);
    }

    fn print(&mut self, case: Case, costs: Costs, titles: &str, columns: &str) {
        if self.printed_count == 0 {
            println!("{CASE_TITLES}{titles}{COST_TITLES}");
        }
        self.printed_count += 1;
        let (number, name) = (format!("{}/{}", self.printed_count, self.case_count), case.workload.name());
        let loan = if costs.loans > 0.0 { format!("{:.1}", 1.0 + costs.lenders / costs.loans) } else { "-".to_owned() };
        let costs = format!("{:11.3}{:12.1}{loan:>12}", costs.hand_offs, costs.loans * 1000.0);
        println!("{number:7}{name:16}{:8}{:7}{columns}{costs}", case.depth, case.core_count);
    }

    fn over_one_core(&mut self, case: Case, cost: f64) -> String {
        if case.core_count == 1 {
            self.baseline = Some((case, cost));
        }
        let baseline = self.baseline.filter(|(one, _)| (one.workload, one.depth) == (case.workload, case.depth));
        baseline.map_or("-".to_owned(), |(_, baseline)| format!("{:.2}", cost / baseline))
    }
}
