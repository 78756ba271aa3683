//! Holds back the writes to the keys of a command that runs in steps, so that its result is still valid at the end.
//!
//! A write waits on its client's core, before it has a place in the order of all cores, as it does for CLIENT PAUSE.
//!
//! Invariant: a hold takes effect in the tick after it was added, so the writes that the last hold has kept waiting run
//! first.
//!
//! Absent on purpose: completeness. Expiry, a flush or a script's undeclared key can still change a source. The command
//! notices that, and starts again.

use std::sync::{Arc, Weak};

use hashbrown::HashSet;
use item::KEY_BYTES_MAX;
use protocol::Request;

use crate::dispatch::{Cache, Context};
use crate::modes::cache_mode;
use crate::spec::Command;

/// The keys of one command, on one core.
#[derive(Clone)]
pub(super) struct Hold {
    /// The hold ends with its command.
    command: Weak<()>,
    names: Arc<HashSet<Box<[u8]>>>,
    is_active: bool,
}

impl Hold {
    pub fn new<'n>(command: &Arc<()>, names: impl Iterator<Item = &'n [u8]>) -> Hold {
        Hold { command: Arc::downgrade(command), names: Arc::new(names.map(Box::from).collect()), is_active: false }
    }

    pub fn add_to(&self, cache: &mut Cache) {
        cache.long.holds.push(self.clone());
        cache.modes.set(cache_mode::HOLDS_KEYS, true);
    }
}

/// True if a write names a held key. Any argument counts, so this needs to know neither the command nor its protocol.
#[cold]
pub(in crate::dispatch) fn is_held(cache: &Cache, cx: Context<'_>) -> bool {
    let names_held_key = |request: Request<'_>| {
        let mut args = request.args().iter().skip(1).map(|arg| arg.bytes()).filter(|arg| arg.len() <= KEY_BYTES_MAX);
        args.any(|arg| cache.long.holds.iter().any(|hold| hold.is_active && hold.names.contains(arg)))
    };
    match cx.prepared.is(Command::Exec) {
        true => cache.clients.get(cx.client).queued().iter().any(|queued| queued.with(names_held_key)),
        false => names_held_key(cx.request),
    }
}

/// Call at the start of a tick, while there are holds.
#[cold]
pub(in crate::dispatch) fn refresh_holds(cache: &mut Cache) {
    release_ended(cache);
    cache.long.holds.iter_mut().for_each(|hold| hold.is_active = true);
}

/// Removes the holds of the commands that have ended, and wakes what waits for them.
pub(super) fn release_ended(cache: &mut Cache) {
    let before = cache.long.holds.len();
    cache.long.holds.retain(|hold| hold.command.strong_count() > 0);
    cache.wakes += u64::from(cache.long.holds.len() < before);
    cache.modes.set(cache_mode::HOLDS_KEYS, !cache.long.holds.is_empty());
}
