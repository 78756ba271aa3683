//! Keeps the child processes of one test from interrupting the reads of another.
//!
//! The kernel discards SIGCHLD unless the parent thread has it blocked, as every thread has while it spawns a process.
//! In that case it wakes some other thread. A read with a timeout then fails with EINTR, which the `redis` crate does
//! not retry. So SIGCHLD is blocked before `main`, and all threads inherit that. Waiting for a child does not need it.

#![allow(unsafe_code, reason = "the signal mask must be set before the test harness starts threads")]

use std::mem::MaybeUninit;
use std::ptr;

// SAFETY: the function only calls libc, which is initialized before `.init_array` runs.
#[unsafe(link_section = ".init_array")]
#[used]
static BEFORE_MAIN: extern "C" fn() = block_child_signal;

extern "C" fn block_child_signal() {
    let mut signals = MaybeUninit::uninit();
    // SAFETY: `sigemptyset` initializes the set before the other calls read it.
    unsafe {
        libc::sigemptyset(signals.as_mut_ptr());
        libc::sigaddset(signals.as_mut_ptr(), libc::SIGCHLD);
        libc::pthread_sigmask(libc::SIG_BLOCK, signals.as_ptr(), ptr::null_mut());
    }
}
