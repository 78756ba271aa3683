//! The open value type: a value whose meaning another crate knows. To clients it is the value of a Redis module.
//!
//! ```text
//!   flat    | MODULE_MARK | code | 0 | 0 | content |      stored, compressed and evicted like a string
//!   paged   `Pages`                                       changed in place, and shared page by page
//! ```
//!
//! Both forms are bytes, so memory accounts, defragmentation, the SSD tier and copies need no help from the type. It
//! provides only what Redis defines: its RDB encoding, and the commands that build a value.

use std::borrow::Cow;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::OnceLock;

use item::{MODULE_HEADER_BYTES, MODULE_MARK};
use l1::{Item, Stored, Value};

use super::{Built, Pages, Source};
use crate::stepper::Stepper;

/// The longest content of a flat value.
pub const FLAT_BYTES_MAX: usize = 1 << 30;

/// What identifies a type in files.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The name that TYPE reports and RDB files contain: nine letters, digits, `-` or `_`.
    pub name: &'static str,
    /// Its number on the SSD. It is never changed or reused.
    pub code: u8,
    /// The versions of its RDB encoding that `ModuleType::load` reads.
    pub loaded_versions: RangeInclusive<u16>,
    /// The version that `ModuleType::save` writes.
    pub saved_version: u16,
}

/// A value type beyond Redis's core types.
pub trait ModuleType: Sync {
    /// Its name and numbers.
    fn identity(&self) -> &'static Identity;

    /// Encodes a value for snapshots, full syncs and DUMP. May run on any thread.
    fn save(&self, value: ModuleValue<'_>, fields: &mut dyn FieldWriter);

    /// Decodes a value from untrusted fields, or returns `None`. It may allocate only a bounded multiple of the input.
    fn load(&self, version: u16, fields: &mut dyn FieldReader<'_>, stepper: &Stepper<'_>) -> Option<Built>;

    /// True for a paged type whose strings, in their order, are its body. They go into the pages as they arrive, so a
    /// load needs no second copy. `load` gets them from `FieldReader::body_part` and `FieldReader::take_body`.
    fn has_body_in_strings(&self) -> bool {
        false
    }

    /// Sends the commands that create a large value under a missing key, on a replica or the target of a migration.
    fn rebuild(&self, key: &[u8], value: ModuleValue<'_>, send: SendCommand<'_>);
}

/// Takes one command.
pub type SendCommand<'a> = &'a mut dyn FnMut(&[&[u8]]);

/// Writes the fields of a module value, like `RedisModule_SaveUnsigned` and its relatives.
#[allow(missing_docs, reason = "each writes what it is named after")]
pub trait FieldWriter {
    fn unsigned(&mut self, number: u64);
    fn double(&mut self, number: f64);
    fn string(&mut self, bytes: &[u8]);
    /// Writes one string of `length` bytes that is given in parts.
    fn joined_string(&mut self, length: usize, parts: &mut dyn Iterator<Item = &[u8]>);
}

/// Reads what a `FieldWriter` has written. Each method returns `None` if the next field is of another kind.
#[allow(missing_docs, reason = "each reads what it is named after")]
pub trait FieldReader<'a> {
    fn unsigned(&mut self) -> Option<u64>;
    fn double(&mut self) -> Option<f64>;
    fn string(&mut self) -> Option<Cow<'a, [u8]>>;
    /// The length of a string that is part of the body; see `ModuleType::has_body_in_strings`.
    fn body_part(&mut self) -> Option<usize> {
        None
    }
    /// All parts of the body, with an empty head.
    fn take_body(&mut self) -> Option<Pages> {
        None
    }
}

static TYPES: OnceLock<Vec<&'static dyn ModuleType>> = OnceLock::new();

