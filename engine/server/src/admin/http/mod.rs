//! The HTTP server for the dashboard, /metrics and the health probes. It has a thread of normal priority, which answers
//! the probes itself, so that they succeed on a host without spare CPU. The admin thread answers all other requests.
//!
//! Invariants
//! - At most `HTTP_CONNECTIONS_MAX` connections are open. A new one displaces the oldest, so idle connections cannot
//!   block a health check.
//! - A connection is closed after `CONNECTION_MAX`, or after `HEADER_MAX` without a complete request.
//! - Only `/api/keys` shows what clients have sent, and only it needs a login. By default the port is on loopback.

mod assets;
mod endpoints;
mod keys;

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use hyper::Request;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use settings::{HTTP_CONNECTIONS_MAX, Setting, Settings};
use tls::SharedConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{self, JoinHandle, LocalSet};
use tokio::time::{self, Instant};
use tokio_rustls::TlsAcceptor;

pub use self::endpoints::{Endpoints, Passed};
pub use self::keys::KEYS_MAX;
use crate::admin::service::Service;

const CONNECTION_MAX: Duration = Duration::from_secs(60);
/// From this age on a response ends its connection, so that `CONNECTION_MAX` does not cut a later one short.
const KEEP_ALIVE_MAX: Duration = Duration::from_secs(45);
const HEADER_MAX: Duration = Duration::from_secs(5);
/// The maximum size of a request's header.
const BUFFER_BYTES_MAX: usize = 16 * 1024;
/// The delay before retrying a failed accept, which usually means that file descriptors ran out.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);

const NEEDS_TLS: &[u8] = b"HTTP/1.0 400 Bad Request\r\nContent-Length: 28\r\n\r\nthis port requires https://\n";

/// Who answers the requests.
struct Routes {
    service: Service,
    admin: mpsc::Sender<Passed>,
}

/// Starts the HTTP thread, which ends when the returned queue for `Endpoints::run` is dropped.
///
/// # Errors
/// The process has reached a limit.
pub fn start(listener: std::net::TcpListener, service: Service) -> Result<mpsc::Receiver<Passed>, String> {
    let (runtime, (admin, requests)) = (environment::event_loop()?, mpsc::channel(HTTP_CONNECTIONS_MAX as usize));
    let (environment, tls) =
        (service.live.environment(), service.live.settings().tls_metrics.then(|| service.live.tls().clone()));
    environment.spawn("pinion-http", move || {
        let routes = Rc::new(Routes { service, admin: admin.clone() });
        LocalSet::new().block_on(&runtime, async {
            tokio::select! {
                () = serve(listener, tls, routes) => {}
                () = admin.closed() => {}
            }
        });
    })?;
    Ok(requests)
}

/// Accepts connections, for HTTPS if `tls` is given.
async fn serve(listener: std::net::TcpListener, tls: Option<SharedConfig>, routes: Rc<Routes>) {
    let listener = match TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!("no metrics: {error}"),
    };
    let mut connections: VecDeque<JoinHandle<_>> = VecDeque::new();
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            time::sleep(ACCEPT_AGAIN).await;
            continue;
        };
        connections.retain(|connection| !connection.is_finished());
        if connections.len() >= HTTP_CONNECTIONS_MAX as usize {
            connections.pop_front().into_iter().for_each(|oldest| oldest.abort());
        }
        // Timeouts, disconnects and malformed requests are not worth logging.
        let served = serve_socket(stream, peer, tls.clone(), Rc::clone(&routes));
        connections.push_back(task::spawn_local(time::timeout(CONNECTION_MAX, served)));
        // Let the new connection be read, and a displaced one be closed, before the next is accepted.
        task::yield_now().await;
    }
}

async fn serve_socket(
    stream: TcpStream,
    peer: SocketAddr,
    tls: Option<SharedConfig>,
    routes: Rc<Routes>,
) -> io::Result<()> {
    let Some(tls) = tls else { return serve_connection(stream, peer, routes).await };
    let config = tls.current().ok_or(io::ErrorKind::NotFound)?;
    let mut request = [0; 1024];
    time::timeout(HEADER_MAX, stream.peek(&mut request)).await??;
    if request[0] != tls::FIRST_BYTE {
        stream.try_read(&mut request)?;
        stream.writable().await?;
        return stream.try_write(NEEDS_TLS).map(drop);
    }
    let handshake = TlsAcceptor::from(config.for_incoming(tls::Service::Http)).accept(stream);
    serve_connection(time::timeout(HEADER_MAX, handshake).await??, peer, routes).await
}

async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    peer: SocketAddr,
    routes: Rc<Routes>,
) -> io::Result<()> {
    let opened = Instant::now();
    let service = service_fn(move |request: Request<Incoming>| {
        let routes = Rc::clone(&routes);
        async move {
            let (request, (reply, answer)) = (request.into_parts().0, oneshot::channel());
            let mut response = match endpoints::answer_probe(&routes.service, &request) {
                Some(response) => response,
                None => {
                    // Without the admin thread there is no answer either.
                    let _ = routes.admin.send((request, peer, reply)).await;
                    answer.await?
                }
            };
            if opened.elapsed() > KEEP_ALIVE_MAX {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, oneshot::error::RecvError>(response)
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_MAX)
        .max_buf_size(BUFFER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    connection.await.map_err(io::Error::other)
}

/// Opens the `metrics-bind` listener. Returns `None` if it is disabled, or if the default address is in use.
///
/// # Errors
/// An explicitly configured address cannot be bound.
pub fn listen(settings: &Settings) -> Result<Option<std::net::TcpListener>, String> {
    let Some(address) = settings.metrics_bind else { return Ok(None) };
    let opened = std::net::TcpListener::bind(address).and_then(|listener| {
        listener.set_nonblocking(true)?;
        Ok(listener)
    });
    match opened {
        Ok(listener) => Ok(Some(listener)),
        Err(error) if is_default(address) => {
            tracing::warn!(
                "no metrics: cannot listen on {address}: {error}; is redis_exporter using it? Set metrics-bind"
            );
            Ok(None)
        }
        Err(error) => {
            Err(format!("metrics-bind: cannot listen on {address}: {error}; choose another address, or \"\" for none"))
        }
    }
}

/// True for the default `metrics-bind` address. A conflict on it is not fatal, so that a second server on the host
/// needs to change only its client ports.
fn is_default(address: SocketAddr) -> bool {
    Setting::find("metrics-bind").is_some_and(|setting| setting.default == address.to_string())
}
