//! A paged module value: a short head, and a body of any length that is changed in place.
//!
//! ```text
//!   serialized   | module header | length of the head | head | body |
//!                |       4       |         4          |
//! ```
//!
//! Invariants
//! - A clone shares the body. A page is copied before a change that the clone could see.
//! - A page is allocated by its first change. The whole body is charged from the start, so no change needs memory.

use std::fmt;
use std::ops::Range;

use ecow::EcoVec;
use item::MODULE_HEADER_BYTES;
use l1::Object;

use super::buffer::{Buffer, Splice, capacity_for, vec_bytes};
use super::module::{self, Identity};
use crate::stepper::Stepper;

/// With their reference counts, a page and a group each fill an allocation of 4 KiB.
const ALLOCATION_BYTES: usize = 4096;
const PAGE_BYTES: usize = 4080;
const GROUP_PAGES: usize = 255;
const GROUP_BYTES: usize = GROUP_PAGES * PAGE_BYTES;

static ZEROES: [u8; PAGE_BYTES] = [0; _];

/// A head and a body of bytes.
#[derive(Clone)]
pub struct Pages {
    pub(super) code: u8,
    /// What describes the body. Every clone copies it, so keep it below 64 KiB.
    pub head: Vec<u8>,
    len: usize,
    /// Missing pages, and the missing ends of pages, are zeroes.
    groups: Vec<EcoVec<Buffer>>,
}

/// Prints no content, since that may be secret.
impl fmt::Debug for Pages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pages").field("len", &self.len).finish()
    }
}

impl Pages {
    /// A value with an empty body.
    pub fn new(identity: &Identity, head: Vec<u8>) -> Pages {
        Pages { code: identity.code, head, len: 0, groups: Vec::new() }
    }

    /// The object as pages, if it is any.
    pub fn of_object(object: &dyn Object) -> Option<&Pages> {
        (object as &dyn std::any::Any).downcast_ref()
    }

    /// Like `of_object`, to change them.
    pub fn of_object_mut(object: &mut dyn Object) -> Option<&mut Pages> {
        (object as &mut dyn std::any::Any).downcast_mut()
    }

    /// The length of the body.
    #[inline]
    pub fn body_bytes(&self) -> usize {
        self.len
    }

    /// Appends zeroes to the body. This takes a step of work per gigabyte.
    pub fn grow(&mut self, bytes: usize) {
        self.len += bytes;
        self.groups.reserve_exact(self.len.div_ceil(GROUP_BYTES) - self.groups.len());
        self.groups.resize(self.len.div_ceil(GROUP_BYTES), EcoVec::new());
    }

    /// One byte of the body.
    #[inline]
    pub fn byte(&self, at: usize) -> u8 {
        self.page(at / PAGE_BYTES).get(at % PAGE_BYTES).copied().unwrap_or(0)
    }

    /// One byte of the body, to change it.
    #[inline]
    pub fn byte_mut(&mut self, at: usize) -> &mut u8 {
        &mut self.page_mut(at / PAGE_BYTES)[at % PAGE_BYTES]
    }

    /// A range of the body, in parts of at most a page.
    pub fn parts(&self, range: Range<usize>) -> impl Iterator<Item = &[u8]> {
        split(range).flat_map(|(number, Range { start, end })| {
            let page = self.page(number);
            let stored = &page[start.min(page.len())..end.min(page.len())];
            [stored, &ZEROES[..end - start - stored.len()]].into_iter().filter(|part| !part.is_empty())
        })
    }

    /// Overwrites a part of the body.
    pub fn write(&mut self, at: usize, mut bytes: &[u8], stepper: &Stepper<'_>) {
        for (number, range) in split(at..at + bytes.len()) {
            let part = bytes.split_off(..range.len()).expect("the ranges add up to the bytes");
            stepper.visit(part.len());
            if !self.page(number).is_empty() || *part != ZEROES[..part.len()] {
                self.page_mut(number)[range].copy_from_slice(part);
            }
        }
    }

    #[inline]
    fn page(&self, number: usize) -> &[u8] {
        self.groups[number / GROUP_PAGES].get(number % GROUP_PAGES).map_or(&[], |page| page)
    }

    fn page_mut(&mut self, number: usize) -> &mut [u8] {
        let (group, first) = (&mut self.groups[number / GROUP_PAGES], number / GROUP_PAGES * GROUP_PAGES);
        if group.len() <= number - first {
            let count = GROUP_PAGES.min(self.len.div_ceil(PAGE_BYTES) - first);
            let mut longer = EcoVec::with_capacity(count);
            longer.extend(std::mem::take(group).into_iter().chain(std::iter::repeat(Buffer::default())).take(count));
            *group = longer;
        }
        let page = &mut group.make_mut()[number - first];
        let (old_length, length) = (page.len(), PAGE_BYTES.min(self.len - number * PAGE_BYTES));
        if old_length < length {
            page.open(old_length..old_length, length - old_length).fill(0);
        }
        page.bytes_mut()
    }

