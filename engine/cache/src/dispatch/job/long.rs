//! The job of a command that runs in steps (see `steps`). It alternates between steps and runs of the handler.

use interface::spec::flag;
use protocol::Request;

use super::{Job, JobState, Kind};
use crate::dispatch::steps::{LongCommand, LongState};
use crate::dispatch::{Cache, Context, Lookup, Prepared, admission, owners};
use crate::session::{ClientIndex, OwnedRequest};

impl Job {
    /// Continues a command whose handler has no result yet.
    pub(in crate::dispatch) fn long(prepared: Prepared, request: Request<'_>, long: Box<LongCommand>) -> Job {
        Job { long: Some(long), ..Kind::Long(prepared, OwnedRequest::new(request)).into() }
    }

    /// True if its handler has yet to run for the last time.
    pub(in crate::dispatch) fn is_long(&self) -> bool {
        matches!(self.kind, Kind::Long(..))
    }

    /// True if its next run only computes, so it may run several times in one tick.
    pub fn is_computing(&self) -> bool {
        matches!(self.kind, Kind::Long(..)) && self.long.as_ref().is_some_and(|long| long.is_computing())
    }

    pub(super) fn advance_long(&mut self, cache: &mut Cache, client: ClientIndex) -> JobState {
        let (Kind::Long(prepared, request), Some(long)) = (&mut self.kind, &mut self.long) else {
            unreachable!("the caller has matched the kind")
        };
        let is_building =
            long.is_computing() && matches!(prepared.lookup, Lookup::Command(it) if it.spec().flags & flag::WRITE != 0);
        let _visit = if is_building { cache.shards.visit_owner(prepared.place.slot) } else { None };
        match long.advance(cache) {
            LongState::Waits(wait) => return JobState::Waits(wait),
            LongState::Holding => return JobState::QueriesCores,
            LongState::Computing => return JobState::More,
            LongState::Reading if !cache.shards.holds_all_cores() => {
                return JobState::Borrows { cores: cache.shards.all_cores(), is_quiet: false };
            }
            LongState::Reading => {
                long.read_slice(cache, client, request);
                return JobState::More;
            }
            LongState::Ready => {}
        }
        let cores = request.with(|request| {
            let (cx, Lookup::Command(command)) = (Context::new(client, prepared, request), prepared.lookup) else {
                unreachable!("only RESP commands run in steps")
            };
            // The command takes effect only now, so a pause that has begun meanwhile applies to it.
            admission::remaining_wait(cache, cx).map_or_else(|| Ok(owners::cores_needed(cache, cx, command)), Err)
        });
        let cores = match cores {
            Ok(cores) => cores.unwrap_or_default().with(cache.shards.core()),
            Err(wait) => return JobState::Waits(wait),
        };
        // The handler's run is timed, and includes this time.
        (long.spent_ns, self.asked) = (self.spent_ns, None);
        let (prepared, request, moves) = (*prepared, std::mem::take(request), cache.shards.moves());
        self.kind = Kind::Loan { cores, moves, prepared, request, fetching_since_us: None };
        JobState::More
    }
}
