//! Conditional writes: the conditions of SET, and DELEX, DELIFEQ and DIGEST.
//!
//! The digest of a value is its xxh3 hash (64 bits, seed 0) as 16 hexadecimal digits.

use interface::spec::{ACCESS_DELETE, ACCESS_READ, Keys, Spec, category, flag};
use interface::steps::Steps;
use interface::{Call, CommandError, Dataset, Found, Text};
use keyspace::{Change, STEP_BYTES, Source};
use protocol::Reply;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use crate::string::{SCANNED_AT_ONCE_BYTES_MAX, scan_work};

/// A condition that a key must meet before it is modified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition<'a> {
    Always,
    /// NX: the key does not exist.
    IfMissing,
    /// XX: the key exists.
    IfExists,
    /// IFEQ: the value equals these bytes.
    IfEqual(&'a [u8]),
    /// IFNE: the key is missing or its value differs from these bytes.
    IfDifferent(&'a [u8]),
    /// IFDEQ: the value has this digest.
    IfDigest(u64),
    /// IFDNE: the key is missing or its value has another digest.
    IfOtherDigest(u64),
}

impl<'a> Condition<'a> {
    /// Parses a value condition, taking its operand from `rest`. Returns `None` if `option` is not one.
    pub fn of_option(
        option: &[u8],
        rest: &mut impl Iterator<Item = &'a [u8]>,
    ) -> Result<Option<Condition<'a>>, CommandError> {
        const SHORTEST_BYTES: usize = 4;
        let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
        if option.len() < SHORTEST_BYTES || !(is(b"ifeq") || is(b"ifne") || is(b"ifdeq") || is(b"ifdne")) {
            return Ok(None);
        }
        let operand = rest.next().ok_or(CommandError::SYNTAX)?;
        Ok(Some(if is(b"ifeq") {
            Condition::IfEqual(operand)
        } else if is(b"ifne") {
            Condition::IfDifferent(operand)
        } else if is(b"ifdeq") {
            Condition::IfDigest(parse_digest(operand)?)
        } else {
            Condition::IfOtherDigest(parse_digest(operand)?)
        }))
    }

    /// Whether the condition needs the value, not just the key's existence.
    pub fn compares(self) -> bool {
        !matches!(self, Condition::Always | Condition::IfMissing | Condition::IfExists)
    }

    /// Evaluates the condition. `value` is `None` for a missing key.
    pub fn holds(self, value: Option<Source<'_>>, steps: &Steps) -> Result<bool, CommandError> {
        let digest = || value.map(|value| digest_of(value, steps)).transpose();
        Ok(match self {
            Condition::Always => true,
            Condition::IfMissing => value.is_none(),
            Condition::IfExists => value.is_some(),
            Condition::IfEqual(expected) => value.map(Source::bytes) == Some(expected),
            Condition::IfDifferent(unwanted) => value.map(Source::bytes) != Some(unwanted),
            Condition::IfDigest(expected) => digest()? == Some(expected),
            Condition::IfOtherDigest(unwanted) => digest()? != Some(unwanted),
        })
    }
}

/// Hex digits in a digest.
const DIGEST_DIGITS: usize = 16;

fn parse_digest(text: &[u8]) -> Result<u64, CommandError> {
    let bad = || CommandError::text("ERR must be exactly 16 hexadecimal characters");
    if text.len() != DIGEST_DIGITS {
        return Err(bad());
    }
    text.iter().try_fold(0, |digest, &b| Ok(digest << 4 | u64::from(char::from(b).to_digit(16).ok_or_else(bad)?)))
}

pub(crate) const DELEX: Spec = Spec {
    name: "delex",
    arity: -2,
    syntax: "key [condition: IFEQ comparison-value | IFNE comparison-value | IFDEQ digest | IFDNE digest]",
    flags: flag::WRITE | flag::FAST,
    categories: category::STRING,
    keys: Keys::one(ACCESS_DELETE),
    group: "string",
    since: "8.4.0",
    summary: "Deletes a key if its value meets a condition.",
    complexity: "O(1), or O(N) for a digest condition where N is the length of the value",
    may_be_long: Some(|_, bytes| bytes >= SCANNED_AT_ONCE_BYTES_MAX),
    ..Spec::PLAIN
};

pub(crate) fn delex(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let condition = match call.args_from(2) {
        [] => Condition::Always,
        [option, operand] => Condition::of_option(option.bytes(), &mut std::iter::once(operand.bytes()))?
            .ok_or(CommandError::text("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"))?,
        _ => return Err(CommandError::arity(call.command)),
    };
    remove_if(dataset, call, condition, reply)
}

pub(crate) const DELIFEQ: Spec = Spec {
    name: "delifeq",
    arity: 3,
    syntax: "key value",
    since: "9.0.0",
    summary: "Deletes a key if its value equals the given string.",
    complexity: "O(1)",
    ..DELEX
};

pub(crate) fn delifeq(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    remove_if(dataset, call, Condition::IfEqual(call.arg(2)), reply)
}

fn remove_if(
    dataset: &mut Dataset,
    call: &Call<'_>,
    condition: Condition<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let key = call.key();
    dataset.touch(&key);
    let value = dataset.shards.peek(&key).string()?.map(Text::source);
    // A missing key satisfies some conditions, but does not count as deleted.
    let removed =
        value.is_some() && condition.holds(value, &dataset.steps(call))? && dataset.commit(Change::Remove { key })?;
    reply.integer(i64::from(removed));
    Ok(())
}

