//! The interpreter loop of a `Vm`, which runs on the coroutine's stack.

use std::cell::{Cell, RefCell};
use std::ffi::CStr;

use corosensei::Yielder;
use lua::{Error, Host, Result, State};

use crate::context::{RunState, ScriptContext, keep};
use crate::exchange::Exchange;
use crate::instruction::{Ending, Failure, Instruction, OUT_OF_MEMORY, Program, Scope, Step, VmOptions};
use crate::libraries::json::Settings;
use crate::libraries::random::Random;
use crate::natives::Lua;
use crate::registration::Registrations;
use crate::{Registered, replies, sandbox};

/// An operation that grows Lua's memory by this much, and by a quarter, is followed by a full collection. Smaller
/// amounts of garbage are left to the incremental collector.
const GARBAGE_BYTES_MAX: usize = 256 * 1024;

/// Executes instructions until `End`. Returns at once if there is no memory for Lua.
pub(crate) fn interpreter(yielder: &Yielder<Instruction, Step>, exchange: &Exchange, options: VmOptions) {
    let context = ScriptContext {
        yielder,
        exchange,
        run: RunState::default(),
        registrations: RefCell::new(None),
        seeds: Cell::new(options.seed),
        numbers: RefCell::new((sandbox::KEPT_COUNT, Vec::new())),
    };
    let host = Host { context, pause: |context| context.suspend(Step::Pause) };
    let Some(mut state) = State::new(host, options.account.clone()) else { return };
    if sandbox::build(&mut state.frame(), &options).is_err() {
        return;
    }
    state.shrink();
    let mut step = Step::Ready;
    loop {
        let used_bytes = state.frame().used_bytes();
        exchange.used_bytes.set(used_bytes);
        let instruction = yielder.suspend(step);
        let must_shrink = matches!(instruction, Instruction::Shrink);
        let lua = &mut state.frame();
        step = match instruction {
            Instruction::Run(program) => Step::Done(run(lua, options.scope, program)),
            Instruction::Compile(source) => Step::Compiled(compile(lua, &source, c"@user_script")),
            Instruction::Load(code) => Step::Loaded(load(lua, &code)),
            Instruction::Forget(script) => {
                forget(lua, script);
                Step::Ready
            }
            Instruction::Resume | Instruction::Shrink => Step::Ready,
            Instruction::End => return,
        };
        lua.set_limit(usize::MAX);
        if must_shrink || lua.used_bytes() > used_bytes + GARBAGE_BYTES_MAX.max(used_bytes / 4) {
            if options.scope == Scope::Eval {
                // This fails only if the process has no memory left, and then the next script replaces the arguments.
                _ = set_arguments(&mut state.frame(), 0, 0);
            }
            state.shrink();
        }
    }
}

fn forget(lua: &mut Lua<'_, '_>, script: u32) {
    if lua.push_nil().and_then(|()| lua.keep(script)).is_ok() {
        lua.host().numbers.borrow_mut().1.push(script);
    }
}

/// Resets what the last script may have changed, and sets the memory limit.
fn begin(lua: &mut Lua<'_, '_>) {
    let ScriptContext { exchange, run, seeds, .. } = lua.host();
    let limit_bytes = exchange.limit_bytes.get();
    // Compiled code is not charged to the script. The bound stops a library from growing from call to call.
    let total_bytes = lua.used_bytes().min(limit_bytes).saturating_add(limit_bytes);
    lua.set_limit(total_bytes);
    run.limit_after_write_bytes.set(total_bytes.saturating_add(limit_bytes));
    run.wants_resp3.set(false);
    run.random.set(Random::next_of(seeds));
    run.json.set(Settings::default());
    run.place.set(None);
}

fn compile(lua: &mut Lua<'_, '_>, source: &[u8], name: &CStr) -> std::result::Result<(u32, usize), String> {
    begin(lua);
    let compiled = lua.compile(source, name).and_then(|bytes| Ok((keep(lua)?, bytes)));
    compiled.map_err(|error| failure(lua, error).text.trim_start_matches("ERR ").to_owned())
}

