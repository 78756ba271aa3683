//! Round trips of large values through a snapshot: shared while they change, encoded and decoded in bounded chunks.

use item::{Fields, Key};
use l1::{MemoryOptions, ObjectCell, Value};

use super::*;
use crate::changes::Change;
use crate::route::Routing;
use crate::shards::Shards;
use crate::values::{
    Built, Delivery, Edit, EditOp, Elements, Lifetime, PackingLimits, Score, StreamEdit, StreamId, Type,
};

const LIMITS: PackingLimits = PackingLimits { count: 128, bytes: 64, numbers: 512 };
const TYPES: [Type; 5] = [Type::Hash, Type::Set, Type::SortedSet, Type::List, Type::Stream];
const NOW_MS: u64 = 1_000_000;

fn shards() -> Shards {
    let mut shards = Shards::new(4, [0, 1], Routing::with_seed(7), MemoryOptions::default()).unwrap();
    shards.begin_tick(NOW_MS);
    shards
}

fn key(shards: &Shards) -> Key<'static> {
    shards.key_of(shards.keyspace(0), b"key")
}

fn edit(shards: &mut Shards, kind: Type, op: EditOp<'_>) {
    let limits = if kind == Type::Stream { PackingLimits { count: 100, bytes: 4096, numbers: 0 } } else { LIMITS };
    shards.commit(Change::Edit { key: key(shards), edit: &Edit::new(kind, op, NOW_MS, limits) }).unwrap();
}

/// Numbers, short names and a few long ones.
fn name(number: u64) -> Vec<u8> {
    match number % 1000 {
        999 => format!("{number:x}").repeat(if number == 999 { 5000 } else { 700 }),
        _ if number.is_multiple_of(3) => (number as i64 * -999_331).to_string(),
        _ => format!("element:{number}"),
    }
    .into_bytes()
}

fn add(shards: &mut Shards, kind: Type, number: u64) {
    let (name, score) = (name(number), Score::new(number as f64 / 8.0));
    let lifetime =
        if kind == Type::Hash && number % 7 == 6 { Lifetime::Until(2 * NOW_MS + number) } else { Lifetime::Forever };
    let value = match kind {
        Type::List => return edit(shards, kind, EditOp::Splice { at: usize::MAX, removed: 0, added: &[&name] }),
        Type::Stream => {
            let (id, group, consumer) =
                (StreamId { ms: number + 1, seq: 0 }, &b"group"[..], &[b'a' + number as u8 % 3][..]);
            let ops = [
                StreamEdit::Add { id, fields: &[if number % 9 == 8 { b"other" } else { b"field" }, &name] },
                StreamEdit::SetGroup { group, last_id: id, read: Some(number + 1) },
                StreamEdit::TouchConsumer { group, consumer, seen_ms: NOW_MS, is_active: true },
                StreamEdit::Deliver { group, consumer, entries: &[Delivery { id, delivered_ms: number, count: 1 }] },
            ];
            return edit(shards, kind, EditOp::Stream(&ops));
        }
        Type::Hash => &name[..],
        Type::SortedSet => score.as_bytes(),
        Type::Set | Type::String | Type::Module(_) => &[],
    };
    edit(shards, kind, EditOp::Put { elements: &[(&name, Value::Inline(value))], lifetime });
}

fn remove(shards: &mut Shards, kind: Type, number: u64) {
    let ids = [StreamId { ms: number + 1, seq: 0 }];
    match kind {
        Type::List => edit(shards, kind, EditOp::Splice { at: number as usize / 2, removed: 1, added: &[] }),
        Type::Stream => edit(
            shards,
            kind,
            EditOp::Stream(&[StreamEdit::Delete(&ids), StreamEdit::Acknowledge { group: b"group", ids: &ids }]),
        ),
        _ => edit(shards, kind, EditOp::Remove(&[&name(number)])),
    }
}

/// The key's elements, in an order that does not depend on the encoding.
fn content(shards: &Shards) -> Vec<(Vec<u8>, Vec<u8>, Option<u64>)> {
    let (item, mut content) = (shards.peek(&key(shards)).unwrap(), Vec::new());
    let Some(elements) = Elements::of_any(&item) else {
        let mut dump = Vec::new();
        write(&item, 0, &mut dump);
        return vec![(dump, Vec::new(), None)];
    };
    elements.each(0, |element| content.push((element.name.to_vec(), element.value.to_vec(), element.expires_at_ms)));
    if elements.kind() != Type::List {
        content.sort();
    }
    content
}

fn pieces(shards: &mut Shards) -> Vec<Piece> {
    let mut pieces = Vec::new();
    while !shards.advance_snapshot(usize::MAX) {
        pieces.extend(shards.observers.take_snapshot());
    }
    pieces.extend(shards.observers.take_snapshot());
    pieces
}

