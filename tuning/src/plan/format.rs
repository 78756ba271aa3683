//! The TOML format of a plan, which `pinion --plan` and `pinion-tune apply` read.
//!
//! Invariants
//! - A written plan reads back unchanged; comments are only for people.
//! - Lists come before sections, and short entries share a line, so that the plan for a 128-core host is still
//!   readable.
//!
//! Absent on purpose: producing the reasons, which the caller passes as `Reasons`.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::path::PathBuf;

use serde::de::Error;
use serde::{Deserialize, Deserializer};
use toml::Value;

use crate::words::wrapped;
use crate::{cpus, facts};

/// The version of the format.
pub const VERSION: u32 = 1;
/// Columns of a comment.
const COLUMNS: usize = 110;
/// The width up to which several entries share a line.
const SHORT_ENTRY: usize = 20;
const ENTRIES_PER_LINE: usize = 4;

/// How to run on one host.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// See `VERSION`.
    pub version: u32,
    /// The host's NUMA nodes.
    #[serde(default, rename = "node")]
    pub nodes: Vec<Node>,
    /// Event loops, in the order in which they were chosen.
    #[serde(rename = "core")]
    pub cores: Vec<Core>,
    /// Where interrupts go.
    #[serde(default, rename = "irq")]
    pub irqs: Vec<Irq>,
    /// Directories for the SSD tier.
    #[serde(default, rename = "ssd")]
    pub ssds: Vec<Ssd>,
    /// Memory placement.
    #[serde(default)]
    pub memory: Memory,
    /// Other settings of the server, by their names.
    #[serde(default)]
    pub settings: BTreeMap<String, Value>,
    /// Required host settings.
    #[serde(default)]
    pub host: Host,
}

/// A NUMA node.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    /// Its number.
    pub number: usize,
    /// Its CPUs, as the kernel lists them.
    #[serde(deserialize_with = "any_cpus")]
    pub cpus: String,
}

/// An event loop.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Core {
    /// The CPU that it runs on.
    pub cpu: usize,
    /// Its NUMA node.
    pub node: Option<usize>,
    /// The queues of network cards whose interrupts are served on the same core.
    pub queue: Option<String>,
}

/// An interrupt.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Irq {
    /// Its number, which may change across reboots.
    pub number: u32,
    /// What its driver calls it.
    pub name: Option<String>,
    /// The CPUs that serve it, as the kernel lists them.
    #[serde(deserialize_with = "some_cpus")]
    pub cpus: String,
}

impl Irq {
    /// The interrupt of `nics` that it stands for, as one of the `planned` ones. Interrupts that share a name are told
    /// apart by number, or by their order if the numbers have changed.
    pub fn find<'a>(&self, planned: &[Irq], nics: &'a [facts::Nic]) -> Option<&'a facts::Irq> {
        let matching = nics.iter().flat_map(|nic| &nic.irqs).filter(|irq| self.matches(irq));
        let found: BTreeMap<u32, &facts::Irq> = matching.map(|irq| (irq.number, irq)).collect();
        let namesakes = planned.iter().filter(|other| other.name == self.name).map(|other| other.number);
        if self.name.is_none() || namesakes.clone().all(|number| found.contains_key(&number)) {
            return found.get(&self.number).copied();
        }
        found.into_values().nth(namesakes.filter(|&number| number < self.number).count())
    }

    /// True if it stands for this interrupt of a host: by name, or by number if it has no name.
    fn matches(&self, irq: &facts::Irq) -> bool {
        if self.name.is_some() { irq.name == self.name } else { irq.number == self.number }
    }
}

/// A directory for the SSD tier.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Ssd {
    /// The node that its disk is on.
    pub node: Option<usize>,
    /// The directory.
    pub path: PathBuf,
    /// Reads that each core has in flight there.
    pub read_depth: Option<u16>,
}

/// Memory placement.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Memory {
    /// Whether each event loop may allocate only from its own NUMA node.
    pub bind: Option<bool>,
    /// `transparent` or `none`.
    #[serde(default, deserialize_with = "huge_pages")]
    pub huge_pages: Option<String>,
}

/// Required host settings.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Host {
    /// The frequency governor of the plan's CPUs.
    pub governor: Option<String>,
    /// The slowest exit from an idle state that the CPUs of the event loops may use, in microseconds.
    pub idle_exit_us: Option<u64>,
    /// `always`, `madvise` or `never`.
    #[serde(default, deserialize_with = "transparent_huge_pages")]
    pub transparent_huge_pages: Option<String>,
    /// Files and sockets that the server may have open, at least.
    pub open_files: Option<u64>,
    /// Kernel settings by their names.
    #[serde(default)]
    pub sysctl: BTreeMap<String, i64>,
}

/// The comments to write in a plan, keyed by where they go: `core` is above that list, `core.40` above its entry for
/// CPU 40, and `settings.spin-us` above that line.
pub type Reasons = BTreeMap<String, String>;

