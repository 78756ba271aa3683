//! The table of operations in flight, which owns their buffers while the kernel uses them.
//!
//! Invariants
//! - A buffer whose address the kernel knows is owned by this table from `push` until the operation's last completion.
//!   Only that completion gives it back; dropping the caller's connection, or its token, frees nothing.
//! - A token slot has at most one incoming operation (accept or receive) and one send, or one file operation. Starting
//!   a second of the same kind trips an assertion before submission, because it would free the first one's buffer.
//! - `count` is the number of operations whose last completion has not been seen.
//!
//! The table grows to the highest slot ever used and never shrinks. Slots from `SECOND_TABLE` up use a separate table,
//! for callers that number listeners separately from connections.

use bytes::{Bytes, BytesMut};

use crate::file_memory::FileMemory;
use crate::op::send::Scatter;
use crate::ring::{Outgoing, Socket, Token};
use crate::user_data::GENERATION_MASK;

/// The first slot of the second table.
const SECOND_TABLE: u32 = 1 << 31;

/// Maximum slots per table: far more than one core serves, yet low enough to catch a corrupt token.
const SLOT_COUNT_MAX: usize = 1 << 20;

/// Scatter lists that are kept for reuse.
const SCATTER_POOL_MAX: usize = 256;

/// A slot's pending accept or receive.
#[derive(Debug, Default)]
pub(crate) enum Incoming {
    #[default]
    Nothing,
    Accept(Socket),
    Recv,
    RecvInto(BytesMut),
}

/// A slot's pending send.
pub(crate) struct Sending {
    pub(crate) out: Outgoing,
    pub(crate) scatter: Option<Scatter>,
}

/// The memory of an operation on a file.
#[derive(Debug)]
pub(crate) enum FileBuffer {
    Read(BytesMut),
    /// Held only to keep the bytes alive.
    Write {
        _bytes: Bytes,
    },
}

/// The files and memory registered with the kernel for file operations.
#[derive(Debug, Default)]
pub(crate) struct Registered {
    /// The registered file table, indexed by descriptor: the descriptor itself if it is registered, or else -1.
    pub(crate) files: Vec<i32>,
    pub(crate) memory: FileMemory,
}

impl Registered {
    /// True if the file is registered, at the index equal to its descriptor.
    #[inline]
    pub(crate) fn has_file(&self, descriptor: i32) -> bool {
        usize::try_from(descriptor).is_ok_and(|at| self.files.get(at) == Some(&descriptor))
    }
}

#[derive(Default)]
struct Slot {
    incoming: Incoming,
    incoming_generation: u32,
    cancelled: bool,
    sending_generation: u32,
    sending: Option<Sending>,
}

/// All operations in flight, by slot.
#[derive(Default)]
pub(crate) struct InFlight {
    /// The kernel can end a multishot receive after a number of bytes.
    pub(crate) limits_receives: bool,
    tables: [Vec<Slot>; 2],
    /// The buffers of file operations, by token slot. File slots are numbered separately from socket slots.
    files: Vec<Option<FileBuffer>>,
    /// The registered files and buffers.
    registered: Registered,
    scatters: Vec<Scatter>,
    count: usize,
}

impl InFlight {
    /// Operations whose last completion is still to come.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Records the start of an accept or receive.
    #[inline]
    pub(crate) fn begin_incoming(&mut self, token: Token, incoming: Incoming) {
        let slot = self.slot_for(token);
        assert!(matches!(slot.incoming, Incoming::Nothing), "one accept or receive in flight per token");
        slot.incoming = incoming;
        slot.incoming_generation = token.generation & GENERATION_MASK;
        slot.cancelled = false;
        self.count += 1;
    }

    /// The token's pending accept or receive; `Nothing` if the slot has been reused.
    #[inline]
    pub(crate) fn incoming(&self, token: Token) -> &Incoming {
        let (table, index) = place(token);
        match self.tables[table].get(index) {
            Some(slot) if slot.incoming_generation == token.generation & GENERATION_MASK => &slot.incoming,
            Some(_) | None => &Incoming::Nothing,
        }
    }

