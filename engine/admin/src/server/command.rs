//! COMMAND, which describes the command table to client libraries, and the HELP subcommand of every container.

use cache::dispatch::Cache;
use interface::Module;
pub(crate) use interface::help;
use interface::spec::{Command, Keys, Spec, category, flag, syntax};
use interface::steps::{Cost, reply_in_steps};
use interface::text::glob::{self, Case};
use interface::{Call, CommandError};
use protocol::{Arg, Reply};

const COMMAND_BASE: Spec = Spec {
    flags: flag::LOADING | flag::STALE,
    categories: category::CONNECTION,
    tips: &["nondeterministic_output_order"],
    since: "2.8.13",
    complexity: "O(N) where N is the number of commands",
    ..Spec::PLAIN
};

pub(crate) const COMMAND: Spec =
    Spec { name: "command", arity: -1, summary: "Returns details of all commands.", ..COMMAND_BASE };

pub(crate) fn command(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) {
    reply.array(top_level(cache).count());
    top_level(cache).for_each(|command| reply_info(command, reply));
}

pub(crate) const COMMAND_COUNT: Spec = Spec {
    name: "command|count",
    arity: 2,
    tips: &[],
    summary: "Returns the number of commands.",
    complexity: "O(1)",
    ..COMMAND_BASE
};

pub(crate) fn count(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) {
    reply.integer(top_level(cache).count() as i64);
}

/// The most command names in one request. Describing a container takes about 0.1 ms, and a request could otherwise hold
/// a million names.
const NAMES_MAX: usize = 1024;

/// Returns the command names from argument 2 on, up to `NAMES_MAX`.
pub(crate) fn names<'a>(call: &Call<'a>) -> Result<&'a [Arg<'a>], CommandError> {
    const TOO_MANY: CommandError = CommandError::text("ERR too many command names, the limit is 1024");
    const _: () = assert!(NAMES_MAX == 1024, "the error text states this limit");
    Some(call.args_from(2)).filter(|names| names.len() <= NAMES_MAX).ok_or(TOO_MANY)
}

pub(crate) const COMMAND_INFO: Spec = Spec {
    name: "command|info",
    arity: -2,
    syntax: "[command-name [command-name ...]]",
    summary: "Returns details of the given commands.",
    ..COMMAND_BASE
};

pub(crate) fn command_info(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let names = names(call)?;
    if names.is_empty() {
        reply.array(top_level(cache).count());
        top_level(cache).for_each(|command| reply_info(command, reply));
        return Ok(());
    }
    reply.array(names.len());
    for arg in names {
        match cache.settings.rename_command.find(arg.bytes()) {
            Some(command) => reply_info(command, reply),
            None => reply.null(),
        }
    }
    Ok(())
}

pub(crate) const COMMAND_DOCS: Spec = Spec {
    name: "command|docs",
    arity: -2,
    syntax: "[command-name [command-name ...]]",
    since: "7.0.0",
    summary: "Returns the documentation of the given commands, or of all.",
    ..COMMAND_BASE
};

pub(crate) fn docs(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let named: Vec<Command> = match names(call)? {
        [] => top_level(cache).collect(),
        names => names.iter().filter_map(|name| cache.settings.rename_command.find(name.bytes())).collect(),
    };
    /// A command's syntax is parsed for its description.
    const COMMAND_WORK: usize = 128;
    reply_in_steps(
        reply,
        &[],
        Cost { work: named.len() * COMMAND_WORK, own_bytes: named.len() * 1024, ..Cost::of(named.len()) },
        move |_, out| {
            out.map(named.len());
            named.iter().try_for_each(|command| {
                out.stepper.spend(COMMAND_WORK);
                reply_docs(*command, out);
                out.check(CommandError::REPLY_TOO_LARGE)
            })
        },
    )
}

