//! Access to the values of module types.

use item::Key;
use keyspace::{Change, Edit, EditOp, Identity, ModuleChange, ModuleEdit, PackingLimits, SendCommand, Source, Type};
use l1::{Item, Value};

use crate::dataset::{Dataset, payload};
use crate::error::CommandError;

impl Dataset {
    /// The value of a key, for a read command. It is `Source::Missing` if the key does not exist, and `None` if it has
    /// another type.
    #[inline]
    pub fn module_value(&mut self, key: &Key<'_>, of: &Identity) -> Option<Source<'_>> {
        source_of(self.read(key), of)
    }

    /// Like `module_value`, for a command that changes the value. Counts no access, hit or miss.
    #[inline]
    pub fn peek_module_value(&self, key: &Key<'_>, of: &Identity) -> Option<Source<'_>> {
        source_of(self.shards.peek(key), of)
    }

    /// The length of a flat value as it is stored, which may be compressed. It is 0 if the key does not exist, and
    /// `None` if it has another type.
    #[inline]
    pub fn stored_module_bytes(&self, key: &Key<'_>, of: &Identity) -> Option<usize> {
        source_of(self.shards.peek_stored(key), of).map(|source| source.bytes().len())
    }

    /// Changes a module value, and counts an access. Returns true if it has changed.
    #[inline]
    pub fn edit_module(&mut self, key: &Key<'_>, of: &Identity, op: &ModuleEdit<'_>) -> Result<bool, CommandError> {
        // Frees the values that `peek_module_value` has decompressed.
        self.shards.refresh_compression();
        let edit = Edit::new(Type::Module(of.code), EditOp::Module(op), self.now.unix_ms, PackingLimits::NONE);
        let has_changed = self.commit(Change::Edit { key: *key, edit: &edit })?;
        if edit.outcome.get().is_wrong_type { Err(CommandError::WRONG_TYPE) } else { Ok(has_changed) }
    }

    /// Stores a flat value in place of one with `old_bytes`. A shorter one is stored however full memory is.
    #[inline]
    pub fn replace_flat(
        &mut self,
        (key, of): (&Key<'_>, &Identity),
        (old_bytes, value): (usize, Vec<u8>),
        propagate: &dyn Fn(SendCommand<'_>),
    ) -> Result<(), CommandError> {
        let grown_bytes = if value.len() < old_bytes { 0 } else { value.len() };
        payload::with_bytes(value, |value: Value<'_>| {
            self.edit_module(key, of, &ModuleEdit { change: ModuleChange::Replace(value), grown_bytes, propagate })
        })
        .map(drop)
    }
}

#[inline]
fn source_of<'a>(item: Option<Item<'a>>, of: &Identity) -> Option<Source<'a>> {
    let Some(item) = item else { return Some(Source::Missing) };
    (Type::of(&item) == Some(Type::Module(of.code))).then(|| Source::of_module(item.value))
}
