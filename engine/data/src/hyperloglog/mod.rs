//! HyperLogLog commands. `registers` implements the encoding and the estimator.

mod registers;

use interface::spec::{ACCESS_CONSULT, ACCESS_INSERT, ACCESS_MERGE, ACCESS_READ, Keys, Spec, category, flag};
use interface::{Call, CommandError, Dataset, Found};
use item::{Fields, Key};
use keyspace::EventNames;
use l1::{Put, Value};
use protocol::{Arg, Reply};

use crate::hyperloglog::registers::{COUNT, Corrupted, STALE, STALE_AT};
use crate::string::edit;

const NOT_HLL: CommandError = CommandError::text("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPTED: CommandError = CommandError::text("INVALIDOBJ Corrupted HLL object detected");

impl From<Corrupted> for CommandError {
    fn from(_: Corrupted) -> CommandError {
        CORRUPTED
    }
}

/// Returns the key's HyperLogLog, `None` if the key is missing, or an error if it holds anything else.
fn value_of<'c>(dataset: &'c mut Dataset, key: &Key<'_>) -> Result<Option<&'c [u8]>, CommandError> {
    let Some(text) = dataset.read(key).string()? else { return Ok(None) };
    if registers::has_valid_header(text.bytes) { Ok(Some(text.bytes)) } else { Err(NOT_HLL) }
}

fn store(dataset: &mut Dataset, key: &Key<'_>, bytes: &[u8]) -> Result<(), CommandError> {
    let old = dataset.shards.peek(key).string()?;
    let (expires_at_ms, flags) = old.map_or((None, 0), |text| (text.record.expires_at_ms(), text.record.flags()));
    let fields = Fields { flags, is_edited: true, ..Fields::until(expires_at_ms) };
    dataset.shards.rewrite(key, Put { value: Value::Inline(bytes), fields })?;
    Ok(())
}

pub(crate) const PFADD: Spec = Spec {
    name: "pfadd",
    arity: -2,
    syntax: "key [element [element ...]]",
    flags: flag::WRITE | flag::DENYOOM | flag::FAST,
    categories: category::HYPERLOGLOG,
    keys: Keys::one(ACCESS_INSERT),
    events: EventNames::stored("pfadd"),
    group: "hyperloglog",
    since: "2.8.9",
    summary: "Adds elements to a HyperLogLog and returns whether its estimate may have changed.",
    complexity: "O(N) where N is the number of elements",
    ..Spec::PLAIN
};

pub(crate) fn pfadd(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, elements) = (call.key(), call.args_from(2));
    let old = value_of(dataset, &key)?;
    let has_changed = match old {
        Some(bytes) if registers::is_dense(bytes) => add_in_place(dataset, &key, elements)?,
        _ => {
            let is_new = old.is_none();
            let mut bytes = old.map_or_else(registers::empty, <[u8]>::to_vec);
            let bytes_max = dataset.settings.hll_sparse_max_bytes as usize;
            let mut has_changed = is_new;
            for element in elements {
                let (index, value) = registers::index_and_rank(element.bytes());
                has_changed |= registers::raise(&mut bytes, index, value, bytes_max)?;
            }
            if has_changed {
                bytes[STALE_AT] |= STALE;
                store(dataset, &key, &bytes)?;
            }
            has_changed
        }
    };
    reply.integer(i64::from(has_changed));
    Ok(())
}

/// Adds elements to a dense HyperLogLog in place. Each one changes at most two bytes of its 12 KiB.
fn add_in_place(dataset: &mut Dataset, key: &Key<'_>, elements: &[Arg<'_>]) -> Result<bool, CommandError> {
    let mut has_changed = false;
    for element in elements {
        let (index, value) = registers::index_and_rank(element.bytes());
        let Some(bytes) = dataset.shards.peek(key).string()?.map(|text| text.bytes) else { return Ok(has_changed) };
        if registers::dense_register(bytes, index) >= value {
            continue;
        }
        let (at, pair) = registers::dense_change(bytes, index, value);
        let (count, stale) = (pair.len().min(bytes.len() - at), bytes[STALE_AT]);
        edit::write_at(dataset, key, at, &pair[..count])?;
        if stale & STALE == 0 {
            edit::write_at(dataset, key, STALE_AT, &[stale | STALE])?;
        }
        has_changed = true;
    }
    Ok(has_changed)
}

