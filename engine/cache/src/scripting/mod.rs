//! Scripts and functions: the shared script cache, and each core's Lua states with their compiled code.
//!
//! ```text
//! EVAL, FCALL -> find or compile -> run ==> script --redis.call--> command
//!                                            +--exceeds busy-reply-threshold--> one slice per tick, others get -BUSY
//! ```
//!
//! Invariants
//! - A script's changes form one atomic group, on however many cores.
//! - A core creates a Lua state only when it first runs a script.
//!
//! The Lua integration itself is in the `scripts` crate.

mod lock;
mod producers;
mod program;
mod reach;
mod script_cache;
mod short;

use std::sync::Arc;

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use keyspace::{Busy, CoreSet};
use protocol::{Piece, resp};
use scripts::{Flag, Flags, Scope, Step, Vm, VmOptions, hex_of_sha1};

use interface::CommandError;
use interface::time::Now;

pub(crate) use self::program::{KillOutcome, Program, Running, ScriptCaller, SlowProgram, SlowScript, key_count};
pub(crate) use self::reach::Reach;
use self::reach::Reaches;
pub use self::script_cache::ScriptCache;
pub(crate) use self::script_cache::{Digest, Library, Script};
use crate::session::ClientIndex;
use crate::stats::{REDIS_VERSION, Timing};

/// The error for code that does not fit the script cache.
pub(crate) const CACHE_FULL: CommandError =
    CommandError::text("OOM loaded scripts and functions exceed half of script-memory-limit");

/// The scripting state of one core.
#[derive(Default)]
pub struct Scripts {
    /// Shared by all cores.
    pub script_cache: ScriptCache,
    eval: Engine<Digest, Arc<Script>>,
    /// The compiled scripts that may be evicted from the script cache.
    evictable: Vec<(Digest, Arc<Script>)>,
    /// Compiled functions, by lower-case name.
    functions: Engine<Vec<u8>, (Arc<Library>, Flags)>,
    reaches: Reaches,
    /// The running or slow script holds the script lock, so it may borrow more shards.
    pub(crate) holds_lock: bool,
    /// A script from another core waits for the script lock, so later requests from other cores queue after it.
    pub(crate) awaits_lock: bool,
    /// The client of the script that is about to start, if it is on another core.
    pub(crate) caller: Option<ScriptCaller>,
    /// The client of the last script from another core has connected to a TLS port.
    pub is_caller_on_tls_port: bool,
    /// The script that has yielded, if any.
    pub(crate) slow: Option<Box<SlowScript>>,
    /// The replies of finished slow scripts. The next script may finish before a client has taken its reply.
    pub(crate) ended: Vec<(ClientIndex, Piece)>,
    /// A reusable buffer for the large values in replies to `redis.call`.
    pub(crate) splices: Vec<protocol::Spliced>,
    /// The full accounts to which the running script has added.
    pub(crate) fed: crate::wait::WaitReasons,
    /// The restricted user and client ID of the last script that has called a command on all shards.
    pub(crate) calling_user: Option<(Arc<crate::acl::User>, u64)>,
    /// A command called by a script is running.
    pub(crate) is_calling: bool,
    /// While a resumed script runs, the time of its first command.
    pub frozen_time: Option<interface::time::Now>,
    /// Scripts may call `NOSCRIPT` commands; set by DEBUG.
    pub may_run_all: bool,
    /// The seed of Lua's random numbers.
    seed: u64,
}

/// A Lua state and the code compiled in it.
struct Engine<K, T> {
    /// `None` before first use, and while a script is running.
    vm: Option<Box<Vm>>,
    is_running: bool,
    /// Code was removed while a script was running, and is freed when it ends.
    has_removed_code: bool,
    compiled: HashMap<K, (u32, T)>,
    /// Memory allocated by Lua at the last sample, in bytes.
    used_bytes: usize,
}

impl<K, T> Default for Engine<K, T> {
    fn default() -> Self {
        Engine { vm: None, is_running: false, has_removed_code: false, compiled: HashMap::new(), used_bytes: 0 }
    }
}

