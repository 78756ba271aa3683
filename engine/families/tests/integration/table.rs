//! Tests of the table of commands.

use interface::spec::{Command, flag, keys};
use protocol::Arg;

#[test]
fn every_command_is_found_in_any_case() {
    for command in Command::all().iter().copied() {
        let (container, sub) = match command.name().split_once('|') {
            None => (command.name(), None),
            Some((container, sub)) => (container, Some(sub)),
        };
        let found = Command::find(container.to_uppercase().as_bytes()).expect("found");
        match sub {
            None => assert_eq!(found, command),
            Some(sub) => {
                assert!(found.shape().is_container);
                assert_eq!(found.subcommand(sub.to_uppercase().as_bytes()), Some(command));
            }
        }
    }
}

#[test]
fn near_misses_are_not_found() {
    for name in
        ["", "ge", "gett", "\0get", "g\x05t", "config|get", "configget", "aaaaaaaaaaaaaaaa", "aaaaaaaaaaaaaaaaa"]
    {
        assert_eq!(Command::find(name.as_bytes()), None, "{name:?}");
    }
}

#[test]
fn data_dependent_commands_are_timed_individually() {
    let check = |name: &str, args: usize, expected: bool| {
        let command = Command::all().iter().find(|command| command.name() == name).expect("a command");
        assert_eq!(command.shape().is_timed(args), expected, "{name} with {args} arguments");
    };
    check("get", 2, false);
    check("set", 1000, false);
    check("incr", 2, false);
    check("ping", 1, false);
    check("mget", 16, false);
    check("mget", 17, true);
    check("mset", 32, false);
    check("mset", 33, true);
    check("keys", 2, true);
    check("scan", 2, true);
    check("info", 1, true);
    check("flushall", 1, true);
    check("config|set", 4, true);
    check("client|list", 2, true);
    check("client|id", 2, false);
}

#[test]
fn specs_are_consistent() {
    for spec in Command::all().iter().map(|command| command.spec()) {
        assert!(!spec.summary.is_empty() && spec.summary.len() < 100, "{}", spec.name);
        assert!(spec.arity != 0, "{}", spec.name);
        let keys = spec.keys;
        assert!((0..=3).contains(&keys.first), "{}: the first key is within the first three arguments", spec.name);
        assert!(keys.first < spec.arity.abs() || spec.flags & flag::NO_MANDATORY_KEYS != 0, "{}", spec.name);
        assert!(keys.count_at == 0 || spec.flags & flag::MOVABLEKEYS != 0, "{}", spec.name);
    }
}

#[test]
fn a_command_without_keys_has_no_key_positions() {
    let args = [Arg::new(b"1"); 3];
    for spec in Command::all().iter().map(|command| command.spec()).filter(|spec| spec.keys.is_empty()) {
        assert_eq!(keys::positions(spec.keys, &args), None, "{}", spec.name);
    }
}
