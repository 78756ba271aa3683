//! The servers that benchmarks start through the harness's launcher: Pinion and its peers.

pub mod lock;
pub mod peer;

use std::{env, fs, io};

use harness::host;
use harness::launch::Launch;
use harness::process::{Log, Process};
use harness::program::tied;

use self::peer::{Kind, Peer};
use crate::load::protocol::Protocol;
use crate::load::target::Target;

/// A running server on a loopback port, killed on drop.
pub struct ServerProcess {
    /// Its name in reports.
    pub name: String,
    /// The protocol that it is benchmarked with.
    pub protocol: Protocol,
    /// The address that it listens on.
    pub target: Target,
    /// Its process.
    pub process: Process,
}

impl ServerProcess {
    /// Starts `peer`, confined to `cores`, and waits until it accepts connections.
    pub fn start(peer: &Peer, cores: &[usize], limit_mib: u64) -> io::Result<ServerProcess> {
        if cores.len() > 1 && matches!(peer.kind, Kind::Floor | Kind::PinionGlommio) {
            return Err(io::Error::other(format!("{}: it runs on only one core", peer.name)));
        }
        let command = |ports: &[u16]| {
            let words = peer.args(ports[0], cores, limit_mib);
            let mut command = tied(&words[0]);
            command.args(&words[1..]).current_dir(env::temp_dir());
            Ok(command)
        };
        let started = host::on_cpus(cores, || Process::serve(1, Log::Temporary, command))?;
        let process = started.map_err(|error| io::Error::other(format!("{}: {error}", peer.name)))?;
        Ok(ServerProcess { name: peer.name.clone(), protocol: peer.kind.protocol(), ..ServerProcess::pinion(process) })
    }

    /// A Pinion that [`Launch`] has started.
    pub fn pinion(process: Process) -> ServerProcess {
        let (name, target) = (Kind::Pinion.name().to_owned(), Target::Tcp(process.address()));
        ServerProcess { name, protocol: Protocol::Resp, target, process }
    }
}

/// The version, program and extra flags of the Pinion that `launch` starts, for reports.
pub fn describe(launch: &Launch) -> io::Result<String> {
    let flags = launch.server_flags.as_ref().map_or_else(String::new, |flags| format!(" with {flags}"));
    Ok(Peer::at(Kind::Pinion.name(), Kind::Pinion, &launch.program()?)?.describe() + &flags)
}

/// Resident memory of a process.
pub fn rss_bytes(pid: u32) -> io::Result<u64> {
    memory_bytes(pid, "smaps_rollup", "Rss")
}

/// A field in kB of a process's file in /proc, such as `VmHWM` of `status`.
pub fn memory_bytes(pid: u32, file: &str, field: &str) -> io::Result<u64> {
    let path = format!("/proc/{pid}/{file}");
    parse_kib(&fs::read_to_string(&path)?, field).ok_or_else(|| io::Error::other(format!("{path} has no {field} line")))
}

fn parse_kib(text: &str, field: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_memory_is_read_in_bytes() {
        let smaps = "00400000-7ff [rollup]\nRss:                1234 kB\nPss: 1 kB\n";
        assert_eq!((parse_kib(smaps, "Rss"), parse_kib("Pss: 1 kB\n", "Rss")), (Some(1234 * 1024), None));
        assert!(rss_bytes(std::process::id()).unwrap() > 0);
    }
}
