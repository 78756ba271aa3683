//! An edge's requests: runs them in order per key, repeats them on another primary, and enforces their timeout.
//!
//! Invariant: the loop never waits for the home, and a primary that is down delays only its own keys.

use super::Home;
use super::commands::{check, is_cacheable, is_temporary, row};
use super::link::Replies;
use super::router::Router;
use crate::queries::{Batch, Input, Member, Queue};
use crate::state::Running;
use crate::{Answer, Stats};
use client::{Backoff, Value, key_slot};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

const INPUTS_AT_ONCE: usize = 1024;
const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(250));
const LOST: &str = "the connection to the home was lost";

pub(crate) struct Pool {
    home: Arc<Home>,
    receiver: mpsc::UnboundedReceiver<Input>,
}

/// The counter that a failure adds to, and its text.
type Failure = (fn(&mut Stats) -> &mut u64, String);

impl Pool {
    pub fn new(home: Arc<Home>, receiver: mpsc::UnboundedReceiver<Input>) -> Pool {
        Pool { home, receiver }
    }

    /// Runs until the inbox is gone and all requests are answered.
    pub async fn run(mut self) {
        let (mut queue, mut running, mut arrived, mut is_open) = (Queue::default(), JoinSet::new(), Vec::new(), true);
        let (mut router, mut _following) = start(self.home);
        while is_open || queue.deadline(router.home.context()).is_some() {
            let wake_at = queue.deadline(router.home.context());
            tokio::select! {
                count = self.receiver.recv_many(&mut arrived, INPUTS_AT_ONCE), if is_open => is_open = count > 0,
                Some(Ok((batch, result, took))) = running.join_next() => {
                    finish(&router.home, &mut queue, &batch, result, took);
                }
                () = sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => {}
            }
            for input in arrived.drain(..) {
                match input {
                    Input::Requests(requests) => requests.into_iter().for_each(|request| queue.push(request)),
                    Input::Reloaded(Running::Home(home)) => (router, _following) = start(home),
                    Input::Reloaded(_) => unreachable!("a template of another kind gets another pool"),
                }
            }
            let now = Instant::now();
            queue.expire(router.home.context(), now);
            while queue.has_ready() {
                let (batch, router) = (queue.take_batch(now, 1, 1), router.clone());
                running.spawn(async move {
                    let (member, context) = (&batch.members[0], router.home.context());
                    let result = timeout_at(member.sent_at + context.template.timeout, run(&router, member)).await;
                    let result = result.unwrap_or_else(|_| Err((|it| &mut it.timeouts, context.timeout_text())));
                    (batch, result, now.elapsed())
                });
            }
        }
    }
}

/// The router stops following the layout when the set is dropped, and closes its links with its last request.
fn start(home: Arc<Home>) -> (Arc<Router>, JoinSet<()>) {
    let (router, mut following) = (Arc::new(Router::new(home)), JoinSet::new());
    following.spawn(router.clone().follow_layout());
    (router, following)
}

fn finish(home: &Home, queue: &mut Queue, batch: &Batch, result: Result<Answer, Failure>, took: Duration) {
    let context = home.context();
    match result {
        Ok(answer) => {
            batch.record(context, took);
            context.count(|stats| stats.rows += u64::from(matches!(answer.row, Ok(Some(_)))));
            queue.finish(&batch.members[0]).into_iter().for_each(|request| request.answer(|_| answer.clone()));
        }
        Err((counter, why)) => queue.fail(context, batch, &why, counter),
    }
}

/// Tries a request until it has an outcome. It fails at once if its primary has been down for `timeout-ms`.
async fn run(router: &Router, member: &Member) -> Result<Answer, Failure> {
    let (key, mut delays, mut has_deleted) = (&member.keys[0], RETRY_DELAYS, false);
    loop {
        let (link, number) = router.link(key_slot(key));
        if let Some((_, why)) = router.health.fault(number).filter(|fault| fault.0 >= router.home.template.timeout) {
            return Err((|stats| &mut stats.refused, format!("the home is failing: {why}")));
        }
        let replies = match link {
            Some(link) => link.call(key.clone(), member.write.clone()).await,
            None => None,
        };
        let write = member.write.as_ref().filter(|write| write.result.get().is_none());
        if let Some(Replies { write: written, read, sent_ms }) = replies {
            match write.zip(written.as_ref().map(check)) {
                Some((write, Err(why))) if is_temporary(&why) => write.is_sent.store(false, Relaxed),
                Some((write, result)) => _ = write.result.set(result),
                None => {}
            }
            has_deleted |= written == Some(Value::Integer(1));
            match row(&read, sent_ms, router.home.value_bytes_max) {
                _ if write.is_some_and(|write| write.result.get().is_none()) => {}
                Err(why) if is_temporary(&why) => {}
                row => {
                    router.home.context().count(|stats| stats.errors += u64::from(row.is_err()));
                    return Ok(Answer { has_deleted, is_cacheable: is_cacheable(&read), ..Answer::of(row) });
                }
            }
        } else if write.is_some_and(|write| write.is_sent.load(Relaxed)) {
            return Err((|stats| &mut stats.errors, LOST.to_owned()));
        }
        router.health.is_outdated.notify_one();
        sleep(delays.next_delay()).await;
    }
}
