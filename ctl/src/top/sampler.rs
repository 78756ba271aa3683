//! Takes the samples of `top` over one connection, which it opens again after a failure.
//!
//! Invariant: nothing that the server has denied is tried again, because each denial counts towards an alert.

use client::Value;
use serde_json::json;
use status::{HotKey, LargeKey, Permitted, Point, Problem};

use crate::failure::{Failure, Kind};
use crate::link::{Link, Report, number_field, text_field};
use crate::target::Target;
use crate::verdict;

/// The length of the lists of keys.
const KEYS_MAX: usize = 10;

/// The state of a server at one moment.
pub struct Sample {
    pub problems: Vec<Problem>,
    /// `None` if the server has not answered.
    pub report: Option<Report>,
    pub hot_keys: Permitted<HotKey>,
    pub largest_keys: Permitted<LargeKey>,
}

pub struct Sampler {
    target: Target,
    link: Option<Link>,
    hot_keys: KeyList,
    largest_keys: KeyList,
}

/// A command that lists keys.
struct KeyList {
    command: [&'static str; 2],
    is_denied: bool,
}

impl Sample {
    /// The sample of a server that gives no status now. A failure that will not go away by itself is returned.
    pub fn of_failure(failure: Failure) -> Result<Sample, Failure> {
        if !matches!(failure.kind, Kind::Unreachable | Kind::Refused) {
            return Err(failure);
        }
        let (hot_keys, largest_keys) = (Permitted::Entries(Vec::new()), Permitted::Entries(Vec::new()));
        Ok(Sample { problems: vec![verdict::unreachable(&failure, None)], report: None, hot_keys, largest_keys })
    }

    pub fn point(&self) -> Point {
        self.report.as_ref().map(|report| report.status.now.clone()).unwrap_or_default()
    }

    /// The status with the lists of keys.
    pub fn document(&self) -> serde_json::Value {
        let Some(report) = &self.report else { return json!({}) };
        let mut document = report.json.clone();
        document["hot_keys"] = json!(self.hot_keys);
        document["largest_keys"] = json!(self.largest_keys);
        document
    }
}

impl Sampler {
    pub fn new(target: &Target) -> Sampler {
        let list = |command| KeyList { command, is_denied: false };
        let (hot_keys, largest_keys) = (list(["HOTKEYS", "TOP"]), list(["PINION", "BIGKEYS"]));
        Sampler { target: target.clone(), link: None, hot_keys, largest_keys }
    }

    pub fn take(&mut self) -> Result<Sample, Failure> {
        // The server may have closed the old connection for being idle, or have restarted.
        let kept = self.link.take().map(|mut link| link.report().map(|report| (link, report)));
        let (mut link, report) = match kept {
            Some(Ok(answered)) => answered,
            None | Some(Err(_)) => {
                let mut link = Link::open(&self.target)?;
                link.report().map(|report| (link, report))?
            }
        };
        // These commands need every core, so they get no reply while one is stalled.
        let mut usable = report.status.server.stalled.is_none().then_some(&mut link);
        let hot_keys = self.hot_keys.read(&mut usable, |entry| HotKey {
            key: text_field(entry, "key"),
            database: number_field(entry, "database").unwrap_or(0),
            requests: number_field(entry, "requests-per-second").unwrap_or(0),
        });
        let largest_keys = self.largest_keys.read(&mut usable, |entry| LargeKey {
            key: text_field(entry, "key"),
            database: number_field(entry, "db").unwrap_or(0),
            kind: text_field(entry, "type"),
            bytes: number_field(entry, "bytes").unwrap_or(0),
        });
        self.link = usable.is_some().then_some(link);
        Ok(Sample { problems: report.status.problems.clone(), report: Some(report), hot_keys, largest_keys })
    }
}

impl KeyList {
    /// Runs the command if there is a link, and gives the link up if it fails. An error leaves the list empty.
    fn read<T>(&mut self, link: &mut Option<&mut Link>, entry: impl Fn(&Value) -> T) -> Permitted<T> {
        let mut entries = Vec::new();
        match link.as_mut().filter(|_| !self.is_denied).map(|link| link.call(&self.command)) {
            Some(Ok(reply)) => entries.extend(reply.items().iter().take(KEYS_MAX).map(entry)),
            Some(Err(failure)) if failure.kind == Kind::Login => self.is_denied = true,
            Some(Err(failure)) if failure.kind != Kind::Refused => *link = None,
            Some(Err(_)) | None => {}
        }
        match self.is_denied {
            true => Permitted::Denied(format!("the user needs +{} and %R~*", self.command.join("|").to_lowercase())),
            false => Permitted::Entries(entries),
        }
    }
}
