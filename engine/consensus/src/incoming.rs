//! Accepts connections from other nodes and performs the TLS handshake before they reach a gRPC service.
//!
//! ```text
//!                     tls-cluster yes        optional               no
//!   peer uses TLS     certificate checked    certificate checked    logged
//!   peer does not     logged, rejected       accepted               accepted
//! ```
//!
//! Invariants
//! - With `tls-cluster yes`, a request reaches a service only if its sender has presented a trusted certificate.
//! - In protected mode, a request from another host needs that certificate.
//! - A slow peer does not delay the others.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use environment::Listener;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;

use crate::tls::{Failure, SPEAKS_NO_TLS, Tls};
use crate::transport::Transport;
use crate::visitors::{Visitor, Visitors};
use crate::warnings::RateLimitedLog;

/// Delay before the next accept after an error.
const RETRY_DELAY: Duration = Duration::from_millis(20);

const PROTECTED: &str = "protected mode accepts only nodes on the same host; set requirepass on all nodes";
const NEEDS_TLS: &str = "the nodes of this cluster speak TLS; set tls-cluster to yes at this one too";

/// Decides how a new connection is served.
pub struct Greeter {
    pub tls: Option<Tls>,
    /// Returns true while only loopback peers may connect without a certificate.
    pub is_protected: Box<dyn Fn() -> bool + Send + Sync>,
    pub note_refused_certificate: Box<dyn Fn(IpAddr) + Send + Sync>,
    pub warnings: RateLimitedLog,
}

/// Accepts connections, and yields those that are ready for the gRPC server.
pub fn accept(listener: Listener, greeter: Greeter) -> ReceiverStream<io::Result<Transport>> {
    let (let_in, incoming) = mpsc::channel(1);
    let (greeter, mut visitors) = (Arc::new(greeter), Visitors::default());
    tokio::spawn(async move {
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = let_in.closed() => return,
            };
            let Ok((stream, from)) = accepted else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            // A failure only costs latency.
            let _ = stream.set_nodelay(true);
            let (visitor, greeter, let_in) = (visitors.add(from), Arc::clone(&greeter), let_in.clone());
            tokio::spawn(async move {
                let greeted = tokio::select! {
                    greeted = greeter.greet(stream, &visitor) => greeted,
                    () = visitor.dismissed() => None,
                };
                if let Some(transport) = greeted {
                    // The server may have ended.
                    let _ = let_in.send(Ok(transport.for_visitor(visitor))).await;
                }
            });
            // Let the new connection be read, and a displaced one be closed, before the next is accepted.
            tokio::task::yield_now().await;
        }
    });
    ReceiverStream::new(incoming)
}

impl Greeter {
    async fn greet(&self, stream: TcpStream, visitor: &Visitor) -> Option<Transport> {
        let (mut first, from) = ([0], visitor.address);
        stream.peek(&mut first).await.ok().filter(|count| *count > 0)?;
        let reject = |why: &str| self.warnings.warn(format!("the node at {from} is rejected: {why}"));
        match (&self.tls, first == [tls::FIRST_BYTE]) {
            (Some(tls), true) => {
                let error = match tls.accept(stream).await {
                    Ok(transport) => return Some(transport),
                    Err(error) => error,
                };
                if tls::Failure::inside(&error).is_some_and(|it| it.is_of_certificate()) {
                    (self.note_refused_certificate)(from);
                }
                if let Failure::Node(why) = Failure::of(error) {
                    reject(&why);
                }
                return None;
            }
            (Some(tls), false) if !tls.is_optional => {
                reject(SPEAKS_NO_TLS);
                visitor.refuse(NEEDS_TLS);
            }
            _ if !from.is_loopback() && (self.is_protected)() => {
                reject(PROTECTED);
                visitor.refuse(PROTECTED);
            }
            // The server's response in plain text tells the peer that this side has no TLS.
            (None, true) => self
                .warnings
                .warn(format!("the node at {from} speaks TLS, and this one does not; set tls-cluster to yes here")),
            (_, false) => {}
        }
        Some(Transport::new(stream))
    }
}
