//! The intended differences from Valkey. Each is a row of the compatibility page.

use super::compare::visit;
use super::reply::Reply;
use super::step::Command;

/// A kind of difference that does not fail a run.
pub struct Accepted {
    /// The first cell of its row in the compatibility page.
    pub feature: &'static str,
    /// The last cell of that row.
    pub reason: &'static str,
    scope: Scope,
}

/// How much of a reply a difference covers. The functions get the command, Pinion's reply and the peer's.
enum Scope {
    /// Fields that only the peer has. The function removes them before anything is compared by position.
    Extra(fn(&Command, &mut Reply, &mut Reply)),
    /// Parts: the function changes them in Pinion's reply to the peer's. The rest must still agree.
    Parts(fn(&Command, &mut Reply, &mut Reply)),
    /// The whole reply, if the function returns true. No data differs afterwards.
    Reply(fn(&Command, &Reply, &Reply) -> bool),
    /// The whole reply, and the command's keys may differ afterwards.
    Data(fn(&Command, &Reply, &Reply) -> bool),
}

/// How the accepted differences apply to a pair of replies.
#[derive(Default)]
pub struct Verdict {
    pub accepted: Vec<&'static Accepted>,
    /// They explain all that differs.
    pub is_explained: bool,
    pub affects_data: bool,
}

const AS_REDIS: &str = "Pinion follows Redis";

const ACCEPTED: &[Accepted] = &[
    Accepted { feature: "The position in a script's error", reason: AS_REDIS, scope: Scope::Parts(script_position) },
    Accepted { feature: "Wording of some errors", reason: AS_REDIS, scope: Scope::Reply(is_reworded) },
    Accepted {
        feature: "The error for a wrong number of arguments in `redis.call`",
        reason: "Pinion follows Valkey",
        scope: Scope::Reply(|_, ours, theirs| {
            ours.fails_with("args calling command") && theirs.fails_with("args calling Redis command")
        }),
    },
    Accepted {
        feature: "Errors of the hash field TTL commands",
        reason: AS_REDIS,
        scope: Scope::Data(is_field_ttl_error),
    },
    Accepted {
        feature: "A command with several mistakes",
        reason: "The checks run in another order",
        scope: Scope::Reply(has_several_mistakes),
    },
    Accepted {
        feature: "Invalid arguments that have no effect",
        reason: "The checks run in another order",
        scope: Scope::Reply(has_unused_argument),
    },
    Accepted {
        feature: "Unusual floating-point arguments",
        reason: "Valkey has another number parser",
        scope: Scope::Data(has_unusual_float),
    },
    Accepted {
        feature: "Digits of a floating-point reply",
        reason: "Both texts parse to the same number",
        scope: Scope::Parts(float_digits),
    },
    Accepted {
        feature: "OBJECT ENCODING",
        reason: "Pinion has its own encodings, and converts between them at other times",
        scope: Scope::Reply(|command, ours, theirs| {
            command.name() == "OBJECT ENCODING" && ours.marker == b'$' && theirs.marker == b'$' && !theirs.is_null
        }),
    },
    Accepted {
        feature: "A consumer's active time after DUMP and RESTORE",
        reason: "DUMP writes the format of Redis 7.0, which has no active time",
        scope: Scope::Parts(restored_active_time),
    },
    Accepted {
        feature: "XINFO STREAM's fields from Redis 8",
        reason: "Clients of Redis 7.4 read these replies by position",
        scope: Scope::Extra(newer_stream_fields),
    },
    Accepted { feature: "XINFO STREAM", reason: "There is no radix tree", scope: Scope::Parts(radix_tree) },
    Accepted { feature: "A consumer group's `lag`", reason: AS_REDIS, scope: Scope::Parts(lag_after_trimming) },
    Accepted {
        feature: "A negative LIMIT offset in ZRANGE and its variants",
        reason: "Valkey's result depends on the encoding",
        scope: Scope::Data(has_negative_offset),
    },
    Accepted {
        feature: "XREAD with the ID `+`",
        reason: AS_REDIS,
        scope: Scope::Reply(|command, ours, theirs| {
            command.is_one_of("XREAD")
                && command.has("+")
                && !theirs.is_error()
                && ours.items.len() > theirs.items.len()
        }),
    },
    Accepted { feature: "Numbers near 2^63", reason: "They overflow in Valkey", scope: Scope::Data(overflows) },
    Accepted {
        feature: "Results without a defined order",
        reason: "Redis leaves them unspecified",
        scope: Scope::Data(is_unspecified),
    },
    Accepted {
        feature: "AGGREGATE COUNT in ZUNION and ZINTER",
        reason: AS_REDIS,
        scope: Scope::Data(|command, _, theirs| {
            command.has("AGGREGATE") && command.has("COUNT") && theirs.fails_with("syntax error")
        }),
    },
    Accepted {
        feature: "XADD and XTRIM with `~`",
        reason: "Entries have another encoding",
        scope: Scope::Data(|command, ours, theirs| {
            command.is_one_of("XTRIM")
                && command.has("~")
                && command.has("MINID")
                && !ours.is_error()
                && !theirs.is_error()
        }),
    },
];

