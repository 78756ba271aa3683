//! One server of a seed: its directory, its process and a connection to it.
//!
//! Invariants
//! - A process is signalled only before it has been waited for, so its ID is still its own.
//! - A connection is used only once INFO has shown that it leads to that process.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};

use super::check::{Check, Outcome, Violation};
use super::client::{Client, Fields, Reply};
use super::host::Host;
use super::objects;
use super::settings::{NodeSettings, Settings, yes_no};
use crate::query::is_listening;
use harness::program::tied;

/// With SIGXFSZ ignored, a write beyond the file size limit fails as on a full disk instead of ending the process.
const LAUNCHER: [&str; 4] = ["sh", "-c", "trap '' XFSZ; exec \"$@\"", "sh"];
/// A process that has closed its connections is given this long to exit before it is reported as unresponsive.
const EXIT_DELAY: Duration = Duration::from_secs(2);
const LOG_LINES_SHOWN: usize = 2;

/// A server. Dropping it kills the process.
pub struct Node<'a> {
    pub number: usize,
    pub settings: NodeSettings,
    /// The value of `dir`.
    pub directory: PathBuf,
    /// The node that it replicates from when it starts.
    pub primary: Option<usize>,
    /// The file with its origins.
    pub settings_file: Option<PathBuf>,
    host: &'a Host<'a>,
    /// The seed's directory.
    root: PathBuf,
    maxmemory_bytes: usize,
    evicts: bool,
    child: Option<Child>,
    client: Option<Client>,
}

impl<'a> Node<'a> {
    /// Creates the directories and the key file of a node below `root`.
    pub fn new(host: &'a Host, root: &Path, number: usize, seed: &Settings, settings: NodeSettings) -> Outcome<Self> {
        let directory = root.join(format!("node-{number}"));
        for path in [&directory, &root.join(format!("ssd/{number}"))] {
            fs::create_dir_all(path)?;
        }
        let mut keys = File::options().create(true).write(true).truncate(true).mode(0o600).open(root.join("keys"))?;
        writeln!(keys, "{}", "0123456789abcdef".repeat(4))?;
        let (root, maxmemory_bytes, evicts) = (root.to_owned(), seed.maxmemory_bytes, seed.evicts());
        Ok(Node {
            number,
            settings,
            directory,
            primary: None,
            settings_file: seed.has_bucket.then(|| objects::settings_path(&root)),
            host,
            root,
            maxmemory_bytes,
            evicts,
            child: None,
            client: None,
        })
    }

    /// Starts the server and waits until it has loaded its files.
    pub fn start(&mut self) -> Outcome {
        match self.try_start()? {
            None => Ok(()),
            Some(status) => Err(self.violation(Check::StartFailed, &format!("did not start ({status})"))),
        }
    }

    /// Starts the server; the exit status if it exits instead of serving.
    pub fn try_start(&mut self) -> Outcome<Option<ExitStatus>> {
        let (host, [resp, memcached]) = (self.host, self.host.addresses(self.number));
        // Wait for the ports to be free: the kernel closes an io_uring process's listeners only shortly after the
        // process has exited.
        if !host.wait_until(|| Ok(!is_listening(resp) && !is_listening(memcached)))? {
            return Err(Check::Setup.violated(format!("another process listens on {resp} or {memcached}")));
        }
        let words = self.command_line();
        let mut log = File::options().create(true).append(true).open(self.log_path())?;
        writeln!(log, "--- {:?}", &words[LAUNCHER.len()..])?;
        let child =
            tied(&words[0]).args(&words[1..]).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
        let pid = u64::from(self.child.insert(child).id());
        let mut status = None;
        let is_decided = host.wait_until(|| {
            status = self.exit_status()?;
            self.client = self.client.take().or_else(|| self.connect().ok());
            let Some(Ok(replies)) = self.client.as_mut().map(|client| client.pipeline(&[vec!["INFO"]])) else {
                self.client = None;
                return Ok(status.is_some());
            };
            let fields = Fields::parse(replies[0].text());
            // A replica in a full sync counts as started, even if it is still loading: a stalled sync is not a failure
            // to start.
            let is_loaded = fields.text("loading") == "0" || fields.number("master_sync_in_progress") == 1;
            Ok(status.is_some() || (fields.number("process_id") == pid && is_loaded))
        })?;
        if is_decided { Ok(status) } else { Err(self.violation(Check::StartFailed, "neither serves nor exits")) }
    }

