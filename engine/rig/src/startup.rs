//! Registers the commands before `main`, in every test program that links this crate.

#![allow(unsafe_code, reason = "the test harness has no hook that runs before all tests")]

// SAFETY: the function only allocates, which works once libc is initialized. That is before `.init_array` runs.
#[unsafe(link_section = ".init_array")]
#[used]
static BEFORE_MAIN: extern "C" fn() = register;

extern "C" fn register() {
    families::register();
}
