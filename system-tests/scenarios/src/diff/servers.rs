//! The server processes of a run: Pinion on one core, Pinion on two, and the peer. They serve all seeds.

use std::io;
use std::path::Path;

use client::Connection;
use harness::host;
use harness::launch::SHARED_HOST_FLAGS;
use harness::process::{Log, Process};
use harness::program::{self, tied};
use harness::query::TIMEOUT;
use tempfile::TempDir;

use super::Options;
use super::step::Command;

/// Commands per write. Their bytes fit in the socket's buffers, so a server that waits for its replies to be read
/// cannot block the write.
const PIPELINE_COMMANDS: usize = 128;

const PINION_FLAGS: &str = "--maxmemory 256mb --maxmemory-policy noeviction";
/// A blocked client's timeout is noticed `hz` times per second. SORT ALPHA must not depend on the environment.
const PEER_FLAGS: &str = "--hz 500 --locale-collate C";

/// A server with a connection to it.
pub struct Server {
    name: String,
    process: Process,
    connection: Connection,
}

/// Pinion and the peer.
pub type Pair<'a> = [&'a mut Server; 2];

/// All servers. Dropping them kills the processes.
pub struct Servers {
    /// By number of cores, ascending.
    pinions: Vec<Server>,
    peer: Server,
    _directory: TempDir,
}

impl Servers {
    /// Starts the servers that `options` need.
    pub fn start(options: &Options) -> io::Result<Servers> {
        let directory = tempfile::Builder::new().prefix("pinion-diff-").tempdir()?;
        let cpus = host::allowed_cpus()?;
        let core_counts = options.cores.map_or(1..=2, |cores| cores..=cores);
        let mut pinions = Vec::new();
        for count in core_counts.map(usize::from) {
            let too_few = || io::Error::other(format!("this process cannot use {count} CPUs: give --cores 1"));
            let cores = host::cpu_list(cpus.get(..count).ok_or_else(too_few)?);
            let own = directory.path().join(count.to_string());
            let flags = PINION_FLAGS.split(' ').chain(SHARED_HOST_FLAGS).chain(["--cores", &cores]);
            pinions.push(Server::start("--server", &options.server, &own, flags)?);
        }
        pinions.last_mut().map_or(Ok(()), Server::train_compression)?;
        let peer = Server::start("--peer", &options.peer, &directory.path().join("peer"), PEER_FLAGS.split(' '))?;
        Ok(Servers { pinions, peer, _directory: directory })
    }

    /// The Pinion with this many cores, and the peer.
    pub fn pair(&mut self, cores: u8) -> Pair<'_> {
        let index = usize::from(cores).min(self.pinions.len()) - 1;
        [&mut self.pinions[index], &mut self.peer]
    }
}

impl Server {
    /// Sends the commands in pipelines, and returns each one's encoded reply.
    pub fn exchange(&mut self, commands: &[Command]) -> io::Result<Vec<Vec<u8>>> {
        let mut replies = Vec::with_capacity(commands.len());
        // Valkey 9.1 can stall on a request that arrives in pieces behind a blocking command.
        for pipeline in commands.split_inclusive(Command::may_block).flat_map(|run| run.chunks(PIPELINE_COMMANDS)) {
            pipeline.iter().for_each(|command| self.connection.send(&command.args));
            for command in pipeline {
                let reply = self.connection.receive_raw().map_err(|error| {
                    let (name, log) = (&self.name, self.process.log_tail());
                    io::Error::other(format!("{name} did not answer {command} ({error}); its log ends: {log}"))
                })?;
                replies.push(reply.to_vec());
            }
        }
        Ok(replies)
    }

    /// Turns compression on, and writes enough long strings for a dictionary.
    fn train_compression(&mut self) -> io::Result<()> {
        let value = "long".repeat(1000) + &"x".repeat(300);
        self.connection.call(["CONFIG", "SET", "compression", "yes"])?;
        for number in 0..1000 {
            self.connection.call(["SET", &number.to_string(), &value])?;
        }
        Ok(())
    }

    fn start<'f>(
        flag: &str,
        program: &Path,
        directory: &Path,
        flags: impl Iterator<Item = &'f str> + Clone,
    ) -> io::Result<Server> {
        let name = format!("{flag} {}", program.display());
        program::require(flag, program)?;
        std::fs::create_dir(directory)?;
        let command = |ports: &[u16]| {
            let mut command = tied(std::path::absolute(program)?);
            command.args(["--port", &ports[0].to_string(), "--bind", "127.0.0.1", "--save", "", "--dir"]);
            command.arg(directory).args(flags.clone());
            Ok(command)
        };
        let process =
            Process::serve(1, Log::Temporary, command).map_err(|error| io::Error::other(format!("{name} {error}")))?;
        let connection = Connection::connect(process.address(), TIMEOUT)?;
        Ok(Server { name, process, connection })
    }
}
