//! The server under test: either started here on free loopback ports, or already running.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;

use harness::process::{Log, Process};
use harness::program::tied;
use tempfile::TempDir;

use super::Options;

/// A server. If it was started here, it is killed on drop.
pub struct Server {
    /// The RESP address.
    pub resp: SocketAddr,
    /// The memcached address, if any.
    pub text: Option<SocketAddr>,
    /// The metrics address, if any.
    pub metrics: Option<SocketAddr>,
    /// The process ID.
    pub pid: u32,
    /// With the directory of its snapshot.
    started: Option<(Process, TempDir)>,
}

impl Server {
    /// Starts the server that `options` name, or attaches to it.
    pub fn of(options: &Options) -> io::Result<Server> {
        if let Some(path) = &options.server {
            return Server::start(path, options);
        }
        let address = |port| {
            let address = (options.host.as_str(), port).to_socket_addrs()?.next();
            address.ok_or_else(|| io::Error::other(format!("{} has no address", options.host)))
        };
        let text = (options.memcached_port > 0).then(|| address(options.memcached_port)).transpose()?;
        let pid = options.pid.ok_or_else(|| io::Error::other("give the server's PID with --pid"))?;
        Ok(Server { resp: address(options.port)?, text, metrics: None, pid, started: None })
    }

    /// The exit status and the end of the log of a server started here; `None` while it runs.
    pub fn end(&mut self) -> Option<String> {
        self.started.as_mut()?.0.end()
    }

    fn start(path: &Path, options: &Options) -> io::Result<Server> {
        let directory = TempDir::with_prefix("pinion-soak-")?;
        let started = Process::serve(3, Log::Temporary, |ports| {
            let mut command = tied(path);
            command.args(["--port", &ports[0].to_string(), "--memcached-port", &ports[1].to_string()]);
            command.args(["--metrics-bind", &format!("127.0.0.1:{}", ports[2]), "--enable-debug-command", "local"]);
            // On a slow host the server would shed expensive commands, and their replies could not be verified.
            command.args(["--overload-timeout", "0", "--maxmemory", &options.maxmemory, "--dbfilename", "soak.rdb"]);
            command.arg("--dir").arg(directory.path()).args(&options.flags);
            Ok(command)
        });
        let process = started.map_err(|error| io::Error::other(format!("the server {error}")))?;
        let [resp, text, metrics] = [0, 1, 2].map(|index| process.ports.address(index));
        let (text, metrics, pid) = (Some(text), Some(metrics), process.pid());
        Ok(Server { resp, text, metrics, pid, started: Some((process, directory)) })
    }
}
