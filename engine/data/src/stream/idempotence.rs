//! Idempotent producers: the options IDMP and IDMPAUTO of XADD, XCFGSET and XIDMPRECORD.

use std::borrow::Cow;

use interface::spec::{Spec, flag};
use interface::text::number;
use interface::{Call, CommandError, Dataset};
use keyspace::{EventNames, StreamEdit};
use protocol::{Arg, Reply};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::{XSETID, id};

const NO_KEY: CommandError = CommandError::text("ERR no such key");

/// The producer of a message, and the ID that it has given the message, if any.
#[derive(Clone, Copy)]
pub(crate) struct Sender<'a>(pub &'a [u8], Option<&'a [u8]>);

impl<'a> Sender<'a> {
    pub fn new(
        earlier: Option<Sender<'_>>,
        producer: &'a [u8],
        message: Option<&'a [u8]>,
    ) -> Result<Self, CommandError> {
        Err(CommandError::text(match (earlier, producer, message) {
            (Some(_), ..) => "ERR syntax error, IDMP/IDMPAUTO specified multiple times",
            (_, b"", None) => "ERR syntax error, IDMPAUTO requires a non-empty producer ID",
            (_, b"", _) => "ERR syntax error, IDMP requires a non-empty producer ID",
            (.., Some(b"")) => "ERR syntax error, IDMP requires a non-empty idempotent ID",
            _ => return Ok(Sender(producer, message)),
        }))
    }

    /// The given ID, or a hash of the fields in any order.
    pub fn message(self, fields: &[Arg<'_>]) -> Cow<'a, [u8]> {
        let hashes =
            fields.as_chunks::<2>().0.iter().map(|pair| xxh3_128_with_seed(pair[1].bytes(), xxh3_64(pair[0].bytes())));
        self.1.map_or_else(|| hashes.fold(0, u128::wrapping_add).to_le_bytes().to_vec().into(), Cow::Borrowed)
    }
}

pub(crate) const XCFGSET: Spec = Spec {
    name: "xcfgset",
    arity: -2,
    syntax: "key [IDMP-DURATION idmp-duration/integer] [IDMP-MAXSIZE idmp-maxsize/integer]",
    flags: flag::WRITE | flag::FAST,
    since: "8.6.0",
    summary: "Sets for how many seconds, and for how many messages per producer, a stream recognizes retries.",
    ..XIDMPRECORD
};

pub(crate) fn xcfgset(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, mut seconds, mut count) = (call.key(), None, None);
    let old = dataset.peek_stream(&key)?.ok_or(NO_KEY)?.producers().map(|it| it.retention).unwrap_or_default();
    for pair in call.args_from(2).chunks(2) {
        let [name, value] = pair else { return Err(CommandError::SYNTAX) };
        let name = String::from_utf8_lossy(name.bytes()).to_ascii_uppercase();
        let (given, max, unit) = match &*name {
            "IDMP-DURATION" => (&mut seconds, 86_400, "seconds"),
            "IDMP-MAXSIZE" => (&mut count, 10_000, "entries"),
            _ => return Err(CommandError::SYNTAX),
        };
        let value = number::parse(value.bytes()).ok_or(CommandError::NOT_INTEGER)?;
        if given.replace(value.unsigned_abs()).is_some() {
            return Err(CommandError::new(format!("ERR {name} specified multiple times")));
        } else if !(1..=max).contains(&value) {
            return Err(CommandError::new(format!("ERR {name} must be between 1 and {max} {unit}")));
        }
    }
    seconds.or(count).ok_or(CommandError::text("ERR At least one parameter must be specified"))?;
    let new = keyspace::Retention { seconds: seconds.unwrap_or(old.seconds), count: count.unwrap_or(old.count) };
    dataset.edit_stream(&key, &[StreamEdit::Configure(new)]).map(|()| reply.ok())
}

pub(crate) const XIDMPRECORD: Spec = Spec {
    name: "xidmprecord",
    arity: 5,
    syntax: "key pid iid stream-id",
    events: EventNames::SILENT,
    since: "8.6.2",
    summary: "Internal: records which message of an idempotent producer an entry is.",
    ..XSETID
};

/// The entry may be gone: a migration sends this for entries that were trimmed.
pub(crate) fn xidmprecord(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, names, id) = (call.key(), [call.arg(2), call.arg(3)], id::parse(call.arg(4), 0)?);
    let stream = dataset.peek_stream(&key)?.ok_or(NO_KEY)?;
    let known = stream.producers().and_then(|producers| producers.find(names, id.ms));
    Err(CommandError::text(match names {
        [b"", _] => "ERR producer ID must be non-empty",
        [_, b""] => "ERR idempotent ID must be non-empty",
        _ if id > stream.last_id => "ERR No such message in stream",
        _ if known.is_some_and(|known| known != id) && !dataset.is_replaying() => {
            "ERR IID already exists for this producer with a different stream ID"
        }
        _ => {
            let edit = (known != Some(id)).then_some(StreamEdit::Remember { names, id });
            return dataset.edit_stream(&key, edit.as_slice()).map(|()| reply.ok());
        }
    }))
}

#[cfg(test)]
mod tests {
    use rig::Rig;

    #[test]
    fn a_retry_is_recognized_within_the_limits_and_after_a_reload() {
        let mut rig = Rig::with(&[("enable-debug-command", "yes")]).in_memory();
        let first = rig.run("XADD s IDMP p 1 * a b");
        rig.check(&[("DEBUG RELOAD", "+OK"), ("COPY s t", ":1"), ("XADD t IDMP p 1 * a c", &first)]);
        rig.advance_ms(100_000);
        assert_ne!(rig.run("XADD t IDMP p 1 * a b"), first);
        rig.run("XCFGSET s IDMP-MAXSIZE 2");
        for fields in ["a 1 b 2", "b 2 a 1", "a 2 b 1", "a 1 b 2", "c 3", "a 1 b 2"] {
            rig.run(&format!("XADD s IDMPAUTO p * {fields}"));
        }
        rig.check(&[("XLEN s", ":5")]);
    }

    #[test]
    fn a_retry_is_recognized_after_a_trim_in_steps() {
        let mut rig = Rig::with(&[("stream-node-max-entries", "1")]);
        (1..3000).for_each(|id| _ = rig.run(&format!("XADD s {id} a b")));
        let first = rig.run("XADD s IDMP p 1 MAXLEN 1 * a b");
        rig.check(&[("XADD s IDMP p 1 * a b", &first), ("XLEN s", ":1")]);
    }
}
