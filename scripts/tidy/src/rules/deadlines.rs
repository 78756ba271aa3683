//! Keeps fixed deadlines out of the code in which nodes wait for each other. They must grow with the node timeout.

use crate::{Finding, RustFile, Tree};

/// Where nodes, or `pinion-ctl`, wait for other nodes.
const CHECKED: &[&str] = &[
    "engine/cluster/src/",
    "engine/consensus/src/",
    "engine/server/src/cluster/",
    "engine/reactor/src/reactor/cluster/",
    "engine/durability/src/migration/",
    "ctl/src/operations/",
];

/// An import's source is not a cluster of Pinion, backups go to a bucket, and visitors have not logged in as nodes.
const EXEMPT: &[&str] =
    &["ctl/src/operations/import/", "ctl/src/operations/backups.rs", "engine/consensus/src/visitors.rs"];

/// A constant with one of these words in its name paces work, and nothing fails when its time is over.
const PACES: &[&str] = &["EVERY", "DELAY", "PAUSE", "PERIOD", "POLL"];

/// Finds literal durations that are not paces.
pub fn bare_durations(tree: &Tree) -> Vec<Finding> {
    let is_in = |file: &RustFile, places: &[&str]| places.iter().any(|place| file.path.starts_with(place));
    let mut findings = Vec::new();
    for file in tree.rust.iter().filter(|file| is_in(file, CHECKED) && !is_in(file, EXEMPT)) {
        for (line, text) in (1..).zip(file.text.lines()).filter(|(line, _)| !file.is_test_at(*line)) {
            let name = text.split_once("const ").and_then(|(_, rest)| rest.split_once(':')).map_or("", |it| it.0);
            let is_number = name.split('_').any(|word| ["US", "MS"].contains(&word)) && !text.contains("Range");
            let is_literal = text.split("Duration::from_").skip(1).any(|call| {
                call.split_once('(').is_some_and(|(_, value)| value.starts_with(|it: char| it.is_ascii_digit()))
            });
            if (is_number || is_literal) && !name.split('_').any(|word| PACES.contains(&word)) {
                let what = "use a `cluster::Deadline`; a constant that only paces work has EVERY, DELAY, PAUSE, PERIOD \
                            or POLL in its name";
                findings.push(Finding::new(&file.path, line, what));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::apply_rule;

    #[test]
    fn a_fixed_deadline_between_nodes_is_found() {
        for (path, text, expected) in [
            ("engine/consensus/src/a.rs", "const REPLY_TIMEOUT: Duration = Duration::from_secs(1);", 1),
            ("engine/consensus/src/a.rs", "const REPLY_TIMEOUT_US: u64 = 1;", 1),
            ("engine/consensus/src/a.rs", "fn a() { wait(Duration::from_millis(5)); }", 1),
            ("engine/consensus/src/a.rs", "fn a() { wait(Duration::from_millis(lease_ms)); }", 0),
            ("engine/consensus/src/a.rs", "const RETRY_DELAY: Duration = Duration::from_secs(1);", 0),
            ("engine/cache/src/a.rs", "const REPLY_TIMEOUT: Duration = Duration::from_secs(1);", 0),
        ] {
            assert_eq!(apply_rule(bare_durations, path, text).len(), expected, "{text}");
        }
    }
}
