//! Turns a list of problems, most important first, into a verdict, an exit code and text.

use serde_json::{Value, json};
use status::text::plural;
use status::{Problem, Severity};

use crate::failure::{Exit, Failure, Kind};
use crate::link::{IS_OLDER, IS_STARVED, Report};
use crate::output::Output;
use crate::style::Style;
use crate::survey;
use crate::target::Target;

pub fn exit(problems: &[Problem]) -> Exit {
    match problems.iter().map(|problem| problem.severity).max() {
        None | Some(Severity::Notice) => Exit::Healthy,
        Some(Severity::Warning) => Exit::Warning,
        Some(Severity::Critical) => Exit::Critical,
    }
}

/// Adds `verdict`, and `problems` with their runbooks, to a JSON object.
pub fn document(problems: &[Problem], mut object: Value) -> Value {
    let worst = problems.iter().map(|problem| problem.severity).max().filter(|worst| *worst > Severity::Notice);
    let with_runbook = |problem: &Problem| {
        let mut entry = json!(problem);
        entry["runbook"] = runbook(problem).into();
        entry
    };
    object["verdict"] = worst.map_or("healthy", Severity::name).into();
    object["problems"] = problems.iter().map(with_runbook).collect();
    object
}

/// The verdict, the remedy of the main problem, and how to see the others.
pub fn lines(problems: &[Problem]) -> Vec<String> {
    let main = problems.first().filter(|problem| problem.severity > Severity::Notice);
    let mut lines = match main {
        Some(problem) => vec![headline(problem), problem.remedy.clone()],
        None => vec![healthy()],
    };
    let (others, noun) = if main.is_some() { (problems.len() - 1, "more problem") } else { (problems.len(), "notice") };
    if others > 0 {
        lines.push(Style::Dim.paint(format!("Run pinion-ctl doctor to see {}.", plural(others as u64, noun))));
    }
    lines
}

pub fn healthy() -> String {
    Style::Bold.paint(Style::Green.paint("HEALTHY"))
}

/// `WARNING: cache1:6379: the disk is 98% full`.
pub fn headline(problem: &Problem) -> String {
    let colour = match problem.severity {
        Severity::Notice => Style::Cyan,
        Severity::Warning => Style::Yellow,
        Severity::Critical => Style::Red,
    };
    let node = problem.node.as_ref().filter(|node| !problem.summary.contains(*node));
    let place = node.map(|node| format!("{node}: ")).unwrap_or_default();
    format!("{}: {place}{}", Style::Bold.paint(colour.paint(problem.severity.name().to_uppercase())), problem.summary)
}

pub fn runbook(problem: &Problem) -> String {
    format!("docs/operate/runbooks.md#{}", problem.id)
}

/// The problem of a server that gave no status. `node` is its address in a cluster.
pub fn unreachable(failure: &Failure, node: Option<String>) -> Problem {
    let is_older = failure.message.ends_with(IS_OLDER) && node.is_some();
    let is_starved = failure.message.ends_with(IS_STARVED);
    let remedy = match node {
        _ if is_starved => {
            "Find what else uses the CPUs of that host. Until then, this server's own problems are not shown."
        }
        Some(_) if is_older => "Finish the upgrade. Until then, this node's own problems are not shown.",
        Some(_) => {
            "Start the node, or check the network to it. If it is gone for good, run `pinion-ctl cluster replace`."
        }
        None => {
            "Check the address, and that the server runs; its log says why it stopped. In a cluster, ask another node."
        }
    };
    let (id, summary) = ("unreachable".to_owned(), failure.message.clone());
    let severity = if is_older || is_starved { Severity::Warning } else { Severity::Critical };
    Problem { id, severity, node, summary, remedy: remedy.to_owned() }
}

/// Asks one server for its status. If it does not answer, prints that as the verdict, and returns `None`.
pub fn report_or_print(target: &Target, output: &mut Output) -> Result<Option<Report>, Failure> {
    match survey::one(target) {
        Err(failure) if failure.kind == Kind::Unreachable => {
            let problems = [unreachable(&failure, None)];
            output.result(&document(&problems, json!({})), &lines(&problems));
            Ok(None)
        }
        report => report.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::style::plain;

    #[test]
    fn notices_leave_a_server_healthy() {
        let problem = |severity| Problem { severity, summary: "it hurts".to_owned(), ..Problem::default() };
        for (severities, code, name, first_line) in [
            (&[][..], 0, "healthy", "HEALTHY"),
            (&[Severity::Notice], 0, "healthy", "HEALTHY"),
            (&[Severity::Warning, Severity::Notice], 1, "warning", "WARNING: it hurts"),
            (&[Severity::Critical, Severity::Warning], 2, "critical", "CRITICAL: it hurts"),
        ] {
            let problems: Vec<_> = severities.iter().copied().map(problem).collect();
            assert_eq!((exit(&problems) as u8, plain(&lines(&problems)[0]).as_str()), (code, first_line));
            assert_eq!(document(&problems, json!({}))["verdict"], name);
        }
    }
}
