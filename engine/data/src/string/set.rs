//! SET and its options, and the older SETNX, SETEX and PSETEX.

use interface::spec::{ACCESS_INSERT, ACCESS_OVERWRITE, ACCESS_VARIABLE, Keys, Spec, category, flag};
use interface::steps::Steps;
use interface::text::number;
use interface::time::{Unit, positive_expiry_ms};
use interface::{Call, CommandError, Dataset, Found, Text, value_of};
use item::{Block, Fields, Marks, Tag};
use keyspace::{Change, Source};
use l1::Put;
use protocol::{Arg, Reply};

use crate::keys::tag::add_tag;
use crate::string::conditional::Condition;
use crate::string::reply_text;

/// The options of SET.
struct Options<'a> {
    condition: Condition<'a>,
    expiry: Expiry,
    /// GET: reply with the old value.
    returns_old: bool,
    tags: Vec<Tag>,
}

/// When the new value expires.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expiry {
    Never,
    /// KEEPTTL: at the same time as the old value.
    Keep,
    AtMs(u64),
}

pub(crate) const SET: Spec = Spec {
    name: "set",
    arity: -3,
    syntax: "key value \
             [condition: NX | XX | IFEQ comparison-value | IFNE comparison-value | IFDEQ digest | IFDNE digest] \
             [GET] \
             [expiration: EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds \
             | KEEPTTL] \
             [TAG tag [TAG tag ...]]",
    flags: flag::WRITE | flag::DENYOOM,
    categories: category::STRING,
    keys: Keys::one(ACCESS_VARIABLE),
    overwrites: is_plain,
    group: "string",
    summary: "Sets the string value of a key, optionally with a condition, a TTL and tags.",
    ..Spec::PLAIN
};

#[inline]
pub(crate) fn set(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    if call.len() > 3 {
        return set_with_options(dataset, call, reply);
    }
    let put = Put { value: value_of(call.request.args()[2]), fields: Fields::STRING };
    dataset.commit(Change::Put { key: call.key(), put })?;
    reply.ok();
    Ok(())
}

pub(crate) const SETNX: Spec = Spec {
    name: "setnx",
    arity: 3,
    syntax: "key value",
    flags: flag::WRITE | flag::DENYOOM | flag::FAST,
    keys: Keys::one(ACCESS_INSERT),
    summary: "Sets a key only if it does not exist.",
    overwrites: |_| false,
    ..SET
};

pub(crate) fn setnx(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let key = call.key();
    let is_missing = dataset.shards.get(&key).is_none();
    if is_missing {
        let put = Put { value: value_of(call.request.args()[2]), fields: Fields::STRING };
        dataset.commit(Change::Put { key, put })?;
    }
    reply.integer(i64::from(is_missing));
    Ok(())
}

pub(crate) const SETEX: Spec = Spec {
    name: "setex",
    arity: 4,
    syntax: "key seconds value",
    keys: Keys::one(ACCESS_OVERWRITE),
    since: "2.0.0",
    summary: "Sets a key with a TTL in seconds.",
    overwrites: |_| true,
    ..SET
};

pub(crate) fn setex(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    set_with_ttl(dataset, call, Unit::Seconds, reply)
}

pub(crate) const PSETEX: Spec = Spec {
    name: "psetex",
    syntax: "key milliseconds value",
    since: "2.6.0",
    summary: "Sets a key with a TTL in milliseconds.",
    ..SETEX
};

pub(crate) fn psetex(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    set_with_ttl(dataset, call, Unit::Milliseconds, reply)
}

fn set_with_ttl(dataset: &mut Dataset, call: &Call<'_>, unit: Unit, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let number = number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)?;
    let at_ms = positive_expiry_ms(number, unit, dataset.now.unix_ms).ok_or_else(|| invalid_expire_time(call))?;
    let put = Put { value: value_of(call.request.args()[3]), fields: Fields::until(Some(at_ms)) };
    dataset.commit(Change::Put { key: call.key(), put })?;
    dataset.notify(&call.key(), "expire");
    reply.ok();
    Ok(())
}

