//! The pending reply to an EXEC with commands that need results from other cores.
//!
//! EXEC has borrowed the shards of those cores, so they can respond only after it has run. That is safe because such
//! commands (INFO, CLIENT LIST, CONFIG SET) touch no key. The rest of the reply is buffered until then.
//!
//! Invariant: replies are in command order, regardless of the order in which the commands complete.

use std::collections::VecDeque;

use protocol::{Mark, Piece, Reply};

use crate::dispatch::{Cache, Job, JobState, timing};
use crate::session::ClientIndex;

#[derive(Debug)]
enum Part {
    /// The replies to one or more commands.
    Written(Piece),
    /// A command that has not finished.
    Pending(Box<Job>),
}

/// The reply to an EXEC, in finished and pending parts.
#[derive(Debug, Default)]
pub(crate) struct PendingExec {
    /// The finished prefix of the reply.
    done: Vec<Piece>,
    parts: VecDeque<Part>,
    /// The connection closes after the reply.
    pub closes: bool,
}

impl PendingExec {
    /// True if no command is pending.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Buffers the output since `start`, followed by a pending command.
    pub fn wait_for(&mut self, job: Box<Job>, start: Mark, reply: &mut Reply<'_>) {
        self.keep(start, reply);
        self.parts.push_back(Part::Pending(job));
    }

    /// Buffers the output since `start`.
    pub fn keep(&mut self, start: Mark, reply: &mut Reply<'_>) {
        self.parts.push_back(Part::Written(reply.take_since(start)));
    }

    /// True if the job of a pending command satisfies `is_it`.
    pub fn has_job(&self, is_it: impl Fn(&Job) -> bool) -> bool {
        self.parts.iter().any(|part| matches!(part, Part::Pending(job) if is_it(job)))
    }

    /// The first pending command.
    pub fn awaited(&mut self) -> Option<&mut Job> {
        self.parts.iter_mut().find_map(|part| match part {
            Part::Pending(job) => Some(&mut **job),
            Part::Written(_) => None,
        })
    }

    /// Buffered bytes, excluding large values.
    pub fn held_bytes(&self) -> usize {
        let waiting = self.parts.iter().map(|part| match part {
            Part::Written(piece) => piece.held_bytes(),
            Part::Pending(job) => job.held_bytes(),
        });
        self.done.iter().map(Piece::held_bytes).chain(waiting).sum()
    }

    /// Runs the first pending command, and writes the whole reply once none is left.
    pub fn poll(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        let start = reply.mark();
        while let Some(part) = self.parts.pop_front() {
            let mut job = match part {
                Part::Written(piece) => {
                    self.done.push(piece);
                    continue;
                }
                Part::Pending(job) => job,
            };
            match timing::run_slice(cache, client, &mut job, reply) {
                state @ (JobState::Done | JobState::Close) => {
                    self.closes |= state == JobState::Close;
                    self.done.push(reply.take_since(start));
                }
                state @ (JobState::More | JobState::QueriesCores) => {
                    self.parts.push_front(Part::Pending(job));
                    return state;
                }
                JobState::Waits(_) | JobState::Borrows { .. } => {
                    unreachable!("a queued command only waits for other cores")
                }
            }
        }
        self.done.drain(..).for_each(|piece| reply.put(piece));
        if self.closes { JobState::Close } else { JobState::Done }
    }
}
