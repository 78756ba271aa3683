//! What an edge knows about its home: for each primary there, which items are valid and how current they are.
//!
//! ```text
//! key --> slot --route--> link: its stamp, and when its last answered PINION SYNC was sent
//! ```
//!
//! Invariants
//! - A key's stamp changes when its link may have missed an invalidation, and when its slot gets another link. The keys
//!   of other primaries stay valid.
//! - An item also has its link's tag, by which it is then removed, on replicas too.
//! - A link's time advances only after the invalidations before its answer were applied.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use cluster::Classes;
use item::{Fill, Tag};
use keyspace::SLOT_COUNT;

/// A cluster has at most 1,000 nodes.
const LINK_COUNT: usize = 1024;

/// Written by the origin's thread, and read by the cores.
pub struct Home {
    /// By slot: its link, plus `LINK_COUNT` for each time that this has changed.
    routes: Box<[AtomicU32]>,
    links: Box<[Link]>,
    classes: Mutex<Classes>,
    /// That of the template, from which those of the links are derived.
    tag: u64,
}

#[derive(Default)]
struct Link {
    stamp: AtomicU64,
    /// In monotonic microseconds.
    confirmed_us: AtomicU64,
}

impl Home {
    pub(super) fn new(tag: Tag) -> Home {
        let routes = (0..SLOT_COUNT).map(|_| AtomicU32::new(0)).collect();
        let links = (0..LINK_COUNT).map(|_| Link::default()).collect();
        Home { routes, links, classes: Mutex::default(), tag: u64::from_le_bytes(tag) }
    }

    /// Records that a link has applied all invalidations up to this time, in monotonic microseconds.
    pub fn confirm(&self, link: u16, sent_us: u64) {
        self.links[usize::from(link)].confirmed_us.store(sent_us, Ordering::Release);
    }

    /// Sets the link of each slot. Returns the links that have lost a slot.
    pub(super) fn set_routes(&self, links: &[u16]) -> BTreeSet<u16> {
        let mut losers = BTreeSet::new();
        for (route, link) in self.routes.iter().zip(links) {
            let (old, link, count) = (route.load(Ordering::Relaxed), u32::from(*link), LINK_COUNT as u32);
            if old % count != link {
                route.store((old - old % count).wrapping_add(count) + link, Ordering::Release);
                losers.insert((old % count) as u16);
            }
        }
        losers
    }

    /// The tag of the items that a link has read.
    pub(super) fn tag(&self, link: u16) -> Tag {
        self.tag.wrapping_add(u64::from(link) + 1).to_le_bytes()
    }

    pub(super) fn link_of(&self, slot: u16) -> u16 {
        (self.routes[usize::from(slot)].load(Ordering::Acquire) as usize % LINK_COUNT) as u16
    }

    pub(super) fn set_stamp(&self, link: u16, stamp: u64) {
        self.links[usize::from(link)].stamp.store(stamp, Ordering::Release);
    }

    /// True if they have changed.
    pub(super) fn set_classes(&self, classes: Classes) -> bool {
        let mut known = self.classes.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut *known, classes) != *known
    }

    pub(crate) fn classes(&self) -> Classes {
        self.classes.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The stamp of a slot's keys, and the time up to which those that have it are current.
    #[inline]
    pub(crate) fn proof(&self, slot: u16) -> (u64, u64) {
        let route = self.routes[usize::from(slot)].load(Ordering::Acquire);
        let link = &self.links[route as usize % LINK_COUNT];
        // Read first: a later time may belong to a later stamp.
        let confirmed_us = link.confirmed_us.load(Ordering::Acquire);
        ((link.stamp.load(Ordering::Acquire) ^ u64::from(route)) | Fill::WATCHED, confirmed_us)
    }
}
