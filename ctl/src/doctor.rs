//! `doctor`: every problem of a server, or of all nodes of its cluster, with its remedy.

use std::cmp::Reverse;

use serde_json::json;
use status::{Problem, Severity, Status};

use crate::failure::{Exit, Failure, Kind};
use crate::operations::backups::check_bucket;
use crate::output::Output;
use crate::style::Style;
use crate::survey::{self, Answer};
use crate::target::Target;
use crate::verdict;

pub fn run(target: &Target, output: &mut Output) -> Result<Exit, Failure> {
    let mut answers = match survey::one(target) {
        Ok(report) => survey::cluster(target, report),
        Err(failure) if failure.kind == Kind::Unreachable => {
            vec![Answer { id: String::new(), address: target.address.to_string(), report: Err(failure) }]
        }
        Err(failure) => return Err(failure),
    };
    std::thread::scope(|scope| {
        for (index, answer) in answers.iter_mut().enumerate() {
            scope.spawn(move || try_bucket(target, answer, index == 0));
        }
    });
    let problems = merge(&answers);
    let servers = answers.iter().map(|answer| {
        let late = answer.report.as_ref().ok().map(|report| &report.status.late);
        json!({ "address": answer.address, "answered": answer.report.is_ok(), "late": late })
    });
    let document = verdict::document(&problems, json!({ "servers": servers.collect::<Vec<_>>() }));
    output.result(&document, &lines(&problems, &answers));
    Ok(verdict::exit(&problems))
}

/// Adds to a server's problems what its next backup would run into. `is_target` means that `target` is that server.
fn try_bucket(target: &Target, answer: &mut Answer, is_target: bool) -> Option<()> {
    let status = &mut answer.report.as_mut().ok()?.status;
    status.persistence.backup.as_ref().filter(|backup| backup.error.is_none())?;
    let other = status.cluster.iter().flat_map(|it| &it.nodes).find(|node| node.id == answer.id && !is_target);
    let (severity, summary) =
        match check_bucket(&other.map_or_else(|| target.clone(), |it| survey::target_of(target, it))) {
            Ok(remark) => (Severity::Notice, format!("The bucket of the backups: {}", remark?)),
            Err(why) => (Severity::Warning, format!("Backups or their retention would fail on {why}")),
        };
    let remedy = "Check the bucket and its credentials with `pinion --check-config`.".to_owned();
    let node = status.cluster.is_some().then(|| answer.address.clone());
    status.problems.push(Problem { id: "backup-failing".to_owned(), severity, node, summary, remedy });
    Some(())
}

fn lines(problems: &[Problem], answers: &[Answer]) -> Vec<String> {
    let mut lines = Vec::new();
    if problems.iter().all(|problem| problem.severity == Severity::Notice) {
        lines.extend([verdict::healthy(), String::new()]);
    }
    // Nodes with the same problem share its remedy.
    for group in problems.chunk_by(|one, next| (&one.id, &one.remedy) == (&next.id, &next.remedy)) {
        lines.extend(group.iter().map(verdict::headline));
        lines.push(format!("  {} {}", Style::Dim.paint("Remedy: "), group[0].remedy));
        lines.extend([format!("  {} {}", Style::Dim.paint("Runbook:"), verdict::runbook(&group[0])), String::new()]);
    }
    // Late ticks that are too rare to be a problem can still explain a slow request.
    for answer in answers.iter().filter(|_| problems.iter().all(|problem| problem.id != "late-ticks")) {
        let Ok(late) = answer.report.as_ref().map(|report| &report.status.late) else { continue };
        let Some((summary, cause)) = late.summary().zip(late.causes.first()) else { continue };
        lines.push(format!("Ticks on {} were late for {summary}", answer.address));
        lines.extend([format!("  {} {}", Style::Dim.paint("Remedy: "), cause.remedy), String::new()]);
    }
    let answered = answers.iter().filter(|answer| answer.report.is_ok()).count();
    lines.push(Style::Dim.paint(match answers {
        [only] => format!("Asked {}.", only.address),
        _ => format!("{answered} of {} nodes answered.", answers.len()),
    }));
    lines
}