    /// Sends a signal, if the process has not been seen to exit.
    pub fn signal(&self, signal: Signal) -> Outcome {
        self.pid().map_or(Ok(()), |pid| Ok(kill_process(pid, signal).map_err(io::Error::from)?))
    }

    /// Makes every write to a file fail, as on a full disk, or lifts that.
    pub fn set_disk_full(&self, is_full: bool) -> Outcome {
        let inherited = getrlimit(Resource::Fsize);
        let limit = if is_full { Rlimit { current: Some(0), ..inherited } } else { inherited };
        let Some(pid) = self.pid() else { return Ok(()) };
        Ok(prlimit(Some(pid), Resource::Fsize, limit).map(drop).map_err(io::Error::from)?)
    }

    /// The exit status, if the process has ended. Only the first call after the exit returns it.
    pub fn exit_status(&mut self) -> Outcome<Option<ExitStatus>> {
        let status = self.child.as_mut().map(Child::try_wait).transpose()?.flatten();
        if status.is_some() {
            (self.child, self.client) = (None, None);
        }
        Ok(status)
    }

    /// Waits up to `limit` for the process to end.
    pub fn exit_within(&mut self, limit: Duration) -> Outcome<Option<ExitStatus>> {
        let mut status = None;
        self.host.wait_at_most(limit, || {
            status = self.exit_status()?;
            Ok(status.is_some())
        })?;
        Ok(status)
    }

    /// Waits for the end of a process that was told to stop.
    pub fn await_exit(&mut self) -> Outcome<ExitStatus> {
        self.exit_within(self.host.timeout())?.ok_or_else(|| self.violation(Check::ExitStatus, "does not exit"))
    }

