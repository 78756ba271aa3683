//! Command metadata: everything about a command except its handler.
//!
//! A command's `Spec` drives arity checks, key routing and the output of COMMAND. Names, flags and categories match
//! Redis's, so that client libraries treat the commands the same way. Each spec is defined next to its
//! handler.
//!
//! This module has no access to data or clients.

pub mod absent;
pub mod keys;
mod shape;
pub mod sort_pattern;
pub mod syntax;
mod table;

use keyspace::EventNames;
use protocol::{Arg, Request};

pub use shape::Shape;
pub use table::{COMMANDS_MAX, Command, register};

/// Finds the index of an argument.
pub type FindArgument = fn(&[Arg<'_>]) -> Option<usize>;

/// The metadata of a command, or of a subcommand named `container|sub`.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// In lower case.
    pub name: &'static str,
    /// The number of arguments including the name. If negative, its absolute value is the minimum.
    pub arity: i32,
    /// The arguments after the name, in the notation of `crate::spec::syntax`.
    pub syntax: &'static str,
    /// Bits of `flag`.
    pub flags: u64,
    /// Bits of `category`, excluding those implied by the flags.
    pub categories: u64,
    /// Which arguments are keys.
    pub keys: Keys,
    /// Whether the command can be split by key when its keys are on several cores or tiers.
    pub parts: Parts,
    /// Whether a request replaces its keys without reading their current values.
    pub overwrites: fn(&[Arg<'_>]) -> bool,
    /// Whether a request is read-only even though the command can write.
    pub only_reads: fn(&[Arg<'_>]) -> bool,
    /// A second database that a request accesses, besides the client's selected one.
    pub other_database: fn(&[Arg<'_>]) -> Option<usize>,
    /// Whether a request may access keys that `keys` does not describe. It then borrows all shards.
    pub has_undeclared_keys: fn(&[Arg<'_>]) -> bool,
    /// For a handler that calls `Steps::compute`: whether a request may need steps if its keys have this many bytes. It
    /// then borrows their shards instead of being forwarded.
    pub may_be_long: Option<fn(Request<'_>, usize) -> bool>,
    /// The index of the argument that names a further key to write, as after STORE.
    pub store_target: Option<FindArgument>,
    /// Whether the argument with this index must be hidden from logs and from other clients.
    pub is_secret: fn(Request<'_>, usize) -> bool,
    /// The event names of its keyspace notifications.
    pub events: EventNames,
    /// Command tips, which tell a cluster client how to route the command and merge the replies.
    pub tips: &'static [&'static str],
    /// The group in COMMAND DOCS and in the command reference.
    pub group: &'static str,
    /// The Redis version that introduced it.
    pub since: &'static str,
    /// One sentence for COMMAND DOCS, HELP and the command reference.
    pub summary: &'static str,
    /// The time complexity for COMMAND DOCS. It also affects timing: a command with exactly `O(1)` is not timed
    /// individually, but gets an equal share of its batch's time.
    pub complexity: &'static str,
}

impl Spec {
    /// The defaults that every spec builds on: no keys and no flags.
    pub const PLAIN: Spec = Spec {
        name: "",
        arity: 0,
        syntax: "",
        flags: 0,
        categories: 0,
        keys: Keys::NONE,
        parts: Parts::Whole,
        overwrites: |_| false,
        only_reads: |_| false,
        other_database: |_| None,
        has_undeclared_keys: |_| false,
        may_be_long: None,
        store_target: None,
        is_secret: |_, _| false,
        events: EventNames::stored("set"),
        tips: &[],
        group: "server",
        since: "1.0.0",
        summary: "",
        complexity: "O(1)",
    };

    /// The name of the container, if this is a subcommand.
    pub fn container(&self) -> Option<&'static str> {
        self.name.split_once('|').map(|(container, _)| container)
    }

    /// The explicit categories plus those implied by the flags.
    pub fn all_categories(&self) -> u64 {
        let mut all = self.categories;
        let implied: &[(u64, u64)] = &[
            (flag::WRITE, category::WRITE),
            (flag::READONLY, category::READ),
            (flag::ADMIN, category::ADMIN | category::DANGEROUS),
            (flag::FAST, category::FAST),
            (flag::BLOCKING, category::BLOCKING),
            (flag::PUBSUB, category::PUBSUB),
        ];
        for (flag, category) in implied {
            if self.flags & flag != 0 {
                all |= category;
            }
        }
        // As in Redis, `+@read` does not allow scripts.
        if all & category::SCRIPTING != 0 {
            all &= !category::READ;
        }
        if self.flags & flag::FAST == 0 {
            all |= category::SLOW;
        }
        all
    }
}

/// For `Spec::may_be_long`: a pass over a value of this size may take too long to run at once.
pub const LONG_PASS_BYTES: usize = 512 * 1024;
/// The same for building a collection from values of this size.
pub const LONG_BUILD_BYTES: usize = 32 * 1024;

/// How a command runs when its keys are on several cores, or some of them are only on the SSD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parts {
    /// It runs as one unit once all of its keys are available.
    Whole,
    /// Each key becomes a separate request, and the replies are summed.
    Sum,
    /// Each key becomes a request of the given command, and the replies form an array.
    Elements(Command),
}

/// Which arguments are keys: every `step`th from `first` to `last`, where -1 is the last argument. There are no keys if
/// `first` is 0.
#[derive(Clone, Copy, Debug)]
pub struct Keys {
    /// The index of the first key.
    pub first: i32,
    /// The index of the last key.
    pub last: i32,
    /// The distance between keys.
    pub step: i32,
    /// The position of a `numkeys` argument, or 0 to use `last` instead. If `first` is before it, as in ZUNIONSTORE,
    /// that argument is one more key.
    pub count_at: i32,
    /// If set, the keys are the first half of the arguments after this keyword. With a `first`, as in MIGRATE,
    /// they are all of those, or `first` if the keyword is absent.
    pub keyword: &'static str,
    /// How the keys are accessed, as flags of Redis's key specifications.
    pub access: &'static [&'static str],
    /// How the first key is accessed, if that differs.
    pub access_first: &'static [&'static str],
}

impl Keys {
    /// No argument is a key.
    pub const NONE: Keys =
        Keys { first: 0, last: 0, step: 0, count_at: 0, keyword: "", access: &[], access_first: &[] };

    /// The first argument is the only key.
    pub const fn one(access: &'static [&'static str]) -> Keys {
        Keys::at(1, access)
    }

    /// Argument `index` is the only key.
    pub const fn at(index: i32, access: &'static [&'static str]) -> Keys {
        Keys { first: index, last: index, step: 1, access, ..Keys::NONE }
    }

    /// Arguments 1 and 2 are keys with different access flags.
    pub const fn two(first: &'static [&'static str], second: &'static [&'static str]) -> Keys {
        Keys { first: 1, last: 2, step: 1, access: second, access_first: first, ..Keys::NONE }
    }

    /// Argument `count_at` is the number of keys that follow it, one at every `step`th argument.
    pub const fn counted(count_at: i32, step: i32, access: &'static [&'static str]) -> Keys {
        Keys { first: count_at + 1, last: 0, step, count_at, access, ..Keys::NONE }
    }

    /// The keys are the first half of the arguments after `keyword`.
    pub const fn after_keyword(keyword: &'static str, access: &'static [&'static str]) -> Keys {
        Keys { keyword, access, ..Keys::NONE }
    }

    /// Whether the command has no keys.
    pub const fn is_empty(&self) -> bool {
        self.first == 0 && self.keyword.is_empty()
    }

    /// Argument 1 is a key, and argument 2 is the number of further keys.
    pub const fn stored_counted(first: &'static [&'static str], access: &'static [&'static str]) -> Keys {
        Keys { first: 1, access_first: first, ..Keys::counted(2, 1, access) }
    }

    /// Every `step`th argument is a key.
    pub const fn every(step: i32, access: &'static [&'static str]) -> Keys {
        Keys { first: 1, last: -1, step, access, ..Keys::NONE }
    }
}

