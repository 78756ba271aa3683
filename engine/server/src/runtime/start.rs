//! Startup: derives listeners and connection limits from the settings, and prints the banner or the error.
//!
//! Startup goes in this order: settings, descriptors, listeners, memory, and then the ring on the pinned thread. A
//! failure prints one line to standard error and exits with code 1.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use cache::CoreId;
use environment::Environment;
use reactor::{BUDGET_NS, BYTES_PER_TICK_MAX, ConnectionLimits, Listener, Scope, SubscriberLimits};
use settings::{ADMIN_RESERVED, Cores, Requirement, Settings, cpus_text, human_bytes};
use uring::Socket;

use crate::admin::log_writer::write_stream;
use crate::handshakes::TlsListener;
use crate::runtime::listen::{self, TcpOptions, UnixListener};

use protocol::resp::Limits;
use protocol::{Protocol, memcache};

const NO_ADDRESS: &str = "none of the addresses in bind exists on this host; name one with --bind";

/// One core's listeners, and the resources that must live as long as they do.
#[derive(Debug, Default)]
pub struct Listening {
    /// Where the sockets are opened.
    pub environment: Environment,
    /// The shared listeners, followed by the core's own.
    pub listeners: Vec<Listener>,
    /// The descriptors that this core owns, in the order of `listeners`. The first core owns those of all its
    /// listeners; the other cores own only those of their direct ports.
    pub sockets: Vec<OwnedFd>,
    /// Guards that remove the Unix socket files on exit.
    pub unix: Vec<UnixListener>,
}

/// Opens all configured listening sockets, and returns them by core. Unless `needs_memcached`, the server can do
/// without the memcached port.
///
/// # Errors
/// A one-line message with the problem and its fix.
pub fn listen(
    environment: Environment,
    settings: &Settings,
    core_count: usize,
    needs_memcached: bool,
) -> Result<Vec<Listening>, String> {
    let shared = listen_for_all(environment, settings, needs_memcached)?;
    let others =
        (1..core_count).map(|_| Listening { listeners: shared.listeners.clone(), ..Listening::new(environment) });
    let mut listenings = others.collect::<Vec<_>>();
    listenings.insert(0, shared);
    for (core, listening) in listenings.iter_mut().enumerate() {
        if let Some(port) = settings.direct_port(core) {
            listening.tcp(settings, Scope::Own, Protocol::Resp, port, "--direct-ports")?;
        }
        if listening.listeners.is_empty() && !settings.has_tls_ports() {
            return Err(NO_ADDRESS.to_owned());
        }
    }
    if settings.admin_port != 0 {
        let (first, port) = (&mut listenings[0], settings.admin_port);
        first.tcp(settings, Scope::Admin, Protocol::Resp, port, "--admin-port")?;
        if first.listeners.last().is_none_or(|listener| listener.scope != Scope::Admin) {
            return Err(
                "none of the addresses in admin-bind exists on this host; name one with --admin-bind".to_owned()
            );
        }
    }
    Ok(listenings)
}

/// Opens the TLS ports, on which the handshake thread accepts.
///
/// # Errors
/// A one-line message with the problem and its fix.
pub(crate) fn listen_with_tls(
    environment: Environment,
    settings: &Settings,
    core_count: usize,
) -> Result<Vec<TlsListener>, String> {
    let shared = [
        (None, Protocol::Resp, settings.tls_port, "--tls-port"),
        (None, Protocol::Memcache, settings.tls_memcached_port, "--tls-memcached-port"),
    ];
    let direct = (0..core_count).filter_map(|core| {
        Some((Some(CoreId(core as u16)), Protocol::Resp, settings.tls_direct_port(core)?, "--tls-direct-ports"))
    });
    let mut listeners = Vec::new();
    for (core, protocol, port, flag) in shared.into_iter().filter(|(_, _, port, _)| *port != 0).chain(direct) {
        let mut opened = Listening::new(environment);
        opened.tcp(settings, if core.is_some() { Scope::Own } else { Scope::Shared }, protocol, port, flag)?;
        if opened.sockets.is_empty() {
            return Err(NO_ADDRESS.to_owned());
        }
        let pairs = opened.sockets.into_iter().zip(opened.listeners);
        listeners.extend(pairs.map(|(socket, listener)| TlsListener { socket: socket.into(), listener, core }));
    }
    Ok(listeners)
}

