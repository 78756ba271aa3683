//! Sends large values, and their later edits, to a migration's target as batches of ordinary commands.
//!
//! Invariants
//! - No command is applied to a copy that the target has evicted meanwhile without the migration failing. Each batch is
//!   a transaction that begins with EXISTS.
//! - A copy gets its TTL and marks only once clients are paused. It would otherwise expire on the target while a client
//!   extends its TTL here.

use std::collections::HashMap;

use cache::{Clustering, FrozenValue};
use client::{Error, RawCommand, Reader, Value};

use super::{Link, check_not_stopped};

/// A transaction takes no more commands once it has this many, or this many bytes.
const BATCH_COMMANDS_MAX: usize = 512;
const BATCH_BYTES_MAX: usize = 64 << 10;

/// The large values of one batch of slots that the target has a copy of.
#[derive(Default)]
pub struct LargeValues {
    metadata: HashMap<Vec<u8>, Metadata>,
}

/// What a value has besides its contents, as command arguments.
struct Metadata {
    /// 0 without a TTL.
    expires_at_ms: Vec<u8>,
    marks: Option<Vec<u8>>,
}

impl LargeValues {
    /// Replaces the target's value of `key`. Returns the number of bytes sent.
    pub fn send_whole(
        &mut self,
        target: &mut Link<'_>,
        key: &[u8],
        value: &FrozenValue,
        clustering: &Clustering,
    ) -> Result<usize, Error> {
        target.call([&b"PINION"[..], b"IMPORT", key, b"0", b"0", b""])?;
        let mut bytes = 0;
        value.write_commands(key, &mut |commands| {
            check_not_stopped(clustering)?;
            apply(target, key, commands, bytes > 0).map(|()| bytes += commands.len())
        })?;
        Ok(bytes)
    }

    /// Applies recorded edits to the target's copy of `key`. Returns the number of bytes sent.
    pub fn send_edits(&mut self, target: &mut Link<'_>, key: &[u8], commands: &[u8]) -> Result<usize, Error> {
        apply(target, key, commands, true).map(|()| commands.len())
    }

    /// Records the expiry time and marks that a value has now.
    pub fn note_metadata(&mut self, key: &[u8], expires_at_ms: &[u8], marks: Option<&[u8]>) {
        let metadata = Metadata { expires_at_ms: expires_at_ms.to_vec(), marks: marks.map(<[u8]>::to_vec) };
        self.metadata.insert(key.to_vec(), metadata);
    }

    /// Records that a key is sent in one piece from now on.
    pub fn forget(&mut self, key: &[u8]) {
        self.metadata.remove(key);
    }

    /// Queues the commands that give the copies their marks and TTLs.
    pub fn send_metadata(&self, target: &mut Link<'_>) {
        for (key, Metadata { expires_at_ms, marks }) in &self.metadata {
            if let Some(marks) = marks {
                target.send([&b"PINION"[..], b"MARK", key, marks]);
            }
            if expires_at_ms != b"0" {
                target.send([&b"PEXPIREAT"[..], key, expires_at_ms]);
            }
        }
    }
}

/// Runs encoded commands on the target. With `must_exist`, fails if the key was missing before them.
fn apply(target: &mut Link<'_>, key: &[u8], commands: &[u8], mut must_exist: bool) -> Result<(), Error> {
    let (mut reader, mut command, mut left) = (Reader::new(commands), RawCommand::default(), commands.len());
    // One command that builds a whole value needs no transaction, and so the target can run it in steps.
    if !must_exist && left > BATCH_BYTES_MAX {
        command.read(&mut reader)?;
        if command.consumed() == left {
            return target.call(command.args()).map(drop);
        }
        reader = Reader::new(commands);
    }
    while left > 0 {
        target.send(["MULTI"]);
        target.send([&b"EXISTS"[..], key]);
        let (left_before, mut count) = (left, 0);
        while left > 0 && count < BATCH_COMMANDS_MAX && left_before - left < BATCH_BYTES_MAX {
            command.read(&mut reader)?;
            target.send(command.args());
            (left, count) = (left - command.consumed(), count + 1);
        }
        let replies = target.call(["EXEC"])?;
        if let Some(Value::Error(text)) = replies.items().iter().find(|reply| matches!(reply, Value::Error(_))) {
            return Err(Error::Server(String::from_utf8_lossy(text).into_owned()));
        }
        if must_exist && replies.items().first().and_then(Value::as_integer) != Some(1) {
            return Err(Error::Unexpected("the target evicted a large value while it was being copied".to_owned()));
        }
        must_exist = true;
    }
    Ok(())
}
