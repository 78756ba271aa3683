//! `pinion-l2`: inspects the files of the SSD tier.

#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    durability::ssd::inspect::main()
}
