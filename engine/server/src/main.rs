//! The `pinion` binary.

#![deny(unsafe_code)]

use std::panic;
use std::process::ExitCode;

use allocator as _;
use reactor::heap;
use server::runtime::process::{self, Failure};
use server::runtime::start::print_error;

fn main() -> ExitCode {
    if cfg!(panic = "unwind") {
        abort_on_panic();
    }
    heap::limit_glibc_arenas();
    match process::main() {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if let Failure::Unreported(line) = failure {
                print_error(&line);
            }
            ExitCode::FAILURE
        }
    }
}

/// Makes panics abort the process, even if it was built without this workspace's profiles. A core that panics may leave
/// items half written, and the other cores would wait for it forever.
fn abort_on_panic() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        print(panic);
        std::process::abort();
    }));
}