/// Opens the sockets whose connections are distributed over all cores.
fn listen_for_all(environment: Environment, settings: &Settings, needs_memcached: bool) -> Result<Listening, String> {
    let mut listening = Listening::new(environment);
    if settings.port != 0 {
        listening.tcp(settings, Scope::Shared, Protocol::Resp, settings.port, "--port")?;
    }
    if settings.memcached_port != 0 {
        let mut memcached = Listening::new(environment);
        match memcached.tcp(settings, Scope::Shared, Protocol::Memcache, settings.memcached_port, "--memcached-port") {
            Ok(()) => {
                listening.listeners.extend(memcached.listeners);
                listening.sockets.extend(memcached.sockets);
            }
            Err(line) if needs_memcached || settings.client_port() == 0 => return Err(line),
            Err(line) => tracing::warn!("no memcached port: {line}"),
        }
    }
    for (protocol, path, flag) in [
        (Protocol::Resp, &settings.unixsocket, "--unixsocket"),
        (Protocol::Memcache, &settings.memcached_unixsocket, "--memcached-unixsocket"),
    ] {
        if let Some(path) = path {
            listening.unix(settings, protocol, path, flag)?;
        }
    }
    Ok(listening)
}

impl Listening {
    fn new(environment: Environment) -> Listening {
        Listening { environment, ..Listening::default() }
    }

