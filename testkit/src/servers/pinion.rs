//! A Pinion server process for one test.
//!
//! A server has four event loops, because two hide races, unless the test chooses its cores or its runtime.
//! `PINION_TEST_THREADS` sets another number.
//!
//! A cluster node has a longer `cluster-node-timeout` than by default. Several clusters share the CPUs, and their
//! unoptimized heartbeats can take so long on a slow host that none of them keeps a leader. `PINION_TEST_NODE_TIMEOUT`
//! sets other milliseconds.

use std::env;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, ExitStatus, Stdio};

use harness::process::{self, Log, Process, Signal};
use redis::Connection;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::{RawConnection, TIMEOUT, connect, free_port, path_text, wait_until_loaded};

const SIGNALS: [(&str, Signal); 11] = [
    ("-CONT", Signal::CONT),
    ("-HUP", Signal::HUP),
    ("-INT", Signal::INT),
    ("-KILL", Signal::KILL),
    ("-PIPE", Signal::PIPE),
    ("-QUIT", Signal::QUIT),
    ("-STOP", Signal::STOP),
    ("-TERM", Signal::TERM),
    ("-USR1", Signal::USR1),
    ("-USR2", Signal::USR2),
    ("-XFSZ", Signal::XFSZ),
];

/// The `cluster-node-timeout` of the tests' nodes, in milliseconds.
pub fn node_timeout() -> String {
    env::var("PINION_TEST_NODE_TIMEOUT").unwrap_or_else(|_| "4000".to_owned())
}

/// A running server, killed on drop. If its test is failing, it then prints the unread part of its log.
pub struct Server {
    process: Process,
    directory: tempfile::TempDir,
    stdout: BufReader<ChildStdout>,
    /// Its TCP port on 127.0.0.1.
    pub port: u16,
    /// The startup banner.
    pub banner: String,
}

/// A server that exited during startup.
#[derive(Debug)]
pub struct StartFailure {
    /// Its standard error.
    pub stderr: String,
    /// Its exit status.
    pub status: ExitStatus,
}

impl Server {
    /// Starts a server with `flags`, a free port, Unix sockets for both protocols and a small memory limit.
    pub fn start(flags: &[&str]) -> Server {
        Server::start_under("", flags, &[])
    }

    /// Starts a server with its files in `directory`, and waits until it has loaded them.
    pub fn start_in(directory: &Path, flags: &[&str]) -> (Server, Connection) {
        let server = Server::start(&[&["--dir", path_text(directory)], flags].concat());
        let mut client = server.client();
        wait_until_loaded(&mut client);
        (server, client)
    }

    /// Like `start`, with environment variables, after the shell command `limits` (such as `ulimit -n 1024`).
    pub fn start_under(limits: &str, flags: &[&str], variables: &[(&str, &str)]) -> Server {
        Server::retry_if_port_in_use(|| Server::spawn(limits, free_port(), flags, variables))
    }

    /// Starts a server on `port`.
    pub fn try_start(port: u16, flags: &[&str]) -> Result<Server, StartFailure> {
        Server::spawn("", port, flags, &[])
    }

    /// Repeats `start` while it fails because another process took a port after `free_port` returned it.
    pub fn retry_if_port_in_use<T>(start: impl FnMut() -> Result<T, StartFailure>) -> T {
        let started = process::retry_if_port_in_use(start, |failure| failure.stderr.clone());
        started.unwrap_or_else(|failure| panic!("failed to start: {}", failure.stderr))
    }

