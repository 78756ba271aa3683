//! Decides whether a user may send a request.
//!
//! A request is allowed if one selector allows its command, databases, keys and channels. Some requests reach keys
//! that are not among their arguments. They need a pattern that covers every key that they can reach.
//!
//! Invariant: a check does not allocate.

use interface::CommandError;
use interface::spec::{Command, category, flag, keys, sort_pattern};
use keyspace::DATABASE_COUNT;
use protocol::Arg;
use protocol::memcache::DISCARD;

use crate::acl::selector::{READ, READ_WRITE, Selector, WRITE};
use crate::acl::user::User;
use crate::verbs::{Meta, Verb, named_keys, stats_words};

/// Why a request is denied. If all selectors deny it, the greatest reason is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    Database,
    Command,
    Key,
    /// The BY or GET pattern of SORT can name any key.
    SortBy,
    SortGet,
    Channel,
}

/// What a request lacks permission for.
#[derive(Clone, Copy, Debug)]
pub struct Violation {
    pub reason: Reason,
    /// The index of the key, channel or database among the arguments; 0 stands for those that no argument names.
    at: usize,
    /// The command. For a memcached request, the RESP command whose permission it needs.
    pub command: Command,
}

impl Violation {
    /// The denial of a command, whatever its arguments are.
    pub fn of(command: Command) -> Violation {
        Violation { reason: Reason::Command, at: 0, command }
    }

    /// The command, key, channel or database that was denied.
    pub fn object<'a>(&self, args: &[Arg<'a>]) -> &'a [u8] {
        match (self.reason, self.at) {
            (Reason::Command, _) | (Reason::Database, 0) => self.command.name().as_bytes(),
            (_, 0) => b"*",
            (_, at) => args[at].bytes(),
        }
    }

    /// Redis's explanation, without an error code. It names the key or channel only if `args` are given.
    pub fn text(&self, user: &User, args: Option<&[Arg<'_>]>) -> String {
        let (name, kind) = (user.name(), if self.reason == Reason::Channel { "channel" } else { "key" });
        match (self.reason, args) {
            (Reason::Command, _) => {
                format!("User {name} has no permissions to run the '{}' command", self.command.name())
            }
            (Reason::Database, None) => "No permissions to access database".to_owned(),
            (Reason::Database, Some(args)) => {
                let object = String::from_utf8_lossy(args[self.at].bytes());
                format!("User {name} has no permissions to access database {object}")
            }
            (Reason::SortBy, _) => "BY option of SORT denied due to insufficient ACL permissions.".to_owned(),
            (Reason::SortGet, _) => "GET option of SORT denied due to insufficient ACL permissions.".to_owned(),
            (Reason::Key | Reason::Channel, None) => format!("No permissions to access a {kind}"),
            (Reason::Key | Reason::Channel, Some(args)) => {
                let object = String::from_utf8_lossy(self.object(args));
                format!("User {name} has no permissions to access the '{object}' {kind}")
            }
        }
    }

    /// The error reply to a client's request.
    pub fn error(&self, user: &User) -> CommandError {
        let code = if matches!(self.reason, Reason::SortBy | Reason::SortGet) { "ERR" } else { "NOPERM" };
        CommandError::new(format!("{code} {}", self.text(user, None)))
    }
}

/// How the root selector can allow a command without the full check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shortcut {
    None,
    /// With any arguments.
    Always,
    /// If it grants `access` to argument 1, the only key.
    OneKey {
        access: u8,
    },
}

impl Shortcut {
    pub fn of(root: &Selector, command: Command) -> Shortcut {
        let keys = command.spec().keys;
        let names_channels = !root.has_all_channels && channels_of(command).is_some();
        if !root.has_command(command) || names_channels || root.databases.is_some() || command == Command::VGET {
            return Shortcut::None;
        }
        match (keys.first, keys.last, keys.count_at) {
            _ if root.has_all_keys => Shortcut::Always,
            _ if Reach::of(command).is_some() => Shortcut::None,
            _ if keys.is_empty() => Shortcut::Always,
            // For SET and BITFIELD this is the most that any arguments need.
            (1, 1, 0) => Shortcut::OneKey { access: access_of(keys.access) },
            _ => Shortcut::None,
        }
    }
}

