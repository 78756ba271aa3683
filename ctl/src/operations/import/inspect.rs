//! `inspect`: compares a running Redis or Valkey with a Pinion, and lists what a migration would not carry over.
//!
//! Invariants
//! - Neither server is changed, and the source's clients wait for no more than one pipeline of constant-time commands.
//! - A check that a server does not permit is listed as not made. It never counts as passed.

use std::collections::{BTreeMap, BTreeSet};

use client::{Value, request};
use item::KEY_BYTES_MAX;
use keyspace::DATABASE_COUNT;
use serde::Serialize;
use serde_json::json;
use status::text::{bytes, count, plural, printable};

use super::peer::{Key, Peer, quoted};
use super::{progress, source};
use crate::arguments::SourceOptions;
use crate::failure::{Exit, Failure, Kind};
use crate::link::{info_field, info_number, text_field};
use crate::output::Output;
use crate::style::Style;
use crate::target::Target;

const TYPES: [&str; 7] = ["none", "string", "list", "set", "zset", "hash", "stream"];
/// The newest Redis whose snapshots are known to load.
const REDIS_NEWEST: [u64; 2] = [8, 8];
/// The settings that clients or their data depend on. A name that ends in a dash is a prefix.
const COMPARED_SETTINGS: &str = "maxmemory-policy appendonly appendfsync save notify-keyspace-events timeout \
    maxclients min-replicas- replica-read-only replica-serve-stale-data proto-max-bulk-len busy-reply-threshold \
    stream-node-max- stream-idmp- tracking-table-max-keys acl-pubsub-default cluster-enabled \
    cluster-require-full-coverage cluster-allow-reads-when-down";
