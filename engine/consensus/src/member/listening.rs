//! The gRPC server on the cluster port.
//!
//! Invariant: the Raft and cluster services read a request's body only after its credentials have been checked.

use std::net::TcpListener;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster::Deadline;
use tonic::service::InterceptorLayer;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status};

use super::Member;
use crate::channels;
use crate::credentials::{Credentials, REFUSAL};
use crate::error::Error;
use crate::incoming::{self, Greeter};
use crate::service::Service;
use crate::visitors::Visitor;
use crate::wire::{self, cluster_server::ClusterServer, raft_server::RaftServer};

/// The largest Raft message that this node accepts. A snapshot of the largest cluster fits.
const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// The largest request to the health and reflection services, which need no credentials.
const OPEN_MESSAGE_BYTES_MAX: usize = 4096;
/// Request bytes that one connection can send ahead of the services that read them.
const WINDOW_BYTES: u32 = 256 * 1024;
/// Concurrent requests per connection.
const STREAMS_MAX: u32 = 256;
/// How often an idle incoming connection is pinged, so that those of dead hosts are closed.
const PING_EVERY: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Deadline = Deadline::new(20_000, 100);

impl Member {
    pub(super) fn listen(&self, listener: TcpListener) -> Result<impl Future<Output = ()> + use<>, Error> {
        let listener = self.0.plan.environment.listen_async(listener).map_err(Error::library)?;
        let reflection = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(wire::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .build_v1()
            .map_err(Error::library)?;
        let (health, health_service) = tonic_health::server::health_reporter();
        let (service, member) = (Service(self.clone()), self.clone());
        let authenticate = move |request| member.authenticate(&request).map(|()| request);
        let raft = RaftServer::new(service.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let server = tonic::transport::Server::builder()
            .http2_keepalive_interval(Some(PING_EVERY))
            .http2_keepalive_timeout(Some(self.within(PING_TIMEOUT)))
            .initial_connection_window_size(WINDOW_BYTES)
            .max_concurrent_streams(STREAMS_MAX)
            .layer(InterceptorLayer::new(Visitor::check_request))
            .add_service(InterceptedService::new(raft, authenticate.clone()))
            .add_service(InterceptedService::new(ClusterServer::new(service), authenticate))
            .add_service(health_service.max_decoding_message_size(OPEN_MESSAGE_BYTES_MAX))
            .add_service(reflection.max_decoding_message_size(OPEN_MESSAGE_BYTES_MAX));
        let (member, host) = (self.clone(), self.clone());
        let greeter = Greeter {
            tls: self.0.plan.tls.clone(),
            is_protected: Box::new(move || member.0.host.is_protected_mode() && member.0.host.admits(b"", b"")),
            note_refused_certificate: Box::new(move |from| host.0.host.note_failed_login(from, None)),
            warnings: self.0.warnings.clone(),
        };
        let incoming = incoming::accept(listener, greeter);
        Ok(async move {
            health.set_serving::<RaftServer<Service>>().await;
            health.set_serving::<ClusterServer<Service>>().await;
            if let Err(error) = server.serve_with_incoming(incoming).await {
                tracing::error!("the cluster port has stopped serving: {error}");
            }
        })
    }

    /// Refuses a request without valid credentials, or of a newer protocol.
    fn authenticate(&self, request: &Request<()>) -> Result<(), Status> {
        if self.0.has_stopped.load(Ordering::Relaxed) {
            return Err(Status::unavailable("that node does not participate in the cluster now"));
        }
        if !self.admits(request) {
            if let Some(Visitor { address, .. }) = Visitor::of(request) {
                self.0.warnings.warn(format!("wrong password from {address} on the cluster port"));
                self.0.host.note_failed_login(*address, Some(&Credentials::of(request).user));
            }
            return Err(Status::unauthenticated(REFUSAL));
        }
        Visitor::of(request).into_iter().for_each(Visitor::authenticate);
        channels::check_version(request)
            .inspect_err(|why| self.0.warnings.warn(why.clone()))
            .map_err(Status::unimplemented)
    }
}
