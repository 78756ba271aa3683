//! The commands that the workload generates, and their wire encoding.
//!
//! A multi-key command is a list of per-key operations, so that the checker can examine each key separately.

use bytes::Bytes;

use crate::hashes::{CollectionOp, seconds};
use crate::memcache::Ask;
use crate::reply::Reply;
use crate::streams::StreamOp;

/// A key in its database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The database.
    pub db: u8,
    /// Its name.
    pub name: Bytes,
}

/// When SET writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetIf {
    /// Always.
    Always,
    /// NX.
    Missing,
    /// XX.
    Exists,
}

/// What SET does to the TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadline {
    /// There is none afterwards.
    Never,
    /// KEEPTTL.
    Keep,
    /// EX, in seconds.
    Seconds(u32),
    /// PX, in milliseconds.
    Millis(u32),
    /// PXAT, in Unix milliseconds.
    AtMs(u64),
}

/// The condition of EXPIRE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpireIf {
    /// Always.
    Always,
    /// NX.
    None,
    /// XX.
    Any,
    /// GT.
    Later,
    /// LT.
    Earlier,
}

/// The operation of a command on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyOp {
    /// GET.
    Get,
    /// One key of MGET, which treats other types as missing.
    Element,
    /// SET.
    Set {
        /// What to store.
        value: Bytes,
        /// NX or XX.
        condition: SetIf,
        /// EX, PX and similar options.
        deadline: Deadline,
        /// The GET option: reply with the old value.
        answer_old: bool,
    },
    /// INCRBY and similar commands.
    Add(i64),
    /// memcached's incr.
    Incr(u64),
    /// memcached's decr.
    Decr(u64),
    /// APPEND.
    Append(Bytes),
    /// STRLEN.
    Strlen,
    /// DEL of one key, or a part of DEL.
    Delete,
    /// GETDEL.
    GetDel,
    /// EXISTS of one key, or a part of EXISTS.
    Exists,
    /// EXPIRE in seconds.
    ExpireSeconds(i32, ExpireIf),
    /// PEXPIRE in milliseconds.
    ExpireMillis(i32, ExpireIf),
    /// TTL.
    TtlSeconds,
    /// PTTL.
    TtlMillis,
    /// PERSIST.
    Persist,
    /// TYPE.
    Type,
    /// An operation on a collection.
    Hash(CollectionOp),
}

impl KeyOp {
    /// True if it may change the key.
    pub fn writes(&self) -> bool {
        match self {
            KeyOp::Set { .. } | KeyOp::Add(_) | KeyOp::Append(_) | KeyOp::Delete | KeyOp::GetDel => true,
            KeyOp::Incr(_) | KeyOp::Decr(_) => true,
            KeyOp::ExpireSeconds(..) | KeyOp::ExpireMillis(..) | KeyOp::Persist => true,
            KeyOp::Get | KeyOp::Element | KeyOp::Strlen | KeyOp::Exists | KeyOp::TtlSeconds | KeyOp::TtlMillis => false,
            KeyOp::Type => false,
            KeyOp::Hash(touch) => touch.writes(),
        }
    }
    /// True unless the reply says that nothing was written.
    pub fn has_written(&self, reply: Option<&Reply>) -> bool {
        let Some(reply) = reply else { return true };
        let is_null = matches!(reply, Reply::Null2 | Reply::Null3);
        match self {
            _ if matches!(reply, Reply::Error(_)) => false,
            KeyOp::Set { condition: SetIf::Missing, answer_old: true, .. } => is_null,
            KeyOp::Set { condition: SetIf::Always, .. } => true,
            KeyOp::Set { .. } => !is_null,
            KeyOp::Delete | KeyOp::ExpireSeconds(..) | KeyOp::ExpireMillis(..) | KeyOp::Persist => {
                *reply == Reply::Integer(1)
            }
            KeyOp::GetDel | KeyOp::Incr(_) | KeyOp::Decr(_) => !is_null,
            KeyOp::Hash(touch) => touch.has_written(reply),
            _ => self.writes(),
        }
    }
}