/// Those that Pinion lacks are listed only if they differ from these defaults.
const FIXED_SETTINGS: [(&str, &str); 2] = [("stream-idmp-duration", "100"), ("stream-idmp-maxsize", "100")];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Effect {
    /// Data or requests would be refused.
    Blocks,
    /// The migration works, but something has to be set or checked by hand.
    Differs,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Finding {
    effect: Effect,
    /// `values`, `databases`, `memory`, `commands`, `modules`, `settings`, `users` or `version`.
    topic: &'static str,
    text: String,
}

struct Inspection {
    pinion: Peer,
    /// Its INFO.
    limits: String,
    findings: BTreeSet<Finding>,
    /// By what is wrong with them: the number of keys, and one of them.
    unfit_keys: BTreeMap<String, (u64, String)>,
    /// The calls of each command, on all primaries.
    calls: BTreeMap<String, u64>,
    key_count: u64,
    data_bytes: u64,
}

type Check = fn(&mut Inspection, &mut Peer) -> Result<(), Failure>;

/// Inspects the source, and prints the findings.
pub fn run(target: &Target, options: &SourceOptions, output: &mut Output) -> Result<Exit, Failure> {
    let (entry, info) = source::open(options, target.timeout)?;
    let mut inspection = Inspection::new(target)?;
    let mut primaries = match info_number(&info, "cluster_enabled") {
        0 => vec![entry],
        _ => source::cluster_of(entry)?.0.into_iter().map(|primary| primary.peer).collect(),
    };
    let checks: [(&str, Check); 4] = [
        ("commands", Inspection::count_calls),
        ("modules", Inspection::check_modules),
        ("settings", Inspection::check_settings),
        ("users", Inspection::check_users),
    ];
    for peer in &mut primaries {
        for (topic, check) in checks {
            let result = check(&mut inspection, peer);
            inspection.note_refusal(topic, result)?;
        }
        let result = inspection.check_data(peer, output);
        inspection.note_refusal("values", result)?;
    }
    let result = inspection.check_commands();
    inspection.note_refusal("commands", result)?;
    inspection.check_totals(target)?;
    Ok(inspection.print(primaries.len() as u64, output))
}

impl Inspection {
    fn new(target: &Target) -> Result<Inspection, Failure> {
        let mut pinion = Peer::new(target.clone());
        let limits = pinion.text(&["INFO"]).map_err(|Failure { kind, message }| {
            kind.because(format!("{message}. Name the Pinion to compare with by -h and -p; an empty one will do"))
        })?;
        if info_field(&limits, "pinion_version").is_none() {
            return Err(Kind::Unsupported.because(format!("{} is not Pinion; name it with -h and -p", target.address)));
        }
        let (findings, unfit_keys, calls) = Default::default();
        Ok(Inspection { pinion, limits, findings, unfit_keys, calls, key_count: 0, data_bytes: 0 })
    }

    fn add(&mut self, effect: Effect, topic: &'static str, text: String) {
        self.findings.insert(Finding { effect, topic, text });
    }

    /// Managed services and ACL rules often deny CONFIG, MODULE or ACL.
    fn note_refusal(&mut self, topic: &'static str, result: Result<(), Failure>) -> Result<(), Failure> {
        match result {
            Err(Failure { kind, message }) if kind != Kind::Unreachable => {
                self.add(Effect::Differs, topic, format!("Not checked: {message}"));
                Ok(())
            }
            other => other,
        }
    }

    fn count_calls(&mut self, source: &mut Peer) -> Result<(), Failure> {
        for line in source.text(&["INFO", "commandstats"])?.lines() {
            let Some((name, rest)) = line.strip_prefix("cmdstat_").and_then(|it| it.split_once(":calls=")) else {
                continue;
            };
            let calls = rest.split(',').next().and_then(|it| it.parse::<u64>().ok()).unwrap_or(0);
            *self.calls.entry(name.to_lowercase()).or_default() += calls;
        }
        Ok(())
    }

    fn check_commands(&mut self) -> Result<(), Failure> {
        let known = self.pinion.call(&["COMMAND", "LIST"])?;
        let is_known = |name: &str| known.items().iter().any(|it| it.as_str() == Some(name));
        for (name, calls) in
            std::mem::take(&mut self.calls).into_iter().filter(|(name, calls)| *calls > 0 && !is_known(name))
        {
            let (name, calls) = (printable(name.to_uppercase().replace('|', " ").as_bytes()), plural(calls, "call"));
            self.add(Effect::Blocks, "commands", format!("Pinion lacks {name}, which has had {calls}."));
        }
        Ok(())
    }

    /// Redis 8 comes with modules, so only their values and commands block a migration.
    fn check_modules(&mut self, source: &mut Peer) -> Result<(), Failure> {
        let names =
            source.call(&["MODULE", "LIST"])?.items().iter().map(|it| text_field(it, "name")).collect::<Vec<_>>();
        // Redis has the first two built in, and they keep nothing outside of keys.
        let is_known =
            |name: &str| ["vectorset", "lua"].contains(&name) || self.limits.contains(&format!("module:name={name},"));
        for name in Vec::from_iter(names.iter().filter(|name| !is_known(name))) {
            let text =
                format!("The module {name} is loaded. Pinion lacks it, and drops what it keeps outside of keys.");
            self.add(Effect::Differs, "modules", text);
        }
        Ok(())
    }

    fn check_settings(&mut self, source: &mut Peer) -> Result<(), Failure> {
        let (theirs, ours) = (settings_of(source)?, settings_of(&mut self.pinion)?);
        let is_compared =
            |name: &str| COMPARED_SETTINGS.split(' ').any(|it| name == it || it.ends_with('-') && name.starts_with(it));
        for (name, value) in theirs.iter().filter(|(name, _)| is_compared(name)) {
            let text = match ours.get(name) {
                Some(own) if own != value => format!("{name} is \"{value}\" there, and \"{own}\" in Pinion."),
                None if !FIXED_SETTINGS.contains(&(name, value)) => {
                    format!("{name} is \"{value}\" there. Pinion lacks it.")
                }
                Some(_) | None => continue,
            };
            self.add(Effect::Differs, "settings", text);
        }
        let is_set = |all: &BTreeMap<String, String>, name| all.get(name).is_some_and(|it| !["", "0"].contains(&&**it));
        for name in ["requirepass", "tls-port", "unixsocket"]
            .into_iter()
            .filter(|it| is_set(&theirs, *it) && !is_set(&ours, *it))
        {
            self.add(Effect::Differs, "settings", format!("{name} is set there, but not in Pinion."));
        }
        Ok(())
    }

    fn check_users(&mut self, source: &mut Peer) -> Result<(), Failure> {
        let (theirs, ours) = (source.call(&["ACL", "USERS"])?, self.pinion.call(&["ACL", "USERS"])?);
        for name in theirs.items().iter().filter(|name| !ours.items().contains(name)).filter_map(Value::as_bytes) {
            self.add(
                Effect::Differs,
                "users",
                format!("Pinion lacks the user {}. Users are not copied.", quoted(name)),
            );
        }
        Ok(())
    }

    fn check_data(&mut self, source: &mut Peer, output: &mut Output) -> Result<(), Failure> {
        let info = source.text(&["INFO"])?;
        self.data_bytes += info_number(&info, "used_memory_dataset");
        let version = info_field(&info, "redis_version").unwrap_or_default();
        if version.split('.').take(2).filter_map(|it| it.parse::<u64>().ok()).gt(REDIS_NEWEST) {
            let text = format!(
                "Redis {} is newer than those tested, and may use new encodings.",
                printable(version.as_bytes())
            );
            self.add(Effect::Differs, "version", text);
        }
        let database_count = if info_number(&self.limits, "cluster_enabled") == 1 { 1 } else { DATABASE_COUNT as u64 };
        let databases = Vec::from_iter(info.lines().filter_map(|line| {
            let (number, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
            Some((number.parse::<u64>().ok()?, rest.split(',').next()?.parse::<u64>().ok()?))
        }));
        let total = self.key_count + databases.iter().map(|(_, keys)| keys).sum::<u64>();
        for (database, keys) in databases {
            if database >= database_count {
                let (keys, last) = (plural(keys, "key"), database_count - 1);
                self.add(
                    Effect::Blocks,
                    "databases",
                    format!("db{database} has {keys}, and this Pinion ends at db{last}."),
                );
            }
            source.select(database);
            let mut cursor = Some("0".to_owned());
            while let Some(from) = cursor {
                let keys;
                (cursor, keys) = source.scan(&from)?;
                self.check_keys(source, database, &keys)?;
                output.progress(&progress(self.key_count, total, "inspected"));
            }
        }
        Ok(())
    }

    /// TYPE and MEMORY USAGE do not count as accesses, so the source evicts as it would have.
    fn check_keys(&mut self, source: &mut Peer, database: u64, keys: &[Key]) -> Result<(), Failure> {
        let keys = Vec::from_iter(keys.iter().map(Vec::as_slice));
        let kinds = source.for_keys(&keys, |at, out| out.extend(request([b"TYPE", keys[at]])))?;
        let sizes = source.for_keys(&keys, |at, out| out.extend(request([b"MEMORY", &b"USAGE"[..], keys[at]])))?;
        let maxmemory = Some(info_number(&self.limits, "maxmemory")).filter(|it| *it > 0).unwrap_or(u64::MAX);
        for ((key, kind), size) in keys.iter().zip(&kinds).zip(&sizes) {
            let (kind, size) = (kind.as_str().unwrap_or("none"), size.as_integer().unwrap_or(0).unsigned_abs());
            let problem = match kind {
                _ if !self.has_type(kind) => format!("the type {}, which Pinion lacks", printable(kind.as_bytes())),
                _ if key.len() > KEY_BYTES_MAX => format!("a name above the limit of {}", bytes(KEY_BYTES_MAX as u64)),
                _ if size > maxmemory / 8 && whole_bytes(source, key, kind, size)? > maxmemory / 8 => {
                    let kind = if kind == "string" { kind } else { "module value" };
                    format!("a {kind} above {}, an eighth of Pinion's maxmemory", bytes(maxmemory / 8))
                }
                _ if size > maxmemory => format!("a value above Pinion's maxmemory of {}", bytes(maxmemory)),
                _ => continue,
            };
            self.unfit_keys.entry(problem).or_insert_with(|| (0, format!("{} in db{database}", quoted(key)))).0 += 1;
        }
        self.key_count += keys.len() as u64;
        Ok(())
    }

    fn has_type(&self, name: &str) -> bool {
        let of_modules = self.limits.lines().find_map(|line| line.strip_prefix("pinion_module_types:"));
        TYPES.contains(&name) || of_modules.is_some_and(|list| list.split(',').any(|it| it == name))
    }

    fn check_totals(&mut self, target: &Target) -> Result<(), Failure> {
        for (problem, (keys, example)) in std::mem::take(&mut self.unfit_keys) {
            let text = match keys {
                1 => format!("The key {example} has {problem}."),
                _ => format!("{} keys, such as {example}, have {problem}.", count(keys)),
            };
            self.add(Effect::Blocks, "values", text);
        }
        let is_cluster = info_number(&self.limits, "cluster_enabled") == 1;
        let primaries = if is_cluster { crate::advise::primaries(target)? } else { vec![target.clone()] };
        let room =
            |target| Peer::new(target).text(&["INFO"]).map(|info| info_number(&info, "pinion_effective_limit_bytes"));
        let room = primaries.into_iter().map(room).sum::<Result<u64, _>>()?;
        if self.data_bytes > room {
            let (size, room) = (bytes(self.data_bytes), bytes(room));
            self.add(
                Effect::Differs,
                "memory",
                format!("The data takes {size} there, and Pinion has room for {room}."),
            );
        }
        Ok(())
    }

    fn print(&self, server_count: u64, output: &mut Output) -> Exit {
        let mut lines =
            vec![format!("Inspected {} on {}.", plural(self.key_count, "key"), plural(server_count, "server"))];
        let headings =
            [(Effect::Blocks, Style::Red, "Would not carry over"), (Effect::Differs, Style::Yellow, "To check")];
        for (effect, style, heading) in headings {
            let mut findings = self.findings.iter().filter(|finding| finding.effect == effect).peekable();
            lines.extend(findings.peek().map(|_| style.paint(heading)));
            lines.extend(findings.map(|Finding { topic, text, .. }| format!("  {topic:<10} {text}")));
        }
        lines.extend(self.findings.is_empty().then(|| Style::Green.paint("Everything would carry over.")));
        output.result(&json!({ "keys": self.key_count, "findings": self.findings }), &lines);
        match self.findings.first().map(|finding| finding.effect) {
            Some(Effect::Blocks) => Exit::Critical,
            Some(Effect::Differs) => Exit::Warning,
            None => Exit::Healthy,
        }
    }
}

/// The length of a value that can be sent only in one piece, or 0. It takes `size` at the source.
fn whole_bytes(source: &mut Peer, key: &[u8], kind: &str, size: u64) -> Result<u64, Failure> {
    Ok(match kind {
        "string" => source.call(&[b"STRLEN", key])?.as_integer().unwrap_or(0).unsigned_abs(),
        // Redis's tree is much larger than the text.
        "ReJSON-RL" => source.call(&[b"JSON.GET", key])?.as_bytes().map_or(0, |text| text.len() as u64),
        _ if TYPES.contains(&kind) => 0,
        _ => size,
    })
}

fn settings_of(server: &mut Peer) -> Result<BTreeMap<String, String>, Failure> {
    let (reply, text) =
        (server.call(&["CONFIG", "GET", "*"])?, |it: &Value| printable(it.as_bytes().unwrap_or_default()));
    Ok(reply.items().as_chunks::<2>().0.iter().map(|[name, value]| (text(name), text(value))).collect())
}
