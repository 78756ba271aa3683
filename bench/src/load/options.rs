//! Command-line flags of a load. Those of memtier_benchmark work too; `memtier_flags` has the exceptions.

use std::fmt::Display;
use std::io;
use std::net::ToSocketAddrs as _;
use std::path::PathBuf;
use std::sync::OnceLock;

use harness::clock::seconds;
use harness::keys::Popularity;
use harness::stats::grouped;

use super::drive::{Load, Pacing, Until};
use super::memtier_flags::Implied;
use super::per_get;
use super::protocol::Protocol;
use super::schedule::Arrivals;
use super::target::Target;
use super::template::Template;
use super::uri::Uri;
use super::values::Sizes;
use super::workload::{Ratio, TtlRange, Workload};

const DEFAULT_SECONDS: f64 = 10.0;
/// Maximum keys per read: a request of about 150 KB, which all compared servers accept.
const KEYS_PER_GET_MAX: u32 = 10_000;

/// Flags of `pinion-bench load`.
#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    pub server: ServerOptions,
    /// Client connections of all threads together
    #[arg(long, short, visible_alias = "clients", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=60_000))]
    pub connections: u32,
    /// Requests sent together on a connection; without --rate the next batch follows when all are answered
    #[arg(long, short = 'P', default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub pipeline: u32,
    /// Threads, which share the connections [default: one per core of --core]
    #[arg(long, short = 't', value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub threads: Option<u32>,
    /// Cores for the load, one thread each: 1 or 1,2,3
    #[arg(long, value_delimiter = ',')]
    pub core: Vec<usize>,
    /// Run the load's threads with this SCHED_FIFO priority; needs root or ulimit -r
    #[arg(long, value_name = "PRIORITY", value_parser = clap::value_parser!(u8).range(1..=98))]
    pub realtime_priority: Option<u8>,
    /// Record the host's own gaps on the CPUs of the server and the load, such as 0,1, and report the latency of an
    /// open loop without them too; needs root or ulimit -r 99
    #[arg(long, value_delimiter = ',', value_name = "CPUS", requires = "rate")]
    pub host_gaps: Vec<usize>,
    #[command(flatten)]
    pub requests: RequestOptions,
    /// Number the keys from this one up to and including --key-maximum, as memtier_benchmark does
    #[arg(long, value_name = "NUMBER", conflicts_with = "verify")]
    pub key_minimum: Option<u64>,
    /// Stop after this many requests
    #[arg(long, short = 'n', conflicts_with = "seconds")]
    pub requests_total: Option<u64>,
    /// Stop after this many requests times --connections
    #[arg(long = "requests", value_name = "REQUESTS", conflicts_with_all = ["seconds", "requests_total"])]
    pub requests_per_connection: Option<u64>,
    /// Stop after this many seconds [default: 10]
    #[arg(long, short, visible_alias = "test-time")]
    pub seconds: Option<f64>,
    /// Open loop: requests per second of all connections, sent on time whether or not earlier ones are answered
    #[arg(long, value_parser = parse_rate)]
    pub rate: Option<f64>,
    /// Open loop: as --rate, but for each connection
    #[arg(long, value_name = "RATE", value_parser = clap::value_parser!(u32).range(1..), conflicts_with = "rate")]
    pub rate_limiting: Option<u32>,
    /// Open loop: how the requests are spread over time
    #[arg(long, value_enum, default_value_t = Arrivals::Poisson, requires = "rate")]
    pub arrivals: Arrivals,
    /// Write every key once before the run
    #[arg(long)]
    pub populate: bool,
    /// Verify every value, and detect stale values in single-key reads
    #[arg(long, visible_alias = "data-verify")]
    pub verify: bool,
    /// Reconnect after this many requests on a connection
    #[arg(long, visible_alias = "reconnect-interval", value_name = "REQUESTS", conflicts_with = "cluster_mode")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub reconnect: Option<u64>,
    /// PID of the server, to measure its CPU time per request
    #[arg(long)]
    pub pid: Option<u32>,
    /// Write the latency distribution here (HdrHistogram percentile text, microseconds)
    #[arg(long, value_name = "FILE")]
    pub hdr: Option<PathBuf>,
    /// Write the report here as JSON, for `report`
    #[arg(long, visible_alias = "json-out-file", value_name = "FILE")]
    pub json: Option<PathBuf>,
    #[command(flatten)]
    _implied: Implied,
}

