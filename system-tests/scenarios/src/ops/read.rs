//! Reads everything that a server holds, with the commands of Redis.
//!
//! Collections are read in pages, so that the test's own reads do not raise the server's peak memory.

use std::collections::BTreeSet;

use harness::check::Outcome;

use super::client::Reply;
use super::dataset::{DATABASES, Dataset, FILLER_PREFIX, Key, Part, Scope, Value, element};
use super::node::Node;
use super::writes::{BLOOM, BLOOM_ITEMS, GROUP, JSON, MEMCACHED_PREFIX};
use super::{concurrent, objects};

const PAGE: usize = 256;

/// Reads all function libraries and search indexes, and all keys but those of the origin and of the concurrent clients.
pub fn dataset(node: &mut Node, scope: Scope) -> Outcome<Dataset> {
    let mut dataset = Dataset::new();
    for database in DATABASES {
        let is_modelled = |name: &str| !name.starts_with(objects::PREFIX) && !name.starts_with(concurrent::PREFIX);
        let names = key_names(node, database, is_modelled)?;
        for page in Vec::from_iter(names).chunks(PAGE) {
            let values = read_keys(node, page, scope)?;
            dataset.extend(values.into_iter().map(|(name, value)| (Key { database, name }, value)));
        }
    }
    for library in node.call(&["FUNCTION", "LIST", "WITHCODE"])?.items() {
        let (name, code) = (library.field("library_name").text(), library.field("library_code").text());
        dataset.entry(Key::functions()).or_default().set(element(name), code);
    }
    read_indexes(node, &mut dataset)?;
    Ok(dataset)
}

/// Adds the names of the search indexes, and checks that each finds exactly the keys of its type.
fn read_indexes(node: &mut Node, dataset: &mut Dataset) -> Outcome {
    node.call(&["SELECT", "0"])?;
    // Redis and Valkey reply with an error.
    for name in node.ask(&["FT._LIST"])?.items().iter().map(Reply::text) {
        let reply = node.call(&["FT.SEARCH", name, "*", "NOCONTENT", "LIMIT", "0", "1000000"])?;
        let found = BTreeSet::from_iter(reply.items().iter().skip(1).map(Reply::text));
        let keys = dataset.keys().filter(|key| key.database == 0 && key.name.starts_with(&format!("{name}:")));
        let expected = BTreeSet::from_iter(keys.map(|key| key.name.as_str()));
        if found != expected {
            return Err(node.refusal("FT.SEARCH", &format!("the index {name} has {found:?} instead of {expected:?}")));
        }
        dataset.entry(Key::indexes()).or_default().set(element(name), "");
    }
    Ok(())
}

/// The names of the filler keys that a node holds.
pub fn filler_names(node: &mut Node) -> Outcome<BTreeSet<String>> {
    key_names(node, 0, |name| name.starts_with(FILLER_PREFIX))
}

/// Reads those of the keys that exist in the selected database.
pub fn read_keys(node: &mut Node, names: &[String], scope: Scope) -> Outcome<Vec<(String, Value)>> {
    let commands = names.iter().flat_map(|name| ["TYPE", "PEXPIRETIME", "GET"].map(|command| vec![command, name]));
    let replies = node.pipeline(&commands.collect::<Vec<_>>())?;
    let mut values = Vec::new();
    for (name, replies) in names.iter().zip(replies.chunks(3)) {
        let (kind, ttl, mut value) = (replies[0].text(), replies[1].text(), Value::default());
        match kind {
            "none" => continue,
            // Evicted between TYPE and GET.
            "string" if replies[2] == Reply::Null && name.starts_with(FILLER_PREFIX) => continue,
            "string" => read_string(node, name, &replies[2], scope, &mut value)?,
            "list" => read_list(node, name, &mut value)?,
            "stream" => read_stream(node, name, &mut value)?,
            JSON => {
                let reply = node.call(&["JSON.RESP", name])?;
                let (members, _) = reply.items().get(1..).unwrap_or_default().as_chunks();
                members.iter().for_each(|[name, member]| value.set(element(name.text()), member.text()));
            }
            BLOOM => read_filter(node, name, &mut value)?,
            "set" | "zset" | "hash" => read_members(node, name, kind, scope, &mut value)?,
            _ => return Err(node.refusal("TYPE", &format!("{:?}", replies[0]))),
        }
        value.set(Part::Type, kind);
        if ttl != "-1" {
            value.set(Part::Ttl, ttl);
        }
        values.push((name.clone(), value));
    }
    Ok(values)
}

/// Selects a database, and lists those of its keys that are wanted.
fn key_names(node: &mut Node, database: u8, is_wanted: impl Fn(&str) -> bool) -> Outcome<BTreeSet<String>> {
    node.call(&["SELECT", &database.to_string()])?;
    let mut names = BTreeSet::new();
    scan(node, &["SCAN"], |_, page| {
        names.extend(page.iter().map(Reply::text).filter(|name| is_wanted(name)).map(str::to_owned));
        Ok(())
    })?;
    Ok(names)
}