pub(crate) const COMMAND_LIST: Spec = Spec {
    name: "command|list",
    arity: -2,
    syntax: "[filterby: FILTERBY <MODULE module-name | ACLCAT category | PATTERN pattern>]",
    since: "7.0.0",
    summary: "Returns command names, optionally filtered.",
    ..COMMAND_BASE
};

pub(crate) fn list(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let names: Vec<&str> = match call.args_from(2) {
        [] => cache.settings.rename_command.enabled().map(|command| command.name()).collect(),
        [by, kind, value] if by.bytes().eq_ignore_ascii_case(b"filterby") => {
            filtered(cache, kind.bytes(), value.bytes())?
        }
        _ => return Err(CommandError::SYNTAX),
    };
    reply.array(names.len());
    names.into_iter().for_each(|name| reply.bulk(name.as_bytes()));
    Ok(())
}

pub(crate) const COMMAND_HELP: Spec = Spec {
    name: "command|help",
    arity: 2,
    tips: &[],
    since: "5.0.0",
    summary: "Returns help text for the subcommands.",
    complexity: "O(1)",
    ..COMMAND_BASE
};

fn top_level(cache: &Cache) -> impl Iterator<Item = Command> {
    cache.settings.rename_command.enabled().filter(|command| command.spec().container().is_none())
}

fn filtered(cache: &Cache, kind: &[u8], value: &[u8]) -> Result<Vec<&'static str>, CommandError> {
    let all = cache.settings.rename_command.enabled();
    let names = all.map(Command::name);
    if kind.eq_ignore_ascii_case(b"pattern") {
        Ok(names.filter(|name| glob::matches(value, name.as_bytes(), Case::Ignored)).collect())
    } else if kind.eq_ignore_ascii_case(b"aclcat") {
        let bit = interface::categories().find(|(_, name)| name.as_bytes()[1..].eq_ignore_ascii_case(value));
        let bit = bit.map_or(0, |(bit, _)| bit);
        let all = cache.settings.rename_command.enabled();
        Ok(all.filter(|command| command.spec().all_categories() & bit != 0).map(|command| command.name()).collect())
    } else if kind.eq_ignore_ascii_case(b"module") {
        let is_its = |command: &Command| Module::of(command.spec()).is_some_and(|it| it.name.as_bytes() == value);
        Ok(cache.settings.rename_command.enabled().filter(is_its).map(Command::name).collect())
    } else {
        Err(CommandError::SYNTAX)
    }
}

fn reply_info(command: Command, reply: &mut Reply<'_>) {
    let spec = command.spec();
    reply.array(10);
    reply.bulk(spec.name.as_bytes());
    reply.integer(i64::from(spec.arity));
    reply_names(flag::NAMES, spec.flags, reply);
    // Keys counted by a `numkeys` argument have no fixed range.
    let range = if spec.keys.count_at > 0 {
        let first = i32::from(spec.keys.first < spec.keys.count_at);
        [first; 3]
    } else {
        [spec.keys.first, spec.keys.last, spec.keys.step]
    };
    range.into_iter().for_each(|number| reply.integer(i64::from(number)));
    reply_names(&Vec::from_iter(interface::categories()), spec.all_categories(), reply);
    reply.array(spec.tips.len());
    spec.tips.iter().for_each(|tip| reply.bulk(tip.as_bytes()));
    reply_key_specifications(spec, reply);
    reply.array(command.subcommands().count());
    command.subcommands().for_each(|sub| reply_info(sub, reply));
}

fn reply_names(names: &[(u64, &str)], bits: u64, reply: &mut Reply<'_>) {
    let set = || names.iter().filter(|(bit, _)| bits & bit != 0);
    reply.set(set().count());
    set().for_each(|(_, name)| reply.simple(name));
}

