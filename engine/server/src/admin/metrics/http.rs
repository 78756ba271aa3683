//! The HTTP server for /metrics, /livez, /healthz and /readyz. It runs on the control thread.
//!
//! Invariants
//! - At most `CONNECTIONS_MAX` connections are open. A new one displaces the oldest, so idle connections cannot
//!   block a health check.
//! - A connection is closed after `CONNECTION_MAX`, or after `HEADER_MAX` without a complete request.
//!
//! Absent on purpose: authentication. By default the server listens only on loopback.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tls::{Service, SharedConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{self, JoinHandle};
use tokio::time;
use tokio_rustls::TlsAcceptor;

use super::Endpoints;

const CONNECTIONS_MAX: usize = 16;
const CONNECTION_MAX: Duration = Duration::from_secs(60);
const HEADER_MAX: Duration = Duration::from_secs(5);
/// The maximum size of a request's header.
const BUFFER_BYTES_MAX: usize = 16 * 1024;
/// The delay before retrying a failed accept, which usually means that file descriptors ran out.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);

const PLAIN_TEXT: &str = "text/plain; charset=utf-8";
/// The content type of the Prometheus text format.
const EXPOSITION: &str = "text/plain; version=0.0.4; charset=utf-8";

const NEEDS_TLS: &[u8] = b"HTTP/1.0 400 Bad Request\r\nContent-Length: 28\r\n\r\nthis port requires https://\n";

/// Serves the endpoints until the thread ends, over HTTPS if `tls` is given.
pub async fn serve(listener: std::net::TcpListener, tls: Option<SharedConfig>, endpoints: Rc<Endpoints>) {
    let listener = match TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!("no metrics: {error}"),
    };
    let mut connections: VecDeque<JoinHandle<_>> = VecDeque::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            time::sleep(ACCEPT_AGAIN).await;
            continue;
        };
        connections.retain(|connection| !connection.is_finished());
        if connections.len() >= CONNECTIONS_MAX {
            connections.pop_front().into_iter().for_each(|oldest| oldest.abort());
        }
        // Timeouts, disconnects and malformed requests are not worth logging.
        let served = serve_socket(stream, tls.clone(), Rc::clone(&endpoints));
        connections.push_back(task::spawn_local(time::timeout(CONNECTION_MAX, served)));
        // Let the new connection be read, and a displaced one be closed, before the next is accepted.
        task::yield_now().await;
    }
}

async fn serve_socket(stream: TcpStream, tls: Option<SharedConfig>, endpoints: Rc<Endpoints>) -> io::Result<()> {
    let Some(tls) = tls else { return serve_connection(stream, endpoints).await };
    let config = tls.current().ok_or(io::ErrorKind::NotFound)?;
    let mut request = [0; 1024];
    time::timeout(HEADER_MAX, stream.peek(&mut request)).await??;
    if request[0] != tls::FIRST_BYTE {
        stream.try_read(&mut request)?;
        stream.writable().await?;
        return stream.try_write(NEEDS_TLS).map(drop);
    }
    let handshake = TlsAcceptor::from(config.for_incoming(Service::Http)).accept(stream);
    serve_connection(time::timeout(HEADER_MAX, handshake).await??, endpoints).await
}

async fn serve_connection(stream: impl AsyncRead + AsyncWrite + Unpin, endpoints: Rc<Endpoints>) -> io::Result<()> {
    let service = service_fn(move |request| {
        let endpoints = Rc::clone(&endpoints);
        async move { Ok::<_, Infallible>(answer(&request, &endpoints).await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_MAX)
        .max_buf_size(BUFFER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    connection.await.map_err(io::Error::other)
}

async fn answer(request: &Request<Incoming>, endpoints: &Endpoints) -> Response<Full<Bytes>> {
    if request.method() != Method::GET && request.method() != Method::HEAD {
        let mut response = page(StatusCode::METHOD_NOT_ALLOWED, PLAIN_TEXT, "only GET and HEAD\n".to_owned());
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return response;
    }
    match request.uri().path() {
        "/metrics" => match endpoints.metrics().await {
            Ok(text) => page(StatusCode::OK, EXPOSITION, text.to_string()),
            Err(why) => page(StatusCode::SERVICE_UNAVAILABLE, PLAIN_TEXT, why),
        },
        "/livez" => probe(endpoints.liveness()),
        "/healthz" => probe(endpoints.health()),
        "/readyz" => probe(endpoints.readiness()),
        _ => page(StatusCode::NOT_FOUND, PLAIN_TEXT, "not found; try /metrics, /healthz or /readyz\n".to_owned()),
    }
}

fn probe(outcome: Result<String, String>) -> Response<Full<Bytes>> {
    match outcome {
        Ok(line) => page(StatusCode::OK, PLAIN_TEXT, line),
        Err(why) => page(StatusCode::SERVICE_UNAVAILABLE, PLAIN_TEXT, why),
    }
}

fn page(status: StatusCode, kind: &'static str, text: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
