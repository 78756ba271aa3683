//! The commands that change arrays: JSON.ARRAPPEND, JSON.ARRINSERT, JSON.ARRPOP and JSON.ARRTRIM.

use interface::spec::Spec;
use interface::{Call, CommandError, Dataset};
use protocol::Reply;

use super::get::{self, NO_FORMAT_IN_RESP2};
use super::request::Request;
use super::write::{self, Answer, Edit, Layout, Outcome};
use crate::meter::Result;
use crate::patch::{self, Patch};
use crate::path;
use crate::render::Form;
use crate::text::{Kind, Place, Value};

const ARRAYS: Edit<'static> =
    Edit { applies: |it| it.kind() == Kind::Array, missing: "not an array", argument: b"", answered: last_changed };

/// The array that Redis changes last: the outermost, under the highest name or the lowest index.
fn last_changed(root: Value<'_>, places: &[Place], applies: fn(Value<'_>) -> bool) -> Option<usize> {
    let meter = root.meter;
    let mut order = meter.order(places.len(), |a, b| places[a].start.cmp(&places[b].start));
    order.retain(|number| {
        meter.scan(0);
        applies(root.at(places[*number as usize]))
    });
    let from = |start: usize| &order[order.partition_point(|it| (places[*it as usize].start as usize) < start)..];
    let next_start = |value: Value<'_>| from(value.start()).first().map(|it| places[*it as usize].start as usize);
    let mut value = root;
    while order.len() > 1 && next_start(value)? != value.start() {
        let mut holders = value.children().filter(|child| next_start(*child).is_some_and(|start| start < child.end()));
        let unquoted = |child: &Value<'_>| (child.place.member as usize + 1, child.start() - 2);
        value = match value.kind() {
            Kind::Array => holders.next(),
            _ => holders.max_by_key(|child| &root.text[unquoted(child).0..unquoted(child).1]),
        }?;
    }
    let first = from(value.start()).first()?;
    let same = from(value.start()).iter().take_while(|it| places[**it as usize].start == places[*first as usize].start);
    same.last().map(|number| *number as usize)
}

/// Inserts the values from argument `first` on into each selected array, before `index` or else at the end.
fn insert(request: &Request<'_>, first: usize, index: Option<i64>) -> Result<Outcome> {
    let (mut joined, mut depth, meter) = (Vec::new(), 0, request.meter);
    for at in first..request.args.len() {
        let value = request.value(at)?;
        meter.append(&mut joined, if at > first { b"," } else { b"" });
        meter.append(&mut joined, &value.text);
        depth = depth.max(value.depth);
    }
    let answered = if index.is_some() { last_changed } else { write::last_selected };
    let (edit, root) = (Edit { argument: &joined, answered, ..ARRAYS }, request.existing_root()?);
    edit.run((request, root), &request.path(0)?, &mut |array, patch, _| {
        let len = array.len();
        let index =
            index.map_or(Some(len), |it| if it < 0 { len.checked_add_signed(it as isize) } else { Some(it as usize) });
        let index = index.filter(|it| *it <= len).ok_or(CommandError::text("ERR index out of bounds"))?;
        patch::check_depth(array.place.depth + 1, depth)?;
        match (index < len).then(|| array.children().nth(index)).flatten().map(Value::start) {
            Some(at) => patch.insert_argument(at..at, b"").and_then(|()| patch.replace(at..at, b","))?,
            None => {
                let at = array.end() - 1;
                patch.insert_argument(at..at, if len > 0 { b"," } else { b"" })?;
            }
        }
        Ok(Answer::Integer((len + request.args.len() - first) as i64))
    })
}

pub const ARRAPPEND: Spec = write::growing(
    "json.arrappend",
    -4,
    "key path value [value ...]",
    "Appends values to each JSON array that a path selects.",
);

pub fn arrappend(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    write::run(dataset, call, reply, |request| insert(request, 1, None))
}

pub const ARRINSERT: Spec = write::growing(
    "json.arrinsert",
    -5,
    "key path index value [value ...]",
    "Inserts values before an index of each JSON array that a path selects.",
);

pub fn arrinsert(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    write::run(dataset, call, reply, |request| insert(request, 2, Some(request.integer(1)?)))
}

/// The element that an index means, or the nearest. It is 0 for an empty array.
fn nearest(index: i64, len: usize) -> usize {
    if index < 0 {
        len.saturating_sub(index.unsigned_abs() as usize)
    } else {
        len.saturating_sub(1).min(index as usize)
    }
}

pub const ARRPOP: Spec = write::spec(
    "json.arrpop",
    -2,
    "key [FORMAT format] [element: path [index]]",
    "Removes and returns an element of each JSON array that a path selects.",
);

pub fn arrpop(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    write::run(dataset, call, reply, |request| {
        let format = request.arg(1).filter(|_| request.arg(0).is_some_and(|it| get::is(it, "format")));
        let (form, local_args) =
            format.map_or(Ok((Form::Text, 0)), |it| get::form_of(it, b"STRINGS").map(|it| (it, 2)))?;
        if format.is_some() && !request.context.is_resp3 && !request.context.is_replayed {
            return Err(NO_FORMAT_IN_RESP2);
        }
        if form != Form::Text && !request.arg(local_args).is_some_and(path::is_modern) {
            return Err(CommandError::text("Legacy paths are supported only with FORMAT STRINGS"));
        }
        let (root, path) = (request.existing_root()?, request.path(local_args)?);
        // As in Redis, an invalid index means the last element.
        let index = request.integer(local_args + 1).unwrap_or(-1);
        let outcome = ARRAYS.run((request, root), &path, &mut |array, patch, texts| {
            let Some(element) = array.children().nth(nearest(index, array.len())) else { return Ok(Answer::Null) };
            patch.remove_child(element).map(|()| write::answer(element.bytes(), texts, array.meter))
        })?;
        Ok(Outcome { layout: if path.is_modern { Layout::Each(form) } else { outcome.layout }, local_args, ..outcome })
    })
}

pub const ARRTRIM: Spec = write::spec(
    "json.arrtrim",
    5,
    "key path start stop/integer",
    "Trims each JSON array that a path selects to a range of indexes.",
);

pub fn arrtrim(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    write::run(dataset, call, reply, |request| {
        let (start, stop) = (request.integer(1)?, request.integer(2)?);
        ARRAYS.run((request, request.existing_root()?), &request.path(0)?, &mut |array, patch, _| {
            trim(array, start, stop, patch).map(|len| Answer::Integer(len as i64))
        })
    })
}

/// Returns the new length.
fn trim(array: Value<'_>, start: i64, stop: i64, patch: &mut Patch<'_>) -> Result<usize> {
    let len = array.len();
    let (first, last) = (if start < 0 { nearest(start, len) } else { start as usize }, nearest(stop, len));
    let (inside, mut kept) = (array.start() + 1..array.end() - 1, array.children().take(last + 1).skip(first));
    let Some(head) = kept.next() else { return patch.replace(inside, b"").map(|()| 0) };
    patch.replace(inside.start..head.start(), b"")?;
    patch.replace(kept.last().unwrap_or(head).end()..inside.end, b"")?;
    Ok(last + 1 - first)
}
