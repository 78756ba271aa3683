//! A running import: its copiers, the checks of both sides, and the switch.
//!
//! Invariant: the source is left refusing writes only if the target has all of them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use status::text::{count, plural};

use super::copier::Copier;
use super::peer::{Peer, quoted};
use super::router::Router;
use super::source::{Libraries, Source};
use crate::failure::{Failure, Kind};
use crate::link::{info_field, info_number};

pub struct Mirror {
    pub source: Source,
    pub copiers: Vec<Copier>,
    router: Router,
    /// The state of each target primary at the start.
    baselines: Vec<Sample>,
    /// Those that have been loaded on the target.
    libraries: Libraries,
}

/// The keys of some primaries together.
#[derive(Clone, Copy, Default)]
pub struct KeyCounts {
    pub all: u64,
    /// Only these can be compared, because a server counts an expired key until it has freed it.
    without_ttl: u64,
}

/// How an attempt to switch has ended, if the import is still intact.
pub enum Switch {
    Done {
        key_count: u64,
    },
    /// With the reason. The source accepts writes again.
    Abandoned(String),
}

struct Sample {
    info: String,
    /// It changes when the node restarts, or when its role or its slots change.
    identity: Vec<String>,
}

impl Mirror {
    pub fn start(source: Source, mut router: Router) -> Result<Mirror, Failure> {
        let baselines = router.primaries.iter_mut().map(Sample::take).collect::<Result<_, _>>()?;
        let copiers = source.primaries.iter().map(|primary| Copier::start(primary.clone(), router.clone())).collect();
        Ok(Mirror { source, copiers, router, baselines, libraries: Libraries::new() })
    }

    /// Runs a step of all copiers in parallel, for about `time` at most. Returns true if all have completed it.
    pub fn run(
        &mut self,
        step: fn(&mut Copier, Instant) -> Result<bool, Failure>,
        time: Duration,
    ) -> Result<bool, Failure> {
        let deadline = Instant::now() + time;
        thread::scope(|scope| {
            let threads: Vec<_> = self.copiers.iter_mut().map(|it| scope.spawn(move || step(it, deadline))).collect();
            threads
                .into_iter()
                .try_fold(true, |all, thread| Ok(thread.join().expect("a copier does not panic")? && all))
        })
    }

    pub fn sum(&self, figure: impl Fn(&Copier) -> u64) -> u64 {
        self.copiers.iter().map(figure).sum()
    }

    /// Fails if keys may have been missed or lost. Returns the counts of the source and of the target.
    pub fn check(&mut self) -> Result<[KeyCounts; 2], Failure> {
        let mut infos = Vec::new();
        for (primary, baseline) in self.router.primaries.iter_mut().zip(&self.baselines) {
            let sample = Sample::take(primary)?;
            let [before, now] = [baseline, &sample].map(|it| info_number(&it.info, "evicted_keys"));
            if sample.identity != baseline.identity {
                return Err(primary.refusal("has restarted, failed over or moved slots, and may have lost keys"));
            } else if now != before {
                let evicted = plural(now.checked_sub(before).unwrap_or(now), "key");
                return Err(primary.refusal(&format!("has evicted {evicted}; raise maxmemory, or add primaries")));
            }
            infos.push(sample.info);
        }
        self.copiers.iter().try_for_each(|copier| copier.feed.state().map(drop))?;
        Ok([KeyCounts::of(&self.source.inspect()?), KeyCounts::of(&infos)])
    }

    /// Gives every target primary the function libraries that the source has now.
    pub fn copy_libraries(&mut self) -> Result<(), Failure> {
        let libraries = self.source.libraries()?;
        for name in self.libraries.keys().filter(|name| !libraries.contains_key(*name)) {
            for primary in &mut self.router.primaries {
                // With cluster-proxy, the first primary deletes it on all.
                let failure = primary.call(&[b"FUNCTION", &b"DELETE"[..], name]).err();
                failure.filter(|failure| !failure.message.contains("not found")).map_or(Ok(()), Err)?;
            }
        }
        for (name, code) in libraries.iter().filter(|(name, code)| self.libraries.get(*name) != Some(code)) {
            let loaded = self.router.broadcast(&[b"FUNCTION", &b"LOAD"[..], b"REPLACE", code]);
            loaded
                .map_err(|it| it.kind.because(format!("cannot load the library {}: {}", quoted(name), it.message)))?;
        }
        self.libraries = libraries;
        Ok(())
    }

