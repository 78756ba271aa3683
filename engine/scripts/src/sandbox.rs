//! Builds the environment in which scripts run; `sandbox.lua` has its Lua half.

use lua::Result;

use crate::instruction::{Scope, VmOptions};
use crate::natives::{self, Lua, Native, push_library};
use crate::{calls, libraries, registration};

/// The number under which the error handler of scripts is kept.
pub(crate) const ERROR_HANDLER: u32 = 0;
/// The metatable of the functions' environment, and the two tables of globals that it can show.
const VIEW: u32 = 1;
const RUNNING_GLOBALS: u32 = 2;
const LOADING_GLOBALS: u32 = 3;
/// The number of values that the sandbox keeps.
pub(crate) const KEPT_COUNT: u32 = 4;

/// The numeric constants of the `redis` table.
const NUMBERS: &[(&str, f64)] = &[
    ("LOG_DEBUG", 0.0),
    ("LOG_VERBOSE", 1.0),
    ("LOG_NOTICE", 2.0),
    ("LOG_WARNING", 3.0),
    ("REPL_NONE", 0.0),
    ("REPL_AOF", 1.0),
    ("REPL_SLAVE", 2.0),
    ("REPL_REPLICA", 2.0),
    ("REPL_ALL", 3.0),
];

/// Maximum stack levels searched for the script's own frame.
const LEVELS_MAX: u16 = 16;

/// The functions that `sandbox.lua` needs.
const NATIVES: &[(&str, Native)] =
    &[("freeze", freeze), ("finish", finish), ("missing", missing), ("register", registration::register)];

/// Builds the sandbox. Fails only if the process has no memory left.
pub(crate) fn build(lua: &mut Lua<'_, '_>, options: &VmOptions) -> Result<()> {
    natives::push(lua, note_place)?;
    lua.push_copy(0)?;
    lua.keep(ERROR_HANDLER)?;
    lua.compile(include_bytes!("sandbox.lua"), c"=sandbox")?;
    push_library(lua, NATIVES)?;
    lua.set_field("server", |lua| push_library(lua, calls::NATIVES))?;
    lua.set_field("math", |lua| push_library(lua, libraries::random::NATIVES))?;
    lua.set_field("libraries", libraries::push_all)?;
    lua.set_field("constants", |lua| {
        natives::push_tagged(lua, "SERVER_NAME", b"pinion")?;
        lua.set_field("REDIS_VERSION", |lua| lua.push_string(options.version.as_bytes()))?;
        lua.set_field("REDIS_VERSION_NUM", |lua| lua.push_number(number_of(options.version).into()))?;
        NUMBERS.iter().try_for_each(|(name, value)| lua.set_field(name, |lua| lua.push_number(*value)))
    })?;
    lua.push_boolean(options.scope == Scope::Functions)?;
    lua.call(2)
}

/// Shows functions the globals for loading a library, or the ordinary ones.
pub(crate) fn show_loading_globals(lua: &mut Lua<'_, '_>, is_loading: bool) -> Result<()> {
    lua.push_kept(VIEW)?;
    lua.set_field("__index", |lua| lua.push_kept(if is_loading { LOADING_GLOBALS } else { RUNNING_GLOBALS }))
}

/// A version as one number, a byte for each of its parts.
fn number_of(version: &str) -> u32 {
    version.split('.').filter_map(|part| part.parse::<u32>().ok()).fold(0, |number, part| number << 8 | part)
}

/// Makes its argument read-only, and returns it.
fn freeze(lua: &mut Lua<'_, '_>) -> Result<()> {
    lua.push_arg(0)?;
    lua.freeze();
    Ok(())
}

/// Receives the environment of scripts, and for functions the tables that `show_loading_globals` needs.
fn finish(lua: &mut Lua<'_, '_>) -> Result<()> {
    lua.push_arg(0)?;
    lua.set_globals()?;
    for (number, index) in [VIEW, RUNNING_GLOBALS, LOADING_GLOBALS].into_iter().zip(1..) {
        lua.push_arg(index)?;
        lua.keep(number)?;
    }
    Ok(())
}

/// The `__index` of the globals.
fn missing(lua: &mut Lua<'_, '_>) -> Result<()> {
    let name = natives::text_of(lua.arg(1)).unwrap_or(lua.arg(1).type_name().as_bytes().into());
    Err(format!("Script attempted to access nonexistent global variable '{}'", natives::message(&name)).into())
}

/// The error handler: records the source and line of the script's innermost function, and returns the error.
fn note_place(lua: &mut Lua<'_, '_>) -> Result<()> {
    let mut frames = (1..LEVELS_MAX).map_while(|level| lua.source(level));
    let place = frames.find(|(source, _)| source.starts_with(b"@user_"));
    lua.host().run.place.set(place.map(|(source, line)| format!("{}:{line}", natives::message(source))));
    lua.push_arg(0)
}
