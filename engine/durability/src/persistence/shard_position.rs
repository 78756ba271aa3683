//! Stores a cluster node's position in its shard's history with its data. Redis and older versions ignore it.
//!
//! ```text
//!   snapshot   the AUX field pinion-position: <shard>:<term>:<offset>, after the ends of some earlier terms
//!   AOF        after each batch of writes:    PING at:<shard>:<term>:<offset>[!]
//! ```
//!
//! Invariant: the files have every write up to the last position in them.

use client::{RawCommand, request};
use cluster::Position;

/// The AUX field of a snapshot.
pub const AUX_FIELD: &str = "pinion-position";
const PREFIX: &str = "at:";
const COMPLETE: &str = "!";

/// A position in the AOF.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The position.
    pub position: Position,
    /// If this is the last mark, no replica has an acknowledged write that the file lacks.
    pub is_complete: bool,
}

impl Mark {
    /// Its command.
    pub fn encode(self) -> Vec<u8> {
        request(["PING", &format!("{PREFIX}{}{}", self.position, if self.is_complete { COMPLETE } else { "" })])
    }

    /// `None` for any other command.
    pub fn parse(command: &RawCommand) -> Option<Mark> {
        let text = command.is("ping").then(|| command.arg(1))?.strip_prefix(PREFIX.as_bytes())?;
        let complete = text.strip_suffix(COMPLETE.as_bytes());
        Some(Mark { position: Position::parse(complete.unwrap_or(text))?, is_complete: complete.is_some() })
    }
}