/// Runs a script with the arguments in the exchange, and encodes its return value.
fn run(lua: &mut Lua<'_, '_>, scope: Scope, program: Program) -> Ending {
    begin(lua);
    let called = call(lua, scope, program);
    if scope == Scope::Eval {
        lua.reset_environment(program.script);
    }
    let exchange = lua.host().exchange;
    let ending = match called {
        Ok(()) if exchange.end.get().is_none() => replies::write(lua, program.version),
        Ok(()) => Err(Error::Value),
        Err(error) => Err(error),
    };
    lua.hold(0).and(ending).unwrap_or_else(|error| {
        exchange.clear_reply();
        exchange.words.borrow_mut().clear();
        Ending::Failed(failure(lua, error))
    })
}

fn call(lua: &mut Lua<'_, '_>, scope: Scope, program: Program) -> Result<()> {
    let word_count = lua.host().exchange.words.borrow().len();
    if scope == Scope::Eval {
        set_arguments(lua, program.key_count, word_count)?;
    }
    lua.push_kept(sandbox::ERROR_HANDLER)?;
    lua.push_kept(program.script)?;
    if scope == Scope::Functions {
        push_words(lua, 0..program.key_count)?;
        push_words(lua, program.key_count..word_count)?;
    }
    lua.host().exchange.words.borrow_mut().clear();
    lua.call(if scope == Scope::Functions { 2 } else { 0 })
}

/// Sets the globals `KEYS` and `ARGV` from the words in the exchange.
fn set_arguments(lua: &mut Lua<'_, '_>, key_count: usize, word_count: usize) -> Result<()> {
    lua.push_globals()?;
    lua.set_field("KEYS", |lua| push_words(lua, 0..key_count))?;
    lua.set_field("ARGV", |lua| push_words(lua, key_count..word_count))
}

fn push_words(lua: &mut Lua<'_, '_>, range: std::ops::Range<usize>) -> Result<()> {
    lua.push_table(range.len(), 0)?;
    for (word, index) in lua.host().exchange.words.borrow().range(range).zip(1..) {
        lua.push_string(word)?;
        lua.set_element(index)?;
    }
    Ok(())
}

/// Describes the error that has ended a script.
#[cold]
fn failure(lua: &Lua<'_, '_>, error: Error) -> Failure {
    let context = lua.host();
    let place = context.run.place.take();
    let text = match (context.exchange.end.get(), error) {
        (Some(reason), _) => reason.to_owned(),
        (None, Error::Memory) => OUT_OF_MEMORY.to_owned(),
        (None, Error::Message(text) | Error::Argument(_, text)) => format!("ERR {text}"),
        (None, Error::Value) => return Failure { place, ..Failure::of(lua.top()) },
    };
    Failure { text, place, is_counted: false }
}

/// Runs a library's code and stores the functions that it registers.
fn load(lua: &mut Lua<'_, '_>, code: &[u8]) -> std::result::Result<Vec<Registered>, String> {
    let (library, _) =
        compile(lua, code, c"@user_function").map_err(|error| format!("Error compiling function: {error}"))?;
    *lua.host().registrations.borrow_mut() = Some(Registrations::default());
    let ran = sandbox::show_loading_globals(lua, true).and_then(|()| {
        lua.push_kept(sandbox::ERROR_HANDLER)?;
        lua.push_kept(library)?;
        lua.call(0)
    });
    let ran = ran.map_err(|error| failure(lua, error).text);
    lua.set_limit(usize::MAX);
    let ran = sandbox::show_loading_globals(lua, false).map_err(|error| failure(lua, error).text).and(ran);
    forget(lua, library);
    let registered = lua.host().registrations.take().unwrap_or_default().functions;
    let Err(text) = ran else { return Ok(registered) };
    registered.iter().for_each(|function| forget(lua, function.script));
    Err(format!("Error registering functions: {text}"))
}

/// The SHA-1 of a text, as 40 lower-case digits.
pub fn hex_of_sha1(text: &[u8]) -> [u8; 40] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digest = ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, text);
    let mut hex = [0; 40];
    for (pair, byte) in hex.as_chunks_mut::<2>().0.iter_mut().zip(digest.as_ref()) {
        pair.copy_from_slice(&[DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]);
    }
    hex
}
