//! TAG, which marks a key so that INVALIDATE can delete it.

use interface::spec::{ACCESS_UPDATE, Keys, Spec, category, flag};
use interface::{Call, CommandError, Dataset};
use item::{Marks, TAGS_MAX, Tag};
use keyspace::{Change, tag_of};
use protocol::Reply;

const _: () = assert!(TAGS_MAX == 31, "the error text states this limit");

/// Adds the tag for `name` unless it is already present.
pub fn add_tag(tags: &mut Vec<Tag>, name: &[u8]) -> Result<(), CommandError> {
    tags.extend(Some(tag_of(name)).filter(|tag| !tags.contains(tag)));
    if tags.len() <= TAGS_MAX { Ok(()) } else { Err(CommandError::text("ERR a key can have at most 31 tags")) }
}

pub(crate) const TAG: Spec = Spec {
    name: "tag",
    arity: -3,
    syntax: "key tag [tag ...]",
    flags: flag::WRITE | flag::DENYOOM | flag::FAST,
    categories: category::KEYSPACE,
    keys: Keys::one(ACCESS_UPDATE),
    group: "generic",
    summary: "Adds tags to a key, so that INVALIDATE can delete it by tag.",
    ..Spec::PLAIN
};

pub(crate) fn tag(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let key = call.key();
    let Some(marks) = dataset.shards.get(&key).map(|item| item.record.marks()) else {
        reply.integer(0);
        return Ok(());
    };
    let mut tags = marks.tags.to_vec();
    call.args_from(2).iter().try_for_each(|name| add_tag(&mut tags, name.bytes()))?;
    let has_all = tags.len() == marks.tags.len();
    let block = Marks { tags: &tags, ..marks }.write(&mut dataset.scratch);
    reply.integer(i64::from(has_all || dataset.shards.commit(Change::Mark { key, block })?));
    Ok(())
}
