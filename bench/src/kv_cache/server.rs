//! Connects to the server under test, and reads its CPU time, SSD counters and memory.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io, thread};

use client::Connection;
use harness::query::{Fields, Query as _};

use crate::load::ServerOptions;
use crate::load::protocol::Protocol;
use crate::load::socket::Handshake;
use crate::load::target::Target;
use crate::servers::memory_bytes;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// A server in a container or behind a tunnel reports a PID that belongs to another process here. A PID is therefore
/// trusted only if the name of its process starts with one of these.
const PROCESS_NAMES: [&str; 3] = ["pinion", "redis", "valkey"];

/// A running RESP server.
pub struct Server {
    /// Its address.
    pub target: Target,
    handshake: Handshake,
}

/// The server's peak resident memory.
pub struct PeakMemory {
    /// 0 if the server does not report it.
    pub bytes: u64,
    /// Where `bytes` comes from.
    pub source: &'static str,
    /// `maxmemory`; 0 if there is no limit.
    pub limit_bytes: u64,
}

/// Cumulative INFO fields, or their increase.
#[derive(Default)]
pub struct Usage {
    /// User and system time.
    pub cpu_seconds: f64,
    /// `l2_hits`, if the server reports it.
    pub ssd_hits: Option<u64>,
    /// `l2_refused_*` and `l2_displaced`.
    pub ssd_drops: BTreeMap<String, u64>,
}

impl Server {
    /// Resolves the address. Fails for a cluster and for memcached's protocols.
    pub fn new(options: &ServerOptions) -> io::Result<Server> {
        if options.cluster_mode || !matches!(options.protocol, Protocol::Resp | Protocol::Resp3) {
            return Err(io::Error::other("kv-cache requires RESP, and does not support --cluster-mode"));
        }
        let (credentials, database) = options.login()?;
        Ok(Server { target: options.target()?, handshake: Handshake::new(options.protocol, credentials, database) })
    }

    /// Opens a connection, authenticates and selects the database.
    pub fn connect(&self) -> io::Result<Connection> {
        let mut connection = Connection::new(self.target.connect()?);
        connection.send_raw(self.handshake.bytes());
        (0..self.handshake.replies()).try_for_each(|_| connection.receive_ok().map(drop))?;
        Ok(connection)
    }

    /// Waits until `is_done` is set. Returns the kernel's figure for a local process, otherwise the highest sample.
    pub fn peak_memory(&self, is_done: &AtomicBool) -> io::Result<PeakMemory> {
        let mut connection = self.connect()?;
        let fields = Fields::parse(&connection.text(&["INFO"])?);
        let pid = fields.text("process_id").parse().ok().filter(|pid| self.is_local(*pid));
        let mut bytes = fields.number("used_memory_rss");
        while !is_done.load(Ordering::Relaxed) {
            thread::sleep(SAMPLE_INTERVAL);
            if pid.is_none() {
                bytes = bytes.max(Fields::parse(&connection.text(&["INFO", "memory"])?).number("used_memory_rss"));
            }
        }
        let (bytes, source) = match pid {
            Some(pid) => (memory_bytes(pid, "status", "VmHWM")?, "VmHWM"),
            None => (bytes, "sampled used_memory_rss"),
        };
        Ok(PeakMemory { bytes, source, limit_bytes: fields.number("maxmemory") })
    }

    fn is_local(&self, pid: u32) -> bool {
        let is_this_host = match &self.target {
            Target::Tcp(address) | Target::Tls(address, ..) => address.ip().is_loopback(),
            Target::Unix(_) => true,
        };
        let is_server = |name: String| PROCESS_NAMES.iter().any(|start| name.starts_with(start));
        is_this_host && fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(is_server)
    }
}

impl Usage {
    /// Calls `INFO all`, because the default sections omit the SSD tier.
    pub fn read(connection: &mut Connection) -> io::Result<Usage> {
        let mut usage = Usage::default();
        for (name, value) in connection.text(&["INFO", "all"])?.lines().filter_map(|line| line.split_once(':')) {
            if name == "used_cpu_sys" || name == "used_cpu_user" {
                usage.cpu_seconds += value.parse().unwrap_or(0.0);
            } else if name == "l2_hits" {
                usage.ssd_hits = value.parse().ok();
            } else if name == "l2_displaced" || name.starts_with("l2_refused_") {
                usage.ssd_drops.insert(name.to_owned(), value.parse().unwrap_or(0));
            }
        }
        Ok(usage)
    }

    /// Adds the increase from `before` to `after`.
    pub fn add_between(&mut self, before: &Usage, after: &Usage) {
        self.cpu_seconds += after.cpu_seconds - before.cpu_seconds;
        if let Some((before, after)) = before.ssd_hits.zip(after.ssd_hits) {
            *self.ssd_hits.get_or_insert(0) += after.saturating_sub(before);
        }
        for (name, count) in &after.ssd_drops {
            let earlier = before.ssd_drops.get(name).copied().unwrap_or(0);
            *self.ssd_drops.entry(name.clone()).or_default() += count.saturating_sub(earlier);
        }
    }
}
