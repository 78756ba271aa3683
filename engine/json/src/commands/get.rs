//! The commands that return values: JSON.GET, JSON.MGET and JSON.RESP.

use std::collections::BTreeSet;
use std::ops::Range;

use interface::spec::{ACCESS_READ, Keys, Spec, flag};
use interface::steps::{Output, reply_in_steps};
use interface::{Call, CommandError, Dataset, source_of};
use item::MODULE_HEADER_BYTES;
use keyspace::Source;
use protocol::{Arg, LARGE_BULK_MIN, Reply};

use super::request::{self, Context, NO_PATH, Request, WRONG_TYPE};
use crate::encoding::IDENTITY;
use crate::meter::{Result, SCANNED_PER_WORK};
use crate::path::{self, Path};
use crate::render::{self, Form, Style};
use crate::text::{Place, Value, string};

pub const NO_FORMAT_IN_RESP2: CommandError = CommandError::text("ERR FORMAT argument is not supported on RESP2");
pub const BAD_FORMAT: CommandError = CommandError::text("ERR wrong reply format");

pub const GET: Spec = Spec {
    name: "json.get",
    arity: -2,
    syntax: "key [INDENT indent] [NEWLINE newline] [SPACE space] [FORMAT format] [path [path ...]]",
    flags: flag::READONLY | flag::COPY_READABLE,
    keys: Keys::one(ACCESS_READ),
    group: "json",
    since: "8.0.0",
    summary: "Returns the values that paths select in a JSON document.",
    complexity: "O(N) where N is the size of the document",
    ..Spec::PLAIN
};

pub fn get(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let is_in_array = match call.args_from(2) {
        [] => false,
        [path] if path::is_root(path.bytes()) => path::is_modern(path.bytes()),
        _ => return request::read_with(dataset, call, reply, (work, get_paths)),
    };
    match dataset.module_value(&call.key(), &IDENTITY).ok_or(WRONG_TYPE)? {
        Source::Missing => reply.null(),
        document => reply_whole(document, is_in_array, reply),
    }
    Ok(())
}

/// Writes a whole document. A large one goes out by reference.
#[inline]
fn reply_whole(document: Source<'_>, is_in_array: bool, reply: &mut Reply<'_>) {
    let (text, shared) = match document {
        Source::Flat(bytes) if bytes.len() >= LARGE_BULK_MIN => {
            (document.flat(), Some(bytes.slice(MODULE_HEADER_BYTES..)))
        }
        _ => (document.flat(), None),
    };
    if !is_in_array {
        return if let Some(shared) = shared { reply.large(&shared) } else { reply.bulk(text) };
    }
    reply.begin_bulk(text.len() + 2);
    reply.raw(b"[");
    // Only a connection takes a part of a string by reference.
    if let Some(shared) = shared.filter(|_| reply.may_defer()) {
        reply.raw_shared(shared)
    } else {
        reply.raw(text)
    }
    reply.raw(b"]\r\n");
}

