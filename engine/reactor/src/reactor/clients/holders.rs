//! Finds the clients whose unread output fills an account, so that only those who feed them wait.
//!
//! While such an account is filling up, each core surveys its connections and shares the result. Subscribers that lag
//! make their publishers wait. Notifications and invalidations cannot wait, because writes cause them; if they keep a
//! full account growing, its largest holders are closed, as in Redis.

use cache::{Account, WaitReason};

use crate::connection::{CloseReason, Connection};
use crate::reactor::clients::stalls;
use crate::reactor::clients::survey::GROWTH_DIVISOR;
use crate::reactor::core::Core;
use crate::reactor::cores::loads::{HELD_ACCOUNTS, Holdings, client_bit};

/// Publishers that have been told to wait stop within so many surveys.
const RISES_MAX: u32 = 4;

/// What closing a connection would free of an account.
pub fn bytes_of(connection: &Connection, account: Account) -> u64 {
    let bytes = match account {
        Account::Messages if connection.holds_messages => connection.message_bytes + connection.referenced_bytes,
        Account::RemovedValues if !connection.holds_messages => connection.referenced_bytes,
        Account::Replies => connection.unread_bytes,
        _ => 0,
    };
    bytes as u64
}

/// Surveys this core's connections for each account that is pressed, or has just stopped being so.
#[cold]
pub fn survey(core: &mut Core) {
    let holders = &mut core.pressure.holders;
    (holders.surveyed_us, holders.message_bytes) = (core.now.mono_us, core.cache.accounts.total(Account::Messages));
    let (is_pressed, was_pressed) =
        (holders.is_pressed, std::mem::replace(&mut holders.was_pressed, holders.is_pressed));
    for (at, account) in HELD_ACCOUNTS.into_iter().enumerate().filter(|(at, _)| is_pressed[*at] || was_pressed[*at]) {
        let (found, own) = if is_pressed[at] { find(core, account) } else { Default::default() };
        let total = core.mesh.loads.exchange_holdings(core.id(), at, own);
        core.pressure.holders.totals[at] = if is_pressed[at] { total } else { Holdings::default() };
        if account == Account::Messages {
            let lagging = Vec::from_iter(found.into_iter().filter(|(bytes, _)| 2 * bytes * total.count >= total.bytes));
            let clients = Vec::from_iter(lagging.iter().filter_map(|(_, index)| core.client(*index)));
            core.cache.set_lagging(clients.into_iter());
            close_if_overflowing(core, lagging, total);
        }
    }
}

/// The holders of an account with their bytes, and their sum.
fn find(core: &mut Core, account: Account) -> (Vec<(u64, u32)>, Holdings) {
    let (mut found, mut own) = (Vec::new(), Holdings::default());
    for index in core.connections.slots() {
        let Some(connection) = core.connections.at(index) else { continue };
        let bytes = bytes_of(connection, account);
        if bytes == 0 {
            continue;
        }
        found.push((bytes, index));
        let client_id = connection.client.map_or(0, |client| core.cache.session(client).id());
        let is_steady = connection.reading.is_some_and(|it| it.is_steady());
        let (steady_bytes, steady_clients) = if is_steady { (bytes, client_bit(client_id)) } else { (0, 0) };
        let largest = (bytes, client_id);
        own.add(Holdings { count: 1, bytes, steady_bytes, steady_clients, largest, has_waiters: false });
    }
    own.has_waiters = WaitReason::of(account).is_some_and(|it| core.waiting.has_job(it, &mut core.connections));
    (found, own)
}

/// Closes the largest holders of messages if their account keeps growing although their publishers wait.
fn close_if_overflowing(core: &mut Core, mut lagging: Vec<(u64, u32)>, total: Holdings) {
    let (holders, bound) = (&mut core.pressure.holders, core.cache.accounts.bounds[Account::Messages]);
    let (bytes, step_bytes) = (holders.message_bytes, bound / GROWTH_DIVISOR / 2);
    if !core.cache.waits.held().contains(WaitReason::Messages) || bytes + step_bytes < holders.peak_bytes {
        (holders.peak_bytes, holders.rise_count) = (bytes, 0);
    }
    let bytes = bytes.saturating_sub(holders.in_transit_bytes);
    if bytes >= holders.peak_bytes + step_bytes {
        (holders.peak_bytes, holders.rise_count) = (bytes, holders.rise_count + 1);
    }
    if holders.rise_count < RISES_MAX || bytes < bound {
        return;
    }
    let (mut excess_bytes, (largest_bytes, _)) = (bytes - bound + step_bytes, total.largest);
    lagging.sort_unstable_by(|one, other| other.cmp(one));
    for (bytes, index) in lagging.into_iter().take_while(|(bytes, _)| 2 * bytes >= largest_bytes) {
        stalls::close(core, index, CloseReason::LargestHolder);
        excess_bytes = excess_bytes.saturating_sub(bytes);
        if excess_bytes == 0 {
            break;
        }
    }
}