/// Deserialises a CPU list and normalises it to its shortest form, so that equal sets compare equal as text.
fn any_cpus<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let text = String::deserialize(from)?;
    let cpus = cpus::parse(&text);
    cpus.map(|cpus| cpus::shown(&cpus))
        .ok_or_else(|| D::Error::custom(format!("{text:?} is not a CPU list such as 0-3,8")))
}

/// Like `any_cpus`, but rejects an empty list: an interrupt without a CPU would never be served.
fn some_cpus<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let list = any_cpus(from)?;
    if list.is_empty() { Err(D::Error::custom("an interrupt needs a CPU")) } else { Ok(list) }
}

fn huge_pages<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    one_of(from, &["transparent", "none"])
}

fn transparent_huge_pages<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    one_of(from, &["always", "madvise", "never"])
}

fn one_of<'de, D: Deserializer<'de>>(from: D, words: &'static [&'static str]) -> Result<Option<String>, D::Error> {
    let word = String::deserialize(from)?;
    if words.contains(&word.as_str()) { Ok(Some(word)) } else { Err(D::Error::unknown_variant(&word, words)) }
}

impl Plan {
    /// Reads a plan.
    ///
    /// # Errors
    /// What is wrong, and in which line.
    pub fn read(text: &str) -> Result<Plan, String> {
        let plan: Plan = toml::from_str(text).map_err(|error| {
            let offset = error.span().map_or(text.len(), |span| span.start);
            let line = 1 + text.bytes().take(offset).filter(|&byte| byte == b'\n').count();
            format!("line {line}: {}", error.message().replace('\n', " "))
        })?;
        match plan.version {
            VERSION => Ok(plan),
            version => Err(format!("this is a plan of version {version}, not {VERSION}")),
        }
    }

    /// Formats the plan as TOML, with `head` as a comment at the top and each of `reasons` as a comment above its line.
    pub fn write(&self, head: &[String], reasons: &Reasons) -> String {
        let mut page = Page { text: String::new(), reasons };
        head.iter().for_each(|line| page.comment("", line));
        page.line(format_args!("version = {VERSION}"));
        page.list("node", &self.nodes, |node| {
            (node.number.to_string(), format!("number = {}, cpus = {}", node.number, quoted(&node.cpus)))
        });
        page.list("core", &self.cores, |core| {
            let node = core.node.map(|node| format!(", node = {node}")).unwrap_or_default();
            let queue = core.queue.as_ref().map(|queue| format!(", queue = {}", quoted(queue))).unwrap_or_default();
            (core.cpu.to_string(), format!("cpu = {}{node}{queue}", core.cpu))
        });
        page.list("ssd", &self.ssds, |ssd| {
            let path = ssd.path.to_string_lossy();
            let node = ssd.node.map(|node| format!("node = {node}, ")).unwrap_or_default();
            let depth = ssd.read_depth.map(|depth| format!(", read-depth = {depth}")).unwrap_or_default();
            (path.to_string(), format!("{node}path = {}{depth}", quoted(&path)))
        });
        page.list("irq", &self.irqs, |irq| {
            let name = irq.name.as_ref().map(|name| format!(", name = {}", quoted(name))).unwrap_or_default();
            (irq.number.to_string(), format!("number = {}, cpus = {}{name}", irq.number, quoted(&irq.cpus)))
        });
        page.section(
            "memory",
            [("bind", self.memory.bind.map(Value::from)), ("huge-pages", text(&self.memory.huge_pages))],
        );
        page.section("settings", self.settings.iter().map(|(name, value)| (name.as_str(), Some(value.clone()))));
        let open_files = self.host.open_files.and_then(|files| i64::try_from(files).ok());
        page.section(
            "host",
            [
                ("governor", text(&self.host.governor)),
                ("idle-exit-us", self.host.idle_exit_us.and_then(|us| i64::try_from(us).ok()).map(Value::from)),
                ("transparent-huge-pages", text(&self.host.transparent_huge_pages)),
                ("open-files", open_files.map(Value::from)),
            ],
        );
        page.section("host.sysctl", self.host.sysctl.iter().map(|(name, &value)| (name.as_str(), Some(value.into()))));
        page.text
    }
}

/// The text of a plan being written.
struct Page<'a> {
    text: String,
    reasons: &'a Reasons,
}

