//! The value type of filters: RedisBloom's RDB fields, and the commands that rebuild a large filter.

use keyspace::{Built, FieldReader, FieldWriter, Identity, ModuleType, ModuleValue, SendCommand, Stepper};

use crate::filter::{self, Layer, Summary};

pub const IDENTITY: Identity = Identity { name: "MBbloom--", code: 1, loaded_versions: 1..=4, saved_version: 4 };

const VERSION_OF_OPTIONS: u16 = 2;
const VERSION_OF_EXPANSION: u16 = 4;
const REBUILT_CHUNK_BYTES: usize = 32 * 1024;

pub struct Bloom;

impl ModuleType for Bloom {
    fn identity(&self) -> &'static Identity {
        &IDENTITY
    }

    fn save(&self, value: ModuleValue<'_>, fields: &mut dyn FieldWriter) {
        let (filter, mut start) = (value.pages(), 0);
        let Summary { items, layers, options, expansion } = Summary::of(&filter.head);
        [items, layers as u64, options.into(), expansion.into()].into_iter().for_each(|it| fields.unsigned(it));
        for layer in filter::layers(&filter.head) {
            fields.unsigned(layer.capacity);
            fields.double(layer.error_rate);
            fields.unsigned(layer.hashes.into());
            fields.double(layer.bits_per_item);
            fields.unsigned(layer.bits);
            fields.unsigned(layer.exponent.into());
            fields.joined_string(layer.bytes, &mut filter.parts(start..start + layer.bytes));
            fields.unsigned(layer.items);
            start += layer.bytes;
        }
    }

    fn has_body_in_strings(&self) -> bool {
        true
    }

    fn load(&self, version: u16, fields: &mut dyn FieldReader<'_>, _: &Stepper<'_>) -> Option<Built> {
        let (items, layers) = (fields.unsigned()?, u32::try_from(fields.unsigned()?).ok()? as usize);
        let options = if version >= VERSION_OF_OPTIONS { fields.unsigned()?.try_into().ok()? } else { 0 };
        let expansion = if version >= VERSION_OF_EXPANSION { fields.unsigned()?.try_into().ok()? } else { 2 };
        let mut filter = fields.take_body()?;
        filter.head = Summary { items, layers, options, expansion }.to_head();
        for _ in 0..layers.min(filter::HALVINGS_MAX) {
            let (capacity, error_rate) = (fields.unsigned()?, fields.double()?);
            let (hashes, bits_per_item) = (fields.unsigned()?.try_into().ok()?, fields.double()?);
            let (bits, exponent) = (fields.unsigned()?, fields.unsigned()?.try_into().ok()?);
            let (bytes, items) = (fields.body_part()?, fields.unsigned()?);
            Layer { bytes, bits, items, error_rate, bits_per_item, hashes, capacity, exponent }.write(&mut filter.head);
        }
        filter::body_bytes(&filter.head).map(|_| Built::Object(Box::new(filter)))
    }

    fn rebuild(&self, key: &[u8], value: ModuleValue<'_>, send: SendCommand<'_>) {
        let (filter, mut start, mut chunk) = (value.pages(), 0, Vec::new());
        send(&[b"BF.LOADCHUNK", key, b"1", &filter.head]);
        while let Some(end) = filter::end_of_layer(filter, start) {
            let end = end.min(start + REBUILT_CHUNK_BYTES);
            chunk.clear();
            filter.parts(start..end).for_each(|part| chunk.extend_from_slice(part));
            if chunk.iter().any(|byte| *byte != 0) {
                send(&[b"BF.LOADCHUNK", key, (end + 1).to_string().as_bytes(), &chunk]);
            }
            start = end;
        }
    }
}
