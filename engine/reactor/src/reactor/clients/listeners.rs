//! A core's listening sockets and the accepts in flight on them.

use protocol::Protocol;
use uring::{Op, Ring, Socket, Token};

/// The `Token::slot` of the first listener. Lower numbers identify client connections.
const SLOT_BASE: u32 = 1 << 31;
/// Listeners per core: a few for each bound address.
const LISTENERS_MAX: usize = 1024;
/// The first `Token::slot` after the range reserved for listeners and the doorbell.
pub const SLOT_END: u32 = SLOT_BASE + LISTENERS_MAX as u32 + 1;

/// Which core serves a listener's connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The core with the fewest connections. Every core has the listener at the same index, but only the first core
    /// accepts on it.
    Shared,
    /// The core that has the listener. This is for a core's direct port, which lets a client choose that core.
    Own,
    /// The first core, which alone has this listener. Its connections have priority.
    Admin,
}

/// A listening socket.
#[derive(Clone, Debug)]
pub struct Listener {
    /// The socket, already listening.
    pub socket: Socket,
    /// Its address, for CLIENT LIST.
    pub address: String,
    /// The protocol of its clients.
    pub protocol: Protocol,
    /// Which core serves its clients.
    pub scope: Scope,
}

/// The state of a listener's accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Accept {
    /// No accept is in flight. The next tick starts one.
    Off,
    InFlight,
    /// The accept was cancelled or has failed, for example for lack of file descriptors. It is retried by the next
    /// 100 ms sweep, not by the next tick.
    Failed,
    /// The first core accepts on this listener.
    OtherCore,
}

/// The listeners of one core.
#[derive(Debug)]
pub struct Listeners {
    all: Vec<(Listener, Accept)>,
    /// Some accept may be `Off`.
    must_start: bool,
}

impl Listeners {
    /// Takes a core's listeners, shared ones first.
    pub fn new(listeners: Vec<Listener>, is_first_core: bool) -> Listeners {
        assert!(listeners.len() <= LISTENERS_MAX, "the settings limit the number of addresses");
        debug_assert!(listeners.is_sorted_by_key(|listener| listener.scope != Scope::Shared));
        let with_state = |listener: Listener| match listener.scope {
            Scope::Shared if !is_first_core => (listener, Accept::OtherCore),
            Scope::Shared | Scope::Own | Scope::Admin => (listener, Accept::Off),
        };
        Listeners { all: listeners.into_iter().map(with_state).collect(), must_start: true }
    }

    /// The listener at `index`.
    pub fn get(&self, index: usize) -> &Listener {
        &self.all[index].0
    }

    /// Starts an accept on each listener that needs one.
    #[inline]
    pub fn start_accepts(&mut self, ring: &mut impl Ring) {
        if self.must_start {
            self.start_all(ring);
        }
    }

    #[cold]
    fn start_all(&mut self, ring: &mut impl Ring) {
        self.must_start = false;
        for (index, (listener, accept)) in self.all.iter_mut().enumerate() {
            if *accept == Accept::Off {
                *accept = Accept::InFlight;
                ring.push(token(index), Op::Accept { listener: listener.socket });
            }
        }
    }

    /// Cancels the accepts in flight.
    pub fn cancel_accepts(&self, ring: &mut impl Ring) {
        self.cancel(ring, |_| true);
    }

    /// Stops accepting clients until the next sweep, except on the admin port.
    pub fn pause_accepts(&self, ring: &mut impl Ring) {
        self.cancel(ring, |listener| listener.scope != Scope::Admin);
    }

    fn cancel(&self, ring: &mut impl Ring, is_chosen: fn(&Listener) -> bool) {
        for (index, (listener, accept)) in self.all.iter().enumerate() {
            if *accept == Accept::InFlight && is_chosen(listener) {
                ring.push(token(index), Op::Cancel);
            }
        }
    }

    /// Records an accept completion, and returns the index of its listener.
    pub fn on_accepted(&mut self, token: Token, is_ok: bool, more: bool) -> usize {
        let index = (token.slot - SLOT_BASE) as usize;
        if !more {
            self.must_start = true;
            self.all[index].1 = if is_ok { Accept::Off } else { Accept::Failed };
        }
        index
    }

    /// Lets the next tick restart the accepts that have failed.
    pub fn retry_failed(&mut self) {
        for (_, accept) in self.all.iter_mut().filter(|(_, accept)| *accept == Accept::Failed) {
            (*accept, self.must_start) = (Accept::Off, true);
        }
    }
}

fn token(index: usize) -> Token {
    Token { slot: SLOT_BASE + index as u32, generation: 0 }
}
