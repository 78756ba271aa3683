//! The commands that store and remove values: JSON.SET, JSON.MSET, JSON.MERGE, JSON.DEL and JSON.CLEAR.

use std::collections::BTreeMap;

use interface::spec::{ACCESS_UPDATE, Keys, Spec};
use interface::steps::AT_ONCE_WORK_MAX;
use interface::{Call, CommandError, Dataset, source_of};
use keyspace::{SendCommand, Source, Stepper};
use protocol::{Arg, Reply};

use super::get::is;
use super::request::{self, Context, Request, WRONG_TYPE};
use super::write::{self, Answer, Effect, Layout, Outcome};
use crate::encoding::{self, IDENTITY};
use crate::meter::{Meter, Result};
use crate::patch::{self, Overlaps, Patch};
use crate::path::{self, Path, Segment};
use crate::text::{self, FloatType, Kind, Parsed, Value};

const NOT_AT_ROOT: CommandError = CommandError::text("ERR new objects must be created at the root");

/// The options of JSON.SET.
#[derive(Clone, Copy, Default)]
struct Options {
    /// True with XX, and false with NX.
    must_exist: Option<bool>,
    floats: Option<FloatType>,
}

impl Options {
    /// Parses the arguments after the value. JSON.MERGE has only FORMAT.
    fn parse(call: &Call<'_>) -> Result<Options> {
        let (mut options, mut args) = (Options::default(), call.args_from(4).iter().map(|arg| arg.bytes()));
        while let Some(arg) = args.next() {
            let mut next = || args.next().ok_or_else(|| CommandError::arity(call.command));
            match arg {
                _ if is(arg, "format") => match next()? {
                    b"JSON" | b"STRING" => {}
                    b"BSON" => return Err(CommandError::text("ERR FORMAT BSON is not supported; send JSON text")),
                    _ => return Err(CommandError::text("ERR wrong format")),
                },
                _ if !call.is(&SET) => return Err(CommandError::SYNTAX),
                _ if (is(arg, "nx") || is(arg, "xx")) && options.must_exist.is_none() => {
                    options.must_exist = Some(is(arg, "xx"));
                }
                _ if is(arg, "fpha") => {
                    use FloatType::{BF16, F16, F32, F64};
                    let (name, types) = (next()?, [("bf16", BF16), ("fp16", F16), ("fp32", F32), ("fp64", F64)]);
                    let found = types.into_iter().find(|(it, _)| is(name, it));
                    options.floats = Some(found.ok_or(CommandError::text("ERR invalid FPHA type"))?.1);
                }
                _ => return Err(CommandError::SYNTAX),
            }
        }
        Ok(options)
    }
}

pub const SET: Spec = Spec {
    keys: Keys::one(ACCESS_UPDATE),
    ..write::growing(
        "json.set",
        -4,
        "key path value [condition: NX | XX] [FPHA <type: BF16 | FP16 | FP32 | FP64>]",
        "Sets a JSON document, or the values that a path selects in it.",
    )
};

pub fn set(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let options = Options::parse(call)?;
    if !path::is_root(call.arg(2)) {
        return write::run(dataset, call, reply, move |request| {
            let (root, value) = (request.root()?, text::parse(request.required(1)?, options.floats, request.meter)?);
            let effect = match root {
                None if options.must_exist == Some(true) => Effect::None,
                None => return Err(NOT_AT_ROOT),
                Some(root) => set_values(request, root, &value, options.must_exist)?,
            };
            Ok(Outcome { effect, ..Outcome::default() })
        });
    }
    // The old text is neither read nor decompressed.
    let (key, args, bytes_max) = (call.key(), call.args_from(2), Context::new(dataset, call, reply).bytes_max);
    let old_bytes = dataset.stored_module_bytes(&key, &IDENTITY).ok_or(WRONG_TYPE)?;
    let work = request::work(0, &args[..2]);
    let value = dataset.steps(call).compute(&[source_of(&args[1])], work, move |sources, stepper| {
        let meter = Meter::unlimited(stepper);
        to_document(&text::parse(sources[0].bytes(), options.floats, &meter)?, bytes_max, &meter)
    })??;
    if options.must_exist.is_some_and(|must_exist| must_exist != (old_bytes > 0)) {
        dataset.touch(&key);
        reply.null();
        return Ok(());
    }
    dataset.replace_flat((&key, &IDENTITY), (old_bytes, value), &|send| write::propagate(call, 0, send))?;
    reply.ok();
    Ok(())
}

#[inline]
fn to_document(value: &Parsed<'_>, bytes_max: usize, meter: &Meter<'_>) -> Result<Vec<u8>> {
    if value.text.len() > bytes_max {
        Err(patch::too_large(bytes_max))
    } else {
        Ok(encoding::to_stored(&value.text, meter))
    }
}

