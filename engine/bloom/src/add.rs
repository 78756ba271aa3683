//! The commands that create filters and add items: BF.RESERVE, BF.ADD, BF.MADD and BF.INSERT.

use std::cell::RefCell;

use interface::spec::{ACCESS_INSERT, ACCESS_MERGE, Keys, Spec, category, flag};
use interface::text::number;
use interface::{Call, CommandError, Dataset};
use item::Key;
use keyspace::{EventNames, ModuleChange, ModuleEdit, Pages, SendCommand, Source};
use l1::{ObjectCell, Value};
use protocol::{Arg, Reply};

use crate::encoding::IDENTITY;
use crate::filter::{self, Layer, Summary, option};

pub const NOT_FOUND: CommandError = CommandError::text("ERR not found");
const ERROR_RATE_MAX: f64 = 0.25;
const CAPACITIES: std::ops::RangeInclusive<i64> = 1..=1 << 30;
const EXPANSIONS: std::ops::RangeInclusive<i64> = 0..=1 << 15;
/// One edit, and so one propagated command, adds at most this many items.
const EDITED_ITEMS_MAX: usize = 1024;

/// The parameters of a new filter.
struct Settings {
    error_rate: f64,
    capacity: i64,
    expansion: i64,
    is_scaling: bool,
}

const DEFAULTS: Settings = Settings { error_rate: 0.01, capacity: 100, expansion: 2, is_scaling: true };

pub const RESERVE: Spec = Spec {
    name: "bf.reserve",
    arity: -4,
    syntax: "key error-rate/double capacity/integer [EXPANSION expansion/integer] [NONSCALING]",
    categories: category::FAST,
    keys: Keys::one(ACCESS_INSERT),
    summary: "Creates an empty Bloom filter.",
    ..ADD
};

pub fn reserve(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let options = call.args_from(4);
    if options.len() > 3 {
        return Err(CommandError::arity(call.command));
    }
    let error_rate = number::parse_float(call.arg(2)).ok_or(CommandError::text("ERR bad error rate"))?;
    let error_rate =
        capped(error_rate).ok_or(CommandError::text("ERR error rate must be in the range (0.000000, 1.000000)"))?;
    let capacity = number::parse(call.arg(3)).ok_or(CommandError::text("ERR bad capacity"))?;
    if !CAPACITIES.contains(&capacity) {
        return Err(CommandError::text("ERR capacity must be in the range [1, 1073741824]"));
    }
    let find = |word: &[u8]| options.iter().position(|it| it.bytes().eq_ignore_ascii_case(word));
    let mut settings = Settings { error_rate, capacity, is_scaling: find(b"nonscaling").is_none(), ..DEFAULTS };
    if let Some(at) = find(b"expansion") {
        let text = options.get(at + 1).ok_or(CommandError::text("ERR no expansion"))?;
        settings.expansion = number::parse(text.bytes()).ok_or(CommandError::text("ERR bad expansion"))?;
        if settings.expansion != 0 && !settings.is_scaling {
            return Err(CommandError::text("Nonscaling filters cannot expand"));
        }
        if !EXPANSIONS.contains(&settings.expansion) {
            return Err(CommandError::text("ERR expansion must be in the range [0, 32768]"));
        }
    }
    if peek(dataset, &call.key())?.is_some() {
        return Err(CommandError::text("ERR item exists"));
    }
    create(dataset, &call.key(), &settings)?;
    reply.ok();
    Ok(())
}

pub const ADD: Spec = Spec {
    name: "bf.add",
    arity: 3,
    syntax: "key item",
    flags: flag::WRITE | flag::DENYOOM,
    keys: Keys::one(ACCESS_MERGE),
    events: EventNames::SILENT,
    group: "bf",
    since: "8.0.0",
    summary: "Adds an item to a Bloom filter, and creates the filter if it does not exist.",
    complexity: "O(K) where K is the number of hashes",
    ..Spec::PLAIN
};

pub const MADD: Spec = Spec {
    name: "bf.madd",
    arity: -3,
    syntax: "key item [item ...]",
    summary: "Adds items to a Bloom filter, and creates the filter if it does not exist.",
    complexity: "O(K) for each item, where K is the number of hashes",
    ..ADD
};