fn read_string(node: &mut Node, name: &str, content: &Reply, scope: Scope, value: &mut Value) -> Outcome {
    if let Some(error) = content.error() {
        return Err(node.refusal("GET", error));
    }
    value.set(Part::Content, content.text());
    if scope.flags && name.starts_with(MEMCACHED_PREFIX) {
        let line = node.client().and_then(|client| client.memcached(&format!("get {name}\r\n")));
        let line = line.map_err(|error| node.explain("get", &error))?;
        value.set(Part::Flags, line.split(' ').nth(2).unwrap_or(&line));
    }
    Ok(())
}

fn read_filter(node: &mut Node, name: &str, value: &mut Value) -> Outcome {
    let items = BLOOM_ITEMS.map(|it| it.to_string());
    let reply = node.call(&Vec::from_iter(["BF.MEXISTS", name].into_iter().chain(items.iter().map(String::as_str))))?;
    items
        .iter()
        .zip(reply.items())
        .filter(|(_, found)| found.text() == "1")
        .for_each(|(it, _)| value.set(element(it), ""));
    Ok(())
}

fn read_list(node: &mut Node, name: &str, value: &mut Value) -> Outcome {
    let (mut first, mut previous) = (0, Part::Type);
    loop {
        let page = node.call(&["LRANGE", name, &first.to_string(), &(first + PAGE - 1).to_string()])?;
        for part in page.items().iter().map(|item| element(item.text())) {
            if part <= previous {
                value.set(Part::Disorder, "yes");
            }
            value.set(part.clone(), "");
            previous = part;
        }
        if page.items().len() < PAGE {
            return Ok(());
        }
        first += PAGE;
    }
}

fn read_members(node: &mut Node, name: &str, kind: &str, scope: Scope, value: &mut Value) -> Outcome {
    let (command, width) = match kind {
        "set" => ("SSCAN", 1),
        "zset" => ("ZSCAN", 2),
        _ => ("HSCAN", 2),
    };
    scan(node, &[command, name], |node, page| {
        for member in page.chunks(width) {
            value.set(element(member[0].text()), member.get(1).map_or("", Reply::text));
        }
        if kind == "hash" && scope.field_ttls && !page.is_empty() {
            let fields: Vec<&str> = page.iter().step_by(2).map(Reply::text).collect();
            let ttls =
                node.call(&[&["HPEXPIRETIME", name, "FIELDS", &fields.len().to_string()], &fields[..]].concat())?;
            for (field, ttl) in fields.iter().zip(ttls.items()).filter(|(_, ttl)| ttl.text() != "-1") {
                value.set(Part::FieldTtl((*field).to_owned()), ttl.text());
            }
        }
        Ok(())
    })
}

fn read_stream(node: &mut Node, name: &str, value: &mut Value) -> Outcome {
    let count = PAGE.to_string();
    read_by_id(
        node,
        |start| ["XRANGE", name, start, "+", "COUNT", &count].map(str::to_owned),
        |id, entry| {
            value.set(element(id), entry.item(1).item(1).text());
        },
    )?;
    for group in node.call(&["XINFO", "GROUPS", name])?.items() {
        value.set(Part::Group, &padded(group.field("last-delivered-id").text()));
        read_by_id(
            node,
            |start| ["XPENDING", name, GROUP, start, "+", &count].map(str::to_owned),
            |id, entry| {
                value.set(Part::Pending(id.to_owned()), entry.item(1).text());
            },
        )?;
    }
    Ok(())
}

/// Visits entries that start with a stream ID. `command` asks for a page from an ID on.
fn read_by_id(node: &mut Node, command: impl Fn(&str) -> [String; 6], mut visit: impl FnMut(&str, &Reply)) -> Outcome {
    let mut start = "-".to_owned();
    loop {
        let page = node.call(&command(&start).each_ref().map(String::as_str))?;
        page.items().iter().for_each(|entry| visit(&padded(entry.item(0).text()), entry));
        if page.items().len() < PAGE {
            return Ok(());
        }
        start = format!("({}", page.item(PAGE - 1).item(0).text());
    }
}

/// Converts a stream ID to the model's name for the entry: the zero-padded first part, which is the serial number of
/// the write.
fn padded(id: &str) -> String {
    format!("{:0>9}", id.strip_suffix("-0").unwrap_or(id))
}

fn scan(node: &mut Node, command: &[&str], mut visit: impl FnMut(&mut Node, &[Reply]) -> Outcome) -> Outcome {
    let mut cursor = "0".to_owned();
    loop {
        let reply = node.call(&[command, &[&cursor, "COUNT", &PAGE.to_string()]].concat())?;
        visit(node, reply.item(1).items())?;
        cursor = reply.item(0).text().to_owned();
        if cursor == "0" {
            return Ok(());
        }
    }
}