/// Removes the fields that only the peer has from its reply, and returns the differences that applied.
pub fn remove_extras(command: &Command, ours: &mut Reply, theirs: &mut Reply) -> Vec<&'static Accepted> {
    let applies = |accepted: &&Accepted| {
        let Scope::Extra(remove) = accepted.scope else { return false };
        let count = theirs.leaves().len();
        remove(command, ours, theirs);
        theirs.leaves().len() < count
    };
    ACCEPTED.iter().filter(applies).collect()
}

/// Applies the accepted differences to Pinion's reply and the peer's, which are not equal.
pub fn explain(command: &Command, ours: &mut Reply, theirs: &mut Reply) -> Verdict {
    let mut verdict = Verdict::default();
    for accepted in ACCEPTED {
        let applies = match accepted.scope {
            Scope::Extra(_) => false,
            Scope::Parts(align) => {
                let before = ours.clone();
                align(command, ours, theirs);
                verdict.is_explained = ours == theirs;
                *ours != before
            }
            Scope::Reply(applies) | Scope::Data(applies) => {
                verdict.is_explained = applies(command, ours, theirs);
                verdict.is_explained
            }
        };
        verdict.accepted.extend(applies.then_some(accepted));
        if verdict.is_explained {
            verdict.affects_data = matches!(accepted.scope, Scope::Data(_));
            break;
        }
    }
    verdict
}

fn script_position(_: &Command, ours: &mut Reply, theirs: &mut Reply) {
    const WORD: &str = " script: ";
    if let (Some(our_text), Some(their_text)) = (ours.error(), theirs.error())
        && let (Some((message, _)), Some((_, position))) = (our_text.rsplit_once(WORD), their_text.rsplit_once(WORD))
    {
        ours.text = [message, WORD, position].concat().into_bytes();
    }
}

fn is_reworded(command: &Command, ours: &Reply, theirs: &Reply) -> bool {
    /// A part of Pinion's message, and a part of Valkey's.
    const PAIRS: [(&str, &str); 5] = [
        ("This Redis command is not allowed", "This Valkey command is not allowed"),
        ("Command not allowed inside a transaction", "' not allowed inside a transaction"),
        ("could not decode requested zset member", "does not exist"),
        ("one of BYRADIUS and BYBOX", "one of BYRADIUS, BYBOX and BYPOLYGON"),
        ("syntax error", "NOSCORES option can only be used in ZSCAN"),
    ];
    PAIRS.iter().any(|(our_part, their_part)| ours.fails_with(our_part) && theirs.fails_with(their_part))
        || command.is_one_of("ZINCRBY") && command.has("NX") && ours.is_error() && theirs.is_error()
}

fn is_field_ttl_error(command: &Command, ours: &Reply, theirs: &Reply) -> bool {
    const NAMES: &str = "HEXPIRE HEXPIREAT HEXPIRETIME HGETDEL HGETEX HPERSIST HPEXPIRE HPEXPIREAT HPEXPIRETIME HPTTL \
                         HSETEX HTTL";
    let is_stricter = ["expire time", "argument FIELDS"].iter().any(|part| ours.fails_with(part));
    // Valkey does not read the TTL of an HSETEX whose condition fails.
    let is_skipped = command.name() == "HSETEX" && theirs.number() == Some(0);
    let has_late_option = theirs.fails_with("numfields") && command.args.last().is_some_and(|arg| arg == b"NX");
    command.is_one_of(NAMES) && (ours.is_error() && (theirs.is_error() || is_stricter || is_skipped) || has_late_option)
}