/// Loads the one key of a file in chunks; returns the length of the longest.
fn load(file: &[u8], into: &mut Shards) -> usize {
    let target = DecodeOptions { now_ms: NOW_MS, seed: 3, limits: &|_| LIMITS };
    let (mut parts, mut chunks) = (FileParser::new(file).unwrap(), Vec::new());
    while let Some(part) = parts.next_in_chunks(&mut |_, chunk| chunks.push(chunk)).unwrap() {
        if let FileEntry::Item { value, .. } = part {
            chunks.push(value);
        }
    }
    let mut decoder = Decoder::begin(&chunks[0], target);
    chunks[1..].iter().for_each(|chunk| decoder.feed(chunk));
    assert!(match decoder.finish().unwrap() {
        Built::Packed(bytes) =>
            into.load(0, b"key", Value::Inline(&bytes), Fields { class: item::Class::Packed, ..Fields::STRING }),
        Built::Object(object) => into.load(
            0,
            b"key",
            Value::Object(&ObjectCell::new(object)),
            Fields { class: item::Class::Object, ..Fields::STRING }
        ),
        other => panic!("{other:?}"),
    });
    chunks.iter().map(Vec::len).max().unwrap()
}

#[test]
fn a_collection_is_saved_as_it_was_while_it_changes_and_loads_in_bounded_chunks() {
    let forms = [(true, FieldTtls::Redis), (false, FieldTtls::Valkey)];
    for (kind, count) in TYPES.into_iter().flat_map(|kind| [2, 100, 200, 30_000].map(|count| (kind, count))) {
        let mut source = shards();
        (0..count).for_each(|number| add(&mut source, kind, number));
        let expected = content(&source);
        source.begin_snapshot(1, Vec::new());
        (count..count * 2).for_each(|number| add(&mut source, kind, number));
        (0..count).step_by(2).for_each(|number| remove(&mut source, kind, number));
        let pieces = pieces(&mut source);
        assert!(pieces.iter().map(Piece::weight).sum::<usize>() < 1_100_000, "{kind:?} was copied");
        for (compresses, field_ttls) in forms {
            let mut encoder = Encoder::new(Options { compresses, field_ttls, has_tight_lengths: compresses });
            let mut is_bounded = |chunk: &[u8]| if chunk.len() < 70_000 { Ok(()) } else { Err(chunk.len()) };
            assert_eq!(pieces.iter().try_for_each(|piece| encoder.encode(piece, &mut is_bounded)), Ok(()));
            let mut loaded = shards();
            let longest = load(
                &Encoder::new(Options { compresses, field_ttls, has_tight_lengths: compresses }).file(&pieces),
                &mut loaded,
            );
            assert!(longest < 50_000, "{kind:?}: a chunk of {longest} bytes");
            assert!(content(&loaded) == expected, "{kind:?} of {count}, {field_ttls:?}");
            // A loaded value must accept edits like one built by commands.
            (count..count * 2).for_each(|number| add(&mut loaded, kind, number));
            (0..count).step_by(2).for_each(|number| remove(&mut loaded, kind, number));
            assert!(content(&loaded) == content(&source), "{kind:?} of {count} after changes");
        }
    }
}

#[test]
fn a_string_is_compressed_whatever_its_length_and_only_where_that_pays() {
    let mut random = crate::random::Random::new(1);
    for (length, letters, is_shorter) in
        [(20, 1, false), (500, 1, true), (500, 256, false), (3 << 20, 3, true), (3 << 20, 256, false)]
    {
        let (mut source, value) = (shards(), (0..length).map(|_| random.below(letters) as u8).collect::<Vec<u8>>());
        assert!(source.load(0, b"key", Value::Inline(&value), Fields::STRING));
        source.begin_snapshot(1, Vec::new());
        let file = Encoder::new(Options { compresses: true, ..Options::default() }).file(&pieces(&mut source));
        let mut parts = FileParser::new(&file[..]).unwrap();
        parts.next().unwrap();
        let Some(FileEntry::Item { value: written, .. }) = parts.next().unwrap() else { panic!("there is one key") };
        assert_eq!((written.len() < length, written.len() <= length + 6), (is_shorter, true), "{length}");
        assert!(read(&written, 0) == Some(Loaded::String(value)));
    }
}

#[test]
fn fields_are_kept_without_their_ttls_for_a_reader_that_knows_none() {
    let (mut source, mut loaded) = (shards(), shards());
    (0..20).for_each(|number| add(&mut source, Type::Hash, number));
    source.begin_snapshot(1, Vec::new());
    let (pieces, options) =
        (pieces(&mut source), Options { compresses: true, field_ttls: FieldTtls::Omit, ..Options::default() });
    load(&Encoder::new(options).file(&pieces), &mut loaded);
    let expected: Vec<_> = content(&source).into_iter().map(|(name, value, _)| (name, value, None)).collect();
    assert_eq!(content(&loaded), expected);
    let mut encoder = Encoder::new(options);
    assert_eq!((encoder.encode(&pieces[0], &mut |_| Err("full")), encoder.omitted_ttls()), (Err("full"), 1));
}

#[test]
fn unknown_pinion_aux_fields_are_rejected_by_name() {
    for (note, error) in [
        (("pinion-format", "2"), "newer Pinion: it has pinion-format 2, and this version reads up to 1"),
        (("pinion-marks", "\x09\x01x"), "pinion-marks field"),
        (("mc-flags", "five"), "mc-flags field"),
    ] {
        let head = Encoder::new(Options::default()).head(&[("made-by", "a test"), note]);
        let mut parts = FileParser::new(&head[..]).unwrap();
        let found = parts.next().unwrap_err().to_string();
        assert!(found.contains(error), "{found}");
        assert_eq!(parts.aux_field("made-by"), Some(&b"a test"[..]));
    }
}