/// Command flags. Those in `NAMES` are Redis's and appear in COMMAND INFO. The others are internal.
#[allow(missing_docs, reason = "Redis documents its flags")]
pub mod flag {
    pub const WRITE: u64 = 1;
    pub const READONLY: u64 = 1 << 1;
    /// May allocate memory, so it is rejected when memory is full.
    pub const DENYOOM: u64 = 1 << 2;
    pub const ADMIN: u64 = 1 << 3;
    pub const NOSCRIPT: u64 = 1 << 4;
    pub const LOADING: u64 = 1 << 5;
    pub const STALE: u64 = 1 << 6;
    pub const FAST: u64 = 1 << 7;
    /// Allowed before authentication.
    pub const NO_AUTH: u64 = 1 << 8;
    pub const ALLOW_BUSY: u64 = 1 << 9;
    /// Not allowed inside a transaction.
    pub const NO_MULTI: u64 = 1 << 10;
    /// May block the client.
    pub const BLOCKING: u64 = 1 << 11;
    /// Its key positions depend on its arguments.
    pub const MOVABLEKEYS: u64 = 1 << 12;
    /// Not shown by MONITOR.
    pub const SKIP_MONITOR: u64 = 1 << 13;
    /// Not shown by SLOWLOG.
    pub const SKIP_SLOWLOG: u64 = 1 << 14;
    /// May be called without keys.
    pub const NO_MANDATORY_KEYS: u64 = 1 << 15;
    pub const PUBSUB: u64 = 1 << 16;
    /// Not a write, but may be propagated, so CLIENT PAUSE WRITE delays it.
    pub const MAY_REPLICATE: u64 = 1 << 17;
    /// Belongs to a family that appears as a module. Set at registration.
    pub const MODULE: u64 = 1 << 63;

