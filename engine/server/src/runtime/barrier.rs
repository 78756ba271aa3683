//! The barrier at which the cores wait for each other before they serve the first client.
//!
//! Each core contributes the handle of its ring. Either all get all handles or, if one fails to start, none does.

use std::sync::Mutex;

use environment::{Environment, FOREVER};
use uring::RingHandle;

/// Collects the cores' ring handles.
#[derive(Debug)]
pub struct StartupBarrier {
    arrivals: Mutex<Arrivals>,
    environment: Environment,
}

#[derive(Debug)]
struct Arrivals {
    handles: Vec<Option<RingHandle>>,
    is_aborted: bool,
}

impl StartupBarrier {
    /// Creates a barrier for `core_count` cores.
    pub fn new(environment: Environment, core_count: usize) -> StartupBarrier {
        let arrivals = Arrivals { handles: vec![None; core_count], is_aborted: false };
        StartupBarrier { arrivals: Mutex::new(arrivals), environment }
    }

    /// Contributes the handle of `core`, and waits for those of the others. Returns `None` if one has failed to start.
    pub fn wait(&self, core: usize, handle: RingHandle) -> Option<Vec<RingHandle>> {
        self.arrivals.lock().ok()?.handles[core] = Some(handle);
        self.environment.notify();
        let is_over = |arrivals: &Arrivals| arrivals.is_aborted || arrivals.handles.iter().all(Option::is_some);
        self.environment.wait_until(FOREVER, || is_over(&self.environment.lock(&self.arrivals)));
        let arrivals = self.arrivals.lock().ok()?;
        if arrivals.is_aborted { None } else { arrivals.handles.iter().copied().collect() }
    }

    /// Releases all cores without handles, because one has failed to start.
    pub fn abort(&self) {
        if let Ok(mut arrivals) = self.arrivals.lock() {
            arrivals.is_aborted = true;
        }
        self.environment.notify();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait_all(barrier: &StartupBarrier, cores: std::ops::Range<usize>) -> Vec<Option<Vec<RingHandle>>> {
        std::thread::scope(|scope| {
            let wait = |core: usize| scope.spawn(move || barrier.wait(core, RingHandle(core as i32)));
            let cores: Vec<_> = cores.map(wait).collect();
            cores.into_iter().map(|core| core.join().unwrap()).collect()
        })
    }

    #[test]
    fn every_core_gets_all_handles() {
        let expected: Vec<RingHandle> = (0..3).map(RingHandle).collect();
        assert_eq!(wait_all(&StartupBarrier::new(Environment::default(), 3), 0..3), vec![Some(expected); 3]);
    }

    #[test]
    fn an_abort_releases_all_cores() {
        let barrier = StartupBarrier::new(Environment::default(), 3);
        barrier.abort();
        assert_eq!(wait_all(&barrier, 0..2), vec![None, None]);
    }
}
