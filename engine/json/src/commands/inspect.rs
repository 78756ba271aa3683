//! The commands that describe values: their type, length, names, size, and the index of an element.

use interface::spec::{ACCESS_READ, Keys, Spec};
use interface::steps::Output;
use interface::{Call, CommandError, Dataset};
pub use interface::{container, help};
use protocol::Reply;

use super::get::GET;
use super::request::{self, NO_KEY, NO_PATH, Request, expected, no_path_or};
use crate::meter::Result;
use crate::render;
use crate::text::{self, Kind, Number, Numbers, Value, string};

/// The value of a legacy path. With `is_lenient`, an invalid path selects nothing.
fn first<'a>(request: &Request<'a>, root: Value<'a>, is_lenient: bool) -> Result<Option<Value<'a>>> {
    match request.path(0) {
        Err(_) if is_lenient => Ok(None),
        path => path?.first(root),
    }
}

/// Writes an array with a number for each selected value, or null where `number` has none.
fn each_number(
    (request, root): (&Request<'_>, Value<'_>),
    out: &mut Output<'_, '_>,
    number: impl Fn(Value<'_>) -> Result<Option<i64>>,
) -> Result<()> {
    let mut numbers = Vec::new();
    for place in request.path(0)?.select(root)? {
        request.meter.scan(0);
        request.meter.push(&mut numbers, number(root.at(place))?);
        request.meter.check()?;
    }
    out.array(numbers.len());
    numbers.into_iter().try_for_each(|number| {
        write_number(out, number);
        render::check(out)
    })
}

fn write_number(out: &mut Output<'_, '_>, number: Option<i64>) {
    if let Some(number) = number { out.integer(number) } else { out.null() }
}

/// The length of a string, array or object, if the value is of this kind.
fn length(value: Value<'_>, kind: Kind) -> Option<i64> {
    let length = || if kind == Kind::String { string::length(value.onward(), value.meter) } else { value.len() };
    (value.kind() == kind).then(|| length() as i64)
}

/// How a command for lengths fails.
struct Errors {
    /// With a modern path.
    no_key: CommandError,
    /// With a legacy path. `None` replies with null.
    no_path: Option<CommandError>,
    other_kind: fn() -> CommandError,
}

fn reply_length(request: &Request<'_>, out: &mut Output<'_, '_>, kind: Kind, errors: Errors) -> Result<()> {
    let root = request.root()?;
    if request.is_modern() {
        return each_number((request, root.ok_or(errors.no_key)?), out, |value| Ok(length(value, kind)));
    }
    let found = root.map(|root| first(request, root, errors.no_path.is_none())).transpose()?;
    let length = match (found, errors.no_path) {
        (Some(Some(value)), _) => Some(length(value, kind).ok_or_else(errors.other_kind)?),
        (Some(None), Some(error)) => return Err(error),
        _ => None,
    };
    write_number(out, length);
    Ok(())
}

pub const STRLEN: Spec = Spec {
    name: "json.strlen",
    syntax: "key [path]",
    summary: "Returns the length in bytes of each JSON string that a path selects.",
    ..GET
};

pub fn strlen(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    request::read(dataset, call, reply, |request, out| {
        let errors = Errors { no_key: NO_KEY, no_path: Some(NO_PATH), other_kind: || expected("string") };
        reply_length(request, out, Kind::String, errors)
    })
}

pub const ARRLEN: Spec =
    Spec { name: "json.arrlen", summary: "Returns the length of each JSON array that a path selects.", ..STRLEN };

pub fn arrlen(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    request::read(dataset, call, reply, |request, out| {
        let errors = Errors { no_key: NO_KEY, no_path: Some(NO_PATH), other_kind: || no_path_or("not an array") };
        reply_length(request, out, Kind::Array, errors)
    })
}

pub const OBJLEN: Spec = Spec {
    name: "json.objlen",
    summary: "Returns the number of members of each JSON object that a path selects.",
    ..STRLEN
};

const NO_OBJECT: CommandError = CommandError::text("ERR Path does not exist or not an object");

pub fn objlen(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    request::read(dataset, call, reply, |request, out| {
        let errors = Errors { no_key: NO_OBJECT, no_path: None, other_kind: || expected("object") };
        reply_length(request, out, Kind::Object, errors)
    })
}

pub const OBJKEYS: Spec = Spec {
    name: "json.objkeys",
    summary: "Returns the names of the members of each JSON object that a path selects.",
    ..STRLEN
};

pub fn objkeys(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    fn write_names(out: &mut Output<'_, '_>, value: Option<Value<'_>>) -> Result<()> {
        match value.filter(|it| it.kind() == Kind::Object) {
            Some(object) => {
                out.array(object.len());
                object.children().try_for_each(|child| render::content(out, child.name(), object.meter))?;
            }
            None => out.null(),
        }
        render::check(out)
    }
    request::read(dataset, call, reply, |request, out| {
        if request.is_modern() {
            let root = request.existing_root()?;
            let places = request.path(0)?.select(root)?;
            render::check_cost(root, &places)?;
            out.array(places.len());
            return places.into_iter().try_for_each(|place| write_names(out, Some(root.at(place))));
        }
        match request.root()?.map_or(Ok(None), |root| first(request, root, true))? {
            Some(value) if value.kind() != Kind::Object => Err(NO_OBJECT),
            found => write_names(out, found),
        }
    })
}

pub const TYPE: Spec =
    Spec { name: "json.type", summary: "Returns the type of each JSON value that a path selects.", ..STRLEN };

pub fn kind(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    request::read(dataset, call, reply, |request, out| {
        let root = request.root()?;
        let places = match root {
            Some(root) if request.is_modern() => Some(request.path(0)?.select(root)?),
            Some(root) => first(request, root, true)?.map(|value| vec![value.place]),
            None => None,
        };
        if request.context.is_resp3 {
            out.array(1);
        }
        let Some((root, places)) = root.zip(places) else {
            out.null();
            return Ok(());
        };
        if request.is_modern() {
            out.array(places.len());
        }
        places.into_iter().try_for_each(|place| {
            out.bulk(type_name(root.at(place)).as_bytes());
            render::check(out)
        })
    })
}

fn type_name(value: Value<'_>) -> &'static str {
    match value.kind() {
        Kind::Null => "null",
        Kind::Boolean => "boolean",
        Kind::Number if matches!(value.number(), Number::Integer(_)) => "integer",
        Kind::Number => "number",
        Kind::String => "string",
        Kind::Array => "array",
        Kind::Object => "object",
    }
}

pub const ARRINDEX: Spec = Spec {
    name: "json.arrindex",
    arity: -4,
    syntax: "key path value [range: start [stop/integer]]",
    summary: "Returns the first index of a value in each JSON array that a path selects.",
    ..GET
};

pub fn arrindex(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    request::read(dataset, call, reply, |request, out| {
        let bound = |at| request.arg(at).map_or(Ok(0), |_| request.integer(at));
        let (start, stop) = (bound(2)?, bound(3)?);
        if request.args.len() > 4 {
            return Err(CommandError::arity(request.context.command));
        }
        let wanted = request.operand(1)?;
        let (wanted, root) = (Value::root(&wanted.text, request.meter), request.root()?.ok_or(NO_PATH)?);
        let index = |it: Value<'_>| (it.kind() == Kind::Array).then(|| index_of(it, wanted, start, stop)).transpose();
        if request.is_modern() {
            return each_number((request, root), out, index);
        }
        out.integer(index(first(request, root, false)?.ok_or(NO_PATH)?)?.ok_or_else(|| expected("array"))?);
        Ok(())
    })
}

/// Searches from `start` to before `stop`, where 0 is the end. Returns -1 if it finds nothing.
fn index_of(array: Value<'_>, wanted: Value<'_>, start: i64, stop: i64) -> Result<i64> {
    let len = if (start, stop) == (0, 0) { i64::MAX } else { array.len() as i64 };
    let start = if start < 0 { len + start } else { start.min(len - 1) };
    let stop = if stop <= 0 { len + stop } else { stop };
    for (index, element) in (0..stop).zip(array.children()).filter(|(index, _)| *index >= start) {
        if text::are_equal(element, wanted, Numbers::ByValueAndType)? {
            return Ok(index);
        }
    }
    Ok(-1)
}

pub const DEBUG: Spec = Spec {
    name: "json.debug",
    arity: -2,
    group: GET.group,
    since: GET.since,
    summary: "A container for commands that inspect JSON documents.",
    ..Spec::PLAIN
};

pub const DEBUG_HELP: Spec =
    Spec { name: "json.debug|help", arity: 2, summary: "Returns help text for the subcommands.", ..DEBUG };

pub const DEBUG_MEMORY: Spec = Spec {
    name: "json.debug|memory",
    arity: -3,
    keys: Keys::at(2, ACCESS_READ),
    summary: "Returns the size in bytes of each JSON value that a path selects, before compression.",
    ..STRLEN
};

pub fn memory(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    request::read(dataset, call, reply, |request, out| {
        let size = |value: Value<'_>| value.bytes().len() as i64;
        match (request.root()?, request.is_modern()) {
            (Some(root), true) => each_number((request, root), out, |value| Ok(Some(size(value))))?,
            (Some(root), false) => out.integer(size(first(request, root, false)?.ok_or(NO_PATH)?)),
            (None, true) => out.array(0),
            (None, false) => out.integer(0),
        }
        Ok(())
    })
}