pub(crate) const PFCOUNT: Spec = Spec {
    name: "pfcount",
    syntax: "key [key ...]",
    flags: flag::READONLY | flag::MAY_REPLICATE,
    events: EventNames::SILENT,
    // The key counts as modified, because PFCOUNT stores the computed estimate in the value.
    keys: Keys::every(1, ACCESS_CONSULT),
    summary: "Returns the approximate number of distinct elements in the union of HyperLogLogs.",
    complexity: "O(N) where N is the number of keys",
    ..PFADD
};

pub(crate) fn pfcount(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let keys = call.args_from(1);
    if let [_, _, ..] = keys {
        let (union, _) = union_of(dataset, call, keys)?;
        reply.integer(registers::estimate(&registers::histogram(&union)?) as i64);
        return Ok(());
    }
    let key = call.key();
    let Some(bytes) = value_of(dataset, &key)? else {
        reply.integer(0);
        return Ok(());
    };
    let estimate = match registers::cached_estimate(bytes) {
        Some(estimate) => estimate,
        None => {
            let estimate = registers::estimate(&registers::histogram(bytes)?);
            edit::write_at(dataset, &key, registers::ESTIMATE_AT, &estimate.to_le_bytes())?;
            estimate
        }
    };
    reply.integer(estimate as i64);
    Ok(())
}

/// Returns the union of `keys` in the dense encoding, with the first key's header, and whether any of them is dense.
fn union_of(dataset: &mut Dataset, call: &Call<'_>, keys: &[Arg<'_>]) -> Result<(Vec<u8>, bool), CommandError> {
    let (mut union, mut is_dense) = (Vec::new(), false);
    for name in keys {
        let key = dataset.key_of(call, name)?;
        let bytes = value_of(dataset, &key)?;
        is_dense |= bytes.is_some_and(registers::is_dense);
        match bytes {
            Some(bytes) if union.is_empty() => union = registers::to_dense(bytes)?,
            None if union.is_empty() => union = registers::to_dense(&registers::empty())?,
            Some(bytes) => registers::merge(&mut union, bytes)?,
            None => {}
        }
    }
    Ok((union, is_dense))
}

pub(crate) const PFMERGE: Spec = Spec {
    name: "pfmerge",
    syntax: "destkey [sourcekey/string [sourcekey/string ...]]",
    flags: flag::WRITE | flag::DENYOOM,
    keys: Keys { access_first: ACCESS_MERGE, ..Keys::every(1, ACCESS_READ) },
    summary: "Merges HyperLogLogs into the destination key.",
    complexity: "O(N) where N is the number of keys",
    ..PFADD
};

pub(crate) fn pfmerge(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let key = call.key();
    let (mut bytes, is_dense) = union_of(dataset, call, call.args_from(1))?;
    if !is_dense {
        let old = value_of(dataset, &key)?.map_or_else(registers::empty, <[u8]>::to_vec);
        let union = std::mem::replace(&mut bytes, old);
        for (index, value) in registers::non_zero(&union) {
            registers::raise(&mut bytes, index, value, dataset.settings.hll_sparse_max_bytes as usize)?;
        }
    }
    bytes[STALE_AT] |= STALE;
    store(dataset, &key, &bytes)?;
    reply.ok();
    Ok(())
}

pub(crate) const PFDEBUG: Spec = Spec {
    name: "pfdebug",
    arity: 3,
    syntax: "subcommand key",
    flags: flag::WRITE | flag::DENYOOM | flag::ADMIN,
    keys: Keys::at(2, ACCESS_CONSULT),
    summary: "Inspects or converts the encoding of a HyperLogLog, for debugging.",
    complexity: "O(1)",
    ..PFADD
};

pub(crate) fn pfdebug(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let key = call.key_at(2);
    let bytes = value_of(dataset, &key)?.ok_or(CommandError::text("ERR The specified key does not exist"))?;
    match call.arg(1).to_ascii_lowercase().as_slice() {
        b"getreg" => {
            let dense = registers::to_dense(bytes)?;
            reply.array(COUNT);
            (0..COUNT).for_each(|index| reply.integer(registers::dense_register(&dense, index).into()));
            if !registers::is_dense(bytes) {
                store(dataset, &key, &dense)?;
            }
        }
        b"decode" if registers::is_dense(bytes) => {
            return Err(CommandError::text("ERR HLL encoding is not sparse"));
        }
        b"decode" => reply.bulk(registers::format_runs(bytes)?.as_bytes()),
        b"encoding" => reply.simple(if registers::is_dense(bytes) { "dense" } else { "sparse" }),
        b"todense" => {
            let dense = (!registers::is_dense(bytes)).then(|| registers::to_dense(bytes)).transpose()?;
            if let Some(dense) = &dense {
                store(dataset, &key, dense)?;
            }
            reply.integer(i64::from(dense.is_some()));
        }
        _ => {
            let word = String::from_utf8_lossy(call.arg(1)).into_owned();
            return Err(CommandError::new(format!("ERR Unknown PFDEBUG subcommand '{word}'")));
        }
    }
    Ok(())
}

