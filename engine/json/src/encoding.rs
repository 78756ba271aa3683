//! The value type of documents, with RedisJSON's RDB fields.

use keyspace::{
    Built, FLAT_BYTES_MAX, FieldReader, FieldWriter, Identity, ModuleType, ModuleValue, SendCommand, Stepper,
};

use crate::meter::Meter;
use crate::{cbor, text};

/// Version 3 is one string of JSON text. RedisJSON since 2.0 and Valkey's module read it.
pub const IDENTITY: Identity = Identity { name: "ReJSON-RL", code: 2, loaded_versions: 2..=4, saved_version: 3 };

/// This version could name a search index after the text.
const VERSION_OF_INDEXES: u16 = 2;
const VERSION_OF_CBOR: u16 = 4;

pub struct Json;

impl ModuleType for Json {
    fn identity(&self) -> &'static Identity {
        &IDENTITY
    }

    fn save(&self, value: ModuleValue<'_>, fields: &mut dyn FieldWriter) {
        fields.string(value.flat());
    }

    fn load(&self, version: u16, fields: &mut dyn FieldReader<'_>, stepper: &Stepper<'_>) -> Option<Built> {
        let (meter, mut input) = (Meter::unlimited(stepper), fields.string()?);
        if version == VERSION_OF_CBOR {
            input = cbor::to_text(&input, &meter)?.into();
        } else if version == VERSION_OF_INDEXES && fields.unsigned()? > 0 {
            fields.string().zip(fields.string())?;
        }
        let parsed = text::parse(Some(&*input).filter(|it| it.len() <= FLAT_BYTES_MAX)?, None, &meter).ok()?;
        (parsed.text.len() <= FLAT_BYTES_MAX).then(|| Built::Packed(to_stored(&parsed.text, &meter)))
    }

    fn rebuild(&self, key: &[u8], value: ModuleValue<'_>, send: SendCommand<'_>) {
        send(&[b"JSON.SET", key, b"$", value.flat()]);
    }
}

/// The flat value with this text in normal form.
#[inline]
pub fn to_stored(text: &[u8], meter: &Meter<'_>) -> Vec<u8> {
    let mut value = IDENTITY.begin_flat(text.len());
    meter.append(&mut value, text);
    value
}