/// Both fail, and the errors are about different things: one about the data and one about an argument, or two
/// different arguments.
fn has_several_mistakes(_: &Command, ours: &Reply, theirs: &Reply) -> bool {
    const SUBJECTS: [&[&str]; 7] = [
        &["WRONGTYPE", "must contain string", "NOGROUP", "no such key", "does not exist", "could not decode"],
        &["timeout is"],
        &["count should be", "COUNT must be"],
        &["value must between"],
        &["Invalid stream ID"],
        &["unsupported unit"],
        &["radius"],
    ];
    let subject = |reply: &Reply| SUBJECTS.iter().position(|parts| parts.iter().any(|part| reply.fails_with(part)));
    ours.is_error() && theirs.is_error() && subject(ours) != subject(theirs)
}

fn has_unused_argument(command: &Command, ours: &Reply, theirs: &Reply) -> bool {
    match command.name().as_str() {
        "GEOSEARCH" => {
            let members = command.args.iter().filter(|arg| arg.eq_ignore_ascii_case(b"FROMMEMBER"));
            members.count() > 1 && theirs.fails_with("does not exist")
        }
        "GETEX" => ours.is_null && theirs.is_error(),
        "GEORADIUSBYMEMBER" | "GEORADIUSBYMEMBER_RO" => {
            ours.fails_with("ERR")
                && !ours.fails_with("could not decode")
                && theirs.is_aggregate()
                && theirs.items.is_empty()
        }
        _ => false,
    }
}

fn has_unusual_float(command: &Command, ours: &Reply, theirs: &Reply) -> bool {
    let is_hexadecimal = |arg: &Vec<u8>| arg.starts_with(b"0x") || arg.starts_with(b"(0x");
    theirs.fails_with("float") && command.args.iter().any(is_hexadecimal)
        || ours.fails_with("min or max is not a float") && command.args.iter().any(|arg| arg.ends_with(b"\0"))
        || command.is_one_of("SORT SORT_RO") && theirs.fails_with("can't be converted into double")
}

/// Only the key `other-type` gets unequal scores and then a range by name, or equal scores and then a search by
/// distance.
fn is_unspecified(command: &Command, ours: &Reply, theirs: &Reply) -> bool {
    let is_by_name = command.name().contains("LEX") || command.has("BYLEX");
    let is_by_distance = command.name().starts_with("GEO") && ours.items.len() == theirs.items.len();
    let is_unsorted_set = command.is_one_of("SORT SORT_RO") && command.has("sorted:set") && command.has("nosort");
    !ours.is_error()
        && !theirs.is_error()
        && (command.has("other-type") && (is_by_name || is_by_distance) || is_unsorted_set)
}

fn float_digits(command: &Command, ours: &mut Reply, theirs: &mut Reply) {
    if ["Z", "BZ", "GEO"].iter().any(|start| command.name().starts_with(start)) {
        visit(ours, theirs, &mut |ours, theirs| {
            // Valkey's ZSCAN prints the scores of a large sorted set with another function.
            let is_long = theirs.text.len() >= f64::DIGITS as usize
                && (theirs.text.contains(&b'.') || ours.text.contains(&b'e') || ours.text.len() == theirs.text.len())
                || command.is_one_of("ZSCAN");
            if (is_long || ours.text == b"-0" || theirs.text == b"-0")
                && ours.number::<f64>().is_some_and(|x| Some(x) == theirs.number())
            {
                ours.text.clone_from(&theirs.text);
            }
        });
    }
}

fn restored_active_time(command: &Command, ours: &mut Reply, theirs: &mut Reply) {
    if command.has("restored") {
        visit(ours, theirs, &mut |ours, theirs| adopt_field(ours, theirs, b"active-time"));
    }
}

fn radix_tree(command: &Command, ours: &mut Reply, theirs: &mut Reply) {
    if command.name() == "XINFO STREAM" {
        adopt_field(ours, theirs, b"radix-tree-");
    }
}

/// Valkey counts removed entries, so its lag can exceed the stream's length. Only XINFO STREAM shows that length.
fn lag_after_trimming(command: &Command, ours: &mut Reply, theirs: &mut Reply) {
    let field = |reply: &Reply, name: &[u8]| reply.items.windows(2).find(|it| it[0].text == name)?[1].number::<u64>();
    let length = field(ours, b"length");
    visit(ours, theirs, &mut |ours, theirs| {
        let lag = field(ours, b"lag").filter(|lag| command.is_one_of("XINFO") && length.is_none_or(|it| it == *lag));
        if lag.is_some() && lag < field(theirs, b"lag") {
            adopt_field(ours, theirs, b"lag");
        }
    });
}