pub fn add(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let mut results = add_all(dataset, &call.key(), Some(&DEFAULTS), call.args_from(2))?;
    match call.is(&ADD) {
        true => reply.boolean(results.swap_remove(0)?),
        false => reply_all(&results, reply),
    }
    Ok(())
}

pub const INSERT: Spec = Spec {
    name: "bf.insert",
    arity: -4,
    syntax: "key [CAPACITY capacity/integer] [ERROR error-rate/double] [EXPANSION expansion/integer] [NOCREATE] \
             [NONSCALING] ITEMS item [item ...]",
    summary: "Adds items to a Bloom filter, with the parameters for a filter that has to be created.",
    ..MADD
};

pub fn insert(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (mut settings, mut may_create, mut args) = (DEFAULTS, true, call.args_from(2).iter());
    loop {
        let mut next = || args.next().map(|it| it.bytes()).ok_or_else(|| CommandError::arity(call.command));
        let word = next()?;
        // As in Redis, the first letters of a keyword decide.
        match std::array::from_fn::<_, 3, _>(|at| word.get(at).map_or(0, u8::to_ascii_lowercase)) {
            [b'i', ..] => break,
            [b'e', b'r', _] => {
                settings.error_rate =
                    number::parse_float(next()?).and_then(capped).ok_or(CommandError::text("Bad error rate"))?;
            }
            [b'e', ..] => {
                let expansion = number::parse(next()?).filter(|it| EXPANSIONS.contains(it));
                settings.expansion = expansion.ok_or(CommandError::text("Bad expansion"))?;
            }
            [b'c', ..] => {
                let capacity = number::parse(next()?).filter(|it| CAPACITIES.contains(it));
                settings.capacity = capacity.ok_or(CommandError::text("Bad capacity"))?;
            }
            [b'n', _, b'c'] => may_create = false,
            [b'n', ..] => settings.is_scaling = false,
            _ => return Err(CommandError::text("Unknown argument received")),
        }
    }
    if args.len() == 0 {
        return Err(CommandError::arity(call.command));
    }
    reply_all(&add_all(dataset, &call.key(), may_create.then_some(&settings), args.as_slice())?, reply);
    Ok(())
}

/// The error rate to use, if this one is valid.
fn capped(error_rate: f64) -> Option<f64> {
    (error_rate > 0.0 && error_rate < 1.0).then_some(error_rate.min(ERROR_RATE_MAX))
}

/// The filter for a command that changes it.
pub fn peek<'a>(dataset: &'a Dataset, key: &Key<'_>) -> Result<Option<&'a Pages>, CommandError> {
    let source = dataset.peek_module_value(key, &IDENTITY).ok_or(CommandError::WRONG_TYPE)?;
    Ok((!matches!(source, Source::Missing)).then(|| source.pages()))
}

fn create(dataset: &mut Dataset, key: &Key<'_>, settings: &Settings) -> Result<(), CommandError> {
    let is_scaling = settings.is_scaling && settings.expansion != 0;
    let options = option::EXACT_SIZE | option::WIDE_HASH | if is_scaling { 0 } else { option::NONSCALING };
    // The error rates of the layers add up to that of the filter.
    let error_rate = if is_scaling { settings.error_rate / 2.0 } else { settings.error_rate };
    let layer = Layer::new(settings.capacity.unsigned_abs(), error_rate, options);
    let layer = layer.ok_or(CommandError::text("ERR could not create filter"))?;
    let mut head = Summary { items: 0, layers: 1, options, expansion: settings.expansion as u32 }.to_head();
    layer.write(&mut head);
    store_empty(dataset, key, &head, layer.bytes)
}