/// Any argument may be a path, or whitespace that is repeated for each token.
fn work(document_bytes: usize, args: &[Arg<'_>]) -> usize {
    let is_styled = args.iter().any(|it| ["indent", "newline", "space"].iter().any(|word| is(it.bytes(), word)));
    let passes = |arg: &[u8]| path::passes(arg).saturating_add(if is_styled { arg.len() } else { 0 });
    let one = |arg: &[u8]| passes(arg).saturating_mul(document_bytes).saturating_add(arg.len()) / SCANNED_PER_WORK;
    args.iter().map(|arg| one(arg.bytes())).fold(args.len(), usize::saturating_add)
}

/// True if an argument is this keyword.
pub fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

/// The form that FORMAT names. `text` is the name of `Form::Text` for the command.
pub fn form_of(name: &[u8], text: &[u8]) -> Result<Form> {
    match name {
        b"EXPAND" => Ok(Form::Expanded),
        b"EXPAND1" => Ok(Form::Scalars),
        _ => (name == text).then_some(Form::Text).ok_or(BAD_FORMAT),
    }
}

fn get_paths(request: &Request<'_>, out: &mut Output<'_, '_>) -> Result<()> {
    let (mut paths, mut style, mut form, mut at) = (Vec::new(), Style::default(), Form::Text, 0);
    while let Some(arg) = request.arg(at) {
        request.meter.scan(0);
        at += 2;
        match arg {
            _ if is(arg, "format") && !request.context.is_resp3 && paths.is_empty() => return Err(NO_FORMAT_IN_RESP2),
            _ if is(arg, "format") => form = form_of(request.required(at - 1)?, b"STRING")?,
            _ if is(arg, "indent") => style.indent = request.required(at - 1)?,
            _ if is(arg, "newline") => style.newline = request.required(at - 1)?,
            _ if is(arg, "space") => style.space = request.required(at - 1)?,
            _ => {
                paths.extend((!is(arg, "noescape")).then_some(arg));
                at -= 1;
            }
        }
    }
    paths.extend(paths.is_empty().then_some(&b"."[..]));
    let Some(root) = request.root()? else {
        out.null();
        return Ok(());
    };
    match paths[..] {
        _ if form != Form::Text && request.context.is_resp3 => {
            let found = Found::of(root, &paths, false)?;
            render::check_cost(root, &found.places)?;
            out.array(paths.len());
            found.ranges.iter().try_for_each(|range| {
                out.array(range.as_ref().map_or(0, Range::len));
                found.values(range.clone().unwrap_or_default()).try_for_each(|value| form.write(out, value, style))
            })
        }
        [path] => one_path(out, root, &Path::parse(path, request.meter)?, style)?.ok_or(NO_PATH),
        _ => several_paths(out, root, paths, style),
    }
}

/// Writes what a path selects as text. Returns `None` instead if a legacy path selects nothing.
fn one_path(out: &mut Output<'_, '_>, root: Value<'_>, path: &Path, style: Style<'_>) -> Result<Option<()>> {
    let (places, first);
    let source: render::Source<'_> = if path.is_modern {
        places = path.select(root)?;
        &|sink| render::array(places.iter().map(|place| root.at(*place).bytes()), sink)
    } else {
        let Some(value) = path.first(root)? else { return Ok(None) };
        first = value.bytes();
        &|sink| sink(first)
    };
    style.write(out, style.measure(source, root.meter)?, source, root.meter).map(Some)
}

/// What each of several paths selects.
struct Found<'a> {
    root: Value<'a>,
    places: Vec<Place>,
    /// For each path, its part of `places`. Redis ignores an invalid path, which has `None`.
    ranges: Vec<Option<Range<usize>>>,
}

impl<'a> Found<'a> {
    /// With `is_legacy`, each path has to select a value, and only the first counts.
    fn of(root: Value<'a>, paths: &[&[u8]], is_legacy: bool) -> Result<Found<'a>> {
        let (mut places, mut ranges) = (Vec::new(), Vec::new());
        for text in paths {
            let (start, path) = (places.len(), Path::parse(text, root.meter).ok());
            match &path {
                Some(path) if is_legacy => places.push(path.first(root)?.ok_or(NO_PATH)?.place),
                Some(path) => path.select_into(root, &mut places)?,
                None => {}
            }
            ranges.push(path.map(|_| start..places.len()));
        }
        Ok(Found { root, places, ranges })
    }

    fn values(&self, range: Range<usize>) -> impl Iterator<Item = Value<'a>> {
        self.places[range].iter().map(|place| self.root.at(*place))
    }
}

