//! The `redis.*` functions through which a script calls the server.

use lua::{Error, Result, Value};
use protocol::{Reply, Version};

use crate::instruction::Step;
use crate::interpreter::hex_of_sha1;
use crate::natives::{self, Lua, MESSAGE_BYTES_MAX, Native, error_table, push_tagged};
use crate::replies::Reader;
use crate::words::Words;

/// The functions of the `redis` table.
pub(crate) const NATIVES: &[(&str, Native)] = &[
    ("call", call),
    ("pcall", |lua| call(lua).or_else(|error| if error == Error::Value { Ok(()) } else { Err(error) })),
    ("log", log),
    ("setresp", set_version),
    ("acl_check_cmd", check),
    ("set_repl", set_repl),
    ("sha1hex", sha1hex),
    ("status_reply", status_reply),
    ("error_reply", error_reply),
    ("replicate_commands", |lua| lua.push_boolean(true)),
    // These do nothing without a debugger.
    ("breakpoint", |lua| lua.push_boolean(false)),
    ("debug", |_| Ok(())),
];

/// Runs a command and pushes its reply. An error reply is raised as a table.
fn call(lua: &mut Lua<'_, '_>) -> Result<()> {
    let context = lua.host();
    let exchange = context.exchange;
    ask(lua, Step::Call(context.version()))?;
    if exchange.has_written.get() && context.run.limit_after_write_bytes.get() > 0 {
        lua.set_limit(context.run.limit_after_write_bytes.take());
    }
    let reply = exchange.reply.borrow();
    let pushed = natives::holding(lua, reply.len(), |lua| match &reply[..] {
        [] => Err(Error::Memory),
        [b'-', text @ .., b'\r', b'\n'] => {
            push_tagged(lua, "err", text)?;
            // The server already counted this error in its error statistics when the command failed.
            lua.set_field("ignore_error_stats_update", |lua| lua.push_boolean(true))?;
            Err(Error::Value)
        }
        input => Reader { input }.push(lua),
    });
    drop(reply);
    exchange.clear_reply();
    pushed
}

/// Implements `redis.acl_check_cmd`: true if the client may run the command.
fn check(lua: &mut Lua<'_, '_>) -> Result<()> {
    ask(lua, Step::Check)?;
    match &lua.host().exchange.reply.borrow()[..] {
        b":1\r\n" => lua.push_boolean(true),
        b":0\r\n" => lua.push_boolean(false),
        _ => Err(error_table(lua, "Invalid command passed to server.acl_check_cmd()")),
    }
}

/// Passes the arguments to the server as a command, and waits for the reply.
#[inline]
fn ask(lua: &mut Lua<'_, '_>, step: Step) -> Result<()> {
    let context = lua.host();
    if lua.arg_count() == 0 {
        return Err(error_table(lua, "Please specify at least one argument for this call"));
    }
    let mut bytes = 0;
    for index in 0..lua.arg_count() {
        match lua.arg(index) {
            Value::String(text) => bytes += text.len(),
            Value::Number(_) => {}
            _ => return Err(error_table(lua, "Command arguments must be strings or integers")),
        }
    }
    natives::holding(lua, bytes, |lua| {
        let mut words = context.exchange.words.borrow_mut();
        for index in 0..lua.arg_count() {
            match lua.arg(index) {
                Value::String(text) => words.push(text),
                Value::Number(number) => put_number(&mut words, number),
                _ => unreachable!("the types were checked"),
            }
        }
        drop(words);
        context.exchange.room_bytes.set(lua.room_bytes());
        let may_continue = context.suspend(step);
        context.exchange.words.borrow_mut().clear();
        if may_continue { Ok(()) } else { Err("script killed".into()) }
    })
}

/// Formats a number with the shortest digits that round-trip; Lua's own format loses precision.
fn put_number(words: &mut Words, number: f64) {
    const EXACT_MAX: f64 = (1_u64 << 62) as f64;
    if number as i64 as f64 == number && number.abs() <= EXACT_MAX {
        return words.push(itoa::Buffer::new().format(number as i64).as_bytes());
    }
    let mut encoded = Vec::new();
    Reply::new(&mut encoded, &mut Vec::new(), Version::Resp3).double(number);
    words.push(&encoded[1..encoded.len() - 2]);
}

