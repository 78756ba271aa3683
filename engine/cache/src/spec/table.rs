//! The command table, built from `list` at compile time. It maps a name to its `Command` and holds the routing data.
//!
//! Invariants
//! - A name lookup does not allocate, and compares 128-bit words instead of bytes.
//! - Top-level names consist of lower-case letters, `_` and `-` (checked at compile time). Names longer than 16 bytes
//!   are found by linear search.

use keyspace::padded;

use crate::SPECS;
use crate::spec::list::for_each_command;
use crate::spec::{Parts, Spec, flag};

macro_rules! table {
    ($($variant:ident => $($module:ident::)+{$spec:ident, $function:ident};)*) => {
        /// A known command or subcommand.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u16)]
        #[allow(missing_docs, reason = "each command is described by its spec")]
        pub enum Command { $($variant),* }

        const COMMANDS: &[Command] = &[$(Command::$variant),*];
    };
}

for_each_command!(table);

/// The number of commands and subcommands.
pub(crate) const COMMAND_COUNT: usize = COMMANDS.len();

impl Command {
    /// The command's metadata.
    pub(crate) fn spec(self) -> &'static Spec {
        &SPECS[self as usize]
    }

    /// The lower-case name, or `container|sub` for a subcommand.
    pub fn name(self) -> &'static str {
        self.spec().name
    }

    /// Whether a subscribed RESP2 client may send it.
    pub(crate) fn is_allowed_while_subscribed(self) -> bool {
        use Command::{Ping, Psubscribe, Punsubscribe, Quit, Reset, Ssubscribe, Subscribe, Sunsubscribe, Unsubscribe};
        let listens = matches!(self, Subscribe | Psubscribe | Ssubscribe | Unsubscribe | Punsubscribe | Sunsubscribe);
        listens || matches!(self, Ping | Quit | Reset)
    }

    /// The index into per-command tables.
    #[inline]
    pub(crate) fn index(self) -> usize {
        self as usize
    }

    /// The inverse of `index`.
    #[inline]
    pub(crate) fn from_index(index: usize) -> Option<Command> {
        COMMANDS.get(index).copied()
    }

    /// The command's routing data.
    #[inline]
    pub(crate) fn shape(self) -> Shape {
        SHAPES[self as usize]
    }

    /// All commands, including containers and subcommands.
    pub(crate) fn all() -> &'static [Command] {
        COMMANDS
    }

    /// The subcommands of a container, which directly follow it in the list.
    pub(crate) fn subcommands(self) -> impl Iterator<Item = Command> {
        let is_own = move |sub: &Command| sub.name().strip_prefix(self.name()).is_some_and(|own| own.starts_with('|'));
        COMMANDS[self.index() + 1..].iter().copied().take_while(is_own)
    }

    /// Looks up a subcommand of this container, ignoring case.
    #[cold]
    pub(crate) fn subcommand(self, name: &[u8]) -> Option<Command> {
        let own_at = self.name().len() + 1;
        self.subcommands().find(|sub| sub.name().as_bytes()[own_at..].eq_ignore_ascii_case(name))
    }

    /// Looks up a command by `name`, or a subcommand by `container|name`.
    pub(crate) fn by_full_name(name: &[u8]) -> Option<Command> {
        match name.iter().position(|&b| b == b'|') {
            None => Command::find(name),
            Some(bar) => Command::find(&name[..bar])?.subcommand(&name[bar + 1..]),
        }
    }

    /// Looks up a top-level command or container, ignoring case.
    #[inline(always)]
    pub(crate) fn find(name: &[u8]) -> Option<Command> {
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return Command::find_long(name);
        }
        let word = padded(name) | LOWER_CASE;
        let mut at = bucket(word);
        loop {
            let command = BUCKETS[at]?;
            // Leading zero bytes look like padding, so compare the length too.
            if PACKED_NAMES[command as usize] == word && command.shape().name_bytes as usize == name.len() {
                return Some(command);
            }
            at = (at + 1) % BUCKET_COUNT;
        }
    }
}

impl Command {
    /// The slow path of `find`, for the few names longer than `NAME_BYTES_MAX`.
    #[cold]
    fn find_long(name: &[u8]) -> Option<Command> {
        let is_match = |command: &Command| {
            let own = command.name().as_bytes();
            own.len() > NAME_BYTES_MAX && !is_subcommand(command.spec()) && own.eq_ignore_ascii_case(name)
        };
        COMMANDS.iter().copied().find(is_match)
    }
}

