//! CPU prefetch hints.

/// Prefetches the cache line of `slice[at]`. It is only a hint, so `at` may be out of bounds.
#[inline(always)]
pub fn prefetch<T>(slice: &[T], at: usize) {
    line(slice.as_ptr().wrapping_add(at).cast());
}

/// Prefetches all cache lines of a value, without following its pointers.
#[inline]
pub fn prefetch_value<T: ?Sized>(value: &T) {
    const LINE_BYTES: usize = 64;
    let start = core::ptr::from_ref(value).cast::<u8>();
    (0..size_of_val(value)).step_by(LINE_BYTES).for_each(|at| line(start.wrapping_add(at)));
}

#[inline(always)]
fn line(pointer: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: SSE is part of every x86_64; a prefetch has no effect that a program can observe, whatever the address.
    unsafe {
        core::arch::x86_64::_mm_prefetch::<{ core::arch::x86_64::_MM_HINT_T0 }>(pointer.cast());
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: PRFM is a hint without architectural effect, whatever the address; it touches no memory and no flags.
    unsafe {
        core::arch::asm!("prfm pldl1keep, [{0}]", in(reg) pointer, options(nostack, preserves_flags, readonly));
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = pointer;
}
