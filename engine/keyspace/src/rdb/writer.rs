//! Writes a value in RDB format, element by element.

use item::Class;
use l1::{Item, Stored};

use super::listpack::{self, Listpack};
use super::output::Output;
use super::payload::CRC;
use super::{FieldTtls, kind, module, stream};
use crate::stepper::Stepper;
use crate::values::{self, Elements, ModuleValue, Source, Stream, Type};

/// The RDB version that covers all DUMP output except streams and field TTLs.
const VERSION: u16 = 9;

/// The version that added listpacks and the stream encoding used here.
const VERSION_OF_LISTPACKS: u16 = 10;

/// The version that added field TTLs.
const VERSION_OF_FIELD_TTLS: u16 = 12;

/// Redis 8.6.
const VERSION_OF_PRODUCERS: u16 = 13;

/// A node of a list has about this many bytes, as with Redis's default `list-max-listpack-size`.
const NODE_BYTES: usize = 8192;

/// Container types of a node: one element, or a listpack.
const NODE_IS_PLAIN: u64 = 1;
const NODE_IS_PACKED: u64 = 2;

/// Hashes and sorted sets up to this length are one listpack in a file, as with Redis's defaults.
const LISTPACK_ELEMENTS_MAX: usize = 128;

/// Appends a value in DUMP encoding, without expired elements, and returns the RDB version needed to read it. Returns
/// `None` and appends nothing if all elements have expired.
pub fn write(item: &Item<'_>, now_ms: u64, into: &mut Vec<u8>) -> Option<u16> {
    Writer::for_dump(Output::new(into), now_ms)
        .value(item.record.kind().class(), item.value, &|out, kind| out.byte(kind))
}

/// The whole DUMP payload of a value from `Source::of_large`, in parts. It has none if all elements have expired.
pub fn dump_large(value: Source<'_>, now_ms: u64, stepper: &Stepper<'_>) -> Vec<Vec<u8>> {
    let (mut parts, mut buffer, mut digest) = (Vec::new(), Vec::new(), CRC.digest());
    let mut sink = |part: &[u8]| {
        stepper.visit(part.len());
        digest.update(part);
        parts.push(part.to_vec());
        true
    };
    let mut writer = Writer::for_dump(Output::chunked(&mut buffer, &mut sink, None), now_ms);
    writer.out.stepper = Some(stepper);
    let version = value.stored().and_then(|(class, value)| writer.value(class, value, &|out, kind| out.byte(kind)));
    let Some(version) = version else { return Vec::new() };
    writer.out.raw(&version.to_le_bytes());
    writer.out.flush();
    parts.push(digest.finalize().to_le_bytes().to_vec());
    parts
}

/// Appends the DUMP payload of a string.
pub(crate) fn dump_string(value: &[u8], into: &mut Vec<u8>) {
    let mut out = Output::new(into);
    out.byte(kind::STRING);
    out.string(value);
    super::append_footer(into, VERSION);
}

/// Writes the bytes before a value's content, given its type code. Not called if all elements have expired.
pub(super) type Begin<'b> = &'b dyn Fn(&mut Output<'_>, u8);

/// Writes values.
pub(super) struct Writer<'a> {
    pub out: Output<'a>,
    /// Fields that have expired by this time (Unix milliseconds) are omitted.
    pub now_ms: u64,
    /// Uses listpacks, which need Redis 7.0 and compress well.
    pub is_compact: bool,
    pub field_ttls: FieldTtls,
    /// Use the listpack encoding of Redis 8 and Valkey 9 (see `Options::has_tight_lengths`).
    pub has_tight_lengths: bool,
    /// Hashes whose fields were written without their TTLs.
    pub omitted: u64,
}