/// Creates a filter with no bit set.
pub fn store_empty(dataset: &mut Dataset, key: &Key<'_>, head: &[u8], body_bytes: usize) -> Result<(), CommandError> {
    if body_bytes as u64 > dataset.shards.memory().limit() {
        return Err(CommandError::text("ERR Insufficient memory to create filter"));
    }
    let mut filter = Pages::new(&IDENTITY, head.to_vec());
    filter.grow(body_bytes);
    let filter = ObjectCell::new(Box::new(filter));
    let change = ModuleChange::Replace(Value::Object(&filter));
    let propagate = &|send: SendCommand<'_>| send(&[b"BF.LOADCHUNK", key.bytes, b"1", head]);
    dataset.edit_module(key, &IDENTITY, &ModuleEdit { change, grown_bytes: body_bytes, propagate }).map(drop)
}

/// For each item, whether it was new.
type Results = Vec<Result<bool, CommandError>>;

/// Adds items. The results end with the first item that finds a nonscaling filter full.
fn add_all(
    dataset: &mut Dataset,
    key: &Key<'_>,
    settings: Option<&Settings>,
    items: &[Arg<'_>],
) -> Result<Results, CommandError> {
    let results = RefCell::new(Vec::with_capacity(items.len()));
    let mut is_counted = false;
    while let Some(rest @ [item, ..]) = items.get({ results.borrow().len() }..) {
        let Some(filter) = peek(dataset, key)? else {
            create(dataset, key, settings.filter(|_| !is_counted).ok_or(NOT_FOUND)?)?;
            is_counted = true;
            continue;
        };
        let (summary, last) = (Summary::of(&filter.head), filter::last_layer(&filter.head));
        let room = last.capacity.saturating_sub(last.items).min(EDITED_ITEMS_MAX as u64) as usize;
        let result = if room > 0 {
            add_some(dataset, key, None, &rest[..room.min(rest.len())], &results)
        } else if filter::contains(filter, summary.hash(item.bytes())) {
            results.borrow_mut().push(Ok(false));
            continue;
        } else if !summary.is_scaling() {
            // Redis also propagates a command that has found its filter full, and an error would stop a replica.
            let is_full = CommandError::text("ERR non scaling filter is full");
            results.borrow_mut().push(if dataset.is_replaying() { Ok(false) } else { Err(is_full) });
            break;
        } else {
            let layer = last.next(summary).ok_or(CommandError::text("ERR problem inserting into filter"));
            layer.and_then(|layer| add_some(dataset, key, Some(layer), &rest[..1], &results))
        };
        is_counted = true;
        match result {
            // A replica must not continue without an item that its primary has.
            Err(error) if error == CommandError::NO_ROOM && dataset.is_replaying() => return Err(error),
            result => results.borrow_mut().extend(result.err().map(Err)),
        }
    }
    if !is_counted {
        dataset.touch(key);
    }
    Ok(results.into_inner())
}

/// Adds items that all fit into the last layer, or into a new one.
fn add_some(
    dataset: &mut Dataset,
    key: &Key<'_>,
    layer: Option<Layer>,
    items: &[Arg<'_>],
    results: &RefCell<Results>,
) -> Result<(), CommandError> {
    let grown_bytes = layer.map_or(0, |layer| layer.bytes);
    if grown_bytes as u64 > dataset.shards.memory().limit() {
        return Err(CommandError::NO_ROOM);
    }
    let change = ModuleChange::InPlace(&|filter| {
        layer.inspect(|layer| filter::push(filter, layer));
        let summary = Summary::of(&filter.head);
        results.borrow_mut().extend(items.iter().map(|item| {
            let hash = summary.hash(item.bytes());
            Ok((!filter::contains(filter, hash)).then(|| filter::insert(filter, hash)).is_some())
        }));
        Summary::of(&filter.head).items > summary.items
    });
    let propagate = &|send: SendCommand<'_>| {
        send(&Vec::from_iter([&b"BF.MADD"[..], key.bytes].into_iter().chain(items.iter().map(|it| it.bytes()))));
    };
    dataset.edit_module(key, &IDENTITY, &ModuleEdit { change, grown_bytes, propagate }).map(drop)
}

fn reply_all(results: &Results, reply: &mut Reply<'_>) {
    reply.array(results.len());
    for result in results {
        match result {
            Ok(is_new) => reply.boolean(*is_new),
            Err(error) => reply.error(error.as_str()),
        }
    }
}
