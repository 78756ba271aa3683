//! The commands of memcached's protocols and the positions of their keys.
//!
//! The commands are implemented in `crate::memcache`.

mod keys;
pub(crate) mod number;

use std::ops::Range;

use keyspace::EventNames;
use protocol::memcache::KEY_BYTES_MAX;
use protocol::memcache::binary::{self, Header, Op};
use protocol::{Arg, Request};

pub(crate) use keys::named_keys;

/// The database that memcached clients use.
pub(crate) const DATABASE: usize = keyspace::DELAYED_FLUSH_DATABASE;

/// A memcached command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Get,
    Gets,
    Gat,
    Gats,
    Set,
    Add,
    Replace,
    Append,
    Prepend,
    Cas,
    Delete,
    Incr,
    Decr,
    Touch,
    Meta(Meta),
    /// `mn`.
    Noop,
    FlushAll,
    /// `stats` and `lru_crawler`.
    Stats,
    Version,
    Verbosity,
    CacheMemlimit,
    Slabs,
    Watch,
    Shutdown,
    Quit,
    Unknown,
}

/// A meta command with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meta {
    Get,
    /// `mg` with a flag that may modify the item.
    GetAndChange,
    Set,
    Delete,
    Arithmetic,
    Debug,
}

/// The verbs that have keys.
const KEYED: [Verb; Verb::KEYED_COUNT as usize] = {
    use Verb::{Add, Append, Cas, Decr, Delete, Gat, Gats, Get, Gets, Incr, Prepend, Replace, Set, Touch};
    let [get, change, set] = [Verb::Meta(Meta::Get), Verb::Meta(Meta::GetAndChange), Verb::Meta(Meta::Set)];
    let [delete, add, debug] = [Verb::Meta(Meta::Delete), Verb::Meta(Meta::Arithmetic), Verb::Meta(Meta::Debug)];
    [
        Get, Set, Gets, Gat, Gats, Add, Replace, Append, Prepend, Cas, Delete, Incr, Decr, Touch, get, change, set,
        delete, add, debug,
    ]
};

impl Verb {
    /// The number of verbs that have keys.
    pub const KEYED_COUNT: u8 = 20;

    /// The number of a verb that has keys.
    #[inline]
    pub fn number(self) -> u8 {
        KEYED.iter().position(|verb| *verb == self).expect("only requests with keys are forwarded") as u8
    }

    /// The inverse of `number`.
    #[inline]
    pub fn from_number(number: u8) -> Verb {
        KEYED[usize::from(number)]
    }

    /// Whether it may modify data. `gets` may assign a CAS value, but that is not a visible change.
    pub fn writes(self) -> bool {
        match self {
            Verb::Get | Verb::Gets | Verb::Stats | Verb::Version | Verb::Verbosity | Verb::CacheMemlimit => false,
            Verb::Slabs | Verb::Watch | Verb::Shutdown | Verb::Quit | Verb::Unknown => false,
            Verb::Gat | Verb::Gats | Verb::Touch | Verb::FlushAll => true,
            Verb::Set | Verb::Add | Verb::Replace | Verb::Append | Verb::Prepend | Verb::Cas => true,
            Verb::Delete | Verb::Incr | Verb::Decr => true,
            Verb::Meta(meta) => !matches!(meta, Meta::Get | Meta::Debug),
            Verb::Noop => false,
        }
    }

    /// The event names of its keyspace notifications.
    pub fn events(self) -> EventNames {
        EventNames::stored(match self {
            Verb::Append | Verb::Prepend => "append",
            Verb::Incr | Verb::Decr | Verb::Meta(Meta::Arithmetic) => "incrby",
            _ => "set",
        })
    }

    /// Classifies a request.
    #[inline]
    pub fn of(request: Request<'_>) -> Verb {
        let changes = |flag: &Arg<'_>| matches!(flag.bytes(), [b'N' | b'T' | b'R', ..]);
        match Verb::find(request.name()) {
            Verb::Meta(Meta::Get) if request.args().iter().skip(2).any(changes) => Verb::Meta(Meta::GetAndChange),
            Verb::Unknown => Verb::of_binary(request),
            verb => verb,
        }
    }

    /// The text command that is admitted and routed like a binary request.
    #[inline(never)]
    fn of_binary(request: Request<'_>) -> Verb {
        let has_cas = || binary::expected_cas(request).is_some();
        match Header::of(request).map_or(Op::Unknown, Header::op) {
            Op::Get => Verb::Meta(Meta::Get),
            Op::GetAndTouch => Verb::Meta(Meta::GetAndChange),
            Op::Touch => Verb::Touch,
            Op::Set | Op::Add | Op::Replace if has_cas() => Verb::Cas,
            Op::Set => Verb::Set,
            Op::Add => Verb::Add,
            Op::Replace => Verb::Replace,
            Op::Append => Verb::Append,
            Op::Prepend => Verb::Prepend,
            Op::Delete if has_cas() => Verb::Meta(Meta::Delete),
            Op::Delete => Verb::Delete,
            Op::Increment => Verb::Incr,
            Op::Decrement => Verb::Decr,
            Op::Quit => Verb::Quit,
            Op::Flush => Verb::FlushAll,
            Op::Stat => Verb::Stats,
            Op::Noop | Op::Version | Op::SaslList | Op::SaslAuth => Verb::Noop,
            Op::Unknown => Verb::Unknown,
        }
    }

