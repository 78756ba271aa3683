//! A core's table of connections. Each keeps its table slot (no relation to hash slots), and each slot has a
//! generation.
//!
//! Invariant: a slot's generation is incremented when its connection is removed, so a `Token` never matches a later
//! connection. It wraps at 24 bits, which would take 16 million connections in one slot while a completion of the first
//! is still in flight.

use cache::ClientIndex;
use protocol::Protocol;
use uring::{Socket, Token};

use crate::connection::Connection;

const GENERATION_MASK: u32 = (1 << 24) - 1;

/// The connections of one core.
#[derive(Default)]
pub struct Connections {
    slots: Vec<Slot>,
    free: Vec<u32>,
    count: usize,
}

struct Slot {
    generation: u32,
    connection: Option<Box<Connection>>,
}

impl Connections {
    /// The number of connections.
    pub fn len(&self) -> usize {
        self.count
    }

    /// True if there are no connections.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The number of slots, occupied or not.
    pub fn slot_count(&self) -> usize {
        self.slots.len()
    }

    /// The indexes of all slots.
    pub fn slots(&self) -> std::ops::Range<u32> {
        0..self.slots.len() as u32
    }

    /// Adds a connection and returns its slot.
    pub fn insert(&mut self, socket: Socket, protocol: Protocol, client: Option<ClientIndex>, now_us: u64) -> u32 {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot { generation: 0, connection: None });
            u32::try_from(self.slots.len() - 1).expect("connections are limited far below 2^32")
        });
        let slot = &mut self.slots[index as usize];
        assert!(slot.connection.is_none(), "a free slot is empty");
        let token = Token { slot: index, generation: slot.generation };
        slot.connection = Some(Box::new(Connection::new(socket, token, protocol, client, now_us)));
        self.count += 1;
        index
    }

    /// The connection with this token, or `None` if it has been removed.
    #[inline]
    pub fn get(&mut self, token: Token) -> Option<&mut Connection> {
        let slot = self.slots.get_mut(token.slot as usize)?;
        if slot.generation != token.generation {
            return None;
        }
        slot.connection.as_deref_mut()
    }

    /// The connection in a slot.
    #[inline]
    pub fn at(&mut self, index: u32) -> Option<&mut Connection> {
        self.slots.get_mut(index as usize)?.connection.as_deref_mut()
    }

    /// Removes the connection in a slot.
    pub fn remove(&mut self, index: u32) -> Box<Connection> {
        let slot = &mut self.slots[index as usize];
        let connection = slot.connection.take().expect("only an occupied slot is removed");

        slot.generation = (slot.generation + 1) & GENERATION_MASK;
        self.free.push(index);
        self.count -= 1;
        connection
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_token_does_not_match_a_reused_slot() {
        let mut connections = Connections::default();
        let index = connections.insert(Socket(5), Protocol::Resp, None, 0);
        let old = connections.at(index).expect("just inserted").token();
        assert!(connections.get(old).is_some());
        drop(connections.remove(index));
        let again = connections.insert(Socket(5), Protocol::Resp, None, 0);
        assert_eq!(again, index, "the slot is used again");
        assert!(connections.get(old).is_none());
        assert_eq!(connections.len(), 1);
    }
}
