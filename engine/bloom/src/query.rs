//! The commands that look up items and describe a filter: BF.EXISTS, BF.MEXISTS, BF.CARD, BF.INFO and BF.DEBUG.

use interface::spec::{ACCESS_METADATA, ACCESS_READ, Keys, Spec, flag};
use interface::{Call, CommandError, Dataset};
use keyspace::{Pages, Source};
use protocol::{Reply, Version};

use crate::add::{ADD, MADD, NOT_FOUND};
use crate::encoding::IDENTITY;
use crate::filter::{self, Layer, Summary, option};

/// The filter for a read command.
pub fn read<'a>(dataset: &'a mut Dataset, call: &Call<'_>) -> Result<Option<&'a Pages>, CommandError> {
    let source = dataset.module_value(&call.key(), &IDENTITY).ok_or(CommandError::WRONG_TYPE)?;
    Ok((!matches!(source, Source::Missing)).then(|| source.pages()))
}

pub const EXISTS: Spec = Spec {
    name: "bf.exists",
    flags: flag::READONLY | flag::FAST,
    keys: Keys::one(ACCESS_READ),
    summary: "Returns whether an item may have been added to a Bloom filter.",
    ..ADD
};

pub const MEXISTS: Spec = Spec {
    name: "bf.mexists",
    flags: EXISTS.flags,
    keys: EXISTS.keys,
    summary: "Returns for each item whether it may have been added to a Bloom filter.",
    ..MADD
};

pub fn exists(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) {
    // As in Redis, a key of another type contains nothing.
    let (filter, items) = (read(dataset, call).unwrap_or_default(), call.args_from(2));
    if call.is(&MEXISTS) {
        reply.array(items.len());
    }
    for item in items {
        reply.boolean(filter.is_some_and(|it| filter::contains(it, Summary::of(&it.head).hash(item.bytes()))));
    }
}

pub const CARD: Spec = Spec {
    name: "bf.card",
    arity: 2,
    syntax: "key",
    keys: Keys::one(ACCESS_METADATA),
    summary: "Returns the number of items that were new when they were added to a Bloom filter.",
    complexity: "O(1)",
    ..EXISTS
};

pub fn card(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply.integer(read(dataset, call)?.map_or(0, |filter| Summary::of(&filter.head).items.cast_signed()));
    Ok(())
}

pub const INFO: Spec = Spec {
    name: "bf.info",
    arity: -2,
    syntax: "key [field: CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]",
    summary: "Returns the capacity, size and number of items of a Bloom filter.",
    ..CARD
};

pub fn info(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    /// What Redis adds to the bits, for the filter and for each layer.
    const OVERHEAD_BYTES: [usize; 2] = [32, 64];
    if call.len() > 3 {
        return Err(CommandError::arity(call.command));
    }
    let filter = read(dataset, call)?.ok_or(NOT_FOUND)?;
    let summary = Summary::of(&filter.head);
    let capacity = filter::layers(&filter.head).fold(0, |sum, layer| layer.capacity.saturating_add(sum));
    let size = filter.body_bytes() + OVERHEAD_BYTES[0] + summary.layers * OVERHEAD_BYTES[1];
    let mut fields = &[
        ("capacity", "Capacity", Some(capacity)),
        ("size", "Size", Some(size as u64)),
        ("filters", "Number of filters", Some(summary.layers as u64)),
        ("items", "Number of items inserted", Some(summary.items)),
        ("expansion", "Expansion rate", summary.is_scaling().then_some(summary.expansion.into())),
    ][..];
    if let [wanted] = call.args_from(2) {
        let field = fields.iter().find(|(name, ..)| wanted.bytes().eq_ignore_ascii_case(name.as_bytes()));
        fields = std::slice::from_ref(field.ok_or(CommandError::text("Invalid information value"))?);
    }
    let has_labels = fields.len() > 1 || reply.version() == Version::Resp3;
    if has_labels {
        reply.map(fields.len())
    } else {
        reply.array(1)
    }
    for (_, label, value) in fields {
        if has_labels {
            reply.simple(label);
        }
        match value {
            Some(value) => reply.integer(i64::try_from(*value).unwrap_or(i64::MAX)),
            None => reply.null(),
        }
    }
    Ok(())
}

pub const DEBUG: Spec = Spec { name: "bf.debug", summary: "Describes each layer of a Bloom filter.", ..CARD };

pub fn debug(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let filter = read(dataset, call)?.ok_or(NOT_FOUND)?;
    let summary = Summary::of(&filter.head);
    let width = if summary.options & option::WIDE_HASH == 0 { 32 } else { 64 };
    reply.array(1 + summary.layers);
    reply.bulk(format!("size:{}", summary.items).as_bytes());
    for Layer { bytes, bits, hashes, capacity, items, error_rate, .. } in filter::layers(&filter.head) {
        let (sizes, ratio) = (format!("bytes:{bytes} bits:{bits} hashes:{hashes}"), six_digits(error_rate));
        reply.bulk(format!("{sizes} hashwidth:{width} capacity:{capacity} size:{items} ratio:{ratio}").as_bytes());
    }
    Ok(())
}

/// A number between 0 and 1, as C's `%g` prints it.
fn six_digits(number: f64) -> String {
    let text = format!("{number:.5e}");
    let (digits, exponent) = text.split_once("e-").unwrap_or(("1", "0"));
    match exponent.parse::<u32>().unwrap_or(0) {
        0..=4 => text.parse().unwrap_or(number).to_string(),
        exponent => format!("{}e-{exponent:02}", digits.trim_end_matches('0').trim_end_matches('.')),
    }
}