/// Writes the key specifications that Redis 7 added to COMMAND INFO.
fn reply_key_specifications(spec: &Spec, reply: &mut Reply<'_>) {
    let keys = spec.keys;
    if keys.first == 0 {
        reply.array(0);
        return;
    }
    // `lastkey` is relative to the first key, or to the end of the request if negative.
    let last = if keys.last < 0 { keys.last } else { keys.last - keys.first };
    if keys.access_first.is_empty() {
        reply.array(1);
        reply_key_specification(keys, keys.first, last, keys.access, reply);
    } else {
        reply.array(2);
        reply_key_specification(Keys { count_at: 0, ..keys }, keys.first, 0, keys.access_first, reply);
        let last = if keys.last < 0 { keys.last } else { last - keys.step };
        reply_key_specification(keys, keys.first + keys.step, last, keys.access, reply);
    }
}

/// Writes one key specification, for the keys from argument `first` on. `last` is relative to `first`.
fn reply_key_specification(keys: Keys, first: i32, last: i32, access: &[&str], reply: &mut Reply<'_>) {
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(access.len());
    access.iter().for_each(|word| reply.simple(word));
    reply.bulk(b"begin_search");
    if keys.count_at > 0 {
        reply_method("index", &[("index", keys.count_at)], reply);
        reply.bulk(b"find_keys");
        reply_method("keynum", &[("keynumidx", 0), ("firstkey", 1), ("keystep", keys.step)], reply);
    } else {
        reply_method("index", &[("index", first)], reply);
        reply.bulk(b"find_keys");
        reply_method("range", &[("lastkey", last), ("keystep", keys.step), ("limit", 0)], reply);
    }
}

fn reply_method(kind: &str, numbers: &[(&str, i32)], reply: &mut Reply<'_>) {
    reply.map(2);
    reply.bulk(b"type");
    reply.bulk(kind.as_bytes());
    reply.bulk(b"spec");
    reply.map(numbers.len());
    for (name, number) in numbers {
        reply.bulk(name.as_bytes());
        reply.integer(i64::from(*number));
    }
}

