//! Runs `pinion` and `pinion-bench` in the output directory.
//!
//! Invariants
//! - No child outlives the call that started it. A signal ends that call with an error.
//! - A load starts only after our own server has reported that it is ready, so it cannot reach another one.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::{self, Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, io};

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use serde::Deserialize;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use crate::plan::read_json;

const HOST: &str = "127.0.0.1";
/// How often a wait checks for signals and for the end of a child.
const POLL: Duration = Duration::from_millis(20);
/// A server has a minute to start.
const START_POLLS_MAX: usize = 3000;

/// The programs, and where they run.
pub struct Programs {
    server: PathBuf,
    bench: PathBuf,
    directory: PathBuf,
    load_cpus: BTreeSet<usize>,
    /// Receives the servers' notifications, as systemd would.
    notifications: UnixDatagram,
    is_stopped: Arc<AtomicBool>,
}

/// The relevant part of the output of `pinion-bench load --json`.
#[derive(Deserialize)]
struct Load {
    rate: f64,
}

/// A child, which is killed when this is dropped.
struct Running {
    child: Child,
    log: PathBuf,
    name: &'static str,
}

/// True if this process may run on the CPU.
pub fn may_use(cpu: usize) -> bool {
    cpu < CpuSet::MAX_CPU && sched_getaffinity(None).is_ok_and(|allowed| allowed.is_set(cpu))
}

impl Programs {
    /// Finds the programs, and starts to catch signals.
    pub fn new(bin: Option<&Path>, directory: &Path, load_cpus: BTreeSet<usize>) -> Result<Programs, String> {
        let (server, bench) = (find(bin, "pinion")?, find(bin, "pinion-bench")?);
        let is_stopped = Arc::new(AtomicBool::new(false));
        for signal in [SIGHUP, SIGINT, SIGQUIT, SIGTERM] {
            signal_hook::flag::register(signal, Arc::clone(&is_stopped))
                .map_err(|error| format!("cannot listen to signals: {error}"))?;
        }
        let notifications = SocketAddr::from_abstract_name(socket_name())
            .and_then(|address| UnixDatagram::bind_addr(&address))
            .and_then(|socket| socket.set_read_timeout(Some(POLL)).map(|()| socket))
            .map_err(|error| format!("cannot create a Unix socket: {error}"))?;
        Ok(Programs { server, bench, directory: directory.to_owned(), load_cpus, notifications, is_stopped })
    }

    /// Starts a server with `flags`, and runs a load that writes its results to `file`. Returns requests per second.
    pub fn measure(&self, flags: [&str; 2], load_flags: &[&str], file: &str) -> Result<f64, String> {
        let address = TcpListener::bind((HOST, 0)).and_then(|listener| listener.local_addr());
        let port = address.map_err(|error| format!("cannot find a free port: {error}"))?.port().to_string();
        let server = self.start_server(flags, &port)?;
        let mut load = self.command(&self.bench);
        load.args(["load", "--host", HOST, "--port", &port, "--populate", "--json", file]);
        load.args(["--pid", &server.child.id().to_string()]).args(load_flags);
        if !self.load_cpus.is_empty() {
            load.args(["--core", &self.load_cpus.iter().map(usize::to_string).collect::<Vec<_>>().join(",")]);
        }
        self.finish(self.start("pinion-bench", load)?)?;
        Ok(read_json::<Load>(&self.directory.join(file), "pinion-bench load --json")?.rate)
    }

    /// Writes report.html and report.txt from the results of two loads, and returns the text, followed by the
    /// first warning of any load, such as that the generator was the bottleneck.
    pub fn report(&self, before: &str, after: &str) -> Result<String, String> {
        for out in ["report.html", "report.txt"] {
            let mut report = self.command(&self.bench);
            report.args(["report", &format!("before={before}"), &format!("after={after}"), "--out", out]);
            report.args(["--title", "Before and after the plan"]);
            self.finish(self.start("pinion-bench", report)?)?;
        }
        let read = |name| {
            fs::read_to_string(self.directory.join(name)).map_err(|error| format!("cannot read {name}: {error}"))
        };
        let (table, log) = (read("report.txt")?, read("pinion-bench.log")?);
        let warning = log.lines().find(|line| line.contains("WARNING")).unwrap_or_default();
        Ok(format!("{}\n\n{}", table.trim_end(), warning.trim()))
    }

