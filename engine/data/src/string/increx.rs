//! INCREX: an increment with bounds and a TTL, as rate limiters need it.

use interface::spec::Spec;
use interface::text::extended::{Extended, Parsed};
use interface::text::number;
use interface::{Call, CommandError, Dataset, Found};
use item::Fields;
use keyspace::Change;
use l1::{Put, Value};
use protocol::{Reply, Version};

use super::incr::INCR;
use super::set::ExpiryOption;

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
    /// Reads the options up to the first syntax error.
    fn read(&mut self, call: &Call<'a>) -> Option<()> {
        let mut rest = call.args_from(2).iter().map(|arg| arg.bytes());
        while let Some(word) = rest.next().map(<[u8]>::to_ascii_lowercase) {
            let is_invalid = match &word[..] {
                b"byint" | b"byfloat" if self.amount.is_none() => {
                    (self.amount, self.is_float) = (Some(rest.next()?), word == b"byfloat");
                    false
                }
                b"lbound" => self.lower.replace(rest.next()?).is_some(),
                b"ubound" => self.upper.replace(rest.next()?).is_some(),
                b"saturate" => std::mem::replace(&mut self.saturates, true),
                b"enx" => std::mem::replace(&mut self.keeps_ttl, true),
                _ => self.expiry.is_some() || !self.expiry.get_or_insert_default().take(&word, &mut rest, b"persist"),
            };
            if is_invalid || self.keeps_ttl && self.expiry.as_ref().is_some_and(|it| it.has_keyword) {
                return None;
            }
        }
        Some(())
    }

    fn add_to(&self, old: &[u8]) -> Sum {
        if self.is_float { self.add_floats(old) } else { self.add_integers(old) }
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
        let amount =
            read("Increment", self.amount)?.ok_or(CommandError::text("ERR BYFLOAT increment cannot be Infinity"))?;
        let (lower, upper) = (read("LBOUND", self.lower)?, read("UBOUND", self.upper)?);
        // For each infinite bound, whether it is negative.
        let infinities = [(lower, self.lower), (upper, self.upper)]
            .map(|(bound, text)| text.filter(|_| bound.is_none()).map(|text| text.starts_with(b"-")));
        let is_unreachable = infinities[0] == Some(false) || infinities[1] == Some(true);
        if lower.zip(upper).is_some_and(|(lower, upper)| upper.is_below(lower))
            || is_unreachable && infinities[0] != infinities[1]
        {
            return Err(CROSSED_BOUNDS);
        }
        let old = read("value", Some(old))?.ok_or(CommandError::text("ERR value cannot be Infinity"))?;
        if is_unreachable {
            let error = CommandError::text("ERR applied increment would be Infinity");
            return if self.saturates { Err(error) } else { Ok((old.text(), None)) };
        }
        let sum = old.sum(amount).ok_or(OVERFLOW)?;
        let new = match lower.filter(|lower| sum.is_below(*lower)).or(upper.filter(|upper| upper.is_below(sum))) {
            Some(_) if !self.saturates => return Ok((old.text(), None)),
            bound => bound.unwrap_or(sum),
        };
        Ok((new.text(), Some(new.minus(old).ok_or(OVERFLOW)?.text())))
    }
}

pub(crate) fn increx(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let mut options = Options::default();
    // As in Redis, an invalid increment is reported first, then a syntax error, and then an invalid bound.
    let result = match options.read(call) {
        Some(()) => apply(dataset, call, &mut options, reply),
        None => {
            (options.lower, options.upper) = (None, None);
            Err(CommandError::SYNTAX)
        }
    };
    result.map_err(|error| options.add_to(b"0").err().unwrap_or(error))
}

fn apply(
    dataset: &mut Dataset,
    call: &Call<'_>,
    options: &mut Options<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let (key, now_ms) = (call.key(), dataset.now.unix_ms);
    let expiry = options.expiry.take().map(|expiry| expiry.resolve(call, now_ms)).transpose()?;
    if options.keeps_ttl && expiry.is_none() {
        return Err(CommandError::text("ERR ENX flag requires an expiration"));
    }
    let found = dataset.shards.get(&key).string()?;
    let (old, old_ms, flags) =
        found.map_or((&b"0"[..], None, 0), |it| (it.bytes, it.record.expires_at_ms(), it.record.flags()));
    let (new, applied) = options.add_to(old)?;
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
