//! The objects that threads wait for, in memory: sockets, eventfds and epoll instances.
//!
//! Each still has a real descriptor, which reserves its number and keeps its options, but carries no data. All
//! registrations with epoll are edge-triggered.

use std::cell::RefCell;
use std::fs;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};

use rustix::io::Errno;

use super::threads;

// `poll` has the same values.
pub(super) const IN: u32 = libc::EPOLLIN as u32;
pub(super) const OUT: u32 = libc::EPOLLOUT as u32;
pub(super) const PEER_CLOSED: u32 = libc::EPOLLRDHUP as u32;
pub(super) const CLOSED: u32 = libc::EPOLLHUP as u32;

/// Names an object. No name is reused.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct ObjectId(usize);

#[derive(Clone, Copy)]
pub(super) enum Kind {
    /// The end of a connection, by its number in the network.
    Stream(usize),
    Listener(SocketAddr),
    /// An eventfd, with its value.
    Counter(u64),
    Epoll,
}

struct Object {
    kind: Kind,
    readiness: u32,
    descriptor_count: u32,
    registrations: Vec<Registration>,
    /// For an epoll instance: the objects with events that it has not returned yet.
    pending: Vec<ObjectId>,
    /// A thread has waited for it since its last event.
    is_awaited: bool,
}

struct Registration {
    epoll: ObjectId,
    interest: u32,
    data: u64,
}

thread_local! {
    static OBJECTS: RefCell<Vec<Object>> = const { RefCell::new(Vec::new()) };
    static DESCRIPTORS: RefCell<Vec<Option<ObjectId>>> = const { RefCell::new(Vec::new()) };
}

impl ObjectId {
    pub(super) fn new(kind: Kind, readiness: u32) -> ObjectId {
        let (descriptor_count, registrations, pending, is_awaited) = Default::default();
        OBJECTS.with_borrow_mut(|all| {
            all.push(Object { kind, readiness, descriptor_count, registrations, pending, is_awaited });
            ObjectId(all.len() - 1)
        })
    }

    /// `None` if the descriptor is the kernel's, as that of a file is.
    pub(super) fn of(descriptor: RawFd) -> Option<ObjectId> {
        DESCRIPTORS.with_borrow(|all| *all.get(usize::try_from(descriptor).ok()?)?)
    }

    /// The object of a descriptor that a thread waits for. An eventfd becomes one at its first wait.
    pub(super) fn awaited(descriptor: BorrowedFd<'_>) -> ObjectId {
        ObjectId::of(descriptor.as_raw_fd()).unwrap_or_else(|| {
            let name = fs::read_link(format!("/proc/self/fd/{}", descriptor.as_raw_fd())).unwrap_or_default();
            assert!(name.ends_with("anon_inode:[eventfd]"), "a simulated thread cannot wait for {}", name.display());
            let (counter, mut value) = (ObjectId::new(Kind::Counter(0), OUT), [0; 8]);
            if rustix::io::read(descriptor, &mut value).is_ok() {
                counter.set_count(u64::from_ne_bytes(value));
            }
            counter.attach(descriptor.as_raw_fd());
            counter
        })
    }

    pub(super) fn attach(self, descriptor: RawFd) {
        let index = usize::try_from(descriptor).expect("the descriptor is open");
        DESCRIPTORS.with_borrow_mut(|all| {
            all.resize(all.len().max(index + 1), None);
            all[index] = Some(self);
        });
        self.with(|object| object.descriptor_count += 1);
    }

    /// Forgets a descriptor that is about to be closed. Returns true if it was the last one.
    pub(super) fn detach(self, descriptor: RawFd) -> bool {
        DESCRIPTORS.with_borrow_mut(|all| all[descriptor as usize] = None);
        self.with(|object| {
            object.descriptor_count -= 1;
            object.registrations.retain(|_| object.descriptor_count > 0);
            object.descriptor_count == 0
        })
    }

    pub(super) fn kind(self) -> Kind {
        self.with(|object| object.kind)
    }

    /// Those of the `interest` that hold now, and a hangup.
    pub(super) fn readiness(self, interest: u32) -> u32 {
        self.with(|object| object.readiness & (interest | CLOSED))
    }

    pub(super) fn note_awaited(self) {
        self.with(|object| object.is_awaited = true);
    }

    pub(super) fn set_count(self, count: u64) {
        self.with(|object| object.kind = Kind::Counter(count));
        self.update(if count > 0 { IN | OUT } else { OUT }, IN);
    }

    /// Sets the readiness. Each new bit is an event, and so is each bit of `repeated` that is still set.
    pub(super) fn update(self, readiness: u32, repeated: u32) {
        let events = readiness & (repeated | !self.with(|object| std::mem::replace(&mut object.readiness, readiness)));
        if events == 0 {
            return;
        }
        if self.with(|object| std::mem::take(&mut object.is_awaited)) {
            threads::wake_for(self);
        }
        let registration = |at| self.with(|object| object.registrations.get(at).map(|it: &Registration| it.key()));
        for (epoll, interest) in (0..).map_while(registration) {
            if events & (interest | CLOSED) != 0 {
                epoll.add_pending(self);
            }
        }
    }

    /// `epoll_ctl` on this instance.
    pub(super) fn control(self, operation: i32, target: ObjectId, interest: u32, data: u64) -> Result<(), Errno> {
        let known = target.with(|object| object.registrations.iter().position(|it| it.epoll == self));
        match (operation == libc::EPOLL_CTL_ADD, known) {
            (true, Some(_)) => return Err(Errno::EXIST),
            (false, None) => return Err(Errno::NOENT),
            (false, Some(at)) => target.with(|object| _ = object.registrations.remove(at)),
            (true, None) => {}
        }
        if operation != libc::EPOLL_CTL_DEL {
            assert!(interest & libc::EPOLLET as u32 != 0, "level-triggered registrations are not simulated");
            target.with(|object| object.registrations.push(Registration { epoll: self, interest, data }));
            if target.readiness(interest) != 0 {
                self.add_pending(target);
            }
        }
        Ok(())
    }

    /// `epoll_wait` on this instance, without waiting. Calls `found` with the number, readiness and data of each event.
    pub(super) fn take_events(self, count_max: usize, mut found: impl FnMut(usize, u32, u64)) -> usize {
        OBJECTS.with_borrow_mut(|all| {
            let (mut pending, mut count) = (std::mem::take(&mut all[self.0].pending), 0);
            for object in pending.drain(..pending.len().min(count_max)).map(|id| &all[id.0]) {
                let Some(it) = object.registrations.iter().find(|it| it.epoll == self) else { continue };
                if let readiness @ 1.. = object.readiness & (it.interest | CLOSED) {
                    found(count, readiness, it.data);
                    count += 1;
                }
            }
            (all[self.0].readiness, all[self.0].pending) = (if pending.is_empty() { 0 } else { IN }, pending);
            count
        })
    }

    fn add_pending(self, target: ObjectId) {
        self.with(|epoll| {
            if !epoll.pending.contains(&target) {
                epoll.pending.push(target);
            }
        });
        self.update(IN, 0);
    }

    fn with<T>(self, use_object: impl FnOnce(&mut Object) -> T) -> T {
        OBJECTS.with_borrow_mut(|all| use_object(&mut all[self.0]))
    }
}

impl Registration {
    fn key(&self) -> (ObjectId, u32) {
        (self.epoll, self.interest)
    }
}