    fn tcp(
        &mut self,
        settings: &Settings,
        scope: Scope,
        protocol: Protocol,
        port: u16,
        flag: &'static str,
    ) -> Result<(), String> {
        let keepalive = (!settings.tcp_keepalive.is_zero()).then_some(settings.tcp_keepalive);
        let options = TcpOptions { backlog: settings.tcp_backlog, keepalive, flag };
        for bind in if scope == Scope::Admin { &settings.admin_bind } else { &settings.bind } {
            let address = SocketAddr::new(bind.ip, port);
            match listen::tcp(self.environment, address, options) {
                Ok(socket) => self.add(socket, address.to_string(), protocol, scope),
                Err(_) if bind.optional => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn unix(&mut self, settings: &Settings, protocol: Protocol, path: &Path, flag: &'static str) -> Result<(), String> {
        listen::await_release(self.environment, path);
        let (socket, guard) = listen::unix(path, settings.unixsocketperm, settings.tcp_backlog, flag)?;
        self.add(socket, format!("{}:0", path.display()), protocol, Scope::Shared);
        self.unix.push(guard);
        Ok(())
    }

    fn add(&mut self, socket: OwnedFd, address: String, protocol: Protocol, scope: Scope) {
        self.listeners.push(Listener { socket: Socket(socket.as_raw_fd()), address, protocol, scope });
        self.sockets.push(socket);
    }
}

/// Arguments per request, as in Redis before 7.
const ARGS_MAX: usize = 1024 * 1024;
/// The length of an inline request, as in Redis.
const INLINE_BYTES_MAX: usize = 64 * 1024;
/// Requests per connection that may wait for other cores.
const PENDING_MAX: usize = 1024;
/// Replaces `PENDING_MAX` with an SSD tier. It equals the default `l2-read-depth`, so that one client's long pipeline
/// cannot fill the read queue that all clients share.
const PENDING_WITH_SSD_MAX: usize = 128;
/// The buffers of all unauthenticated clients together may take 1 / `UNAUTHENTICATED_SHARE` of the memory limit.
const UNAUTHENTICATED_SHARE: u64 = 32;
/// One request may take 1 / `REQUEST_SHARE` of the memory limit.
const REQUEST_SHARE: u64 = 4;
/// A request up to this size is allowed however low `maxmemory` is, so that an operator can raise it again.
const REQUEST_BYTES_MIN: u64 = 64 * 1024;
/// One value may take 1 / `LARGE_VALUE_SHARE` of the memory limit.
const LARGE_VALUE_SHARE: u64 = 8;

/// The connection limits that follow from the settings.
pub fn connection_limits(settings: &Settings) -> ConnectionLimits {
    let output = &settings.client_output_buffer_limit;
    let [hard_bytes, soft_bytes, seconds] = output.for_subscribers();
    let large_bytes_max = settings.proto_max_bulk_len.min(settings.maxmemory / LARGE_VALUE_SHARE);
    let request_bytes_max = (settings.maxmemory / REQUEST_SHARE).max(REQUEST_BYTES_MIN);
    let request_bytes_max = request_bytes_max.min(settings.client_query_buffer_limit);
    ConnectionLimits {
        clients_max: settings.maxclients as usize,
        admin_reserved: ADMIN_RESERVED,
        idle: (!settings.timeout.is_zero()).then_some(settings.timeout),
        unsent_pause_bytes: bound(output.soft_bytes).unwrap_or(usize::MAX),
        pending_max: if settings.l2_path.is_empty() { PENDING_MAX } else { PENDING_WITH_SSD_MAX },
        backlog_bytes: BYTES_PER_TICK_MAX as usize,
        budget_ns: BUDGET_NS,
        overload_timeout_us: (settings.overload_timeout != 0).then_some(settings.overload_timeout * 1000),
        unsent_hard_bytes: bound(output.hard_bytes),
        unsent_soft_bytes: if output.soft_time.is_zero() { None } else { bound(output.soft_bytes) },
        unsent_soft_time: output.soft_time,
        subscribers: SubscriberLimits {
            hard_bytes: bound(hard_bytes),
            soft_bytes: if seconds == 0 { None } else { bound(soft_bytes) },
            soft_time: Duration::from_secs(seconds),
        },
        protected_mode: settings.protected_mode,
        unauthenticated_bytes_max: bytes(settings.maxmemory / UNAUTHENTICATED_SHARE),
        requests: Limits {
            bulk_bytes_max: bytes(settings.proto_max_bulk_len),
            large_bytes_max: bytes(large_bytes_max),
            request_bytes_max: bytes(request_bytes_max),
            args_max: ARGS_MAX,
            inline_bytes_max: INLINE_BYTES_MAX,
            authenticated: false,
        },
        memcache_requests: memcache::Limits {
            item_bytes_max: bytes(settings.memcached_item_size_max),
            large_bytes_max: bytes(large_bytes_max),
            request_bytes_max: bytes(request_bytes_max),
            words_max: ARGS_MAX,
            authenticated: false,
        },
    }
}

fn bound(value: u64) -> Option<usize> {
    (value != 0).then(|| bytes(value))
}

fn bytes(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

/// Prints an error to standard error. Does not panic if that is closed or not being read.
pub fn print_error(line: &str) {
    let _ = write_stream(io::stderr(), format!("pinion: {line}\n").as_bytes());
}

/// The banner that is printed once the server is ready.
pub struct Banner<'a> {
    /// The I/O interface: io_uring or epoll.
    pub api: &'a str,
    /// A description of the kernel and its ring.
    pub ring: &'a dyn fmt::Display,
    /// The CPU that each core is pinned to, if any.
    pub cores: &'a [Option<usize>],
    /// The number of CPUs that the process may use.
    pub cores_allowed: usize,
    /// The address of the HTTP server.
    pub http: Option<SocketAddr>,
    /// The current settings.
    pub settings: &'a Settings,
    /// Clients must authenticate.
    pub requires_auth: bool,
    /// Memory that the host or its cgroup allows, in bytes.
    pub host_bytes: u64,
    /// The total number of shards.
    pub shards: usize,
    /// The first core's listeners.
    pub listeners: &'a [Listener],
}

impl Banner<'_> {
    /// The addresses of the shared listeners, by protocol.
    pub fn addresses(&self) -> String {
        let served = |protocol| {
            let is_shown = move |listener: &&Listener| listener.protocol == protocol && listener.scope == Scope::Shared;
            let listeners = self.listeners.iter().filter(is_shown);
            // The address of a Unix socket has this port, as in CLIENT LIST.
            Vec::from_iter(listeners.map(|it| it.address.strip_suffix(":0").unwrap_or(&it.address))).join(", ")
        };
        let tls = |port: u16| if port == 0 { String::new() } else { port.to_string() };
        let kinds = [
            ("", served(Protocol::Resp)),
            ("TLS port ", tls(self.settings.tls_port)),
            ("memcached ", served(Protocol::Memcache)),
            ("memcached TLS port ", tls(self.settings.tls_memcached_port)),
        ];
        let served = kinds.iter().filter(|(_, addresses)| !addresses.is_empty());
        match served.map(|(kind, addresses)| format!("{kind}{addresses}")).collect::<Vec<_>>().join("; ") {
            none if none.is_empty() => "direct ports only".to_owned(),
            addresses => addresses,
        }
    }
}

impl fmt::Display for Banner<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings = self.settings;
        writeln!(f, "Pinion {}: a thread-per-core cache on {}", env!("CARGO_PKG_VERSION"), self.api)?;
        writeln!(f, "  kernel   {}", self.ring)?;
        let (count, allowed) = (self.cores.len(), self.cores_allowed);
        let cpus: Vec<usize> = self.cores.iter().flatten().copied().collect();
        let label = if count == 1 { "core " } else { "cores" };
        match cpus.is_empty() {
            true => write!(f, "  {label}    {count} of {allowed} allowed, not pinned")?,
            false => write!(f, "  {label}    {}, of {allowed} allowed", cpus_text(&cpus))?,
        }
        match settings.spin_us {
            _ if settings.realtime_priority > 0 => writeln!(f, "; real-time priority {}", settings.realtime_priority)?,
            0 => writeln!(f, "; sleeps at once when idle")?,
            us => writeln!(f, "; spins up to {us} us before it sleeps")?,
        }
        if settings.cores == Cores::Auto && count < allowed {
            writeln!(f, "  idle     {} of {allowed} CPUs; --cores all uses them", allowed - count)?;
        }
        let (limit, host) = (human_bytes(settings.maxmemory), human_bytes(self.host_bytes));
        writeln!(f, "  memory   {limit} of {host} allowed, {} shards", self.shards)?;
        writeln!(f, "  policy   {}", settings.maxmemory_policy.name())?;
        let access = match (self.requires_auth, settings.protected_mode) {
            (true, _) => "with a password",
            (false, true) => "without a password: only clients on this host are served (protected mode)",
            (false, false) => "WITHOUT A PASSWORD, protected mode off: any client that can reach this port is served",
        };
        writeln!(f, "  access   {access}")?;
        if let Some(first) = settings.direct_port(0) {
            let last = settings.direct_port(self.cores.len() - 1).unwrap_or(first);
            writeln!(f, "  direct   ports {first} to {last}, one for each core")?;
        }
        if let Some((first, last)) = settings.tls_direct_port(0).zip(settings.tls_direct_port(self.cores.len() - 1)) {
            writeln!(f, "  direct   TLS ports {first} to {last}, one for each core")?;
        }
        for listener in self.listeners.iter().filter(|listener| listener.scope == Scope::Admin) {
            writeln!(f, "  admin    {}", listener.address)?;
        }
        if let Some(address) = self.http {
            let scheme = if settings.tls_metrics { "https" } else { "http" };
            writeln!(f, "  http     {scheme}://{address}/metrics\n           {scheme}://{address}/ is the dashboard")?;
        }
        if settings.has_tls_ports() {
            let clients = match settings.tls_auth_clients {
                Requirement::Yes => "clients need a certificate (tls-auth-clients)",
                Requirement::Optional => "client certificates are optional",
                Requirement::No => "clients need no certificate",
            };
            writeln!(f, "  tls      {clients}")?;
        }
        writeln!(f, "  ready    {}", self.addresses())
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_memcached_port_that_nobody_asked_for_may_be_taken() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let memcached_port = taken.local_addr().unwrap().port();
        // With a TLS port, the server is reachable without opening a port here.
        let settings = Settings { port: 0, tls_port: 1, memcached_port, ..Settings::default() };
        assert!(listen(Environment::default(), &settings, 1, false).unwrap()[0].listeners.is_empty());
        assert!(
            listen(Environment::default(), &Settings { tls_port: 0, ..settings }, 1, false)
                .unwrap_err()
                .contains("in use")
        );
    }
}
