//! The table of commands, which is filled once at startup. It maps a name to its `Command`, and that to its spec.
//!
//! Invariants
//! - A name lookup does not allocate, and compares 128-bit words instead of bytes.
//! - Top-level names consist of lower-case letters, `_`, `-` and `.`. Names longer than 16 bytes are found by linear
//!   search.
//! - The table is the same for all threads, and never changes, so the simulators can share it.

use std::fmt;
use std::sync::OnceLock;

use keyspace::padded;
use protocol::Arg;

use crate::spec::{Shape, Spec};

/// The most commands and subcommands, and the size of tables that are indexed by `Command`.
pub const COMMANDS_MAX: usize = 576;

/// A registered command or subcommand.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Command(u16);

macro_rules! constant_indexes {
    ($($constant:ident = $name:literal,)*) => {
        #[allow(non_camel_case_types, clippy::upper_case_acronyms, reason = "it only numbers the constants")]
        enum Index { $($constant),* }

        impl Command {
            $(#[doc = concat!("The command `", $name, "`.")]
            pub const $constant: Command = Command(Index::$constant as u16);)*
        }

        const CONSTANT_NAMES: &[&str] = &[$($name),*];
    };
}

// The commands that the server has to tell from all others. For a kind of command, add a field or flag to `Spec`.
constant_indexes! {
    GET = "get",
    SET = "set",
    SETEX = "setex",
    PSETEX = "psetex",
    GETEX = "getex",
    MGET = "mget",
    MSET = "mset",
    APPEND = "append",
    INCRBY = "incrby",
    DECRBY = "decrby",
    XREAD = "xread",
    XREADGROUP = "xreadgroup",
    SORT = "sort",
    DEL = "del",
    INVALIDATE = "invalidate",
    VGET = "vget",
    VSET = "vset",
    COPY = "copy",
    MOVE = "move",
    MIGRATE = "migrate",
    EXPIRE = "expire",
    SCAN = "scan",
    CLUSTERSCAN = "clusterscan",
    KEYS = "keys",
    FLUSHDB = "flushdb",
    FLUSHALL = "flushall",
    SWAPDB = "swapdb",
    EXEC = "exec",
    WATCH = "watch",
    SELECT = "select",
    PING = "ping",
    AUTH = "auth",
    INFO = "info",
    OBJECT_FREQ = "object|freq",
    MEMORY_STATS = "memory|stats",
    REPLCONF = "replconf",
    PSYNC = "psync",
    SYNC = "sync",
    CLUSTER = "cluster",
    EVALSHA = "evalsha",
    EVALSHA_RO = "evalsha_ro",
    FCALL = "fcall",
    FCALL_RO = "fcall_ro",
    SUBSCRIBE = "subscribe",
    PSUBSCRIBE = "psubscribe",
    SSUBSCRIBE = "ssubscribe",
    PUNSUBSCRIBE = "punsubscribe",
    SUNSUBSCRIBE = "sunsubscribe",
    PUBLISH = "publish",
    SPUBLISH = "spublish",
    ACL_DELUSER = "acl|deluser",
    CONFIG_GET = "config|get",
    CONFIG_SET = "config|set",
    CONFIG_RESETSTAT = "config|resetstat",
    SLOWLOG_GET = "slowlog|get",
    CLIENT_LIST = "client|list",
    CLIENT_TRACKING = "client|tracking",
    HOTKEYS_GET = "hotkeys|get",
    HOTKEYS_TOP = "hotkeys|top",
    MONITOR = "monitor",
    PINION = "pinion",
    PINION_EXPORT = "pinion|export",
    PINION_ADVISE = "pinion|advise",
    PINION_BIGKEYS = "pinion|bigkeys",
    PINION_STORE = "pinion|store",
}

const NAME_BYTES_MAX: usize = 16;

/// ORing this in folds letters to lower case. Other bytes change too, but never into letters.
const LOWER_CASE: u128 = u128::from_ne_bytes([0x20; 16]);

/// The size of the hash table of command names. It is at most a quarter full, so probe sequences are short.
const BUCKET_COUNT: usize = 2048;
const EMPTY_BUCKET: Command = Command(u16::MAX);

struct Table {
    buckets: [Command; BUCKET_COUNT],
    entries: [Entry; COMMANDS_MAX],
    /// In the order of registration, with each container followed by its subcommands.
    listed: Vec<Command>,
}

/// One cache line.
#[derive(Clone, Copy)]
#[repr(align(64))]
struct Entry {
    packed_name: u128,
    shape: Shape,
    spec: &'static Spec,
}

static TABLE: OnceLock<Table> = OnceLock::new();

