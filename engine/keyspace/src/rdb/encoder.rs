//! Encodes the pieces of a snapshot as an RDB file, in chunks of bounded size. Runs on a background thread.
//!
//! Invariant: besides the current chunk, the encoder holds one listpack, whatever the size of a value.

use compression::{Checkpoint, Dictionary};
use item::Fields;

use super::file::{self, Check, DICTIONARY_AUX, FLAGS_AUX, MARKS_AUX, SSD_AUX, UPDATE_AUX};
use super::opcode;
use super::output::{Compression, Output};
use super::piece::{Entry, Piece};
use super::writer::Writer;

/// How hashes with field TTLs are encoded. No encoding is understood by all readers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FieldTtls {
    /// For Pinion, and Redis since 7.4.
    #[default]
    Redis,
    /// For Valkey since 9.0; the file has Valkey's header.
    Valkey,
    /// For all other readers: the fields without their TTLs.
    Omit,
}

/// Options for writing an RDB file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// Strings and listpacks are compressed with LZF: the setting `rdbcompression`.
    pub compresses: bool,
    /// The encoding of hash field TTLs.
    pub field_ttls: FieldTtls,
    /// Set if the file is for Redis 8 or Valkey 9 rather than Redis 7. These versions disagree on the listpack encoding
    /// of a string of exactly 16,378 or 2,097,146 bytes; only streams put strings that long into listpacks. Pinion
    /// reads both forms.
    pub has_tight_lengths: bool,
}

/// Encodes one RDB file.
pub struct Encoder {
    options: Options,
    compression: Option<Compression>,
    buffer: Vec<u8>,
    database: Option<usize>,
    omitted_ttls: u64,
    /// `None` if the file carries no dictionaries.
    dictionaries: Option<WrittenDictionaries>,
}

impl Encoder {
    /// Creates an encoder for one file.
    pub fn new(options: Options) -> Encoder {
        let compression = options.compresses.then(Compression::new);
        Encoder { options, compression, buffer: Vec::new(), database: None, omitted_ttls: 0, dictionaries: None }
    }

    /// The start of the file: the header and the given AUX fields.
    pub fn head(&self, notes: &[(&str, &str)]) -> Vec<u8> {
        let mut head =
            if self.options.field_ttls == FieldTtls::Valkey { file::VALKEY_HEAD } else { file::HEAD }.to_vec();
        file::write_aux_fields(&[(file::FORMAT_AUX, &file::FORMAT.to_string())], &mut head);
        file::write_aux_fields(notes, &mut head);
        head
    }

    /// Encodes a piece and passes it to `sink` in chunks of about 64 KiB.
    ///
    /// # Errors
    /// Returns the first error of `sink`, which is not called again.
    pub fn encode<E>(&mut self, piece: &Piece, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut result = Ok(());
        let mut take = |chunk: &[u8]| {
            result = sink(chunk);
            result.is_ok()
        };
        let out = Output::chunked(&mut self.buffer, &mut take, self.compression.as_mut());
        let Options { field_ttls, has_tight_lengths, .. } = self.options;
        let mut writer =
            Writer { out, now_ms: piece.now_ms, is_compact: true, field_ttls, has_tight_lengths, omitted: 0 };
        if let Some(checkpoint) = &piece.checkpoint {
            self.dictionaries.get_or_insert_with(|| WrittenDictionaries::begin(&mut writer.out, checkpoint));
        }
        for entry in piece.entries() {
            match entry {
                Entry::Raw(bytes) => writer.out.raw(bytes),
                Entry::Item { database, record, value, is_on_ssd } => {
                    if self.database.replace(database) != Some(database) {
                        writer.out.byte(opcode::DATABASE);
                        writer.out.length(database as u64);
                    }
                    let (fields, plain) = (record.fields(), piece.decompress(record));
                    let value = plain.as_ref().map_or(value, |(_, plain)| l1::Stored::Inline(plain));
                    if let Some((written, (dictionary, _))) = self.dictionaries.as_mut().zip(plain.as_ref()) {
                        written.name(&mut writer.out, dictionary);
                    }
                    writer.value(fields.class, value, &|out, kind| {
                        if is_on_ssd {
                            file::write_aux_field(out, SSD_AUX, b"1");
                        }
                        begin_item(out, kind, record.key(), fields);
                    });
                }
            }
        }
        writer.out.flush();
        self.omitted_ttls += writer.omitted;
        result
    }

    /// Hashes that were written without the TTLs of their fields, under `FieldTtls::Omit`.
    pub fn omitted_ttls(&self) -> u64 {
        self.omitted_ttls
    }

    /// Encodes these pieces as a complete file in memory.
    pub fn file(mut self, pieces: &[Piece]) -> Vec<u8> {
        let mut file = self.head(&[]);
        for piece in pieces {
            let Ok(()) = self.encode(piece, &mut |chunk| {
                file.extend_from_slice(chunk);
                Ok::<(), std::convert::Infallible>(())
            });
        }
        let mut check = Check::default();
        check.add(&file);
        file.extend_from_slice(&check.end());
        file
    }
}

/// The IDs of the compression dictionaries in a file so far.
struct WrittenDictionaries {
    /// Those that their families use unless a key names another.
    current: Vec<u32>,
    others: Vec<u32>,
}

impl WrittenDictionaries {
    fn begin(out: &mut Output<'_>, checkpoint: &Checkpoint) -> WrittenDictionaries {
        checkpoint.updates().for_each(|update| file::write_aux_field(out, UPDATE_AUX, &update));
        WrittenDictionaries { current: checkpoint.ids(), others: Vec::new() }
    }

    /// Writes what a reader needs to compress the next key's value with `dictionary`.
    fn name(&mut self, out: &mut Output<'_>, dictionary: &Dictionary) {
        let id = dictionary.id();
        if self.current.contains(&id) {
            return;
        }
        if !self.others.contains(&id) {
            self.others.push(id);
            file::write_aux_field(out, UPDATE_AUX, &dictionary.to_update());
        }
        file::write_aux_field(out, DICTIONARY_AUX, id.to_string().as_bytes());
    }
}

/// Writes an item's AUX fields, expiry time, type and key.
fn begin_item(out: &mut Output<'_>, kind: u8, key: &[u8], Fields { expires_at_ms, flags, block, .. }: Fields<'_>) {
    if flags != 0 {
        file::write_aux_field(out, FLAGS_AUX, flags.to_string().as_bytes());
    }
    if !block.bytes().is_empty() {
        file::write_aux_field(out, MARKS_AUX, block.bytes());
    }
    if let Some(at_ms) = expires_at_ms {
        out.byte(opcode::EXPIRY_MS);
        out.raw(&at_ms.to_le_bytes());
    }
    out.byte(kind);
    out.string(key);
}