pub(crate) const DIGEST: Spec = Spec {
    name: "digest",
    arity: 2,
    syntax: "key",
    flags: flag::READONLY | flag::FAST,
    keys: Keys::one(ACCESS_READ),
    summary: "Returns the hash of a string value, for use with IFDEQ and IFDNE.",
    complexity: "O(N) where N is the size of the value",
    may_be_long: Some(|_, bytes| bytes >= SCANNED_AT_ONCE_BYTES_MAX),
    ..DELEX
};

pub(crate) fn digest(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let steps = dataset.steps(call);
    let Some(text) = dataset.read(&call.key()).string()? else {
        reply.null();
        return Ok(());
    };
    let digest = digest_of(text.source(), &steps)?;
    reply.bulk(format!("{digest:016x}").as_bytes());
    Ok(())
}

fn digest_of(value: Source<'_>, steps: &Steps) -> Result<u64, CommandError> {
    steps.compute(&[value], scan_work(value.bytes().len()), |sources, stepper| match sources[0].bytes() {
        bytes if bytes.len() <= STEP_BYTES => xxh3_64(bytes),
        bytes => {
            let mut hasher = Box::new(Xxh3Default::new());
            stepper.parts(bytes).for_each(|part| hasher.update(part));
            hasher.digest()
        }
    })
}

#[cfg(test)]
mod tests {
    use rig::check;

    #[test]
    fn digests_are_xxh3() {
        check(&[
            ("DIGEST k", "nil"),
            ("SET k ''", "+OK"),
            ("DIGEST k", "'2d06800538d394c2'"),
            ("SET k a", "+OK"),
            ("DIGEST k", "'e6c632b61e964e1f'"),
            ("SET k abc", "+OK"),
            ("DIGEST k", "'78af5f94892f3950'"),
        ]);
    }

    #[test]
    fn keys_are_deleted_conditionally() {
        check(&[
            ("DELEX k", ":0"),
            ("DELEX k IFNE v", ":0"),
            ("DELIFEQ k v", ":0"),
            ("SET k v", "+OK"),
            ("DELEX k IFEQ w", ":0"),
            ("DELEX k IFNE v", ":0"),
            ("DELIFEQ k w", ":0"),
            ("DELIFEQ k v", ":1"),
            ("SET k v", "+OK"),
            ("DELEX k ifeq v", ":1"),
            ("SET k v", "+OK"),
            ("DELEX k IFNE w", ":1"),
            ("SET k v", "+OK"),
            ("DELEX k", ":1"),
            ("SET k ''", "+OK"),
            ("DELEX k IFDEQ 2d06800538d394c3", ":0"),
            ("DELEX k IFDNE 2d06800538d394c2", ":0"),
            ("DELEX k IFDEQ 2D06800538D394C2", ":1"),
            ("SET k ''", "+OK"),
            ("DELEX k IFDNE 0000000000000000", ":1"),
            ("EXISTS k", ":0"),
        ]);
    }

    #[test]
    fn invalid_conditions_are_rejected() {
        check(&[
            ("DELEX k FOO v", "-ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"),
            ("DELEX k IFEQ", "-ERR wrong number of arguments for 'delex' command"),
            ("DELEX k IFEQ v w", "-ERR wrong number of arguments for 'delex' command"),
            ("DELIFEQ k", "-ERR wrong number of arguments for 'delifeq' command"),
        ]);
        for option in ["IFDEQ", "IFDNE"] {
            for digest in ["", "2d06800538d394c", "2d06800538d394c2a", "2d06800538d394cg", "+d06800538d394c2"] {
                let error = "-ERR must be exactly 16 hexadecimal characters";
                check(&[(&format!("DELEX k {option} '{digest}'"), error)]);
                check(&[(&format!("SET k v {option} '{digest}'"), error)]);
            }
        }
    }

    #[test]
    fn set_compares_before_writing() {
        check(&[
            ("SET k v IFEQ v", "nil"),
            ("EXISTS k", ":0"),
            ("SET k v IFDEQ 2d06800538d394c2", "nil"),
            ("SET k v IFEQ v GET", "nil"),
            ("EXISTS k", ":0"),
            ("SET k v IFNE v", "+OK"),
            ("SET k w IFNE v", "nil"),
            ("SET k w IFEQ x", "nil"),
            ("SET k w IFEQ x GET", "'v'"),
            ("GET k", "'v'"),
            ("SET k w EX 10 IFEQ v GET", "'v'"),
            ("TTL k", ":10"),
            ("SET k '' IFEQ w KEEPTTL", "+OK"),
            ("TTL k", ":10"),
            ("SET k x IFDNE 2d06800538d394c2", "nil"),
            ("SET k x IFDEQ 2d06800538d394c2", "+OK"),
            ("GET k", "'x'"),
            ("SET new x IFDNE 2d06800538d394c2", "+OK"),
            ("SET k v IFEQ", "-ERR syntax error"),
            ("SET k v IFEQ a NX", "-ERR syntax error"),
            ("SET k v NX IFEQ a", "-ERR syntax error"),
            ("SET k v XX IFNE a", "-ERR syntax error"),
            ("SET k v IFEQ a IFEQ b", "-ERR syntax error"),
            ("GET k", "'x'"),
        ]);
    }
}
