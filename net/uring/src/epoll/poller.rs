//! Wrappers for the epoll system calls and for the eventfds that interrupt a wait.
//!
//! Invariants
//! - The wake-up eventfd is never closed, so that a late wake cannot write to a client socket that reused its
//!   descriptor number. This leaks only one descriptor per core.
//! - Eventfds are never read. They are edge-triggered, and every write is an edge.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::ptr;
use std::time::Duration;

use crate::ring::{Errno, RingHandle, Socket};

/// The longest wait that the kernel accepts in milliseconds: a few weeks.
const WAIT_MAX: Duration = Duration::from_millis(i32::MAX as u64);

/// Maximum events per `epoll_wait`.
const EVENT_COUNT_MAX: usize = 512;

/// The readiness that an event reports for a socket.
#[derive(Clone, Copy, Debug)]
pub(super) struct Readiness {
    pub(super) may_read: bool,
    pub(super) may_write: bool,
    pub(super) is_special: bool,
}

/// The readiness of a socket that was shut down.
pub(super) const ENDED: Readiness = Readiness { may_read: true, may_write: true, is_special: true };

/// One event.
pub(super) enum PollEvent {
    /// Another ring has woken this one.
    Woken,
    /// A file job has ended.
    FilesDone,
    /// A socket became ready.
    On(Socket, Readiness),
}

/// The epoll user data that identifies the two eventfds. No socket descriptor has these values.
const WAKE: u64 = u64::MAX;
const FILES: u64 = u64::MAX - 1;

const END: u32 = (libc::EPOLLRDHUP | libc::EPOLLHUP | libc::EPOLLERR) as u32;
const SPECIAL: u32 = END | libc::EPOLLPRI as u32;
const ARRIVALS: u32 = (libc::EPOLLIN | libc::EPOLLPRI | libc::EPOLLRDHUP | libc::EPOLLET) as u32;

/// An epoll instance and its wake-up eventfd.
pub(super) struct Poller {
    pub(super) epoll: OwnedFd,
    wake: RawFd,
    events: Vec<libc::epoll_event>,
    /// The kernel supports epoll_pwait2 (5.11), which has sub-millisecond timeouts.
    has_pwait2: bool,
}

