//! The documents of a shard by ID. An ID stays the same while its document exists.
//!
//! A new document takes a free ID of the first page that has one, so the later pages empty and are freed.

use std::collections::BTreeSet;

use crate::document::Document;

const PAGE_SLOTS: usize = 16;

#[derive(Default)]
pub struct Slots {
    pages: Vec<Option<Box<[Option<Document>; PAGE_SLOTS]>>>,
    /// The pages that have a free slot, or are not allocated.
    open_pages: BTreeSet<u32>,
    allocated_count: usize,
    count: usize,
}

impl Slots {
    pub fn insert(&mut self, document: Document) -> u32 {
        if self.open_pages.is_empty() {
            self.open_pages.insert(self.pages.len() as u32);
            self.pages.push(None);
        }
        let number = self.open_pages.first().copied().unwrap_or_default() as usize;
        self.allocated_count += usize::from(self.pages[number].is_none());
        let page = self.pages[number].get_or_insert_default();
        let at = page.iter().position(Option::is_none).expect("the page is open");
        (page[at], self.count) = (Some(document), self.count + 1);
        if page.iter().all(Option::is_some) {
            self.open_pages.pop_first();
        }
        (number * PAGE_SLOTS + at) as u32
    }

    pub fn remove(&mut self, id: u32) -> Option<Document> {
        let page = self.pages.get_mut(id as usize / PAGE_SLOTS)?;
        let document = page.as_mut()?[id as usize % PAGE_SLOTS].take()?;
        self.allocated_count -= usize::from(page.take_if(|page| page.iter().all(Option::is_none)).is_some());
        self.open_pages.insert(id / PAGE_SLOTS as u32);
        self.count -= 1;
        // Two at a time, so that no removal takes long.
        for _ in 0..2 {
            if self.pages.pop_if(|page| page.is_none()).is_some() {
                self.open_pages.pop_last();
            }
        }
        Some(document)
    }

    #[inline]
    pub fn get(&self, id: u32) -> Option<&Document> {
        self.pages.get(id as usize / PAGE_SLOTS)?.as_ref()?[id as usize % PAGE_SLOTS].as_ref()
    }

    pub fn get_mut(&mut self, id: u32) -> Option<&mut Document> {
        self.pages.get_mut(id as usize / PAGE_SLOTS)?.as_mut()?[id as usize % PAGE_SLOTS].as_mut()
    }

    /// Frees the last page, and returns the size of its documents' data; `None` if there is no page.
    pub fn free_page(&mut self) -> Option<usize> {
        let page = self.pages.pop()?;
        self.open_pages.remove(&(self.pages.len() as u32));
        self.allocated_count -= usize::from(page.is_some());
        Some(page.iter().flat_map(|page| page.iter().flatten()).map(Document::held_bytes).sum())
    }

    pub fn len(&self) -> usize {
        self.count
    }

    /// All IDs are below this.
    pub fn id_bound(&self) -> u32 {
        (self.pages.len() * PAGE_SLOTS) as u32
    }

    /// Its memory, without the documents' data.
    pub fn held_bytes(&self) -> usize {
        self.allocated_count * size_of::<[Document; PAGE_SLOTS]>() + 8 * (self.pages.capacity() + self.open_pages.len())
    }
}
