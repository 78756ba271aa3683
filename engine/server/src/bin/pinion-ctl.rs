//! The admin tool. It is a binary of this package so that `cargo install pinion` installs it.
#![deny(unsafe_code)]

fn main() -> std::process::ExitCode {
    families::register_modules();
    ctl::main()
}
