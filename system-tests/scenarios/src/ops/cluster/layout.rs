//! The checks between two actions: the cluster has its wanted layout, and all its data.

use std::io;
use std::time::Instant;

use client::{Connection, Value};
use harness::check::{Check, Outcome};
use harness::cluster::map::{self, Member};
use harness::query::Query;

use super::run::Run;
use super::writers::KEYS;

/// A sorted set that is large enough to migrate in pieces, and its size.
const LARGE_KEY: &str = "ranking";
const LARGE_MEMBERS: i64 = 30_000;
const LIBRARY: &str = "#!lua name=shop\nredis.register_function('one', function() return 1 end)";

/// Waits for the wanted layout, with every list served. Then checks the data.
pub fn settle(run: &mut Run) -> Outcome {
    let began = Instant::now();
    let reached = run.until(Check::LayoutNotReached, |run| {
        let layout = wanted_layout(run)?;
        run.writers.find_unserved(began).map_or(Ok(layout), Err)
    });
    if let Some(how) = run.writers.find_two_primaries() {
        return Err(Check::TwoPrimaries.violated(how));
    }
    run.layout = reached?;
    run.longest_recovery = run.longest_recovery.max(began.elapsed());
    for (key, name) in KEYS.into_iter().enumerate() {
        let read_at = Instant::now();
        let numbers = |list: &Value| list.items().iter().map(|item| item.as_str()?.parse().ok()).collect();
        let numbers: Vec<u64> = on_owner(run, |node| node.query(&["LRANGE", name, "0", "-1"], numbers))?;
        if let Some(how) = run.writers.find_lost(key, &numbers, read_at) {
            return Err(Check::ConfirmedWriteLost.violated(how));
        }
    }
    run.until(Check::FalseAlarm, |run| reports_no_outage(run))
}

/// Fails while a node's status reports a problem that cannot exist in the wanted layout.
fn reports_no_outage(run: &Run) -> Result<(), String> {
    const OUTAGES: [&str; 5] = ["no-majority", "slots-unserved", "node-down", "primary-link-down", "loading"];
    for node in &run.nodes {
        let number = node.place.node;
        let json = node.text(&["PINION", "STATUS"]).map_err(|error| format!("node {number}: {error}"))?;
        let status: status::Status = serde_json::from_str(&json).map_err(|error| format!("node {number}: {error}"))?;
        if let Some(problem) = status.problems.iter().find(|problem| OUTAGES.contains(&problem.id.as_str())) {
            return Err(format!("node {number} reports: {}", problem.summary));
        }
    }
    Ok(())
}

/// Stores the large value, the function, and a document and a filter in the slot of each list.
pub fn preload(run: &mut Run) -> Outcome {
    let members = (0..LARGE_MEMBERS).flat_map(|number| [number.to_string(), format!("player:{number}")]);
    let add: Vec<String> = ["ZADD", LARGE_KEY].into_iter().map(String::from).chain(members).collect();
    let replicas = run.plan.replicas.to_string();
    let confirm = |node: &mut Connection| {
        let is_enough = |count: &Value| (count.as_integer()? >= replicas.parse().ok()?).then_some(());
        node.query(&["WAIT", &replicas, "2000"], is_enough)
    };
    on_owner(run, |node| node.call(&add).map_err(io::Error::from).and_then(|_| confirm(node)))?;
    for key in KEYS {
        on_owner(run, |node| {
            node.call(["LLEN", key])?;
            let ([document, filter], size) = (module_keys(key), module_size(key));
            node.call(["JSON.SET", &document, "$", &format!("[{}0]", "0,".repeat(size - 1))])?;
            node.call(["BF.INSERT", &filter, "CAPACITY", &size.to_string(), "ITEMS", key])?;
            node.call(["FUNCTION", "LOAD", "REPLACE", LIBRARY])?;
            confirm(node)
        })?;
    }
    demote_preloaded(run)
}

fn module_keys(list: &str) -> [String; 2] {
    ["document", "filter"].map(|kind| format!("{{{list}}}:{kind}"))
}