fn set_with_options(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let now_ms = dataset.now.unix_ms;
    let options = Options::parse(call, now_ms)?;
    let (key, steps) = (call.key(), if options.condition.compares() { dataset.steps(call) } else { Steps::NONE });
    let old = if options.returns_old {
        dataset.read(&key)
    } else if options.condition.compares() {
        dataset.shards.peek(&key)
    } else {
        dataset.shards.peek_stored(&key)
    };
    let needs_string = options.returns_old || options.condition.compares();
    let old_expiry = old.as_ref().and_then(|item| item.record.expires_at_ms());
    let exists = old.is_some();
    let old = if needs_string { old.string()? } else { None };
    let wanted = options.condition.holds(old.map(Text::source).or(exists.then_some(Source::Bytes(&[]))), &steps)?;
    if options.returns_old {
        match old {
            Some(text) => reply_text(reply, &text),
            None => reply.null(),
        }
    }
    if !wanted && !options.returns_old {
        dataset.touch(&key);
    }
    if wanted {
        let expires_at_ms = match options.expiry {
            Expiry::Never => None,
            Expiry::Keep => old_expiry,
            Expiry::AtMs(at_ms) => Some(at_ms),
        };
        let block = match &options.tags[..] {
            [] => Block::EMPTY,
            tags => Marks { tags, ..Marks::default() }.write(&mut dataset.scratch),
        };
        let change = match expires_at_ms {
            Some(at_ms) if at_ms <= now_ms => Change::Remove { key },
            _ => Change::Put {
                key,
                put: Put {
                    value: value_of(call.request.args()[2]),
                    fields: Fields { block, ..Fields::until(expires_at_ms) },
                },
            },
        };
        dataset.shards.commit(change)?;
        if matches!(options.expiry, Expiry::AtMs(at_ms) if at_ms > now_ms) {
            dataset.notify(&key, "expire");
        }
    }
    match (options.returns_old, wanted) {
        (true, _) => {}
        (false, true) => reply.ok(),
        (false, false) => reply.null(),
    }
    Ok(())
}

