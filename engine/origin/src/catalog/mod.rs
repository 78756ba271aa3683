//! Watches the catalog for changes that affect templates, since neither replication nor triggers report DDL.
//!
//! ```text
//! digest of all templates --differs--> digest of each --differs--> inspect it again
//! ```
//!
//! Invariants
//! - A template is current only if its report was made after its digest, and the digest has not changed since.
//! - Only an inspection locks tables, as a read does. It waits for `LOCK_TIMEOUT` at most.

mod digest;
mod inspect;

use crate::postgres::{CONTROL_TIMEOUT, Cause, Failure, Session, within};
use crate::queries::Limit;
use crate::state::Origin;
use digest::{Digest, Objects};
pub(crate) use inspect::{Report, identity_fixes, inspect};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The limit for statements that hold up the changes of other templates while they wait.
pub(crate) const LOCK_TIMEOUT: Limit<'_> = ("lock_timeout", "20ms");
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// An inspection is repeated if it finds other objects than those of the digest before it.
const INSPECTIONS_MAX: usize = 3;

/// The templates of one follower.
pub(crate) struct Catalog {
    pub reviews: Vec<Review>,
    /// The digest of all their objects at the last look.
    combined: Option<Digest>,
}

/// What is known about one template.
pub(crate) struct Review {
    origin: Arc<Origin>,
    /// The last report, even if it is out of date.
    pub report: Option<Report>,
    pub digest: Digest,
    /// The digest has changed since the report, or there is none.
    is_outdated: bool,
    retry_at: Instant,
    /// The follower's connection is like those of the template's pool. Otherwise `session` is.
    shares_control: bool,
    session: Option<Session>,
    logged: Vec<String>,
}

impl Catalog {
    /// The follower's connection has the settings of the first template.
    pub fn new(origins: &[Arc<Origin>]) -> Catalog {
        let review = |origin: &Arc<Origin>| Review {
            origin: origin.clone(),
            shares_control: origin.servers.queries == origins[0].servers.direct,
            report: None,
            digest: Digest::default(),
            is_outdated: true,
            retry_at: Instant::now(),
            session: None,
            logged: Vec::new(),
        };
        Catalog { reviews: origins.iter().map(review).collect(), combined: None }
    }

    /// Brings the reviews up to date. `has_commits` is false if nothing was committed since the last call. Returns
    /// whether it has queried the database.
    pub async fn refresh(&mut self, control: &mut Session, has_commits: bool) -> Result<bool, Failure> {
        let first = self.reviews[0].origin.clone();
        let publication = first.template.published().map(|published| &published.publication[..]);
        let (mut has_changed, mut has_queried) = (false, has_commits);
        if has_commits {
            let reports = self.reviews.iter().filter_map(|review| review.report.as_ref());
            let objects = reports.fold(Objects::default(), |all, report| all.add(&report.objects));
            let combined = Some(objects.digest(control, publication).await?);
            has_changed = std::mem::replace(&mut self.combined, combined) != combined;
        }
        for review in &mut self.reviews {
            if let Some(report) = review.report.as_ref().filter(|_| has_changed && !review.is_outdated)
                && report.objects.digest(control, publication).await? != review.digest
            {
                (review.is_outdated, review.retry_at) = (true, Instant::now());
            }
            if !review.is_current() && review.retry_at <= Instant::now() {
                review.inspect(control, publication).await?;
                (review.retry_at, has_queried, self.combined) = (Instant::now() + RETRY_PAUSE, true, None);
            }
        }
        Ok(has_queried)
    }
}

impl Review {
    /// True if the report describes the database, and has found no problem.
    pub fn is_current(&self) -> bool {
        !self.is_outdated && self.report.as_ref().is_some_and(|report| report.problem.is_none())
    }

    /// A session with the rights and the search path of the template's reads.
    pub async fn session<'a>(&'a mut self, control: &'a mut Session) -> Result<&'a mut Session, Failure> {
        let servers = &self.origin.servers;
        if self.shares_control {
            return Ok(control);
        }
        let kept = self.session.take().and_then(|mut session| (!session.is_closed()).then_some(session));
        Ok(self.session.insert(match kept {
            Some(session) => session,
            None => Session::open(&servers.queries).await?,
        }))
    }

    /// Fails only if the follower's connection does.
    async fn inspect(&mut self, control: &mut Session, publication: Option<&str>) -> Result<(), Failure> {
        let origin = self.origin.clone();
        let mut objects = self.report.as_ref().map(|report| report.objects.clone()).unwrap_or_default();
        self.is_outdated = true;
        for _ in 0..INSPECTIONS_MAX {
            let digest = objects.digest(control, publication).await?;
            let inspection = async { inspect(self.session(control).await?, &origin.template, LOCK_TIMEOUT).await };
            match within(CONTROL_TIMEOUT, inspection).await {
                Err(failure) if failure.cause == Cause::Lost && control.is_closed() => return Err(failure),
                Err(failure) => {
                    self.log(Some(failure.text), Vec::new());
                    break;
                }
                Ok(report) if report.objects != objects => objects = report.objects,
                Ok(report) => {
                    let flushes = report.identity_problem.iter().map(|why| format!("changes flush all keys: {why}"));
                    self.log(report.problem.clone(), flushes.chain(report.warnings.clone()).collect());
                    (self.report, self.digest, self.is_outdated) = (Some(report), digest, false);
                    break;
                }
            }
        }
        self.session = None;
        Ok(())
    }

    /// Logs what was not logged after the last inspection.
    fn log(&mut self, problem: Option<String>, warnings: Vec<String>) {
        let name = &self.origin.template.name;
        let problem = problem.map(|problem| format!("invalidation is interrupted: {problem}"));
        if problem.is_none() && self.logged.first().is_some_and(|line| line.starts_with("invalidation")) {
            tracing::info!(origin = name, "invalidation has resumed");
        }
        let lines = Vec::from_iter(problem.into_iter().chain(warnings));
        lines
            .iter()
            .filter(|line| !self.logged.contains(line))
            .for_each(|line| tracing::warn!(origin = name, "{line}"));
        self.logged = lines;
    }
}