    // Internal flags.

    /// Not delayed by CLIENT PAUSE.
    pub const PAUSE_EXEMPT: u64 = 1 << 18;
    /// Runs immediately inside MULTI instead of being queued.
    pub const NO_QUEUE: u64 = 1 << 19;
    /// Reads only its key's value or TTL, so it can be served from a temporary copy of an SSD item, without moving the
    /// item back into memory.
    pub const COPY_READABLE: u64 = 1 << 20;
    /// Needs only the existence, type, TTL or length of its key, so a large value can stay on the SSD.
    pub const DESCRIBES: u64 = 1 << 21;
    /// Has keys but also needs the client's session, so it must run on the client's core.
    pub const NEEDS_SESSION: u64 = 1 << 22;
    /// Its first key alone does not determine where it runs.
    pub const COMPLEX_ROUTING: u64 = 1 << 23;
    /// Reports the buffer usage of connections.
    pub const REPORTS_BUFFERS: u64 = 1 << 24;
    /// Reports or resets the server's counters.
    pub const REPORTS_COUNTERS: u64 = 1 << 25;
    /// Runs only while no other request is in flight on any core.
    pub const QUIESCE: u64 = 1 << 26;
    /// Runs a script, which determines the shards that it needs.
    pub const RUNS_SCRIPT: u64 = 1 << 27;
    /// Queries every core for clients, settings or statistics.
    pub const QUERIES_CORES: u64 = 1 << 28;
    /// Queries the data of every core. Inside a transaction it borrows their shards instead.
    pub const QUERIES_SHARDS: u64 = 1 << 29;
    /// Borrows the shards of all cores.
    pub const BORROWS_ALL: u64 = 1 << 30;
    /// Later requests on its connection wait until it has run.
    pub const BARRIER: u64 = 1 << 31;
    /// Costs far more than an error reply, so an overloaded core may reject it. `RUNS_SCRIPT` implies this.
    pub const EXPENSIVE: u64 = 1 << 32;
    /// May use more of its core than the data, so no stand-in runs it. It follows from the type of its function.
    pub const NEEDS_OWNER: u64 = 1 << 33;
    /// Its function takes the whole core, but uses only the data and the caller's session.
    pub const USES_ONLY_SESSION: u64 = 1 << 34;
    /// A subscribed RESP2 client may send it.
    pub const WHILE_SUBSCRIBED: u64 = 1 << 35;
    /// It has `DENYOOM` as in Redis, but only moves an element, so a full server runs it.
    pub const ONLY_MOVES: u64 = 1 << 36;
    /// Its channels belong to hash slots.
    pub const SHARDED: u64 = 1 << 37;
    /// Reads the keys that the patterns of its BY and GET options name.
    pub const READS_PATTERNS: u64 = 1 << 38;
    /// A user needs permission to read all keys.
    pub const READS_ALL_KEYS: u64 = 1 << 39;
    /// A user needs permission to read and write all keys. Nodes send such commands to each other.
    pub const CHANGES_ALL_KEYS: u64 = 1 << 40;
    /// A user needs access to all databases.
    pub const ALL_DATABASES: u64 = 1 << 41;
    /// Changes the ACL users.
    pub const CHANGES_USERS: u64 = 1 << 42;
    /// Gives this cluster node a new role.
    pub const CHANGES_ROLE: u64 = 1 << 43;
    /// Stores a key that another node sends.
    pub const IMPORTS: u64 = 1 << 44;
    /// Only deletes its keys, whatever their values are.
    pub const DELETES: u64 = 1 << 45;
    /// Changes only how long its key stays cached, so it is not sent to an origin.
    pub const ONLY_EXPIRES: u64 = 1 << 46;
    /// A write that concerns only the cached copy of a key, so it is allowed for a key with an origin.
    pub const BYPASSES_ORIGIN: u64 = 1 << 47;
    /// A subcommand that reads its key from an origin. Others describe only what is cached.
    pub const READS_ORIGIN: u64 = 1 << 48;

