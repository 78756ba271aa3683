//! Replaces the functions of the C library through which Tokio, openraft, hyper and hash tables reach the host. Those
//! crates take no environment. Outside of a simulated thread, each function makes its system call.

use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::task::Waker;
use std::time::Duration;

use environment::FOREVER;
use libc::{c_char, c_int, c_uint, c_void};

use super::events::{self, TIMED_OUT};
use super::host::Clocks;
use super::random::random;

thread_local! {
    /// The clocks of the running thread. They stand still until it waits.
    pub(super) static CLOCKS: Cell<Option<Clocks>> = const { Cell::new(None) };
    /// While an event loop runs: what makes it return to the simulator.
    pub(super) static LOOP_EXIT: RefCell<Option<Waker>> = const { RefCell::new(None) };
    /// The descriptor on which the event loop was about to sleep, and for how long.
    pub(super) static LOOP_SLEEP: Cell<Option<(BorrowedFd<'static>, Duration)>> = const { Cell::new(None) };
}

// SAFETY: this replaces the C library's function, and has its signature.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, out: *mut libc::timespec) -> c_int {
    let time = match (CLOCKS.get(), clock) {
        (Some(clocks), libc::CLOCK_MONOTONIC) => clocks.monotonic,
        (Some(clocks), libc::CLOCK_REALTIME) => clocks.wall,
        // SAFETY: the caller's arguments go to the kernel unchanged.
        _ => return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, out) as c_int },
    };
    // SAFETY: the caller provides room for one `timespec`.
    unsafe { out.write(libc::timespec { tv_sec: time.as_secs() as _, tv_nsec: time.subsec_nanos().into() }) };
    0
}

// SAFETY: this replaces the C library's function, and has its signature.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(out: *mut c_void, len: usize, flags: c_uint) -> isize {
    if CLOCKS.get().is_none() {
        // SAFETY: the caller's arguments go to the kernel unchanged.
        return unsafe { libc::syscall(libc::SYS_getrandom, out, len, flags) as isize };
    }
    // SAFETY: the caller provides room for `len` bytes.
    (0..len).for_each(|at| unsafe { out.cast::<u8>().add(at).write(random(0..=u8::MAX)) });
    len as isize
}

// SAFETY: this replaces the C library's function, and has its signature.
#[unsafe(no_mangle)]
unsafe extern "C" fn close(descriptor: c_int) -> c_int {
    if CLOCKS.get().is_some() && descriptor >= 0 {
        // SAFETY: the caller owns the descriptor, which is still open.
        events::forget(unsafe { BorrowedFd::borrow_raw(descriptor) });
    }
    // SAFETY: the caller's argument goes to the kernel unchanged.
    unsafe { libc::syscall(libc::SYS_close, descriptor) as c_int }
}

/// Hides a file's time of change, which is real and cannot be set. The SSD tier would never start warm otherwise.
// SAFETY: this replaces the C library's function, and has its signature.
#[unsafe(no_mangle)]
unsafe extern "C" fn statx(at: c_int, path: *const c_char, flags: c_int, mask: c_uint, out: *mut libc::statx) -> c_int {
    // SAFETY: the caller's arguments go to the kernel unchanged.
    let result = unsafe { libc::syscall(libc::SYS_statx, at, path, flags, mask, out) as c_int };
    if result == 0 && CLOCKS.get().is_some() {
        // SAFETY: the kernel has just filled the caller's buffer.
        unsafe { ((*out).stx_ctime.tv_sec, (*out).stx_ctime.tv_nsec) = (0, 0) };
    }
    result
}

/// An event loop that would sleep is made to return instead. Tokio keeps state in thread-locals, so a simulated thread
/// cannot be suspended inside it.
// SAFETY: this replaces the C library's function, and has its signature.
#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(epoll: c_int, events: *mut libc::epoll_event, room: c_int, timeout_ms: c_int) -> c_int {
    let wait = |timeout_ms| {
        if TIMED_OUT.take() == Some(epoll) {
            return 0;
        }
        // SAFETY: the caller's buffer goes to the kernel unchanged. There is no signal mask.
        let count = unsafe { libc::epoll_pwait(epoll, events, room, timeout_ms, std::ptr::null()) };
        if CLOCKS.get().is_some() && (0..room).contains(&count) {
            events::note_drained(epoll);
        }
        count
    };
    let Some(exit) = LOOP_EXIT.with_borrow(Clone::clone).filter(|_| timeout_ms != 0) else { return wait(timeout_ms) };
    if let count @ 1.. = wait(0) {
        return count;
    }
    let timeout = u64::try_from(timeout_ms).map_or(FOREVER, Duration::from_millis);
    // SAFETY: the descriptor belongs to the runtime, and is used only by the function that has borrowed that.
    LOOP_SLEEP.set(Some((unsafe { BorrowedFd::borrow_raw(epoll) }, timeout)));
    exit.wake();
    // The wake-up may be an event itself.
    wait(0)
}

/// Reads without blocking, whatever the mode of the socket.
pub(super) fn receive_now(socket: &UnixStream, out: &mut [u8]) -> io::Result<usize> {
    // SAFETY: the kernel writes at most `out.len()` bytes.
    let count = unsafe { libc::recv(socket.as_raw_fd(), out.as_mut_ptr().cast(), out.len(), libc::MSG_DONTWAIT) };
    usize::try_from(count).map_err(|_| io::Error::last_os_error())
}
