//! Redis functions: FCALL, FCALL_RO and FUNCTION.

use keyspace::rdb;
use protocol::{Reply, resp};
use scripts::{Flag, Scope, is_name};

use interface::spec::{Spec, category, flag};
use interface::text::glob::{self, Case};
use interface::text::number;
use interface::{Call, CommandError};
pub(crate) use interface::{container, help};

pub(crate) use crate::commands::scripting::kill;
use crate::commands::scripting::{EVAL, EVAL_RO, check_mode};
use crate::dispatch::{Cache, Outcome, proxy, script};
use crate::scripting::{CACHE_FULL, Library, SlowProgram, code_of, load_library, new_vm};

/// The only supported engine.
const ENGINE: &str = "LUA";

pub(crate) const FUNCTION: Spec = Spec {
    name: "function",
    arity: -2,
    group: "scripting",
    since: "7.0.0",
    summary: "A container for function commands.",
    ..Spec::PLAIN
};

const FUNCTION_BASE: Spec = Spec { flags: flag::NOSCRIPT, categories: category::SCRIPTING, ..FUNCTION };

/// Base spec of the subcommands that add or remove libraries.
const CHANGE: Spec = Spec { flags: flag::NOSCRIPT | flag::WRITE, ..FUNCTION_BASE };

pub(crate) const FCALL: Spec = Spec {
    name: "fcall",
    syntax: "function numkeys [key [key ...]] [arg [arg ...]]",
    since: "7.0.0",
    summary: "Calls a function.",
    complexity: "Depends on the function.",
    ..EVAL
};

pub(crate) const FCALL_RO: Spec = Spec {
    name: "fcall_ro",
    syntax: FCALL.syntax,
    summary: "Calls a read-only function.",
    complexity: FCALL.complexity,
    ..EVAL_RO
};

pub(crate) fn fcall(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let program = cache.scripts.find_function(call.arg(1), cache.script_limit_bytes())?;
    let program = program.ok_or(CommandError::text("ERR Function not found"))?;
    if number::parse(call.arg(2)).is_none() {
        return Err(CommandError::text("ERR Bad number of keys provided"));
    }
    script::run(cache, call, program, call.is(&FCALL_RO), reply)
}

/// Parses a library's shebang line and runs its code to collect the functions that it registers.
fn read_library(cache: &Cache, text: &[u8], is_known: impl Fn(&[u8]) -> bool) -> Result<Library, CommandError> {
    let name = name_of(text)?;
    if is_known(&name) {
        return Err(CommandError::new(format!("ERR Library '{}' already exists", String::from_utf8_lossy(&name))));
    }
    // Use a temporary VM, so that a rejected library leaves nothing in the shared one.
    let mut vm = new_vm(cache.scripts.vm_options(Scope::Functions, cache.script_limit_bytes()))?;
    let empty_bytes = vm.used_bytes();
    let functions = load_library(&mut vm, code_of(text)).map_err(CommandError::new)?;
    if functions.is_empty() {
        return Err(CommandError::text("ERR No functions registered"));
    }
    vm.shrink();
    Ok(Library::new(name, text, functions, vm.used_bytes().saturating_sub(empty_bytes)))
}

/// Fails if libraries would not fit the script cache. A replica and the AOF keep whatever the primary accepted.
fn check_size(cache: &Cache, call: &Call<'_>, libraries: &[Library]) -> Result<(), CommandError> {
    let script_cache = &cache.scripts.script_cache;
    let growth = |library: &Library| library.total_bytes().saturating_sub(script_cache.library_bytes(&library.name));
    let bytes = libraries.iter().map(growth).sum();
    let fits = bytes == 0 || script_cache.has_room(bytes, cache.script_limit_bytes());
    if fits || cache.is_replicated(call) { Ok(()) } else { Err(CACHE_FULL) }
}

