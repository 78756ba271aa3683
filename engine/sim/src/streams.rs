//! The model of stream commands: their effect, their replies and their wire encoding.
//!
//! A stream is modelled as a map of fields: one for the last ID, one per entry, one for the consumer group, and one per
//! pending entry. It has at most one group, and each entry has one field.

use bytes::Bytes;
use cache::{Delivery, Stream, StreamEdit, StreamId};

use crate::hashes::{Answer, Field, Fields};
use crate::reply::Reply;

/// What a command does to a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamOp {
    /// XADD with the ID `<ms>-*`, and this value.
    Add(u64, Bytes),
    /// XDEL.
    Delete(StreamId),
    /// XTRIM with this MAXLEN.
    Trim(usize),
    /// XLEN.
    Len,
    /// XRANGE of all.
    All,
    /// Blocking XREAD after an ID, with a timeout in milliseconds; 0 is none.
    Await(StreamId, u32),
    /// XGROUP CREATE, from the start.
    MakeGroup,
    /// XREADGROUP of new entries: the consumer and COUNT.
    ReadNew(Bytes, usize),
    /// XACK.
    Acknowledge(StreamId),
}

/// The field that holds the last ID.
const LAST: &[u8] = b"last";
/// The field that holds the group's last delivered ID.
const GROUP: &[u8] = b"group";
/// The name prefixes of entries and of pending entries.
const ENTRY: u8 = b'e';
const PENDING: u8 = b'p';

impl StreamOp {
    /// True if it may change the key.
    pub fn writes(&self) -> bool {
        !matches!(self, StreamOp::Len | StreamOp::All | StreamOp::Await(..))
    }

    /// True if it may need memory.
    pub fn grows(&self) -> bool {
        matches!(self, StreamOp::Add(..) | StreamOp::MakeGroup)
    }

    /// True unless the reply says that nothing was written.
    pub fn has_written(&self, reply: &Reply) -> bool {
        match self {
            StreamOp::Add(..) => matches!(reply, Reply::Bulk(_)),
            StreamOp::MakeGroup => matches!(reply, Reply::Simple(_)),
            // The consumer is created or updated even if it gets no entries.
            StreamOp::ReadNew(..) => !matches!(reply, Reply::Error(_)),
            _ => self.writes() && *reply > Reply::Integer(0),
        }
    }

    /// Arguments on the wire.
    pub fn args(&self, key: &Bytes) -> Vec<Bytes> {
        let text = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        let of = |name: &str, rest: &[&str]| {
            let rest = rest.iter().map(|word| text(word));
            [text(name), key.clone()].into_iter().chain(rest).collect::<Vec<_>>()
        };
        match self {
            StreamOp::Add(ms, value) => [of("XADD", &[&format!("{ms}-*"), "f"]), vec![value.clone()]].concat(),
            StreamOp::Delete(id) => of("XDEL", &[&shown(*id)]),
            StreamOp::Trim(len) => of("XTRIM", &["MAXLEN", &len.to_string()]),
            StreamOp::Len => of("XLEN", &[]),
            StreamOp::All => of("XRANGE", &["-", "+"]),
            StreamOp::Await(id, ms) => {
                let before = ["XREAD", "BLOCK", &ms.to_string(), "STREAMS"].map(text);
                [&before[..], &[key.clone(), text(&shown(*id))]].concat()
            }
            StreamOp::MakeGroup => {
                vec![text("XGROUP"), text("CREATE"), key.clone(), text("g"), text("0"), text("MKSTREAM")]
            }
            StreamOp::ReadNew(consumer, count) => {
                let before = [text("XREADGROUP"), text("GROUP"), text("g"), consumer.clone()];
                let rest = [text("COUNT"), text(&count.to_string()), text("STREAMS"), key.clone(), text(">")];
                [&before[..], &rest].concat()
            }
            StreamOp::Acknowledge(id) => of("XACK", &["g", &shown(*id)]),
        }
    }

    /// Applies the operation and returns the expected reply.
    pub fn apply(&self, fields: &mut Fields) -> Answer {
        let integer = |number: usize| Answer::Is(Reply::Integer(number as i64));
        match self {
            StreamOp::Add(ms, value) => {
                let last = id_at(fields, LAST).unwrap_or_default();
                let id = match last.ms.cmp(ms) {
                    std::cmp::Ordering::Less => StreamId { ms: *ms, seq: 0 },
                    std::cmp::Ordering::Equal => StreamId { ms: *ms, seq: last.seq + 1 },
                    std::cmp::Ordering::Greater => return Answer::Error("ERR The ID specified in XADD is equal or"),
                };
                add(fields, id, value.clone());
                Answer::Is(Reply::Bulk(Bytes::from(shown(id))))
            }
            StreamOp::Delete(id) => integer(usize::from(fields.remove(&named(ENTRY, *id)).is_some())),
            StreamOp::Trim(len) => {
                let ids: Vec<StreamId> = entries(fields).map(|(id, _)| id).collect();
                let gone = &ids[..ids.len().saturating_sub(*len)];
                gone.iter().for_each(|id| _ = fields.remove(&named(ENTRY, *id)));
                integer(gone.len())
            }
            StreamOp::Len => integer(entries(fields).count()),
            StreamOp::All => Answer::Is(Reply::Array(entries(fields).map(entry_reply).collect())),
            StreamOp::Await(id, _) => news(fields, *id, usize::MAX).map_or(Answer::Null, Answer::Entries),
            StreamOp::MakeGroup if id_at(fields, GROUP).is_some() => Answer::Error("BUSYGROUP "),
            StreamOp::MakeGroup => {
                fields.entry(Bytes::from_static(LAST)).or_insert_with(|| field_of(StreamId::MIN));
                fields.insert(Bytes::from_static(GROUP), field_of(StreamId::MIN));
                Answer::Is(Reply::Simple(Bytes::from_static(b"OK")))
            }
            StreamOp::ReadNew(consumer, count) => {
                let Some(last) = id_at(fields, GROUP) else { return Answer::Error("NOGROUP ") };
                let ids: Vec<StreamId> = entries(fields).map(|(id, _)| id).filter(|id| *id > last).collect();
                let answer = news(fields, last, *count).map_or(Answer::Null, Answer::Entries);
                for id in ids.into_iter().take(*count) {
                    fields.insert(Bytes::from_static(GROUP), field_of(id));
                    fields.insert(named(PENDING, id), Field { value: consumer.clone(), expires_at_ms: None });
                }
                answer
            }
            StreamOp::Acknowledge(id) => integer(usize::from(fields.remove(&named(PENDING, *id)).is_some())),
        }
    }
}