    /// Pauses the source's writes for at most `pause`, copies the last changes, and fences the source.
    pub fn switch(&mut self, pause: Duration, is_interrupted: &AtomicBool) -> Result<Switch, Failure> {
        let drained = self.drain(pause, is_interrupted);
        if !matches!(drained, Ok(Switch::Done { .. })) {
            self.source.unpause();
            return drained;
        }
        let Err(failure) = self.fence(pause) else { return drained };
        let restored = self.source.set_fence(false);
        self.source.unpause();
        let Err(Failure { message, .. }) = restored else { return Err(failure) };
        let (cause, undo) = (failure.message, self.source.undo_command());
        Err(Kind::Failed.because(format!("{cause}; the source may REFUSE WRITES until you run {undo} ({message})")))
    }

    fn drain(&mut self, pause: Duration, is_interrupted: &AtomicBool) -> Result<Switch, Failure> {
        let started = Instant::now();
        self.source.pause(pause)?;
        // The rest of the pause is for the checks and the fence.
        let is_drained = self.run(Copier::catch_up, pause * 3 / 4)?;
        self.copy_libraries()?;
        let [source, target] = self.check()?;
        Ok(if is_interrupted.load(Ordering::Relaxed) {
            return Err(Kind::Failed.because("interrupted"));
        } else if !self.is_target_serving()? {
            Switch::Abandoned("the cluster does not serve all slots".to_owned())
        } else if !is_drained || started.elapsed() >= pause {
            Switch::Abandoned("the last changes take longer to copy than --max-pause".to_owned())
        } else if source.without_ttl != target.without_ttl && self.copiers.iter().all(|it| it.has_exact_count) {
            let [source, target] = [source, target].map(|counts| count(counts.without_ttl));
            Switch::Abandoned(format!("the source has {source} keys without a TTL, but the cluster has {target}"))
        } else {
            Switch::Done { key_count: target.all }
        })
    }

    /// A primary that is cut off does not know that it has been replaced, but it has no lease.
    fn is_target_serving(&mut self) -> Result<bool, Failure> {
        let is_serving = |it: &mut Peer| Ok(info_field(&it.text(&["CLUSTER", "INFO"])?, "cluster_state") == Some("ok"));
        self.router.primaries.iter_mut().try_fold(true, |all, primary| Ok(all && is_serving(primary)?))
    }

    /// A pause can end early, so only the copy after the fence proves that no write is missing.
    fn fence(&mut self, time: Duration) -> Result<(), Failure> {
        self.source.set_fence(true)?;
        self.source.unpause();
        if !self.run(Copier::finish, time)? {
            return Err(Kind::Failed.because("the source's last changes have not arrived within --max-pause"));
        }
        self.copy_libraries()?;
        self.check().map(drop)
    }
}

impl KeyCounts {
    /// Adds up replies to INFO.
    pub fn of(infos: &[String]) -> KeyCounts {
        let sum = |name: &str| -> u64 {
            let fields = infos.iter().filter_map(|info| info_field(info, "db0")).flat_map(|line| line.split(','));
            fields.filter_map(|field| field.strip_prefix(name)?.parse::<u64>().ok()).sum()
        };
        KeyCounts { all: sum("keys="), without_ttl: sum("keys=").saturating_sub(sum("expires=")) }
    }
}

impl Sample {
    fn take(primary: &mut Peer) -> Result<Sample, Failure> {
        let (info, nodes) = (primary.text(&["INFO"])?, primary.text(&["CLUSTER", "NODES"])?);
        let own = nodes.lines().find(|line| line.contains(" myself,")).unwrap_or_default();
        let identity = own.split(' ').skip(6).chain(info_field(&info, "run_id")).map(str::to_owned).collect();
        Ok(Sample { info, identity })
    }
}