/// Parses the library name from the shebang line.
fn name_of(text: &[u8]) -> Result<Vec<u8>, CommandError> {
    const INVALID: CommandError = CommandError::text("ERR Invalid library metadata");
    if !text.starts_with(b"#!") {
        return Err(CommandError::text("ERR Missing library metadata"));
    }
    let end = text.iter().position(|byte| *byte == b'\n').ok_or(INVALID)?;
    let words = resp::words(&text[..end]).ok_or(INVALID)?;
    let (engine, words) = words.split_first().ok_or(INVALID)?;
    let engine = engine.strip_prefix(b"#!").unwrap_or_default();
    let mut name = None;
    for word in words {
        let is_name = word.get(..5).is_some_and(|start| start.eq_ignore_ascii_case(b"name="));
        if !is_name {
            let word = String::from_utf8_lossy(word);
            return Err(CommandError::new(format!("ERR Invalid metadata value given: {word}")));
        }
        if name.replace(word[5..].to_vec()).is_some() {
            return Err(CommandError::text("ERR Invalid metadata value, name argument was given multiple times"));
        }
    }
    let name = name.ok_or(CommandError::text("ERR Library name was not given"))?;
    if !is_name(&name) {
        return Err(CommandError::text(
            "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character \
             long",
        ));
    }
    if !engine.eq_ignore_ascii_case(ENGINE.as_bytes()) {
        return Err(CommandError::new(format!("ERR Engine '{}' not found", String::from_utf8_lossy(engine))));
    }
    Ok(name)
}

pub(crate) const FUNCTION_LOAD: Spec = Spec {
    name: "function|load",
    arity: -3,
    syntax: "[REPLACE] function-code",
    flags: CHANGE.flags | flag::DENYOOM,
    summary: "Loads a library of functions and returns its name.",
    complexity: "O(N) where N is the size of the code",
    ..CHANGE
};

pub(crate) fn load(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (text, options) = call.args_from(2).split_last().ok_or(CommandError::SYNTAX)?;
    if let Some(unknown) = options.iter().find(|option| !option.bytes().eq_ignore_ascii_case(b"replace")) {
        let unknown = String::from_utf8_lossy(unknown.bytes());
        return Err(CommandError::new(format!("ERR Unknown option given: {unknown}")));
    }
    cache.check_room()?;
    let replaces = !options.is_empty();
    if text.bytes().eq_ignore_ascii_case(b"replace") && !replaces {
        return Err(CommandError::text("ERR Function code is missing"));
    }
    let script_cache = cache.scripts.script_cache.clone();
    let library = read_library(cache, text.bytes(), |name| !replaces && script_cache.has_library(name))?;
    let name = library.name.clone();
    check_size(cache, call, std::slice::from_ref(&library))?;
    script_cache
        .add_libraries(vec![library], replaces, false)
        .map_err(|error| CommandError::new(format!("ERR {error}")))?;
    if replaces {
        cache.free_removed_functions();
    }
    cache.propagate_verbatim(call);
    proxy::share_script(cache, call);
    reply.bulk(&name);
    Ok(())
}

/// Loads a library from a snapshot, replacing any library of the same name.
///
/// # Errors
/// A one-line message if the code is not a valid library.
pub fn load_functions(cache: &mut Cache, code: &[u8]) -> Result<(), String> {
    let library = read_library(cache, code, |_| false).map_err(|error| error.as_str().to_owned())?;
    cache.scripts.script_cache.add_libraries(vec![library], true, false)
}

pub(crate) const FUNCTION_DELETE: Spec = Spec {
    name: "function|delete",
    arity: 3,
    syntax: "library-name",
    summary: "Deletes a library and its functions.",
    ..CHANGE
};

pub(crate) fn delete(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    if !cache.scripts.script_cache.remove_library(call.arg(2)) {
        return Err(CommandError::text("ERR Library not found"));
    }
    cache.free_removed_functions();
    cache.propagate_verbatim(call);
    proxy::share_script(cache, call);
    reply.ok();
    Ok(())
}

pub(crate) const FUNCTION_FLUSH: Spec = Spec {
    name: "function|flush",
    syntax: "[flush-type: ASYNC | SYNC]",
    summary: "Deletes all libraries.",
    complexity: "O(N) where N is the number of functions",
    ..CHANGE
};

pub(crate) fn flush(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    if call.len() > 3 {
        return Err(CommandError::text(
            "ERR unknown subcommand or wrong number of arguments for 'flush'. Try FUNCTION HELP.",
        ));
    }
    check_mode(call, "FUNCTION FLUSH only supports SYNC|ASYNC option")?;
    cache.remove_functions().map_err(CommandError::new)?;
    cache.propagate_verbatim(call);
    proxy::share_script(cache, call);
    reply.ok();
    Ok(())
}

pub(crate) const FUNCTION_LIST: Spec = Spec {
    name: "function|list",
    syntax: "[LIBRARYNAME library-name-pattern] [WITHCODE]",
    summary: "Returns the libraries and their functions.",
    complexity: "O(N) where N is the number of functions",
    ..FUNCTION_BASE
};

