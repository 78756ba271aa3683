//! Starts Pinion on a set of CPUs, for the benchmarks that choose the CPUs themselves.

use std::io;
use std::path::{Path, PathBuf};

use crate::host;
use crate::servers::ServerProcess;
use crate::servers::peer::{self, Kind, PORT, Peer};

/// Flags that select the Pinion binary and its settings.
#[derive(clap::Args)]
pub struct Launch {
    /// The Pinion binary [default: next to this program, or from PATH]
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
    /// More flags for Pinion, separated by spaces; they override the benchmark's own
    #[arg(long, value_name = "FLAGS", allow_hyphen_values = true)]
    server_flags: Option<String>,
}

impl Launch {
    /// Finds the binary.
    pub fn peer(&self) -> io::Result<Peer> {
        let command = match &self.server {
            Some(path) => peer::locate(vec![path.to_string_lossy().into_owned()])
                .ok_or_else(|| format!("--server {}: no such program", path.display())),
            None => peer::find(Kind::Pinion)
                .ok_or_else(|| "no pinion next to pinion-bench or on PATH; give its path with --server".to_owned()),
        };
        Ok(Peer {
            name: Kind::Pinion.name().to_owned(),
            kind: Kind::Pinion,
            command: command.map_err(io::Error::other)?,
        })
    }

    /// Version, program and extra flags, for reports.
    pub fn describe(&self) -> io::Result<String> {
        let flags = self.server_flags.as_ref().map_or_else(String::new, |flags| format!(" with {flags}"));
        Ok(self.peer()?.describe() + &flags)
    }

    /// Starts Pinion with one event loop on each of `cpus`. Its other threads are confined to them too.
    pub fn start(&self, cpus: &[usize], limit_mib: u64) -> io::Result<ServerProcess> {
        self.start_loops(self.peer()?, cpus, cpus, limit_mib)
    }

    /// Starts Pinion with a settings file, and one event loop on the first of `cpus`.
    pub fn start_with_file(&self, file: &Path, cpus: &[usize], limit_mib: u64) -> io::Result<ServerProcess> {
        let mut peer = self.peer()?;
        peer.command.push(file.to_string_lossy().into_owned());
        self.start_loops(peer, &cpus[..1], cpus, limit_mib)
    }

    fn start_loops(
        &self,
        mut peer: Peer,
        loops: &[usize],
        cpus: &[usize],
        limit_mib: u64,
    ) -> io::Result<ServerProcess> {
        let ports = format!("--port {PORT} --memcached-port 0");
        peer.command.extend(peer::pinion(&ports, host::cpu_list(loops), limit_mib));
        peer.command.extend(self.server_flags.iter().flat_map(|flags| flags.split_whitespace()).map(String::from));
        start_on(&peer, cpus, limit_mib)
    }
}

/// Starts any server, confined to `cpus`.
pub fn start_on(peer: &Peer, cpus: &[usize], limit_mib: u64) -> io::Result<ServerProcess> {
    let started = host::on_cpus(cpus, || ServerProcess::start(peer, cpus[0], limit_mib))?;
    started.map_err(|error| io::Error::other(format!("{}: {error}", peer.name)))
}
