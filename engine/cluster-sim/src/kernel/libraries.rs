//! Replaces the functions of the C library through which Tokio, openraft, hyper and hash tables read clocks and random
//! numbers. Those crates take no environment. Outside of a simulated thread, each function makes its system call.

use std::cell::{Cell, RefCell};
use std::task::Waker;
use std::time::Duration;

use libc::{c_char, c_int, c_uint, c_void};

use super::events::ObjectId;
use super::host::Clocks;
use super::random::random;

thread_local! {
    /// The clocks of the running thread. They stand still until it waits.
    pub(super) static CLOCKS: Cell<Option<Clocks>> = const { Cell::new(None) };
    /// While an event loop runs: what makes it return to the simulator.
    pub(super) static LOOP_EXIT: RefCell<Option<Waker>> = const { RefCell::new(None) };
    /// The epoll instance on which the event loop was about to sleep, and for how long.
    pub(super) static LOOP_SLEEP: Cell<Option<(ObjectId, Duration)>> = const { Cell::new(None) };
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
