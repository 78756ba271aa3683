//! Builds a paged module value whose strings are its body. A chunk may end anywhere inside a plain string.

use std::borrow::Cow;
use std::collections::VecDeque;

use l1::Object;

use super::module::{TypeId, tag};
use super::reader::Reader;
use crate::stepper::Stepper;
use crate::values::{Built, FieldReader, ModuleType, Pages};

enum Field {
    Unsigned(u64),
    Double(f64),
    BodyPart(usize),
}

pub(super) struct PagedDecoder {
    of: &'static dyn ModuleType,
    version: u16,
    fields: VecDeque<Field>,
    body: Pages,
    /// What has yet to arrive of the current string.
    missing_bytes: u64,
    /// Set by the last tag.
    value: Option<Built>,
}

impl PagedDecoder {
    /// `None` unless the type has its body in its strings.
    pub fn new(id: TypeId) -> Option<PagedDecoder> {
        let of = id.readable().filter(|it| it.has_body_in_strings())?;
        let body = Pages::new(of.identity(), Vec::new());
        Some(PagedDecoder { of, version: id.version(), fields: VecDeque::new(), body, missing_bytes: 0, value: None })
    }

    /// Reads one field, or the next part of a string.
    pub fn step(&mut self, reader: &mut Reader<'_>, stepper: &Stepper<'_>) -> Option<()> {
        if self.missing_bytes > 0 {
            let part = reader.slice(self.missing_bytes.min(reader.len() as u64))?;
            self.missing_bytes -= part.len() as u64;
            reader.check_size(part.len() <= reader.inflated_bytes_max)?;
            self.append(part, stepper);
            return Some(());
        }
        let field = match reader.length().filter(|_| self.value.is_none())? {
            tag::UNSIGNED => Field::Unsigned(reader.length()?),
            tag::DOUBLE => Field::Double(f64::from_le_bytes(reader.take()?)),
            tag::STRING => match reader.plain_length() {
                Some(bytes) => {
                    self.missing_bytes = bytes;
                    Field::BodyPart(usize::try_from(bytes).ok()?)
                }
                None => {
                    let part = reader.string()?;
                    self.append(&part, stepper);
                    Field::BodyPart(part.len())
                }
            },
            tag::END => {
                let (of, version) = (self.of, self.version);
                self.value = of.load(version, self, stepper).filter(|_| self.fields.is_empty());
                return self.value.as_ref().map(drop);
            }
            _ => return None,
        };
        self.fields.push_back(field);
        Some(())
    }

    fn append(&mut self, part: &[u8], stepper: &Stepper<'_>) {
        let start = self.body.body_bytes();
        self.body.grow(part.len());
        self.body.write(start, part, stepper);
    }

    pub fn held_bytes(&self) -> usize {
        self.body.held_bytes() + self.fields.capacity() * size_of::<Field>()
    }

    pub fn finish(self) -> Option<Built> {
        self.value
    }
}

impl<'a> FieldReader<'a> for PagedDecoder {
    fn unsigned(&mut self) -> Option<u64> {
        if let Field::Unsigned(number) = self.fields.pop_front()? { Some(number) } else { None }
    }

    fn double(&mut self) -> Option<f64> {
        if let Field::Double(number) = self.fields.pop_front()? { Some(number) } else { None }
    }

    fn string(&mut self) -> Option<Cow<'a, [u8]>> {
        None
    }

    fn body_part(&mut self) -> Option<usize> {
        if let Field::BodyPart(bytes) = self.fields.pop_front()? { Some(bytes) } else { None }
    }

    fn take_body(&mut self) -> Option<Pages> {
        Some(std::mem::replace(&mut self.body, Pages::new(self.of.identity(), Vec::new())))
    }
}