/// Flags that select the server.
#[derive(clap::Args)]
pub struct ServerOptions {
    /// Server's host
    #[arg(long, visible_alias = "server", default_value = "127.0.0.1")]
    pub host: String,
    /// Server's port
    #[arg(long, short, default_value_t = 6379)]
    pub port: u16,
    /// Server's unix socket, instead of host and port
    #[arg(long, short = 'S', visible_alias = "unix-socket", conflicts_with_all = ["host", "port"])]
    pub unix: Option<PathBuf>,
    /// Server's URI, instead of host and port: redis://USER:PASSWORD@HOST:PORT/DATABASE, or rediss:// for TLS
    #[arg(long, short, visible_alias = "url", conflicts_with_all = ["host", "port", "unix", "select_db"])]
    #[arg(env = "PINION_BENCH_URI", hide_env_values = true)]
    pub uri: Option<String>,
    /// Connect with TLS, as a rediss:// URI does
    #[arg(long, conflicts_with = "unix")]
    pub tls: bool,
    /// TLS: the CA's certificate, or the server's own; the host name is not verified
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// TLS: the client's certificate
    #[arg(long, value_name = "FILE", requires = "key")]
    pub cert: Option<PathBuf>,
    /// TLS: the client's private key
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// Wire protocol
    #[arg(long, value_enum, default_value_t = Protocol::Resp)]
    pub protocol: Protocol,
    /// [USER:]PASSWORD
    #[arg(long, short = 'a', value_name = "CREDENTIALS", env = "PINION_BENCH_AUTH", hide_env_values = true)]
    pub authenticate: Option<String>,
    /// Database number
    #[arg(long, default_value_t = 0)]
    pub select_db: u32,
    /// Route each key to the cluster node that serves it
    #[arg(long, conflicts_with_all = ["unix", "select_db"])]
    pub cluster_mode: bool,
    /// The parsed `uri`. It is not parsed by clap, whose error would show the password.
    #[arg(skip)]
    parsed_uri: OnceLock<Uri>,
}

