//! Runs a command that changes a document: computes the new text and the reply, and then stores both at once.

use interface::spec::{ACCESS_MODIFY, Keys, Spec, flag};
use interface::steps::{AT_ONCE_WORK_MAX, Computed, Cost, Output, Repeatable, reply_in_steps};
use interface::{Call, Dataset};
use keyspace::{Change, EventNames, SendCommand, Source};
use protocol::Reply;

use super::get::GET;
use super::request::{self, Context, Request, no_path_or};
use crate::encoding::IDENTITY;
use crate::meter::{Meter, Result, SCANNED_PER_WORK};
use crate::patch::{self, Overlaps, Patch};
use crate::path::Path;
use crate::render::{self, Form, Style};
use crate::text::{Place, Value};

/// The spec of a write with this name. Its notification has the same name.
pub const fn spec(name: &'static str, arity: i32, syntax: &'static str, summary: &'static str) -> Spec {
    /// The size of a small document is not known on other cores.
    const SMALL_BYTES: usize = 4096;
    Spec {
        name,
        arity,
        syntax,
        summary,
        flags: flag::WRITE,
        keys: Keys::one(ACCESS_MODIFY),
        events: EventNames::stored(name),
        may_be_long: Some(|request, bytes| {
            request::work(bytes.max(SMALL_BYTES), &request.args()[2..]) > AT_ONCE_WORK_MAX
        }),
        ..GET
    }
}

/// Like `spec`, for a write that is refused while memory is full.
pub const fn growing(name: &'static str, arity: i32, syntax: &'static str, summary: &'static str) -> Spec {
    Spec { flags: flag::WRITE | flag::DENYOOM, ..spec(name, arity, syntax, summary) }
}

#[derive(Default)]
pub enum Effect {
    #[default]
    None,
    Store(Vec<u8>),
    Remove,
}

/// What a command says about one value.
#[derive(Clone, Copy, Default)]
pub enum Answer {
    #[default]
    Null,
    Integer(i64),
    /// JSON text, as a range of `Outcome::texts`.
    Text(usize, usize),
}

/// How the answers make up the reply.
#[derive(Clone, Copy, Default)]
pub enum Layout {
    /// OK, or null if nothing has changed.
    #[default]
    Status,
    One(Answer),
    /// An array, with each text in this form.
    Each(Form),
    /// The text of a JSON array.
    Joined,
}

/// The result of a write.
#[derive(Default)]
pub struct Outcome {
    pub effect: Effect,
    pub layout: Layout,
    pub answers: Vec<Answer>,
    pub texts: Vec<u8>,
    /// The arguments after the key that concern only the reply, and are not propagated.
    pub local_args: usize,
}

impl Computed for Outcome {}

impl Effect {
    /// Stores a patched document, unless the patch is empty.
    pub fn of(patch: &Patch<'_>, root: Value<'_>) -> Effect {
        if patch.is_empty() {
            return Effect::None;
        }
        let mut value = IDENTITY.begin_flat(patch.length());
        patch.apply(root.text, 0..root.text.len(), &mut value);
        Effect::Store(value)
    }
}

/// Keeps a text for the reply.
pub fn answer(text: &[u8], texts: &mut Vec<u8>, meter: &Meter<'_>) -> Answer {
    meter.append(texts, text);
    Answer::Text(texts.len() - text.len(), texts.len())
}

/// An operation on each value of one kind that a path selects.
pub struct Edit<'a> {
    pub applies: fn(Value<'_>) -> bool,
    /// What the error of a legacy path says if there is no such value.
    pub missing: &'static str,
    /// What `Patch::insert_argument` inserts.
    pub argument: &'a [u8],
    /// Of several values, a legacy path answers for the one that this returns.
    pub answered: Choice,
}

type Choice = fn(Value<'_>, &[Place], fn(Value<'_>) -> bool) -> Option<usize>;
type Operation<'o> = &'o mut dyn FnMut(Value<'_>, &mut Patch<'_>, &mut Vec<u8>) -> Result<Answer>;

/// For `Edit::answered`: the last value that the path selects.
pub fn last_selected(root: Value<'_>, places: &[Place], applies: fn(Value<'_>) -> bool) -> Option<usize> {
    places.iter().rposition(|place| {
        root.meter.scan(0);
        applies(root.at(*place))
    })
}

