//! The tuning plan for one host, as written by `pinion-tune`.
//!
//! ```text
//! [[node]]          the expected NUMA topology; a different host is rejected
//! [[core]]          -> cores
//! [memory]          -> numa, huge-pages
//! [[ssd]]           -> l2-path, l2-read-depth
//! [settings]        any other settings, by name
//! [[irq]], [host]   for pinion-tune apply
//! ```
//!
//! Invariants
//! - The plan overrides the defaults; the config file and flags override the plan, with a warning.
//! - Anything unknown or invalid is rejected with its line number.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde::Deserialize;
use serde::de::IgnoredAny;
use toml::Spanned;

use super::cores::{Cores, cpus_of};
use super::file::{self, Entry, line_of};
use super::table::Setting;
use super::{InvalidValue, Settings, SettingsError};

const VERSION: u32 = 1;

/// A parsed plan.
pub(super) struct Plan {
    /// The settings that the plan implies.
    pub entries: Vec<Entry>,
    /// The CPUs of each NUMA node of the host that the plan was made for.
    pub nodes: Vec<(usize, Vec<usize>)>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    version: Spanned<u32>,
    #[serde(default)]
    node: Vec<Spanned<Node>>,
    core: Spanned<Vec<Spanned<Core>>>,
    #[serde(default)]
    memory: Option<Spanned<Memory>>,
    #[serde(default)]
    ssd: Vec<Spanned<Ssd>>,
    #[serde(default, rename = "settings")]
    _settings: Option<IgnoredAny>,
    #[serde(default, rename = "irq")]
    _irq: Option<IgnoredAny>,
    #[serde(default, rename = "host")]
    _host: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Node {
    number: usize,
    cpus: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Core {
    cpu: usize,
    #[serde(default)]
    node: Option<usize>,
    #[serde(default, rename = "queue")]
    _queue: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Memory {
    #[serde(default)]
    bind: Option<bool>,
    #[serde(default)]
    huge_pages: Option<HugePages>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum HugePages {
    Transparent,
    None,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Ssd {
    #[serde(default)]
    node: Option<usize>,
    path: PathBuf,
    #[serde(default)]
    read_depth: Option<u16>,
}

/// Parses a plan. `name` is the file name for error messages.
pub(super) fn read(name: &str, content: &str) -> Result<Plan, SettingsError> {
    let source = Source { name, content };
    let document: Document = toml::from_str(content).map_err(|error| {
        let offset = error.span().map_or(content.len(), |span| span.start);
        source.refuse(offset, error.message(), "regenerate it with pinion-tune plan")
    })?;
    let version = &document.version;
    if *version.get_ref() != VERSION {
        let reason = format!("this is a plan of version {}, not {VERSION}", version.get_ref());
        return Err(source.refuse(version.span().start, reason, "regenerate it with this version of pinion-tune"));
    }
    let nodes = nodes(&source, &document.node)?;
    let cpus = cpus(&source, &document.core, &nodes)?;
    let mut entries = file::entries_of(name, content, Some("settings"))?;
    for (setting, offset, text) in implied(&document, &cpus, &nodes) {
        let setting = Setting::find(setting).expect("plans imply only known settings");
        // An explicit entry in [settings] wins.
        if entries.iter().all(|entry| entry.setting.name != setting.name) {
            entries.push(Entry { setting, location: format!("{}: {}", source.location(offset), setting.name), text });
        }
    }
    Ok(Plan { entries, nodes })
}

impl Plan {
    /// A warning for each setting of the plan that one of `given` changes. It shows no values, which may be secret.
    pub(super) fn override_warnings(&self, given: &[Entry]) -> Vec<String> {
        let last = |name: &str| given.iter().rfind(|entry| entry.setting.name == name);
        let parsed = |entry: &Entry| {
            let mut settings = Settings::default();
            (entry.setting.put)(&mut settings, &entry.text).ok().map(|()| settings)
        };
        let overriding = |planned: &Entry| {
            let same = last(planned.setting.name).filter(|entry| parsed(entry) != parsed(planned));
            // `threads` leaves some of the planned cores unused.
            let core_count = |entry: &Entry| parsed(entry).map(|settings| settings.core_count());
            let threads = last("threads").filter(|entry| {
                planned.setting.name == "cores" && entry.text != "0" && core_count(entry) != core_count(planned)
            });
            let (given, planned) = (&same.or(threads)?.location, &planned.location);
            Some(format!("{given} overrides the plan ({planned}); remove it to follow the plan"))
        };
        self.entries.iter().filter_map(overriding).collect()
    }
}

/// Groups the listed CPUs by the plan's NUMA `nodes`, in the order that `in_order` gives the SSDs. In ascending order,
/// the cores of a host whose CPU numbers alternate between nodes would have half of their shards on a remote SSD.
pub(super) fn group_cores(mut settings: Settings, nodes: &[(usize, Vec<usize>)]) -> Settings {
    // With `threads`, the order decides which CPUs are used.
    let (Cores::List(cpus), 0) = (&mut settings.cores, settings.threads) else { return settings };
    let ascending = cpus.clone();
    let node_of = |cpu: &usize| nodes.iter().position(|(_, near)| near.contains(cpu));
    cpus.sort_by_cached_key(|cpu| ascending.iter().position(|other| node_of(other) == node_of(cpu)));
    settings
}

/// The plan file, for error messages.
struct Source<'a> {
    name: &'a str,
    content: &'a str,
}

impl Source<'_> {
    fn location(&self, offset: usize) -> String {
        format!("{}:{}", self.name, line_of(self.content, offset))
    }

    fn refuse(&self, offset: usize, reason: impl Into<String>, hint: &str) -> SettingsError {
        SettingsError::new(self.location(offset), InvalidValue::new(reason.into(), hint))
    }
}

fn nodes(source: &Source<'_>, nodes: &[Spanned<Node>]) -> Result<Vec<(usize, Vec<usize>)>, SettingsError> {
    let read = |node: &Spanned<Node>| {
        let Node { number, cpus } = node.get_ref();
        let refuse = || {
            let reason = format!("{cpus:?} is not a list of CPUs");
            source.refuse(node.span().start, reason, "use numbers and ranges such as 0-3,8")
        };
        Ok((*number, cpus_of(cpus).ok_or_else(refuse)?))
    };
    nodes.iter().map(read).collect()
}

/// The CPUs to run on.
fn cpus(
    source: &Source<'_>,
    cores: &Spanned<Vec<Spanned<Core>>>,
    nodes: &[(usize, Vec<usize>)],
) -> Result<BTreeSet<usize>, SettingsError> {
    if cores.get_ref().is_empty() {
        return Err(source.refuse(cores.span().start, "there is no core to run on", "add a [[core]]"));
    }
    let mut cpus = BTreeSet::new();
    for core in cores.get_ref() {
        let Core { cpu, node, .. } = core.get_ref();
        let home = nodes.iter().find(|(_, cpus)| cpus.contains(cpu)).map(|(node, _)| *node);
        let reason = match (node, home) {
            _ if !cpus.insert(*cpu) => format!("CPU {cpu} is listed twice"),
            (_, None) if !nodes.is_empty() => format!("CPU {cpu} is not in any [[node]]"),
            (Some(node), Some(home)) if *node != home => format!("CPU {cpu} belongs to node {home}, not {node}"),
            _ => continue,
        };
        return Err(source.refuse(core.span().start, reason, "list each CPU once, with its own node"));
    }
    Ok(cpus)
}

/// The settings that the sections imply, as name, offset in the file, and value.
fn implied(
    document: &Document,
    cpus: &BTreeSet<usize>,
    nodes: &[(usize, Vec<usize>)],
) -> Vec<(&'static str, usize, String)> {
    let list: Vec<String> = cpus.iter().map(usize::to_string).collect();
    let mut implied = vec![("cores", document.core.span().start, list.join(","))];
    if let Some(memory) = &document.memory {
        let (at, Memory { bind, huge_pages }) = (memory.span().start, memory.get_ref());
        implied.extend(bind.map(|bind| ("numa", at, if bind { "bind" } else { "prefer" }.to_owned())));
        let is_requested = huge_pages.map(|pages| matches!(pages, HugePages::Transparent));
        implied.extend(
            is_requested.map(|is_requested| ("huge-pages", at, if is_requested { "yes" } else { "no" }.to_owned())),
        );
    }
    let ssds = in_order(&document.ssd, cpus, nodes);
    if let Some(first) = ssds.first() {
        let at = first.span().start;
        let paths: Vec<String> = ssds.iter().map(|ssd| ssd.get_ref().path.display().to_string()).collect();
        implied.push(("l2-path", at, paths.join(",")));
        // One depth applies to all SSDs, so use the smallest.
        let depth = ssds.iter().filter_map(|ssd| ssd.get_ref().read_depth).min();
        implied.extend(depth.map(|depth| ("l2-read-depth", at, depth.to_string())));
    }
    implied
}

/// Sorts the SSDs by the first core on their NUMA node. Shards are assigned to cores and to SSDs in order, so this
/// keeps a shard's SSD near its core. SSDs on nodes without a core come last.
fn in_order<'a>(
    ssds: &'a [Spanned<Ssd>],
    cpus: &BTreeSet<usize>,
    nodes: &[(usize, Vec<usize>)],
) -> Vec<&'a Spanned<Ssd>> {
    let first_core = |ssd: &&Spanned<Ssd>| {
        let node = nodes.iter().find(|(node, _)| Some(*node) == ssd.get_ref().node);
        node.and_then(|(_, near)| cpus.iter().position(|cpu| near.contains(cpu))).unwrap_or(usize::MAX)
    };
    let mut ssds: Vec<_> = ssds.iter().collect();
    ssds.sort_by_key(first_core);
    ssds
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAN: &str = r#"version = 1
[[node]]
number = 0
cpus = "0-1"
[[node]]
number = 1
cpus = "2-5"
[[core]]
cpu = 3
node = 1
queue = "eth0 rx 0"
[[core]]
cpu = 2
[[core]]
cpu = 0
[memory]
bind = true
huge-pages = "none"
[[ssd]]
node = 1
path = "/second"
read-depth = 32
[[ssd]]
node = 0
path = "/first"
[settings]
spin-us = 5
l2-read-depth = 16
[[irq]]
number = 40
cpus = "1"
[host]
governor = "performance"
"#;

    #[test]
    fn a_plan_becomes_settings() {
        let plan = read("p", PLAN).expect("a plan");
        let entries: Vec<_> = plan.entries.iter().map(|entry| (entry.setting.name, entry.text.as_str())).collect();
        let expected = [
            ("spin-us", "5"),
            ("l2-read-depth", "16"),
            ("cores", "0,2,3"),
            ("numa", "bind"),
            ("huge-pages", "no"),
            ("l2-path", "/first,/second"),
        ];
        assert_eq!(entries, expected);
        assert_eq!(plan.entries[2].location, "p:8: cores");
        assert_eq!(plan.nodes, [(0, vec![0, 1]), (1, vec![2, 3, 4, 5])]);
    }

    #[test]
    fn invalid_plan_is_rejected_with_its_line() {
        let check = |old: &str, new: &str, expected: &str| {
            let changed = PLAN.replacen(old, new, 1);
            assert_ne!(changed, PLAN, "{old}");
            let error = read("p", &changed).err().map(|error| error.to_string()).unwrap_or_default();
            assert!(error.starts_with(expected) && !error.contains('\n'), "{error}");
        };
        check("version = 1", "version = 2", "p:1: this is a plan of version 2, not 1; regenerate it with this");
        check("version = 1", "", "p:1: missing field `version`; regenerate it with pinion-tune plan");
        check("cpu = 2", "cpu = 3", "p:12: CPU 3 is listed twice; ");
        check("cpu = 2", "cpu = 6", "p:12: CPU 6 is not in any [[node]]; ");
        check("node = 1\nq", "node = 0\nq", "p:8: CPU 3 belongs to node 1, not 0; ");
        check("2-5", "5-2", "p:5: \"5-2\" is not a list of CPUs; ");
        check("bind", "bound", "p:17: unknown field `bound`");
        check("\"none\"", "\"1g\"", "p:18: unknown variant `1g`");
        check("spin-us", "spin-ms", "p:27: spin-ms: ");
        check("[[core]]", "[core", "p:8: ");
    }
}