/// Flags that describe the requests.
#[derive(Clone, clap::Args)]
pub struct RequestOptions {
    /// Ratio of SETs to GETs, and optionally to DELs
    #[arg(long, default_value = "1:10", value_name = "SETS:GETS[:DELS]")]
    pub ratio: Ratio,
    /// Bytes per value: N, MIN-MAX, MIN-MAX:log, a list N:WEIGHT,N:WEIGHT, or file:PATH in CacheBench's format; accepts
    /// the suffixes k and m
    #[arg(long, short = 'd', visible_aliases = ["data-size", "data-size-range", "data-size-list"])]
    #[arg(default_value = "64", value_name = "BYTES")]
    pub value_bytes: Sizes,
    /// Number of keys
    #[arg(long, visible_alias = "key-maximum", default_value_t = 100_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1 << 40))]
    pub keys: u64,
    /// Keys per read, using MGET or memcached's multi-key get; results still count requests
    #[arg(long, visible_alias = "multi-key-get", default_value_t = 1, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(KEYS_PER_GET_MAX)))]
    pub keys_per_get: u32,
    /// Popularity of keys: uniform, zipf:ALPHA, gaussian[:SHARE], sequential, hotspot:KEYS:REQUESTS[:EVERY], or
    /// file:PATH
    #[arg(long, visible_alias = "key-pattern", default_value = "uniform")]
    pub distribution: Popularity,
    /// Prefix of every key
    #[arg(long, default_value = "key:")]
    pub key_prefix: String,
    /// TTL of written keys in seconds: N or MIN-MAX; at most 30 days with memcached's protocols [default: none]
    #[arg(long, visible_alias = "expiry-range", value_name = "SECONDS")]
    pub expire: Option<TtlRange>,
    /// A command to send instead of GET and SET, with the placeholders __key__, __data__ and __number__ (below 10,000);
    /// may be repeated
    #[arg(long, value_name = "COMMAND")]
    pub command: Vec<Template>,
    /// Relative weight of each --command, in order [default: equal]
    #[arg(long, value_name = "WEIGHT", requires = "command")]
    pub command_ratio: Vec<f64>,
    /// A command that fills the server instead of SET, with the placeholders of --command; if repeated, they are used
    /// in turn
    #[arg(long, value_name = "COMMAND")]
    pub fill_command: Vec<Template>,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

impl RequestOptions {
    /// Builds the workload from the flags.
    pub fn workload(&self) -> Workload {
        let weights = self.command_ratio.iter().copied().chain(std::iter::repeat(1.0));
        Workload {
            key_prefix: self.key_prefix.clone(),
            key_digits: 0,
            key_first: 0,
            key_count: self.distribution.key_count().unwrap_or(self.keys),
            popularity: self.distribution.clone(),
            keys_per_get: self.keys_per_get,
            ratio: self.ratio,
            sizes: self.value_bytes.clone(),
            ttls: self.expire,
            commands: self.command.iter().cloned().zip(weights).collect(),
            is_sequence: false,
            filling: self.fill_command.clone(),
            seed: self.seed,
        }
    }
}

fn parse_rate(text: &str) -> Result<f64, String> {
    let rate = text.parse::<f64>().ok().filter(|rate| rate.is_finite() && *rate > 0.0);
    rate.ok_or_else(|| "expected a number of requests per second above 0".into())
}

impl ServerOptions {
    /// Resolves the server's address, and reads the TLS files.
    ///
    /// # Errors
    /// The URI is invalid, the host name does not resolve, or a file cannot be used.
    pub fn target(&self) -> io::Result<Target> {
        if let Some(path) = &self.unix {
            return Ok(Target::Unix(path.clone()));
        }
        let uri = self.uri()?;
        let (host, port) = uri.map_or((&self.host, self.port), |uri| (&uri.host, uri.port));
        let address = (host.as_str(), port).to_socket_addrs()?.next();
        let address = address.ok_or_else(|| io::Error::other(format!("{host} has no address")))?;
        match (self.tls || uri.is_some_and(|uri| uri.is_tls), &self.cacert) {
            (false, None) if self.cert.is_none() => Ok(Target::Tcp(address)),
            (false, _) => Err(io::Error::other("--cacert and --cert need --tls")),
            (true, None) => Err(io::Error::other("TLS needs --cacert: the CA's certificate, or the server's own")),
            (true, ca_file) => {
                let files = self.cert.clone().zip(self.key.clone());
                let client = files.map(|(certificate, key)| tls::KeyPairFiles { certificate, key, passphrase: None });
                let options = tls::Options { client, ca_file: ca_file.clone(), ..tls::Options::default() };
                Ok(Target::Tls(address, tls::Config::load(&options).map_err(io::Error::other)?.into(), host.clone()))
            }
        }
    }

    /// The `[USER:]PASSWORD` and the database number, from the URI or else from the flags.
    ///
    /// # Errors
    /// The URI is invalid.
    pub fn login(&self) -> io::Result<(Option<&str>, u32)> {
        let uri = self.uri()?;
        let credentials = uri.and_then(|uri| uri.credentials.as_deref()).or(self.authenticate.as_deref());
        Ok((credentials, uri.map_or(self.select_db, |uri| uri.database)))
    }