/// A stream as fields.
pub fn fields_of(stream: &Stream) -> Fields {
    let mut fields = Fields::from([(Bytes::from_static(LAST), field_of(stream.last_id))]);
    stream.each(StreamId::MIN, StreamId::MAX, |entry| {
        let value = entry.fields().next().map_or(Bytes::new(), |(_, value)| Bytes::copy_from_slice(value));
        fields.insert(named(ENTRY, entry.id), Field { value, expires_at_ms: None });
        true
    });
    for (_, group) in stream.groups() {
        fields.insert(Bytes::from_static(GROUP), field_of(group.last_id));
        for (id, pending) in group.pending_from(StreamId::MIN) {
            let value = Bytes::copy_from_slice(&pending.consumer);
            fields.insert(named(PENDING, id), Field { value, expires_at_ms: None });
        }
    }
    fields
}

/// Applies edits from the change stream.
pub fn edit(fields: &mut Fields, ops: &[StreamEdit<'_>]) {
    for op in ops {
        match op {
            StreamEdit::Add { id, fields: named } => add(fields, *id, Bytes::copy_from_slice(named[1])),
            StreamEdit::Delete(ids) => ids.iter().for_each(|id| _ = fields.remove(&named(ENTRY, *id))),
            StreamEdit::Trim(below) => {
                let gone: Vec<StreamId> = entries(fields).map(|(id, _)| id).filter(|id| id < below).collect();
                gone.iter().for_each(|id| _ = fields.remove(&named(ENTRY, *id)));
            }
            StreamEdit::SetGroup { last_id, .. } => {
                fields.entry(Bytes::from_static(LAST)).or_insert_with(|| field_of(StreamId::MIN));
                fields.insert(Bytes::from_static(GROUP), field_of(*last_id));
            }
            StreamEdit::Deliver { consumer, entries, .. } => {
                for Delivery { id, .. } in *entries {
                    let value = Bytes::copy_from_slice(consumer);
                    fields.insert(named(PENDING, *id), Field { value, expires_at_ms: None });
                }
            }
            StreamEdit::Acknowledge { ids, .. } => {
                ids.iter().for_each(|id| _ = fields.remove(&named(PENDING, *id)));
            }
            StreamEdit::TouchConsumer { .. } => {}
            StreamEdit::Remember { .. }
            | StreamEdit::Configure(_)
            | StreamEdit::Set { .. }
            | StreamEdit::RemoveGroup(_)
            | StreamEdit::RemoveConsumer { .. } => {
                unreachable!("no client has asked for it")
            }
        }
    }
}

fn add(fields: &mut Fields, id: StreamId, value: Bytes) {
    fields.insert(Bytes::from_static(LAST), field_of(id));
    fields.insert(named(ENTRY, id), Field { value, expires_at_ms: None });
}

/// The entries in their order.
fn entries(fields: &Fields) -> impl Iterator<Item = (StreamId, &Bytes)> {
    let of_entry = fields.iter().filter(|(name, _)| name.len() == 17 && name[0] == ENTRY);
    of_entry.map(|(name, field)| (id_of(&name[1..]), &field.value))
}

/// The reply for up to `count` entries after an ID; `None` if there are none.
fn news(fields: &Fields, behind: StreamId, count: usize) -> Option<Vec<Reply>> {
    let news: Vec<Reply> = entries(fields).filter(|(id, _)| *id > behind).take(count).map(entry_reply).collect();
    (!news.is_empty()).then_some(news)
}

fn entry_reply((id, value): (StreamId, &Bytes)) -> Reply {
    let fields = vec![Reply::Bulk(Bytes::from_static(b"f")), Reply::Bulk(value.clone())];
    Reply::Array(vec![Reply::Bulk(Bytes::from(shown(id))), Reply::Array(fields)])
}

fn shown(id: StreamId) -> String {
    format!("{}-{}", id.ms, id.seq)
}

fn bytes_of(id: StreamId) -> [u8; 16] {
    (u128::from(id.ms) << 64 | u128::from(id.seq)).to_be_bytes()
}

fn id_of(bytes: &[u8]) -> StreamId {
    let number = bytes.iter().fold(0_u128, |number, byte| number << 8 | u128::from(*byte));
    StreamId { ms: (number >> 64) as u64, seq: number as u64 }
}

/// The name of the model's field for entry `id`. `about` is the prefix `ENTRY` or `PENDING`.
fn named(about: u8, id: StreamId) -> Bytes {
    Bytes::from([&[about][..], &bytes_of(id)].concat())
}

fn field_of(id: StreamId) -> Field {
    Field { value: Bytes::copy_from_slice(&bytes_of(id)), expires_at_ms: None }
}

fn id_at(fields: &Fields, name: &[u8]) -> Option<StreamId> {
    fields.get(name).map(|field| id_of(&field.value))
}
