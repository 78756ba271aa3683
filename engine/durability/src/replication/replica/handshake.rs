//! The replica's side of the replication handshake.
//!
//! ```text
//!   AUTH, PING, REPLCONF ... --> PSYNC id offset --> +FULLRESYNC id offset: a snapshot, then the stream
//!                                                \-> +CONTINUE [id]: the stream from that offset
//! ```

use std::io;
use std::time::Duration;

use cache::{Clustering, LinkTarget, Primary, PrimaryRole, StreamPosition};
use client::{Error, Stream};
use settings::{LiveSettings, Settings};
use tls::Target;

use super::socket::{PrimaryConnection, repl_timeout};
use crate::replication::link_tls::{current_config, lacks_tls, open_link};
use crate::replication::login::log_in;

/// The connect timeout, unless `repl-timeout` is shorter. It also bounds the wait for the reply to PSYNC FAILOVER.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The Valkey version that this replica announces, and whose snapshots it can read. A Valkey 9 primary sends hash field
/// TTLs only to replicas that announce this version.
const VALKEY_VERSION: &str = "9.0.0";

/// A replica's position in the replication stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The replication ID; empty if there is no position.
    pub id: String,
    /// Bytes of the stream that have been applied.
    pub offset: u64,
    /// The database that is selected at that offset.
    pub database: u64,
}

impl From<(StreamPosition, u64)> for Position {
    fn from(((id, offset), database): (StreamPosition, u64)) -> Position {
        Position { id, offset, database }
    }
}

impl Position {
    /// The ID and offset, and the selected database; `None` if there is no position.
    pub fn known(&self) -> Option<(StreamPosition, u64)> {
        (!self.id.is_empty()).then(|| ((self.id.clone(), self.offset), self.database))
    }

    /// If this server was promoted between `before` and `now`, gives the position up and publishes it as the previous
    /// replication ID, so that other replicas of the old primary can resync partially from this server.
    pub fn retire_if_promoted(&mut self, before: &LinkTarget, now: &LinkTarget, primary_role: &PrimaryRole) {
        if now.promotions != before.promotions {
            let Position { id, offset, .. } = std::mem::take(self);
            // After more than one promotion the position is unusable: clients may have written in between.
            let is_exact = !id.is_empty() && now.promotions == before.promotions + 1;
            primary_role.set_inherited_position(is_exact.then_some((id, offset)));
        }
    }
}

/// The primary's reply to PSYNC.
#[derive(Debug, PartialEq, Eq)]
pub enum PsyncReply {
    /// A snapshot follows, and then the stream from this position.
    FullResync(Position),
    /// The stream resumes, possibly under a new replication ID.
    Continue(Option<String>),
}

/// Opens the connection to a primary. `clustering` is `None` outside of cluster mode.
pub fn connect(primary: &Primary, live: &LiveSettings, clustering: Option<&Clustering>) -> io::Result<Stream> {
    let settings = live.settings().clone();
    // Use a shorter timeout in a cluster, where a failover cannot proceed until this replica has given up on its
    // primary.
    let timeout = if settings.cluster_enabled { CONNECT_TIMEOUT.min(settings.lease() / 2) } else { CONNECT_TIMEOUT };
    let (address, timeout) = ((primary.host.as_str(), primary.port), timeout.min(repl_timeout(&settings)));
    let stream = if settings.cluster_enabled {
        client::try_each(address, |address| open_link(address, timeout, live, clustering))?
    } else if settings.tls_replication {
        let session = current_config(live)?.connect(Target::Server, &primary.host)?;
        live.environment().connect(address, timeout)?.with_tls(session).map_err(explain_tls_error)?
    } else {
        live.environment().connect(address, timeout)?
    };
    stream.set_timeout(Some(repl_timeout(&settings))).map(|()| stream)
}

fn explain_tls_error(error: io::Error) -> io::Error {
    // Redis does not answer a handshake on its plain port.
    if lacks_tls(&error) || error.kind() == io::ErrorKind::WouldBlock {
        return io::Error::other("it does not answer a TLS handshake; name its tls-port, or set tls-replication to no");
    }
    error
}

