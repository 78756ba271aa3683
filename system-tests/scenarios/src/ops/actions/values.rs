//! Actions on the data: many keys, large values, FLUSHALL, and a comparison of every server with the model.

use harness::check::{Check, Outcome};
use rand::RngExt;

use crate::ops::dataset::Key;
use crate::ops::history::{Edit, Promise};
use crate::ops::run::Run;
use crate::ops::settings::{Save, pick};
use crate::ops::writes::{JSON, LARGE_KEYS, TYPES, Write};

const BATCH_BYTES: usize = 100_000;
const BATCH_ELEMENTS_MAX: usize = 2000;
/// Memory that an element takes besides its bytes, at most.
const ELEMENT_OVERHEAD_BYTES: usize = 90;

/// Compares the primary and all replicas with the model.
pub fn compare(run: &mut Run) -> Outcome {
    run.note("compare all servers with the model");
    run.verify(run.primary, Promise::since(run.acknowledged), Check::WrongData)?;
    run.verify_objects()?;
    run.sync()
}

/// Writes enough keys that a save or full sync takes many steps, and a collection too large for a compact encoding.
pub fn fill(run: &mut Run) -> Outcome {
    let (batches, bytes) = (run.rng.random_range(1..=10), pick(&mut run.rng, &[20, 200, 2000]));
    let (kind, elements) = (pick(&mut run.rng, &TYPES[1..5]), pick(&mut run.rng, &[200, 600, 1500]));
    run.note(format_args!("write {} strings of {bytes} bytes, and a {kind} of {elements} elements", batches * 100));
    for batch in 0..batches {
        let write = run.writer.bulk(batch * 100..(batch + 1) * 100, bytes);
        run.send(write)?;
    }
    let key = Key::new("medium");
    run.send(Write::delete(0, &[&key.name]))?;
    let write = run.writer.add(&key, kind, elements, 200);
    run.send(write)?;
    if run.writer.has_modules {
        let key = Key::new("medium-document");
        run.send(Write::delete(0, &[&key.name]))?;
        let write = run.writer.add(&key, JSON, elements, 200);
        run.send(write)?;
    }
    run.demote()
}

/// Replaces the large values, either with one value that uses all of `large_bytes`, or with one of half that size and a
/// copy of it.
pub fn write_large(run: &mut Run) -> Outcome {
    let (from, to) = (Key::new(LARGE_KEYS[0]), Key::new(LARGE_KEYS[1]));
    run.send(Write::delete(0, &LARGE_KEYS))?;
    let (kind, is_copied, is_stored): (_, bool, bool) =
        (pick(&mut run.rng, &TYPES), run.rng.random(), run.rng.random());
    let total_bytes = run.settings.large_bytes / if is_copied { 2 } else { 1 };
    let (count, bytes) = match (kind, pick(&mut run.rng, &[40, 1000, 1000])) {
        // Keep the string small enough to send: a value may use at most an eighth of the memory.
        ("string", _) => (1, run.settings.large_bytes / 4),
        // Entries of 1,000 bytes fill a stream's blocks to about two thirds, so each takes 1,500 bytes.
        ("stream", _) => (total_bytes / 1500, 1000),
        // A sorted set stores each member twice.
        ("zset", bytes) => (total_bytes / (2 * bytes + ELEMENT_OVERHEAD_BYTES), bytes),
        (_, bytes) => (total_bytes / (bytes + ELEMENT_OVERHEAD_BYTES), bytes),
    };
    run.note(format_args!("write a {kind} of {count} x {bytes} bytes"));
    let batch = (BATCH_BYTES / bytes).clamp(1, BATCH_ELEMENTS_MAX);
    for first in (0..count).step_by(batch) {
        let write = run.writer.add(&from, kind, batch.min(count - first), bytes);
        run.send(write)?;
    }
    if !is_copied {
        return Ok(());
    }
    let words: &[&str] = match kind {
        "set" if is_stored => &["SUNIONSTORE", &to.name, &from.name],
        "zset" if is_stored => &["ZRANGESTORE", &to.name, &from.name, "0", "-1"],
        _ => &["COPY", &from.name, &to.name],
    };
    run.note(words.join(" "));
    run.send(Write::command(0, words, vec![Edit::Copy { from: from.clone(), to: to.clone() }]))
}

/// FLUSHALL, which also empties the snapshot if `save` is set.
pub fn flush(run: &mut Run) -> Outcome {
    let words = ["FLUSHALL", pick(&mut run.rng, &["SYNC", "ASYNC"])];
    run.note(words.join(" "));
    run.clients.allow_loss();
    run.send(Write::command(0, &words, vec![Edit::Flush]))?;
    if run.primary().settings.save != Save::Off {
        run.durability.snapshot = run.acknowledged;
    }
    Ok(())
}
