//! Hash field expiration: the HEXPIRE and HTTL families, HPERSIST, HGETEX, HSETEX and HGETDEL.
//!
//! Invariants
//! - An expired field behaves as missing, even before it is deleted.
//! - An expiry time that is not in the future deletes the field immediately.

use std::borrow::Cow;

use hashbrown::HashSet;
use interface::spec::{ACCESS_MODIFY, ACCESS_TAKE, Keys, Spec, flag};
use interface::text::number;
use interface::time::Unit;
use interface::{Call, CommandError, Dataset, with_names};
use keyspace::{EXPIRES_AT_MS_MAX, EditOp, EventNames, Lifetime, Type};
use protocol::{Arg, Reply};

use crate::hash::{self, READ, WRITE};
use crate::keys::expire::Conditions;

const NO_FIELDS: CommandError =
    CommandError::text("ERR Mandatory argument FIELDS is missing or not at the right position");
const WRONG_COUNT: CommandError =
    CommandError::text("ERR The `numfields` parameter must match the number of arguments");
const NOT_POSITIVE: CommandError = CommandError::text("ERR Number of fields must be a positive integer");
/// The latest expiry time that Redis accepts for a field.
const EXPIRY_MS_MAX: i64 = (EXPIRES_AT_MS_MAX >> 2) as i64;

/// The reply for a field that does not exist.
const NO_FIELD: i64 = -2;
/// The reply for a field without a TTL.
const NO_TTL: i64 = -1;

