//! Grants memory to unfinished requests and transactions. Without a grant, their bytes stay in the socket.
//!
//! ```text
//!   it fits the account of requests              --> granted, up to its announced size
//!   it does not, and no other request exceeds it --> granted without a bound
//!   otherwise                                    --> waits in this core's queue
//! ```
//!
//! Invariants
//! - Some request can always finish. The one without a bound waits for no other, and `stalls` closes its client if that
//!   stops sending.
//! - Beyond `SMALL_BYTES` each, the first parts of waiting requests take a bounded amount, however many there are.

use std::collections::VecDeque;

use cache::{Account, WaitReason};
use uring::Token;

use crate::connection::{Grant, State};
use crate::heap;
use crate::reactor::core::Core;
use crate::reactor::cores::loads::Loads;

/// An unfinished request up to this size needs no grant.
pub const EXEMPT_BYTES: usize = 4096;
/// One up to this size is always small.
pub const SMALL_BYTES: usize = 64 * 1024;
/// So is one up to the bound divided by this. Small ones need not queue behind larger ones, and together may exceed the
/// bound by as much.
const SMALL_DIVISOR: u64 = 4;
/// A value with this many bytes missing is received only once keys have been evicted for it.
const EVICTED_FIRST_BYTES: usize = 256 * 1024;
/// The longest wait for that eviction, in microseconds. Under `noeviction` it never comes.
const EVICTION_US_MAX: u64 = 100_000;
const EVICTION_POLL_US: u64 = 1_000;
/// The longest wait for evicted values to reach the SSD, in microseconds. The tier drops them after that time.
const UNWRITTEN_US_MAX: u64 = 10_000_000;

/// A core's connections that wait for memory. Entries may be outdated.
#[derive(Debug, Default)]
pub struct Grants {
    /// The large requests and the small ones, each in order of arrival.
    queues: [VecDeque<Token>; 2],
    /// The request without a bound has ended, and this core had so many bytes left to return to the kernel.
    unreturned_bytes: Option<usize>,
}

impl Grants {
    /// True if some request waits for a grant.
    pub fn has_queue(&self) -> bool {
        self.queues.iter().any(|queue| !queue.is_empty())
    }

    /// Lets the next request exceed the bound, once the last one's freed memory is back with the kernel. Does not wait
    /// for what is freed meanwhile.
    pub fn end_unbounded(&mut self, loads: &Loads) {
        let (now, before) = (heap::unreturned_bytes(), self.unreturned_bytes.unwrap_or(usize::MAX));
        self.unreturned_bytes = (1..=before).contains(&now).then_some(now);
        if self.unreturned_bytes.is_none() {
            loads.end_unbounded();
        }
    }

    /// True if `resume` has nothing to do.
    #[inline]
    pub fn is_idle(&self) -> bool {
        !self.has_queue() && self.unreturned_bytes.is_none()
    }
}

/// Asks for the memory that a connection needs by now. Returns true if it must not receive yet.
#[inline(never)]
pub fn must_wait(core: &mut Core, index: u32) -> bool {
    let (need, now_us) = (needed_bytes(core, index), core.now.mono_us);
    if need <= EXEMPT_BYTES || core.has_priority(index) {
        release(core, index);
        return false;
    }
    let is_small = is_small(core, need);
    let Some(connection) = core.connections.at(index) else { return false };
    let (token, grant) = (connection.token(), connection.grant);
    // A request of many arguments may turn out to be large, so it takes its turn among the large ones.
    let queue = usize::from(is_small && (need <= SMALL_BYTES || connection.assembler.promised() > 0));
    if grant == Grant::Unneeded {
        connection.asked_us = now_us;
    }
    let is_granted = match grant {
        Grant::Waiting => return true,
        // A few options may follow the value for which it was granted.
        Grant::UpTo(bytes) if need <= bytes + EXEMPT_BYTES => true,
        Grant::Unbounded => {
            core.mesh.loads.set_unbounded(need);
            true
        }
        Grant::Unneeded | Grant::UpTo(_) => (is_small || core.grants.queues[0].is_empty()) && try_grant(core, index),
    };
    if !is_granted {
        set_grant(core, index, Grant::Waiting);
        core.grants.queues[queue].push_back(token);
        core.counters.request_waits += 1;
        return true;
    }
    let is_evicting = waits_for_eviction(core, index);
    if is_evicting && let Some(connection) = core.connections.at(index) {
        core.waiting.add(connection, WaitReason::Requests);
        core.cache.waits.wake_at(WaitReason::Requests, now_us + EVICTION_POLL_US);
    }
    is_evicting
}

/// Grants memory to the connections that have waited longest, as far as it goes.
#[cold]
pub fn resume(core: &mut Core) {
    if core.grants.unreturned_bytes.is_some() {
        core.grants.end_unbounded(&core.mesh.loads);
    }

    for class in 0..core.grants.queues.len() {
        while let Some(&token) = core.grants.queues[class].front() {
            let is_waiting = core.connections.get(token).is_some_and(|connection| connection.grant == Grant::Waiting);
            if is_waiting && !try_grant(core, token.slot) {
                break;
            }
            core.mark_dirty(token.slot);
            core.grants.queues[class].pop_front();
        }
    }
}