    /// Removes and returns the token's pending accept or receive.
    #[inline]
    pub(crate) fn end_incoming(&mut self, token: Token) -> Incoming {
        assert!(!matches!(self.incoming(token), Incoming::Nothing), "the operation is in flight");
        self.count -= 1;
        let (table, index) = place(token);
        std::mem::take(&mut self.tables[table][index].incoming)
    }

    /// Records that the token's accept or receive is being cancelled.
    pub(crate) fn mark_cancelled(&mut self, token: Token) {
        assert!(!matches!(self.incoming(token), Incoming::Nothing), "the operation is in flight");
        let (table, index) = place(token);
        self.tables[table][index].cancelled = true;
    }

    /// True if the token's accept or receive was cancelled but has not completed yet.
    pub(crate) fn is_cancelled(&self, token: Token) -> bool {
        let (table, index) = place(token);
        !matches!(self.incoming(token), Incoming::Nothing) && self.tables[table][index].cancelled
    }

    /// Records the start of a send.
    #[inline]
    pub(crate) fn begin_send(&mut self, token: Token, sending: Sending) {
        let slot = self.slot_for(token);
        assert!(slot.sending.is_none(), "one send in flight per token");
        slot.sending = Some(sending);
        slot.sending_generation = token.generation & GENERATION_MASK;
        self.count += 1;
    }

    /// Ends the token's send and gives its buffers back; `None` if there is none.
    #[inline]
    pub(crate) fn end_send(&mut self, token: Token) -> Option<Outgoing> {
        let (table, index) = place(token);
        let slot = self.tables[table].get_mut(index)?;
        if slot.sending_generation != token.generation & GENERATION_MASK {
            return None;
        }
        let sending = slot.sending.take()?;
        self.count -= 1;
        if let Some(scatter) = sending.scatter
            && self.scatters.len() < SCATTER_POOL_MAX
        {
            self.scatters.push(scatter);
        }
        Some(sending.out)
    }

    /// Records the start of a file operation.
    #[inline]
    pub(crate) fn begin_file(&mut self, token: Token, buffer: FileBuffer) {
        let index = token.slot as usize;
        assert!(index < SLOT_COUNT_MAX, "a slot is an index in a table of at most {SLOT_COUNT_MAX}");
        if index >= self.files.len() {
            self.files.resize_with(index + 1, || None);
        }
        let before = self.files[index].replace(buffer);
        assert!(before.is_none(), "one operation on a file in flight per slot");
        self.count += 1;
    }

    /// The registered files and buffers.
    #[inline]
    pub(crate) fn registered(&self) -> &Registered {
        &self.registered
    }

    /// Mutable access to the registered files and buffers.
    pub(crate) fn registered_mut(&mut self) -> &mut Registered {
        &mut self.registered
    }

    /// Ends the slot's operation on a file and gives its memory back; `None` if there is none.
    #[inline]
    pub(crate) fn end_file(&mut self, token: Token) -> Option<FileBuffer> {
        let buffer = self.files.get_mut(token.slot as usize)?.take()?;
        self.count -= 1;
        Some(buffer)
    }

    /// Takes a scatter list from the pool, or allocates one.
    pub(crate) fn scatter(&mut self) -> Scatter {
        self.scatters.pop().unwrap_or_else(Scatter::new)
    }

    #[inline]
    fn slot_for(&mut self, token: Token) -> &mut Slot {
        let (table, index) = place(token);
        let table = &mut self.tables[table];
        if index >= table.len() {
            grow(table, index);
        }
        &mut table[index]
    }
}

/// The table of a token's slot, and the index there.
#[inline]
fn place(token: Token) -> (usize, usize) {
    (usize::from(token.slot >= SECOND_TABLE), (token.slot & !SECOND_TABLE) as usize)
}

#[cold]
fn grow(table: &mut Vec<Slot>, index: usize) {
    assert!(index < SLOT_COUNT_MAX, "a slot is an index in a table of at most {SLOT_COUNT_MAX}");
    table.resize_with((index + 1).next_power_of_two(), Slot::default);
}