/// Parses `FIELDS numfields ...` at the start of `args`. Each field has `step` arguments.
fn fields<'a>(args: &'a [Arg<'a>], step: usize, not_positive: CommandError) -> Result<&'a [Arg<'a>], CommandError> {
    let [word, count, fields @ ..] = args else { return Err(NO_FIELDS) };
    if !word.bytes().eq_ignore_ascii_case(b"fields") {
        return Err(NO_FIELDS);
    }
    let count = number::parse(count.bytes()).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
    let count = count.ok_or(not_positive)?;
    if count.checked_mul(step) == Some(fields.len()) { Ok(fields) } else { Err(WRONG_COUNT) }
}

/// Moves options that follow the fields in front of `FIELDS`. Redis 8.4 and later accept them on either side, and
/// replicate them where the client put them.
fn options_first<'a>(args: &'a [Arg<'a>], step: usize) -> Cow<'a, [Arg<'a>]> {
    const WORDS: [&str; 8] = ["nx", "xx", "gt", "lt", "fnx", "fxx", "keepttl", "persist"];
    let reordered = || {
        let start = args.iter().position(|arg| arg.bytes().eq_ignore_ascii_case(b"fields"))?;
        let count = usize::try_from(number::parse(args.get(start + 1)?.bytes())?).ok()?;
        let end = count.checked_mul(step)?.checked_add(start + 2)?;
        let next = args.get(end)?.bytes();
        let is_word = WORDS.iter().any(|word| next.eq_ignore_ascii_case(word.as_bytes()));
        (is_word || Unit::of_option(next).is_some()).then(|| [&args[..start], &args[end..], &args[start..end]].concat())
    };
    reordered().map_or(Cow::Borrowed(args), Cow::Owned)
}

fn invalid_expire_time(call: &Call<'_>) -> CommandError {
    CommandError::new(format!("ERR invalid expire time in '{}' command", call.command.name()))
}

/// Parses an expiry time of at most `EXPIRY_MS_MAX`. Valkey accepts later times, so those from a primary are clamped.
fn expiry_ms(dataset: &Dataset, call: &Call<'_>, text: &[u8], unit: Unit) -> Result<u64, CommandError> {
    let number = number::parse(text).ok_or(CommandError::NOT_INTEGER)?;
    if number < 0 {
        return Err(CommandError::text("ERR invalid expire time, must be >= 0"));
    }
    let at_ms = unit.expiry_ms(number, dataset.now.unix_ms);
    let at_ms = if dataset.is_replaying() { at_ms.map(|at_ms| at_ms.min(EXPIRY_MS_MAX)) } else { at_ms };
    let at_ms = at_ms.filter(|at_ms| *at_ms <= EXPIRY_MS_MAX).ok_or_else(|| invalid_expire_time(call))?;
    u64::try_from(at_ms).map_err(|_| invalid_expire_time(call))
}

pub(crate) const HEXPIRE: Spec = Spec {
    name: "hexpire",
    arity: -6,
    syntax: "key seconds [condition: NX | XX | GT | LT] FIELDS numfields field [field ...]",
    events: EventNames::stored("hexpire"),
    since: "7.4.0",
    summary: "Sets the TTL of hash fields in seconds.",
    complexity: "O(N) where N is the number of fields",
    ..WRITE
};

pub(crate) fn hexpire(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    set_expiry(dataset, call, Unit::Seconds, reply)
}

pub(crate) const HPEXPIRE: Spec = Spec {
    name: "hpexpire",
    syntax: "key milliseconds [condition: NX | XX | GT | LT] FIELDS numfields field [field ...]",
    summary: "Sets the TTL of hash fields in milliseconds.",
    ..HEXPIRE
};

pub(crate) fn hpexpire(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    set_expiry(dataset, call, Unit::Milliseconds, reply)
}

pub(crate) const HEXPIREAT: Spec = Spec {
    name: "hexpireat",
    syntax: "key unix-time-seconds [condition: NX | XX | GT | LT] FIELDS numfields field [field ...]",
    summary: "Sets the expiry time of hash fields as a Unix timestamp in seconds.",
    ..HEXPIRE
};

pub(crate) fn hexpireat(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    set_expiry(dataset, call, Unit::UnixSeconds, reply)
}

pub(crate) const HPEXPIREAT: Spec = Spec {
    name: "hpexpireat",
    syntax: "key unix-time-milliseconds [condition: NX | XX | GT | LT] FIELDS numfields field [field ...]",
    summary: "Sets the expiry time of hash fields as a Unix timestamp in milliseconds.",
    ..HEXPIRE
};

pub(crate) fn hpexpireat(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    set_expiry(dataset, call, Unit::UnixMilliseconds, reply)
}

fn set_expiry(dataset: &mut Dataset, call: &Call<'_>, unit: Unit, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    const CHANGED: i64 = 1;
    const REMOVED: i64 = 2;
    let now_ms = dataset.now.unix_ms;
    dataset.elements_to_change(&call.key(), Type::Hash)?;
    let at_ms = expiry_ms(dataset, call, call.arg(2), unit)?;
    let args = options_first(call.args_from(3), 1);
    // Skip repetitions of the same condition, as in `NX NX`, which are allowed.
    let repeats = args.windows(2).take_while(|pair| pair[0].bytes().eq_ignore_ascii_case(pair[1].bytes())).count();
    let (conditions, rest) = Conditions::first_of(&args[repeats..]);
    let names = fields(rest, 1, CommandError::text("ERR Parameter `numFields` should be greater than 0"))?;
    let hash = dataset.peek_elements(&call.key(), Type::Hash);
    let (mut changed, mut results, mut seen) = (Vec::new(), Vec::with_capacity(names.len()), HashSet::new());
    let is_past = at_ms <= now_ms;
    for name in names {
        let field = hash.and_then(|hash| hash.get(name.bytes(), now_ms));
        // A repeated name finds the field as this command has left it.
        let old = if seen.contains(name.bytes()) {
            (!is_past).then_some(Some(at_ms))
        } else {
            field.map(|field| field.expires_at_ms)
        };
        results.push(match old {
            Some(old_ms) if conditions.allow(old_ms, at_ms as i64) => {
                changed.push(name.bytes());
                seen.extend((names.len() > 1).then_some(name.bytes()));
                if is_past { REMOVED } else { CHANGED }
            }
            Some(_) => 0,
            None => NO_FIELD,
        });
    }
    expire(dataset, call, &changed, Some(at_ms))?;
    reply.array(results.len());
    results.into_iter().for_each(|result| reply.integer(result));
    Ok(())
}

/// Sets or clears the expiry time of fields, which must all exist.
fn expire(dataset: &mut Dataset, call: &Call<'_>, names: &[&[u8]], at_ms: Option<u64>) -> Result<(), CommandError> {
    if names.is_empty() {
        dataset.touch(&call.key());
        return Ok(());
    }
    let is_past = at_ms.is_some_and(|at_ms| at_ms <= dataset.now.unix_ms);
    dataset.set_event_name(match at_ms {
        Some(_) if is_past => "hexpired",
        Some(_) => "hexpire",
        None => "hpersist",
    });
    let change = if is_past { EditOp::Remove(names) } else { EditOp::Expire { names, at_ms } };
    dataset.edit(&call.key(), Type::Hash, change)?;
    Ok(())
}

pub(crate) const HTTL: Spec = Spec {
    name: "httl",
    arity: -5,
    syntax: "key FIELDS numfields field [field ...]",
    tips: &["nondeterministic_output"],
    since: "7.4.0",
    summary: "Returns the remaining TTL of hash fields in seconds.",
    complexity: "O(N) where N is the number of fields",
    ..READ
};

pub(crate) fn httl(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_expiry_times(dataset, call, reply, |at_ms, now_ms| (at_ms - now_ms).div_ceil(1000))
}

pub(crate) const HPTTL: Spec =
    Spec { name: "hpttl", summary: "Returns the remaining TTL of hash fields in milliseconds.", ..HTTL };

pub(crate) fn hpttl(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_expiry_times(dataset, call, reply, |at_ms, now_ms| at_ms - now_ms)
}

pub(crate) const HEXPIRETIME: Spec = Spec {
    name: "hexpiretime",
    tips: &[],
    summary: "Returns the expiry time of hash fields as a Unix timestamp in seconds.",
    ..HTTL
};

pub(crate) fn hexpiretime(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_expiry_times(dataset, call, reply, |at_ms, _| at_ms.div_ceil(1000))
}

pub(crate) const HPEXPIRETIME: Spec = Spec {
    name: "hpexpiretime",
    summary: "Returns the expiry time of hash fields as a Unix timestamp in milliseconds.",
    ..HEXPIRETIME
};

pub(crate) fn hpexpiretime(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_expiry_times(dataset, call, reply, |at_ms, _| at_ms)
}

/// Replies with `in_unit(expiry, now)` for each field. Both arguments are in Unix milliseconds.
fn reply_expiry_times(
    dataset: &mut Dataset,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
    in_unit: impl Fn(u64, u64) -> u64,
) -> Result<(), CommandError> {
    let now_ms = dataset.now.unix_ms;
    let hash = dataset.elements(&call.key(), Type::Hash)?;
    let names = fields(call.args_from(2), 1, NOT_POSITIVE)?;
    reply.array(names.len());
    for name in names {
        reply.integer(match hash.and_then(|hash| hash.get(name.bytes(), now_ms)).map(|field| field.expires_at_ms) {
            None => NO_FIELD,
            Some(None) => NO_TTL,
            Some(Some(at_ms)) => in_unit(at_ms, now_ms) as i64,
        });
    }
    Ok(())
}

pub(crate) const HPERSIST: Spec = Spec {
    name: "hpersist",
    arity: -5,
    syntax: "key FIELDS numfields field [field ...]",
    flags: flag::WRITE | flag::FAST,
    events: EventNames::stored("hpersist"),
    summary: "Removes the TTL of hash fields.",
    ..HEXPIRE
};

pub(crate) fn hpersist(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let now_ms = dataset.now.unix_ms;
    let hash = dataset.elements_to_change(&call.key(), Type::Hash)?;
    let names = fields(call.args_from(2), 1, NOT_POSITIVE)?;
    let (mut persisted, mut seen) = (Vec::new(), HashSet::new());
    reply.array(names.len());
    for name in names {
        reply.integer(match hash.and_then(|hash| hash.get(name.bytes(), now_ms)).map(|field| field.expires_at_ms) {
            None => NO_FIELD,
            Some(Some(_)) if seen.insert(name.bytes()) => {
                persisted.push(name.bytes());
                1
            }
            Some(_) => NO_TTL,
        });
    }
    expire(dataset, call, &persisted, None)
}

/// A TTL option: EX, PX, EXAT or PXAT with its value, or a bare keyword (PERSIST or KEEPTTL).
#[derive(Clone, Copy, Default)]
struct TtlOption<'a> {
    given: Option<(Unit, &'a [u8])>,
    has_keyword: bool,
}

impl<'a> TtlOption<'a> {
    /// Parses leading options and returns the remaining arguments. `word` is the bare keyword. `other` receives any
    /// other argument and returns whether it consumed it.
    fn take(
        mut args: &'a [Arg<'a>],
        word: &str,
        mut other: impl FnMut(&[u8]) -> Result<bool, CommandError>,
    ) -> Result<(TtlOption<'a>, &'a [Arg<'a>]), CommandError> {
        let mut ttl = TtlOption::default();
        while let [option, rest @ ..] = args {
            let option = option.bytes();
            let (is_word, unit) = (option.eq_ignore_ascii_case(word.as_bytes()), Unit::of_option(option));
            if !is_word && unit.is_none() {
                if !other(option)? {
                    break;
                }
                args = rest;
                continue;
            }
            if ttl.has_keyword || ttl.given.is_some() {
                let text = format!("ERR Only one of EX, PX, EXAT, PXAT or {word} arguments can be specified");
                return Err(CommandError::new(text));
            }
            ttl.has_keyword = is_word;
            args = rest;
            if let Some(unit) = unit {
                let [number, rest @ ..] = rest else { return Err(CommandError::SYNTAX) };
                ttl.given = Some((unit, number.bytes()));
                args = rest;
            }
        }
        Ok((ttl, args))
    }

    fn resolve(self, dataset: &Dataset, call: &Call<'_>) -> Result<Option<u64>, CommandError> {
        self.given.map(|(unit, text)| expiry_ms(dataset, call, text, unit)).transpose()
    }
}

pub(crate) const HGETEX: Spec = Spec {
    name: "hgetex",
    arity: -5,
    syntax: "key [expiration: EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | \
             PERSIST] FIELDS numfields field [field ...]",
    flags: flag::WRITE | flag::FAST,
    keys: Keys::one(ACCESS_MODIFY),
    since: "8.0.0",
    summary: "Returns the values of hash fields and optionally sets or removes their TTL.",
    ..HEXPIRE
};

pub(crate) fn hgetex(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let now_ms = dataset.now.unix_ms;
    let args = options_first(call.args_from(2), 1);
    let (ttl, rest) = TtlOption::take(&args, "PERSIST", |_| Ok(false))?;
    let names = fields(rest, 1, NOT_POSITIVE)?;
    let at_ms = ttl.resolve(dataset, call)?;
    hash::reply_fields(dataset, call, names, at_ms.is_some_and(|at_ms| at_ms <= now_ms), reply)?;
    let Some(hash) = dataset.peek_elements(&call.key(), Type::Hash) else { return Ok(()) };
    let has_reason = |expires_at_ms: Option<u64>| at_ms.is_some() || ttl.has_keyword && expires_at_ms.is_some();
    let is_due = |name: &&[u8]| hash.get(name, now_ms).is_some_and(|field| has_reason(field.expires_at_ms));
    let due: Vec<&[u8]> = names.iter().map(|name| name.bytes()).filter(is_due).collect();
    expire(dataset, call, &due, at_ms)
}

pub(crate) const HSETEX: Spec = Spec {
    name: "hsetex",
    arity: -6,
    syntax: "key [key-condition: NX | XX] [condition: FNX | FXX] [expiration: EX seconds | PX milliseconds | \
             EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields field value \
             [field value ...]",
    events: EventNames::stored("hset"),
    since: "8.0.0",
    summary: "Sets hash fields and their TTL, optionally only if all or none of them exist.",
    ..HEXPIRE
};

pub(crate) fn hsetex(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let now_ms = dataset.now.unix_ms;
    // Whether all fields must exist (FXX) or none may (FNX).
    let mut condition = None;
    // Whether the key must exist (XX) or must not (NX).
    let mut key_condition = None;
    let args = options_first(call.args_from(2), 2);
    let (ttl, rest) = TtlOption::take(&args, "KEEPTTL", |option| {
        let is_xx = option.eq_ignore_ascii_case(b"xx");
        if is_xx || option.eq_ignore_ascii_case(b"nx") {
            return if key_condition.replace(is_xx) == Some(!is_xx) { Err(CommandError::SYNTAX) } else { Ok(true) };
        }
        let wanted =
            [(&b"fxx"[..], true), (b"fnx", false)].into_iter().find(|(name, _)| option.eq_ignore_ascii_case(name));
        let Some((_, wanted)) = wanted else { return Ok(false) };
        if condition.replace(wanted).is_some() {
            return Err(CommandError::text("ERR Only one of FXX or FNX arguments can be specified"));
        }
        Ok(true)
    })?;
    let pairs = fields(rest, 2, NOT_POSITIVE)?;
    let at_ms = ttl.resolve(dataset, call)?;
    let hash = dataset.elements_to_change(&call.key(), Type::Hash)?;
    let exists = |pair: &[Arg<'_>]| hash.is_some_and(|hash| hash.get(pair[0].bytes(), now_ms).is_some());
    let key_fails = key_condition.is_some_and(|wanted| hash.is_some_and(|hash| hash.len(now_ms) > 0) != wanted);
    if key_fails || condition.is_some_and(|wanted| pairs.chunks(2).any(|pair| exists(pair) != wanted)) {
        dataset.touch(&call.key());
        reply.integer(0);
        return Ok(());
    }
    if at_ms.is_some_and(|at_ms| at_ms <= now_ms) {
        // The fields would expire immediately, so delete them instead of setting them.
        let names: Vec<&[u8]> = pairs.chunks(2).filter(|pair| exists(pair)).map(|pair| pair[0].bytes()).collect();
        expire(dataset, call, &names, at_ms)?;
    } else {
        let kept = if ttl.has_keyword { Lifetime::Kept } else { Lifetime::Forever };
        let lifetime = at_ms.map_or(kept, Lifetime::Until);
        hash::with_pairs(pairs, |elements| dataset.edit(&call.key(), Type::Hash, EditOp::Put { elements, lifetime }))?;
        if at_ms.is_some() {
            dataset.notify(&call.key(), "hexpire");
        }
    }
    reply.integer(1);
    Ok(())
}

pub(crate) const HGETDEL: Spec = Spec {
    name: "hgetdel",
    arity: -5,
    syntax: "key FIELDS numfields field [field ...]",
    flags: flag::WRITE | flag::FAST,
    keys: Keys::one(ACCESS_TAKE),
    events: EventNames::stored("hdel"),
    since: "8.0.0",
    summary: "Returns the values of hash fields and deletes them.",
    ..HEXPIRE
};

pub(crate) fn hgetdel(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let names = fields(call.args_from(2), 1, NOT_POSITIVE)?;
    hash::reply_fields(dataset, call, names, true, reply)?;
    with_names(names, |names| dataset.edit(&call.key(), Type::Hash, EditOp::Remove(names)))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn a_repeated_field_is_found_as_its_first_occurrence_left_it() {
        check(&[
            ("HSET h a 1 b 2 c 3", ":3"),
            ("HEXPIRE h 1000 NX FIELDS 2 a a", "[:1 :0]"),
            ("HEXPIRE h 2000 GT FIELDS 2 a a", "[:1 :0]"),
            ("HEXPIRE h 0 GT FIELDS 2 a a", "[:0 :0]"),
            ("HGETEX h EX 0 FIELDS 2 b b", "['2' nil]"),
            ("HGETEX h EX 9 FIELDS 2 c c", "['3' '3']"),
            ("HGETDEL h FIELDS 3 c a c", "['3' '1' nil]"),
        ]);
    }

    #[test]
    fn fields_have_their_own_ttls() {
        let mut rig = Rig::new();
        rig.check(&[
            ("HSET h a 1 b 2 c 3", ":3"),
            ("HEXPIRE h 10 FIELDS 3 a x b", "[:1 :-2 :1]"),
            ("HTTL h FIELDS 4 a b c x", "[:10 :10 :-1 :-2]"),
            ("HPTTL h FIELDS 1 a", "[:10000]"),
            ("HEXPIRETIME h FIELDS 1 a", "[:1700000010]"),
            ("HPEXPIRETIME h FIELDS 1 a", "[:1700000010000]"),
            ("HPEXPIRE h 5 NX FIELDS 2 a c", "[:0 :1]"),
            ("HEXPIRE h 20 GT FIELDS 1 a", "[:1]"),
            ("HEXPIRE h 20 LT FIELDS 1 a", "[:0]"),
            ("HPERSIST h FIELDS 3 b b x", "[:1 :-1 :-2]"),
            ("HSET h a 1", ":0"),
            ("HTTL h FIELDS 2 a b", "[:-1 :-1]"),
            ("HINCRBY h c 1", ":4"),
            ("HPTTL h FIELDS 1 c", "[:5]"),
        ]);
        rig.advance_ms(5);
        rig.check(&[("HGET h c", "nil"), ("HLEN h", ":2"), ("HGETALL h", "['a' '1' 'b' '2']"), ("HSET h c 1", ":1")]);
        rig.check(&[("HEXPIRE h 0 FIELDS 2 c c", "[:2 :-2]"), ("HEXPIREAT h 1 FIELDS 2 a b", "[:2 :2]")]);
        rig.check(&[("EXISTS h", ":0"), ("HEXPIRE h 1 FIELDS 1 a", "[:-2]"), ("HTTL h FIELDS 1 a", "[:-2]")]);
    }

    /// Expired fields that are never accessed again must still be freed.
    #[test]
    fn active_expiry_deletes_expired_fields() {
        for count in [3, 1000] {
            let mut rig = Rig::new();
            for i in 0..count {
                rig.check(&[
                    (&format!("HSET h f{i} v"), ":1"),
                    (&format!("HPEXPIRE h {} FIELDS 1 f{i}", 10 + i % 7), "[:1]"),
                ]);
            }
            rig.check(&[("HLEN h", &format!(":{count}")), ("HSET other stays v goes v", ":2")]);
            rig.check(&[("HPEXPIRE other 12 FIELDS 1 goes", "[:1]")]);
            for _ in 0..20 {
                rig.advance_ms(10);
                rig.maintain();
            }
            rig.check(&[("DBSIZE", ":1"), ("HGETALL other", "['stays' 'v']"), ("HLEN h", ":0"), ("DEL other", ":1")]);
            rig.maintain();
            assert_eq!(rig.cache().usage().heap_bytes, 0);
        }
    }

    #[test]
    fn hgetex_and_hsetex_set_field_ttls() {
        check(&[
            ("HSETEX h EX 10 FIELDS 2 a 1 b 2", ":1"),
            ("HTTL h FIELDS 2 a b", "[:10 :10]"),
            ("HSETEX h FNX FIELDS 2 a 3 c 3", ":0"),
            ("HSETEX h FXX FIELDS 2 a 3 c 3", ":0"),
            ("HSETEX h FXX KEEPTTL FIELDS 1 a 3", ":1"),
            ("HTTL h FIELDS 1 a", "[:10]"),
            ("HSETEX h FIELDS 1 a 4", ":1"),
            ("HTTL h FIELDS 1 a", "[:-1]"),
            ("HGETEX h PX 500 FIELDS 2 a x", "['4' nil]"),
            ("HPTTL h FIELDS 1 a", "[:500]"),
            ("HGETEX h PERSIST FIELDS 1 a", "['4']"),
            ("HGETEX h FIELDS 1 b", "['2']"),
            ("HTTL h FIELDS 2 a b", "[:-1 :10]"),
            ("HGETEX h EX 0 FIELDS 1 b", "['2']"),
            ("HGETDEL h FIELDS 3 a a x", "['4' nil nil]"),
            ("EXISTS h", ":0"),
            ("HSETEX h EXAT 1 FIELDS 1 a 1", ":1"),
            ("EXISTS h", ":0"),
        ]);
    }

    #[test]
    fn hsetex_nx_and_xx_test_the_key() {
        let mut rig = Rig::new();
        rig.check(&[
            ("HSETEX h XX FIELDS 1 a 1", ":0"),
            ("HSETEX h NX FXX FIELDS 1 a 1", ":0"),
            ("HSETEX h NX PX 10 FIELDS 1 a 1", ":1"),
            ("HSETEX h NX NX FIELDS 1 b 1", ":0"),
            ("HSETEX h XX FNX PX 10 FIELDS 1 b 1", ":1"),
            ("HSETEX h NX XX FIELDS 1 a 1", "-ERR syntax error"),
        ]);
        rig.advance_ms(10);
        rig.check(&[("HSETEX h XX FIELDS 1 c 1", ":0"), ("HSETEX h NX FIELDS 1 c 1", ":1"), ("HKEYS h", "['c']")]);
    }

    #[test]
    fn options_may_follow_the_fields() {
        check(&[
            ("HSETEX h FNX FIELDS 2 fields 1 ex 2 EX 10", ":1"),
            ("HSETEX h FIELDS 1 ex 3 KEEPTTL FXX", ":1"),
            ("HEXPIRE h 5 FIELDS 1 ex GT", "[:0]"),
            ("HEXPIRE h 5 LT FIELDS 1 ex lt", "[:1]"),
            ("HGETEX h FIELDS 1 fields PERSIST", "['1']"),
            ("HTTL h FIELDS 2 fields ex", "[:-1 :5]"),
            ("HEXPIRE h 5 FIELDS 1 ex other", "-ERR The `numfields` parameter must match the number of arguments"),
            ("HSETEX h FNX FIELDS 1 a 1 FXX", "-ERR Only one of FXX or FNX arguments can be specified"),
        ]);
    }

    #[test]
    fn invalid_arguments_are_rejected_as_in_redis() {
        let no_fields = "-ERR Mandatory argument FIELDS is missing or not at the right position";
        let wrong_count = "-ERR The `numfields` parameter must match the number of arguments";
        check(&[
            ("HSET h a 1", ":1"),
            ("HEXPIRE h 10 FOO 1 a", no_fields),
            ("HEXPIRE h 10 FIELDS 2 a", wrong_count),
            ("HEXPIRE h 10 FIELDS 0 a", "-ERR Parameter `numFields` should be greater than 0"),
            ("HEXPIRE h -1 FIELDS 1 a", "-ERR invalid expire time, must be >= 0"),
            ("HEXPIRE h x FIELDS 1 a", "-ERR value is not an integer or out of range"),
            ("HEXPIRE h 9223372036854775807 FIELDS 1 a", "-ERR invalid expire time in 'hexpire' command"),
            ("HPEXPIREAT h 70368744177664 FIELDS 1 a", "-ERR invalid expire time in 'hpexpireat' command"),
            ("HTTL h FIELDS 0 a", "-ERR Number of fields must be a positive integer"),
            ("HTTL h 1 a b", no_fields),
            ("HPERSIST h FIELDS 2 a", wrong_count),
            (
                "HSETEX h EX 1 PX 1 FIELDS 1 a 1",
                "-ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
            ),
            ("HSETEX h FNX FXX FIELDS 1 a 1", "-ERR Only one of FXX or FNX arguments can be specified"),
            ("HSETEX h FIELDS 1 a 1 b", wrong_count),
            ("HGETEX h FOO FIELDS 1 a", no_fields),
            ("HTTL h FIELDS 1 a", "[:-1]"),
        ]);
    }
}
