//! Finds programs, and builds the commands that run them.

use std::ffi::OsStr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, io};

/// A command whose process the kernel kills when the thread that spawned it ends, even without running `Drop`. That
/// needs setpriv; without it, this is a plain command.
pub fn tied(program: impl AsRef<OsStr>) -> Command {
    let Some(setpriv) = on_path("setpriv") else { return Command::new(program) };
    let mut command = Command::new(setpriv);
    command.args(["--pdeathsig", "KILL", "--"]).arg(program);
    command
}

/// The `pinion` next to this program, or else on PATH.
pub fn pinion() -> Option<PathBuf> {
    let beside = env::current_exe().ok().map(|own| own.with_file_name("pinion"));
    beside.filter(|path| is_program(path)).or_else(|| on_path("pinion"))
}

/// The first program of that name on PATH.
pub fn on_path(name: &str) -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?).map(|directory| directory.join(name)).find(|path| is_program(path))
}

/// True for an executable file.
pub fn is_program(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
}

/// Checks the program that the user has given with `flag`.
pub fn require(flag: &str, path: &Path) -> io::Result<()> {
    let why = || format!("{flag} {} is not a program: give the path of the binary", path.display());
    is_program(path).then_some(()).ok_or_else(|| io::Error::other(why()))
}
