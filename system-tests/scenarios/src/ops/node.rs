//! One server of a seed: its settings, and a connection to it.
//!
//! Invariant: a connection is used only once INFO has shown that it leads to the node's process.

use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::{Deref, DerefMut};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use harness::check::{Check, Outcome, Violation};
use harness::program::tied;
use harness::query::is_listening;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

use super::client::{Client, Fields, Reply};
use super::host::Host;
use super::objects;
use super::settings::{NodeSettings, Settings, yes_no};

/// With SIGXFSZ ignored, a write beyond the file size limit fails as on a full disk instead of ending the process.
const LAUNCHER: &str = "trap '' XFSZ; exec \"$@\"";
/// A process that has closed its connections is given this long to exit before it is reported as unresponsive.
const EXIT_DELAY: Duration = Duration::from_secs(2);

/// A server. Dropping it kills the process.
pub struct Node<'a> {
    server: harness::node::Node,
    pub settings: NodeSettings,
    /// The node that it replicates from when it starts.
    pub primary: Option<usize>,
    /// The file with its origins.
    pub settings_file: Option<PathBuf>,
    host: &'a Host<'a>,
    /// The seed's directory.
    root: PathBuf,
    maxmemory_bytes: usize,
    evicts: bool,
    /// The policy of a seed with eviction.
    pub volatile_policy: Option<&'static str>,
    client: Option<Client>,
}

impl<'a> Node<'a> {
    /// Creates the directories and the key file of a node below `root`.
    pub fn new(host: &'a Host, root: &Path, number: usize, seed: &Settings, settings: NodeSettings) -> Outcome<Self> {
        let server = harness::node::Node::new(number, host.addresses(number)[0], root, host.timeout())?;
        fs::create_dir_all(root.join(format!("ssd/{number}")))?;
        let mut keys = File::options().create(true).write(true).truncate(true).mode(0o600).open(root.join("keys"))?;
        writeln!(keys, "{}", "0123456789abcdef".repeat(4))?;
        let (root, maxmemory_bytes, evicts) = (root.to_owned(), seed.maxmemory_bytes, seed.evicts());
        let settings_file = seed.has_bucket.then(|| objects::settings_path(&root));
        Ok(Node {
            server,
            settings,
            primary: None,
            settings_file,
            host,
            root,
            maxmemory_bytes,
            evicts,
            volatile_policy: seed.volatile_policy,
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
        self.server.spawn(&mut self.command())?;
        let pid = u64::from(self.pid().unwrap_or_default());
        let mut status = None;
        let is_decided = host.wait_until(|| {
            status = self.exit_status();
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

    /// Makes every write to a file fail, as on a full disk, or lifts that.
    pub fn set_disk_full(&self, is_full: bool) -> Outcome {
        let inherited = getrlimit(Resource::Fsize);
        let limit = if is_full { Rlimit { current: Some(0), ..inherited } } else { inherited };
        let Some(pid) = self.pid().and_then(|pid| Pid::from_raw(pid as i32)) else { return Ok(()) };
        Ok(prlimit(Some(pid), Resource::Fsize, limit).map(drop).map_err(io::Error::from)?)
    }

    /// The exit status, if the process has ended. Only the first call after the exit returns it.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.server.take_exit().inspect(|_| self.client = None)
    }

    /// Waits up to `limit` for the process to end.
    pub fn exit_within(&mut self, limit: Duration) -> Outcome<Option<ExitStatus>> {
        let mut status = None;
        let timer = self.host.timer;
        timer.within(limit, || {
            status = self.exit_status();
            Outcome::Ok(status.is_some())
        })?;
        Ok(status)
    }

    /// Waits for the end of a process that was told to stop.
    pub fn await_exit(&mut self) -> Outcome<ExitStatus> {
        self.exit_within(self.host.timeout())?.ok_or_else(|| self.violation(Check::ExitStatus, "does not exit"))
    }

    /// The peak resident memory of the process, without its mapped program files.
    pub fn peak_bytes(&self) -> Option<usize> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid()?)).ok()?;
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

    /// How many reads of its SSD tier have timed out, as they may on an overloaded machine. Each was a miss.
    pub fn timed_out_reads(&mut self) -> Outcome<u64> {
        let l2 = self.settings.has_ssd.then(|| self.info("l2")).transpose()?;
        Ok(l2.map_or(0, |l2| l2.number("l2_late_reads") + l2.number("l2_hung_reads")))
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
        check.violated(format!("node {} {what}; its log ends: {}", self.number, self.log_tail()))
    }

    fn command(&self) -> Command {
        let mut flags = vec![("save", self.settings.save.text().into()), ("repl-backlog-size", "4mb".into())];
        if self.settings.is_pinion() {
            flags.extend(self.pinion_flags());
        } else {
            flags.push(("repl-diskless-sync", yes_no(self.settings.is_diskless).into()));
            flags.push(("repl-diskless-sync-delay", "0".into()));
        }
        let mut command = tied("sh");
        command.args(["-c", LAUNCHER, "sh"]).arg(self.host.program(self.settings.product));
        command.args(self.settings_file.iter().filter(|_| self.settings.is_pinion())).args(self.flags());
        command.args(flags.into_iter().flat_map(|(name, value)| [format!("--{name}"), value]));
        if let Some(primary) = self.primary.map(|number| self.host.proxy(number)) {
            command.arg("--replicaof");
            command.args(if self.settings.is_pinion() { vec![primary.join(" ")] } else { primary.to_vec() });
        }
        command.args(self.host.options.flags.iter().filter(|_| self.settings.is_pinion()));
        command
    }

    fn pinion_flags(&self) -> Vec<(&'static str, String)> {
        let (settings, [port, memcached_port]) = (&self.settings, self.host.addresses(self.number).map(|it| it.port()));
        let path = |name: &str| self.root.join(name).display().to_string();
        // Servers pin their threads, so each starts at another CPU.
        let cpus = self.host.cpus.iter().cycle().skip(usize::from(port) % self.host.cpus.len());
        let mut cpus: Vec<usize> = cpus.take(settings.cores.min(self.host.cpus.len())).copied().collect();
        cpus.sort_unstable();
        let policy = self.volatile_policy.unwrap_or(if self.evicts { "allkeys-s3fifo" } else { "noeviction" });
        let mut flags = vec![
            ("memcached-port", memcached_port.to_string()),
            ("metrics-bind", String::new()),
            ("spin-us", "0".into()),
            ("cores", harness::host::cpu_list(&cpus)),
            ("maxmemory", self.maxmemory_bytes.to_string()),
            ("maxmemory-policy", policy.into()),
            ("compression", yes_no(settings.compresses).into()),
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
            flags.extend([("l2-path", ssd.clone()), ("l2-index-path", ssd)]);
            // The smaller size has enough regions that none is reused, although each start opens new ones.
            flags.push(("l2-size", if self.evicts { "256mb" } else { "120mb" }.into()));
            flags.push(("prefetch-memory", "1mb".into()));
            flags.push(("l2-snapshots", yes_no(self.saves_ssd_items()).into()));
            flags.extend(settings.is_encrypted.then(|| ("l2-key-file", path("keys"))));
        }
        flags
    }
}

impl Deref for Node<'_> {
    type Target = harness::node::Node;

    fn deref(&self) -> &Self::Target {
        &self.server
    }
}

impl DerefMut for Node<'_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.server
    }
}
