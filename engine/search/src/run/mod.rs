//! A query as a job.
//!
//! ```text
//! Waiting     until its index is built. It then takes effect, under a loan of all shards
//! Scanning    each core scans its shards
//! Arranging   the client's core sorts, groups and cuts the rows
//! Writing     it borrows the shards of a few rows at a time, reads their values, and encodes them
//! Freeing     after it has exceeded its memory: it frees its rows before it fails, so that a smaller query can follow
//! ```
//!
//! A small query does all of this in its first loan. So does any query in a script or transaction.

mod writer;

use std::any::Any;
use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use cache::dispatch::Event;
use cache::{Cache, ClientIndex, Job, JobState, Outcome, Wait, WaitReason};
use interface::spec::Command;
use interface::steps::{LongWork, Routine};
use interface::{Call, CommandError};
use item::Keyspace;
use keyspace::{Busy, Stepper};
use protocol::Reply;

use self::writer::Writer;
use crate::args::Result;
use crate::index::{Cursor, Execution, SearchIndex, locked};
use crate::memory::{Charge, EXCEEDED};
use crate::pipeline;
use crate::plan::{Layout, Order, Plan};
use crate::query::Relevance;
use crate::value::Row;

/// The work that a query does on all shards while it has borrowed them: some tens of microseconds.
const LOAN_WORK: usize = 2048;
/// The same in steps of a build.
pub const LOAN_BUILD_STEPS: usize = 4;
/// So few rows are arranged without a coroutine, unless there is a pipeline.
const FEW_ROWS: usize = 128;
/// The steps of arranging in one run of the job.
const ARRANGING_STEPS: usize = 4;
/// A scan wakes its job. The job also looks this often, for a timeout, a dropped index or a shard that has moved.
const SCAN_POLL_US: u64 = 10_000;

pub struct Run {
    index: Arc<SearchIndex>,
    command: Command,
    keyspace: Keyspace,
    phase: Phase,
    execution: Option<Arc<Execution>>,
    charge: Arc<Charge>,
    /// Monotonic microseconds.
    began_us: u64,
    deadline_us: Option<u64>,
    is_at_once: bool,
    long: LongWork,
}

enum Phase {
    Waiting(Arc<Plan>, BuildWait),
    /// With `Shards::moves` when the cores were last told of their work.
    Scanning(u64),
    Arranging(Routine, Rc<Cell<Option<Result<Arranged>>>>),
    Writing(Box<Writer>),
    Freeing,
}

/// The total of a reply, and its rows.
type Arranged = (usize, VecDeque<Row>);

/// The wait of a command for the build of its index.
#[derive(Default)]
pub struct BuildWait {
    since_us: Option<u64>,
    retry_us: u64,
}

impl BuildWait {
    /// What a job needs before it can look at its index, if anything.
    pub fn obstacle(&self, cache: &Cache, is_at_once: bool) -> Option<JobState> {
        if is_at_once {
            None
        } else if cache.now.mono_us < self.retry_us {
            Some(JobState::Waits(Wait::new(WaitReason::Index).retry_at(self.retry_us)))
        } else if !cache.shards.holds_all_cores() {
            Some(JobState::Borrows { cores: cache.shards.all_cores(), is_quiet: false })
        } else {
            let wait = Wait::new(WaitReason::Script).retry_at(cache.now.mono_us + 1000);
            (cache.shards.busy() != Busy::No).then_some(JobState::Waits(wait))
        }
    }

    /// Waits for an eighth of the time so far, because each look borrows all shards.
    ///
    /// # Errors
    /// The build cannot end, or the command cannot wait.
    pub fn again(&mut self, cache: &mut Cache, index: &SearchIndex, is_at_once: bool) -> Result<JobState> {
        if cache.shards.lacks_room_for_index(index) {
            return Err(CommandError::text(
                "OOM the index cannot be built, because it and its documents exceed 'maxmemory'",
            ));
        } else if is_at_once {
            return Err(CommandError::text("TRYAGAIN the index is still being built, and this command cannot wait"));
        }
        let now_us = cache.now.mono_us;
        self.retry_us = now_us + ((now_us - *self.since_us.get_or_insert(now_us)) / 8).clamp(200, 100_000);
        Ok(JobState::Waits(Wait::new(WaitReason::Index).retry_at(self.retry_us)))
    }
}

