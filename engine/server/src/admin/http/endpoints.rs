//! The routes of the HTTP port. All are read-only.
//!
//! Invariant: however many clients ask, the cores are asked for each kind of report at a bounded rate.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use cache::{Command, KeyReport, Report};
use http_body_util::Full;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Response, StatusCode};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::Instant;

use super::{assets, keys};
use crate::admin::cores::Cores;
use crate::admin::metrics;
use crate::admin::process::Process;
use crate::admin::service::{Probe, Service};
use crate::admin::status::Samples;

/// How long the metrics page and the lists of keys are reused.
const METRICS_FRESH: Duration = Duration::from_millis(100);
const KEYS_FRESH: Duration = Duration::from_secs(1);

const PLAIN_TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";
/// The content type of the Prometheus text format.
const EXPOSITION: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The page runs only its own scripts and talks only to this server, even if a key's name got into its markup.
const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
                              connect-src 'self'; base-uri 'none'; frame-ancestors 'none'; form-action 'none'";

/// The status of an error response, and its line of text.
pub(super) type Refusal = (StatusCode, String);

/// A request for the admin thread, with its peer and the way back.
pub type Passed = (Parts, SocketAddr, oneshot::Sender<Response<Full<Bytes>>>);

/// The state behind the routes.
pub struct Endpoints {
    cores: Rc<Cores>,
    pub(super) process: Process,
    pub(super) samples: Rc<RefCell<Samples>>,
    metrics: Recent<Bytes>,
    keys: Recent<Rc<[KeyReport]>>,
}

impl Endpoints {
    /// Creates the endpoints of a server whose cores are about to start.
    pub fn new(cores: Rc<Cores>, samples: Rc<RefCell<Samples>>, process: Process) -> Endpoints {
        let (metrics, keys) = (Recent(Mutex::default()), Recent(Mutex::default()));
        Endpoints { cores, process, samples, metrics, keys }
    }

    /// Answers the requests that the HTTP thread passes on.
    pub async fn run(self: Rc<Self>, mut requests: mpsc::Receiver<Passed>) {
        while let Some((request, peer, mut reply)) = requests.recv().await {
            let endpoints = Rc::clone(&self);
            tokio::task::spawn_local(async move {
                tokio::select! {
                    outcome = endpoints.route(&request, peer) => drop(reply.send(respond(&request, outcome))),
                    () = reply.closed() => {}
                }
            });
        }
    }

    /// The content type and the body.
    async fn route(&self, request: &Parts, peer: SocketAddr) -> Result<(&'static str, Bytes), Refusal> {
        if request.method != Method::GET && request.method != Method::HEAD {
            return Err((StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD\n".to_owned()));
        }
        match request.uri.path() {
            "/metrics" => Ok((EXPOSITION, self.metrics.get(METRICS_FRESH, self.render_metrics()).await?)),
            "/api/status" => {
                let sample = self.samples.borrow().last.clone().ok_or_else(|| unavailable("starting\n".to_owned()))?;
                Ok((JSON, Bytes::copy_from_slice(sample.json.as_bytes())))
            }
            path @ ("/api/history" | "/api/cluster-history") => {
                let since =
                    request.uri.query().and_then(|query| query.split('&').find_map(|it| it.strip_prefix("since=")));
                let bad = |_| (StatusCode::BAD_REQUEST, "since must be a Unix time in milliseconds\n".to_owned());
                let samples = self.samples.borrow();
                let history = if path == "/api/history" { &samples.history } else { &samples.cluster_history };
                Ok(json(&history.since(since.map_or(Ok(0), str::parse).map_err(bad)?)))
            }
            "/api/keys" => {
                let login = keys::log_in(self, &request.headers, peer)?;
                let collect = async { self.cores.keys.collect().await.map(Rc::from) };
                let renames = self.process.live.settings().rename_command.clone();
                Ok(json(&keys::lists(&self.keys.get(KEYS_FRESH, collect).await?, &login, &renames)))
            }
            "/api/advice" => match keys::log_in(self, &request.headers, peer)?.missing_rule(Command::PINION_ADVISE) {
                None => Ok(json(&*self.samples.borrow().advice)),
                Some(rule) => Err((StatusCode::FORBIDDEN, format!("this user lacks the ACL rule {rule}\n"))),
            },
            path => {
                let name = if path == "/" { Some("index.html") } else { path.strip_prefix("/dashboard/") };
                let missing =
                    || (StatusCode::NOT_FOUND, "not found; try /, /metrics, /healthz or /readyz\n".to_owned());
                name.and_then(assets::find).map(|(kind, text)| (kind, text.into())).ok_or_else(missing)
            }
        }
    }

    async fn render_metrics(&self) -> Result<Bytes, String> {
        let report = Report::merge(self.cores.stats.collect().await?).ok_or("there is no core\n")?;
        let samples = self.samples.borrow();
        Ok(metrics::render(&report, samples.last.as_deref(), &self.process).into())
    }
}

/// The response to a probe; `None` for any other request.
pub(super) fn answer_probe(service: &Service, request: &Parts) -> Option<Response<Full<Bytes>>> {
    let probe = match request.uri.path() {
        _ if request.method != Method::GET && request.method != Method::HEAD => return None,
        "/livez" => Probe::Live,
        "/healthz" => Probe::Healthy,
        "/readyz" => Probe::Ready,
        _ => return None,
    };
    Some(respond(request, service.answer(probe).map(|line| (PLAIN_TEXT, line.into())).map_err(unavailable)))
}

fn respond(request: &Parts, outcome: Result<(&'static str, Bytes), Refusal>) -> Response<Full<Bytes>> {
    let (status, kind, body) = match outcome {
        Ok((kind, body)) => (StatusCode::OK, kind, body),
        Err((status, why)) => (status, PLAIN_TEXT, why.into()),
    };
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    let mut set = |name, value| response.headers_mut().insert(name, HeaderValue::from_static(value));
    set(header::CONTENT_TYPE, kind);
    set(header::CACHE_CONTROL, "no-store");
    set(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    if kind.starts_with("text/html") {
        set(header::CONTENT_SECURITY_POLICY, CONTENT_POLICY);
    }
    // The page always sends its credentials, and a challenge would make the browser open a dialog over it.
    if status == StatusCode::UNAUTHORIZED && !request.headers.contains_key(header::AUTHORIZATION) {
        set(header::WWW_AUTHENTICATE, "Basic realm=\"Pinion\", charset=\"UTF-8\"");
    }
    if status == StatusCode::METHOD_NOT_ALLOWED {
        set(header::ALLOW, "GET, HEAD");
    }
    response
}

/// The outcome of the last request to the cores, and its time.
struct Recent<T>(Mutex<Option<(Instant, Result<T, String>)>>);

impl<T: Clone> Recent<T> {
    /// Reuses an outcome that is younger than `fresh`. That includes a failure, so that those who waited for a stalled
    /// core do not each wait again.
    async fn get(&self, fresh: Duration, make: impl Future<Output = Result<T, String>>) -> Result<T, Refusal> {
        let mut last = self.0.lock().await;
        let outcome = match last.as_ref().filter(|(at, _)| at.elapsed() < fresh) {
            Some((_, outcome)) => outcome.clone(),
            None => {
                let outcome = make.await;
                last.insert((Instant::now(), outcome)).1.clone()
            }
        };
        outcome.map_err(unavailable)
    }
}

fn unavailable(why: String) -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, why)
}

fn json(document: &impl serde::Serialize) -> (&'static str, Bytes) {
    (JSON, serde_json::to_vec(document).expect("the document is plain data").into())
}