/// Ends a connection's grant or its wait.
pub fn release(core: &mut Core, index: u32) {
    match core.connections.at(index).map(|connection| connection.grant) {
        None | Some(Grant::Unneeded) => return,
        Some(Grant::Unbounded) => core.grants.end_unbounded(&core.mesh.loads),
        Some(Grant::Waiting | Grant::UpTo(_)) => {}
    }
    set_grant(core, index, Grant::Unneeded);
}

/// Call when a request has run. The next one has to ask again, or one client could keep a grant forever.
#[inline]
pub fn release_after_request(core: &mut Core, index: u32) {
    let Some(connection) = core.connections.at(index).filter(|it| it.grant != Grant::Unneeded) else { return };
    if connection.assembler.is_idle()
        && connection.waiting_request_bytes() == 0
        && connection.client.is_some_and(|client| core.cache.transaction_bytes_of(client) == 0)
    {
        release(core, index);
    }
}

/// The memory of a connection's unfinished or waiting request and its transaction, once the announced bytes have
/// arrived.
pub fn needed_bytes(core: &mut Core, index: u32) -> usize {
    let Some(connection) = core.connections.at(index).filter(|it| it.state == State::Open) else { return 0 };
    let assembler = &connection.assembler;
    let request_bytes = if assembler.is_idle() { 0 } else { assembler.held_bytes() + assembler.promised() };
    request_bytes
        + connection.waiting_request_bytes()
        + connection.client.map_or(0, |client| core.cache.transaction_bytes_of(client))
}

fn is_small(core: &Core, need: usize) -> bool {
    need <= SMALL_BYTES || need as u64 <= core.cache.accounts.bounds[Account::Requests] / SMALL_DIVISOR
}

fn try_grant(core: &mut Core, index: u32) -> bool {
    let need = needed_bytes(core, index);
    let is_small = is_small(core, need);
    // Its announced bytes are then not part of the total.
    set_grant(core, index, Grant::Waiting);
    let Some(connection) = core.connections.at(index) else { return false };
    let (accounts, promised) = (&core.cache.accounts, connection.assembler.promised());
    let held =
        (core.buffers.request_bytes() + core.cache.transaction_bytes()) as u64 + accounts.others[Account::Requests];
    let held = held.saturating_sub(core.mesh.loads.unbounded_bytes() as u64);
    let bound = accounts.bounds[Account::Requests];
    // The first parts of waiting requests are freed only by letting them finish, so they must not prevent that.
    let waiting = (core.buffers.waiting_bytes - connection.waiting_bytes) as u64 + core.pressure.others_waiting_bytes;
    // But a request may become one of them, and then holds what it has been granted.
    let ignored = match promised {
        _ if need <= SMALL_BYTES => waiting,
        0 => 0,
        _ => waiting.min(bound / 2),
    };
    let allowed = bound.saturating_add(if is_small { (bound / SMALL_DIVISOR).saturating_add(ignored) } else { 0 });
    // The buffer of small arguments doubles before its request can be stopped, and all such buffers may do so at once.
    let allowed = if promised == 0 && connection.assembler.held_bytes() > SMALL_BYTES { allowed / 2 } else { allowed };
    let grant = if held + promised as u64 <= allowed {
        Grant::UpTo(need)
    } else if core.mesh.loads.begin_unbounded(need) {
        Grant::Unbounded
    } else {
        return false;
    };
    connection.granted_us = core.now.mono_us;
    set_grant(core, index, grant);
    if promised < EVICTED_FIRST_BYTES {
        return true;
    }
    // Another core may have granted the same bytes just now. Each publishes its grant first, so at least one sees that.
    let known = core.cache.accounts.others[Account::Requests];
    core.share_accounts();
    let added = core.cache.accounts.others[Account::Requests].saturating_sub(known);
    let is_kept = grant == Grant::Unbounded || held + added + promised as u64 <= allowed;
    if !is_kept {
        set_grant(core, index, Grant::Waiting);
        core.share_accounts();
    }
    is_kept
}

fn set_grant(core: &mut Core, index: u32, grant: Grant) {
    let Some(connection) = core.connections.at(index) else { return };
    connection.grant = grant;
    if grant == Grant::Unneeded {
        (connection.cleared_bytes, connection.clearing_since_us) = (0, None);
    }
    core.buffers.recharge(connection);
}

/// True while memory has no room for the value that a connection is about to receive.
fn waits_for_eviction(core: &mut Core, index: u32) -> bool {
    let (now_us, is_writing) = (core.now.mono_us, core.cache.unwritten_bytes() > 0);
    let Some(connection) = core.connections.at(index) else { return false };
    let promised = connection.assembler.promised();
    let bytes_min = if is_writing { l2::QUEUED_BYTES_MIN } else { EVICTED_FIRST_BYTES };
    if promised > connection.cleared_bytes
        && promised + connection.assembler.held_bytes() >= bytes_min
        && core.cache.is_short_of_memory()
    {
        let waited_us = now_us - *connection.clearing_since_us.get_or_insert(now_us);
        // The client has not stalled, and eviction may pause between two writes.
        if is_writing {
            connection.granted_us = now_us;
        }
        if waited_us < UNWRITTEN_US_MAX
            && (waited_us < EVICTION_US_MAX || now_us - connection.granted_us < EVICTION_US_MAX)
        {
            return true;
        }
    }
    (connection.cleared_bytes, connection.clearing_since_us) = (promised, None);
    false
}
