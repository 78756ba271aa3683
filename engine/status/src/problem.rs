//! A problem that a rule has found, with its remedy.

use serde::{Deserialize, Serialize};

/// How urgent a problem is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Worth knowing. The server still counts as healthy.
    Notice,
    /// Requests are slower or at risk.
    #[default]
    Warning,
    /// Requests fail, or writes are not saved.
    Critical,
}

impl Severity {
    /// The name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Notice => "notice",
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        }
    }
}

/// Something that needs an operator's attention.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Problem {
    /// Its kind, such as `disk-full`, which is also the heading of its runbook.
    pub id: String,
    /// How urgent it is.
    pub severity: Severity,
    /// The `host:port` of the cluster node that has it. `None` for the whole cluster, or a standalone server.
    pub node: Option<String>,
    /// The cause in one line, without a full stop.
    pub summary: String,
    /// What to do, in one or two sentences. Commands and settings are in backticks.
    pub remedy: String,
}
