//! Gives back the pages that only the start has used: relocations, the settings parser, and deep stacks.
#![allow(unsafe_code)]

use std::mem::MaybeUninit;

use rustix::mm::{Advice, madvise};
use rustix::param::page_size;

/// `release_stack` keeps this much of the stack below its own variables, for its frame and the call of `madvise`.
const STACK_MARGIN_BYTES: usize = 8 * 1024;

/// Unmaps the executable's code and constants. Those that are needed again come back from the page cache.
pub fn release() -> Option<()> {
    let (maps, path) = (std::fs::read_to_string("/proc/self/maps").ok()?, std::env::current_exe().ok()?);
    for line in maps.lines().filter(|line| path.to_str().is_some_and(|path| line.ends_with(path))) {
        // Later read-only mappings have been changed by relocation.
        if let [range, "r-xp", ..] | [range, "r--p", "00000000", ..] = Vec::from_iter(line.split(' '))[..] {
            let (start, end) = range.split_once('-')?;
            let [start, end] = [start, end].map(|address| usize::from_str_radix(address, 16).ok());
            // SAFETY: the mapping was never writable, so its pages are read again from the file with the same content.
            unsafe { madvise(std::ptr::without_provenance_mut(start?), end? - start?, Advice::LinuxDontNeed) }.ok()?;
        }
    }
    Some(())
}

/// Frees the part of this thread's stack that is not in use. Unoptimized code copies large values from frame to frame,
/// so the start touches hundreds of kilobytes. Do not call it on a coroutine.
#[inline(never)]
pub fn release_stack() -> Option<()> {
    let mut attributes = MaybeUninit::<libc::pthread_attr_t>::uninit();
    let (mut bottom, mut bytes) = (std::ptr::null_mut(), 0);
    // SAFETY: `pthread_getattr_np` initializes the attributes if it succeeds, and only then are they used.
    unsafe {
        (libc::pthread_getattr_np(libc::pthread_self(), attributes.as_mut_ptr()) == 0).then_some(())?;
        libc::pthread_attr_getstack(attributes.as_ptr(), &raw mut bottom, &raw mut bytes);
        libc::pthread_attr_destroy(attributes.as_mut_ptr());
    }
    let unused_bytes =
        (&raw const bytes).addr().checked_sub(bottom.addr() + STACK_MARGIN_BYTES).filter(|it| *it < bytes)?;
    // SAFETY: the range is in this thread's stack, and below every frame that is live during the call.
    unsafe { madvise(bottom, unused_bytes / page_size() * page_size(), Advice::LinuxDontNeed) }.ok()
}
