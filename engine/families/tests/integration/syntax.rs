//! Tests that the syntax of each command agrees with the rest of its spec.

use interface::spec::syntax::{Argument, Kind, flag, parse};
use interface::spec::{Command, Spec};
use rig::{Rig, check};

/// The minimum and maximum number of request arguments that `arguments` match. `None` means unbounded.
fn counts(arguments: &[Argument]) -> (usize, Option<usize>) {
    let each = || arguments.iter().map(count);
    (each().map(|(fewest, _)| fewest).sum(), each().map(|(_, most)| most).sum())
}

fn count(argument: &Argument) -> (usize, Option<usize>) {
    let (mut fewest, mut most) = match argument.kind {
        // The token is counted below.
        Kind::PureToken => (0, Some(0)),
        Kind::Key | Kind::Text | Kind::Integer | Kind::Double | Kind::Pattern | Kind::UnixTime => (1, Some(1)),
        Kind::Block => counts(&argument.arguments),
        Kind::OneOf => {
            let each: Vec<_> = argument.arguments.iter().map(count).collect();
            let most = each.iter().map(|(_, most)| *most).try_fold(0, |most, other| Some(most.max(other?)));
            // A chosen alternative has at least one argument, even where CLIENT KILL marks each as optional.
            (each.iter().map(|(fewest, _)| *fewest).min().unwrap_or(0).max(1), most)
        }
    };
    let token = usize::from(!argument.token.is_empty());
    (fewest, most) = (fewest + token, most.map(|most| most + token));
    if argument.flags & flag::OPTIONAL != 0 {
        fewest = 0;
    }
    if argument.flags & flag::MULTIPLE != 0 {
        most = None;
    }
    (fewest, most)
}

/// The number of words in the command's name, including a subcommand.
fn words_of_name(spec: &Spec) -> usize {
    1 + usize::from(spec.container().is_some())
}

/// Commands that accept and ignore any arguments, as in Redis.
const IGNORE_ARGUMENTS: &[&str] = &["quit"];

#[test]
fn every_syntax_matches_its_arity() {
    for command in Command::all().iter().filter(|command| command.subcommands().count() == 0) {
        let spec = command.spec();
        let (fewest, most) = counts(&parse(spec.syntax));
        let (fewest, most) = (fewest + words_of_name(spec), most.map(|most| most + words_of_name(spec)));
        assert_eq!(fewest, spec.arity.unsigned_abs() as usize, "{}: {}", spec.name, spec.syntax);
        let is_exact = spec.arity > 0 || IGNORE_ARGUMENTS.contains(&spec.name);
        assert_eq!(most == Some(fewest), is_exact, "{}: {}", spec.name, spec.syntax);
    }
}

#[test]
fn containers_leave_the_arguments_to_their_subcommands() {
    for command in Command::all().iter().filter(|command| command.subcommands().count() > 0) {
        assert_eq!(command.spec().syntax, "", "{}", command.name());
    }
}

/// Collects the key arguments, each with its position if that is fixed.
fn keys(arguments: &[Argument], mut before: Option<usize>, found: &mut Vec<Option<usize>>) {
    for argument in arguments {
        let own = before.map(|before| before + usize::from(!argument.token.is_empty()));
        match argument.kind {
            Kind::Key => found.push(own),
            Kind::Block => keys(&argument.arguments, own, found),
            Kind::OneOf => argument.arguments.iter().for_each(|one| keys(std::slice::from_ref(one), own, found)),
            Kind::Text | Kind::Integer | Kind::Double | Kind::Pattern | Kind::UnixTime | Kind::PureToken => {}
        }
        let (fewest, most) = count(argument);
        before = before.filter(|_| most == Some(fewest)).map(|before| before + fewest);
    }
}

#[test]
fn key_positions_in_the_syntax_match_the_spec() {
    let has_fixed_keys =
        |command: &&Command| command.subcommands().count() == 0 && command.spec().keys.keyword.is_empty();
    for command in Command::all().iter().filter(has_fixed_keys) {
        let spec = command.spec();
        let mut found = Vec::new();
        keys(&parse(spec.syntax), Some(words_of_name(spec)), &mut found);
        let first = found.first().map(|first| first.expect("nothing before the first key varies"));
        assert_eq!(first.unwrap_or(0), spec.keys.first as usize, "{}: {}", spec.name, spec.syntax);
        // The last key has a fixed position unless the number of keys varies.
        if spec.keys.last > 0 && spec.flags & interface::spec::flag::COMPLEX_ROUTING == 0 {
            assert_eq!(found.last().copied().flatten(), Some(spec.keys.last as usize), "{}", spec.name);
        }
    }
}

#[test]
fn every_group_has_a_name() {
    fn check_names(arguments: &[Argument], syntax: &str) {
        for argument in arguments {
            assert!(!argument.name.is_empty(), "{syntax}");
            check_names(&argument.arguments, syntax);
        }
    }
    Command::all().iter().map(|command| command.spec()).for_each(|spec| check_names(&parse(spec.syntax), spec.syntax));
}

/// Checks the `arguments` field at the end of a COMMAND DOCS reply.
fn check_arguments(rig: &mut Rig, command: &str, expected: &str) {
    let docs = rig.run(&format!("COMMAND DOCS {command}"));
    let (_, arguments) = docs.split_once("'arguments' ").expect("the command has arguments");
    assert_eq!(arguments, expected, "{command}");
}

#[test]
fn command_docs_uses_the_redis_format() {
    let mut rig = Rig::new();
    check_arguments(
        &mut rig,
        "copy",
        "[['name' 'source' 'type' 'key' 'display_text' 'source' 'key_spec_index' :0] ['name' 'destination' 'type' \
         'key' 'display_text' 'destination' 'key_spec_index' :1] ['name' 'destination-db' 'type' 'integer' \
         'display_text' 'destination-db' 'token' 'DB' 'flags' [+optional]] ['name' 'replace' 'type' 'pure-token' \
         'display_text' 'replace' 'token' 'REPLACE' 'flags' [+optional]]]]]",
    );
    check_arguments(
        &mut rig,
        "bitfield_ro",
        "[['name' 'key' 'type' 'key' 'display_text' 'key' 'key_spec_index' :0] ['name' 'get-block' 'type' 'block' \
         'token' 'GET' 'flags' [+optional +multiple +multiple_token] 'arguments' [['name' 'encoding' 'type' \
         'string' 'display_text' 'encoding'] ['name' 'offset' 'type' 'integer' 'display_text' 'offset']]]]]]",
    );
    rig.check(&[("HELLO 3", "...")]);
    check_arguments(
        &mut rig,
        "client|no-evict",
        "[{'name' 'enabled' 'type' 'oneof' 'arguments' [{'name' 'on' 'type' 'pure-token' 'display_text' 'on' \
         'token' 'ON'} {'name' 'off' 'type' 'pure-token' 'display_text' 'off' 'token' 'OFF'}]}]}}",
    );
}

#[test]
fn a_command_without_arguments_has_no_arguments_field() {
    check(&[(
        "COMMAND DOCS dbsize",
        "['dbsize' ['summary' 'Returns the number of keys in the selected database.' 'since' '1.0.0' 'group' \
         'server' 'complexity' 'O(1)']]",
    )]);
}