impl<K: Eq + std::hash::Hash, T> Engine<K, T> {
    /// The Lua state, created on first use.
    fn vm(&mut self, options: VmOptions) -> Result<&mut Vm, CommandError> {
        if self.is_running {
            return Err(CommandError::busy(options.scope == Scope::Functions));
        }
        let limit_bytes = options.limit_bytes;
        let vm = match &mut self.vm {
            Some(vm) => vm,
            none => none.insert(Box::new(new_vm(options)?)),
        };
        vm.set_memory_limit(limit_bytes);
        Ok(vm)
    }

    fn take_vm(&mut self) -> Box<Vm> {
        self.is_running = true;
        self.vm.take().expect("the program is compiled, and scripts do not nest")
    }

    fn put_vm(&mut self, vm: Box<Vm>) {
        (self.used_bytes, self.is_running) = (vm.used_bytes(), false);
        self.vm = Some(vm);
    }

    /// Frees the compiled code that `is_removed` selects, and the Lua state if none is left.
    fn free(&mut self, is_removed: impl Fn(&T) -> bool) {
        self.has_removed_code = self.is_running;
        let Some(vm) = &mut self.vm else { return };
        let count_before = self.compiled.len();
        self.compiled.extract_if(|_, (_, code)| is_removed(code)).for_each(|(_, (number, _))| vm.forget(number));
        if self.compiled.is_empty() {
            *self = Engine::default();
        } else if self.compiled.len() < count_before {
            vm.shrink();
            self.used_bytes = vm.used_bytes();
        }
    }
}

impl Scripts {
    /// The state of a core that shares `script_cache` with the others.
    pub(crate) fn new(script_cache: ScriptCache, seed: u64) -> Scripts {
        Scripts { script_cache, seed, ..Scripts::default() }
    }

    /// The memory that scripting uses in the whole process, in bytes, including scripts that are running on other
    /// cores. `script-memory-limit` bounds it, so it must not count towards `maxmemory`.
    pub fn process_bytes(&self) -> usize {
        self.script_cache.process_bytes()
    }

    /// The options for a Lua state on this core.
    pub(crate) fn vm_options(&self, scope: Scope, limit_bytes: usize) -> VmOptions {
        let account = self.script_cache.account.clone();
        VmOptions { scope, seed: self.seed, version: REDIS_VERSION, limit_bytes, account }
    }

    /// Takes the Lua state in which a program was compiled, to run it.
    pub(crate) fn take_vm(&mut self, scope: Scope) -> Box<Vm> {
        match scope {
            Scope::Eval => self.eval.take_vm(),
            Scope::Functions => self.functions.take_vm(),
        }
    }

    /// Takes back a Lua state whose script has ended.
    pub(crate) fn put_vm(&mut self, scope: Scope, vm: Box<Vm>) {
        match scope {
            Scope::Eval => self.eval.put_vm(vm),
            Scope::Functions => self.functions.put_vm(vm),
        }
        if self.eval.has_removed_code {
            self.forget_scripts();
        }
        if self.functions.has_removed_code {
            self.forget_functions();
        }
    }

    /// Memory allocated by Lua for scripts and for functions, in bytes.
    pub fn used_bytes(&self) -> (usize, usize) {
        (self.eval.used_bytes, self.functions.used_bytes)
    }

    /// The digest of a script: computed from `text` for EVAL, or parsed from it for EVALSHA.
    pub(crate) fn digest_of(text: &[u8], is_digest: bool) -> Option<Digest> {
        if !is_digest {
            return Some(hex_of_sha1(text));
        }
        let mut digest = Digest::try_from(text).ok()?;
        digest.make_ascii_lowercase();
        Some(digest)
    }

    /// Frees the compiled code of removed scripts.
    pub(crate) fn forget_scripts(&mut self) {
        self.reaches = Reaches::default();
        self.evictable.retain(|(_, script)| !script.is_removed());
        self.eval.free(|script| script.is_removed());
    }