impl Run {
    /// Runs a query as far as it gets in the loan of its command.
    pub fn query(
        cache: &mut Cache,
        call: &Call<'_>,
        index: Arc<SearchIndex>,
        plan: Plan,
        reply: &mut Reply<'_>,
    ) -> Result<Outcome> {
        let charge =
            Arc::new(Charge::new(&index.query_bytes, others_bytes(cache, &index), cache.shards.memory().limit()));
        let deadline_us =
            (plan.timeout_ms > 0).then(|| cache.now.mono_us.saturating_add(plan.timeout_ms.saturating_mul(1000)));
        let mut run = Run::new(cache, call, index, Phase::Waiting(Arc::new(plan), BuildWait::default()), charge);
        run.deadline_us = deadline_us;
        run.start(cache, call.client, reply)
    }

    /// Returns the next rows of a cursor.
    pub fn read(
        cache: &mut Cache,
        call: &Call<'_>,
        index: Arc<SearchIndex>,
        cursor: Cursor,
        reply: &mut Reply<'_>,
    ) -> Result<Outcome> {
        let charge = Arc::clone(&cursor.charge);
        Run::new(cache, call, index, Phase::Writing(Box::new(Writer::of_cursor(cursor))), charge).start(
            cache,
            call.client,
            reply,
        )
    }

    fn new(cache: &Cache, call: &Call<'_>, index: Arc<SearchIndex>, phase: Phase, charge: Arc<Charge>) -> Run {
        let Call { command, keyspace, .. } = *call;
        let (began_us, long) = (cache.stopwatch_ns() / 1000, cache.long.clone());
        let is_at_once = !cache.steps(call).are_allowed();
        Run { index, command, keyspace, phase, execution: None, charge, began_us, deadline_us: None, is_at_once, long }
    }

