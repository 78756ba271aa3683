//! A Redis or Valkey server process, as a peer for replication and file format tests.

use std::path::Path;
use std::process::Command;

use harness::process::{Log, Process};
use redis::Connection;

use super::{connect, wait_until_loaded};

/// A running Redis or Valkey server, killed on drop.
pub struct RedisServer {
    _process: Process,
    /// Its TCP port on 127.0.0.1.
    pub port: u16,
}

impl RedisServer {
    /// Starts the `redis-server` on the PATH with its files in `directory`, and waits until it has loaded them.
    pub fn start(directory: &Path, flags: &[&str]) -> (RedisServer, Connection) {
        RedisServer::start_program("redis-server", directory, flags)
    }

    /// Like `start`, for another Redis or Valkey binary.
    pub fn start_program(program: &str, directory: &Path, flags: &[&str]) -> (RedisServer, Connection) {
        let command = |ports: &[u16]| {
            let mut command = Command::new(program);
            command.args(["--bind", "127.0.0.1", "--port", &ports[0].to_string(), "--save", "", "--dir"]);
            command.arg(directory).args(flags);
            Ok(command)
        };
        let process = Process::serve(1, Log::Temporary, command).unwrap_or_else(|error| panic!("{program}: {error}"));
        let port = process.address().port();
        let mut client = connect(port).expect("the server accepts connections");
        wait_until_loaded(&mut client);
        (RedisServer { _process: process, port }, client)
    }
}

/// The binary that an environment variable such as `PINION_TEST_VALKEY` names.
pub fn program_from(variable: &str) -> String {
    std::env::var(variable).unwrap_or_else(|_| panic!("set {variable} to the path of the server's binary"))
}