/// The part of a spec that every request needs, kept small so that it stays in the CPU cache.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    /// The minimum number of arguments, including the name.
    pub args_min: u32,
    /// The maximum number of arguments, including the name.
    pub args_max: u32,
    /// The position of the first key, or 0 if there is none.
    pub first_key: u8,
    /// Whether it is a barrier: later requests on its connection wait until it has run.
    pub is_barrier: bool,
    /// The command has `flag::EXPENSIVE`, or runs a script.
    pub is_expensive: bool,
    /// Whether argument 1 may name a subcommand.
    pub is_container: bool,
    /// Whether it may have to run somewhere other than on the client's core.
    pub is_routed: bool,
    /// Whether it has exactly one key, which alone determines where it runs.
    pub has_one_key: bool,
    /// Whether it may have to wait for other cores. On a multi-core server, later requests on its connection then wait
    /// for it, as with `is_barrier`.
    pub may_wait: bool,
    /// Whether it may have more than one key.
    pub has_more_keys: bool,
    /// Whether its first key's value is always stored outside the record, which is true of streams. Other collections
    /// are usually small enough to be stored inside it.
    pub has_object: bool,
    /// Whether it has `Spec::may_be_long`.
    pub may_be_long: bool,
    /// Whether it has `flag::NEEDS_OWNER`.
    pub needs_owner: bool,
    /// The length of the name.
    name_bytes: u8,
    /// The argument count, including the name, from which it is timed individually; 0 means always.
    timed_from: u32,
}

impl Shape {
    /// Whether a request with `args` arguments, including the name, is timed individually instead of with its batch.
    #[inline]
    pub fn is_timed(self, args: usize) -> bool {
        args >= self.timed_from as usize
    }

    /// Whether `args`, which includes the name, is a valid argument count.
    #[inline]
    pub fn takes(self, args: usize) -> bool {
        (self.args_min as usize..=self.args_max as usize).contains(&args)
    }
}

const NAME_BYTES_MAX: usize = 16;

/// ORing this in folds letters to lower case. Other bytes change too, but never into letters.
const LOWER_CASE: u128 = u128::from_ne_bytes([0x20; 16]);

/// The size of the hash table of command names. It is at most a quarter full, so probe sequences are short.
const BUCKET_COUNT: usize = (COMMAND_COUNT * 2).next_power_of_two() * 2;