    fn start(mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> Result<Outcome> {
        Ok(match self.advance_and_count(cache, client, reply)? {
            JobState::Done => Outcome::Done,
            _ => Outcome::Job(Box::new(Job::event(self))),
        })
    }

    fn advance_and_count(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> Result<JobState> {
        let mut state = Ok(None);
        while state == Ok(None) || self.is_at_once && state == Ok(Some(JobState::More)) {
            state = self.advance(cache, client, reply);
            if state == Err(EXCEEDED) && !matches!(self.phase, Phase::Freeing) {
                self.abandon_rows();
                state = Ok(None);
            }
        }
        if matches!(state, Ok(Some(JobState::Done)) | Err(_)) {
            self.index.count_query(state.is_err(), (cache.stopwatch_ns() / 1000).saturating_sub(self.began_us));
        }
        state.map(|state| state.unwrap_or(JobState::More))
    }

    /// Returns `None` if the next phase has begun.
    fn advance(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> Result<Option<JobState>> {
        self.execution.iter().try_for_each(|execution| execution.check())?;
        if self.deadline_us.is_some_and(|us| cache.now.mono_us > us) {
            return Err(CommandError::text("Timeout limit was reached"));
        }
        match &mut self.phase {
            Phase::Waiting(plan, wait) => {
                if let Some(state) = wait.obstacle(cache, self.is_at_once) {
                    return Ok(Some(state));
                }
                let Some(relevance) = prepare(cache, &self.index, plan, self.is_at_once)? else {
                    return wait.again(cache, &self.index, self.is_at_once).map(Some);
                };
                let ticket = (cache.now.unix_ms, cache.shards.core());
                let execution = Arc::new(Execution::new(Arc::clone(plan), relevance, ticket, Arc::clone(&self.charge)));
                let mut work = LOAN_WORK;
                (self.execution, self.phase) = (Some(Arc::clone(&execution)), Phase::Scanning(cache.shards.moves()));
                let cores =
                    self.index.visit(&mut cache.shards, |part, items| part.begin_scan(&execution, items, &mut work))?;
                if !execution.is_scanned() && !self.is_at_once {
                    cache.start_index_work(cores);
                }
                Ok(None)
            }
            Phase::Scanning(moves) => {
                if std::mem::replace(moves, cache.shards.moves()) != cache.shards.moves() {
                    cache.start_index_work(cache.shards.all_cores());
                }
                self.await_scans(cache)
            }
            Phase::Arranging(routine, result) => {
                let _ = (0..ARRANGING_STEPS).any(|_| routine.step());
                let Some(arranged) = result.take() else { return Ok(Some(JobState::More)) };
                self.begin_writing(cache, arranged?).map(|()| None)
            }
            Phase::Writing(writer) => {
                let touches = !cache.clients.get(client).is_no_touch();
                let source = writer::Context { keyspace: self.keyspace, execution: self.execution.as_deref(), touches };
                let state = writer.write_some(cache, &source, &self.charge, reply)?;
                if let Some(mut cursor) = (state == JobState::Done).then(|| writer.take_cursor()).flatten() {
                    cursor.read_at_ms = cache.now.unix_ms;
                    locked(&self.index.cursors).put(cursor);
                }
                Ok(Some(state))
            }
            Phase::Freeing if Arc::strong_count(&self.charge) > 1 && self.long.finish_abandoned() => {
                Ok(Some(JobState::More))
            }
            Phase::Freeing => {
                // Scans on other cores may still refer to the charge, but they hold no charged rows.
                self.charge.release(usize::MAX);
                Err(EXCEEDED)
            }
        }
    }

    /// Ends the scans, and begins to free all rows.
    fn abandon_rows(&mut self) {
        if let Some(execution) = self.execution.take() {
            free(&self.long, execution.end(), Arc::clone(&self.charge));
            free(&self.long, execution.take_rows(), Arc::clone(&self.charge));
        }
        if let Phase::Writing(mut writer) = std::mem::replace(&mut self.phase, Phase::Freeing) {
            free(&self.long, writer.take_rows().into_iter(), Arc::clone(&self.charge));
        }
    }

    fn await_scans(&mut self, cache: &mut Cache) -> Result<Option<JobState>> {
        let execution = Arc::clone(self.execution.as_ref().expect("the query has its ticket"));
        if !execution.is_scanned() && self.is_at_once {
            self.index.visit(&mut cache.shards, |part, items| part.continue_scan(&execution, items, usize::MAX))?;
            return Ok(None);
        } else if !execution.is_scanned() {
            let wait = Wait::new(WaitReason::Index).until(self.deadline_us);
            let retry_us = (cache.now.mono_us + SCAN_POLL_US).min(self.deadline_us.map_or(u64::MAX, |us| us + 1));
            return Ok(Some(JobState::Waits(wait.retry_at(retry_us))));
        }
        execution.check()?;
        if self.is_at_once || execution.plan.pipeline.is_none() && execution.row_count() <= FEW_ROWS {
            return self.begin_writing(cache, arrange(&execution, &Stepper::at_once())?).map(|()| None);
        }
        let result = Rc::new(Cell::new(None));
        let own_result = Rc::clone(&result);
        let routine = self.long.routine(move |stepper| {
            let arranged = arrange(&execution, stepper);
            match arranged {
                Ok((_, rows)) if execution.has_ended() => rows.into_iter().for_each(|_| stepper.spend(8)),
                _ => own_result.set(Some(arranged)),
            }
        });
        self.phase = Phase::Arranging(routine, result);
        Ok(None)
    }

    fn begin_writing(&mut self, cache: &Cache, (total, rows): Arranged) -> Result<()> {
        let plan = &self.execution.as_ref().expect("the query has its ticket").plan;
        let mut writer = Box::new(Writer::new(total, rows, plan.layout));
        let id = plan.cursor.map(|_| locked(&self.index.cursors).new_id(cache.now.unix_ms)).transpose();
        if let (Ok(Some(id)), Some(options)) = (&id, plan.cursor) {
            writer.use_cursor(Cursor {
                id: *id,
                rows: VecDeque::new(),
                charge: Arc::clone(&self.charge),
                options,
                read_at_ms: 0,
            });
        }
        self.phase = Phase::Writing(writer);
        id.map(drop)
    }
}

/// The layout of the rows of FT.AGGREGATE.
const AGGREGATED: Layout = Layout { has_keys: false, has_scores: false, has_sort_keys: false, has_fields: true };

/// Frees the expired cursors of all indexes. Returns the memory of the queries and cursors of those but `own`.
fn others_bytes(cache: &Cache, own: &SearchIndex) -> usize {
    let all = cache.shards.all_indexes().filter_map(|index| (index as &dyn Any).downcast_ref::<SearchIndex>());
    let bytes_of = |index: &SearchIndex| {
        let expired = locked(&index.cursors).take_expired(cache.now.unix_ms);
        expired.into_iter().for_each(|cursor| free(&cache.long, cursor.rows.into_iter(), cursor.charge));
        if std::ptr::eq(index, own) { 0 } else { index.query_bytes.load(Relaxed) }
    };
    all.filter(|index| index.query_bytes.load(Relaxed) > 0).map(bytes_of).sum()
}

/// Builds some of what a query needs of its index. Returns the statistics for its scores if that is all there.
fn prepare(cache: &mut Cache, index: &SearchIndex, plan: &Plan, is_at_once: bool) -> Result<Option<Relevance>> {
    let (needs_terms, mut is_new) = (plan.query.has_text, false);
    for has_built in [false, true] {
        let (mut relevance, mut is_ready) =
            (Relevance { frequencies: vec![0; plan.query.terms.len()], ..Relevance::default() }, true);
        let cores = index.visit(&mut cache.shards, |part, _| {
            is_new |= needs_terms && part.want_terms();
            is_ready &= part.is_ready(needs_terms);
            part.add_relevance(&plan.query.terms, &mut relevance);
        })?;
        if is_ready {
            return Ok(Some(relevance));
        } else if has_built {
            cache.start_index_work(cores);
        } else {
            if is_new {
                cache.shards.rebuild_index(index);
            }
            cache.shards.build_index(index, if is_at_once { usize::MAX } else { LOAN_BUILD_STEPS });
        }
    }
    Ok(None)
}

fn arrange(execution: &Execution, stepper: &Stepper<'_>) -> Result<Arranged> {
    let (plan, charge) = (&execution.plan, &*execution.charge);
    let mut rows = VecDeque::from(Vec::from_iter(execution.take_rows().inspect(|_| stepper.spend(4))));
    let total = if plan.query.nearest.is_some() { rows.len() } else { execution.total.load(Relaxed) };
    if let Some(pipeline) = &plan.pipeline {
        let total = pipeline.run(&mut rows, total, charge, stepper);
        if total.is_err() {
            pipeline::slice(&mut rows, 0, 0, charge, stepper);
        }
        return Ok((total?, rows));
    }
    if plan
        .query
        .nearest
        .as_ref()
        .is_some_and(|it| plan.order != Order::Distance { vector: it.vector, is_descending: false })
    {
        pipeline::sort_by(&mut rows, stepper, &|a, b| {
            a.sort_key.compare_for_sort(&b.sort_key, plan.order.is_descending())
        });
    }
    pipeline::slice(&mut rows, plan.offset, plan.limit, charge, stepper);
    Ok((total, rows))
}

/// Frees rows or their values, in later steps if they are many. They stay charged until then.
pub fn free<T>(long: &LongWork, values: impl ExactSizeIterator<Item = T> + 'static, charge: Arc<Charge>) {
    if values.len() > FEW_ROWS {
        long.run_in_background(move |stepper| {
            values.for_each(|_| stepper.spend(8));
            drop(charge);
        });
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.abandon_rows();
    }
}

impl std::fmt::Debug for Run {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Run").field("command", &self.command).finish_non_exhaustive()
    }
}

impl Event for Run {
    fn poll(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        let state = self.advance_and_count(cache, client, reply);
        finish(cache, self.command, state, reply)
    }

    fn wait_no_longer(&mut self) {
        self.is_at_once = true;
    }

    fn reads_keys(&self) -> bool {
        true
    }

    fn held_bytes(&self) -> usize {
        self.charge.bytes()
    }
}

/// The state of a job, which replies with the error if it has failed.
pub fn finish(cache: &mut Cache, command: Command, state: Result<JobState>, reply: &mut Reply<'_>) -> JobState {
    state.unwrap_or_else(|error| {
        cache.statistics.failed(command);
        cache.reply_error(&error, reply);
        JobState::Done
    })
}