impl Edit<'_> {
    /// `operation` also gets `Outcome::texts`.
    pub fn run(
        &self,
        (request, root): (&Request<'_>, Value<'_>),
        path: &Path,
        operation: Operation<'_>,
    ) -> Result<Outcome> {
        let (places, meter) = (path.select(root)?, request.meter);
        let mut answers = Vec::from_iter(places.iter().inspect(|_| meter.scan(0)).map(|_| Answer::Null));
        let mut patch = Patch::new(root.text.len(), request.context.bytes_max, self.argument, meter);
        let mut texts = Vec::new();
        patch::change_each(
            (root, &places),
            (self.applies, Overlaps::AreApplied),
            &mut patch,
            &mut |at, value, patch| operation(value, patch, &mut texts).map(|answer| answers[at] = answer),
        )?;
        let layout = match path.is_modern {
            true => Layout::Each(Form::Text),
            false => Layout::One(
                answers[(self.answered)(root, &places, self.applies).ok_or_else(|| no_path_or(self.missing))?],
            ),
        };
        Ok(Outcome { effect: Effect::of(&patch, root), layout, answers, texts, local_args: 0 })
    }
}

/// Runs a command that changes the document at its key.
pub fn run(
    dataset: &mut Dataset,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
    change: impl Fn(&Request<'_>) -> Result<Outcome> + Repeatable,
) -> Result<()> {
    run_erased(dataset, call, reply, Box::new(change))
}

type Write = dyn Fn(&Request<'_>) -> Result<Outcome> + Send + Sync;

fn run_erased(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>, change: Box<Write>) -> Result<()> {
    let (key, args, context) = (call.key(), call.args_from(2), Context::new(dataset, call, reply));
    let found = dataset.peek_module_value(&key, &IDENTITY);
    let (context, document) = (Context { is_wrong_type: found.is_none(), ..context }, found.unwrap_or(Source::Missing));
    let old_bytes = document.bytes().len();
    let mut outcome = request::with_sources(document, args, |sources| {
        dataset.steps(call).compute(sources, request::work(old_bytes, args), move |sources, stepper| {
            let meter = context.meter(sources, stepper);
            change(&Request { context, document: sources[0], args: &sources[1..], meter: &meter })
        })
    })??;
    let has_changed = !matches!(outcome.effect, Effect::None);
    match std::mem::take(&mut outcome.effect) {
        Effect::None => _ = dataset.touch(&key),
        Effect::Store(value) => {
            dataset.replace_flat((&key, &IDENTITY), (old_bytes, value), &|send| {
                propagate(call, outcome.local_args, send)
            })?;
        }
        Effect::Remove => {
            dataset.notify(&key, call.command.spec().events.stored);
            dataset.commit(Change::Remove { key })?;
        }
    }
    let returned = if matches!(outcome.layout, Layout::Status | Layout::One(_)) { 1 } else { outcome.answers.len() };
    let own_bytes = outcome.texts.len() + size_of_val(&outcome.answers[..]);
    let cost = Cost { work: outcome.texts.len() / SCANNED_PER_WORK, own_bytes, ..Cost::of(returned) };
    reply_in_steps(reply, &[], cost, move |_, out| outcome.reply(has_changed, out))
}

/// Sends a command as the client has given it.
pub fn propagate(call: &Call<'_>, local_args: usize, send: SendCommand<'_>) {
    let (name, args) = (call.command.name().to_uppercase(), call.args_from(2 + local_args));
    send(&Vec::from_iter([name.as_bytes(), call.arg(1)].into_iter().chain(args.iter().map(|arg| arg.bytes()))));
}

impl Outcome {
    fn reply(&self, has_changed: bool, out: &mut Output<'_, '_>) -> Result<()> {
        match self.layout {
            Layout::Status if has_changed => out.ok(),
            Layout::Status => out.null(),
            Layout::One(answer) => self.write(answer, Form::Text, out)?,
            Layout::Each(form) => {
                out.array(self.answers.len());
                self.answers.iter().try_for_each(|answer| self.write(*answer, form, out))?;
            }
            Layout::Joined => {
                let text = |answer: &Answer| match *answer {
                    Answer::Text(start, end) => &self.texts[start..end],
                    Answer::Null | Answer::Integer(_) => b"null",
                };
                Style::default().write_inner(out, &|sink| render::array(self.answers.iter().map(text), sink))?;
            }
        }
        Ok(())
    }

    fn write(&self, answer: Answer, form: Form, out: &mut Output<'_, '_>) -> Result<()> {
        match answer {
            Answer::Null => out.null(),
            Answer::Integer(number) => out.integer(number),
            Answer::Text(start, end) => {
                let meter = Meter::unlimited(out.stepper);
                form.write(out, Value::root(&self.texts[start..end], &meter), Style::default())?;
            }
        }
        render::check(out)
    }
}