/// Sets the values that the path of a request selects, or else adds a member.
fn set_values(request: &Request<'_>, root: Value<'_>, value: &Parsed<'_>, must_exist: Option<bool>) -> Result<Effect> {
    let (path, mut patch) =
        (request.path(0)?, Patch::new(root.text.len(), request.context.bytes_max, &value.text, root.meter));
    let places = if must_exist == Some(false) { Vec::new() } else { path.select(root)? };
    patch::change_each((root, &places), (|_| true, Overlaps::AreSkipped), &mut patch, &mut |_, old, patch| {
        patch::check_depth(old.place.depth, value.depth)?;
        patch.insert_argument(old.start()..old.end(), b"")
    })?;
    if places.is_empty() && must_exist != Some(true) {
        add_member(root, path, value, &mut patch)?;
    }
    Ok(Effect::of(&patch, root))
}

/// Adds the member that a path names, if its object exists and lacks it.
fn add_member(root: Value<'_>, mut path: Path, value: &Parsed<'_>, patch: &mut Patch<'_>) -> Result<()> {
    let is_single = |segment: &Segment| match segment {
        Segment::Names(names) => names.len() == 1,
        Segment::Indexes(indexes) => indexes.len() == 1,
        Segment::Slice { .. } | Segment::Children | Segment::Descendants | Segment::Filter(_) => false,
    };
    if !path.segments.iter().all(is_single) {
        return Err(CommandError::text("Err wrong static path"));
    }
    let Some(Segment::Names(names)) = path.segments.pop_if(|last| matches!(last, Segment::Names(_))) else {
        return path.first(root)?.map(drop).ok_or(CommandError::text("ERR array index out of range"));
    };
    let lacks_it = |it: &Value<'_>| it.kind() == Kind::Object && it.member(&names[0]).is_none();
    let Some(object) = path.first(root)?.filter(lacks_it) else { return Ok(()) };
    patch::check_depth(object.place.depth + 1, value.depth)?;
    let (comma, at) = (if object.is_empty() { "" } else { "," }, object.end() - 1);
    patch.insert_argument(at..at, &[comma.as_bytes(), &names[0], b":"].concat())
}

pub const MSET: Spec = Spec {
    keys: Keys::every(3, ACCESS_UPDATE),
    may_be_long: Some(|request, bytes| mset_work(&request.args()[1..], |_| bytes) > AT_ONCE_WORK_MAX),
    complexity: "O(N) where N is the size of the documents",
    ..write::growing("json.mset", -4, "key path value [key path value ...]", "Does several JSON.SETs atomically.")
};

fn mset_work(triples: &[Arg<'_>], document_bytes: impl Fn(usize) -> usize) -> usize {
    let works = triples.chunks(3).enumerate().map(|(number, it)| request::work(document_bytes(number), &it[1..]));
    works.fold(triples.len(), usize::saturating_add)
}

pub fn mset(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (triples, []) = call.args_from(1).as_chunks::<3>() else { return Err(CommandError::arity(call.command)) };
    let keys = triples.iter().map(|[name, ..]| dataset.key_of(call, name)).collect::<Result<Vec<_>>>()?;
    // For each key, the numbers of its triples. Each sees the result of those before it.
    let mut by_key = BTreeMap::<&[u8], Vec<usize>>::new();
    keys.iter().enumerate().for_each(|(number, key)| by_key.entry(key.bytes).or_default().push(number));
    let mut groups = Vec::from_iter(by_key.into_values());
    groups.sort_unstable();
    let mut sources = Vec::with_capacity(call.len());
    for (key, [_, path, value]) in keys.iter().zip(triples) {
        sources.extend([
            dataset.peek_module_value(key, &IDENTITY).ok_or(WRONG_TYPE)?,
            source_of(path),
            source_of(value),
        ]);
    }
    let old_bytes = Vec::from_iter(sources.iter().step_by(3).map(|it| it.bytes().len()));
    let (context, work) = (Context::new(dataset, call, reply), mset_work(call.args_from(1), |at| old_bytes[at]));
    let changed = dataset.steps(call).compute(&sources, work, move |sources, stepper| {
        groups.into_iter().map(|numbers| set_in_turn(context, sources, numbers, stepper)).collect::<Result<Vec<_>>>()
    })??;
    dataset.as_one_operation(|dataset| {
        let stored =
            changed.iter().filter_map(|(numbers, value)| Some((keys[*numbers.first()?].bytes, Arg::new(value))));
        dataset.admit_strings(stored)?;
        for (numbers, value) in changed.into_iter().filter(|(numbers, _)| !numbers.is_empty()) {
            let propagate = &|send: SendCommand<'_>| {
                let all = numbers.iter().map(|number| triples[*number].map(Arg::bytes));
                all.for_each(|[key, path, value]| send(&[b"JSON.MSET", key, path, value]));
            };
            dataset.replace_flat((&keys[numbers[0]], &IDENTITY), (old_bytes[numbers[0]], value), propagate)?;
        }
        reply.ok();
        Ok(())
    })
}

