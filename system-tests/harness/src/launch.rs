//! Starts Pinion on a set of CPUs, for the subcommands that choose the CPUs themselves.

use std::io;
use std::path::{Path, PathBuf};

use crate::process::{Log, Process};
use crate::{host, program};

/// The flags that every test server needs. The default memcached and metrics ports are fixed, so servers would collide
/// on them, and a spinning core would take CPU time from the others.
pub const SHARED_HOST_FLAGS: [&str; 6] = ["--memcached-port", "0", "--metrics-bind", "", "--spin-us", "0"];

/// Flags that select the Pinion binary and its settings.
#[derive(clap::Args)]
pub struct Launch {
    /// The Pinion binary [default: next to this program, or from PATH]
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
    /// More flags for Pinion, separated by spaces; they override the benchmark's own
    #[arg(long, value_name = "FLAGS", allow_hyphen_values = true)]
    pub server_flags: Option<String>,
}

impl Launch {
    /// The absolute path of the binary.
    pub fn program(&self) -> io::Result<PathBuf> {
        let Some(path) = &self.server else {
            let missing = "no pinion next to pinion-bench or on PATH; give its path with --server";
            return program::pinion().ok_or_else(|| io::Error::other(missing));
        };
        let found = match path.components().count() {
            1 => program::on_path(&path.to_string_lossy()),
            _ => std::path::absolute(path).ok().filter(|path| program::is_program(path)),
        };
        found.ok_or_else(|| io::Error::other(format!("--server {}: no such program", path.display())))
    }

    /// The words of `--server-flags`.
    pub fn flags(&self) -> impl Iterator<Item = &str> {
        self.server_flags.iter().flat_map(|flags| flags.split_whitespace())
    }

    /// Starts Pinion with one event loop on each of `cpus`. Its other threads are confined to them too.
    pub fn start(&self, cpus: &[usize], limit_mib: u64) -> io::Result<Process> {
        self.start_loops(None, cpus, cpus, limit_mib)
    }

    /// Starts Pinion with a settings file, and one event loop on the first of `cpus`.
    pub fn start_with_file(&self, file: &Path, cpus: &[usize], limit_mib: u64) -> io::Result<Process> {
        self.start_loops(Some(file), &cpus[..1], cpus, limit_mib)
    }

    fn start_loops(&self, file: Option<&Path>, loops: &[usize], cpus: &[usize], limit_mib: u64) -> io::Result<Process> {
        let server = self.program()?;
        let command = |ports: &[u16]| {
            let mut command = program::tied(&server);
            command.args(file).args(["--port", &ports[0].to_string()]).args(SHARED_HOST_FLAGS);
            command.args(["--cores", &host::cpu_list(loops), "--maxmemory", &format!("{limit_mib}mb")]);
            command.args(self.flags()).current_dir(std::env::temp_dir());
            Ok(command)
        };
        let started = host::on_cpus(cpus, || Process::serve(1, Log::Temporary, command))?;
        started.map_err(|error| io::Error::other(format!("pinion: {error}")))
    }
}
