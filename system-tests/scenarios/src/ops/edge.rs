//! Puts an edge before a seed's primary, and compares the two after each batch of writes.

use std::time::Duration;
use std::{fs, thread};

use harness::check::{Check, Outcome};

use super::dataset::{Dataset, Key, Part, Scope};
use super::host::SPARE;
use super::node::Node;
use super::read;
use super::run::Run;
use super::settings::{NodeSettings, Product, Save};
use super::writes::{KEYS_PER_TYPE, TYPES};

const BOUND: Duration = Duration::from_millis(200);
const BATCH_COUNT: usize = 3;
const BATCH_WRITES: usize = 40;

/// Checks that the edge has all writes to the small keys of database 0 once its bound has passed.
pub fn compare(run: &mut Run) -> Outcome {
    run.note("start an edge");
    let (kinds, mut edge) = ([&TYPES[..], &["memcached"]].concat(), new_edge(run)?);
    let [url, timeout_ms] =
        [run.host.addresses(run.primary)[0].to_string(), run.host.timeout().as_millis().to_string()];
    let shared = format!("url = 'redis://{url}'\nmax-lag-ms = {}\ntimeout-ms = {timeout_ms}", BOUND.as_millis());
    let origin = |kind: &&str| format!("[[origin]]\nname = '{kind}'\nkey = '{kind}:{{id:i64}}'\n{shared}\n");
    fs::write(edge.settings_file.insert(run.root.join("edge.toml")), kinds.iter().map(origin).collect::<String>())?;
    edge.start()?;
    let names = Vec::from_iter(kinds.iter().flat_map(|kind| (0..KEYS_PER_TYPE).map(move |at| format!("{kind}:{at}"))));
    let scope = run.scope_of(run.primary);
    for _ in 0..BATCH_COUNT {
        run.write(BATCH_WRITES)?;
        thread::sleep(BOUND);
        let (near, far) = (read_all(&mut edge, &names, scope)?, read_all(run.primary(), &names, scope)?);
        let digest = |dataset: &Dataset, key| dataset.get(key).map(|value| value.digest()).unwrap_or_default();
        if let Some(key) = near.keys().chain(far.keys()).find(|key| digest(&near, *key) != digest(&far, *key)) {
            let what = format!("has {} as {:?}, not {:?}", key.name, near.get(key), far.get(key));
            return Err(edge.violation(Check::ReplicaDiffers, &what));
        }
    }
    Ok(())
}

fn new_edge<'a>(run: &Run<'a>) -> Outcome<Node<'a>> {
    let settings = NodeSettings { cores: 2, save: Save::Off, ..NodeSettings::stock(Product::Pinion, true) };
    Node::new(run.host, &run.root.join("edge"), SPARE, &run.settings, settings)
}

/// An edge's TTLs end earlier by the time of the fetch, so only their presence is kept.
fn read_all(node: &mut Node, names: &[String], scope: Scope) -> Outcome<Dataset> {
    node.call(&["SELECT", "0"])?;
    let mut values = read::read_keys(node, names, scope)?;
    for (_, value) in values.iter_mut().filter(|(_, value)| value.get(&Part::Ttl).is_some()) {
        value.set(Part::Ttl, "");
    }
    Ok(values.into_iter().map(|(name, value)| (Key::new(name), value)).collect())
}