    /// Frees the compiled code of removed functions.
    pub(crate) fn forget_functions(&mut self) {
        self.functions.free(|(library, _)| library.is_removed());
    }

    /// Finds a compiled script, or compiles it. `body` is its source, if the caller has it. `is_loaded` is set by
    /// SCRIPT LOAD. `limit_bytes` is the `script-memory-limit`.
    pub(crate) fn find_script(
        &mut self,
        now: Now,
        digest: &Digest,
        body: Option<&[u8]>,
        is_loaded: bool,
        limit_bytes: usize,
    ) -> Result<Option<Program>, CommandError> {
        if let Some((number, script)) = self.eval.compiled.get(digest)
            && !script.is_removed()
            && (!is_loaded || script.is_loaded())
        {
            script.used(now.mono_us);
            return Ok(Some(Program::of_script(*number, digest, script.flags)));
        }
        let known = self.script_cache.script(digest);
        let Some(text) = known.as_ref().map(|script| &*script.body).or(body) else { return Ok(None) };
        let (flags, code) = flags_of(text)?;
        let options = self.vm_options(Scope::Eval, limit_bytes);
        let vm = self.eval.vm(options)?;
        let compiled = vm.compile(code);
        let (number, compiled_bytes) = compiled
            .map_err(|error| CommandError::new(format!("ERR Error compiling script (new function): {error}")))?;
        let script = Script::new(text, flags, compiled_bytes, now.mono_us);
        let is_newly_loaded = is_loaded && !known.as_ref().is_some_and(|known| known.is_loaded());
        if is_newly_loaded && !self.script_cache.has_room(script.total_bytes(), limit_bytes) {
            vm.forget(number);
            vm.shrink();
            return Err(CACHE_FULL);
        }
        let script = self.script_cache.add(*digest, script, is_loaded, limit_bytes);
        self.keep_compiled(*digest, number, script);
        Ok(Some(Program::of_script(number, digest, flags)))
    }

    /// Records a script that was just compiled, and forgets those that were evicted.
    fn keep_compiled(&mut self, digest: Digest, number: u32, script: Arc<Script>) {
        let Engine { vm: Some(vm), compiled, used_bytes, .. } = &mut self.eval else { return };
        if !script.is_loaded() {
            self.evictable.push((digest, Arc::clone(&script)));
        }
        if let Some((replaced, _)) = compiled.insert(digest, (number, script)) {
            vm.forget(replaced);
        }
        for (digest, script) in self.evictable.extract_if(.., |(_, script)| script.is_removed() || script.is_loaded()) {
            // The digest may belong to a newer copy of the script by now.
            if script.is_removed()
                && let Entry::Occupied(entry) = compiled.entry(digest)
                && Arc::ptr_eq(&entry.get().1, &script)
            {
                vm.forget(entry.remove().0);
            }
        }
        *used_bytes = vm.used_bytes();
    }

    /// Finds a function, and compiles its library if this core has not done so yet.
    pub(crate) fn find_function(&mut self, name: &[u8], limit_bytes: usize) -> Result<Option<Program>, CommandError> {
        let lower = name.to_ascii_lowercase();
        if let Some((number, (library, flags))) = self.functions.compiled.get(&lower)
            && !library.is_removed()
        {
            return Ok(Some(Program::of_function(*number, name, *flags)));
        }
        let Some(library) = self.script_cache.library_of(name) else { return Ok(None) };
        self.forget_functions();
        let options = self.vm_options(Scope::Functions, limit_bytes);
        let vm = self.functions.vm(options)?;
        let registered = load_library(vm, code_of(&library.code)).map_err(CommandError::new)?;
        self.functions.used_bytes = vm.used_bytes();
        for function in registered {
            let entry = (function.script, (Arc::clone(&library), function.flags));
            self.functions.compiled.insert(function.name.to_ascii_lowercase(), entry);
        }
        let found = self.functions.compiled.get(&lower);
        Ok(found.map(|(number, (_, flags))| Program::of_function(*number, name, *flags)))
    }