fn reply_docs(command: Command, reply: &mut Reply<'_>) {
    let spec = command.spec();
    let subcommands = command.subcommands().count();
    reply.bulk(spec.name.as_bytes());
    reply.map(4 + usize::from(syntax::has_arguments(spec)) + usize::from(subcommands > 0));
    let fields =
        [("summary", spec.summary), ("since", spec.since), ("group", spec.group), ("complexity", spec.complexity)];
    for (field, value) in fields {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    if syntax::has_arguments(spec) {
        reply.bulk(b"arguments");
        syntax::reply_arguments(spec, reply);
    }
    if subcommands > 0 {
        reply.bulk(b"subcommands");
        reply.map(subcommands);
        command.subcommands().for_each(|sub| reply_docs(sub, reply));
    }
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    /// Regression test: a request with a million names blocked the core for minutes.
    #[test]
    fn too_many_names_are_rejected() {
        let error = "-ERR too many command names, the limit is 1024";
        for command in ["COMMAND INFO", "COMMAND DOCS", "LATENCY HISTOGRAM"] {
            check(&[
                (&format!("{command}{}", " client".repeat(1025)), error),
                (&format!("{command}{}", " none".repeat(1024)), "..."),
                (&format!("{command}{}", " none".repeat(1025)), error),
            ]);
        }
    }

    #[test]
    fn commands_describe_themselves() {
        check(&[
            (
                "COMMAND INFO get none client|id",
                "[['get' :2 [+readonly +fast] :1 :1 :1 [+@read +@string +@fast] [] [['flags' [+RO +access] \
                 'begin_search' ['type' 'index' 'spec' ['index' :1]] 'find_keys' ['type' 'range' 'spec' ['lastkey' :0 \
                 'keystep' :1 'limit' :0]]]] []] nil ['client|id' :2 [+noscript +loading +stale] :0 :0 :0 [+@slow \
                 +@connection] [] [] []]]",
            ),
            (
                "COMMAND INFO MSET",
                "[['mset' :-3 [+write +denyoom] :1 :-1 :2 [+@write +@string +@slow] ['request_policy:multi_shard' \
                 'response_policy:all_succeeded'] [['flags' [+OW +update] 'begin_search' ['type' 'index' 'spec' \
                 ['index' :1]] 'find_keys' ['type' 'range' 'spec' ['lastkey' :-1 'keystep' :2 'limit' :0]]]] []]]",
            ),
            (
                "COMMAND DOCS get nothing",
                "['get' ['summary' 'Returns the string value of a key.' 'since' '1.0.0' 'group' 'string' \
                 'complexity' 'O(1)' 'arguments' [['name' 'key' 'type' 'key' 'display_text' 'key' 'key_spec_index' \
                 :0]]]]",
            ),
            ("COMMAND LIST FILTERBY PATTERN *incrby?*", "['incrbyfloat' 'hincrbyfloat']"),
            ("COMMAND LIST FILTERBY PATTERN config|*t", "['config|get' 'config|set' 'config|resetstat']"),
            ("COMMAND LIST FILTERBY MODULE x", "[]"),
            ("COMMAND LIST FILTERBY FOO x", "-ERR syntax error"),
            ("COMMAND LIST x", "-ERR syntax error"),
            ("COMMAND FOO", "-ERR unknown subcommand 'FOO'. Try COMMAND HELP."),
        ]);
    }

    #[test]
    fn the_whole_table_is_well_formed() {
        let mut rig = Rig::new();
        let count: usize = rig.run("COMMAND COUNT").trim_start_matches(':').parse().expect("a number");
        let all = rig.run("COMMAND");
        assert_eq!(all, rig.run("COMMAND INFO"));
        assert!(all.contains("'client|setinfo'"));
        let docs = rig.run("COMMAND DOCS");
        assert_eq!(docs.matches("'summary'").count(), rig.run("COMMAND LIST").split(' ').count());
        assert!(count > 30);
        rig.check(&[("HELLO 3", "...")]);
        assert!(rig.run("COMMAND DOCS").starts_with("{'get' {'summary' "));
    }

    #[test]
    fn containers_have_help() {
        let mut rig = Rig::new();
        for container in ["CLIENT", "CONFIG", "COMMAND"] {
            let help = rig.run(&format!("{container} HELP"));
            assert!(help.starts_with(&format!("[+{container} <subcommand>")), "{help}");
            assert!(help.contains(" +HELP +    Returns help text for the subcommands.]"), "{help}");
        }
    }

    /// Regression test: HELP listed only the subcommand names.
    #[test]
    fn help_shows_the_arguments() {
        for (container, line) in [
            ("OBJECT", "ENCODING <key>"),
            ("MEMORY", "USAGE <key> [SAMPLES <count>]"),
            ("CONFIG", "GET <parameter> [<parameter> ...]"),
            ("CONFIG", "RESETSTAT"),
            ("CLIENT", "KILL <ip:port>"),
            ("CLIENT", "PAUSE <timeout> [WRITE|ALL]"),
            ("CLIENT", "REPLY (ON|OFF|SKIP)"),
            ("PUBSUB", "CHANNELS [<pattern>]"),
            ("PUBSUB", "NUMSUB [<channel> ...]"),
            ("FUNCTION", "FLUSH [ASYNC|SYNC]"),
            ("SCRIPT", "EXISTS <sha1> [<sha1> ...]"),
            ("COMMAND", "INFO [<command-name> ...]"),
            ("SLOWLOG", "GET [<count>]"),
            ("LATENCY", "GRAPH <event>"),
            ("CLUSTER", "GETKEYSINSLOT <slot> <count>"),
            ("ACL", "CAT [<category>]"),
            ("PINION", "MOVE-SHARD <shard> <core>"),
        ] {
            let help = Rig::new().run(&format!("{container} HELP"));
            assert!(help.contains(&format!(" +{line} +")), "{line}: {help}");
        }
    }
}
