//! What a command's function gets, and how a read runs it.

use interface::spec::Command;
use interface::steps::{Cost, Output, reply_in_steps};
use interface::text::number;
use interface::{Call, CommandError, Dataset, source_of};
use keyspace::{BYTES_PER_WORK, FLAT_BYTES_MAX, Source, Stepper};
use protocol::{Arg, Reply, Version};

use crate::encoding::IDENTITY;
use crate::meter::{Meter, Result, SCANNED_PER_WORK};
use crate::path::{self, Path};
use crate::text::{self, Parsed, Value};

pub const WRONG_TYPE: CommandError = CommandError::text("Existing key has wrong Redis type");
pub const NO_KEY: CommandError = CommandError::text("ERR could not perform this operation on a key that doesn't exist");
pub const NO_PATH: CommandError = CommandError::text("ERR Path does not exist");

/// The error of a legacy path that selects no value of the right kind.
pub fn no_path_or(reason: &str) -> CommandError {
    CommandError::new(format!("ERR Path does not exist or {reason}"))
}

pub fn expected(kind: &str) -> CommandError {
    CommandError::new(format!("WRONGTYPE wrong type of path value - expected {kind}"))
}

/// What a command knows besides its sources.
#[derive(Clone, Copy)]
pub struct Context {
    pub command: Command,
    pub is_resp3: bool,
    pub is_wrong_type: bool,
    /// The command comes from the primary or the AOF, so no limit of cost applies.
    pub is_replayed: bool,
    /// The longest document.
    pub bytes_max: usize,
}

impl Context {
    #[inline]
    pub fn new(dataset: &Dataset, call: &Call<'_>, reply: &Reply<'_>) -> Context {
        let (is_resp3, is_replayed) = (reply.version() == Version::Resp3, dataset.is_replaying());
        let bytes_max = match is_replayed {
            true => FLAT_BYTES_MAX,
            false => dataset.string_bytes_max().min(dataset.value_bytes_max()).min(FLAT_BYTES_MAX),
        };
        Context { command: call.command, is_resp3, is_wrong_type: false, is_replayed, bytes_max }
    }

    #[inline]
    pub fn meter<'a>(self, sources: &[Source<'_>], stepper: &'a Stepper<'a>) -> Meter<'a> {
        match self.is_replayed {
            true => Meter::unlimited(stepper),
            false => Meter::new(stepper, sources.iter().map(|it| it.bytes().len()).sum()),
        }
    }
}

/// A document, and the arguments after its key.
pub struct Request<'a> {
    pub context: Context,
    pub document: Source<'a>,
    pub args: &'a [Source<'a>],
    pub meter: &'a Meter<'a>,
}

impl<'a> Request<'a> {
    pub fn arg(&self, index: usize) -> Option<&'a [u8]> {
        self.args.get(index).map(|arg| arg.bytes())
    }

    /// An argument that has to be there.
    pub fn required(&self, index: usize) -> Result<&'a [u8]> {
        self.arg(index).ok_or_else(|| CommandError::arity(self.context.command))
    }

    pub fn integer(&self, index: usize) -> Result<i64> {
        number::parse(self.required(index)?).ok_or(CommandError::text("Couldn't parse as integer"))
    }

    /// A value that is stored.
    pub fn value(&self, index: usize) -> Result<Parsed<'a>> {
        text::parse(self.required(index)?, None, self.meter)
    }

    /// A value that is not stored as it is. Redis gives the errors of those a code.
    pub fn operand(&self, index: usize) -> Result<Parsed<'a>> {
        self.value(index).map_err(|error| CommandError::new(format!("ERR {}", error.as_str())))
    }

    /// The path in an argument, or the legacy root if there is none.
    pub fn path(&self, index: usize) -> Result<Path> {
        Path::parse(self.arg(index).unwrap_or(b"."), self.meter)
    }

    /// False if the first argument is a legacy path, or is missing.
    pub fn is_modern(&self) -> bool {
        self.arg(0).is_some_and(path::is_modern)
    }

    /// The document, if the key exists.
    pub fn root(&self) -> Result<Option<Value<'a>>> {
        match self.document {
            _ if self.context.is_wrong_type => Err(WRONG_TYPE),
            Source::Missing => Ok(None),
            stored => Ok(Some(Value::root(stored.flat(), self.meter))),
        }
    }

    pub fn existing_root(&self) -> Result<Value<'a>> {
        self.root()?.ok_or(NO_KEY)
    }
}

/// Calls `then` with a document followed by arguments.
#[inline]
pub fn with_sources<T>(document: Source<'_>, args: &[Arg<'_>], then: impl FnOnce(&[Source<'_>]) -> T) -> T {
    const FEW: usize = 5;
    let source = |at: usize| at.checked_sub(1).and_then(|at| args.get(at)).map_or(document, source_of);
    match args.len() < FEW {
        true => then(&std::array::from_fn::<_, FEW, _>(source)[..=args.len()]),
        false => then(&Vec::from_iter((0..=args.len()).map(source))),
    }
}

/// An estimate of the work of a command whose arguments are a path and values.
#[inline]
pub fn work(document_bytes: usize, args: &[Arg<'_>]) -> usize {
    let (passes, all_bytes) =
        (args.first().map_or(1, |it| path::passes(it.bytes())), args.iter().map(|it| it.bytes().len()));
    // Values are parsed once, but may be used for each of many selected values.
    let uses = 2 + if passes > 1 { document_bytes / (BYTES_PER_WORK / SCANNED_PER_WORK * 8) } else { 0 };
    document_bytes.saturating_mul(passes).saturating_add(uses * all_bytes.sum::<usize>()) / SCANNED_PER_WORK
}

/// The cost of a reply that takes this much work.
pub fn cost(work: usize) -> Cost {
    /// About the most values that a path selects, counted as `Cost::kept` does.
    const KEPT_MAX: usize = 400_000;
    Cost { work: work.min(usize::MAX / 4), kept: (work / 16).min(KEPT_MAX), ..Cost::of(1) }
}

/// Writes a reply. It has to fail before it writes.
pub type Read = fn(&Request<'_>, &mut Output<'_, '_>) -> Result<()>;
/// The work for a document of so many bytes, and these arguments.
type Estimate = fn(usize, &[Arg<'_>]) -> usize;

/// Runs a command that reads the document at its key.
pub fn read(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>, run: Read) -> Result<()> {
    read_with(dataset, call, reply, (work, run))
}

/// Like `read`, with another estimate of the work.
pub fn read_with(
    dataset: &mut Dataset,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
    (work, run): (Estimate, Read),
) -> Result<()> {
    let (context, key_at) = (Context::new(dataset, call, reply), call.command.spec().keys.first as usize);
    let (found, args) = (dataset.module_value(&call.key_at(key_at), &IDENTITY), call.args_from(key_at + 1));
    let (context, document) = (Context { is_wrong_type: found.is_none(), ..context }, found.unwrap_or(Source::Missing));
    with_sources(document, args, |sources| {
        reply_in_steps(reply, sources, cost(work(document.bytes().len(), args)), move |sources, out| {
            let meter = context.meter(sources, out.stepper);
            run(&Request { context, document: sources[0], args: &sources[1..], meter: &meter }, out)
        })
    })
}