/// Registers the types of the process. Only the first call has an effect.
///
/// # Panics
/// If a name is invalid, or two types have the same code or name.
pub fn register_types(types: Vec<&'static dyn ModuleType>) {
    for (at, Identity { name, code, .. }) in types.iter().map(|it| it.identity()).enumerate() {
        assert!(name.len() == 9 && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it)), "{name}");
        assert!(types[..at].iter().all(|it| it.identity().code != *code && it.identity().name != *name), "{name}");
    }
    TYPES.get_or_init(|| types);
}

/// The registered types.
pub fn module_types() -> &'static [&'static dyn ModuleType] {
    TYPES.get().map_or(&[], Vec::as_slice)
}

#[cold]
pub(crate) fn find_type(code: u8) -> Option<&'static dyn ModuleType> {
    module_types().iter().copied().find(|it| it.identity().code == code)
}

/// The type of a `Type::Module`.
pub(crate) fn type_of(code: u8) -> &'static dyn ModuleType {
    find_type(code).expect("a value of an unregistered type counts as corrupt")
}

impl Identity {
    /// Begins a flat value, with room for exactly `content_bytes` more.
    #[inline]
    pub fn begin_flat(&self, content_bytes: usize) -> Vec<u8> {
        let mut value = Vec::with_capacity(MODULE_HEADER_BYTES + content_bytes);
        value.extend_from_slice(&header(self.code));
        value
    }
}

pub(super) fn header(code: u8) -> [u8; MODULE_HEADER_BYTES] {
    [MODULE_MARK, code, 0, 0]
}

/// A value of a module type.
#[derive(Clone, Copy, Debug)]
pub enum ModuleValue<'a> {
    /// The content of a flat value.
    Flat(&'a [u8]),
    /// A paged value.
    Paged(&'a Pages),
}

impl<'a> ModuleValue<'a> {
    /// Views a value that is known to have a module type, and is neither compressed nor serialized.
    pub(crate) fn of(value: Stored<'a>) -> ModuleValue<'a> {
        match Source::of_module(value) {
            Source::Pages(pages) => ModuleValue::Paged(pages),
            flat => ModuleValue::Flat(flat.flat()),
        }
    }

    /// Like `of`, for an item.
    pub fn of_item(item: &Item<'a>) -> ModuleValue<'a> {
        ModuleValue::of(item.value)
    }

    /// The content of a value that is known to be flat.
    pub fn flat(self) -> &'a [u8] {
        let ModuleValue::Flat(content) = self else { unreachable!("the type has flat values") };
        content
    }

    /// A value that is known to be paged.
    pub fn pages(self) -> &'a Pages {
        let ModuleValue::Paged(pages) = self else { unreachable!("the type has paged values") };
        pages
    }
}

/// A change of a module value. The key keeps its TTL.
pub struct ModuleEdit<'a> {
    /// What happens to the value.
    pub change: ModuleChange<'a>,
    /// The memory that it needs. With 0 the edit succeeds however full memory is, and creates no key.
    pub grown_bytes: usize,
    /// Sends the commands that repeat the change on a replica. Called afterwards, and only if there is a journal.
    pub propagate: &'a dyn Fn(SendCommand<'_>),
}

/// See `ModuleEdit::change`.
pub enum ModuleChange<'a> {
    /// Stores a flat value from `Identity::begin_flat`, or `Pages`.
    Replace(Value<'a>),
    /// Changes a paged value, and returns true if it has. Called at most once.
    InPlace(&'a dyn Fn(&mut Pages) -> bool),
}

impl ModuleEdit<'_> {
    /// How much the edit itself evicts. New pages take no memory yet, so background eviction makes the room for most.
    pub(super) fn evicted_bytes(&self) -> usize {
        const PAGED_BYTES_MAX: usize = 256 * 1024;
        match self.change {
            ModuleChange::Replace(Value::Inline(_) | Value::Large(_)) => self.grown_bytes,
            ModuleChange::Replace(Value::Object(_)) | ModuleChange::InPlace(_) => self.grown_bytes.min(PAGED_BYTES_MAX),
        }
    }
}

impl fmt::Debug for ModuleEdit<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ModuleEdit").field("grown_bytes", &self.grown_bytes).finish()
    }
}
