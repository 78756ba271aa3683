//! Lets one client per core exceed the account of replies, while it writes a whole pipeline before it reads.
//!
//! Such a client cannot wait: it reads nothing until the server has taken all its requests. Keys are evicted for what
//! it holds, so the bound of the account rises by as much, and other clients are not affected.
//!
//! Invariant: the account never grows beyond a quarter of `maxmemory` in this way.

use cache::Account;

use crate::connection::{Connection, State};
use crate::reactor::clients::timeouts::STALL_US;
use crate::reactor::core::Core;

/// With overdrafts, the account may take `maxmemory` divided by this.
const DIVISOR: u64 = 4;

/// Gives the overdraft to the stalled pipeline that holds the most, unless it is taken. Call while the account is full.
#[cold]
pub fn offer(core: &mut Core) {
    let now_us = core.now.mono_us;
    if core.pressure.overdrawn.is_some() || !has_room(core) {
        return;
    }
    let is_stalled = |it: &Connection| it.paused && now_us - it.progress_us >= STALL_US && !it.backlog.is_empty();
    let sizes = core.connections.slots().filter_map(|index| {
        let connection = core.connections.at(index).filter(|it| it.state == State::Open && is_stalled(it))?;
        Some((connection.unread_bytes, index))
    });
    let Some((_, index)) = sizes.max() else { return };
    let Some(connection) = core.connections.at(index) else { return };
    connection.may_overdraw = true;
    connection.extend_limits();
    core.pressure.overdrawn = Some(connection.token());
    core.mark_dirty(index);
}

/// Ends or suspends the overdraft if that is due. Returns the bytes that its client holds.
pub fn review(core: &mut Core) -> u64 {
    let Some(token) = core.pressure.overdrawn else { return 0 };
    let has_room = has_room(core);
    let connection = core.connections.get(token);
    // Its extensions end when it has read all replies so far, which can leave many requests.
    let is_needed = |it: &Connection| it.has_extended_limits() || !it.backlog.is_empty();
    let bytes = connection.and_then(|connection| {
        connection.may_overdraw = has_room && is_needed(connection);
        is_needed(connection).then_some(connection.unread_bytes as u64)
    });
    core.pressure.overdrawn = bytes.map(|_| token);
    bytes.unwrap_or(0)
}

/// The bound of the account, given its usual `bound` and the `overdrawn_bytes` of all cores.
pub fn raised_bound(bound: u64, overdrawn_bytes: u64, limit_bytes: u64) -> u64 {
    (bound + overdrawn_bytes).min(limit_bytes / DIVISOR).max(bound)
}

fn has_room(core: &Core) -> bool {
    core.cache.accounts.total(Account::Replies) < core.cache.memory_limit() / DIVISOR
}