    /// The public flags, in the order of COMMAND INFO.
    pub const NAMES: &[(u64, &str)] = &[
        (WRITE, "write"),
        (READONLY, "readonly"),
        (DENYOOM, "denyoom"),
        (MODULE, "module"),
        (ADMIN, "admin"),
        (NOSCRIPT, "noscript"),
        (LOADING, "loading"),
        (STALE, "stale"),
        (FAST, "fast"),
        (NO_AUTH, "no_auth"),
        (ALLOW_BUSY, "allow_busy"),
        (NO_MULTI, "no_multi"),
        (BLOCKING, "blocking"),
        (MOVABLEKEYS, "movablekeys"),
        (SKIP_MONITOR, "skip_monitor"),
        (SKIP_SLOWLOG, "skip_slowlog"),
        (NO_MANDATORY_KEYS, "no_mandatory_keys"),
        (PUBSUB, "pubsub"),
        (MAY_REPLICATE, "may_replicate"),
    ];
}

/// Redis's ACL categories.
#[allow(missing_docs, reason = "Redis documents them")]
pub mod category {
    pub const KEYSPACE: u64 = 1;
    pub const READ: u64 = 1 << 1;
    pub const WRITE: u64 = 1 << 2;
    pub const STRING: u64 = 1 << 3;
    pub const ADMIN: u64 = 1 << 4;
    pub const FAST: u64 = 1 << 5;
    pub const SLOW: u64 = 1 << 6;
    pub const DANGEROUS: u64 = 1 << 7;
    pub const CONNECTION: u64 = 1 << 8;
    pub const BITMAP: u64 = 1 << 9;
    pub const BLOCKING: u64 = 1 << 10;
    pub const TRANSACTION: u64 = 1 << 11;
    pub const SCRIPTING: u64 = 1 << 13;
    pub const PUBSUB: u64 = 1 << 12;
    pub const HASH: u64 = 1 << 14;
    pub const SET: u64 = 1 << 15;
    pub const SORTED_SET: u64 = 1 << 16;
    pub const LIST: u64 = 1 << 17;
    pub const HYPERLOGLOG: u64 = 1 << 18;
    pub const GEO: u64 = 1 << 19;
    pub const STREAM: u64 = 1 << 20;
    /// Each module has a category, from this bit on.
    pub(crate) const FIRST_MODULE: u64 = 1 << 32;

    /// The names of these categories, in the order of COMMAND INFO.
    pub(crate) const NAMES: &[(u64, &str)] = &[
        (KEYSPACE, "@keyspace"),
        (READ, "@read"),
        (WRITE, "@write"),
        (SET, "@set"),
        (SORTED_SET, "@sortedset"),
        (LIST, "@list"),
        (HASH, "@hash"),
        (STRING, "@string"),
        (BITMAP, "@bitmap"),
        (HYPERLOGLOG, "@hyperloglog"),
        (GEO, "@geo"),
        (STREAM, "@stream"),
        (PUBSUB, "@pubsub"),
        (ADMIN, "@admin"),
        (FAST, "@fast"),
        (SLOW, "@slow"),
        (BLOCKING, "@blocking"),
        (DANGEROUS, "@dangerous"),
        (CONNECTION, "@connection"),
        (TRANSACTION, "@transaction"),
        (SCRIPTING, "@scripting"),
    ];
}

/// Reads the value.
pub const ACCESS_READ: &[&str] = &["RO", "access"];
/// Reads only the key's existence or metadata.
pub const ACCESS_METADATA: &[&str] = &["RO"];
/// Writes without reading.
pub const ACCESS_OVERWRITE: &[&str] = &["OW", "update"];
/// Reads and writes.
pub const ACCESS_MODIFY: &[&str] = &["RW", "access", "update"];
/// Reads the value, and changes only bookkeeping, such as a cached count.
pub const ACCESS_CONSULT: &[&str] = &["RW", "access"];
/// Adds to the value, with a result that depends on it.
pub const ACCESS_MERGE: &[&str] = &["RW", "access", "insert"];
/// Reads, writes or both, depending on the arguments.
pub const ACCESS_VARIABLE: &[&str] = &["RW", "access", "update", "variable_flags"];
/// Updates the key without returning its value.
pub const ACCESS_UPDATE: &[&str] = &["RW", "update"];
/// Adds to the value.
pub const ACCESS_INSERT: &[&str] = &["RW", "insert"];
/// Returns data and deletes it.
pub const ACCESS_TAKE: &[&str] = &["RW", "access", "delete"];
/// Deletes data.
pub const ACCESS_DELETE: &[&str] = &["RM", "delete"];