    /// True while this core has a slow script.
    #[inline]
    pub fn has_slow_script(&self) -> bool {
        self.slow.is_some()
    }

    /// True if this core should keep its grant of `cores`, which it has just borrowed for its slow script. That is the
    /// case while other commands wait for the script anyway, instead of getting -BUSY.
    pub fn keeps_loan(&self, cores: CoreSet) -> bool {
        self.slow.as_ref().is_some_and(|slow| slow.busy == Busy::Held && slow.cores == cores && !slow.needs_all_cores)
            && cores.len() > 1
    }

    /// True while a script on any core keeps requests in flight that only a loan, or SCRIPT KILL, lets finish.
    pub fn blocks_quiescence(&self) -> bool {
        self.script_cache.lock.blocks_quiescence()
    }

    /// True while requests from other cores must join `Queue::Script` without being tried.
    #[inline]
    pub fn awaits_lock(&self) -> bool {
        self.awaits_lock
    }

    /// Lets the script that waits for the lock try again.
    pub fn retry_lock(&mut self) {
        self.awaits_lock = false;
    }

    /// Makes requests from other cores keep queuing, because the queue has not been served to its end.
    pub fn keep_queuing(&mut self) {
        self.awaits_lock = true;
    }

    /// Frees the script lock, if this core holds it.
    pub(crate) fn release_lock(&mut self) {
        if std::mem::take(&mut self.holds_lock) {
            self.script_cache.lock.release();
        }
    }

    /// Takes the reply of a client's slow script, once it has finished.
    pub(crate) fn take_reply(&mut self, client: ClientIndex) -> Option<Piece> {
        self.ended.extract_if(.., |(of, _)| *of == client).next().map(|(_, reply)| reply)
    }

    /// Detaches a disconnecting client from its slow script, if it has one.
    pub(crate) fn abandon(&mut self, client: ClientIndex) {
        if let Some(slow) = &mut self.slow
            && slow.client == client
        {
            slow.is_disconnected = true;
        }
        self.take_reply(client);
    }

    /// Kills the slow script, unless it has written. As in Redis, the transaction around it then continues.
    pub fn kill(&mut self, is_function: bool) -> KillOutcome {
        let Some(slow) = &mut self.slow else { return KillOutcome::Idle };
        let Some(running) = slow.running.as_mut().filter(|running| !running.has_written) else {
            return KillOutcome::HasWritten;
        };
        if is_function != (running.program.scope() == Scope::Functions) {
            return KillOutcome::WrongKind;
        }
        running.kill(match is_function {
            true => "ERR Script killed by user with FUNCTION KILL.",
            false => "ERR Script killed by user with SCRIPT KILL.",
        });
        KillOutcome::Killed
    }

    /// The BUSY error for the script that holds the shards.
    #[cold]
    pub(crate) fn busy_error(&self) -> CommandError {
        let running = self.slow.as_ref().and_then(|slow| slow.running.as_ref());
        CommandError::busy(running.is_some_and(|running| running.program.scope() == Scope::Functions))
    }

    /// The slow script on this core, if any.
    pub(crate) fn slow_program(&self, timing: &Timing) -> Option<SlowProgram> {
        let running = self.slow.as_ref()?.running.as_ref()?;
        let words = running.request.with(|request| request.args().iter().map(|arg| arg.bytes().to_vec()).collect());
        let spent_ms = timing.read().saturating_sub(running.began_ns) / 1_000_000;
        let is_function = running.program.scope() == Scope::Functions;
        Some(SlowProgram { is_function, name: running.program.name(), words, spent_ms })
    }
}

/// Loading a library times out after this many `Step::Pause` interruptions of the Lua VM, which is about half a second.
const LOADING_PAUSES_MAX: usize = 500;