    /// The peak resident memory of the process, without its mapped program files.
    pub fn peak_bytes(&self) -> Option<usize> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.as_ref()?.id())).ok()?;
        let fields = Fields::parse(&status);
        let kib = |name| fields.text(name).trim().strip_suffix(" kB")?.parse::<usize>().ok();
        Some(kib("VmHWM")?.saturating_sub(kib("RssFile")?) * 1024)
    }

    /// The value of `l2-snapshots`.
    pub fn saves_ssd_items(&self) -> bool {
        self.number.is_multiple_of(2)
    }

    /// Opens another connection.
    pub fn connect(&self) -> io::Result<Client> {
        let [resp, memcached] = self.host.addresses(self.number);
        Client::connect(resp, memcached, self.host.timeout())
    }

    /// The connection, for requests that may fail because the server is stopping.
    pub fn client(&mut self) -> io::Result<&mut Client> {
        self.client.as_mut().ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    /// Sends commands in one pipeline; the replies may be errors.
    pub fn pipeline(&mut self, commands: &[Vec<&str>]) -> Outcome<Vec<Reply>> {
        let name = commands.last().map_or("", |words| words[0]);
        self.client().and_then(|client| client.pipeline(commands)).map_err(|error| self.explain(name, &error))
    }

    /// Sends a command; the reply may be an error.
    pub fn ask(&mut self, words: &[&str]) -> Outcome<Reply> {
        Ok(self.pipeline(&[words.to_vec()])?.remove(0))
    }

    /// Sends a command that must succeed.
    pub fn call(&mut self, words: &[&str]) -> Outcome<Reply> {
        let reply = self.ask(words)?;
        match reply.error() {
            Some(error) => Err(self.refusal(&words[..words.len().min(4)].join(" "), error)),
            None => Ok(reply),
        }
    }

    /// The fields of an INFO section.
    pub fn info(&mut self, section: &str) -> Outcome<Fields> {
        Ok(Fields::parse(self.call(&["INFO", section])?.text()))
    }

    /// The violation for an error reply to a request that must succeed.
    pub fn refusal(&self, request: &str, error: &str) -> Violation {
        Check::CommandRefused.violated(format!("node {} answered {request} with {error}", self.number))
    }

    /// The violation for a connection that failed during `request`.
    pub fn explain(&mut self, request: &str, error: &io::Error) -> Violation {
        match self.exit_within(EXIT_DELAY) {
            Ok(Some(status)) => self.violation(Check::Crashed, &format!("has ended ({status})")),
            Ok(None) => self.violation(Check::Unresponsive, &format!("did not answer {request} ({error})")),
            Err(violation) => violation,
        }
    }

    /// A violation by this node, with the end of its log.
    pub fn violation(&self, check: Check, what: &str) -> Violation {
        let log = fs::read(self.log_path()).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let mut lines: Vec<&str> = log.lines().rev().take(LOG_LINES_SHOWN).filter(|l| !l.starts_with("---")).collect();
        lines.reverse();
        check.violated(format!("node {} {what}; its log ends: {}", self.number, lines.join(" / ")))
    }

    fn pid(&self) -> Option<Pid> {
        self.child.as_ref().map(Pid::from_child)
    }

    fn log_path(&self) -> PathBuf {
        self.root.join(format!("node-{}.log", self.number))
    }

    fn command_line(&self) -> Vec<String> {
        let mut flags = vec![
            ("bind", "127.0.0.1".to_owned()),
            ("port", self.host.ports[self.number][0].to_string()),
            ("dir", self.directory.display().to_string()),
            ("save", self.settings.save.text().into()),
            ("repl-backlog-size", "4mb".into()),
        ];
        if self.settings.is_pinion() {
            flags.extend(self.pinion_flags());
        } else {
            flags.push(("repl-diskless-sync", yes_no(self.settings.is_diskless).into()));
            flags.push(("repl-diskless-sync-delay", "0".into()));
        }
        let mut words = LAUNCHER.map(str::to_owned).to_vec();
        words.push(self.host.program(self.settings.product).display().to_string());
        words
            .extend(self.settings_file.iter().filter(|_| self.settings.is_pinion()).map(|it| it.display().to_string()));
        words.extend(flags.into_iter().flat_map(|(name, value)| [format!("--{name}"), value]));
        if let Some(primary) = self.primary.map(|number| self.host.proxy(number)) {
            words.push("--replicaof".into());
            words.extend(if self.settings.is_pinion() { vec![primary.join(" ")] } else { primary.to_vec() });
        }
        if self.settings.is_pinion() {
            words.extend(self.host.options.flags.iter().cloned());
        }
        words
    }

    fn pinion_flags(&self) -> Vec<(&'static str, String)> {
        let (settings, [port, memcached_port]) = (&self.settings, self.host.ports[self.number]);
        let path = |name: &str| self.root.join(name).display().to_string();
        // Servers pin their threads, so each starts at another CPU.
        let cpus = self.host.cpus.iter().cycle().skip(usize::from(port) % self.host.cpus.len());
        let mut cpus: Vec<usize> = cpus.take(settings.cores.min(self.host.cpus.len())).copied().collect();
        cpus.sort_unstable();
        let mut flags = vec![
            ("memcached-port", memcached_port.to_string()),
            ("metrics-bind", String::new()),
            ("spin-us", "0".into()),
            ("cores", cpus.iter().map(usize::to_string).collect::<Vec<_>>().join(",")),
            ("maxmemory", self.maxmemory_bytes.to_string()),
            ("maxmemory-policy", if self.evicts { "allkeys-s3fifo" } else { "noeviction" }.into()),
            ("appendonly", yes_no(settings.has_aof).into()),
            ("appendfsync", settings.fsync.text().into()),
        ];
        if settings.rewrites_often {
            flags.push(("auto-aof-rewrite-min-size", "8kb".into()));
        }
        if settings.is_encrypted {
            flags.push(("save-key-file", path("keys")));
        }
        if settings.has_ssd {
            let ssd = path(&format!("ssd/{}", self.number));
            flags.extend([("l2-path", ssd.clone()), ("l2-index-path", ssd), ("l2-scan", "yes".into())]);
            // The smaller size has enough regions that none is reused, although each start opens new ones.
            flags.push(("l2-size", if self.evicts { "256mb" } else { "120mb" }.into()));
            flags.push(("prefetch-memory", "1mb".into()));
            flags.push(("l2-snapshots", yes_no(self.saves_ssd_items()).into()));
            flags.extend(settings.is_encrypted.then(|| ("l2-key-file", path("keys"))));
        }
        flags
    }
}

impl Drop for Node<'_> {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            // It may have exited already. SIGKILL also ends a stopped process.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