#[inline]
const fn bucket(word: u128) -> usize {
    // Fibonacci hashing: the multiplier is 2^64 divided by the golden ratio.
    let mixed = (word as u64 ^ (word >> 64) as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (mixed >> (u64::BITS - BUCKET_COUNT.trailing_zeros())) as usize
}

static PACKED_NAMES: [u128; COMMAND_COUNT] = packed_names();
static BUCKETS: [Option<Command>; BUCKET_COUNT] = buckets();
static SHAPES: [Shape; COMMAND_COUNT] = shapes();

const fn is_subcommand(spec: &Spec) -> bool {
    let name = spec.name.as_bytes();
    let mut i = 0;
    while i < name.len() {
        if name[i] == b'|' {
            return true;
        }
        i += 1;
    }
    false
}

const fn packed_names() -> [u128; COMMAND_COUNT] {
    let mut packed_names = [0; COMMAND_COUNT];
    let mut i = 0;
    while i < COMMAND_COUNT {
        if !is_subcommand(&SPECS[i]) && SPECS[i].name.len() <= NAME_BYTES_MAX {
            packed_names[i] = pack_name(SPECS[i].name.as_bytes());
        }
        i += 1;
    }
    packed_names
}

const fn pack_name(name: &[u8]) -> u128 {
    assert!(!name.is_empty() && name.len() <= NAME_BYTES_MAX);
    let mut word = 0u128;
    let mut i = 0;
    while i < name.len() {
        // Lookup folds case by ORing in 0x20, which also makes DEL equal to `_` and CR equal to `-`. With only these
        // characters in names, those are the only wrong bytes that can match.
        assert!(name[i].is_ascii_lowercase() || matches!(name[i], b'_' | b'-'));
        word = word << 8 | name[i] as u128;
        i += 1;
    }
    word | LOWER_CASE
}

const fn buckets() -> [Option<Command>; BUCKET_COUNT] {
    let packed_names = packed_names();
    let mut buckets = [None; BUCKET_COUNT];
    let mut i = 0;
    while i < COMMAND_COUNT {
        if packed_names[i] != 0 {
            let mut at = bucket(packed_names[i]);
            while buckets[at].is_some() {
                at = (at + 1) % BUCKET_COUNT;
            }
            buckets[at] = Some(COMMANDS[i]);
        }
        i += 1;
    }
    buckets
}

const fn shapes() -> [Shape; COMMAND_COUNT] {
    let mut shapes = [Shape {
        args_min: 0,
        args_max: 0,
        first_key: 0,
        is_barrier: false,
        is_expensive: false,
        is_container: false,
        is_routed: false,
        has_one_key: false,
        may_wait: false,
        has_more_keys: false,
        has_object: false,
        may_be_long: false,
        needs_owner: false,
        name_bytes: 0,
        timed_from: 0,
    }; COMMAND_COUNT];
    let mut i = 0;
    while i < COMMAND_COUNT {
        let spec = &SPECS[i];
        shapes[i] = Shape {
            args_min: spec.arity.unsigned_abs(),
            args_max: if spec.arity < 0 { u32::MAX } else { spec.arity.unsigned_abs() },
            first_key: spec.keys.first as u8,
            is_barrier: spec.flags & flag::BARRIER != 0,
            is_expensive: spec.flags & (flag::EXPENSIVE | flag::RUNS_SCRIPT) != 0,
            is_container: is_container(spec.name.as_bytes()),
            is_routed: spec.keys.first > 0 || spec.flags & (flag::BORROWS_ALL | flag::COMPLEX_ROUTING) != 0,
            has_one_key: spec.keys.first > 0 && !has_more_keys(spec) && !may_wait(spec),
            may_wait: may_wait(spec),
            has_more_keys: has_more_keys(spec),
            has_object: matches!(spec.group.as_bytes(), b"stream"),
            may_be_long: spec.may_be_long.is_some(),
            needs_owner: spec.flags & flag::NEEDS_OWNER != 0,
            name_bytes: spec.name.len() as u8,
            timed_from: timed_from(spec),
        };
        i += 1;
    }
    shapes
}

/// Whether a command may have to wait for other cores: it involves all of them, or is atomic over several keys or
/// databases. Other multi-key commands are split into one request per key instead. Scripts may be on their way to
/// other cores, so the commands that manage them wait too.
const fn may_wait(spec: &Spec) -> bool {
    spec.flags & (flag::QUERIES_CORES | flag::QUERIES_SHARDS | flag::BORROWS_ALL | flag::COMPLEX_ROUTING) != 0
        || (has_more_keys(spec) && matches!(spec.parts, Parts::Whole))
        || matches!(spec.group.as_bytes(), b"scripting")
}

const fn has_more_keys(spec: &Spec) -> bool {
    spec.keys.first != spec.keys.last || spec.keys.count_at > 0 || !spec.keys.keyword.is_empty()
}

/// Up to this many keys, a multi-key command is about as fast as a single-key one.
const BATCH_TIMED_KEYS_MAX: u32 = 15;

/// The argument count from which a command is timed individually; 0 means always. Constant-time commands, and multi-key
/// commands with few keys, get an equal share of their batch's time instead.
const fn timed_from(spec: &Spec) -> u32 {
    let is_constant = matches!(spec.complexity.as_bytes(), b"O(1)");
    let is_server_command = matches!(spec.group.as_bytes(), b"server");
    if is_server_command {
        0
    } else if is_constant {
        u32::MAX
    } else if spec.keys.first > 0 && spec.keys.last < 0 {
        1 + (BATCH_TIMED_KEYS_MAX + 1) * spec.keys.step.unsigned_abs()
    } else {
        0
    }
}

/// Whether any subcommand's name starts with `name|`.
const fn is_container(name: &[u8]) -> bool {
    let mut i = 0;
    while i < COMMAND_COUNT {
        let other = SPECS[i].name.as_bytes();
        if other.len() > name.len() && other[name.len()] == b'|' && starts_with(other, name) {
            return true;
        }
        i += 1;
    }
    false
}

const fn starts_with(text: &[u8], prefix: &[u8]) -> bool {
    let mut i = 0;
    while i < prefix.len() {
        if text[i] != prefix[i] {
            return false;
        }
        i += 1;
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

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
        for spec in SPECS {
            assert!(!spec.summary.is_empty() && spec.summary.len() < 100, "{}", spec.name);
            assert!(spec.arity != 0, "{}", spec.name);
            let keys = spec.keys;
            assert!((0..=3).contains(&keys.first), "{}: the first key is within the first three arguments", spec.name);
            assert!(keys.first < spec.arity.abs() || spec.flags & flag::NO_MANDATORY_KEYS != 0, "{}", spec.name);
            assert!(keys.count_at == 0 || spec.flags & flag::MOVABLEKEYS != 0, "{}", spec.name);
        }
    }
}