/// Authenticates, and announces this replica's address and capabilities. Returns true if the primary is a Pinion server
/// that says so.
pub fn introduce(link: &mut PrimaryConnection, live: &LiveSettings, settings: &Settings) -> Result<bool, Error> {
    log_in(link, live).map_err(|error| match error {
        Error::Server(text) => unexpected(format!("the primary rejected masterauth: {text}")),
        other => other,
    })?;
    let pong = call(link, &["PING"])?;
    if pong.starts_with("-NOAUTH") || pong.starts_with("-ERR operation not permitted") {
        return Err(unexpected("the primary requires a password: set masterauth"));
    }
    if pong.starts_with("-ERR this port requires TLS") {
        return Err(unexpected("the primary requires TLS: set tls-replication to yes"));
    }
    if !pong.starts_with(['+', '-']) {
        return Err(unexpected("invalid reply to PING: this is not a Pinion, Redis or Valkey server"));
    }
    // Error replies are ignored from here on: older servers do not know every option.
    // In a cluster, the primary finds this node in its view by the port.
    let is_renamed = settings.replica_announce_port > 0 && !settings.cluster_enabled;
    let is_tls = settings.tls_replication && settings.tls_port > 0 && !settings.cluster_enabled;
    let own_port = if is_tls { settings.tls_port } else { settings.announced_port() };
    let port = if is_renamed { settings.replica_announce_port } else { own_port };
    call(link, &["REPLCONF", "listening-port", &port.to_string()])?;
    if !settings.replica_announce_ip.is_empty() {
        call(link, &["REPLCONF", "ip-address", &settings.replica_announce_ip])?;
    }
    let answer = call(link, &["REPLCONF", "capa", "eof", "capa", "psync2", "capa", "pinion"])?;
    call(link, &["REPLCONF", "version", VALKEY_VERSION])?;
    Ok(answer.strip_prefix('+') == Some(cache::PINION_PRIMARY))
}

/// Announces this replica's SSD tier. Returns true if the primary has one too.
pub fn announce_ssd_tier(link: &mut PrimaryConnection, lacks_items: bool) -> Result<bool, Error> {
    let args = ["REPLCONF", "capa", "ssd-tier", "capa", "ssd-empty"];
    Ok(call(link, &args[..if lacks_items { 5 } else { 3 }])?.strip_prefix('+') == Some(cache::HAS_SSD_TIER))
}

/// Requests the stream after `position`, or a full sync if there is no position.
pub fn psync(link: &mut PrimaryConnection, position: &Position) -> Result<PsyncReply, Error> {
    parse_psync_reply(&match position.id.as_str() {
        "" => call(link, &["PSYNC", "?", "-1"])?,
        id => call(link, &["PSYNC", id, &(position.offset + 1).to_string()])?,
    })
}

/// Promotes this server's former replica and requests its stream. Afterwards `may_be_promoted` is false only if the
/// replica explicitly refused.
pub fn psync_failover(
    link: &mut PrimaryConnection,
    position: &Position,
    may_be_promoted: &mut bool,
) -> Result<PsyncReply, Error> {
    link.reader().get_mut().timeout_max = CONNECT_TIMEOUT;
    *may_be_promoted = true;
    let reply = call(link, &["PSYNC", &position.id, &(position.offset + 1).to_string(), "FAILOVER"])?;
    link.reader().get_mut().timeout_max = Duration::MAX;
    if reply.starts_with("-ERR PSYNC FAILOVER can't be sent to a master") {
        // An earlier attempt has already promoted it.
        return psync(link, position);
    }
    *may_be_promoted = !reply.starts_with('-');
    parse_psync_reply(&reply)
}

/// Parses the reply line to PSYNC.
///
/// # Errors
/// The reply is an error or is malformed.
pub fn parse_psync_reply(reply: &str) -> Result<PsyncReply, Error> {
    match reply.split_ascii_whitespace().collect::<Vec<_>>()[..] {
        ["+FULLRESYNC", id, offset] => {
            let offset = offset.parse().map_err(|_| unexpected("invalid offset in +FULLRESYNC"))?;
            Ok(PsyncReply::FullResync(Position { id: id.to_owned(), offset, database: 0 }))
        }
        ["+CONTINUE"] => Ok(PsyncReply::Continue(None)),
        ["+CONTINUE", id] => Ok(PsyncReply::Continue(Some(id.to_owned()))),
        ["-ERR", "unknown", ..] => Err(unexpected("the primary does not support PSYNC")),
        _ => Err(unexpected(format!("unexpected reply to PSYNC: {reply}"))),
    }
}

/// Sends a command and returns its one-line reply, which may be an error.
pub fn call(link: &mut PrimaryConnection, args: &[&str]) -> Result<String, Error> {
    link.send(args);
    link.receive_line()
}

fn unexpected(text: impl Into<String>) -> Error {
    Error::Unexpected(text.into())
}