/// Applies the triples of one key. Returns the numbers of those that have changed it, and its new value.
fn set_in_turn(
    context: Context,
    sources: &[Source<'_>],
    numbers: Vec<usize>,
    stepper: &Stepper<'_>,
) -> Result<(Vec<usize>, Vec<u8>)> {
    let (mut applied, mut stored) = (Vec::new(), Vec::new());
    for number in numbers {
        let document = if applied.is_empty() { sources[number * 3] } else { Source::Bytes(&stored) };
        let args = &sources[number * 3 + 1..][..2];
        let meter = context.meter(&[document, args[0], args[1]], stepper);
        let request = Request { context, document, args, meter: &meter };
        let effect = match path::is_root(args[0].bytes()) {
            true => Effect::Store(to_document(&request.value(1)?, context.bytes_max, &meter)?),
            false => set_values(&request, request.root()?.ok_or(NOT_AT_ROOT)?, &request.value(1)?, None)?,
        };
        if let Effect::Store(value) = effect {
            applied.push(number);
            stored = value;
        }
    }
    Ok((applied, stored))
}

pub const MERGE: Spec = Spec {
    keys: SET.keys,
    ..write::growing(
        "json.merge",
        -4,
        "key path value [FORMAT format]",
        "Applies a JSON merge patch to the values that a path selects.",
    )
};

pub fn merge(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    Options::parse(call)?;
    write::run(dataset, call, reply, |request| {
        let (root, value, bytes_max) = (request.root()?, request.value(1)?, request.context.bytes_max);
        let Some(root) = root else {
            request.arg(0).filter(|it| path::is_root(it)).ok_or(NOT_AT_ROOT)?;
            return Ok(Outcome {
                effect: Effect::Store(to_document(&value, bytes_max, request.meter)?),
                ..Outcome::default()
            });
        };
        let (path, mut patch) = (request.path(0)?, Patch::new(root.text.len(), bytes_max, &value.text, root.meter));
        let (places, mut merged) = (path.select(root)?, Vec::new());
        patch::change_each((root, &places), (|_| true, Overlaps::AreApplied), &mut patch, &mut |_, old, patch| {
            patch::check_depth(old.place.depth, value.depth)?;
            merged.clear();
            text::merge(Some(old), Value::root(&value.text, old.meter), &mut merged);
            patch.replace(old.start()..old.end(), &merged)
        })?;
        if places.is_empty() {
            add_member(root, path, &value, &mut patch)?;
        }
        Ok(Outcome { effect: Effect::of(&patch, root), ..Outcome::default() })
    })
}

pub const DEL: Spec =
    write::spec("json.del", -2, "key [path]", "Deletes a JSON document, or the values that a path selects.");
pub const FORGET: Spec = Spec { name: "json.forget", summary: "The same as JSON.DEL.", ..DEL };

pub fn del(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    write::run(dataset, call, reply, |request| {
        let Some(root) = request.root()? else { return Ok(counted(Effect::None, 0)) };
        if request.arg(0).is_none_or(path::is_root) {
            return Ok(counted(Effect::Remove, 1));
        }
        let (patch, count) = change_outermost(request, root, |_| true, |value, patch| patch.remove_child(value))?;
        // As in Redis, the key goes with the last element or member of the root.
        Ok(counted(if count > 0 && patch.length() == 2 { Effect::Remove } else { Effect::of(&patch, root) }, count))
    })
}

pub const CLEAR: Spec = write::spec(
    "json.clear",
    -2,
    "key [path]",
    "Empties the arrays and objects that a path selects, and zeroes numbers.",
);

pub fn clear(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    if call.len() > 3 {
        return Err(CommandError::arity(call.command));
    }
    write::run(dataset, call, reply, |request| {
        let has_content = |value: Value<'_>| match value.kind() {
            Kind::Array | Kind::Object => !value.is_empty(),
            Kind::Number => value.number().as_f64() != 0.0,
            Kind::Null | Kind::Boolean | Kind::String => false,
        };
        let root = request.existing_root()?;
        let (patch, count) = change_outermost(request, root, has_content, |value, patch| match value.kind() {
            Kind::Number => patch.replace(value.start()..value.end(), b"0"),
            _ => patch.replace(value.start() + 1..value.end() - 1, b""),
        })?;
        Ok(counted(Effect::of(&patch, root), count))
    })
}

/// Changes the selected values that lie in no other, and counts them.
fn change_outermost<'a>(
    request: &Request<'a>,
    root: Value<'a>,
    applies: fn(Value<'_>) -> bool,
    change: fn(Value<'_>, &mut Patch<'_>) -> Result<()>,
) -> Result<(Patch<'a>, i64)> {
    let (places, mut count) = (request.path(0)?.select(root)?, 0);
    let mut patch = Patch::new(root.text.len(), request.context.bytes_max, b"", request.meter);
    patch::change_each((root, &places), (applies, Overlaps::AreSkipped), &mut patch, &mut |_, value, patch| {
        count += 1;
        change(value, patch)
    })?;
    Ok((patch, count))
}

fn counted(effect: Effect, count: i64) -> Outcome {
    Outcome { effect, layout: Layout::One(Answer::Integer(count)), ..Outcome::default() }
}
