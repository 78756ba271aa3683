//! Commands, one file per family: each command's function and tests. `spec::list` registers them.

use protocol::Reply;

use crate::serve::{Cache, Call, Outcome, Settle};
use crate::spec::COMMAND_COUNT;
use crate::spec::list::for_each_command;

pub(crate) mod acl;
pub(crate) mod bitfield;
pub(crate) mod bitop;
pub(crate) mod bits;
pub(crate) mod blocking;
mod cells;
pub(crate) mod client;
pub(crate) mod client_kill;
pub(crate) mod cluster;
pub(crate) mod cluster_changes;
pub(crate) mod cluster_health;
pub(crate) mod command;
pub(crate) mod conditions;
pub(crate) mod config;
pub(crate) mod connection;
pub(crate) mod debug;
mod digest;
pub(crate) mod dump;
mod edit;
pub(crate) mod exchange;
pub(crate) mod expiry;
pub(crate) mod floats;
pub(crate) mod flush;
pub(crate) mod functions;
pub(crate) mod geo;
pub(crate) mod getkeys;
pub(crate) mod hash;
pub(crate) mod hash_deadlines;
pub(crate) mod hash_walks;
pub(crate) mod hotkeys;
pub(crate) mod hyperloglog;
pub(crate) mod info;
pub(crate) mod keys;
pub(crate) mod latency;
pub(crate) mod lcs;
pub(crate) mod lists;
pub(crate) mod many;
pub(crate) mod memory;
pub(crate) mod modules;
pub(crate) mod monitor;
pub(crate) mod moves;
pub(crate) mod numbers;
pub(crate) mod object;
pub(crate) mod origins;
pub(crate) mod pause;
pub(crate) mod pinion;
mod polygon;
pub(crate) mod pubsub;
pub(crate) mod ranges;
mod registers;
pub(crate) mod replicas;
mod sample;
pub(crate) mod scan;
pub(crate) mod scripts;
pub(crate) mod server;
pub(crate) mod set;
pub(crate) mod set_algebra;
pub(crate) mod sets;
pub(crate) mod shutdown;
pub(crate) mod slot_moves;
pub(crate) mod slowlog;
pub(crate) mod sort;
pub(crate) mod sorted_algebra;
pub(crate) mod sorted_ranges;
pub(crate) mod sorted_sets;
mod stream_claims;
pub(crate) mod stream_groups;
mod stream_ids;
pub(crate) mod stream_info;
pub(crate) mod stream_reads;
mod stream_trims;
pub(crate) mod streams;
pub(crate) mod strings;
pub(crate) mod tags;
pub(crate) mod tracking;
pub(crate) mod transaction;
pub(crate) mod versions;

type Function = fn(&mut Cache, &Call<'_>, &mut Reply<'_>) -> Outcome;

macro_rules! functions {
    ($($variant:ident => $family:ident::$function:ident, $spec:ident;)*) => {
        /// What runs them, in the order of `Command`. A table of functions instead of one function with all of them
        /// inside: that one would keep registers and stack for the largest.
        static FUNCTIONS: [Function; COMMAND_COUNT] = [$(|cache, call, reply| {
            let start = reply.mark();
            $family::$function(cache, call, reply).settle(cache, call, reply, start)
        }),*];
    };
}

for_each_command!(functions);

impl Cache {
    /// Runs the command of `call`.
    #[inline]
    pub(crate) fn perform(&mut self, call: &Call<'_>, reply: &mut Reply<'_>) -> Outcome {
        FUNCTIONS[call.command.index()](self, call, reply)
    }
}
