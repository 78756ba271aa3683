//! Turns the return value of a command function into an `Outcome`.

use interface::{Call, CommandError, Verdict};
use protocol::{Mark, Reply};

use crate::dispatch::room;
use crate::dispatch::{Cache, Outcome, steps};
use crate::stats::Incident;

/// The return types of command functions: `()`, an `Outcome`, or a `Result` of either.
pub trait FinishReply {
    /// Completes the reply that begins at `start`. An error replaces whatever was written.
    fn finish_reply(self, cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>, start: Mark) -> Outcome;
}

impl FinishReply for () {
    #[inline]
    fn finish_reply(self, _: &mut Cache, _: &Call<'_>, _: &mut Reply<'_>, _: Mark) -> Outcome {
        Outcome::Done
    }
}

impl FinishReply for Outcome {
    #[inline]
    fn finish_reply(self, _: &mut Cache, _: &Call<'_>, _: &mut Reply<'_>, _: Mark) -> Outcome {
        self
    }
}

impl<A: FinishReply> FinishReply for Result<A, CommandError> {
    #[inline]
    fn finish_reply(self, cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>, start: Mark) -> Outcome {
        match self {
            Ok(answer) => answer.finish_reply(cache, call, reply, start),
            Err(error) => fail(cache, call, &error, reply, start),
        }
    }
}

/// Replaces the reply that begins at `start` by an error.
#[cold]
#[inline(never)]
fn fail(cache: &mut Cache, call: &Call<'_>, error: &CommandError, reply: &mut Reply<'_>, start: Mark) -> Outcome {
    if *error == CommandError::InSteps {
        steps::describe_deferred(cache, call, reply, start);
        reply.rewind(start);
        return steps::start_job(cache, call);
    }
    reply.rewind(start);
    if error.is_about_reply_size() && std::mem::take(&mut cache.is_trying_read) {
        return Outcome::Done;
    }
    cache.statistics.failed(call.command);
    if *error == CommandError::NO_ROOM {
        cache.effects.incidents.note(Incident::MemoryFull, String::new);
        if cache.verdict == Verdict::Granted {
            cache.progress.is_refused = true;
            room::note_limit(cache, error.as_str());
        }
    }
    cache.reply_error(error, reply);
    Outcome::Done
}