impl Page<'_> {
    fn line(&mut self, line: fmt::Arguments<'_>) {
        writeln!(self.text, "{line}").expect("a string takes all");
    }

    fn comment(&mut self, indent: &str, text: &str) {
        // Remove control characters, which TOML forbids in comments. The text may include names from devices and file
        // systems.
        for line in wrapped(&text.replace(|c: char| c.is_control() && !c.is_whitespace(), "?"), COLUMNS) {
            self.line(format_args!("{}", format!("{indent}# {line}").trim_end()));
        }
    }

    fn reason(&mut self, indent: &str, place: &str) {
        if let Some(reason) = self.reasons.get(place) {
            self.comment(indent, reason);
        }
    }

    /// Writes an array of inline tables. For each element, `entry` returns its key in `Reasons` (the part after
    /// `name.`) and its formatted fields.
    fn list<T>(&mut self, name: &str, entries: &[T], entry: impl Fn(&T) -> (String, String)) {
        if entries.is_empty() {
            return;
        }
        self.text.push('\n');
        self.reason("", name);
        self.line(format_args!("{name} = ["));
        let mut sharing = 0;
        for (place, fields) in entries.iter().map(entry) {
            let place = format!("{name}.{place}");
            let is_short = fields.len() <= SHORT_ENTRY && !self.reasons.contains_key(&place);
            if is_short && (1..ENTRIES_PER_LINE).contains(&sharing) {
                self.text.pop();
                self.line(format_args!(" {{ {fields} }},"));
                sharing += 1;
                continue;
            }
            self.reason("    ", &place);
            self.line(format_args!("    {{ {fields} }},"));
            sharing = usize::from(fields.len() <= SHORT_ENTRY);
        }
        self.line(format_args!("]"));
    }

    fn section<'a>(&mut self, name: &str, lines: impl IntoIterator<Item = (&'a str, Option<Value>)>) {
        let mut lines = lines.into_iter().filter_map(|(key, value)| Some((key, value?))).peekable();
        if lines.peek().is_none() {
            return;
        }
        self.line(format_args!("\n[{name}]"));
        for (key, value) in lines {
            self.reason("", &format!("{name}.{key}"));
            let key = if key.contains('.') { quoted(key) } else { key.to_owned() };
            self.line(format_args!("{key} = {value}"));
        }
    }
}

fn text(text: &Option<String>) -> Option<Value> {
    text.clone().map(Value::from)
}

fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_back() {
        let mut plan = Plan {
            version: VERSION,
            nodes: vec![Node { number: 0, cpus: "0-3,8".into() }],
            cores: vec![Core { cpu: 2, node: Some(0), queue: Some("eth0 rx 3".into()) }, Core::default()],
            irqs: vec![Irq { number: 410, name: Some("eth0-rx-3".into()), cpus: "0-1".into() }],
            ssds: vec![Ssd { node: None, path: "/a \"b\"\\c".into(), read_depth: Some(7) }],
            memory: Memory { bind: Some(true), huge_pages: Some("none".into()) },
            settings: [("spin-us".to_owned(), 50.into()), ("maxmemory".to_owned(), "4gb".into())].into(),
            host: Host {
                governor: Some("performance".into()),
                transparent_huge_pages: Some("madvise".into()),
                idle_exit_us: Some(20),
                open_files: Some(1 << 20),
                sysctl: [("net.core.somaxconn".to_owned(), 4096)].into(),
            },
        };
        let reasons = ["core", "core.2", "irq.410", "settings.spin-us", "host.sysctl.net.core.somaxconn"]
            .map(|place| (place.to_owned(), format!("why {place} = [ \"\n{}", "is so ".repeat(40))));
        let text = plan.write(&["head".to_owned()], &reasons.into());
        assert_eq!(Plan::read(&text).expect(&text), plan, "{text}");
        assert_eq!(text.matches("# why").count(), 5, "{text}");
        assert!(text.lines().all(|line| line.chars().count() <= 120 && line.trim_end() == line), "{text}");

        plan = Plan { version: VERSION, cores: vec![Core::default()], ..Plan::default() };
        assert_eq!(Plan::read(&plan.write(&[], &Reasons::new())), Ok(plan));
    }

    #[test]
    fn an_invalid_plan_is_refused_with_its_line() {
        for (text, error) in [
            ("version = 1\n", "line 1: missing field `core`"),
            ("version = 2\ncore = []", "this is a plan of version 2, not 1"),
            ("version = 1\ncore = []\n[host]\nx = 1", "line 4: unknown field `x`"),
            ("version = 1\ncore = [{ cpu = -1 }]", "line 2: invalid value"),
            ("version = 1\ncore = []\n[[irq]]\nnumber = 4\ncpus = \"5-2\"", "line 5: \"5-2\" is not a CPU list"),
            ("version = 1\ncore = []\n[[irq]]\nnumber = 4\ncpus = \"\"", "line 5: an interrupt needs a CPU"),
            ("version = 1\ncore = []\n[memory]\nhuge-pages = \"1g\"", "line 4: unknown variant `1g`"),
            ("version = 1\ncore = []\n[host]\ntransparent-huge-pages = \"on\"", "line 4: unknown variant `on`"),
        ] {
            let found = Plan::read(text).unwrap_err();
            assert!(found.contains(error) && !found.contains('\n'), "{text}: {found}");
        }
    }
}
