//! INCREX: an increment with bounds and a TTL, as rate limiters need it.

use item::Fields;
use keyspace::Change;
use l1::{Put, Value};
use protocol::{Reply, Version};

use super::incr::INCR;
use super::set::ExpiryOption;
use crate::dispatch::{Call, CommandError, Dataset, Found};
use crate::spec::Spec;
use crate::text::extended::{Extended, Parsed};
use crate::text::number;

const CROSSED_BOUNDS: CommandError = CommandError::text("ERR LBOUND can't be greater than UBOUND");
const OVERFLOW: CommandError = CommandError::text("ERR applied increment would overflow");

pub(crate) const INCREX: Spec = Spec {
    name: "increx",
    arity: -2,
    syntax: "key [increment: BYFLOAT float/double | BYINT integer/integer] [SATURATE] [LBOUND lowerbound] \
             [UBOUND upperbound] [expiration: EX seconds | PX milliseconds | EXAT unix-time-seconds \
             | PXAT unix-time-milliseconds | PERSIST] [ENX]",
    
    since: "8.8.0",
    summary: "Increments a number within bounds and sets its TTL. Returns the value and the applied increment.",
    ..INCR
};

#[derive(Default)]
struct Options<'a> {
    amount: Option<&'a [u8]>,
    is_float: bool,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturates: bool,
    expiry: Option<ExpiryOption<'a>>,
    /// ENX.
    keeps_ttl: bool,
}

/// The value afterwards, and the increment unless a bound has prevented it.
type Sum = Result<(String, Option<String>), CommandError>;

impl<'a> Options<'a> {
    fn parse(call: &Call<'a>) -> Option<Options<'a>> {
        let (mut options, mut rest) = (Options::default(), call.args_from(2).iter().map(|arg| arg.bytes()));
        while let Some(word) = rest.next().map(<[u8]>::to_ascii_lowercase) {
            options.is_float |= word == b"byfloat";
            let is_invalid = match &word[..] {
                b"byint" | b"byfloat" => options.amount.replace(rest.next()?).is_some(),
                b"lbound" => options.lower.replace(rest.next()?).is_some(),
                b"ubound" => options.upper.replace(rest.next()?).is_some(),
                b"saturate" => std::mem::replace(&mut options.saturates, true),
                b"enx" => std::mem::replace(&mut options.keeps_ttl, true),
                _ => options.expiry.is_some() || !options.expiry.get_or_insert_default().take(&word, &mut rest, b"persist"),
            };
            if is_invalid || options.keeps_ttl && options.expiry.as_ref().is_some_and(|it| it.has_keyword) {
                return None;
            }
        }
        Some(options)
    }

    fn add_integers(&self, old: &[u8]) -> Sum {
        let read = |name: &str, text: Option<&[u8]>, default| {
            let number = text.map_or(Some(default), number::parse).map(i128::from);
            number.ok_or_else(|| CommandError::new(format!("ERR {name} is not an integer or out of range")))
        };
        let amount = read("Increment", self.amount, 1)?;
        let (lower, upper) = (read("LBOUND", self.lower, i64::MIN)?, read("UBOUND", self.upper, i64::MAX)?);
        let old = if lower <= upper { read("value", Some(old), 0)? } else { return Err(CROSSED_BOUNDS) };
        match (old + amount).clamp(lower, upper) {
            new if new != old + amount && !self.saturates => Ok((old.to_string(), None)),
            new => Ok((new.to_string(), Some(i64::try_from(new - old).map_err(|_| OVERFLOW)?.to_string()))),
        }
    }

    fn add_floats(&self, old: &[u8]) -> Sum {
        let read = |name: &str, text: Option<&[u8]>| match text.map(Extended::parse) {
            Some(Some(Parsed::Finite(number))) => Ok(Some(number)),
            Some(None) => Err(CommandError::new(format!("ERR {name} is not a valid float"))),
            Some(Some(Parsed::Infinite)) | None => Ok(None),
        };
        let amount = read("Increment", self.amount)?.ok_or(CommandError::text("ERR BYFLOAT increment cannot be Infinity"))?;
        let (lower, upper) = (read("LBOUND", self.lower)?, read("UBOUND", self.upper)?);
        if lower.zip(upper).is_some_and(|(lower, upper)| upper.is_below(lower))
            || lower.is_none() && self.lower.is_some_and(|infinity| !infinity.starts_with(b"-"))
            || upper.is_none() && self.upper.is_some_and(|infinity| infinity.starts_with(b"-"))
        {
            return Err(CROSSED_BOUNDS);
        }
        let old = read("value", Some(old))?.ok_or(CommandError::text("ERR value cannot be Infinity"))?;
        let sum = old.sum(amount).ok_or(OVERFLOW)?;
        let new = match lower.filter(|lower| sum.is_below(*lower)).or(upper.filter(|upper| upper.is_below(sum))) {
            Some(_) if !self.saturates => return Ok((old.text(), None)),
            bound => bound.unwrap_or(sum),
        };
        Ok((new.text(), Some(new.minus(old).ok_or(OVERFLOW)?.text())))
    }
}

pub(crate) fn increx(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, now_ms, mut options) = (call.key(), dataset.now.unix_ms, Options::parse(call).ok_or(CommandError::SYNTAX)?);
    let expiry = options.expiry.take().map(|expiry| expiry.resolve(call, now_ms)).transpose()?;
    if options.keeps_ttl && expiry.is_none() {
        return Err(CommandError::text("ERR ENX flag requires an expiration"));
    }
    let found = dataset.shards.get(&key).string()?;
    let (old, old_ms, flags) = found.map_or((&b"0"[..], None, 0), |it| (it.bytes, it.record.expires_at_ms(), it.record.flags()));
    let (new, applied) = if options.is_float { options.add_floats(old)? } else { options.add_integers(old)? };
    let expiry = expiry.filter(|_| !options.keeps_ttl || old_ms.is_none());
    if applied.is_some() && expiry.flatten().is_some_and(|at_ms| at_ms <= now_ms) {
        dataset.commit(Change::Remove { key })?;
    } else if applied.is_some() {
        let fields = Fields { flags, ..Fields::until(expiry.unwrap_or(old_ms)) };
        dataset.shards.rewrite(&key, Put { value: Value::Inline(new.as_bytes()), fields })?;
    }
    reply.array(2);
    for number in [&new, applied.as_deref().unwrap_or("0")] {
        match (options.is_float, reply.version()) {
            (true, Version::Resp2) => reply.bulk(number.as_bytes()),
            (is_float, _) => reply.raw(format!("{}{number}\r\n", if is_float { ',' } else { ':' }).as_bytes()),
        }
    }
    Ok(())
}
