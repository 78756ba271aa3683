//! Edits: an operation on each selected value adds to a patch, and the patch gives the new text in one copy.

use std::ops::Range;

use interface::CommandError;

use crate::meter::{Meter, Result};
use crate::text::{DEPTH_MAX, Kind, Place, Value};

/// Replacements of ranges of a text, which are added in ascending order.
pub struct Patch<'a> {
    meter: &'a Meter<'a>,
    /// The text that `insert_argument` inserts. It is kept once, however often it is used.
    argument: &'a [u8],
    splices: Vec<Splice>,
    /// All other inserted text.
    inserted: Vec<u8>,
    /// The length of the result, and its limit.
    length: usize,
    length_max: usize,
}

#[derive(Clone, Copy)]
struct Splice {
    start: u32,
    end: u32,
    /// How many of the next bytes of `Patch::inserted` take its place.
    inserted_bytes: u32,
    /// The argument follows those.
    has_argument: bool,
}

impl<'a> Patch<'a> {
    /// An empty patch for a text of `length` bytes.
    pub fn new(length: usize, length_max: usize, argument: &'a [u8], meter: &'a Meter<'a>) -> Patch<'a> {
        Patch { meter, argument, splices: Vec::new(), inserted: Vec::new(), length, length_max: length_max.max(length) }
    }

    fn for_part(&self, length: usize) -> Patch<'a> {
        Patch::new(length, self.length_max, self.argument, self.meter)
    }

    pub fn is_empty(&self) -> bool {
        self.splices.is_empty()
    }

    /// The length of the result.
    pub fn length(&self) -> usize {
        self.length
    }

    pub fn replace(&mut self, range: Range<usize>, text: &[u8]) -> Result<()> {
        self.splice(range, text, false)
    }

    /// Puts `before` and the argument in place of a range.
    pub fn insert_argument(&mut self, range: Range<usize>, before: &[u8]) -> Result<()> {
        self.splice(range, before, true)
    }

    fn splice(&mut self, range: Range<usize>, text: &[u8], has_argument: bool) -> Result<()> {
        self.length = self.length - range.len() + text.len() + if has_argument { self.argument.len() } else { 0 };
        if self.length > self.length_max {
            return Err(too_large(self.length_max));
        }
        let (start, end, inserted_bytes) = (range.start as u32, range.end as u32, text.len() as u32);
        self.meter.append(&mut self.inserted, text);
        self.meter.push(&mut self.splices, Splice { start, end, inserted_bytes, has_argument });
        Ok(())
    }

    /// Removes an element or member, with one of its commas.
    pub fn remove_child(&mut self, child: Value<'_>) -> Result<()> {
        let (mut start, end) = (child.place.member as usize, child.end());
        // Adjacent children are removed as one.
        if let Some(last) = self.splices.pop_if(|last| last.end as usize == start) {
            self.length += start - last.start as usize;
            start = last.start as usize;
        }
        match (child.text[start - 1], child.text[end]) {
            (_, b',') => self.replace(start..end + 1, b""),
            (b',', _) => self.replace(start - 1..end, b""),
            _ => self.replace(start..end, b""),
        }
    }

    /// Appends a range of `text` that covers all splices, as they change it.
    pub fn apply(&self, text: &[u8], range: Range<usize>, into: &mut Vec<u8>) {
        let (mut at, mut inserted) = (range.start, &self.inserted[..]);
        for splice in &self.splices {
            let own = inserted.split_off(..splice.inserted_bytes as usize).unwrap_or_default();
            let parts = [&text[at..splice.start as usize], own, if splice.has_argument { self.argument } else { b"" }];
            parts.into_iter().for_each(|part| self.meter.append(into, part));
            at = splice.end as usize;
        }
        self.meter.append(into, &text[at..range.end]);
    }

    fn applied(&self, text: &[u8], range: Range<usize>) -> Result<Vec<u8>> {
        let mut result = Vec::with_capacity(self.length);
        self.apply(text, range, &mut result);
        self.meter.charge(result.len());
        self.meter.check().map(|()| result)
    }
}

#[cold]
pub fn too_large(bytes_max: usize) -> CommandError {
    CommandError::new(format!(
        "ERR the document would exceed {bytes_max} bytes, the lower of proto-max-bulk-len and an eighth of maxmemory"
    ))
}

/// Fails unless a value that is nested `depth` deep fits inside `outer` arrays and objects.
pub fn check_depth(outer: u32, depth: u32) -> Result<()> {
    if outer + depth <= DEPTH_MAX { Ok(()) } else { Err(CommandError::text("ERR recursion limit exceeded")) }
}

/// What happens to a selected value that is selected again, or lies inside another.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Overlaps {
    /// The operation on the outer value removes it anyway.
    AreSkipped,
    /// Inner values are changed first, and each operation sees the result of those before it.
    AreApplied,
}

/// Changes a value. Gets its index among the selected ones.
pub type Operation<'o> = &'o mut dyn FnMut(usize, Value<'_>, &mut Patch<'_>) -> Result<()>;

/// Runs an operation on those of the selected values that it `applies` to.
pub fn change_each(
    (root, places): (Value<'_>, &[Place]),
    (applies, overlaps): (fn(Value<'_>) -> bool, Overlaps),
    patch: &mut Patch<'_>,
    operation: Operation<'_>,
) -> Result<()> {
    let mut order = root.meter.order(places.len(), |a, b| places[a].start.cmp(&places[b].start));
    order.retain(|number| {
        root.meter.scan(0);
        applies(root.at(places[*number as usize]))
    });
    Changes { root, places, order: &order, overlaps, operation }.run(root.text.len(), patch)
}

struct Changes<'a, 'o> {
    root: Value<'a>,
    places: &'a [Place],
    /// The indexes of the places that are left, by their offsets.
    order: &'a [u32],
    overlaps: Overlaps,
    operation: Operation<'o>,
}

impl<'a> Changes<'a, '_> {
    /// Takes the next indexes, as long as their values begin before `end`.
    fn take_before(&mut self, end: usize) -> &'a [u32] {
        let count = self.order.partition_point(|number| (self.places[*number as usize].start as usize) < end);
        self.order.split_off(..count).unwrap_or_default()
    }

    fn next_before(&self, end: usize) -> Option<Value<'a>> {
        self.order.first().map(|number| self.root.at(self.places[*number as usize])).filter(|it| it.start() < end)
    }

    /// Changes the values that begin before `end`.
    fn run(&mut self, end: usize, patch: &mut Patch<'_>) -> Result<()> {
        while let Some(value) = self.next_before(end) {
            value.meter.check()?;
            let same = self.take_before(value.start() + 1);
            let may_nest = matches!(value.kind(), Kind::Array | Kind::Object) && !self.order.is_empty();
            let has_inner = may_nest && self.next_before(value.end()).is_some();
            if self.overlaps == Overlaps::AreSkipped || !has_inner && same.len() == 1 {
                has_inner.then(|| self.take_before(value.end()));
                (self.operation)(same[0] as usize, value, patch)?;
                continue;
            }
            let range = value.start()..value.end();
            let mut inner = patch.for_part(range.len());
            self.run(range.end, &mut inner)?;
            let mut text = inner.applied(value.text, range.clone())?;
            for number in same {
                let (mut own, place) = (patch.for_part(text.len()), Place { member: 0, start: 0, ..value.place });
                (self.operation)(*number as usize, Value::root(&text, value.meter).at(place), &mut own)?;
                text = own.applied(&text, 0..text.len())?;
            }
            patch.replace(range, &text)?;
        }
        Ok(())
    }
}
