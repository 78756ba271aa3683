//! The gRPC connections to other nodes, with their credentials and addresses.
//!
//! Invariant: a connection on which a request gets no response is closed within `KEEP_ALIVE_EVERY` plus
//! `KEEP_ALIVE_TIMEOUT`. After a long partition, nodes therefore do not wait for TCP's next retransmission.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster::{Deadline, NodeId, View};
use environment::Environment;
use hyper_util::rt::TokioIo;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tower::service_fn;

use crate::credentials::Credentials;
use crate::member::lock;
use crate::raft::Member;
use crate::tls::{Failure, Tls};
use crate::transport::Transport;

/// How long a node may take to accept a connection.
const CONNECT_TIMEOUT: Deadline = Deadline::new(500, 50);
/// How long a connection may be silent before it is pinged, and how long the response may take.
const KEEP_ALIVE_EVERY: Deadline = Deadline::new(400, 20);
const KEEP_ALIVE_TIMEOUT: Deadline = Deadline::new(1000, 50);

/// The header that has the version of a request. A request without it has version 1.
const VERSION_HEADER: &str = "pinion-protocol";
/// The version of the protocol. Raise it when an older node would misread a message, but not for a new field that an
/// older node can ignore.
const VERSION: u32 = 1;

/// Checks that this node understands a request.
///
/// # Errors
/// A one-line message that names both versions, if the request's version is not supported.
pub fn check_version<T>(request: &Request<T>) -> Result<(), String> {
    let Some(header) = request.metadata().get(VERSION_HEADER) else { return Ok(()) };
    let version = header.to_str().unwrap_or("?");
    if matches!(version.parse(), Ok(1..=VERSION)) {
        return Ok(());
    }
    Err(format!(
        "a node speaks version {version:.16} of the cluster protocol to one that knows version {VERSION}; upgrade the \
         older node"
    ))
}

/// The credentials that the nodes of a cluster present to each other.
#[derive(Clone)]
pub struct Secret {
    credentials: Arc<Mutex<Credentials>>,
    tls: Option<Tls>,
}

impl Secret {
    /// Takes this node's TLS configuration, if it has one. There are no credentials yet.
    pub fn new(tls: Option<Tls>) -> Secret {
        Secret { credentials: Arc::default(), tls }
    }

    /// What this node presents now.
    pub fn credentials(&self) -> Credentials {
        lock(&self.credentials).clone()
    }

    /// Changes what this node presents, also on open channels.
    pub fn update(&self, change: impl FnOnce(&mut Credentials)) {
        change(&mut lock(&self.credentials));
    }
}

impl Interceptor for Secret {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert(VERSION_HEADER, VERSION.into());
        lock(&self.credentials).write(request.metadata_mut());
        Ok(request)
    }
}

/// An authenticated channel to a node, connected lazily.
pub type NodeChannel = InterceptedService<Channel, Secret>;

/// A channel, with the address and the node timeout that it was opened for.
type Opened = ((Member, Duration), NodeChannel);

/// One channel to each node, shared by all requests to it.
// Arc, mutexes: shared by all tasks.
#[derive(Clone)]
pub struct Channels {
    environment: Environment,
    secret: Secret,
    open: Arc<Mutex<HashMap<NodeId, Opened>>>,
    /// For nodes that restarted elsewhere while there was no leader to update the view: their old and new addresses.
    moved: Arc<Mutex<HashMap<NodeId, (Member, Member)>>>,
}

impl Channels {
    /// No channel is open yet.
    pub fn new(environment: Environment, secret: Secret) -> Channels {
        Channels { environment, secret, open: Arc::default(), moved: Arc::default() }
    }

    /// The credentials.
    pub fn secret(&self) -> &Secret {
        &self.secret
    }

    /// Records that a node is now at `found`. This overrides the view only while that still has the address `known`.
    pub fn note_move(&self, known: Member, found: Member) {
        lock(&self.moved).insert(known.node, (known, found));
    }

    /// A member with its current address.
    pub fn locate(&self, member: &Member, view: &View) -> Member {
        let Some(member) = view.node(member.node).and_then(Member::of) else { return member.clone() };
        let mut moved = lock(&self.moved);
        moved.retain(|id, (known, _)| *id != member.node || *known == member);
        moved.get(&member.node).map_or(member, |(_, found)| found.clone())
    }

    /// The channel to a member's current address. It logs certificate problems.
    pub fn to(&self, member: &Member, view: &View) -> Result<NodeChannel, Status> {
        let (member, mut open) = (self.locate(member, view), lock(&self.open));
        if let Some((_, channel)) =
            open.get(&member.node).filter(|(known, _)| (&known.0, known.1) == (&member, view.lease()))
        {
            return Ok(channel.clone());
        }
        open.retain(|id, _| view.node(*id).is_some());
        let name = member.to_string();
        let channel = self.open((&member.host, member.port), view.lease(), move |tls, failure| {
            if let Failure::Node(why) = failure {
                tls.warnings.warn(format!("no connection to the node {name}: {why}"));
            }
        })?;
        open.insert(member.node, ((member, view.lease()), channel.clone()));
        Ok(channel)
    }

    /// A new channel to an address. The caller reports any connection failure.
    pub fn to_address(&self, host: &str, port: u16, lease: Duration) -> Result<NodeChannel, Status> {
        self.open((host, port), lease, |_, _| {})
    }

    fn open(
        &self,
        (host, port): (&str, u16),
        lease: Duration,
        on_failure: impl Fn(&Tls, &Failure) + Clone + Send + 'static,
    ) -> Result<NodeChannel, Status> {
        let shown = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        let endpoint = Endpoint::from_shared(format!("http://{shown}:{port}"))
            .map_err(|_| Status::unavailable(format!("{shown}:{port} is not a valid address")))?
            .connect_timeout(CONNECT_TIMEOUT.of(lease))
            .http2_keep_alive_interval(KEEP_ALIVE_EVERY.of(lease))
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT.of(lease))
            .tcp_nodelay(true);
        let (environment, host) = (self.environment, host.to_owned());
        let channel = match self.secret.tls.clone() {
            // Tonic's own connector races the IPv6 and IPv4 addresses of a name.
            None if host.parse::<std::net::IpAddr>().is_err() => endpoint.connect_lazy(),
            None => endpoint.connect_with_connector_lazy(service_fn(move |_| {
                let host = host.clone();
                async move { environment.connect_async(&host, port).await.map(|it| TokioIo::new(Transport::new(it))) }
            })),
            Some(tls) => endpoint.connect_with_connector_lazy(service_fn(move |_| {
                let (tls, host, on_failure) = (tls.clone(), host.clone(), on_failure.clone());
                async move {
                    let connected = tls.connect(environment, &host, port).await;
                    connected.map(TokioIo::new).inspect_err(|failure| on_failure(&tls, failure))
                }
            })),
        };
        Ok(InterceptedService::new(channel, self.secret.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_of_a_newer_protocol_is_refused_by_name() {
        let mut request = Request::new(());
        assert_eq!(check_version(&request), Ok(()), "the first release sends no version");
        request = Secret::new(None).call(request).unwrap();
        assert_eq!(request.metadata().get(VERSION_HEADER).unwrap(), "1");
        assert_eq!(check_version(&request), Ok(()));
        request.metadata_mut().insert(VERSION_HEADER, 2.into());
        assert!(check_version(&request).unwrap_err().contains("version 2 of the cluster protocol"));
    }
}
