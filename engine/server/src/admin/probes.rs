//! The answers of `/livez`, `/healthz` and `/readyz`.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cache::{Clustering, SaveState};
use environment::Environment;
use tls::SharedConfig;

use crate::admin::cores::Cores;

/// The body of a 503 response.
type Unavailable = String;

/// What the probes look at.
pub struct Probes {
    /// The heartbeats.
    pub cores: Rc<Cores>,
    /// Set at shutdown.
    pub stopping: Arc<AtomicBool>,
    /// Knows whether data is being loaded.
    pub saves: SaveState,
    /// The cluster state, on a cluster node.
    pub clustering: Option<Clustering>,
    /// The certificates.
    pub tls: SharedConfig,
}

impl Probes {
    /// `/livez`: "ok", or why the server should be restarted. A load or a shutdown is no reason, however long it takes.
    pub fn liveness(&self) -> Result<String, Unavailable> {
        let stalled = self.cores.stalled();
        if self.stopping.load(Ordering::Relaxed) {
            Ok("ok\n".to_owned())
        } else if let Some(core) = self.cores.starting() {
            Err(format!("starting: {} has not ticked yet\n", self.cores.name(core)))
        } else if let Some((core, silence)) = stalled {
            Err(format!("stalled: {} has not ticked for {:.1} s\n", self.cores.name(core), silence.as_secs_f64()))
        } else {
            Ok("ok\n".to_owned())
        }
    }

    /// `/healthz`: "ok", or why the server should not receive traffic.
    pub fn health(&self) -> Result<String, Unavailable> {
        let ok = self.liveness()?;
        if self.stopping.load(Ordering::Relaxed) {
            Err("stopping\n".to_owned())
        } else if self.saves.is_loading() {
            let load = self.saves.stats().load;
            Err(format!("loading a snapshot: {} %\n", load.loaded_bytes * 100 / load.bytes.max(1)))
        } else {
            Ok(ok)
        }
    }

    /// `/readyz`: like `/healthz`, but a cluster node must also be allowed to serve, or be in sync with its primary.
    /// After a start it also waits for the cluster to settle, so that a rolling update may then stop the next node.
    /// No server is ready while its own certificate has expired.
    pub fn readiness(&self) -> Result<String, Unavailable> {
        let (expiries, now_s) =
            (self.tls.current().map(|it| it.expiries).unwrap_or_default(), Environment::default().unix_ms() / 1000);
        if [expiries.server_s, expiries.client_s].into_iter().flatten().any(|at_s| at_s < now_s) {
            return Err("the TLS certificate has expired; replace its file\n".to_owned());
        }
        match &self.clustering {
            Some(clustering) if !clustering.stats().is_ready => {
                let why = "this node is drained, or has no contact with its cluster or its primary\n";
                self.health().and_then(|_| Err(why.to_owned()))
            }
            Some(clustering) if !clustering.stats().has_settled => {
                let why = "the cluster has not reached its layout since this node started\n";
                self.health().and_then(|_| Err(why.to_owned()))
            }
            _ => self.health(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;
    use std::time::Duration;

    use tokio::time::{self, Instant};

    use super::*;
    use crate::admin::cores::REPORT_WAIT_MAX;

    fn run<T>(test: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.expect("a runtime").block_on(test)
    }

    #[test]
    fn health_follows_the_heartbeat() {
        run(async {
            let began = Instant::now();
            let mono_us = move || began.elapsed().as_micros() as u64 + 1;
            let ((cores, reporters), stopping) =
                (Cores::new(1, mono_us, Waker::noop().clone()), Arc::<AtomicBool>::default());
            let (cores, saves) = (Rc::new(cores), SaveState::default());
            let probes = Probes {
                cores,
                stopping: Arc::clone(&stopping),
                saves,
                clustering: None,
                tls: SharedConfig::default(),
            };
            assert_eq!(probes.health().unwrap_err(), "starting: the core has not ticked yet\n");
            reporters[0].heartbeat.store(mono_us(), Ordering::Relaxed);
            assert_eq!(probes.health().unwrap(), "ok\n");
            time::advance(Duration::from_millis(1900)).await;
            assert_eq!(probes.health().unwrap(), "ok\n");
            time::advance(Duration::from_millis(200)).await;
            assert_eq!(probes.health().unwrap_err(), "stalled: the core has not ticked for 2.1 s\n");
            reporters[0].heartbeat.store(mono_us(), Ordering::Relaxed);
            stopping.store(true, Ordering::Relaxed);
            assert_eq!(probes.health().unwrap_err(), "stopping\n");
        });
    }

    #[test]
    fn a_request_for_reports_times_out_after_a_second() {
        run(async {
            let ((cores, _reporters), began) = (Cores::new(1, || 0, Waker::noop().clone()), Instant::now());
            assert_eq!(cores.stats.collect().await.unwrap_err(), "a core did not report within one second\n");
            assert_eq!(began.elapsed(), REPORT_WAIT_MAX);
        });
    }
}
