//! `redis.register_function`, which a library calls while it is loaded.

use std::collections::HashSet;

use lua::{Error, Result, Table, Value};

use crate::context;
use crate::exchange::{Flag, Flags, Registered};
use crate::natives::{Lua, error_table, text_of};

/// The functions that a library has registered so far.
#[derive(Default)]
pub(crate) struct Registrations {
    pub functions: Vec<Registered>,
    names: HashSet<Vec<u8>>,
    /// The size of the above, which counts towards the memory limit.
    bytes: usize,
}

/// True if `name` is valid for a function or library.
pub fn is_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// Implements `redis.register_function`.
pub(crate) fn register(lua: &mut Lua<'_, '_>) -> Result<()> {
    let mut registrations = lua.host().registrations.borrow_mut();
    let Some(registrations) = registrations.as_mut() else {
        return Err(error_table(lua, "server.register_function can only be called on FUNCTION LOAD command"));
    };
    let read = match lua.arg_count() {
        1 => named(lua.arg(0)),
        2 => positional(lua.arg(0), lua.arg(1)),
        _ => Err("wrong number of arguments to server.register_function"),
    };
    let (mut function, callback_field) = read.map_err(|text| error_table(lua, text))?;
    if !is_name(&function.name) {
        let text = "Library names can only contain letters, numbers, or underscores(_) and must be at least one \
                    character long";
        return Err(error_table(lua, text));
    }
    if registrations.names.contains(&function.name) {
        return Err(error_table(lua, "Function already exists in the library"));
    }
    registrations.bytes += function.held_bytes() + function.name.len();
    if registrations.bytes > lua.room_bytes() {
        return Err(Error::Memory);
    }
    match callback_field {
        Some(field) => lua.push_field_of_arg(0, &field)?,
        None => lua.push_arg(1)?,
    }
    function.script = context::keep(lua)?;
    registrations.names.insert(function.name.clone());
    registrations.functions.push(function);
    Ok(())
}

/// A function, and for named arguments the field that holds its callback.
type Read = std::result::Result<(Registered, Option<Vec<u8>>), &'static str>;

fn positional(name: Value<'_>, callback: Value<'_>) -> Read {
    let name = text_of(name).ok_or("first argument to server.register_function must be a string")?;
    let Value::Function = callback else {
        return Err("second argument to server.register_function must be a function");
    };
    Ok((Registered { name: name.into_owned(), description: None, flags: Flags::default(), script: 0 }, None))
}

fn named(args: Value<'_>) -> Read {
    let Value::Table(args) = args else {
        return Err("calling server.register_function with a single argument is only applicable to Lua table \
                    (representing named arguments).");
    };
    let (mut name, mut description, mut callback, mut flags) = (None, None, None, Flags::default());
    for (field, value) in args.entries() {
        let field = text_of(field).ok_or("named argument key given to server.register_function is not a string")?;
        let text = || text_of(value).map(|text| text.into_owned());
        match (&field.to_ascii_lowercase()[..], value) {
            (b"function_name", _) => {
                name = Some(text().ok_or("function_name argument given to server.register_function must be a string")?);
            }
            (b"description", _) => {
                let given = text().ok_or("description argument given to server.register_function must be a string")?;
                description = Some(given);
            }
            (b"callback", Value::Function) => callback = Some(field.into_owned()),
            (b"callback", _) => return Err("callback argument given to server.register_function must be a function"),
            (b"flags", Value::Table(names)) => flags = read_flags(names).ok_or("unknown flag given")?,
            (b"flags", _) => {
                return Err("flags argument to server.register_function must be a table representing function flags");
            }
            _ => return Err("unknown argument given to server.register_function"),
        }
    }
    let name = name.ok_or("server.register_function must get a function name argument")?;
    let callback = callback.ok_or("server.register_function must get a callback argument")?;
    Ok((Registered { name, description, flags, script: 0 }, Some(callback)))
}

fn read_flags(names: Table<'_>) -> Option<Flags> {
    let mut names = (1..).map(|index| names.element(index)).take_while(|name| !matches!(name, Value::Nil));
    names.try_fold(Flags::default(), |flags, name| Some(flags.with(Flag::named(&text_of(name)?.to_ascii_lowercase())?)))
}
