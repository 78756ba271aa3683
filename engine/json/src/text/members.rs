//! An index of an object's members, and the rewrites that need one: merges, and the removal of duplicate names.

use super::compare::order_of_bytes;
use super::{Kind, Place, Value};

/// The members of an object, numbered in their order.
pub struct Members<'a> {
    object: Value<'a>,
    places: Vec<Place>,
    /// Their numbers, by name.
    sorted: Vec<u32>,
}

impl<'a> Members<'a> {
    pub fn of(object: Value<'a>) -> Members<'a> {
        let (meter, mut places) = (object.meter, Vec::new());
        object.children().for_each(|child| meter.push(&mut places, child.place));
        let name = |number: usize| object.at(places[number]).name();
        let sorted = meter.order(places.len(), |a, b| order_of_bytes(name(a), name(b), meter));
        Members { object, places, sorted }
    }

    pub fn get(&self, number: usize) -> Value<'a> {
        self.object.at(self.places[number])
    }

    /// The numbers of the members with this quoted name.
    fn named(&self, name: &[u8]) -> &[u32] {
        let order = |number: &u32| order_of_bytes(self.get(*number as usize).name(), name, self.object.meter);
        let rest = &self.sorted[self.sorted.partition_point(|it| order(it).is_lt())..];
        &rest[..rest.partition_point(|it| order(it).is_eq())]
    }

    /// The number of the first member with this quoted name.
    pub fn find(&self, name: &[u8]) -> Option<usize> {
        self.named(name).first().map(|number| *number as usize)
    }
}

/// Appends the comma before a child unless it is the first, and the name of a member.
fn begin_child(child: Value<'_>, into: &mut Vec<u8>) {
    if !matches!(into.last(), Some(b'[' | b'{')) {
        child.meter.push(into, b',');
    }
    child.meter.append(into, &child.text[child.place.member as usize..child.start()]);
}

/// A copy of a value in which each name has the place of its first occurrence, and the value of its last.
pub(super) fn without_duplicates(value: Value<'_>) -> Vec<u8> {
    fn write(value: Value<'_>, into: &mut Vec<u8>) {
        let members = match value.kind() {
            Kind::Object => Some(Members::of(value)),
            Kind::Array => None,
            _ => return value.meter.append(into, value.bytes()),
        };
        value.meter.push(into, value.onward()[0]);
        for (number, child) in value.children().enumerate() {
            let kept = members.as_ref().map_or(Some(child), |members| {
                let same = members.named(child.name());
                (same[0] as usize == number).then(|| members.get(same[same.len() - 1] as usize))
            });
            if let Some(kept) = kept {
                begin_child(child, into);
                write(kept, into);
            }
        }
        value.meter.push(into, if members.is_some() { b'}' } else { b']' });
    }
    let mut text = Vec::with_capacity(value.text.len());
    write(value, &mut text);
    text
}

/// Appends the result of a JSON merge patch (RFC 7396).
pub fn merge(target: Option<Value<'_>>, patch: Value<'_>, into: &mut Vec<u8>) {
    let meter = patch.meter;
    if patch.kind() != Kind::Object {
        return meter.append(into, patch.bytes());
    }
    let changes = Members::of(patch);
    let mut is_applied = vec![false; changes.places.len()];
    let apply = |old: Option<Value<'_>>, change: Value<'_>, into: &mut Vec<u8>| {
        if change.kind() != Kind::Null {
            begin_child(change, into);
            merge(old, change, into);
        }
    };
    meter.push(into, b'{');
    for old in target.filter(|it| it.kind() == Kind::Object).into_iter().flat_map(Value::children) {
        if let Some(number) = changes.find(old.name()) {
            is_applied[number] = true;
            apply(Some(old), changes.get(number), into);
        } else {
            begin_child(old, into);
            meter.append(into, old.bytes());
        }
    }
    for (number, is_applied) in is_applied.into_iter().enumerate() {
        meter.scan(0);
        if !is_applied {
            apply(None, changes.get(number), into);
        }
    }
    meter.push(into, b'}');
}
