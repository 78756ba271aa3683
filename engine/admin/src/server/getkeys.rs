//! COMMAND GETKEYS and GETKEYSANDFLAGS, which extract the keys of a request for proxies and cluster clients.

use cache::dispatch::Cache;
use interface::spec::{ACCESS_OVERWRITE, Command, Spec, category, flag, keys};
use interface::{Call, CommandError};
use protocol::{Arg, Reply};

pub(crate) const COMMAND_GETKEYS: Spec = Spec {
    name: "command|getkeys",
    arity: -3,
    syntax: "command [arg [arg ...]]",
    flags: flag::LOADING | flag::STALE,
    categories: category::CONNECTION,
    since: "2.8.13",
    summary: "Returns the key arguments of a command.",
    complexity: "O(N) where N is the number of arguments",
    ..Spec::PLAIN
};

pub(crate) fn getkeys(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let args = &*cache.settings.rename_command.restored(call.args_from(2));
    let command = command_of(args)?;
    let mut positions = positions(command, args)?;
    positions.extend(command.store_target(args));
    reply.array(positions.len());
    positions.into_iter().for_each(|at| reply.bulk(args[at].bytes()));
    Ok(())
}

pub(crate) const COMMAND_GETKEYSANDFLAGS: Spec = Spec {
    name: "command|getkeysandflags",
    since: "7.0.0",
    summary: "Returns the key arguments of a command with their access flags.",
    ..COMMAND_GETKEYS
};

pub(crate) fn getkeysandflags(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let args = &*cache.settings.rename_command.restored(call.args_from(2));
    let command = command_of(args)?;
    let (keys, target) = (command.spec().keys, command.store_target(args));
    let mut positions = positions(command, args)?;
    positions.extend(target);
    reply.array(positions.len());
    for at in positions {
        let access = if target == Some(at) { ACCESS_OVERWRITE } else { keys::access_at(keys, at, args) };
        reply.array(2);
        reply.bulk(args[at].bytes());
        reply.set(access.len());
        access.iter().for_each(|word| reply.simple(word));
    }
    Ok(())
}

fn positions(command: Command, args: &[Arg<'_>]) -> Result<Vec<usize>, CommandError> {
    match keys::positions(command.spec().keys, args) {
        Some(positions) => Ok(positions),
        None if command.spec().flags & flag::NO_MANDATORY_KEYS != 0 => Ok(Vec::new()),
        None => Err(CommandError::text("ERR Invalid arguments specified for command")),
    }
}

/// Looks up the command in `args`, and checks that it has keys and the right number of arguments.
fn command_of(args: &[Arg<'_>]) -> Result<Command, CommandError> {
    const UNKNOWN: CommandError = CommandError::text("ERR Invalid command specified");
    let (name, rest) = args.split_first().ok_or(UNKNOWN)?;
    let mut command = Command::find(name.bytes()).ok_or(UNKNOWN)?;
    if command.shape().is_container
        && let Some(sub) = rest.first()
    {
        command = command.subcommand(sub.bytes()).ok_or(UNKNOWN)?;
    }
    if command.spec().keys.is_empty() {
        return Err(CommandError::text("ERR The command has no key arguments"));
    }
    if !command.shape().takes(args.len()) {
        return Err(CommandError::text("ERR Invalid number of arguments specified for command"));
    }
    Ok(command)
}

#[cfg(test)]
mod tests {
    use rig::check;

    #[test]
    fn keys_are_extracted_from_the_arguments() {
        check(&[
            ("COMMAND GETKEYS get key", "['key']"),
            ("COMMAND GETKEYS mset a 1 b 2", "['a' 'b']"),
            ("COMMAND GETKEYS sort a STORE b GET c* STORE d", "['a' 'd']"),
            ("COMMAND GETKEYS xread COUNT 3 STREAMS a b 0 $", "['a' 'b']"),
            ("COMMAND GETKEYS rename a b", "['a' 'b']"),
            ("COMMAND GETKEYS copy a b DB 1", "['a' 'b']"),
            ("COMMAND GETKEYS memory usage key SAMPLES 1", "['key']"),
            ("COMMAND GETKEYS object ENCODING key", "['key']"),
            ("COMMAND GETKEYS eval script 1 a b", "['a']"),
            ("COMMAND GETKEYS eval script 0 a", "[]"),
            ("COMMAND GETKEYS foo key", "-ERR Invalid command specified"),
            ("COMMAND GETKEYS memory foo key", "-ERR Invalid command specified"),
            ("COMMAND GETKEYS memory", "-ERR The command has no key arguments"),
            ("COMMAND GETKEYS ping", "-ERR The command has no key arguments"),
            ("COMMAND GETKEYS get", "-ERR Invalid number of arguments specified for command"),
            ("COMMAND GETKEYS get a b", "-ERR Invalid number of arguments specified for command"),
        ]);
    }

    #[test]
    fn each_key_has_its_access_flags() {
        check(&[
            ("COMMAND GETKEYSANDFLAGS set k1 v1", "[['k1' [+OW +update]]]"),
            ("COMMAND GETKEYSANDFLAGS set k1 v1 EX 10 get", "[['k1' [+RW +access +update]]]"),
            ("COMMAND GETKEYSANDFLAGS bitfield k GET u8 0", "[['k' [+RO +access]]]"),
            ("COMMAND GETKEYSANDFLAGS bitfield k SET u8 0 1", "[['k' [+RW +access +update]]]"),
            ("COMMAND GETKEYSANDFLAGS mset k1 v1 k2 v2", "[['k1' [+OW +update]] ['k2' [+OW +update]]]"),
            ("COMMAND GETKEYSANDFLAGS rename a b", "[['a' [+RW +access +delete]] ['b' [+OW +update]]]"),
        ]);
    }
}
