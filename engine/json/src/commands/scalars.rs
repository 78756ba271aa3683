//! The commands that change numbers, booleans and strings.

use std::cell::OnceCell;

use interface::spec::Spec;
use interface::{Call, CommandError, Dataset};
use protocol::Reply;

use super::request::{Request, expected};
use super::write::{self, Answer, Edit, Layout, Outcome};
use crate::meter::Result;
use crate::path::Path;
use crate::render::Form;
use crate::text::{Kind, Number, Value, string};

/// An operation on two integers, and the same on two floats.
type Arithmetic = (fn(i128, i128) -> Option<i128>, fn(f64, f64) -> f64);

const NUMBER_SYNTAX: &str = "key path number/double";

pub const NUMINCRBY: Spec =
    write::spec("json.numincrby", 4, NUMBER_SYNTAX, "Adds to each JSON number that a path selects.");

pub fn numincrby(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    write::run(dataset, call, reply, |request| calculate(request, (i128::checked_add, |a, b| a + b)))
}

pub const NUMMULTBY: Spec =
    write::spec("json.nummultby", 4, NUMBER_SYNTAX, "Multiplies each JSON number that a path selects.");

pub fn nummultby(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    write::run(dataset, call, reply, |request| calculate(request, (i128::checked_mul, |a, b| a * b)))
}

pub const NUMPOWBY: Spec =
    write::spec("json.numpowby", 4, NUMBER_SYNTAX, "Raises each JSON number that a path selects to a power.");

pub fn numpowby(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    write::run(dataset, call, reply, |request| {
        calculate(request, (|a, b| a.checked_pow(b.try_into().ok()?), f64::powf))
    })
}

fn calculate(request: &Request<'_>, (of_integers, of_floats): Arithmetic) -> Result<Outcome> {
    let (root, mut path, is_resp3) = (request.existing_root()?, request.path(0)?, request.context.is_resp3);
    path.is_modern |= is_resp3;
    let parse = || {
        let parsed = request.operand(1)?;
        let value = Value::root(&parsed.text, request.meter);
        (value.kind() == Kind::Number).then(|| value.number()).ok_or(CommandError::text("bad input number"))
    };
    let (edit, mut operand) = (edit_of(|it| it.kind() == Kind::Number, "does not contains a number"), None);
    let outcome = edit.run((request, root), &path, &mut |value, patch, texts| {
        // As in Redis, an invalid operand is an error only if it is needed.
        let result = match (value.number(), *operand.insert(operand.map_or_else(parse, Ok)?)) {
            (old @ Number::Integer(a), Number::Integer(b)) => {
                // Inside an array of integers, Redis lets any of them become unsigned.
                let may_be_unsigned = old.as_i64().is_none() || request.context.is_replayed;
                let fits = |it: &i128| i64::try_from(*it).is_ok() || may_be_unsigned && u64::try_from(*it).is_ok();
                Number::Integer(of_integers(a, b).filter(fits).ok_or(CommandError::text("ERR numeric overflow"))?)
            }
            (a, b) => {
                let float = Some(of_floats(a.as_f64(), b.as_f64())).filter(|it| it.is_finite());
                Number::Float(float.ok_or(CommandError::text("ERR result is not a number"))?)
            }
        };
        result.with_text(|text| {
            patch.replace(value.start()..value.end(), text).map(|()| write::answer(text, texts, value.meter))
        })
    })?;
    let layout = match outcome.layout {
        Layout::Each(_) if is_resp3 => Layout::Each(Form::Expanded),
        Layout::Each(_) => Layout::Joined,
        one => one,
    };
    Ok(Outcome { layout, ..outcome })
}

fn edit_of(applies: fn(Value<'_>) -> bool, missing: &'static str) -> Edit<'static> {
    Edit { applies, missing, argument: b"", answered: write::last_selected }
}

pub const TOGGLE: Spec = write::spec("json.toggle", 3, "key path", "Inverts each JSON boolean that a path selects.");

pub fn toggle(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    write::run(dataset, call, reply, |request| {
        let (root, path) = (request.existing_root()?, request.path(0)?);
        edit_of(|it| it.kind() == Kind::Boolean, "not a bool").run(
            (request, root),
            &path,
            &mut |value, patch, texts| {
                let text = if value.is_true() { "false" } else { "true" }.as_bytes();
                patch.replace(value.start()..value.end(), text)?;
                Ok(if path.is_modern {
                    Answer::Integer((!value.is_true()).into())
                } else {
                    write::answer(text, texts, value.meter)
                })
            },
        )
    })
}

pub const STRAPPEND: Spec =
    write::growing("json.strappend", -3, "key [path] value", "Appends to each JSON string that a path selects.");

pub fn strappend(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    write::run(dataset, call, reply, |request| {
        let (root, has_path) = (request.existing_root()?, request.args.len() > 1);
        let path = if has_path { request.path(0)? } else { Path::default() };
        let suffix = request.operand(usize::from(has_path));
        let suffix = suffix.and_then(|it| if it.text[0] == b'"' { Ok(it.text) } else { Err(expected("string")) });
        let (argument, length) = (suffix.as_ref().map_or(&[][..], |it| &it[1..it.len() - 1]), OnceCell::new());
        let edit = Edit { argument, ..edit_of(|it| it.kind() == Kind::String, "not a string") };
        edit.run((request, root), &path, &mut |value, patch, _| {
            let suffix = suffix.as_ref().map_err(|error| CommandError::new(error.as_str().to_owned()))?;
            let (at, added) = (value.end() - 1, length.get_or_init(|| string::length(suffix, value.meter)));
            patch.insert_argument(at..at, b"")?;
            Ok(Answer::Integer((string::length(value.onward(), value.meter) + added) as i64))
        })
    })
}
