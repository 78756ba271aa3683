//! Tells which descriptors have had events, so that no thread has to poll its own.
//!
//! One edge-triggered epoll instance watches the network's sockets, and every descriptor that a thread has waited for.

use std::cell::{Cell, RefCell};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};

use rustix::event::Timespec;
use rustix::event::epoll::{self, EventData, EventFlags};

use super::{network, threads};

/// Marks the events of a process's own descriptor. The others are those of an end of a connection.
const WATCHED: u64 = 1 << 63;

#[derive(Clone, Copy, Default)]
struct Descriptor {
    is_watched: bool,
    /// For an epoll instance: it has had an event since it was last drained.
    is_ready: bool,
}

thread_local! {
    static EPOLL: OwnedFd = epoll::create(epoll::CreateFlags::CLOEXEC).expect("a descriptor is free");
    static DESCRIPTORS: RefCell<Vec<Descriptor>> = const { RefCell::new(Vec::new()) };
    /// The epoll instance whose wait has just timed out. Its next `epoll_wait` needs no system call.
    pub(super) static TIMED_OUT: Cell<Option<RawFd>> = const { Cell::new(None) };
}

fn with<T>(descriptor: RawFd, use_state: impl FnOnce(&mut Descriptor) -> T) -> T {
    let index = usize::try_from(descriptor).expect("the descriptor is open");
    DESCRIPTORS.with_borrow_mut(|all| {
        all.resize(all.len().max(index + 1), Descriptor::default());
        use_state(&mut all[index])
    })
}

fn add(descriptor: BorrowedFd<'_>, id: u64, flags: EventFlags) {
    let flags = flags | EventFlags::IN | EventFlags::ET;
    EPOLL.with(|epoll| epoll::add(epoll, descriptor, EventData::new_u64(id), flags)).expect("it is not watched yet");
}

/// Reports the input of an end of a connection to the network.
pub(super) fn watch_end(socket: BorrowedFd<'_>, id: u64) {
    add(socket, id, EventFlags::RDHUP);
}

/// Reports the events of a descriptor to the threads that wait for it, until it is closed.
pub(super) fn watch(descriptor: BorrowedFd<'_>) {
    if !with(descriptor.as_raw_fd(), |it| std::mem::replace(&mut it.is_watched, true)) {
        add(descriptor, WATCHED | descriptor.as_raw_fd() as u64, EventFlags::OUT);
    }
}

/// Stops watching a descriptor that is about to be closed. Its number will be reused.
pub(super) fn forget(descriptor: BorrowedFd<'_>) {
    if with(descriptor.as_raw_fd(), std::mem::take).is_watched {
        EPOLL.with(|epoll| epoll::delete(epoll, descriptor)).expect("it is watched");
    }
}

/// True if a watched epoll instance may have events.
pub(super) fn is_ready(epoll: RawFd) -> bool {
    with(epoll, |it| it.is_ready)
}

/// Notes that `epoll_wait` has returned all events of an instance.
pub(super) fn note_drained(epoll: RawFd) {
    with(epoll, |it| it.is_ready = false);
}

/// Takes what the processes have sent, and wakes the threads whose descriptors have events.
pub(super) fn collect() {
    let mut room = [const { MaybeUninit::uninit() }; 1024];
    let (events, _) =
        EPOLL.with(|epoll| epoll::wait(epoll, &mut room, Some(&Timespec::default()))).expect("it does not wait");
    events.sort_unstable_by_key(|event| event.data.u64());
    for (id, flags) in events.iter().map(|event| (event.data.u64(), event.flags)) {
        if id & WATCHED == 0 {
            network::read(id, flags != EventFlags::IN);
        } else {
            let descriptor = (id ^ WATCHED) as RawFd;
            with(descriptor, |it| it.is_ready = true);
            threads::wake_for(descriptor);
        }
    }
}