impl User {
    /// Checks a request with a valid number of arguments, from a client that has selected `database`.
    #[inline]
    pub fn check(&self, command: Command, args: &[Arg<'_>], database: usize) -> Result<(), Violation> {
        match self.shortcuts[command.index()] {
            Shortcut::OneKey { access } if args.get(1).is_some_and(|key| self.root.has_key(key.bytes(), access)) => {
                Ok(())
            }
            Shortcut::Always => Ok(()),
            Shortcut::OneKey { .. } | Shortcut::None => self.check_fully(command, args, database),
        }
    }

    /// Checks a memcached request. Those use database 0.
    pub fn check_memcache(&self, verb: Verb, words: &[Arg<'_>]) -> Result<(), Violation> {
        let Some((command, access)) = equivalent(verb, words) else { return Ok(()) };
        self.check_selectors(command, |selector| {
            check_databases(selector, command, &[], 0)?;
            require(selector.has_command(command), Reason::Command, 0)?;
            if selector.has_all_keys {
                return Ok(());
            }
            // These list all keys, or their prefixes.
            require(
                !matches!(command, Command::HOTKEYS_GET | Command::KEYS) || selector.has_prefix(b"", READ),
                Reason::Key,
                0,
            )?;
            let mut keys = named_keys(verb, words).iter().zip(verb.shape().0..);
            keys.try_for_each(|(key, at)| require(selector.has_key(key.bytes(), access), Reason::Key, at))
        })
    }

    /// True if it may keep a subscription to a channel or, with `is_pattern`, to a pattern.
    pub fn may_stay_subscribed(&self, name: &[u8], is_pattern: bool) -> bool {
        self.all_selectors().any(|selector| has_channel(selector, name, is_pattern))
    }

    /// True if it may read every key that starts with `prefix`.
    pub fn may_read_prefix(&self, prefix: &[u8]) -> bool {
        self.all_selectors().any(|selector| selector.has_all_keys || selector.has_prefix(prefix, READ))
    }

    /// Checks a command whose first argument stands for all keys with these prefixes.
    pub fn check_prefixes(
        &self,
        command: Command,
        database: usize,
        prefixes: &[Box<[u8]>],
        writes: bool,
    ) -> Result<(), Violation> {
        self.check_selectors(command, |selector| {
            check_databases(selector, command, &[], database)?;
            require(selector.has_command(command), Reason::Command, 0)?;
            let is_covered = |prefix: &[u8]| selector.has_prefix(prefix, if writes { READ_WRITE } else { READ });
            require(selector.has_all_keys || prefixes.iter().all(|prefix| is_covered(prefix)), Reason::Key, 1)
        })
    }

    #[inline(never)]
    fn check_fully(&self, command: Command, args: &[Arg<'_>], database: usize) -> Result<(), Violation> {
        self.check_selectors(command, |selector| {
            check_databases(selector, command, args, database)?;
            let is_allowed = selector.has_command(command)
                || command.spec().flags & flag::NO_AUTH != 0
                || args.get(1).is_some_and(|arg| selector.has_first_arg(command, arg.bytes()));
            require(is_allowed, Reason::Command, 0)?;
            if !selector.has_all_keys {
                check_keys(selector, command, args)?;
                Reach::of(command).map_or(Ok(()), |reach| reach.check(selector, command, args))?;
            }
            // Other clients wait for the holder of a lease, so it must be able to fill the key.
            if command == Command::VGET && args.iter().skip(2).any(|it| it.bytes().eq_ignore_ascii_case(b"lease")) {
                let may_write = selector.has_all_keys || selector.has_key(args[1].bytes(), WRITE);
                require(selector.has_command(Command::VSET) && may_write, Reason::Key, 1)?;
            }
            let Some((last, is_pattern)) = channels_of(command) else { return Ok(()) };
            let mut channels = args.iter().enumerate().skip(1).take(last);
            channels
                .try_for_each(|(at, it)| require(has_channel(selector, it.bytes(), is_pattern), Reason::Channel, at))
        })
    }

    fn check_selectors(&self, command: Command, check: impl Fn(&Selector) -> Checked) -> Result<(), Violation> {
        let mut furthest = (Reason::Database, 0);
        for selector in self.all_selectors() {
            let Err(denied) = check(selector) else { return Ok(()) };
            furthest = furthest.max(denied);
        }
        Err(Violation { reason: furthest.0, at: furthest.1, command })
    }
}

/// The outcome for one selector: on denial, the reason and the index of the argument.
type Checked = Result<(), (Reason, usize)>;

fn require(is_allowed: bool, reason: Reason, at: usize) -> Checked {
    if is_allowed { Ok(()) } else { Err((reason, at)) }
}

fn check_databases(selector: &Selector, command: Command, args: &[Arg<'_>], selected: usize) -> Checked {
    let Some(allowed) = &selector.databases else { return Ok(()) };
    let check = |database, at| require(allowed.contains(&database), Reason::Database, at);
    // A request with an invalid number fails by itself.
    let named = |at: usize| args.get(at).and_then(keys::named_database).map_or(Ok(()), |number| check(number, at));
    let all = || (0..DATABASE_COUNT).try_for_each(|database| check(database, 0));
    let spec = command.spec();
    let uses_data = spec.all_categories() & (category::KEYSPACE | category::READ | category::WRITE) != 0
        || !spec.keys.is_empty() && spec.flags & flag::PUBSUB == 0;
    match command {
        Command::SELECT => named(1),
        Command::SWAPDB => named(1).and(named(2)),
        Command::MOVE => check(selected, 0).and(named(2)),
        Command::COPY => {
            let mut options = (3..args.len()).filter(|at| args[*at].bytes().eq_ignore_ascii_case(b"db"));
            check(selected, 0).and(options.try_for_each(|at| named(at + 1)))
        }
        _ if command.has(flag::ALL_DATABASES) || matches!(Reach::of(command), Some(Reach::AllKeys(_))) => all(),
        _ if uses_data => check(selected, 0),
        _ => Ok(()),
    }
}

fn check_keys(selector: &Selector, command: Command, args: &[Arg<'_>]) -> Checked {
    let keys = command.spec().keys;
    if keys.is_empty() {
        return Ok(());
    }
    // A request with an invalid key count fails before it accesses any key.
    keys::indexes(keys, args).into_iter().flatten().try_for_each(|at| {
        require(selector.has_key(args[at].bytes(), access_of(keys::access_at(keys, at, args))), Reason::Key, at)
    })
}

/// The permission that the flags of a key specification call for.
fn access_of(flags: &[&str]) -> u8 {
    flags.iter().fold(0, |access, flag| match *flag {
        "access" => access | READ,
        "insert" | "update" | "delete" => access | WRITE,
        _ => access,
    })
}

/// How many arguments of a command are channels, and whether they are patterns. Unsubscribing needs no permission.
fn channels_of(command: Command) -> Option<(usize, bool)> {
    match command {
        Command::PUBLISH | Command::SPUBLISH => Some((1, false)),
        Command::SUBSCRIBE | Command::SSUBSCRIBE => Some((usize::MAX, false)),
        Command::PSUBSCRIBE => Some((usize::MAX, true)),
        _ => None,
    }
}

/// As in Redis, a pattern is allowed only if the selector has the very same one.
fn has_channel(selector: &Selector, name: &[u8], is_pattern: bool) -> bool {
    let mut patterns = selector.channels.iter();
    selector.has_all_channels
        || patterns.any(|it| if is_pattern { it.text().as_bytes() == name } else { it.matches(name) })
}

/// How a command reaches keys that its spec does not list.
#[derive(Clone, Copy)]
enum Reach {
    /// The STORE option, and the BY and GET patterns of SORT.
    Options,
    /// INVALIDATE deletes keys by prefix, or any key by tag.
    Invalidation,
    /// CLIENT TRACKING BCAST reports the names of changed keys.
    Tracking,
    /// It needs this access to all keys.
    AllKeys(u8),
}

impl Reach {
    fn of(command: Command) -> Option<Reach> {
        Some(match command {
            Command::INVALIDATE => Reach::Invalidation,
            Command::CLIENT_TRACKING => Reach::Tracking,
            _ if command.has(flag::READS_PATTERNS) || command.spec().store_target.is_some() => Reach::Options,
            _ if command.has(flag::READS_ALL_KEYS) => Reach::AllKeys(READ),
            _ if command.has(flag::CHANGES_ALL_KEYS) => Reach::AllKeys(READ_WRITE),
            _ => return None,
        })
    }

    fn check(self, selector: &Selector, command: Command, args: &[Arg<'_>]) -> Checked {
        let is =
            |at: usize, word: &str| args.get(at).is_some_and(|arg| arg.bytes().eq_ignore_ascii_case(word.as_bytes()));
        let prefix = |at: usize, access| require(selector.has_prefix(args[at].bytes(), access), Reason::Key, at);
        let all = |access| require(selector.has_prefix(b"", access), Reason::Key, 0);
        match self {
            Reach::Options => check_options(selector, command, args),
            Reach::Invalidation if is(1, "prefix") => (2..args.len()).try_for_each(|at| prefix(at, WRITE)),
            Reach::Invalidation => all(WRITE),
            Reach::Tracking => {
                let takes_value =
                    |word: &[u8]| [&b"prefix"[..], b"redirect"].iter().any(|it| word.eq_ignore_ascii_case(it));
                let options = || keys::options(args, 3, |word| usize::from(takes_value(word)));
                let mut prefixes = options().filter(|at| is(*at, "prefix") && at + 1 < args.len()).peekable();
                match prefixes.peek() {
                    None if options().any(|at| is(at, "bcast")) => all(READ),
                    None | Some(_) => prefixes.try_for_each(|at| prefix(at + 1, READ)),
                }
            }
            Reach::AllKeys(access) => all(access),
        }
    }
}

fn check_options(selector: &Selector, command: Command, args: &[Arg<'_>]) -> Checked {
    if let Some(at) = command.store_target(args) {
        require(selector.has_key(args[at].bytes(), WRITE), Reason::Key, at)?;
    }
    if !command.has(flag::READS_PATTERNS) || selector.has_prefix(b"", READ) {
        return Ok(());
    }
    let has_pattern =
        |at: &usize| args.get(at + 1).is_some_and(|it| sort_pattern::SortPattern::parse(it.bytes()).is_some());
    keys::sort_options(args).filter(has_pattern).try_for_each(|at| {
        let word = args[at].bytes();
        require(!word.eq_ignore_ascii_case(b"by"), Reason::SortBy, at + 1)?;
        require(!word.eq_ignore_ascii_case(b"get"), Reason::SortGet, at + 1)
    })
}

fn is_stats(verb: Verb, words: &[Arg<'_>], kind: &[u8]) -> bool {
    verb == Verb::Stats && stats_words(words)[1] == kind
}

/// The RESP command whose permission a memcached request needs, and its access to its keys. `None` if it needs none.
pub(crate) fn equivalent(verb: Verb, words: &[Arg<'_>]) -> Option<(Command, u8)> {
    // The last word of `ms` is its value.
    let flags =
        words.get(2..words.len().saturating_sub(usize::from(verb == Verb::Meta(Meta::Set)))).unwrap_or_default();
    let has_mode = |modes: &[u8]| flags.iter().any(|it| matches!(it.bytes(), [b'M', mode] if modes.contains(mode)));
    Some(match verb {
        Verb::Meta(Meta::Set) if has_mode(b"AaPp") => (Command::APPEND, WRITE),
        Verb::Meta(Meta::Arithmetic) if has_mode(b"Dd-") => (Command::DECRBY, READ_WRITE),
        Verb::Get | Verb::Gets | Verb::Meta(Meta::Get | Meta::Debug) => (Command::GET, READ),
        Verb::Gat | Verb::Gats | Verb::Meta(Meta::GetAndChange) => (Command::GETEX, READ_WRITE),
        Verb::Set | Verb::Add | Verb::Replace | Verb::Cas | Verb::Meta(Meta::Set) => (Command::SET, WRITE),
        Verb::Append | Verb::Prepend => (Command::APPEND, WRITE),
        Verb::Delete if words.first().is_some_and(|name| name.bytes() == DISCARD) => (Command::SET, WRITE),
        Verb::Delete | Verb::Meta(Meta::Delete) => (Command::DEL, WRITE),
        Verb::Incr | Verb::Meta(Meta::Arithmetic) => (Command::INCRBY, READ_WRITE),
        Verb::Decr => (Command::DECRBY, READ_WRITE),
        Verb::Touch => (Command::EXPIRE, WRITE),
        Verb::FlushAll => (Command::FLUSHDB, 0),
        Verb::Stats if is_stats(verb, words, b"reset") => (Command::CONFIG_RESETSTAT, 0),
        Verb::Stats if is_stats(verb, words, b"settings") => (Command::CONFIG_GET, 0),
        Verb::Stats if is_stats(verb, words, b"conns") => (Command::CLIENT_LIST, 0),
        Verb::Stats if is_stats(verb, words, b"detail") => (Command::HOTKEYS_GET, 0),
        Verb::Stats if is_stats(verb, words, b"cachedump") || is_stats(verb, words, b"metadump") => (Command::KEYS, 0),
        Verb::Stats => (Command::INFO, 0),
        Verb::Verbosity | Verb::CacheMemlimit | Verb::Slabs => (Command::CONFIG_SET, 0),
        // These have no effect, or are always refused.
        Verb::Noop | Verb::Version | Verb::Quit | Verb::Watch | Verb::Shutdown | Verb::Unknown => return None,
    })
}

#[cfg(test)]
mod tests {
    use rig::words;

    use super::*;
    use crate::acl::Users;

    /// Checks the denied object of each request; empty if it is allowed.
    fn check_with(rules: &str, table: &[(&str, &str)], check: impl Fn(&User, &[Arg<'_>]) -> Result<(), Violation>) {
        let users = Users::parse(&format!("user u {rules}"), false).expect("valid rules");
        for (line, expected) in table {
            let words = words(line);
            let args: Vec<Arg<'_>> = words.iter().map(|word| Arg::new(word.as_bytes())).collect();
            let denied = check(users.get(b"u").expect("the user"), &args).err();
            let object = denied.map(|violation| violation.object(&args)).unwrap_or_default();
            assert_eq!(String::from_utf8_lossy(object), *expected, "{rules}: {line}");
        }
    }

    fn check(rules: &str, table: &[(&str, &str)]) {
        check_with(rules, table, |user, args| {
            let command = Command::find(args[0].bytes()).expect("a command");
            let command = args.get(1).and_then(|sub| command.subcommand(sub.bytes())).unwrap_or(command);
            assert_eq!(
                user.check(command, args, 0).is_ok(),
                user.check_fully(command, args, 0).is_ok(),
                "the shortcut"
            );
            user.check(command, args, 0)
        });
    }

    #[test]
    fn command_rules_apply_in_order() {
        check("~* +@read -get", &[("GET k", "get"), ("STRLEN k", ""), ("SET k v", "set"), ("EVAL_RO s 0", "eval_ro")]);
        check("+config -config|set", &[("CONFIG GET x", ""), ("CONFIG SET x y", "config|set"), ("AUTH x", "")]);
        check("+select|1", &[("SELECT 1", ""), ("SELECT 0", "select")]);
        check("+select|1 -@connection", &[("SELECT 1", "select")]);
        check("+@all -@dangerous", &[("PINION NODES", "pinion|nodes"), ("INVALIDATE TAG t", "invalidate")]);
    }

    #[test]
    fn keys_need_the_access_that_the_command_makes() {
        check(
            "+@all %R~r* %W~w* ~b*",
            &[
                ("GET r", ""),
                ("GET w", "w"),
                ("SET w get", ""),
                ("SET w v GET", "w"),
                ("SET r v", "r"),
                ("INCR w", "w"),
                ("INCR b", ""),
                ("EXISTS r w", ""),
                ("EXISTS r x", "x"),
                ("SISMEMBER w m", ""),
                ("PFCOUNT r", ""),
                ("PFMERGE w r", "w"),
                ("COPY r w", ""),
                ("COPY w r", "w"),
                ("MSET w x b x", ""),
                ("BITFIELD r GET u8 0", ""),
                ("BITFIELD r SET u8 0 1", "r"),
                ("ZUNIONSTORE w 2 r x", "x"),
                ("BLPOP b x 0", "x"),
                ("OBJECT ENCODING x", "x"),
                ("EVAL s 1 r x", "r"),
                ("XREADGROUP GROUP g c STREAMS w >", "w"),
            ],
        );
    }

    #[test]
    fn a_lease_needs_the_permission_to_fill_its_key() {
        check("+@all %R~*", &[("VGET k", ""), ("VGET k LEASE 100", "k")]);
        check("+@read ~*", &[("VGET lease", ""), ("VGET k LEASE 100", "k")]);
        check("+@string ~*", &[("VGET k LEASE 100", "")]);
        check("+@string ~k", &[("VGET k LEASE 100", ""), ("VGET x", "x")]);
    }

    #[test]
    fn an_argument_that_looks_like_an_option_hides_no_key() {
        check(
            "+@all ~b* ~c ~STREAMS ~ALPHA ~ASC",
            &[
                ("XREADGROUP GROUP streams c STREAMS x >", "x"),
                ("SORT b STORE store", "store"),
                ("SORT b STORE x BY store ALPHA", "x"),
                ("SORT b STORE x STORE b2", ""),
                ("GEORADIUS b 0 0 1 m STORE store ASC", "store"),
                ("GEORADIUSBYMEMBER b store 1 m", ""),
                ("CLIENT TRACKING ON BCAST PREFIX bcast", ""),
            ],
        );
    }

    #[test]
    fn keys_that_are_not_arguments_need_a_covering_pattern() {
        let table = [
            ("INVALIDATE PREFIX app:1 app:2", ""),
            ("INVALIDATE PREFIX app:1 app", "app"),
            ("INVALIDATE TAG app:1", "*"),
            ("SORT app:l BY nosort GET #", ""),
            ("SORT app:l BY app:*", "app:*"),
            ("SORT_RO app:l GET w*", "w*"),
            ("CLIENT TRACKING ON", ""),
            ("CLIENT TRACKING ON BCAST", "*"),
            ("CLIENT TRACKING ON BCAST PREFIX app: PREFIX x", "x"),
            ("HOTKEYS TOP", "*"),
            ("PINION BIGKEYS", "*"),
            ("PINION PEER", "*"),
        ];
        check("+@all ~app:*", &table);
        check("+@all ~*", &table.map(|(line, _)| (line, "")));
        check("+@all %R~*", &[("SORT l BY w*", ""), ("HOTKEYS TOP", ""), ("INVALIDATE TAG t", "*")]);
    }

    #[test]
    fn channels_match_patterns_and_patterns_match_literally() {
        check(
            "+@all &news:*",
            &[
                ("PUBLISH news:1 other", ""),
                ("SPUBLISH other m", "other"),
                ("SUBSCRIBE news:1 other", "other"),
                ("PSUBSCRIBE news:*", ""),
                ("PSUBSCRIBE news:1*", "news:1*"),
                ("UNSUBSCRIBE other", ""),
            ],
        );
    }

    #[test]
    fn one_selector_must_allow_the_whole_request() {
        let table = [("GET r", ""), ("SET w v", ""), ("SET r v", "r"), ("COPY r w", "w"), ("PING", "ping")];
        check("(+get +copy %R~r) (+set +copy %W~w)", &table);
    }

    #[test]
    fn memcached_verbs_need_the_permissions_of_their_commands() {
        let table = [
            ("get r b", ""),
            ("get r w", "w"),
            ("gat 10 b r", "r"),
            ("set w 0 0 1 v", ""),
            ("mg r v", ""),
            ("mg r v T10", "r"),
            ("incr w 1", "w"),
            ("delete b", "del"),
            ("ms b 1 MA v", "append"),
            ("ms b 2 MA", ""),
            ("ma b MD", "decrby"),
            ("ma b MI", ""),
            ("flush_all", "flushdb"),
            ("stats", ""),
            ("stats reset", "config|resetstat"),
            ("stats detail dump", "*"),
            ("version", ""),
        ];
        check_with("+@string -append -decrby +info +hotkeys %R~r %W~w ~b", &table, |user, args| {
            user.check_memcache(Verb::of(protocol::Request::new(args)), args)
        });
    }

    #[test]
    fn a_request_needs_every_database_that_it_reaches() {
        check("+@all ~* db=1", &[("MOVE k 1", "move"), ("COPY a b DB 1", "copy"), ("COPY a b", "copy"), ("PING", "")]);
        check("+@all ~* db=0,1", &[("COPY db 2 DB 1", ""), ("COPY a b DB 1 DB 2", "2"), ("SWAPDB 0 2", "2")]);
        check("+@all ~* db=0", &[("HOTKEYS TOP", "hotkeys|top"), ("FLUSHALL", "flushall"), ("FLUSHDB", "")]);
        check("+@all ~* db=1 (+get ~* db=0)", &[("GET k", ""), ("SET k v", "set")]);
        let table = [("get k", "get"), ("flush_all", "flushdb"), ("stats", "")];
        check_with("+@all ~* db=1", &table, |user, args| {
            user.check_memcache(Verb::of(protocol::Request::new(args)), args)
        });
    }
}
