//! Counts, times and logs the replies that are written in steps.

use interface::Call;
use interface::spec::Command;
use interface::steps::LongReply;
use protocol::{Mark, Piece, Reply};

use crate::dispatch::{Cache, commandlog, timing};
use crate::stats::LoggedRequest;

/// The command that a placeholder belongs to.
struct Origin {
    command: Command,
    request: LoggedRequest,
}

/// Tells the placeholders since `start` which command they belong to. Returns false if there are none.
pub(in crate::dispatch) fn describe_deferred(cache: &Cache, call: &Call<'_>, reply: &Reply<'_>, start: Mark) -> bool {
    let &Call { command, request, client, .. } = call;
    let describe = || Origin { command, request: commandlog::describe(cache, command, request, client) };
    cache.long.describe_deferred((reply, start), cache.now.mono_us, describe)
}

impl Cache {
    /// Runs one step of a long reply, and appends the chunks that can be sent. Returns true once it is complete.
    pub fn write_step(&mut self, long: &mut LongReply, chunks: &mut Vec<Piece>) -> bool {
        self.begin_batch();
        let began_ns = self.last_reading_ns();
        let is_done = long.step(&self.long.clone(), chunks, |long, error, reply| {
            self.reply_error(error, reply);
            long.description::<Origin>().inspect(|origin| self.statistics.failed(origin.command));
        });
        self.timing.since_ns = self.timing.read();
        long.spent_ns += self.timing.since_ns.saturating_sub(began_ns);
        if let Some(origin) = long.description::<Origin>().filter(|_| is_done) {
            self.statistics.ran_longer(origin.command, long.spent_ns);
            timing::log_finished(self, origin.command, origin.request.clone(), long.spent_ns, long.released_bytes);
        }
        is_done
    }
}