/// Fills the table, and returns the command of each spec. Their indexes are the numbers below `specs.len()`. Only the
/// first call changes the table.
///
/// # Panics
/// If a name is invalid or is used twice, or a command with a constant index is missing.
pub fn register(specs: &[&'static Spec]) -> Vec<Command> {
    assert!(specs.len() <= COMMANDS_MAX, "raise COMMANDS_MAX");
    let mut others = CONSTANT_NAMES.len()..;
    let index_of = |spec: &&Spec| CONSTANT_NAMES.iter().position(|name| *name == spec.name).or_else(|| others.next());
    let commands = Vec::from_iter(specs.iter().filter_map(index_of).map(|index| Command(index as u16)));
    assert!(others.start == specs.len(), "every command with a constant index is registered once");
    TABLE.get_or_init(|| Table::new(specs, &commands));
    commands
}

impl Command {
    /// The command's metadata.
    #[inline]
    pub fn spec(self) -> &'static Spec {
        table().entries[self.index()].spec
    }

    /// True if its spec has any of these bits of `flag`.
    #[inline]
    pub fn has(self, flags: u64) -> bool {
        self.spec().flags & flags != 0
    }

    /// The index of the argument that names a further key to write, as after STORE.
    pub fn store_target(self, args: &[Arg<'_>]) -> Option<usize> {
        self.spec().store_target?(args)
    }

    /// The lower-case name, or `container|sub` for a subcommand.
    pub fn name(self) -> &'static str {
        self.spec().name
    }

    /// The index into per-command tables.
    #[inline]
    pub fn index(self) -> usize {
        self.0.into()
    }

    /// The inverse of `index`. `None` if no command can have this one.
    #[inline]
    pub fn from_index(index: usize) -> Option<Command> {
        (index < COMMANDS_MAX).then_some(Command(index as u16))
    }

    /// The command's routing data.
    #[inline]
    pub fn shape(self) -> &'static Shape {
        &table().entries[self.index()].shape
    }

    /// All commands, including containers and subcommands.
    pub fn all() -> &'static [Command] {
        &table().listed
    }

    /// The subcommands of a container.
    pub fn subcommands(self) -> impl Iterator<Item = Command> {
        let all = if self.shape().is_container { Command::all() } else { &[] };
        let after = all.iter().copied().skip_while(move |command| *command != self).skip(1);
        after.take_while(|command| command.name().contains('|'))
    }

    /// Looks up a subcommand of this container, ignoring case.
    #[cold]
    pub fn subcommand(self, name: &[u8]) -> Option<Command> {
        let own_at = self.name().len() + 1;
        self.subcommands().find(|sub| sub.name().as_bytes()[own_at..].eq_ignore_ascii_case(name))
    }

    /// Looks up a command by `name`, or a subcommand by `container|name`.
    pub fn by_full_name(name: &[u8]) -> Option<Command> {
        match name.iter().position(|&b| b == b'|') {
            None => Command::find(name),
            Some(bar) => Command::find(&name[..bar])?.subcommand(&name[bar + 1..]),
        }
    }

    /// Looks up a top-level command or container, ignoring case.
    #[inline]
    pub fn find(name: &[u8]) -> Option<Command> {
        Command::find_with_shape(name).map(|(command, _)| command)
    }

    /// Like `find`. The request path gets the shape from here, which saves a second look into the table.
    #[inline(always)]
    pub fn find_with_shape(name: &[u8]) -> Option<(Command, &'static Shape)> {
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return Command::find_long(name).map(|command| (command, command.shape()));
        }
        let (table, word) = (table(), padded(name) | LOWER_CASE);
        let mut at = bucket(word);
        loop {
            let command = table.buckets[at];
            let entry = table.entries.get(command.index())?;
            // Leading zero bytes look like padding, so compare the length too.
            if entry.packed_name == word && usize::from(entry.shape.name_bytes) == name.len() {
                return Some((command, &entry.shape));
            }
            at = (at + 1) % BUCKET_COUNT;
        }
    }

    /// The slow path of `find`, for the few names longer than `NAME_BYTES_MAX`.
    #[cold]
    fn find_long(name: &[u8]) -> Option<Command> {
        let is_match = |command: &Command| {
            let own = command.name().as_bytes();
            own.len() > NAME_BYTES_MAX && !own.contains(&b'|') && own.eq_ignore_ascii_case(name)
        };
        Command::all().iter().copied().find(is_match)
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Table {
    fn new(specs: &[&'static Spec], commands: &[Command]) -> Table {
        let unused = Entry { packed_name: 0, shape: Shape::default(), spec: &Spec::PLAIN };
        let mut table = Table { buckets: [EMPTY_BUCKET; _], entries: [unused; _], listed: Vec::new() };
        let all = Vec::from_iter(specs.iter().zip(commands).map(|(spec, command)| (*spec, *command, spec.container())));
        for (spec, command, container) in &all {
            let subcommands = all.iter().filter(|other| other.2 == Some(spec.name)).map(|other| other.1);
            let shape = Shape::of(spec, subcommands.clone().next().is_some());
            table.entries[command.index()] = Entry { shape, spec, ..unused };
            if container.is_none() {
                table.listed.extend([*command].into_iter().chain(subcommands));
                table.add_name(*command, spec.name);
            }
        }
        assert!(table.listed.len() == specs.len(), "every subcommand has one container");
        table
    }

    fn add_name(&mut self, command: Command, name: &str) {
        // Lookup folds case by ORing in 0x20, which also makes DEL equal to `_`, CR to `-` and SO to `.`. With only
        // these characters in names, those are the only wrong bytes that can match.
        assert!(name.bytes().all(|it| it.is_ascii_lowercase() || b"_-.".contains(&it)), "{name} is no valid name");
        if name.len() > NAME_BYTES_MAX {
            return;
        }
        let word = padded(name.as_bytes()) | LOWER_CASE;
        let mut at = bucket(word);
        while self.buckets[at] != EMPTY_BUCKET {
            assert!(self.entries[self.buckets[at].index()].packed_name != word, "{name} is registered twice");
            at = (at + 1) % BUCKET_COUNT;
        }
        (self.buckets[at], self.entries[command.index()].packed_name) = (command, word);
    }
}

#[inline(always)]
fn table() -> &'static Table {
    TABLE.get().expect("the program has registered its commands")
}

#[inline]
fn bucket(word: u128) -> usize {
    // Fibonacci hashing: the multiplier is 2^64 divided by the golden ratio.
    let mixed = (word as u64 ^ (word >> 64) as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (mixed >> (u64::BITS - BUCKET_COUNT.trailing_zeros())) as usize
}