    fn start_server(&self, flags: [&str; 2], port: &str) -> Result<Running, String> {
        let mut command = self.command(&self.server);
        command.args(flags).args(["--bind", HOST, "--port", port, "--memcached-port", "0", "--metrics-bind", ""]);
        command.env("NOTIFY_SOCKET", format!("@{}", socket_name()));
        // The child inherits this thread's CPUs.
        let failed = |error| format!("cannot set the server's CPUs: {error}");
        let own = sched_getaffinity(None).map_err(failed)?;
        let mut others = own;
        self.load_cpus.iter().for_each(|&cpu| others.unset(cpu));
        sched_setaffinity(None, &others).map_err(failed)?;
        let server = self.start("pinion", command);
        sched_setaffinity(None, &own).map_err(failed)?;
        let (mut server, mut message) = (server?, [0; 64]);
        for _ in 0..START_POLLS_MAX {
            if self.notifications.recv(&mut message).is_ok_and(|length| message[..length].starts_with(b"READY=1")) {
                return Ok(server);
            }
            if self.has_succeeded(&mut server)? {
                break;
            }
        }
        Err(server.failure("did not become ready"))
    }

    /// A command without Pinion's environment variables, which could point it at real data or a real server.
    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        let variables = env::vars_os().filter(|(name, _)| !name.as_encoded_bytes().starts_with(b"PINION_"));
        command.env_clear().envs(variables).current_dir(&self.directory).stdin(Stdio::null());
        command
    }

    fn start(&self, name: &'static str, mut command: Command) -> Result<Running, String> {
        let log = self.directory.join(format!("{name}.log"));
        let mut spawn = || -> io::Result<Child> {
            let file = File::options().create(true).append(true).open(&log)?;
            command.stdout(file.try_clone()?).stderr(file).spawn()
        };
        let child = spawn().map_err(|error| format!("cannot run {name}: {error}"))?;
        Ok(Running { child, log, name })
    }

    fn finish(&self, mut running: Running) -> Result<(), String> {
        while !self.has_succeeded(&mut running)? {
            std::thread::sleep(POLL);
        }
        Ok(())
    }

    /// False while the child runs.
    fn has_succeeded(&self, running: &mut Running) -> Result<bool, String> {
        match running.child.try_wait() {
            _ if self.is_stopped.load(Ordering::Relaxed) => Err("stopped by a signal".to_owned()),
            Ok(None) => Ok(false),
            Ok(Some(status)) if status.success() => Ok(true),
            Ok(Some(_)) | Err(_) => Err(running.failure("failed")),
        }
    }
}

impl Running {
    /// An error with the child's own explanation: the last line of its log, unless a usage text follows the error.
    fn failure(&self, what: &str) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let line = log.lines().rfind(|line| line.starts_with("error: ")).or_else(|| log.trim_end().lines().last());
        format!("{} {what}: {}", self.name, line.unwrap_or("it gave no reason"))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Both fail only if the child is already gone.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn socket_name() -> String {
    format!("pinion-tune-{}", process::id())
}

/// The absolute path of a program, since it runs in another directory.
fn find(bin: Option<&Path>, name: &str) -> Result<PathBuf, String> {
    let beside = env::current_exe().ok().and_then(|own| Some(own.parent()?.to_owned()));
    let directories = match bin {
        Some(bin) => vec![bin.to_owned()],
        None => beside.into_iter().chain(env::split_paths(&env::var_os("PATH").unwrap_or_default())).collect(),
    };
    let found = directories.iter().map(|directory| directory.join(name)).find(|path| path.is_file());
    found
        .and_then(|path| std::path::absolute(path).ok())
        .ok_or_else(|| format!("cannot find {name}; name its directory with --bin"))
}