impl<'a> Writer<'a> {
    fn for_dump(out: Output<'a>, now_ms: u64) -> Writer<'a> {
        Writer { out, now_ms, is_compact: false, field_ttls: FieldTtls::Redis, has_tight_lengths: false, omitted: 0 }
    }

    /// Writes a value and returns the RDB version that it needs, or `None` if all elements have expired.
    pub fn value(&mut self, class: Class, value: Stored<'_>, begin: Begin<'_>) -> Option<u16> {
        match Type::of_value(class, &value)? {
            Type::String => {
                begin(&mut self.out, kind::STRING);
                self.out.string(value.bytes());
                Some(VERSION)
            }
            Type::Hash => self.hash(Elements::of_value(&value, Type::Hash)?, begin),
            Type::SortedSet => Some(self.sorted_set(Elements::of_value(&value, Type::SortedSet)?, begin)),
            Type::List if self.is_compact => Some(self.quicklist(Elements::of_value(&value, Type::List)?, begin)),
            of @ (Type::Set | Type::List) => {
                let members = Elements::of_value(&value, of)?;
                begin(&mut self.out, if of == Type::List { kind::LIST } else { kind::SET });
                self.out.length(members.len(0) as u64);
                members.each(0, |member| self.out.string(member.name));
                Some(VERSION)
            }
            Type::Stream | Type::Module(_) if class == Class::Object && !matches!(value, Stored::Object(_)) => {
                values::deserialize(value.bytes(), 0)?
                    .with(|object| self.value(class, Stored::Object(object), begin))?
            }
            Type::Module(code) => {
                begin(&mut self.out, kind::MODULE);
                module::write(values::module::type_of(code), ModuleValue::of(value), &mut self.out);
                Some(VERSION)
            }
            Type::Stream => {
                let Stored::Object(object) = value else { return None };
                let stream = Stream::of_object(object)?;
                // Replicas that lack Redis's field TTLs lack idempotent producers too.
                let producers = stream.producers().filter(|_| self.field_ttls == FieldTtls::Redis);
                begin(&mut self.out, producers.map_or(kind::STREAM_LISTPACKS_2, |_| kind::STREAM_LISTPACKS_4));
                stream::write(stream, producers, Listpack::new(self.has_tight_lengths), &mut self.out);
                Some(producers.map_or(VERSION_OF_LISTPACKS, |_| VERSION_OF_PRODUCERS))
            }
        }
    }

    fn is_listpack(&self, elements: Elements<'_>, count: usize) -> bool {
        let mut is_one = self.is_compact && matches!(elements, Elements::Packed(_)) && count <= LISTPACK_ELEMENTS_MAX;
        if is_one {
            elements.each(0, |element| is_one &= element.name.len().max(element.value.len()) < NODE_BYTES);
        }
        is_one
    }

    fn hash(&mut self, fields: Elements<'_>, begin: Begin<'_>) -> Option<u16> {
        let (now_ms, mut count, mut first_ms) = (self.now_ms, 0, None);
        if fields.is_timed() {
            fields.each(now_ms, |field| {
                self.out.spend(1);
                count += 1;
                first_ms = first_ms.into_iter().chain(field.expires_at_ms).min();
            });
        } else {
            count = fields.len(now_ms);
        }
        if count == 0 {
            return None;
        }
        let form = if first_ms.is_some() { self.field_ttls } else { FieldTtls::Omit };
        self.omitted += u64::from(first_ms.is_some() && form == FieldTtls::Omit);
        if form == FieldTtls::Omit && self.is_listpack(fields, count) {
            let mut pack = Listpack::new(self.has_tight_lengths);
            fields.each(now_ms, |field| [field.name, field.value].into_iter().for_each(|text| pack.string(text)));
            begin(&mut self.out, kind::HASH_LISTPACK);
            self.out.binary(pack.finish());
            return Some(VERSION_OF_LISTPACKS);
        }
        let (out, first_ms) = (&mut self.out, first_ms.unwrap_or(0));
        match form {
            FieldTtls::Omit => begin(out, kind::HASH),
            FieldTtls::Valkey => begin(out, kind::HASH_2),
            FieldTtls::Redis => {
                begin(out, kind::HASH_METADATA);
                out.raw(&first_ms.to_le_bytes());
            }
        }
        out.length(count as u64);
        fields.each(now_ms, |field| {
            if form == FieldTtls::Redis {
                out.length(field.expires_at_ms.map_or(0, |at_ms| at_ms - first_ms + 1));
            }
            out.string(field.name);
            out.string(field.value);
            if form == FieldTtls::Valkey {
                out.raw(&field.expires_at_ms.map_or(-1, u64::cast_signed).to_le_bytes());
            }
        });
        Some(if form == FieldTtls::Omit { VERSION } else { VERSION_OF_FIELD_TTLS })
    }

    fn sorted_set(&mut self, members: Elements<'_>, begin: Begin<'_>) -> u16 {
        let count = members.len(0);
        if self.is_listpack(members, count) {
            let mut pack = Listpack::new(self.has_tight_lengths);
            members.ranked(0..count, false, |name, score| {
                pack.string(name);
                pack.string(values::score_text(score).as_bytes());
            });
            begin(&mut self.out, kind::ZSET_LISTPACK);
            self.out.binary(pack.finish());
            return VERSION_OF_LISTPACKS;
        }
        begin(&mut self.out, kind::ZSET_2);
        self.out.length(count as u64);
        // Redis builds its skip list fastest from the highest score down.
        members.ranked(0..count, self.is_compact, |name, score| {
            self.out.string(name);
            self.out.raw(&score.to_le_bytes());
        });
        VERSION
    }

    /// Writes a list as listpacks. Their count comes first, so the elements are visited twice.
    fn quicklist(&mut self, values: Elements<'_>, begin: Begin<'_>) -> u16 {
        let (mut nodes, mut count) = (listpack::Nodes::new(usize::MAX, NODE_BYTES), 0);
        values.each(0, |value| count += u64::from(nodes.begins_with(value.name.len())));
        begin(&mut self.out, kind::LIST_QUICKLIST_2);
        self.out.length(count);
        let (mut nodes, mut pack) =
            (listpack::Nodes::new(usize::MAX, NODE_BYTES), Listpack::new(self.has_tight_lengths));
        let end_node = |pack: &mut Listpack, out: &mut Output<'_>| {
            if !pack.is_empty() {
                out.length(NODE_IS_PACKED);
                out.binary(pack.finish());
                pack.clear();
            }
        };
        values.each(0, |value| {
            if nodes.begins_with(value.name.len()) {
                end_node(&mut pack, &mut self.out);
            }
            // Write a long element as a plain node: that avoids copying it into a listpack, and all Redis versions read
            // it the same way.
            if value.name.len() >= NODE_BYTES {
                self.out.length(NODE_IS_PLAIN);
                self.out.binary(value.name);
            } else {
                pack.string(value.name);
            }
        });
        end_node(&mut pack, &mut self.out);
        VERSION_OF_LISTPACKS
    }
}
