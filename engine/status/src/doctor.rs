//! Applies the rules to each sample, and decides which of their findings to report.
//!
//! ```text
//! quiet --found--> pending --found for the rule's `after_ms`--> reported --not found (a warning: for 3 s)--> quiet
//! ```

use crate::rules::{RULES, Scope};
use crate::{Problem, Severity, Status};

/// A warning that had to last before it was reported also stays this long, so that it does not flap at its threshold.
const LINGER_MS: u64 = 3000;

/// The IDs of all problems that a standalone server or a cluster node can have.
pub fn problem_ids(is_clustered: bool) -> impl Iterator<Item = &'static str> {
    RULES.iter().filter(move |rule| is_clustered || rule.scope == Scope::Server).map(|rule| rule.id)
}

/// What a rule has found in consecutive samples.
struct Streak {
    since_ms: u64,
    last_ms: u64,
    problem: Problem,
}

/// Finds the problems in a series of samples.
pub struct Doctor {
    /// Indexed like `RULES`.
    streaks: Vec<Option<Streak>>,
}

impl Default for Doctor {
    fn default() -> Doctor {
        Doctor { streaks: RULES.iter().map(|_| None).collect() }
    }
}

impl Doctor {
    /// Sets `status.problems`, and the problem of its own node. `now_ms` is on a monotonic clock.
    pub fn examine(&mut self, status: &mut Status, now_ms: u64, ignored: &[&str]) {
        let address = status.cluster.as_ref().and_then(|cluster| Some(cluster.node(&cluster.myself)?.address.clone()));
        let mut problems: Vec<Problem> = Vec::new();
        for (rule, streak) in RULES.iter().zip(&mut self.streaks) {
            let has_lasted = |streak: &Streak| streak.last_ms - streak.since_ms >= rule.after_ms;
            match (rule.check)(status) {
                Some(problem) => {
                    let node = address.clone().filter(|_| rule.scope != Scope::Cluster);
                    let problem = Problem { id: rule.id.to_owned(), node, ..problem };
                    // A notice that turns into a warning has to last again.
                    let same = streak.as_ref().filter(|it| it.problem.severity >= problem.severity);
                    let since_ms = same.map_or(now_ms, |it| it.since_ms);
                    *streak = Some(Streak { since_ms, last_ms: now_ms, problem });
                }
                None => {
                    let may_linger = |it: &Streak| rule.after_ms > 0 && it.problem.severity == Severity::Warning;
                    streak.take_if(|it| !(may_linger(it) && has_lasted(it) && now_ms - it.last_ms < LINGER_MS));
                }
            }
            // A degraded node is reported only if nothing else explains it.
            let is_explained = rule.scope == Scope::Node && problems.iter().any(|it| it.explains_health());
            let reported = streak.as_ref().filter(|it| has_lasted(it) && !is_explained && !ignored.contains(&rule.id));
            problems.extend(reported.map(|it| it.problem.clone()));
        }
        sort(&mut problems);
        if let Some(cluster) = &mut status.cluster {
            let worst = problems.iter().find(|it| it.node.is_some() && it.severity > Severity::Notice).cloned();
            for node in &mut cluster.nodes {
                if node.id == cluster.myself {
                    node.problem.clone_from(&worst);
                } else {
                    node.problem.take_if(|problem| ignored.contains(&problem.id.as_str()));
                    problems.extend(node.problem.clone());
                }
            }
            sort(&mut problems);
        }
        status.problems = problems;
    }
}

impl Problem {
    fn explains_health(&self) -> bool {
        ["no-majority", "disk-full", "memory-full", "primary-link-down"].contains(&self.id.as_str())
    }
}

/// Sorts by severity, and keeps the order of the rules otherwise.
fn sort(problems: &mut [Problem]) {
    problems.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::tests::{healthy, in_cluster};

    fn ids(doctor: &mut Doctor, status: &Status, now_ms: u64, ignored: &[&str]) -> String {
        let mut status = status.clone();
        doctor.examine(&mut status, now_ms, ignored);
        status.problems.iter().map(|problem| problem.id.as_str()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_burst_is_not_reported_and_a_warning_does_not_flap() {
        let (mut doctor, quiet, mut hot) = (Doctor::default(), healthy(), healthy());
        hot.memory.hottest_key_requests = 9000;
        let samples = [&hot, &hot, &quiet, &hot, &hot, &hot, &hot, &quiet, &hot, &quiet, &quiet, &quiet];
        let reported = (0..).zip(samples).map(|(second, status)| ids(&mut doctor, status, second * 1000, &[]));
        let line: String = reported.map(|ids| if ids == "hot-key" { 'x' } else { '.' }).collect();
        assert_eq!(line, "......xxxxx.");
    }

    #[test]
    fn the_problems_of_other_nodes_are_listed_unless_ignored() {
        let mut status = in_cluster();
        let problem = Problem { id: "disk-full".into(), severity: Severity::Critical, ..Problem::default() };
        status.cluster.as_mut().unwrap().nodes[1].problem = Some(problem);
        status.errors.failed_logins = 5;
        assert_eq!(ids(&mut Doctor::default(), &status, 0, &[]), "disk-full failed-logins");
        assert_eq!(ids(&mut Doctor::default(), &status, 0, &["disk-full", "failed-logins"]), "");
        Doctor::default().examine(&mut status, 0, &[]);
        let own = status.cluster.unwrap().nodes.remove(0).problem.unwrap();
        assert_eq!((own.id.as_str(), own.node.as_deref()), ("failed-logins", Some("a:1")));
    }
}