    fn spawn(limits: &str, port: u16, flags: &[&str], variables: &[(&str, &str)]) -> Result<Server, StartFailure> {
        let directory = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", &format!("{limits}\nexec \"$0\" \"$@\"")]).arg(pinion_program());
        command.args(["--port", &port.to_string(), "--unixsocket"]).arg(directory.path().join("sock"));
        command.arg("--memcached-unixsocket").arg(directory.path().join("memcached"));
        // The default memcached and metrics ports are fixed, so parallel tests would collide on them.
        let mut defaults = vec![["--memcached-port", "0"], ["--metrics-bind", ""], ["--maxmemory", "256mb"]];
        defaults.push(["--dir", path_text(directory.path())]);
        // A core that polls for work would take the CPU from the other servers of the test run.
        defaults.push(["--spin-us", "0"]);
        let node_timeout = node_timeout();
        if flags.contains(&"--cluster-enabled") {
            defaults.push(["--cluster-node-timeout", &node_timeout]);
        }
        let threads = env::var("PINION_TEST_THREADS").unwrap_or_else(|_| "4".to_owned());
        if cfg!(feature = "glommio") && is_supported_by_glommio(flags) {
            defaults.push(["--runtime", "glommio"]);
        } else if !["--cores", "--plan", "--runtime"].iter().any(|flag| flags.contains(flag)) {
            defaults.push(["--threads", &threads]);
        }
        command.args(defaults.iter().filter(|[flag, _]| !flags.contains(flag)).flatten()).args(flags);
        command.envs(variables.iter().copied()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = Process::spawn(&mut command, Log::AsGiven).unwrap();
        let stdout = BufReader::new(process.pipes().1.take().unwrap());
        let mut server = Server { process, directory, stdout, port, banner: String::new() };
        // The banner's last line says "ready". End of file before it means that the server has exited.
        while !server.banner.contains("ready") {
            if server.stdout.read_line(&mut server.banner).unwrap() == 0 {
                let (status, _, log) = server.wait();
                // This warning is about the default of four event loops, which the test did not ask for.
                let stderr = log.split_inclusive('\n').filter(|line| !line.contains(" threads share the ")).collect();
                return Err(StartFailure { stderr, status });
            }
        }
        Ok(server)
    }

    /// The path of the Unix socket for RESP.
    pub fn unix_path(&self) -> PathBuf {
        self.directory.path().join("sock")
    }

    /// The path of the Unix socket for the memcached protocol.
    pub fn memcached_path(&self) -> PathBuf {
        self.directory.path().join("memcached")
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// A size in /proc/PID/status, such as `VmRSS:`.
    pub fn status_bytes(&self, name: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("the server is running");
        let line = status.lines().find_map(|line| line.strip_prefix(name)).expect("proc(5) has this field");
        line.trim_end_matches("kB").trim().parse::<u64>().expect("a number") << 10
    }

    /// Opens a raw connection to the RESP port.
    pub fn connect(&self) -> RawConnection {
        RawConnection::open(self.port)
    }

    /// Opens a raw connection to the memcached socket.
    pub fn connect_memcached(&self) -> UnixStream {
        let stream = UnixStream::connect(self.memcached_path()).expect("the server accepts connections");
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(TIMEOUT)).unwrap();
        stream
    }

    /// Opens a connection of the `redis` crate.
    pub fn client(&self) -> Connection {
        connect(self.port).expect("the server accepts connections")
    }

    /// Sends a signal, named as for kill(1): `-TERM`.
    pub fn signal(&self, name: &str) {
        let (_, signal) = SIGNALS.iter().find(|(known, _)| *known == name).expect("the signal is in SIGNALS");
        self.process.signal(*signal).unwrap();
    }

    /// Sends SIGSTOP, and waits until all threads have stopped.
    pub fn freeze(&self) {
        self.process.freeze().unwrap();
    }

    /// Reads the log up to the next line that contains `part`, and returns that line.
    #[track_caller]
    pub fn log_line(&mut self, part: &str) -> String {
        let stderr = self.process.pipes().2.as_mut().unwrap();
        let timeout = Timespec { tv_sec: TIMEOUT.as_secs() as i64, tv_nsec: 0 };
        let (mut log, mut line_start) = (Vec::new(), 0);
        loop {
            let is_readable = poll(&mut [PollFd::new(stderr, PollFlags::IN)], Some(&timeout)).unwrap() > 0;
            // Unbuffered, so that `poll` and later calls see everything after the line.
            let mut byte = [0];
            let has_byte = is_readable && stderr.read(&mut byte).unwrap() > 0;
            assert!(has_byte, "no {part:?} in the log:\n{}", String::from_utf8_lossy(&log));
            log.push(byte[0]);
            if byte == *b"\n" {
                let line = String::from_utf8_lossy(&log[line_start..log.len() - 1]);
                if line.contains(part) {
                    return line.into_owned();
                }
                line_start = log.len();
            }
        }
    }

    /// Waits for the server to exit. Returns its status, its output after the banner, and the unread part of its log.
    pub fn wait(mut self) -> (ExitStatus, String, String) {
        let (mut output, mut log) = (String::new(), String::new());
        self.stdout.read_to_string(&mut output).unwrap();
        self.process.pipes().2.take().unwrap().read_to_string(&mut log).unwrap();
        (self.process.wait().unwrap(), output, log)
    }

    /// Sends SIGTERM, asserts a successful exit, and returns the unread part of the log.
    #[track_caller]
    pub fn stop(self) -> String {
        self.signal("-TERM");
        let (status, _, log) = self.wait();
        assert!(status.success(), "{log}");
        log
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) {
        self.process.stop(Signal::KILL).unwrap();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(mut stderr) = self.process.pipes().2.take()
        {
            let mut log = Vec::new();
            let _ = self.process.stop(Signal::KILL).and_then(|_| stderr.read_to_end(&mut log));
            eprintln!("--- log of the server on port {}\n{}", self.port, String::from_utf8_lossy(&log));
        }
    }
}

/// The `pinion` binary that Cargo built with this test.
///
/// Cargo gives the binary's path only to the tests of the `pinion` package. Tests of other packages rely on `cargo test
/// --workspace`, which puts it beside the directory `build` that holds the test programs. Doc tests run elsewhere, but
/// have subdirectories of `build` in their library path.
pub fn pinion_program() -> PathBuf {
    if let Some(program) = env::var_os("CARGO_BIN_EXE_pinion") {
        return program.into();
    }
    let libraries = env::var_os("LD_LIBRARY_PATH").unwrap_or_default();
    let paths = Vec::from_iter(env::current_exe().into_iter().chain(env::split_paths(&libraries)));
    let builds = paths.iter().flat_map(|path| path.ancestors()).filter(|directory| directory.ends_with("build"));
    let found = builds.map(|directory| directory.with_file_name("pinion")).find(|path| path.is_file());
    found.expect("the pinion program is missing: run `cargo test --workspace`")
}

/// The first two CPUs that this process may use, as the value of `--cores`; just one on a single-CPU host.
pub fn two_cores() -> String {
    let allowed = core_affinity::get_core_ids().expect("the CPU affinity is readable");
    allowed.iter().take(2).map(|core| core.id.to_string()).collect::<Vec<_>>().join(",")
}

/// A server that needs more, such as a cluster node, gets the default runtime.
fn is_supported_by_glommio(flags: &[&str]) -> bool {
    const LACKING: [&str; 7] = ["--appendonly", "--cluster-", "--cores", "--l2-", "--replicaof", "--threads", "--tls-"];
    !flags.windows(2).any(|pair| pair != ["--threads", "1"] && LACKING.iter().any(|it| pair[0].starts_with(it)))
}