/// Lists each problem once, the most important first.
///
/// A node's own problems come from itself if it has answered, and otherwise from what the others have heard. A problem
/// of the whole cluster comes from the node with the newest view that has it. Nodes that are cut off from a majority
/// have stale views, so only their isolation counts.
fn merge(answers: &[Answer]) -> Vec<Problem> {
    let mut reports: Vec<(&str, &Status)> =
        answers.iter().filter_map(|it| Some((it.address.as_str(), &it.report.as_ref().ok()?.status))).collect();
    let standing = |status: &Status| status.cluster.as_ref().map_or((false, 0), |it| (it.has_lease, it.epoch));
    reports.sort_by_key(|(_, status)| Reverse(standing(status)));
    let has_majority = reports.iter().any(|(_, status)| standing(status).0);
    let mut merged: Vec<Problem> = Vec::new();
    for (address, status) in &reports {
        let is_cut_off = has_majority && !standing(status).0;
        let earlier = merged.len();
        for problem in &status.problems {
            let node = match problem.node.as_deref() {
                None if is_cut_off && problem.id == "no-majority" => Some(*address),
                None if is_cut_off => continue,
                Some(node) if node != *address && reports.iter().any(|(other, _)| *other == node) => continue,
                node => node,
            };
            if !merged[..earlier].iter().any(|known| known.id == problem.id && known.node.as_deref() == node) {
                merged.push(Problem { node: node.map(str::to_owned), ..problem.clone() });
            }
        }
    }
    let newest = reports.first().and_then(|(_, status)| status.cluster.as_ref()).filter(|_| has_majority);
    for answer in answers {
        let Err(failure) = &answer.report else { continue };
        let mut problem = verdict::unreachable(failure, (answers.len() > 1).then(|| answer.address.clone()));
        // The cluster has dealt with this node, and its own problems say whether requests fail because of it.
        if newest.is_some_and(|it| it.nodes.iter().any(|node| node.id == answer.id && node.state == "down")) {
            problem.severity = Severity::Warning;
        }
        merged.push(problem);
    }
    let kinds: Vec<String> = merged.iter().map(|problem| problem.id.clone()).collect();
    merged.sort_by_key(|problem| (Reverse(problem.severity), kinds.iter().position(|id| *id == problem.id)));
    merged
}

#[cfg(test)]
mod tests {
    use status::{Cluster, Node};

    use super::*;
    use crate::link::{IS_OLDER, Report};

    /// The answer of a node whose problems are written as `id node summary`, with `-` for the whole cluster.
    fn answer(address: &str, has_lease: bool, epoch: u64, problems: &[&str]) -> Answer {
        let problem = |text: &&str| {
            let [id, node, summary] = text.split(' ').map(str::to_owned).collect::<Vec<_>>().try_into().unwrap();
            let severity = if id == "no-majority" { Severity::Critical } else { Severity::Warning };
            Problem { id, severity, node: Some(node).filter(|node| node != "-"), summary, remedy: String::new() }
        };
        let cluster = Some(Cluster { has_lease, epoch, ..Cluster::default() });
        let status = Status { problems: problems.iter().map(problem).collect(), cluster, ..Status::default() };
        Answer { id: String::new(), address: address.to_owned(), report: Ok(Report { status, ..Report::default() }) }
    }

    fn check(answers: &[Answer], expected: &[&str]) {
        let text = |it: Problem| format!("{} {} {}", it.id, it.node.as_deref().unwrap_or("-"), it.summary);
        assert_eq!(merge(answers).into_iter().map(text).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn problems_of_the_cluster_come_once_from_the_newest_view() {
        let (old, new) = (["node-down - c"], ["node-down - c", "node-down - d"]);
        check(&[answer("a", true, 1, &old), answer("b", true, 2, &new)], &new);
        let lost = ["no-majority - x"];
        check(&[answer("a", false, 1, &lost), answer("b", false, 1, &["no-majority - y"])], &lost);
    }

    #[test]
    fn a_node_speaks_for_itself_unless_it_is_silent() {
        let heard = ["disk-full b stale", "hot-key b over", "disk-full c heard"];
        let silent = Answer { report: Err(Kind::Unreachable.because("silent")), ..answer("c", true, 1, &[]) };
        check(
            &[answer("a", true, 1, &heard), answer("b", true, 1, &["disk-full b own", "disk-full c heard"]), silent],
            &["unreachable c silent", "disk-full c heard", "disk-full b own"],
        );
    }

    #[test]
    fn a_node_of_an_older_version_is_not_to_be_replaced() {
        let older = Answer { report: Err(Kind::Unsupported.because(IS_OLDER)), ..answer("b", true, 1, &[]) };
        let [problem] = &merge(&[answer("a", true, 1, &[]), older])[..] else { panic!("one problem") };
        assert!(problem.severity == Severity::Warning && problem.remedy.starts_with("Finish the upgrade"));
        let other = Answer { report: Err(Kind::Unsupported.because("not Pinion")), ..answer("b", true, 1, &[]) };
        assert_eq!(merge(&[answer("a", true, 1, &[]), other])[0].severity, Severity::Critical);
    }

    #[test]
    fn a_silent_node_that_is_marked_down_does_not_change_the_verdict() {
        let mut knowing = answer("a", true, 1, &["node-down - b"]);
        let cluster = knowing.report.as_mut().unwrap().status.cluster.as_mut().unwrap();
        cluster.nodes.push(Node { state: "down".to_owned(), ..Node::default() });
        let answers =
            [knowing, Answer { report: Err(Kind::Unreachable.because("silent")), ..answer("b", true, 1, &[]) }];
        check(&answers, &["node-down - b", "unreachable b silent"]);
        assert_eq!(verdict::exit(&merge(&answers)), Exit::Warning);
    }

    #[test]
    fn a_node_that_is_cut_off_reports_only_about_itself() {
        let stale = ["no-majority - alone", "missing-replicas - stale", "disk-full a own"];
        check(
            &[answer("a", false, 1, &stale), answer("b", true, 2, &["node-down - a"])],
            &["no-majority a alone", "node-down - a", "disk-full a own"],
        );
    }
}