/// The elements of a list's document, and the capacity of its filter. Half of them migrate as large values.
fn module_size(list: &str) -> usize {
    if KEYS.iter().step_by(2).any(|it| *it == list) { 100_000 } else { 100 }
}

/// Evicts the large sorted set, and some documents and filters, to the SSD if there is one. Nothing reads them before
/// the next check.
fn demote_preloaded(run: &mut Run) -> Outcome {
    let keys = KEYS[..2].iter().flat_map(|list| module_keys(list)).chain([LARGE_KEY.to_owned()]);
    let keys = Vec::from_iter(keys.filter(|_| run.plan.has_ssd));
    keys.iter().try_for_each(|key| on_owner(run, |node| node.call(["PINION", "DEMOTE", key]).map(drop)))
}

/// Checks what `preload` has stored.
pub fn check_preloaded(run: &mut Run) -> Outcome {
    let count = on_owner(run, |node| node.query(&["ZCARD", LARGE_KEY], Value::as_integer))?;
    if count != LARGE_MEMBERS {
        return Err(Check::ConfirmedWriteLost.violated(format!("{LARGE_KEY} has {count} of {LARGE_MEMBERS} members")));
    }
    for key in KEYS {
        let [document, filter] = module_keys(key);
        let length = on_owner(run, |node| node.call(["JSON.ARRLEN", &document]))?.as_integer();
        let is_found = on_owner(run, |node| node.call(["BF.EXISTS", &filter, key]))?.as_integer() == Some(1);
        if length != Some(module_size(key) as i64) || !is_found {
            let detail = format!("{document} has {length:?} elements, and {filter} has its item: {is_found}");
            return Err(Check::ConfirmedWriteLost.violated(detail));
        }
        let libraries = on_owner(run, |node| node.call(["LLEN", key]).and_then(|_| node.call(["FUNCTION", "LIST"])))?;
        if libraries.items().is_empty() {
            return Err(Check::FunctionMissing.violated(format!("the owner of {key} has no function")));
        }
    }
    demote_preloaded(run)
}

/// Tries a request on every node until one serves it.
fn on_owner<T, E>(run: &mut Run, request: impl Fn(&mut Connection) -> Result<T, E>) -> Outcome<T> {
    run.until(Check::NotServed, |run| {
        let reply = run.nodes.iter().find_map(|node| request(&mut node.connect().ok()?).ok());
        reply.ok_or_else(|| "no node serves a key".to_owned())
    })
}

/// Each node's own line in CLUSTER NODES, if all nodes agree on the wanted layout. Otherwise the first difference.
fn wanted_layout(run: &Run) -> Result<Vec<Member>, String> {
    let (mut agreed, mut layout): (Option<Vec<Member>>, Vec<Member>) = (None, Vec::new());
    for node in &run.nodes {
        let number = node.place.node;
        let text = node.text(&["CLUSTER", "NODES"]).map_err(|error| format!("node {number}: {error}"))?;
        let mut members = map::parse(&text).ok_or_else(|| format!("node {number} lists {text:?}"))?;
        members.sort_by(|one, other| one.id.cmp(&other.id));
        let down = members.iter().filter(|member| member.is_down).count();
        if members.len() != run.nodes.len() || down > 0 {
            return Err(format!("node {number} lists {} of {} nodes, {down} down", members.len(), run.nodes.len()));
        }
        let own = members.iter().find(|member| member.address.port() == node.address.port());
        layout.push(own.cloned().ok_or_else(|| format!("node {number} is not listed"))?);
        if *agreed.get_or_insert_with(|| members.clone()) != members {
            return Err(format!("node {number} disagrees with the others"));
        }
        if node.cluster_info("cluster_state") != "ok" || !node.is_ready() {
            return Err(format!("node {number} is not ready"));
        }
    }
    for owner in layout.iter().filter(|member| !member.slots.is_empty()) {
        let replicas = layout.iter().filter(|member| member.primary.as_ref() == Some(&owner.id)).count();
        if replicas < run.plan.replicas {
            return Err(format!("a primary has {replicas} of {} replicas", run.plan.replicas));
        }
    }
    Ok(layout)
}
