//! The state that the interpreter shares with the native functions.

use std::cell::{Cell, RefCell};

use corosensei::Yielder;
use lua::Result;
use protocol::Version;

use crate::exchange::Exchange;
use crate::instruction::{Instruction, Step};
use crate::libraries::json::Settings;
use crate::libraries::random::Random;
use crate::natives::Lua;
use crate::registration::Registrations;

/// The state shared by the native functions of a `Vm`.
pub(crate) struct ScriptContext<'a> {
    pub yielder: &'a Yielder<Instruction, Step>,
    pub exchange: &'a Exchange,
    /// What the running script can change for itself.
    pub run: RunState,
    /// The functions registered so far; `None` unless a library is being loaded.
    pub registrations: RefCell<Option<Registrations>>,
    /// The seeds of the scripts' random numbers.
    pub seeds: Cell<u64>,
    /// The lowest script number that was never used, and the numbers of forgotten scripts.
    pub numbers: RefCell<(u32, Vec<u32>)>,
}

/// The state that every script starts afresh.
#[derive(Default)]
pub(crate) struct RunState {
    /// True after `redis.setresp(3)`.
    pub wants_resp3: Cell<bool>,
    pub random: Cell<Random>,
    pub json: Cell<Settings>,
    /// The source and line of the error that ended the script.
    pub place: Cell<Option<String>>,
    /// The memory limit, including the reserve, that applies from the script's first write on. 0 once it applies.
    pub limit_after_write_bytes: Cell<usize>,
}

impl ScriptContext<'_> {
    /// The RESP version in which the script receives replies.
    pub fn version(&self) -> Version {
        if self.run.wants_resp3.get() { Version::Resp3 } else { Version::Resp2 }
    }

    /// Suspends the coroutine, unless the script was killed. Returns false if the script must abort.
    pub fn suspend(&self, step: Step) -> bool {
        if self.exchange.end.get().is_none() {
            self.yielder.suspend(step);
        }
        self.exchange.end.get().is_none()
    }
}

/// Pops a function and returns its script number.
pub(crate) fn keep(lua: &mut Lua<'_, '_>) -> Result<u32> {
    let (unused, free) = &mut *lua.host().numbers.borrow_mut();
    let number = free.last().copied().unwrap_or(*unused);
    lua.keep(number)?;
    if free.pop().is_none() {
        *unused += 1;
    }
    Ok(number)
}