    /// True if both certainly have the same content.
    pub(super) fn is_same(&self, other: &Pages) -> bool {
        let is_shared = |(own, other): (&EcoVec<Buffer>, &EcoVec<Buffer>)| std::ptr::eq(&own[..], &other[..]);
        (self.code, self.len, &self.head) == (other.code, other.len, &other.head)
            && self.groups.iter().zip(&other.groups).all(is_shared)
    }

    /// Returns false if it needs more than `bytes_max`.
    pub(super) fn serialize(&self, into: &mut Vec<u8>, bytes_max: usize) -> bool {
        let bytes = MODULE_HEADER_BYTES + size_of::<u32>() + self.head.len() + self.len;
        if bytes > bytes_max {
            return false;
        }
        into.reserve_exact(bytes);
        let start = [&module::header(self.code)[..], &(self.head.len() as u32).to_le_bytes(), &self.head];
        start.into_iter().chain(self.parts(0..self.len)).for_each(|part| into.extend_from_slice(part));
        true
    }

    /// The inverse of `serialize`.
    pub(super) fn deserialize(code: u8, bytes: &[u8]) -> Option<Pages> {
        let (head_bytes, rest) = bytes.get(MODULE_HEADER_BYTES..)?.split_first_chunk()?;
        let (head, body) = rest.split_at_checked(u32::from_le_bytes(*head_bytes) as usize)?;
        let mut pages = Pages { code, head: head.to_vec(), len: 0, groups: Vec::new() };
        pages.grow(body.len());
        pages.write(0, body, &Stepper::at_once());
        Some(pages)
    }
}

/// Splits a range of a body into the numbers of pages, and a range of each.
fn split(range: Range<usize>) -> impl Iterator<Item = (usize, Range<usize>)> {
    let numbers = range.start / PAGE_BYTES..if range.is_empty() { 0 } else { range.end.div_ceil(PAGE_BYTES) };
    numbers.map(move |number| {
        let start = number * PAGE_BYTES;
        (number, range.start.saturating_sub(start)..PAGE_BYTES.min(range.end - start))
    })
}

impl Object for Pages {
    fn held_bytes(&self) -> usize {
        let allocation = |bytes| if bytes == 0 { 0 } else { capacity_for(bytes) + ALLOCATION_BYTES - PAGE_BYTES };
        let allocations = |bytes: usize| bytes / PAGE_BYTES * ALLOCATION_BYTES + allocation(bytes % PAGE_BYTES);
        let group_bytes = allocations(self.len.div_ceil(PAGE_BYTES) * size_of::<Buffer>());
        size_of::<Pages>() + vec_bytes(&self.head) + vec_bytes(&self.groups) + group_bytes + allocations(self.len)
    }

    fn free_some(&mut self, _: usize) -> bool {
        self.groups.pop();
        self.len = self.len.min(self.groups.len() * GROUP_BYTES);
        self.len > 0
    }

    fn rebox(self: Box<Self>) -> Box<dyn Object> {
        Box::new(*self)
    }

    /// Full pages fill their allocations, so only the last one can share memory with other values.
    fn reallocate(&mut self, part: usize) -> Option<usize> {
        (part == 0).then(|| {
            super::buffer::move_vec(&mut self.head);
            super::buffer::move_vec(&mut self.groups);
            self.groups.last_mut().map_or(0, |group| super::buffer::move_list(group, Buffer::reallocate))
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const IDENTITY: Identity = Identity { name: "test-type", code: 200, loaded_versions: 1..=1, saved_version: 1 };

    fn body(pages: &Pages, range: Range<usize>) -> Vec<u8> {
        pages.parts(range).collect::<Vec<_>>().concat()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn a_body_acts_like_a_vector_and_clones_never_change(
            steps in vec((prop_oneof![0usize..5000, 0..GROUP_BYTES], any::<usize>(), 0usize..9000, 0u8..3), 1..8),
        ) {
            let (mut pages, mut model, mut clones) = (Pages::new(&IDENTITY, b"head".to_vec()), Vec::new(), Vec::new());
            for (grown, at, length, byte) in steps {
                pages.grow(grown + 1);
                model.resize(pages.body_bytes(), 0);
                clones.push((pages.clone(), model.clone()));
                let (at, held_bytes) = (at % model.len(), pages.held_bytes());
                let range = at..model.len().min(at + length);
                model[range.clone()].fill(byte);
                pages.write(at, &model[range.clone()], &Stepper::at_once());
                prop_assert!(body(&pages, range.clone()) == model[range]);
                (*pages.byte_mut(at), model[at]) = (9, 9);
                prop_assert_eq!((pages.byte(at), pages.held_bytes()), (9, held_bytes));
                prop_assert!(held_bytes > model.len() && pages.is_same(&pages.clone()));
                prop_assert!(clones.iter().all(|(clone, _)| !clone.is_same(&pages)));
            }
            let mut serialized = Vec::new();
            prop_assert!(pages.serialize(&mut serialized, usize::MAX) && pages.reallocate(0).is_some());
            clones.extend([(Pages::deserialize(200, &serialized).unwrap(), model.clone()), (pages, model)]);
            prop_assert!(clones.iter().all(|(it, model)| it.head == b"head" && body(it, 0..model.len()) == *model));
        }
    }
}