pub(crate) fn list(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (mut pattern, mut has_code) = (None, false);
    let mut options = call.args_from(2).iter().map(|arg| arg.bytes());
    while let Some(option) = options.next() {
        if !has_code && option.eq_ignore_ascii_case(b"withcode") {
            has_code = true;
        } else if pattern.is_none() && option.eq_ignore_ascii_case(b"libraryname") {
            pattern = Some(options.next().ok_or(CommandError::text("ERR library name argument was not given"))?);
        } else {
            return Err(CommandError::new(format!("ERR Unknown argument {}", String::from_utf8_lossy(option))));
        }
    }
    let mut libraries = cache.scripts.script_cache.libraries();
    libraries.retain(|library| pattern.is_none_or(|pattern| glob::matches(pattern, &library.name, Case::Ignored)));
    reply.array(libraries.len());
    for library in libraries {
        reply.map(3 + usize::from(has_code));
        reply.bulk(b"library_name");
        reply.bulk(&library.name);
        reply.bulk(b"engine");
        reply.bulk(ENGINE.as_bytes());
        reply.bulk(b"functions");
        reply.array(library.functions.len());
        for function in &library.functions {
            reply.map(3);
            reply.bulk(b"name");
            reply.bulk(&function.name);
            reply.bulk(b"description");
            match &function.description {
                Some(description) => reply.bulk(description),
                None => reply.null(),
            }
            reply.bulk(b"flags");
            let flags: Vec<Flag> = Flag::ALL.into_iter().filter(|flag| function.flags.has(*flag)).collect();
            reply.set(flags.len());
            flags.iter().for_each(|flag| reply.simple(flag.name()));
        }
        if has_code {
            reply.bulk(b"library_code");
            reply.bulk(&library.code);
        }
    }
    Ok(())
}

pub(crate) const FUNCTION_DUMP: Spec = Spec {
    name: "function|dump",
    arity: 2,
    summary: "Returns all libraries serialized for FUNCTION RESTORE.",
    complexity: "O(N) where N is the number of functions",
    ..FUNCTION_BASE
};

pub(crate) fn dump(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) {
    let mut payload = Vec::new();
    cache.scripts.script_cache.libraries().iter().for_each(|library| rdb::write_library(&library.code, &mut payload));
    rdb::append_footer(&mut payload, rdb::LIBRARY_VERSION);
    reply.bulk(&payload);
}

pub(crate) const FUNCTION_RESTORE: Spec = Spec {
    name: "function|restore",
    arity: -3,
    syntax: "serialized-value [policy: FLUSH | APPEND | REPLACE]",
    flags: CHANGE.flags | flag::DENYOOM,
    summary: "Restores libraries serialized by FUNCTION DUMP.",
    complexity: "O(N) where N is the number of functions",
    ..CHANGE
};

pub(crate) fn restore(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (mut replaces, mut clears) = (false, false);
    match call.args_from(3) {
        [] => {}
        [policy] => match &policy.bytes().to_ascii_lowercase()[..] {
            b"append" => {}
            b"replace" => replaces = true,
            b"flush" => clears = true,
            _ => {
                return Err(CommandError::text(
                    "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
                ));
            }
        },
        _ => {
            return Err(CommandError::text(
                "ERR unknown subcommand or wrong number of arguments for 'restore'. Try FUNCTION HELP.",
            ));
        }
    }
    cache.check_room()?;
    let payload =
        rdb::strip_footer(call.arg(2)).ok_or(CommandError::text("ERR DUMP payload version or checksum are wrong"))?;
    let texts = rdb::read_libraries(payload).ok_or(CommandError::text("ERR given type is not a function"))?;
    let mut libraries: Vec<Library> = Vec::new();
    for text in &texts {
        let library = read_library(cache, text, |name| libraries.iter().any(|other| other.name == name))?;
        libraries.push(library);
        check_size(cache, call, &libraries)?;
    }
    let added = cache.scripts.script_cache.add_libraries(libraries, replaces, clears);
    added.map_err(|error| CommandError::new(format!("ERR {error}")))?;
    cache.free_removed_functions();
    reply.ok();
    Ok(())
}