pub(crate) const PFSELFTEST: Spec = Spec {
    name: "pfselftest",
    arity: 1,
    syntax: "",
    flags: flag::ADMIN,
    keys: Keys::NONE,
    summary: "Runs a self-test of the HyperLogLog implementation.",
    complexity: "O(N) where N is the number of elements",
    ..PFADD
};

/// Adds 3,000 numbers to both encodings and checks that they agree and are accurate. Takes about a millisecond.
pub(crate) fn pfselftest(_: &mut Dataset, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    const ELEMENTS: u64 = 3_000;
    const SPARSE_BYTES_MAX: usize = 3_000;
    /// Six times the standard error.
    const ERROR_MAX: u64 = ELEMENTS / 20;
    let (mut sparse, mut dense) = (registers::empty(), registers::to_dense(&registers::empty())?);
    for element in 0..ELEMENTS {
        let (index, value) = registers::index_and_rank(itoa::Buffer::new().format(element).as_bytes());
        registers::raise(&mut sparse, index, value, SPARSE_BYTES_MAX)?;
        registers::raise(&mut dense, index, value, SPARSE_BYTES_MAX)?;
    }
    let counts = registers::histogram(&sparse)?;
    if counts != registers::histogram(&dense)? {
        return Err(CommandError::text("TESTFAILED dense/sparse disagree"));
    }
    let error = registers::estimate(&counts).abs_diff(ELEMENTS);
    if error > ERROR_MAX {
        return Err(CommandError::new(format!("TESTFAILED Too big error. card:{ELEMENTS} abserr:{error}")));
    }
    reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn distinct_elements_are_counted() {
        check(&[
            ("PFADD h a b c d e f g", ":1"),
            ("PFADD h a b c", ":0"),
            ("PFCOUNT h", ":7"),
            ("PFCOUNT h", ":7"),
            ("GETRANGE h 0 3", "'HYLL'"),
            ("PFADD h", ":0"),
            ("PFADD empty", ":1"),
            ("PFCOUNT empty", ":0"),
            ("PFCOUNT none", ":0"),
            ("PFADD i f g h i", ":1"),
            ("PFCOUNT h i none", ":9"),
            ("PFMERGE all h i none", "+OK"),
            ("PFCOUNT all", ":9"),
            ("PFDEBUG ENCODING all", "+sparse"),
            ("PFDEBUG TODENSE i", ":1"),
            ("PFDEBUG TODENSE i", ":0"),
            ("PFCOUNT i", ":4"),
            ("PFADD i x y", ":1"),
            ("PFADD i x y", ":0"),
            ("PFCOUNT i", ":6"),
            ("PFMERGE all i", "+OK"),
            ("PFDEBUG ENCODING all", "+dense"),
            ("PFCOUNT all", ":11"),
            ("TYPE all", "+string"),
            ("PFSELFTEST", "+OK"),
        ]);
    }

    /// The expected bytes are what Redis 7 stores for the same elements.
    #[test]
    fn the_encoding_matches_redis() {
        let mut rig = Rig::new();
        rig.check(&[("PFADD h a b c", ":1"), ("PFCOUNT h", ":3")]);
        let runs = b"\x60\xf3\x80\x50\xb1\x84\x4b\xfb\x80\x42\x5a";
        assert_eq!(rig.bulk("GET h"), [&b"HYLL\x01\0\0\0\x03\0\0\0\0\0\0\0"[..], runs].concat());
    }

    #[test]
    fn other_strings_are_rejected_and_unchanged() {
        let wrong = "-WRONGTYPE Key is not a valid HyperLogLog string value.";
        check(&[
            ("SET s foo", "+OK"),
            ("PFADD s a", wrong),
            ("PFCOUNT s", wrong),
            ("PFCOUNT none s", wrong),
            ("PFMERGE s none", wrong),
            ("GET s", "'foo'"),
            ("RPUSH l a", ":1"),
            ("PFADD l a", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("PFADD h a b c", ":1"),
            ("APPEND h hello", "..."),
            ("PFCOUNT h", "-INVALIDOBJ Corrupted HLL object detected"),
            ("PFDEBUG GETREG none", "-ERR The specified key does not exist"),
        ]);
    }
}
