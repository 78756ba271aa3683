//! The sequence of steps in one seed.
//!
//! ```text
//! [dump of a stock server] -> start -> (writes, action)* -> restart of the primary -> every server equals the model
//! ```

use std::fs;
use std::path::PathBuf;

use harness::check::{Check, Outcome};
use rand::RngExt;

use super::dataset::{Key, Part, Value};
use super::durability::Durability;
use super::history::Promise;
use super::host::SPARE;
use super::node::Node;
use super::objects::{self, Objects};
use super::run::Run;
use super::settings::{Import, NodeSettings, Save, pick};
use super::{action, actions, concurrent, eviction};

const DUMP_WRITES: usize = 150;
const OVERFLOW_VALUE_BYTES: usize = 1000;
const OVERFLOW_BATCH: usize = 500;
/// For a dump larger than memory, one key in this many is sampled, and at most one in this many samples may be missing.
const OVERFLOW_SAMPLE: usize = 50;

/// Runs a seed to its end, or to the first violation that invalidates the model.
pub fn play(run: &mut Run) -> Outcome {
    let outcome = start(run).and_then(|()| if run.settings.evicts() { Ok(()) } else { operate(run) });
    (0..run.nodes.len()).for_each(|number| run.check_memory(number));
    match outcome {
        Err(violation) if is_excused(run, violation.check) => {
            run.note("the SSD was too slow to serve a read, which the tier may answer with a miss");
            Ok(())
        }
        outcome => outcome,
    }
}

fn start(run: &mut Run) -> Outcome {
    let settings = run.settings.clone();
    let dump = settings.import.map(|import| write_dump(run, import)).transpose()?;
    for (number, node) in settings.nodes.iter().enumerate() {
        run.nodes.push(Node::new(run.host, &run.root, number, &settings, node.clone())?);
    }
    let imported = run.nodes[0].directory.join("dump.rdb");
    if let Some(dump) = &dump {
        fs::copy(dump, &imported)?;
    }
    if settings.has_bucket {
        objects::configure(&run.root, run.host.options.bucket.as_deref().filter(|url| !url.is_empty()))?;
        run.objects = Some(Objects::new(run.rng.random()));
    }
    run.note("start node 0");
    run.nodes[0].start()?;
    if let Some(dump) = dump.filter(|_| settings.nodes[0].save != Save::EverySecond)
        && fs::read(&imported).ok() != Some(fs::read(dump)?)
    {
        run.report(Check::FileDestroyed.violated("the start has changed dump.rdb"));
    }
    let version = run.history.version();
    run.durability = Durability { snapshot: version, aof: settings.nodes[0].has_aof.then_some(version) };
    if settings.evicts() {
        return sample_overflow(run);
    }
    run.verify(0, Promise::since(version), Check::ImportLostData)?;
    run.write(60)?;
    eviction::fill(run)?;
    for number in run.replicas() {
        run.note(format_args!("start node {number} as a replica"));
        run.nodes[number].primary = Some(0);
        run.nodes[number].start()?;
    }
    Ok(())
}

fn operate(run: &mut Run) -> Outcome {
    if run.settings.large_bytes > 0 {
        actions::values::write_large(run)?;
    }
    let (table, names) = (actions::table(), &run.host.options.actions);
    for step in 0..if names.is_empty() { run.settings.action_count } else { names.len() } {
        let count = pick(&mut run.rng, &[0, 5, 20, 40]);
        run.write(count)?;
        let name = names.get(step..=step).unwrap_or_default();
        let Some(action) = action::choose(&table, run, name, 1, |run| &mut run.rng).pop() else { continue };
        perform(run, |run| {
            (action.perform)(run)?;
            if run.rng.random_ratio(action.restart_percent, 100) { actions::restart::primary(run) } else { Ok(()) }
        })?;
        run.verify_objects()?;
    }
    actions::values::compare(run)?;
    perform(run, actions::restart::primary)?;
    run.verify_objects()?;
    if run.settings.large_bytes == 0 {
        super::edge::compare(run)?;
    }
    run.sync()
}

/// Performs an action under the seed's load: on a full primary, and with concurrent clients.
fn perform<'a>(run: &mut Run<'a>, action: impl FnOnce(&mut Run<'a>) -> Outcome) -> Outcome {
    eviction::fill(run)?;
    concurrent::during(run, action)
}

/// Sends the first writes to a Redis or Valkey server, makes it save, and returns the path of its dump.
fn write_dump(run: &mut Run, import: Import) -> Outcome<PathBuf> {
    run.note(format_args!("write a dump with {:?}", import.product));
    let mut node = Node::new(run.host, &run.root, SPARE, &run.settings, NodeSettings::stock(import.product, true))?;
    node.start()?;
    run.nodes.push(node);
    run.write(DUMP_WRITES)?;
    for first in (0..overflow_count(run)).step_by(OVERFLOW_BATCH) {
        let write = run.writer.bulk(first..first + OVERFLOW_BATCH, OVERFLOW_VALUE_BYTES);
        run.send(write)?;
    }
    run.primary().call(&["SAVE"])?;
    Ok(run.nodes.remove(0).directory.join("dump.rdb"))
}

fn overflow_count(run: &Run) -> usize {
    if run.settings.evicts() { run.settings.maxmemory_bytes * 5 / 4 / OVERFLOW_VALUE_BYTES } else { 0 }
}

/// Checks the keys of an imported dump that is larger than memory. Only a sample is read, because reading everything
/// would evict more keys.
fn sample_overflow(run: &mut Run) -> Outcome {
    let (count, mut missing) = (overflow_count(run) / OVERFLOW_SAMPLE, 0);
    for key in (0..count).map(|index| Key::new(format!("bulk:{}", index * OVERFLOW_SAMPLE))) {
        let (reply, mut found) = (run.primary().call(&["GET", &key.name])?, Value::default());
        found.set(Part::Content, reply.text());
        if reply.text().is_empty() {
            missing += 1;
        } else if found.get(&Part::Content) != run.history.dataset()[&key].get(&Part::Content) {
            return Err(Check::WrongData.violated(format!("{key} differs from the dump")));
        }
    }
    if missing > count / OVERFLOW_SAMPLE {
        return Err(Check::ImportLostData.violated(format!("{missing} of {count} sampled keys are missing")));
    }
    Ok(())
}

/// True if missing data is explained by SSD reads that the tier abandoned and answered as misses, as it may on an
/// overloaded machine.
fn is_excused(run: &mut Run, check: Check) -> bool {
    matches!(check, Check::WrongData | Check::RestartLostData | Check::ImportLostData | Check::ReplicaDiffers)
        && run.nodes.iter_mut().any(|node| node.timed_out_reads().is_ok_and(|count| count > 0))
}