/// Writes the text of an object that maps each path to what it selects.
fn several_paths(out: &mut Output<'_, '_>, root: Value<'_>, mut paths: Vec<&[u8]>, style: Style<'_>) -> Result<()> {
    let (mut seen, is_legacy) = (BTreeSet::new(), !paths.iter().any(|it| path::is_modern(it)));
    paths.retain(|path| {
        root.meter.stepper.look_up(path);
        seen.insert(*path)
    });
    let found = Found::of(root, &paths, is_legacy)?;
    let source: render::Source<'_> = &|sink| {
        let mut is_empty = true;
        for (path, range) in paths.iter().zip(&found.ranges).filter_map(|(path, it)| Some((path, it.clone()?))) {
            let mut name = Vec::from(if std::mem::take(&mut is_empty) { b"{" } else { b"," });
            string::quote(path, &mut name, root.meter);
            sink(&name).and_then(|()| sink(b":"))?;
            let mut texts = found.values(range).map(Value::bytes);
            if is_legacy { texts.try_for_each(&mut *sink)? } else { render::array(texts, sink)? }
        }
        sink(if is_empty { b"{}" } else { b"}" })
    };
    style.write(out, style.measure(source, root.meter)?, source, root.meter)
}

pub const MGET: Spec = Spec {
    name: "json.mget",
    arity: -3,
    syntax: "key [key ...] path",
    flags: flag::READONLY,
    keys: Keys { last: -2, ..Keys::every(1, ACCESS_READ) },
    summary: "Returns the values that a path selects in each of several JSON documents.",
    complexity: "O(N) where N is the size of the documents",
    ..GET
};

pub fn mget(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let (names, path) = call.args_from(1).split_at(call.len() - 2);
    let keys = names.iter().map(|name| dataset.key_of(call, name)).collect::<Result<Vec<_>>>()?;
    // Counts the accesses, and the hits and misses.
    keys.iter().for_each(|key| _ = dataset.read(key));
    let documents = keys.iter().map(|key| dataset.peek_module_value(key, &IDENTITY).unwrap_or(Source::Missing));
    let sources = Vec::from_iter([source_of(&path[0])].into_iter().chain(documents));
    let work = sources.iter().map(|it| request::work(it.bytes().len(), path)).fold(keys.len(), usize::saturating_add);
    let context = Context::new(dataset, call, reply);
    reply_in_steps(reply, &sources, request::cost(work), move |sources, out| {
        let (meter, style) = (context.meter(sources, out.stepper), Style::default());
        // As in Redis, an invalid path selects nothing.
        let path = Path::parse(sources[0].bytes(), &meter).ok();
        let mut selected = Vec::with_capacity(sources.len());
        let mut places = Vec::new();
        for document in &sources[1..] {
            let root = (!matches!(document, Source::Missing)).then(|| Value::root(document.flat(), &meter));
            let (start, both) = (places.len(), root.zip(path.as_ref()));
            match both {
                Some((root, path)) if path.is_modern => path.select_into(root, &mut places)?,
                Some((root, path)) => places.extend(path.first(root)?.map(|it| it.place)),
                None => meter.scan(0),
            }
            root.map_or(Ok(()), |root| render::check_cost(root, &places[start..]))?;
            selected.push(
                both.filter(|(_, path)| path.is_modern || places.len() > start).map(|it| (it, start..places.len())),
            );
        }
        out.array(selected.len());
        selected.into_iter().try_for_each(|found| match found {
            Some(((root, path), range)) => style.write_inner(out, &|sink| {
                let mut texts = places[range.clone()].iter().map(|place| root.at(*place).bytes());
                if path.is_modern { render::array(texts, sink) } else { texts.try_for_each(sink) }
            }),
            None => {
                out.null();
                render::check(out)
            }
        })
    })
}

pub const RESP: Spec = Spec {
    name: "json.resp",
    syntax: "key [path]",
    summary: "Returns the values that a path selects in a JSON document, as nested arrays.",
    ..GET
};

pub fn resp(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let work = |bytes: usize, args: &[Arg<'_>]| request::work(bytes, args).saturating_mul(4);
    let run: request::Read = |request, out| {
        let Some(root) = request.root()? else {
            out.null();
            return Ok(());
        };
        let (path, style) = (request.path(0)?, Style::default());
        if !path.is_modern {
            return Form::Tagged.write(out, path.first(root)?.ok_or(NO_PATH)?, style);
        }
        let places = path.select(root)?;
        render::check_cost(root, &places)?;
        out.array(places.len());
        places.into_iter().try_for_each(|place| Form::Tagged.write(out, root.at(place), style))
    };
    request::read_with(dataset, call, reply, (work, run))
}
