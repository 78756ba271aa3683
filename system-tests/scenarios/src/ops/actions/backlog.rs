//! A backlog that fills the primary's memory, and the scripts, transactions and consumers that work it off.

use harness::check::{Check, Outcome};

use crate::ops::actions::values;
use crate::ops::dataset::{Key, Part, element};
use crate::ops::history::{Edit, Promise};
use crate::ops::run::{Answer, Run};
use crate::ops::writes::{GROUP, LARGE_KEYS, Write};

const WAITING: &str = "backlog-waiting";
const RESERVED: &str = "backlog-reserved";
const EVENTS: &str = "backlog-events";
/// A hash that takes the memory that the queue must leave free.
const BALLAST: &str = "backlog-ballast";
const JOB_BYTES: usize = 4000;
const JOBS_PER_PUSH: usize = 25;
const ROUNDS: usize = 20;
/// Pops a job, and adds it to a set.
const RESERVE: &str = "return redis.call('SADD', KEYS[2], redis.call('LPOP', KEYS[1]))";

/// True if the primary refuses writes when it is full, and the seed has time for large values.
pub fn applies(run: &Run) -> bool {
    let is_pinion = run.nodes[run.primary].settings.is_pinion();
    is_pinion && run.settings.large_bytes > 0 && !run.settings.evicts() && !run.had_full_disk
}

/// Fills the memory, and checks that consumers still run and that no script or transaction stops halfway.
pub fn drain(run: &mut Run) -> Outcome {
    run.note("fill the memory with a backlog, and consume some of it");
    let [waiting, reserved, events, ballast] = [WAITING, RESERVED, EVENTS, BALLAST].map(Key::new);
    run.send(Write::delete(0, &LARGE_KEYS))?;
    let write = run.writer.add(&events, "stream", ROUNDS, 0);
    must_run(run, write)?;
    let created = vec![Edit::Set(events.clone(), Part::Group, "000000000".into())];
    must_run(run, Write::command(0, &["XGROUP", "CREATE", EVENTS, GROUP, "0"], created))?;
    for (key, kind, count) in
        [(&waiting, "list", JOBS_PER_PUSH), (&ballast, "hash", JOBS_PER_PUSH), (&ballast, "hash", 1)]
    {
        loop {
            let write = run.writer.add(key, kind, count, JOB_BYTES);
            if !may_run(run, write)? {
                break;
            }
        }
    }
    for round in 0..ROUNDS {
        let job = nth_element(run, &waiting, 0)?;
        let edits = vec![
            Edit::Unset(waiting.clone(), element(&job)),
            Edit::Set(reserved.clone(), Part::Type, "set".into()),
            Edit::Set(reserved.clone(), element(&job), String::new()),
        ];
        must_run(run, Write::command(0, &["EVAL", RESERVE, "2", WAITING, RESERVED], edits))?;
        let id = nth_element(run, &events, round)?;
        let edits = vec![
            Edit::Set(events.clone(), Part::Group, id.clone()),
            Edit::Set(events.clone(), Part::Pending(id), "ann".into()),
        ];
        let read = ["XREADGROUP", "GROUP", GROUP, "ann", "COUNT", "1", "STREAMS", EVENTS, ">"];
        must_run(run, Write::command(0, &read, edits))?;
        // If any part of a refused transaction has run, the comparison below finds it.
        let writes =
            [(&reserved, "set"), (&ballast, "hash")].map(|(key, kind)| run.writer.add(key, kind, 1, JOB_BYTES));
        may_run(run, Write::transaction(0, writes))?;
    }
    run.verify(run.primary, Promise::since(run.acknowledged), Check::WrongData)?;
    must_run(run, Write::delete(0, &[WAITING, RESERVED, EVENTS, BALLAST]))?;
    values::compare(run)
}

/// Sends a write that may be refused for lack of memory. Returns true if it ran.
fn may_run(run: &mut Run, write: Write) -> Outcome<bool> {
    match run.try_send(write) {
        Answer::Acknowledged => Ok(true),
        Answer::Refused(error) if error.contains("OOM ") => Ok(false),
        Answer::Refused(error) => Err(run.primary().refusal("a write to a full server", &error)),
        Answer::Lost(error) => Err(run.primary().explain("a write to a full server", &error)),
    }
}

fn must_run(run: &mut Run, write: Write) -> Outcome {
    if may_run(run, write)? { Ok(()) } else { Err(run.primary().refusal("a consumer's command", "OOM")) }
}

fn nth_element(run: &Run, key: &Key, index: usize) -> Outcome<String> {
    let found = run.history.dataset().get(key).and_then(|value| value.elements().nth(index));
    found.map(str::to_owned).ok_or_else(|| Check::CommandRefused.violated(format!("{} got too few elements", key.name)))
}