    fn uri(&self) -> io::Result<Option<&Uri>> {
        let uri = self.uri.as_deref().map(str::parse).transpose();
        let uri = uri.map_err(|why| io::Error::other(format!("--uri: {why}")))?;
        Ok(uri.map(|uri| self.parsed_uri.get_or_init(|| uri)))
    }
}

impl Options {
    /// See [`ServerOptions::target`].
    pub fn target(&self) -> io::Result<Target> {
        self.server.target()
    }

    /// Builds the workload from the flags.
    ///
    /// # Errors
    /// The range of keys is empty.
    pub fn workload(&self) -> io::Result<Workload> {
        let workload = self.requests.workload();
        let Some(key_first) = self.key_minimum else { return Ok(workload) };
        let others = self.requests.keys.checked_sub(key_first);
        let others = others.ok_or_else(|| io::Error::other("--key-minimum must not exceed --key-maximum"))?;
        Ok(Workload { key_first, key_count: workload.popularity.key_count().unwrap_or(others + 1), ..workload })
    }

    /// Requests per second of all connections; `None` for a closed loop.
    pub fn total_rate(&self) -> Option<f64> {
        self.rate.or(self.rate_limiting.map(|rate| f64::from(rate) * f64::from(self.connections)))
    }

    /// Builds the load from the flags.
    ///
    /// # Errors
    /// Flags conflict.
    pub fn load<'a>(&'a self, target: &'a Target, workload: &'a Workload) -> io::Result<Load<'a>> {
        let has_commands = !workload.commands.is_empty() || !workload.filling.is_empty();
        let is_resp = matches!(self.server.protocol, Protocol::Resp | Protocol::Resp3);
        let refusal = if self.server.cluster_mode && workload.keys_per_get > 1 {
            Some("keys of one read may be on several nodes: --keys-per-get conflicts with --cluster-mode")
        } else if has_commands && !is_resp {
            Some("--command requires RESP")
        } else {
            None
        };
        if let Some(refusal) = refusal {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, refusal));
        }
        let (credentials, database) = self.server.login()?;
        let requests = self.requests_per_connection.map(|count| count.saturating_mul(self.connections.into()));
        Ok(Load {
            credentials,
            database,
            connections: self.connections as usize,
            pipeline: self.pipeline,
            pacing: match self.total_rate() {
                None => Pacing::Closed,
                Some(rate) => Pacing::Open { rate, arrivals: self.arrivals },
            },
            until: match self.requests_total.or(requests) {
                Some(count) => Until::Requests(count),
                None => Until::Elapsed(seconds(self.seconds.unwrap_or(DEFAULT_SECONDS))?),
            },
            verifies: self.verify,
            pid: self.pid,
            threads: self.threads.map_or(self.core.len().max(1), |threads| threads as usize),
            cores: &self.core,
            is_cluster: self.server.cluster_mode,
            reconnect_after: self.reconnect,
            priority: self.realtime_priority.unwrap_or(0),
            watched_cpus: &self.host_gaps,
            ..Load::new(target, self.server.protocol, workload)
        })
    }

    /// Describes the pacing.
    pub fn pacing(&self) -> String {
        match self.total_rate() {
            None => "closed loop".to_owned(),
            Some(rate) => format!("open loop at {} per second", grouped(rate as u64)),
        }
    }

    /// Describes the run, for the line printed before it starts.
    pub fn headline(&self, target: &Target, workload: &Workload, connections: impl Display, pacing: &str) -> String {
        let what = workload.mix();
        format!(
            "{target} ({}), {connections} connections, pipeline {}{}, {pacing}\n{} keys {}, {what}, values {}",
            self.server.protocol,
            self.pipeline,
            per_get(workload.keys_per_get),
            grouped(workload.key_count),
            workload.popularity,
            workload.sizes,
        )
    }
}
