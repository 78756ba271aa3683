//! A server process in the simulation: the product's `Node`, started from a command line.

use std::cell::OnceCell;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client::Stream;
use environment::{Environment, FOREVER};
use server::runtime::node::Node;
use server::runtime::shared_state::SharedState;
use settings::{HostLimits, Startup};

use crate::connection::{Connection, connect};
use crate::kernel::{self, HostId, Kernel, ProcessId};
use crate::run::{LOG, wait_until};

const HOST: HostLimits = HostLimits { memory_bytes: 1 << 30, clients_max: 20_000, cpus: 4 };
const FLAGS: &str = "pinion --runtime epoll --spin-us 0 --huge-pages no --threads 2 --maxmemory 256mb --bind 127.0.0.1 \
                     --memcached-port 0 --metrics-bind=";
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// One start of a server. All have the same IP address, and are told apart by their ports.
#[derive(Clone)]
pub struct Server {
    /// Its client port.
    pub port: u16,
    /// Its process.
    pub process: ProcessId,
    stop: Arc<AtomicBool>,
    state: Rc<OnceCell<SharedState>>,
    outcome: Rc<OnceCell<Result<(), String>>>,
}

impl Server {
    /// Starts a server, and returns before it runs. No other may be running in `directory`.
    pub fn spawn(host: HostId, port: u16, directory: &Path, flags: &[impl AsRef<str>]) -> Server {
        release_locks(directory);
        let mut args = Vec::from_iter(FLAGS.split(' ').chain(flags.iter().map(AsRef::as_ref)).map(OsString::from));
        args.extend(["--port".into(), port.to_string().into(), "--dir".into(), directory.into()]);
        let loaded = settings::load(args, &Default::default(), &settings::read_file, &HOST);
        let Startup::Run(loaded) = loaded.unwrap_or_else(|error| panic!("{error}")) else { panic!("no server starts") };
        let (stop, state, outcome) = (Arc::default(), Rc::new(OnceCell::new()), Rc::new(OnceCell::new()));
        let own = (Arc::clone(&stop), Rc::clone(&state), Rc::clone(&outcome));
        let process = ProcessId::start(host, move || {
            let (stop, state, outcome) = own;
            let ended =
                Node::start(Environment::simulated(&Kernel), *loaded, HOST, stop, None).and_then(|(node, _)| {
                    state.get_or_init(|| node.common.clone());
                    node.join()
                });
            outcome.get_or_init(|| ended.inspect_err(|why| tracing::error!("exit: {why}")));
            kernel::kill(ProcessId::current());
        });
        Server { port, process, stop, state, outcome }
    }

    /// Like `spawn`, but waits until it listens.
    pub fn start(host: HostId, port: u16, directory: &Path, flags: &[impl AsRef<str>]) -> Server {
        let server = Server::spawn(host, port, directory, flags);
        server.log_line("is listening on");
        server
    }

    /// What its threads share; `None` before they have started, and after their end.
    pub fn state(&self) -> Option<&SharedState> {
        self.state.get().filter(|_| self.process.is_alive())
    }

    /// Connects a client.
    pub fn client(&self) -> Connection {
        Connection::open(self.port, REPLY_TIMEOUT)
    }

    /// Opens a stream to it.
    pub fn connect(&self) -> Stream {
        connect(self.port, REPLY_TIMEOUT).expect("the server listens")
    }

    /// SIGKILL.
    pub fn kill(&self) {
        kernel::kill(self.process);
    }

    /// SIGSTOP.
    pub fn freeze(&self) {
        self.process.stall("", FOREVER);
    }

    /// SIGCONT.
    pub fn resume(&self) {
        self.process.stall("", Duration::ZERO);
    }

    /// SIGTERM.
    pub fn terminate(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Waits for its exit, which must be clean, and returns its log.
    #[track_caller]
    pub fn wait(&self) -> String {
        wait_until("the server exits", || !self.process.is_alive());
        assert_eq!(self.outcome.get(), Some(&Ok(())));
        self.log()
    }

    /// Shuts it down, and returns its log.
    #[track_caller]
    pub fn stop(&self) -> String {
        self.terminate();
        self.wait()
    }

    /// Its log so far.
    pub fn log(&self) -> String {
        LOG.with_borrow(|log| {
            log.iter().filter(|(process, _)| *process == self.process).flat_map(|(_, line)| [line, "\n"]).collect()
        })
    }

    /// Waits for a line of its log.
    #[track_caller]
    pub fn log_line(&self, part: &str) -> String {
        wait_until(format!("{part:?} is logged"), || self.log().contains(part));
        self.log().lines().find(|line| line.contains(part)).unwrap_or_default().to_owned()
    }
}

/// All files below a directory, in the order of their names.
pub(crate) fn files(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else { return vec![path.to_owned()] };
    let mut all = Vec::from_iter(entries.flatten().flat_map(|entry| files(&entry.path())));
    all.sort();
    all
}

/// The descriptors of a killed server stay open, so the files that it has locked are replaced by copies.
fn release_locks(directory: &Path) {
    let is_locked = |it: &&PathBuf| it.extension().or(it.file_name()).is_some_and(|it| it == "lock" || it == "log");
    for file in files(directory).iter().filter(is_locked) {
        let copy = file.with_extension("copy");
        fs::copy(file, &copy).and_then(|_| fs::rename(copy, file)).expect("the directory is writable");
    }
}