impl Poller {
    pub(super) fn new() -> io::Result<Poller> {
        // SAFETY: epoll_create1(2) touches no memory of ours.
        let epoll = owned(unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) })?;
        let wake = event_descriptor()?;
        let events = vec![libc::epoll_event { events: 0, u64: 0 }; EVENT_COUNT_MAX];
        let mut poller = Poller { epoll, wake: wake.as_raw_fd(), events, has_pwait2: true };
        poller.control(libc::EPOLL_CTL_ADD, poller.wake, WAKE, (libc::EPOLLIN | libc::EPOLLET) as u32)?;
        let _never_closed = wake.into_raw_fd();
        poller.wait(Duration::ZERO)?;
        Ok(poller)
    }

    pub(super) fn handle(&self) -> RingHandle {
        RingHandle(self.wake)
    }

    /// Registers the eventfd that signals finished file jobs.
    pub(super) fn watch_files(&self, event_fd: &OwnedFd) -> io::Result<()> {
        self.control(libc::EPOLL_CTL_ADD, event_fd.as_raw_fd(), FILES, (libc::EPOLLIN | libc::EPOLLET) as u32)
    }

    /// Watches a socket for input and, if `wants_room`, for writability; current readiness is reported too. Even if
    /// `is_registered`, epoll may not know the socket: its descriptor number may have been reused after a close that
    /// bypassed the ring. It is then added again.
    pub(super) fn watch(&self, socket: Socket, is_registered: bool, wants_room: bool) -> Result<(), Errno> {
        let events = if wants_room { ARRIVALS | libc::EPOLLOUT as u32 } else { ARRIVALS };
        let watch = |how| self.control(how, socket.0, socket.0 as u64, events).map_err(errno_of);
        if is_registered {
            match watch(libc::EPOLL_CTL_MOD) {
                Err(Errno(libc::ENOENT)) => {}
                result => return result,
            }
        }
        watch(libc::EPOLL_CTL_ADD)
    }

    /// Stops watching a socket, which stays open.
    pub(super) fn forget(&self, socket: Socket) {
        // A socket that was never watched is not an error.
        let _ = self.control(libc::EPOLL_CTL_DEL, socket.0, 0, 0);
    }

    fn control(&self, how: i32, descriptor: RawFd, data: u64, events: u32) -> io::Result<()> {
        let mut event = libc::epoll_event { events, u64: data };
        // SAFETY: the kernel reads the event during the call; a number that is no open descriptor is refused.
        match unsafe { libc::epoll_ctl(self.epoll.as_raw_fd(), how, descriptor, &mut event) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// Waits up to `longest` for events and returns their number. A signal interrupts the wait.
    #[inline]
    pub(super) fn wait(&mut self, longest: Duration) -> io::Result<usize> {
        let longest = longest.min(WAIT_MAX);
        let count = if self.has_pwait2 && !longest.is_zero() { self.wait_ns(longest) } else { self.wait_ms(longest) };
        match usize::try_from(count) {
            Ok(count) => Ok(count),
            Err(_negative) => match io::Error::last_os_error() {
                error if error.kind() == io::ErrorKind::Interrupted => Ok(0),
                // `epoll_pwait2` is missing before Linux 5.11, and older container seccomp filters block it. Fall back
                // to `epoll_wait`.
                error if self.has_pwait2 && matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) => {
                    self.has_pwait2 = false;
                    self.wait(longest)
                }
                error => Err(error),
            },
        }
    }

    #[inline]
    fn wait_ns(&mut self, longest: Duration) -> i64 {
        let limit =
            libc::timespec { tv_sec: longest.as_secs() as libc::time_t, tv_nsec: longest.subsec_nanos().into() };
        let (events, count) = (self.events.as_mut_ptr(), self.events.len());
        // SAFETY: the kernel writes at most `count` events to memory that has room for them, and reads the limit. There
        // is no signal mask.
        unsafe {
            libc::syscall(
                libc::SYS_epoll_pwait2,
                self.epoll.as_raw_fd(),
                events,
                count as libc::c_int,
                &raw const limit,
                ptr::null::<libc::sigset_t>(),
                size_of::<u64>(),
            )
        }
    }

    /// Waits with `epoll_wait`. The timeout is rounded up to milliseconds, since rounding down would spin.
    #[inline]
    fn wait_ms(&mut self, longest: Duration) -> i64 {
        let limit_ms = (longest.as_secs() as u32 * 1000 + longest.subsec_micros().div_ceil(1000)) as i32;
        let (events, count) = (self.events.as_mut_ptr(), self.events.len());
        // SAFETY: the kernel writes at most `count` events to memory that has room for them.
        i64::from(unsafe { libc::epoll_wait(self.epoll.as_raw_fd(), events, count as libc::c_int, limit_ms) })
    }

    /// Returns an event of the last wait.
    #[inline]
    pub(super) fn event(&self, number: usize) -> PollEvent {
        let libc::epoll_event { events, u64: data } = self.events[number];
        match data {
            WAKE => PollEvent::Woken,
            FILES => PollEvent::FilesDone,
            descriptor => PollEvent::On(
                Socket(descriptor as i32),
                Readiness {
                    may_read: events & (libc::EPOLLIN as u32 | SPECIAL) != 0,
                    may_write: events & (libc::EPOLLOUT as u32 | END) != 0,
                    is_special: events & SPECIAL != 0,
                },
            ),
        }
    }
}

/// Creates an eventfd; each write to it raises an event.
pub(super) fn event_descriptor() -> io::Result<OwnedFd> {
    // SAFETY: eventfd(2) touches no memory of ours.
    owned(unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) })
}

/// Interrupts the target ring's current or next wait. Returns false if there is no such ring.
pub(super) fn wake(target: RingHandle) -> bool {
    let one = 1_u64;
    // SAFETY: the kernel reads eight bytes of a number that outlives the call. The descriptor is an event descriptor of
    // this process, which is never closed, or none at all.
    unsafe { libc::write(target.0, (&raw const one).cast(), size_of::<u64>()) == size_of::<u64>() as isize }
}

fn owned(descriptor: RawFd) -> io::Result<OwnedFd> {
    if descriptor < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the kernel has just returned the descriptor, so it has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor) })
}

fn errno_of(error: io::Error) -> Errno {
    Errno(error.raw_os_error().unwrap_or(libc::EIO))
}
