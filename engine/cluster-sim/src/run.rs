//! One run: its directory, its log, and what a panic prints.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, panic};

use rustix::fs::{Mode, OFlags, open};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::kernel::{self, ProcessId, now, sleep};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const WAIT_PAUSE: Duration = Duration::from_millis(10);

thread_local! {
    static ROOT: RefCell<PathBuf> = RefCell::default();
    static DIRECTORY_COUNT: Cell<u32> = const { Cell::new(0) };
    pub(crate) static LOG: RefCell<Vec<(ProcessId, String)>> = const { RefCell::new(Vec::new()) };
}

/// Takes the log lines of all nodes, and prints them if it holds true.
struct Log(bool);

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let (process, text) = (ProcessId::current(), String::from_utf8_lossy(line).trim_end().to_owned());
        let shown = ROOT.with_borrow(|root| text.replace(&*root.to_string_lossy(), ""));
        let shown = shown.split(" (pid ").next().unwrap_or_default();
        if self.0 {
            println!("{:10.6} host {} {shown}", now().as_secs_f64(), process.host().0);
        }
        kernel::add_to_digest(shown);
        LOG.with_borrow_mut(|log| log.push((process, text)));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `main` as the operator of a simulated world. A panic of any node ends the program.
pub fn simulate<T: Send + 'static>(seed: u64, prints_log: bool, main: impl FnOnce() -> T + Send + 'static) -> T {
    families::register();
    // Files in memory make the syncs that reach the kernel free.
    let has_room = |path: &&Path| rustix::fs::statvfs(*path).is_ok_and(|it| it.f_bavail * it.f_frsize > 1 << 30);
    // The SSD tier needs direct I/O, which tmpfs has since Linux 6.6.
    let has_direct_io = |path: &&Path| open(*path, OFlags::TMPFILE | OFlags::RDWR | OFlags::DIRECT, Mode::RUSR).is_ok();
    let parent = Some(Path::new("/dev/shm"))
        .filter(has_room)
        .filter(has_direct_io)
        .map_or_else(std::env::temp_dir, Path::to_owned);
    let root = tempfile::TempDir::with_prefix_in("pinion-cluster-sim-", parent).expect("a temporary directory");
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    let (path, print) = (root.path().to_owned(), panic::take_hook());
    panic::set_hook(Box::new(move |panic| {
        print(panic);
        eprintln!("VIOLATION in seed {seed}: a panic after {:?}", now());
        let _ = fs::remove_dir_all(&path);
        std::process::exit(101);
    }));
    let lines = tracing_subscriber::fmt::layer().without_time().with_ansi(false).with_target(false);
    let targets = Targets::new().with_targets(
        ["server", "reactor", "settings", "durability", "consensus", "cluster_sim"].map(|it| (it, Level::INFO)),
    );
    tracing_subscriber::registry().with(targets).with(lines.with_writer(move || Log(prints_log))).init();
    // On a new thread, no library has drawn a random number yet.
    let run = || {
        ROOT.set(root.path().to_owned());
        kernel::seed(seed);
        kernel::run(main)
    };
    std::thread::scope(|scope| scope.spawn(run).join()).expect("a panic ends the program")
}

/// A new empty directory, which is removed after the run.
pub fn directory() -> PathBuf {
    let path = ROOT.with_borrow(|root| root.join(DIRECTORY_COUNT.replace(DIRECTORY_COUNT.get() + 1).to_string()));
    fs::create_dir(&path).expect("the directory is writable");
    path
}

/// Lets time pass until `is_done` returns true. Panics after a simulated minute.
#[track_caller]
pub fn wait_until(condition: impl Display, is_done: impl FnMut() -> bool) {
    poll_until(Duration::ZERO, condition, is_done);
}

/// Like `wait_until`, with at least `pause` between two calls, which takes less CPU time.
#[track_caller]
pub fn poll_until(pause: Duration, condition: impl Display, mut is_done: impl FnMut() -> bool) {
    let began = now();
    while !is_done() {
        assert!(now() - began < WAIT_TIMEOUT, "timed out waiting until {condition}");
        sleep(WAIT_PAUSE.min((now() - began) / 10).max(pause));
    }
}