pub(crate) const FUNCTION_STATS: Spec = Spec {
    name: "function|stats",
    arity: 2,
    flags: flag::NOSCRIPT | flag::ALLOW_BUSY | flag::QUERIES_CORES | flag::BARRIER,
    summary: "Returns the running function and the number of libraries and functions.",
    ..FUNCTION_BASE
};

pub(crate) fn stats(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let finish = |cache: &mut Cache, running: Vec<Option<SlowProgram>>, reply: &mut Reply<'_>| {
        reply.map(2);
        reply.bulk(b"running_script");
        match running.into_iter().flatten().next() {
            None => reply.null(),
            Some(SlowProgram { is_function: false, .. }) => return Err(CommandError::busy(false)),
            Some(SlowProgram { name, words, spent_ms, .. }) => {
                reply.map(3);
                reply.bulk(b"name");
                reply.bulk(name.as_bytes());
                reply.bulk(b"command");
                reply.array(words.len());
                words.iter().for_each(|word| reply.bulk(word));
                reply.bulk(b"duration_ms");
                reply.integer(spent_ms as i64);
            }
        }
        let stats = cache.scripts.script_cache.stats();
        reply.bulk(b"engines");
        reply.map(1);
        reply.bulk(ENGINE.as_bytes());
        reply.map(2);
        reply.bulk(b"libraries_count");
        reply.integer(stats.libraries as i64);
        reply.bulk(b"functions_count");
        reply.integer(stats.functions as i64);
        Ok(Outcome::Done)
    };
    cache.gather(call.command, reply, |cache| cache.scripts.slow_program(&cache.timing), finish)
}

pub(crate) const FUNCTION_KILL: Spec = Spec {
    name: "function|kill",
    arity: 2,
    flags: flag::NOSCRIPT | flag::ALLOW_BUSY | flag::QUERIES_CORES | flag::BARRIER,
    summary: "Stops the running function, unless it has already written.",
    ..FUNCTION_BASE
};

pub(crate) const FUNCTION_HELP: Spec = Spec {
    name: "function|help",
    arity: 2,
    flags: flag::LOADING | flag::STALE,
    summary: "Returns help text for the subcommands.",
    ..FUNCTION_BASE
};

#[cfg(test)]
mod tests {
    use rig::Rig;

    const LIBRARY: &str = "#!lua name=lib\n\
        redis.register_function('twice', function(keys, args) return args[1] * 2 end)\n\
        redis.register_function{function_name='peek', description='reads', flags={'no-writes'}, \
        callback=function(keys) return redis.call('get', keys[1]) end}";

    #[test]
    fn functions_are_loaded_called_dumped_and_restored() {
        let mut rig = Rig::new();
        assert_eq!(rig.run_args(&[b"FUNCTION", b"LOAD", LIBRARY.as_bytes()]), "'lib'");
        rig.check(&[
            ("FCALL twice 0 21", ":42"),
            ("FCALL TWICE 0 1", ":2"),
            ("SET k v", "+OK"),
            ("FCALL_RO peek 1 k", "'v'"),
            ("FCALL_RO twice 0 1", "-ERR Can not execute a script with write flag using *_ro command."),
            ("FCALL nothing 0", "-ERR Function not found"),
            ("FCALL twice x", "-ERR Bad number of keys provided"),
        ]);
        let again = rig.run_args(&[b"FUNCTION", b"LOAD", LIBRARY.as_bytes()]);
        assert_eq!(again, "-ERR Library 'lib' already exists");
        let listed = rig.run("FUNCTION LIST");
        assert!(listed.contains("'name' 'peek' 'description' 'reads' 'flags' [+no-writes]"), "{listed}");
        let dumped = rig.bulk("FUNCTION DUMP");
        rig.check(&[("FUNCTION DELETE lib", "+OK"), ("FCALL twice 0 1", "-ERR Function not found")]);
        assert_eq!(rig.run_args(&[b"FUNCTION", b"RESTORE", &dumped]), "+OK");
        rig.check(&[
            ("FCALL twice 0 4", ":8"),
            ("FUNCTION STATS", "['running_script' nil 'engines' ['LUA' ['libraries_count' :1 'functions_count' :2]]]"),
            ("FUNCTION FLUSH", "+OK"),
            ("FUNCTION LIST", "[]"),
            ("FUNCTION FLUSH now", "-ERR FUNCTION FLUSH only supports SYNC|ASYNC option"),
            ("FUNCTION KILL", "-NOTBUSY No scripts in execution right now."),
        ]);
    }
}
