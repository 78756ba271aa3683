//! What all native functions share: their type, their arguments, their errors and their output buffer.

use std::borrow::Cow;

use lua::{Error, Frame, Result, Value};

use crate::context::ScriptContext;
use crate::general;
use crate::words::KEPT_BYTES_MAX;

/// The arguments and results of a native function.
pub(crate) type Lua<'frame, 'vm> = Frame<'frame, ScriptContext<'vm>>;

/// A function that scripts can call.
pub(crate) type Native = fn(&mut Lua<'_, '_>) -> Result<()>;

/// The significant digits of a number that Lua converts to a string.
pub(crate) const NUMBER_DIGITS: usize = 14;

/// Maximum length of an error message or a log line that leaves Lua.
pub(crate) const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Pushes a table of functions.
pub(crate) fn push_library(lua: &mut Lua<'_, '_>, natives: &[(&str, Native)]) -> Result<()> {
    lua.push_table(0, natives.len())?;
    natives.iter().try_for_each(|(name, native)| lua.set_field(name, |lua| push(lua, *native)))
}

/// Pushes a function.
pub(crate) fn push(lua: &mut Lua<'_, '_>, native: Native) -> Result<()> {
    lua.push_nil()?;
    lua.bind(native)
}

/// Argument `index`, from 0 on, as a number. Converts a numeric string.
#[inline]
pub(crate) fn number(lua: &Lua<'_, '_>, index: usize) -> Result<f64> {
    lua.number(index).ok_or_else(|| expected(lua, index, "number"))
}

/// Like `number`, with `default` for a missing argument.
#[inline]
pub(crate) fn number_or(lua: &Lua<'_, '_>, index: usize, default: f64) -> Result<f64> {
    if let Value::Nil = lua.arg(index) { Ok(default) } else { number(lua, index) }
}

/// Argument `index` as a string. Converts a number.
#[inline]
pub(crate) fn text<'frame>(lua: &mut Lua<'frame, '_>, index: usize) -> Result<&'frame [u8]> {
    lua.text(index)?.ok_or_else(|| expected(lua, index, "string"))
}

/// The bytes of a string, or of a number converted to a string; `None` for other types.
pub(crate) fn text_of(value: Value<'_>) -> Option<Cow<'_, [u8]>> {
    match value {
        Value::String(text) => Some(text.into()),
        Value::Number(number) => Some(general::format(number, NUMBER_DIGITS).as_bytes().to_vec().into()),
        _ => None,
    }
}

/// A script's text as an error message or a log line.
pub(crate) fn message(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(MESSAGE_BYTES_MAX)]).into_owned()
}

/// A "bad argument" error.
#[cold]
pub(crate) fn wrong(index: usize, why: &str) -> Error {
    Error::Argument(u16::try_from(index).unwrap_or(u16::MAX), why.to_owned())
}

/// The error for an argument of the wrong type.
#[cold]
pub(crate) fn expected(lua: &Lua<'_, '_>, index: usize, kind: &str) -> Error {
    let found = if index < lua.arg_count() { lua.arg(index).type_name() } else { "no value" };
    wrong(index, &format!("{kind} expected, got {found}"))
}

/// Pushes the table `{ field = text }`.
pub(crate) fn push_tagged(lua: &mut Lua<'_, '_>, field: &str, text: &[u8]) -> Result<()> {
    lua.push_table(0, 1)?;
    lua.set_field(field, |lua| lua.push_string(text))
}

/// An error that scripts see as a table, like the errors of commands.
#[cold]
pub(crate) fn error_table(lua: &mut Lua<'_, '_>, text: &str) -> Error {
    push_tagged(lua, "err", format!("ERR {text}").as_bytes()).err().unwrap_or(Error::Value)
}

/// Runs `work` while a buffer of `bytes` counts towards the script's memory limit.
#[inline]
pub(crate) fn holding<'f, 'v>(
    lua: &mut Lua<'f, 'v>,
    bytes: usize,
    work: impl FnOnce(&mut Lua<'f, 'v>) -> Result<()>,
) -> Result<()> {
    if bytes <= KEPT_BYTES_MAX {
        return work(lua);
    }
    if lua.hold(bytes).is_err() {
        lua.collect();
        lua.hold(bytes)?;
    }
    work(lua).and(lua.hold(0))
}

/// A buffer that counts towards the script's memory limit, so that a small value cannot expand without bound.
pub(crate) struct Output<'a, 'vm> {
    lua: &'a Lua<'a, 'vm>,
    bytes: &'a mut Vec<u8>,
    /// The size up to which `bytes` may grow without another check.
    allowed_bytes: usize,
}

impl Output<'_, '_> {
    /// The number of bytes written.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Appends bytes.
    #[inline]
    pub fn put(&mut self, bytes: &[u8]) -> Result<()> {
        self.reserve(bytes.len())?.extend_from_slice(bytes);
        Ok(())
    }

    /// The buffer, to which the caller may append up to `count` bytes.
    #[inline]
    pub fn reserve(&mut self, count: usize) -> Result<&mut Vec<u8>> {
        if self.bytes.len() + count > self.allowed_bytes {
            self.grow(count)?;
        }
        Ok(self.bytes)
    }

    #[cold]
    fn grow(&mut self, count: usize) -> Result<()> {
        self.allowed_bytes = self.bytes.len() + count + KEPT_BYTES_MAX;
        self.lua.hold(self.allowed_bytes)?;
        self.bytes.try_reserve(count + KEPT_BYTES_MAX).map_err(|_| Error::Memory)
    }
}

/// Runs `write` on an empty `bytes`. If memory is short, collects garbage and runs it once more. The buffer counts
/// towards the limit until the caller calls `hold(0)`.
#[inline]
pub(crate) fn fill<'vm>(
    lua: &mut Lua<'_, 'vm>,
    bytes: &mut Vec<u8>,
    write: impl Fn(&Lua<'_, 'vm>, &mut Output<'_, 'vm>) -> Result<()>,
) -> Result<()> {
    let mut attempt = |lua: &Lua<'_, 'vm>| {
        bytes.clear();
        write(lua, &mut Output { lua, bytes, allowed_bytes: KEPT_BYTES_MAX })
    };
    match attempt(lua) {
        Err(Error::Memory) => {
            lua.collect();
            attempt(lua)
        }
        written => written,
    }
}

/// Pushes the string that `write` produces.
#[inline]
pub(crate) fn push_output<'vm>(
    lua: &mut Lua<'_, 'vm>,
    write: impl Fn(&Lua<'_, 'vm>, &mut Output<'_, 'vm>) -> Result<()>,
) -> Result<()> {
    let exchange = lua.host().exchange;
    let mut bytes = exchange.reply.borrow_mut();
    let pushed = fill(lua, &mut bytes, write).and_then(|()| lua.push_string(&bytes));
    drop(bytes);
    exchange.clear_reply();
    pushed.and(lua.hold(0))
}
