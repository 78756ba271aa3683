//! The part of a spec that routes and times a request.

use crate::spec::{Parts, Spec, flag};

/// The part of a spec that every request needs, kept small so that it stays in the CPU cache.
#[derive(Clone, Copy, Default)]
pub struct Shape {
    /// The minimum number of arguments, including the name.
    pub args_min: u32,
    /// The maximum number of arguments, including the name.
    pub args_max: u32,
    /// The position of the first key, or 0 if there is none.
    pub first_key: u8,
    /// Whether it is a barrier: later requests on its connection wait until it has run.
    pub is_barrier: bool,
    /// The command has `flag::EXPENSIVE`, or runs a script.
    pub is_expensive: bool,
    /// Whether argument 1 may name a subcommand.
    pub is_container: bool,
    /// Whether it may have to run somewhere other than on the client's core.
    pub is_routed: bool,
    /// Whether it has exactly one key, which alone determines where it runs.
    pub has_one_key: bool,
    /// Whether it may have to wait for other cores. On a multi-core server, later requests on its connection then wait
    /// for it, as with `is_barrier`.
    pub may_wait: bool,
    /// Whether it may have more than one key.
    pub has_more_keys: bool,
    /// Whether its first key's value is always stored outside the record, which is true of streams. Other collections
    /// are usually small enough to be stored inside it.
    pub has_object: bool,
    /// Whether it has `Spec::may_be_long`.
    pub may_be_long: bool,
    /// Whether it has `flag::NEEDS_OWNER`.
    pub needs_owner: bool,
    /// The length of the name.
    pub(super) name_bytes: u8,
    /// The argument count, including the name, from which it is timed individually; 0 means always.
    timed_from: u32,
}

impl Shape {
    /// The routing data of a command.
    pub(super) fn of(spec: &Spec, is_container: bool) -> Shape {
        Shape {
            args_min: spec.arity.unsigned_abs(),
            args_max: if spec.arity < 0 { u32::MAX } else { spec.arity.unsigned_abs() },
            first_key: spec.keys.first as u8,
            is_barrier: spec.flags & flag::BARRIER != 0,
            is_expensive: spec.flags & (flag::EXPENSIVE | flag::RUNS_SCRIPT) != 0,
            is_container,
            is_routed: spec.keys.first > 0 || spec.flags & (flag::BORROWS_ALL | flag::COMPLEX_ROUTING) != 0,
            has_one_key: spec.keys.first > 0 && !has_more_keys(spec) && !may_wait(spec),
            may_wait: may_wait(spec),
            has_more_keys: has_more_keys(spec),
            has_object: spec.group == "stream",
            may_be_long: spec.may_be_long.is_some(),
            needs_owner: spec.flags & flag::NEEDS_OWNER != 0,
            name_bytes: spec.name.len() as u8,
            timed_from: timed_from(spec),
        }
    }

    /// Whether a request with `args` arguments, including the name, is timed individually instead of with its batch.
    #[inline]
    pub fn is_timed(self, args: usize) -> bool {
        args >= self.timed_from as usize
    }

    /// Whether `args`, which includes the name, is a valid argument count.
    #[inline]
    pub fn takes(self, args: usize) -> bool {
        (self.args_min as usize..=self.args_max as usize).contains(&args)
    }
}

/// Whether a command may have to wait for other cores: it involves all of them, or is atomic over several keys or
/// databases. Other multi-key commands are split into one request per key instead. Scripts may be on their way to
/// other cores, so the commands that manage them wait too.
fn may_wait(spec: &Spec) -> bool {
    spec.flags & (flag::QUERIES_CORES | flag::QUERIES_SHARDS | flag::BORROWS_ALL | flag::COMPLEX_ROUTING) != 0
        || (has_more_keys(spec) && matches!(spec.parts, Parts::Whole))
        || spec.group == "scripting"
}

fn has_more_keys(spec: &Spec) -> bool {
    spec.keys.first != spec.keys.last || spec.keys.count_at > 0 || !spec.keys.keyword.is_empty()
}

/// Up to this many keys, a multi-key command is about as fast as a single-key one.
const BATCH_TIMED_KEYS_MAX: u32 = 15;

/// The argument count from which a command is timed individually; 0 means always. Constant-time commands, and multi-key
/// commands with few keys, get an equal share of their batch's time instead.
fn timed_from(spec: &Spec) -> u32 {
    let is_constant = spec.complexity == "O(1)";
    let is_server_command = spec.group == "server";
    if is_server_command {
        0
    } else if is_constant {
        u32::MAX
    } else if spec.keys.first > 0 && spec.keys.last < 0 {
        1 + (BATCH_TIMED_KEYS_MAX + 1) * spec.keys.step.unsigned_abs()
    } else {
        0
    }
}
