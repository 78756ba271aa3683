//! The binary: settings from flags and file, then the core's loop until a signal ends it.

#![deny(unsafe_code)]

use std::panic;
use std::process::ExitCode;

use server::heap::Heap;
use server::runtime::process::{self, Failure};

/// Every heap allocation of the process; the arena of L1 does not go through it.
#[global_allocator]
static HEAP: Heap = Heap;

fn main() -> ExitCode {
    if cfg!(panic = "unwind") {
        abort_on_panic();
    }
    match process::main() {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if let Failure::Untold(line) = failure {
                process::complain(&line);
            }
            ExitCode::FAILURE
        }
    }
}

/// A core that panics may leave items half written, and the others would wait for it: the process ends, also where it
/// was built without this workspace's profiles, whose panics abort.
fn abort_on_panic() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        print(panic);
        std::process::abort();
    }));
}
