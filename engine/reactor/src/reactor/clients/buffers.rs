//! The memory of a core's connections, as running totals.

use crate::connection::window::Window;
use crate::connection::{Connection, Grant};

/// Replies up to this size are not worth a recount. The sweep finds them within a second.
const UNCHARGED_BYTES_MAX: usize = 512;

/// The memory held by a core's connections. Each total is the sum of the `Connection` fields of the same name.
#[derive(Debug, Default)]
pub struct BufferUsage {
    /// The bytes of all buffers.
    pub charged_bytes: usize,
    pub(in crate::reactor) unread_bytes: usize,
    pub(in crate::reactor) message_bytes: usize,
    pub(in crate::reactor) promised_bytes: usize,
    pub(in crate::reactor) referenced_bytes: usize,
    /// The part of those whose connections do not wait for an earlier reply.
    pub(in crate::reactor) sendable_bytes: usize,
    pub(in crate::reactor) waiting_bytes: usize,
    /// The part of `charged_bytes` that belongs to unauthenticated clients.
    pub(in crate::reactor) unauthenticated_bytes: usize,
    /// The connections with `is_awaiting`.
    awaiting_count: usize,
    /// What the accounts allowed when they were last reviewed.
    pub(in crate::reactor) room: Room,
}

/// What the accounts leave to a core's connections.
#[derive(Clone, Copy, Debug)]
pub(in crate::reactor) struct Room {
    /// The value of `unread_bytes` at which the account of replies is full.
    pub unread_bytes: usize,
    /// The value at which further input should stay in the kernel; 0 if another account wants that already.
    pub crowded_bytes: usize,
    /// The unsent output of a connection above which its limits are checked after each request.
    pub checked_bytes: usize,
    /// The most that a throttled client receives at once.
    pub receive_bytes: usize,
    /// What further replies may take before large ones are refused.
    pub spare_bytes: usize,
    /// For all connections that wait for replies together.
    pub window: Window,
}

impl Default for Room {
    fn default() -> Room {
        Room {
            unread_bytes: usize::MAX,
            crowded_bytes: usize::MAX,
            checked_bytes: usize::MAX,
            receive_bytes: usize::MAX,
            spare_bytes: usize::MAX,
            window: Window::default(),
        }
    }
}

impl BufferUsage {
    /// The bytes of incomplete requests, with the missing parts of the large values that have been granted memory.
    #[inline]
    pub fn request_bytes(&self) -> usize {
        self.charged_bytes - self.unread_bytes - self.message_bytes + self.promised_bytes
    }

    /// True if the account of replies is full.
    #[inline]
    pub fn is_output_full(&self) -> bool {
        self.unread_bytes >= self.room.unread_bytes
    }

    /// True if buffers take so much memory that further input should stay in the kernel.
    #[inline]
    pub fn is_crowded(&self) -> bool {
        self.unread_bytes >= self.room.crowded_bytes
    }

    /// How many requests a connection may have in flight.
    #[inline]
    pub fn window_of(&self, connection: &Connection) -> usize {
        connection.size_estimate.count_in(self.room.window, self.awaiting_count + usize::from(!connection.is_awaiting))
    }

    /// Records whether a connection has requests in flight.
    #[inline]
    pub fn set_awaiting(&mut self, connection: &mut Connection, is_awaiting: bool) {
        if connection.is_awaiting != is_awaiting {
            connection.is_awaiting = is_awaiting;
            self.awaiting_count = if is_awaiting { self.awaiting_count + 1 } else { self.awaiting_count - 1 };
        }
    }

    /// Updates the totals with the current size of a connection's buffers.
    pub fn recharge(&mut self, connection: &mut Connection) {
        self.discharge(connection);
        let (unsent_bytes, [incoming_bytes, queued_bytes]) = (connection.unsent_bytes(), connection.held_bytes());
        connection.holds_messages = connection.has_messages
            && (connection.is_subscriber || unsent_bytes <= 2 * connection.pushed_bytes + UNCHARGED_BYTES_MAX);
        *if connection.holds_messages { &mut connection.message_bytes } else { &mut connection.unread_bytes } =
            queued_bytes;
        connection.charged_bytes = queued_bytes + incoming_bytes;
        connection.referenced_bytes =
            (unsent_bytes + connection.transport.retained_bytes()).saturating_sub(queued_bytes);
        if connection.grant == Grant::Waiting {
            connection.waiting_bytes = connection.charged_bytes - queued_bytes;
            self.waiting_bytes += connection.waiting_bytes;
        } else {
            connection.promised_bytes = connection.assembler.promised();
        }
        self.charged_bytes += connection.charged_bytes;
        self.unread_bytes += connection.unread_bytes;
        self.message_bytes += connection.message_bytes;
        if connection.referenced_bytes > 0 {
            self.referenced_bytes += connection.referenced_bytes;
            connection.is_sendable = connection.transport.is_sending() || connection.replies.is_ready();
            self.sendable_bytes += if connection.is_sendable { connection.referenced_bytes } else { 0 };
        }
        self.promised_bytes += connection.promised_bytes;
        if connection.is_unauthenticated {
            self.unauthenticated_bytes += connection.charged_bytes;
        }
    }

    /// Like `recharge`, if the connection's `unsent_bytes` have outgrown what it is charged.
    #[inline]
    pub fn recharge_if_grown(&mut self, connection: &mut Connection, unsent_bytes: usize) {
        if unsent_bytes > connection.charged_bytes + connection.referenced_bytes + UNCHARGED_BYTES_MAX {
            self.recharge(connection);
        }
    }

    /// Subtracts a connection's buffers from the totals.
    pub fn discharge(&mut self, connection: &mut Connection) {
        if connection.is_unauthenticated {
            self.unauthenticated_bytes -= connection.charged_bytes;
        }
        self.charged_bytes -= std::mem::take(&mut connection.charged_bytes);
        self.unread_bytes -= std::mem::take(&mut connection.unread_bytes);
        self.message_bytes -= std::mem::take(&mut connection.message_bytes);
        if connection.referenced_bytes > 0 {
            self.sendable_bytes -= if connection.is_sendable { connection.referenced_bytes } else { 0 };
            self.referenced_bytes -= std::mem::take(&mut connection.referenced_bytes);
        }
        self.waiting_bytes -= std::mem::take(&mut connection.waiting_bytes);
        self.promised_bytes -= std::mem::take(&mut connection.promised_bytes);
    }
}