/// A request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// One key.
    One(Key, KeyOp),
    /// MGET.
    Mget(Vec<Key>),
    /// MSET.
    Mset(Vec<(Key, Bytes)>),
    /// MSETNX.
    MsetNx(Vec<(Key, Bytes)>),
    /// RENAME.
    Rename(Key, Key),
    /// COPY to another key.
    Copy(Key, Key),
    /// DEL, or UNLINK.
    Delete(Vec<Key>, &'static str),
    /// EXISTS of several keys.
    Exists(Vec<Key>),
    /// FLUSHDB of a database.
    Flush(u8),
    /// FLUSHALL.
    FlushAll,
    /// PINION MOVE-SHARD: the shard and the target core.
    MoveShard(usize, usize),
    /// DBSIZE of a database.
    Size(u8),
    /// KEYS * of a database.
    Keys(u8),
    /// SCAN of a database: cursor and COUNT.
    Scan(u8, u64, u32),
    /// SELECT.
    Select(u8),
    /// PING, with or without text.
    Ping(Option<Bytes>),
    /// ECHO.
    Echo(Bytes),
    /// HELLO 2 or HELLO 3.
    Hello(u8),
    /// CLIENT ID.
    ClientId,
    /// CLIENT SETNAME.
    SetName(Bytes),
    /// CLIENT GETNAME.
    GetName,
    /// RESET.
    Reset,
    /// MULTI.
    Multi,
    /// A command between MULTI and EXEC.
    Queued(Box<Command>),
    /// EXEC.
    Exec,
    /// DISCARD.
    Discard,
    /// WATCH.
    Watch(Vec<Key>),
    /// UNWATCH.
    Unwatch,
    /// CLIENT PAUSE: milliseconds, and whether reads are held back too.
    Pause(u32, bool),
    /// CLIENT UNPAUSE.
    Unpause,
    /// CLIENT KILL ADDR.
    Kill(String),
    /// WAIT for one replica, with a timeout in milliseconds; 0 is none.
    Wait(u32),
    /// BLMOVE from the tail of one list to the head of another, with a timeout in milliseconds; 0 is none.
    AwaitMove(Key, Key, u32),
    /// CLIENT UNBLOCK.
    Unblock(u64),
    /// MONITOR.
    Monitor,
    /// CLIENT REPLY OFF or SKIP, which has no reply.
    ReplyOff(&'static str),
    /// CLIENT REPLY ON.
    ReplyOn,
    /// A command whose reply is suppressed by CLIENT REPLY OFF or SKIP.
    Silent(Box<Command>),
    /// A request of memcached's protocol.
    Memcache(Ask),
    /// QUIT.
    Quit,
    /// A request that must fail with an error that has this prefix.
    Wrong(Vec<Bytes>, &'static str),
    /// A request whose reply only has to be well-formed.
    Any(Vec<Bytes>),
    /// For the checker, an executed transaction: its commands, the watched keys with the values read, and when the
    /// WATCH began.
    Ran(Vec<Command>, Vec<(Key, Reply)>, u64),
    /// For the checker, an aborted transaction: the watched keys, and when the WATCH began.
    NotRun(Vec<Key>, u64),
    /// Bytes that violate the protocol. The server replies with an error and closes the connection.
    Broken(Bytes),
}

impl Command {
    /// Arguments on the wire, name first.
    pub fn args(&self) -> Vec<Bytes> {
        match self {
            Command::One(key, touch) => touch_args(key, touch),
            Command::Mget(keys) => with_keys("MGET", keys),
            Command::Mset(pairs) => with_pairs("MSET", pairs),
            Command::MsetNx(pairs) => with_pairs("MSETNX", pairs),
            Command::Rename(from, to) => with_keys("RENAME", &[from.clone(), to.clone()]),
            Command::Copy(from, to) => with_keys("COPY", &[from.clone(), to.clone()]),
            Command::Delete(keys, name) => with_keys(name, keys),
            Command::Exists(keys) => with_keys("EXISTS", keys),
            Command::Flush(_) => words(&["FLUSHDB"]),
            Command::FlushAll => words(&["FLUSHALL"]),
            Command::MoveShard(shard, core) => words(&["PINION", "MOVE-SHARD", &shard.to_string(), &core.to_string()]),
            Command::Size(_) => words(&["DBSIZE"]),
            Command::Keys(_) => words(&["KEYS", "*"]),
            Command::Scan(_, cursor, count) => words(&["SCAN", &cursor.to_string(), "COUNT", &count.to_string()]),
            Command::Select(db) => words(&["SELECT", &db.to_string()]),
            Command::Ping(None) => words(&["PING"]),
            Command::Ping(Some(text)) => vec![Bytes::from_static(b"PING"), text.clone()],
            Command::Echo(text) => vec![Bytes::from_static(b"ECHO"), text.clone()],
            Command::Hello(version) => words(&["HELLO", &version.to_string()]),
            Command::ClientId => words(&["CLIENT", "ID"]),
            Command::SetName(name) => {
                vec![Bytes::from_static(b"CLIENT"), Bytes::from_static(b"SETNAME"), name.clone()]
            }
            Command::GetName => words(&["CLIENT", "GETNAME"]),
            Command::Reset => words(&["RESET"]),
            Command::Multi => words(&["MULTI"]),
            Command::Queued(command) | Command::Silent(command) => command.args(),
            Command::Exec => words(&["EXEC"]),
            Command::Discard => words(&["DISCARD"]),
            Command::Watch(keys) => with_keys("WATCH", keys),
            Command::Unwatch => words(&["UNWATCH"]),
            Command::Pause(ms, true) => words(&["CLIENT", "PAUSE", &ms.to_string()]),
            Command::Pause(ms, false) => words(&["CLIENT", "PAUSE", &ms.to_string(), "WRITE"]),
            Command::Unpause => words(&["CLIENT", "UNPAUSE"]),
            Command::Kill(address) => words(&["CLIENT", "KILL", "ADDR", address]),
            Command::Wait(ms) => words(&["WAIT", "1", &ms.to_string()]),
            Command::AwaitMove(from, to, ms) => {
                let keys = with_keys("BLMOVE", &[from.clone(), to.clone()]);
                [keys, words(&["RIGHT", "LEFT"]), vec![seconds(*ms)]].concat()
            }
            Command::Unblock(id) => words(&["CLIENT", "UNBLOCK", &id.to_string(), "ERROR"]),
            Command::Monitor => words(&["MONITOR"]),
            Command::ReplyOff(how) => words(&["CLIENT", "REPLY", how]),
            Command::ReplyOn => words(&["CLIENT", "REPLY", "ON"]),
            Command::Quit => words(&["QUIT"]),
            Command::Wrong(args, _) | Command::Any(args) => args.clone(),
            Command::Broken(_) | Command::Ran(..) | Command::NotRun(..) | Command::Memcache(_) => Vec::new(),
        }
    }

    /// True if the server answers it.
    pub fn is_answered(&self) -> bool {
        match self {
            Command::ReplyOff(_) | Command::Silent(_) => false,
            Command::Memcache(ask) => ask.is_answered(),
            _ => true,
        }
    }

    /// True if it may change a key.
    pub fn writes(&self) -> bool {
        match self {
            Command::One(_, touch) => touch.writes(),
            Command::Mset(_) | Command::Delete(..) | Command::Flush(_) => true,
            Command::MsetNx(_) | Command::Rename(..) | Command::Copy(..) | Command::FlushAll => true,
            Command::AwaitMove(..) => true,
            Command::Queued(command) => command.writes(),
            Command::Ran(commands, ..) => commands.iter().any(Command::writes),
            _ => false,
        }
    }

    /// True if it takes effect atomically even when its keys are on several cores.
    pub fn is_atomic(&self) -> bool {
        let is_of_pairs = matches!(self, Command::Mset(_) | Command::MsetNx(_));
        let is_of_two = matches!(self, Command::Rename(..) | Command::Copy(..) | Command::AwaitMove(..));
        is_of_pairs || is_of_two || matches!(self, Command::Ran(..))
    }

    /// Its timeout in milliseconds if it blocks; 0 is none.
    pub fn timeout_ms(&self) -> Option<u32> {
        match self {
            Command::Wait(ms) | Command::AwaitMove(.., ms) => Some(*ms),
            Command::One(_, KeyOp::Hash(CollectionOp::AwaitElement(_, ms) | CollectionOp::AwaitLeast(ms))) => Some(*ms),
            Command::One(_, KeyOp::Hash(CollectionOp::Stream(StreamOp::Await(_, ms)))) => Some(*ms),
            _ => None,
        }
    }

    /// The key that it blocks on, and its operation on that key.
    pub fn awaited(&self) -> Option<(&Key, KeyOp)> {
        self.timeout_ms()?;
        match self {
            Command::AwaitMove(key, ..) => Some((key, KeyOp::Hash(CollectionOp::Pop(true)))),
            Command::One(key, touch) => Some((key, touch.clone())),
            _ => None,
        }
    }

    /// The request as bytes.
    pub fn encode(&self) -> Vec<u8> {
        if let Command::Broken(bytes) = self {
            return bytes.to_vec();
        }
        if let Command::Memcache(ask) = self {
            return ask.encode();
        }
        encoded(&self.args())
    }

    /// The request as an inline command, if its arguments can be written so.
    pub fn encode_inline(&self) -> Option<Vec<u8>> {
        let args = self.args();
        let plain = |arg: &Bytes| !arg.is_empty() && arg.len() < 64 && arg.iter().all(u8::is_ascii_alphanumeric);
        (!args.is_empty() && args.iter().all(plain)).then(|| [&args.join(&b' ')[..], b"\r\n"].concat())
    }
}

/// Encodes a request as a RESP array.
pub fn encoded(args: &[Bytes]) -> Vec<u8> {
    let mut wire = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        wire.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        wire.extend_from_slice(arg);
        wire.extend_from_slice(b"\r\n");
    }
    wire
}

fn words(words: &[&str]) -> Vec<Bytes> {
    words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

fn with_keys(name: &str, keys: &[Key]) -> Vec<Bytes> {
    words(&[name]).into_iter().chain(keys.iter().map(|key| key.name.clone())).collect()
}

fn with_pairs(name: &str, pairs: &[(Key, Bytes)]) -> Vec<Bytes> {
    let pairs = pairs.iter().flat_map(|(key, value)| [key.name.clone(), value.clone()]);
    words(&[name]).into_iter().chain(pairs).collect()
}

fn touch_args(key: &Key, touch: &KeyOp) -> Vec<Bytes> {
    let of = |name: &str, rest: &[&str]| {
        let mut args = vec![Bytes::copy_from_slice(name.as_bytes()), key.name.clone()];
        args.extend(words(rest));
        args
    };
    match touch {
        KeyOp::Get | KeyOp::Element => of("GET", &[]),
        KeyOp::Set { value, condition, deadline, answer_old } => {
            let mut args = of("SET", &[]);
            args.push(value.clone());
            args.extend(set_options(*condition, *deadline, *answer_old));
            args
        }
        KeyOp::Add(1) => of("INCR", &[]),
        KeyOp::Add(-1) => of("DECR", &[]),
        KeyOp::Add(amount) if *amount < 0 && amount % 2 == 0 => of("DECRBY", &[&amount.unsigned_abs().to_string()]),
        KeyOp::Add(amount) => of("INCRBY", &[&amount.to_string()]),
        KeyOp::Append(tail) => {
            let mut args = of("APPEND", &[]);
            args.push(tail.clone());
            args
        }
        KeyOp::Strlen => of("STRLEN", &[]),
        KeyOp::Delete => of("DEL", &[]),
        KeyOp::GetDel => of("GETDEL", &[]),
        KeyOp::Exists => of("EXISTS", &[]),
        KeyOp::ExpireSeconds(seconds, condition) => expire_args(of("EXPIRE", &[&seconds.to_string()]), *condition),
        KeyOp::ExpireMillis(millis, condition) => expire_args(of("PEXPIRE", &[&millis.to_string()]), *condition),
        KeyOp::TtlSeconds => of("TTL", &[]),
        KeyOp::TtlMillis => of("PTTL", &[]),
        KeyOp::Persist => of("PERSIST", &[]),
        KeyOp::Type => of("TYPE", &[]),
        KeyOp::Hash(touch) => touch.args(&key.name),
        KeyOp::Incr(_) | KeyOp::Decr(_) => unreachable!("memcached's own"),
    }
}

fn set_options(condition: SetIf, deadline: Deadline, answer_old: bool) -> Vec<Bytes> {
    let mut options = match condition {
        SetIf::Always => Vec::new(),
        SetIf::Missing => words(&["NX"]),
        SetIf::Exists => words(&["XX"]),
    };
    options.extend(match deadline {
        Deadline::Never => Vec::new(),
        Deadline::Keep => words(&["KEEPTTL"]),
        Deadline::Seconds(seconds) => words(&["EX", &seconds.to_string()]),
        Deadline::Millis(millis) => words(&["PX", &millis.to_string()]),
        Deadline::AtMs(at_ms) => words(&["PXAT", &at_ms.to_string()]),
    });
    if answer_old {
        options.extend(words(&["GET"]));
    }
    options
}

fn expire_args(mut args: Vec<Bytes>, condition: ExpireIf) -> Vec<Bytes> {
    args.extend(match condition {
        ExpireIf::Always => Vec::new(),
        ExpireIf::None => words(&["NX"]),
        ExpireIf::Any => words(&["XX"]),
        ExpireIf::Later => words(&["GT"]),
        ExpireIf::Earlier => words(&["LT"]),
    });
    args
}