impl<'a> Options<'a> {
    fn parse(call: &Call<'a>, now_ms: u64) -> Result<Options<'a>, CommandError> {
        let (mut condition, mut returns_old, mut tags) = (Condition::Always, false, Vec::new());
        let mut expiry = ExpiryOption::default();
        let mut rest = call.args_from(3).iter().map(|arg| arg.bytes());
        while let Some(option) = rest.next() {
            if option.eq_ignore_ascii_case(b"get") {
                returns_old = true;
            } else if expiry.take(option, &mut rest, b"keepttl") {
            } else if option.eq_ignore_ascii_case(b"tag") {
                add_tag(&mut tags, rest.next().ok_or(CommandError::SYNTAX)?)?;
            } else if let Some(given) =
                existence(option).filter(|given| [Condition::Always, *given].contains(&condition))
            {
                condition = given;
            } else if condition == Condition::Always
                && let Some(given) = Condition::of_option(option, &mut rest)?
            {
                condition = given;
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        let has_keyword = expiry.has_keyword;
        let expiry = match expiry.resolve(call, now_ms)? {
            Some(at_ms) => Expiry::AtMs(at_ms),
            None if has_keyword => Expiry::Keep,
            None => Expiry::Never,
        };
        Ok(Options { condition, expiry, returns_old, tags })
    }
}

/// Parses NX or XX.
pub(crate) fn existence(option: &[u8]) -> Option<Condition<'static>> {
    if option.eq_ignore_ascii_case(b"nx") {
        Some(Condition::IfMissing)
    } else if option.eq_ignore_ascii_case(b"xx") {
        Some(Condition::IfExists)
    } else {
        None
    }
}

/// The expiry option: EX, PX, EXAT or PXAT with its value, or a bare keyword (KEEPTTL or PERSIST). An option may be
/// repeated, but not combined with another.
#[derive(Clone, Copy, Default)]
pub struct ExpiryOption<'a> {
    given: Option<(Unit, &'a [u8])>,
    /// Whether the bare keyword was given.
    pub has_keyword: bool,
}

impl<'a> ExpiryOption<'a> {
    /// Consumes `option` if it is `word`, or a unit whose value is next in `rest`. Returns false if it is neither or
    /// conflicts with an earlier option.
    pub fn take(&mut self, option: &[u8], rest: &mut impl Iterator<Item = &'a [u8]>, word: &[u8]) -> bool {
        if option.eq_ignore_ascii_case(word) && self.given.is_none() {
            self.has_keyword = true;
            return true;
        }
        let Some(unit) = Unit::of_option(option) else { return false };
        if self.has_keyword || self.given.is_some_and(|(other, _)| other != unit) {
            return false;
        }
        self.given = rest.next().map(|number| (unit, number));
        self.given.is_some()
    }

    /// Returns the expiry time in Unix milliseconds. Call this last: a later syntax error takes precedence over an
    /// invalid number.
    pub fn resolve(self, call: &Call<'_>, now_ms: u64) -> Result<Option<u64>, CommandError> {
        let Some((unit, text)) = self.given else { return Ok(None) };
        let number = number::parse(text).ok_or(CommandError::NOT_INTEGER)?;
        positive_expiry_ms(number, unit, now_ms).map(Some).ok_or_else(|| invalid_expire_time(call))
    }
}

fn invalid_expire_time(call: &Call<'_>) -> CommandError {
    CommandError::new(format!("ERR invalid expire time in '{}' command", call.command.name()))
}

/// Whether this SET is unconditional and does not need the old value.
fn is_plain(args: &[Arg<'_>]) -> bool {
    args[3..].iter().all(|arg| {
        // Accept only expiry options and their values. Any other option may need the old value.
        let is_option = |name: &str| arg.bytes().eq_ignore_ascii_case(name.as_bytes());
        ["ex", "px", "exat", "pxat"].into_iter().any(is_option) || number::parse(arg.bytes()).is_some()
    })
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn conditions_control_whether_the_key_is_set() {
        check(&[
            ("SET k v XX", "nil"),
            ("SET k v NX", "+OK"),
            ("SET k w NX", "nil"),
            ("SET k w XX", "+OK"),
            ("GET k", "'w'"),
            ("SET k v NX XX", "-ERR syntax error"),
            ("SET k v NX NX", "nil"),
        ]);
    }

    #[test]
    fn the_get_option_returns_the_old_value() {
        check(&[
            ("SET k v GET", "nil"),
            ("SET k w GET", "'v'"),
            ("SET k x NX GET", "'w'"),
            ("GET k", "'w'"),
            ("SET k x XX GET", "'w'"),
            ("GET k", "'x'"),
            ("SET none x XX GET", "nil"),
            ("EXISTS none", ":0"),
            ("SET none x NX GET", "nil"),
            ("EXISTS none", ":1"),
        ]);
    }

    #[test]
    fn expiry_is_accepted_in_every_unit() {
        check(&[
            ("SET k v EX 10", "+OK"),
            ("PTTL k", ":10000"),
            ("SET k v PX 1500", "+OK"),
            ("PTTL k", ":1500"),
            ("SET k v", "+OK"),
            ("PTTL k", ":-1"),
            ("SET k v EXAT 1700000010", "+OK"),
            ("PTTL k", ":10000"),
            ("SET k v PXAT 1700000001234", "+OK"),
            ("PTTL k", ":1234"),
            ("SET k w KEEPTTL", "+OK"),
            ("PTTL k", ":1234"),
            ("GET k", "'w'"),
            ("SET new w KEEPTTL", "+OK"),
            ("PTTL new", ":-1"),
        ]);
    }

    #[test]
    fn a_value_expires_exactly_at_its_expiry_time() {
        let mut rig = Rig::new();
        rig.check(&[("SET k v PX 100", "+OK")]);
        rig.advance_ms(99);
        rig.check(&[("GET k", "'v'")]);
        rig.advance_ms(1);
        rig.check(&[
            ("GET k", "nil"),
            ("EXISTS k", ":0"),
            ("SET k w XX", "nil"),
            ("SET k w NX", "+OK"),
            ("TTL k", ":-1"),
        ]);
    }

    #[test]
    fn keepttl_of_an_expired_value_keeps_nothing() {
        let mut rig = Rig::new();
        rig.check(&[("SET k v PX 100", "+OK")]);
        rig.advance_ms(101);
        rig.check(&[("SET k w KEEPTTL GET", "nil"), ("GET k", "'w'"), ("TTL k", ":-1")]);
    }

    #[test]
    fn an_expiry_time_in_the_past_deletes_the_key() {
        check(&[
            ("SET k v", "+OK"),
            ("SET k w EXAT 1", "+OK"),
            ("EXISTS k", ":0"),
            ("SET k v", "+OK"),
            ("SET k w PXAT 1699999999999 GET", "'v'"),
            ("EXISTS k", ":0"),
        ]);
    }

    #[test]
    fn setnx_setex_and_psetex_work() {
        check(&[
            ("SETNX k v", ":1"),
            ("SETNX k w", ":0"),
            ("GET k", "'v'"),
            ("SETEX k 10 w", "+OK"),
            ("PTTL k", ":10000"),
            ("SETNX k x", ":0"),
            ("PSETEX k 1500 x", "+OK"),
            ("PTTL k", ":1500"),
            ("GET k", "'x'"),
            ("SETEX k 0 y", "-ERR invalid expire time in 'setex' command"),
            ("SETEX k -10 y", "-ERR invalid expire time in 'setex' command"),
            ("SETEX k 9223372036854775807 y", "-ERR invalid expire time in 'setex' command"),
            ("SETEX k x y", "-ERR value is not an integer or out of range"),
            ("PSETEX k 0 y", "-ERR invalid expire time in 'psetex' command"),
            ("SETEX k 10", "-ERR wrong number of arguments for 'setex' command"),
            ("GET k", "'x'"),
        ]);
    }

    #[test]
    fn setnx_overwrites_an_expired_key() {
        let mut rig = Rig::new();
        rig.check(&[("SETEX k 1 v", "+OK")]);
        rig.advance_ms(1000);
        rig.check(&[("SETNX k w", ":1"), ("GET k", "'w'"), ("TTL k", ":-1")]);
    }

    #[test]
    fn invalid_options_are_rejected_as_in_redis() {
        check(&[
            ("SET k", "-ERR wrong number of arguments for 'set' command"),
            ("SET k v FOO", "-ERR syntax error"),
            ("SET k v EX", "-ERR syntax error"),
            ("SET k v EX 10 PX 10", "-ERR syntax error"),
            ("SET k v EX 10 KEEPTTL", "-ERR syntax error"),
            ("SET k v KEEPTTL EX 10", "-ERR syntax error"),
            ("SET k v EX x FOO", "-ERR syntax error"),
            ("SET k v EX x", "-ERR value is not an integer or out of range"),
            ("SET k v EX 1.5", "-ERR value is not an integer or out of range"),
            ("SET k v EX 0", "-ERR invalid expire time in 'set' command"),
            ("SET k v EX -1", "-ERR invalid expire time in 'set' command"),
            ("SET k v PX 0", "-ERR invalid expire time in 'set' command"),
            ("SET k v EXAT 0", "-ERR invalid expire time in 'set' command"),
            ("SET k v EX 9223372036854775807", "-ERR invalid expire time in 'set' command"),
            ("SET k v PX 9223372036854775807", "-ERR invalid expire time in 'set' command"),
            ("SET k v EX 9223372036854775808", "-ERR value is not an integer or out of range"),
            ("SET k v PXAT 9223372036854775807", "+OK"),
            ("SET k v EX 10 EX 20", "+OK"),
            ("TTL k", ":20"),
        ]);
    }
}