    /// Looks up a command by its lower-case name.
    #[inline]
    pub fn find(name: &[u8]) -> Verb {
        match name {
            b"get" => Verb::Get,
            b"set" => Verb::Set,
            b"gets" => Verb::Gets,
            b"gat" => Verb::Gat,
            b"gats" => Verb::Gats,
            b"add" => Verb::Add,
            b"replace" => Verb::Replace,
            b"append" => Verb::Append,
            b"prepend" => Verb::Prepend,
            b"cas" => Verb::Cas,
            b"delete" | protocol::memcache::DISCARD => Verb::Delete,
            b"incr" => Verb::Incr,
            b"decr" => Verb::Decr,
            b"touch" => Verb::Touch,
            b"mg" => Verb::Meta(Meta::Get),
            b"ms" => Verb::Meta(Meta::Set),
            b"md" => Verb::Meta(Meta::Delete),
            b"ma" => Verb::Meta(Meta::Arithmetic),
            b"me" => Verb::Meta(Meta::Debug),
            b"mn" => Verb::Noop,
            b"flush_all" => Verb::FlushAll,
            b"stats" | b"lru_crawler" => Verb::Stats,
            b"version" => Verb::Version,
            b"verbosity" => Verb::Verbosity,
            b"cache_memlimit" => Verb::CacheMemlimit,
            b"slabs" => Verb::Slabs,
            b"watch" => Verb::Watch,
            b"shutdown" => Verb::Shutdown,
            b"quit" => Verb::Quit,
            _ => Verb::Unknown,
        }
    }

    /// The position of the first key (0 if there is none) and the minimum number of arguments.
    #[inline]
    pub fn shape(self) -> (usize, usize) {
        match self {
            Verb::Get | Verb::Gets | Verb::Delete | Verb::Meta(_) => (1, 2),
            Verb::Gat | Verb::Gats => (2, 3),
            Verb::Incr | Verb::Decr | Verb::Touch => (1, 3),
            Verb::Set | Verb::Add | Verb::Replace | Verb::Append | Verb::Prepend | Verb::Cas => (1, 5),
            Verb::FlushAll
            | Verb::Stats
            | Verb::Version
            | Verb::Verbosity
            | Verb::CacheMemlimit
            | Verb::Slabs
            | Verb::Watch
            | Verb::Shutdown
            | Verb::Quit
            | Verb::Noop
            | Verb::Unknown => (0, 1),
        }
    }

    /// Whether it involves all cores.
    pub fn gathers(self) -> bool {
        matches!(self, Verb::FlushAll | Verb::Stats | Verb::CacheMemlimit | Verb::Verbosity)
    }

    /// Whether a data block follows the command line.
    pub fn stores(self) -> bool {
        self.shape().1 == 5
    }

    /// Whether it accepts a trailing `noreply`.
    #[inline]
    pub fn accepts_noreply(self) -> bool {
        match self {
            Verb::Meta(_) | Verb::Noop => false,
            Verb::Get
            | Verb::Gets
            | Verb::Gat
            | Verb::Gats
            | Verb::Stats
            | Verb::Version
            | Verb::Watch
            | Verb::Quit => false,
            Verb::Set
            | Verb::Add
            | Verb::Replace
            | Verb::Append
            | Verb::Prepend
            | Verb::Cas
            | Verb::Delete
            | Verb::Incr
            | Verb::Decr
            | Verb::Touch
            | Verb::FlushAll
            | Verb::Verbosity
            | Verb::CacheMemlimit
            | Verb::Slabs
            | Verb::Shutdown
            | Verb::Unknown => true,
        }
    }
}

/// Whether the request ends in the `noreply` option, as opposed to a key with that name.
pub(crate) fn is_silent(verb: Verb, words: &[Arg<'_>]) -> bool {
    let is_after_key = words.len() > verb.shape().0 + 1;
    verb.accepts_noreply() && is_after_key && words.last().is_some_and(|word| word.bytes() == b"noreply")
}

/// The reply to a malformed command line.
pub(crate) const BAD_LINE: &str = "CLIENT_ERROR bad command line format";

/// The reply to a request that its user may not send.
pub(crate) const DENIED: &str = "CLIENT_ERROR access denied";

/// The terminator of a retrieval's reply.
pub(crate) const END: &[u8] = b"END\r\n";

/// The key positions of a retrieval with several keys, or `None` for any other request.
pub(crate) fn keys_of(verb: Verb, request: Request<'_>) -> Option<Range<usize>> {
    let first = match verb {
        Verb::Get | Verb::Gets => 1,
        Verb::Gat | Verb::Gats => 2,
        _ => return None,
    };
    (request.len() > first + 1).then_some(first..request.len())
}

/// The position of the first key.
pub(crate) fn key_at(verb: Verb) -> usize {
    verb.shape().0
}

/// Whether all keys are within memcached's length limit.
pub(crate) fn are_keys_valid(keys: &[Arg<'_>]) -> bool {
    keys.iter().all(|key| key.bytes().len() <= KEY_BYTES_MAX)
}

/// Whether a retrieval's arguments other than its keys are valid.
pub(crate) fn is_well_formed(verb: Verb, request: Request<'_>) -> bool {
    let has_exptime = matches!(verb, Verb::Gat | Verb::Gats);
    !has_exptime || request.get(1).is_some_and(|word| number::exptime(word.bytes()).is_some())
}

/// The first words of `stats`, padded with empty ones. The binary protocol has all but the name in its key.
pub(crate) fn stats_words<'a>(args: &[Arg<'a>]) -> [&'a [u8]; 4] {
    let rest = args.iter().skip(1).flat_map(|arg| arg.bytes().split(|byte| *byte == b' '));
    let mut words = args.first().map(|name| name.bytes()).into_iter().chain(rest);
    std::array::from_fn(|_| words.next().unwrap_or_default())
}
