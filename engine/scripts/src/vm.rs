//! The caller's interface to a Lua interpreter.

use std::cell::Ref;
use std::io;
use std::rc::Rc;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult};

use crate::exchange::Exchange;
use crate::instruction::{Instruction, Program, Step, VmOptions};
use crate::interpreter;
use crate::words::Words;

/// The size of Lua's native stack. Only touched pages use memory. Every recursion on it has a depth limit, and all
/// together need a few megabytes.
const STACK_BYTES: usize = 32 * 1024 * 1024;

/// A Lua interpreter that runs as a coroutine.
pub struct Vm {
    coroutine: Coroutine<Instruction, Step, ()>,
    exchange: Rc<Exchange>,
}

impl std::fmt::Debug for Vm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Vm").field("used_bytes", &self.used_bytes()).finish_non_exhaustive()
    }
}

impl Vm {
    /// Creates an interpreter.
    ///
    /// # Errors
    /// The host has no memory for it.
    pub fn new(options: VmOptions) -> io::Result<Vm> {
        let stack = DefaultStack::new(STACK_BYTES)?;
        let exchange = Rc::new(Exchange { limit_bytes: options.limit_bytes.into(), ..Exchange::default() });
        let context = Rc::clone(&exchange);
        let mut coroutine =
            Coroutine::with_stack(stack, move |yielder, _| interpreter::interpreter(yielder, &context, options));
        match coroutine.resume(Instruction::Resume) {
            CoroutineResult::Yield(_) => Ok(Vm { coroutine, exchange }),
            CoroutineResult::Return(()) => Err(io::ErrorKind::OutOfMemory.into()),
        }
    }

    /// Sets the memory that each later script may use, in addition to the compiled code.
    pub fn set_memory_limit(&mut self, bytes: usize) {
        self.exchange.limit_bytes.set(bytes);
    }

    /// Compiles a script and returns its number and its approximate size in bytes.
    ///
    /// # Errors
    /// The source is not valid Lua.
    pub fn compile(&mut self, source: &[u8]) -> Result<(u32, usize), String> {
        self.exchange.end.set(None);
        match self.resume(Instruction::Compile(source.to_vec())) {
            Step::Compiled(compiled) => compiled,
            step => unreachable!("a compiler does not stop with {step:?}"),
        }
    }

    /// Forgets a script.
    pub fn forget(&mut self, script: u32) {
        self.resume(Instruction::Forget(script));
    }

    /// Frees all garbage, including forgotten scripts.
    pub fn shrink(&mut self) {
        self.resume(Instruction::Shrink);
    }

    /// Runs the code of a library, which registers functions.
    pub fn load(&mut self, code: &[u8]) -> Step {
        self.exchange.end.set(None);
        self.resume(Instruction::Load(code.to_vec()))
    }

    /// Runs a script with these keys and arguments.
    pub fn run<'a>(&mut self, program: Program, words: impl Iterator<Item = &'a [u8]>) -> Step {
        self.exchange.end.set(None);
        self.exchange.has_written.set(false);
        let mut given = self.exchange.words.borrow_mut();
        given.clear();
        words.for_each(|word| given.push(word));
        drop(given);
        self.resume(Instruction::Run(program))
    }

    /// The arguments of the command that the script wants to run.
    pub fn words(&self) -> Ref<'_, Words> {
        self.exchange.words.borrow()
    }

    /// Lets `write` produce the encoded reply to the script's command; `go_on` then delivers it. An empty reply
    /// stands for one that exceeds `room_bytes`.
    pub fn answer<T>(&mut self, write: impl FnOnce(&Words, &mut Vec<u8>) -> T) -> T {
        let mut reply = self.exchange.reply.borrow_mut();
        reply.clear();
        write(&self.exchange.words.borrow(), &mut reply)
    }

    /// The memory that the script has left for the reply to its command.
    pub fn room_bytes(&self) -> usize {
        self.exchange.room_bytes.get()
    }

    /// Doubles the memory limit of the running script, because it has written and should now finish.
    pub fn grant_reserve(&mut self) {
        self.exchange.has_written.set(true);
    }

    /// Resumes the script after a pause, a log line or `answer`.
    pub fn go_on(&mut self) -> Step {
        self.resume(Instruction::Resume)
    }

    /// Aborts the running script with this error at its next step.
    pub fn kill(&mut self, reason: &'static str) {
        self.exchange.end.set(Some(reason));
    }

    /// The size of the encoded reply of a script that has ended.
    pub fn reply_bytes(&self) -> usize {
        self.exchange.reply.borrow().len()
    }

    /// Passes the encoded reply of a script that has ended to `read`, and frees it.
    pub fn take_reply<T>(&mut self, read: impl FnOnce(&[u8]) -> T) -> T {
        let result = read(&self.exchange.reply.borrow());
        self.exchange.clear_reply();
        result
    }

    /// What Lua has allocated, in bytes.
    pub fn used_bytes(&self) -> usize {
        self.exchange.used_bytes.get()
    }

    fn resume(&mut self, instruction: Instruction) -> Step {
        match self.coroutine.resume(instruction) {
            CoroutineResult::Yield(step) => step,
            CoroutineResult::Return(()) => unreachable!("it ends when its `Vm` does"),
        }
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        self.kill("ERR the server is shutting down");
        // A killed script does not suspend again, so the first round ends it and the second ends the interpreter.
        while let CoroutineResult::Yield(_) = self.coroutine.resume(Instruction::End) {}
    }
}
