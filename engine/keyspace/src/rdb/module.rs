//! The encoding of module values.
//!
//! ```text
//!   | type ID | tag | field | tag | field | ... | END |       the ID: nine letters of 6 bits, and 10 bits of version
//! ```

use std::borrow::Cow;

use super::kind;
use super::output::Output;
use super::reader::Reader;
use crate::stepper::Stepper;
use crate::values::{Built, FieldReader, FieldWriter, ModuleType, ModuleValue, module_types};

const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;

pub(super) mod tag {
    pub const END: u64 = 0;
    pub const SIGNED: u64 = 1;
    pub const UNSIGNED: u64 = 2;
    pub const FLOAT: u64 = 3;
    pub const DOUBLE: u64 = 4;
    pub const STRING: u64 = 5;
}

/// The type and the version of its encoding.
#[derive(Clone, Copy)]
pub(super) struct TypeId(pub u64);

impl TypeId {
    fn letters(self) -> [u8; 9] {
        std::array::from_fn(|at| LETTERS[(self.0 >> VERSION_BITS >> (6 * (8 - at)) & 0x3F) as usize])
    }

    pub fn version(self) -> u16 {
        (self.0 % (1 << VERSION_BITS)) as u16
    }

    fn registered(self) -> Option<&'static dyn ModuleType> {
        module_types().iter().copied().find(|it| it.identity().name.as_bytes() == self.letters())
    }

    /// The type, if it reads this version.
    pub fn readable(self) -> Option<&'static dyn ModuleType> {
        self.registered().filter(|it| it.identity().loaded_versions.contains(&self.version()))
    }

    /// The name for messages. It includes the version if only that is unknown.
    pub fn name(self) -> String {
        let name = String::from_iter(self.letters().map(char::from));
        match self.registered().is_some() && self.readable().is_none() {
            true => format!("{name} in encoding version {}", self.version()),
            false => name,
        }
    }
}

/// If an encoded value has a module type that this server cannot read, the name of that.
pub fn unreadable_module(value: &[u8]) -> Option<String> {
    let id = TypeId(Reader::new(value.strip_prefix(&[kind::MODULE])?).length()?);
    id.readable().is_none().then(|| id.name())
}

/// Writes what follows the type code of a value.
pub(super) fn write(of: &dyn ModuleType, value: ModuleValue<'_>, out: &mut Output<'_>) {
    let letters = of.identity().name.bytes().filter_map(|byte| LETTERS.iter().position(|it| *it == byte));
    let name = letters.fold(0, |name, letter| name << 6 | letter as u64);
    out.length(name << VERSION_BITS | u64::from(of.identity().saved_version));
    of.save(value, out);
    out.length(tag::END);
}

/// Reads what `write` has written after the ID.
pub(super) fn read(id: TypeId, reader: &mut Reader<'_>, stepper: &Stepper<'_>) -> Option<Built> {
    let built = id.readable()?.load(id.version(), reader, stepper)?;
    (reader.length()? == tag::END).then_some(built)
}

impl FieldWriter for Output<'_> {
    fn unsigned(&mut self, number: u64) {
        self.length(tag::UNSIGNED);
        self.length(number);
    }

    fn double(&mut self, number: f64) {
        self.length(tag::DOUBLE);
        self.raw(&number.to_le_bytes());
    }

    fn string(&mut self, bytes: &[u8]) {
        self.length(tag::STRING);
        self.binary(bytes);
    }

    fn joined_string(&mut self, length: usize, parts: &mut dyn Iterator<Item = &[u8]>) {
        self.length(tag::STRING);
        self.length(length as u64);
        parts.for_each(|part| self.raw(part));
    }
}

impl<'a> FieldReader<'a> for Reader<'a> {
    fn unsigned(&mut self) -> Option<u64> {
        (self.length()? == tag::UNSIGNED).then(|| self.length())?
    }

    fn double(&mut self) -> Option<f64> {
        (self.length()? == tag::DOUBLE).then(|| self.take().map(f64::from_le_bytes))?
    }

    fn string(&mut self) -> Option<Cow<'a, [u8]>> {
        (self.length()? == tag::STRING).then(|| Reader::string(self))?
    }
}