/// Implements `redis.setresp`.
fn set_version(lua: &mut Lua<'_, '_>) -> Result<()> {
    if lua.arg_count() != 1 {
        return Err(error_table(lua, "server.setresp() requires one argument."));
    }
    lua.host().run.wants_resp3.set(match lua.number(0) {
        Some(2.0) => false,
        Some(3.0) => true,
        _ => return Err(error_table(lua, "RESP version must be 2 or 3.")),
    });
    Ok(())
}

fn log(lua: &mut Lua<'_, '_>) -> Result<()> {
    const WARNING: f64 = 3.0;
    if lua.arg_count() < 2 {
        return Err(error_table(lua, "server.log() requires two arguments or more."));
    }
    let level = match lua.number(0) {
        Some(level) if (0.0..=WARNING).contains(&level) => level as u8,
        Some(_) => return Err(error_table(lua, "Invalid log level.")),
        None => return Err(error_table(lua, "First argument must be a number (log level).")),
    };
    let mut line = Vec::new();
    for word in (1..lua.arg_count()).filter_map(|index| natives::text_of(lua.arg(index))) {
        line.extend_from_slice(&word[..word.len().min(MESSAGE_BYTES_MAX.saturating_sub(line.len()))]);
        line.push(b' ');
    }
    line.pop();
    lua.host().suspend(Step::Log(level, natives::message(&line)));
    Ok(())
}

fn sha1hex(lua: &mut Lua<'_, '_>) -> Result<()> {
    if lua.arg_count() != 1 {
        return Err(error_table(lua, "wrong number of arguments"));
    }
    let text = lua.text(0)?.unwrap_or_default();
    lua.push_string(&hex_of_sha1(text))
}

fn set_repl(lua: &mut Lua<'_, '_>) -> Result<()> {
    const ALL: f64 = 3.0;
    if lua.arg_count() != 1 {
        return Err(error_table(lua, "server.set_repl() requires one argument."));
    }
    match lua.number(0) {
        Some(flags) if (0.0..=ALL).contains(&flags) => Ok(()),
        _ => Err(error_table(lua, "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")),
    }
}

const NOT_ONE_STRING: &[u8] = b"ERR wrong number or type of arguments";

fn status_reply(lua: &mut Lua<'_, '_>) -> Result<()> {
    let (Value::String(_), 1) = (lua.arg(0), lua.arg_count()) else { return push_tagged(lua, "err", NOT_ONE_STRING) };
    lua.push_table(0, 1)?;
    lua.set_field("ok", |lua| lua.push_arg(0))
}

fn error_reply(lua: &mut Lua<'_, '_>) -> Result<()> {
    let (Value::String(text), 1) = (lua.arg(0), lua.arg_count()) else {
        return push_tagged(lua, "err", NOT_ONE_STRING);
    };
    let text = error_text(&text[..text.len().min(MESSAGE_BYTES_MAX)]);
    push_tagged(lua, "err", &text)
}

/// Normalises an error to `CODE text`. A leading `-` is dropped, and a single word gets the code `ERR`.
fn error_text(text: &[u8]) -> Vec<u8> {
    let text = text.strip_prefix(b"-").unwrap_or(text);
    let text = text.trim_ascii_end();
    let (code, rest) = match text.iter().position(|byte| *byte == b' ') {
        Some(space) => (&text[..space], &text[space + 1..]),
        None => (&b"ERR"[..], text),
    };
    [code, b" ", rest].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_has_a_code() {
        let check = |text: &str, expected: &str| {
            assert_eq!(String::from_utf8_lossy(&error_text(text.as_bytes())), expected, "{text:?}");
        };
        check("-MY_ERR custom msg", "MY_ERR custom msg");
        check("MY_ERR custom msg", "MY_ERR custom msg");
        check("one", "ERR one");
        check("", "ERR ");
        check("ERR two words\r\n", "ERR two words");
    }
}