/// Parses a script's shebang line. Returns its flags and the remaining code.
fn flags_of(body: &[u8]) -> Result<(Option<Flags>, &[u8]), CommandError> {
    if !body.starts_with(b"#!") {
        return Ok((None, body));
    }
    let end = body.iter().position(|byte| *byte == b'\n').ok_or(CommandError::text("ERR Invalid script shebang"))?;
    let (line, code) = body.split_at(end);
    let words = resp::words(line).ok_or(CommandError::text("ERR Invalid engine in script shebang"))?;
    let (engine, words) = words.split_first().expect("the line starts with #!");
    if engine != b"#!lua" {
        let engine = String::from_utf8_lossy(engine);
        return Err(CommandError::new(format!("ERR Unexpected engine in script shebang: {engine}")));
    }
    let mut flags = Flags::default();
    for word in words {
        let Some(names) = word.strip_prefix(b"flags=") else {
            let word = String::from_utf8_lossy(word);
            return Err(CommandError::new(format!("ERR Unknown lua shebang option: {word}")));
        };
        for name in names.split(|byte| *byte == b',').filter(|_| !names.is_empty()) {
            let unknown = || format!("ERR Unexpected flag in script shebang: {}", String::from_utf8_lossy(name));
            flags = flags.with(Flag::named(name).ok_or_else(|| CommandError::new(unknown()))?);
        }
    }
    Ok((Some(flags), code))
}

/// Creates a Lua state.
pub(crate) fn new_vm(options: VmOptions) -> Result<Vm, CommandError> {
    Vm::new(options).map_err(|error| CommandError::new(format!("ERR no memory for Lua: {error}")))
}

/// A library's code without its shebang. The newline stays, to preserve line numbers.
pub(crate) fn code_of(text: &[u8]) -> &[u8] {
    let end = text.iter().position(|byte| *byte == b'\n').unwrap_or(text.len());
    &text[end..]
}

/// Runs a library's code, and returns the functions that it registers.
pub(crate) fn load_library(vm: &mut Vm, code: &[u8]) -> Result<Vec<scripts::Registered>, String> {
    let (mut step, mut pauses) = (vm.load(code), 0);
    loop {
        step = match step {
            Step::Loaded(loaded) => return loaded.map_err(|error| format!("ERR {error}")),
            Step::Pause => {
                pauses += 1;
                if pauses > LOADING_PAUSES_MAX {
                    vm.kill("ERR FUNCTION LOAD timeout");
                }
                vm.go_on()
            }
            _ => vm.go_on(),
        };
    }
}

#[cfg(test)]
mod tests {
    use protocol::Version;

    use super::*;

    /// A full sync removes all libraries, even while a function is suspended.
    #[test]
    fn a_running_function_outlives_its_library() {
        const LIMIT_BYTES: usize = 1 << 20;
        let code = b"#!lua name=lib\nredis.register_function('f', function() for i = 1, 1e5 do end return 7 end)";
        let mut scripts = Scripts::default();
        let mut vm = new_vm(scripts.vm_options(Scope::Functions, LIMIT_BYTES)).unwrap();
        let library = Library::new(b"lib".to_vec(), code, load_library(&mut vm, code_of(code)).unwrap(), 0);
        scripts.script_cache.add_libraries(vec![library], false, false).unwrap();
        let script = scripts.find_function(b"f", LIMIT_BYTES).unwrap().unwrap().number;
        vm = *scripts.take_vm(Scope::Functions);
        let mut step = vm.run(scripts::Program { script, key_count: 0, version: Version::Resp2 }, std::iter::empty());
        assert!(matches!(step, Step::Pause));
        scripts.script_cache.add_libraries(Vec::new(), false, true).unwrap();
        scripts.forget_functions();
        while let Step::Pause = step {
            step = vm.go_on();
        }
        assert_eq!(vm.take_reply(<[u8]>::to_vec), b":7\r\n");
        scripts.put_vm(Scope::Functions, Box::new(vm));
        assert_eq!(scripts.process_bytes(), 0, "its code is freed when it ends");
    }
}