/// Removes the peer's fields about idempotent producers, unless Pinion has them too, and its `nacked-count`.
fn newer_stream_fields(command: &Command, ours: &mut Reply, theirs: &mut Reply) {
    const STARTS: [&[u8]; 4] = [b"idmp-", b"pids-", b"iids-", b"nacked-"];
    if command.name() == "XINFO STREAM" {
        visit(ours, theirs, &mut |ours, theirs| {
            let is_extra =
                |name: &Reply| STARTS.iter().any(|it| name.text.starts_with(it)) && !ours.items.contains(name);
            while let Some(at) = theirs.items.iter().position(is_extra) {
                theirs.items.drain(at..at + 2);
            }
        });
    }
}

/// Copies the peer's values for the fields whose names start with `prefix`.
fn adopt_field(ours: &mut Reply, theirs: &Reply, prefix: &[u8]) {
    for ([_, our_value], [name, their_value]) in ours.items.as_chunks_mut().0.iter_mut().zip(theirs.items.as_chunks().0)
    {
        if name.text.starts_with(prefix) {
            our_value.text.clone_from(&their_value.text);
        }
    }
}

fn has_negative_offset(command: &Command, ours: &Reply, _: &Reply) -> bool {
    let limit = command.args.iter().position(|arg| arg.eq_ignore_ascii_case(b"LIMIT"));
    let is_empty = ours.is_aggregate() && ours.items.is_empty() || ours.number() == Some(0);
    command.name().contains("RANGE") && is_empty && limit.and_then(|at| command.number(at + 1)).is_some_and(|x| x < 0)
}

fn overflows(command: &Command, ours: &Reply, theirs: &Reply) -> bool {
    let has_huge_number = command.number(2).is_some_and(|number| i32::try_from(number).is_err());
    let is_from_lua = |(ours, theirs): (&&[u8], &&[u8])| {
        ours == theirs || *ours == b"9223372036854775807" && *theirs == b"-9223372036854775808"
    };
    let (our_leaves, their_leaves) = (ours.leaves(), theirs.leaves());
    has_huge_number && (ours.fails_with("index out of range") || ours.fails_with("Invalid TTL"))
        || our_leaves != their_leaves
            && our_leaves.len() == their_leaves.len()
            && our_leaves.iter().zip(&their_leaves).all(is_from_lua)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_accepted_difference_is_in_the_compatibility_page() {
        let page = include_str!("../../../../docs/reference/compatibility.md");
        for Accepted { feature, reason, .. } in ACCEPTED {
            let (start, end) = (format!("| {feature} |"), format!("| {reason} |"));
            assert!(page.lines().any(|row| row.starts_with(&start) && row.ends_with(&end)), "{feature}: {reason}");
        }
    }

    #[test]
    fn an_accepted_difference_does_not_hide_another() {
        for (command, ours, theirs, is_explained) in [
            ("GET k", "-ERR a script: 12ab, on @x", "-ERR a script: on @x", true),
            ("GET k", "-ERR a script: 12ab, on @x", "-ERR b script: on @x", false),
            ("LPOP k x", "-WRONGTYPE", "-ERR value is out of range", true),
            ("LPOP k x", "-ERR syntax error", "-ERR value is out of range", false),
            ("ZSCORE k m", ",152.765864635282", ",152.76586463528201", true),
            ("ZSCORE k m", ",152.765864635283", ",152.76586463528201", false),
            ("ZSCORE k m", ",22285875913533950000000", ",22285875913533948000000", true),
            ("ZSCORE k m", ",1.0", ",1", false),
            ("HTTL k FIELDS 1 f", ":1", "-ERR syntax error", false),
        ] {
            let [mut our_reply, mut their_reply] =
                [ours, theirs].map(|line| Reply::parse(format!("{line}\r\n").as_bytes()));
            let verdict = explain(&Command::of(command.split(' ')), &mut our_reply, &mut their_reply);
            assert_eq!(verdict.is_explained, is_explained, "{command}: {ours} and {theirs}");
        }
    }
}
