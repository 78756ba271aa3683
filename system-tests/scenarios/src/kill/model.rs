//! The values that each key may hold after a crash.
//!
//! Invariant: a value identifies its key and its write, so values cannot be confused.

use harness::history::{Time, Timeline, Verdict};

/// The longest value, in bytes. Some values span several disk blocks.
const VALUE_BYTES_MAX: u64 = 60_000;

/// The number of a write or delete, from 1. It is also the time at which that was sent.
pub type Write = Time;

/// All keys.
pub struct Model {
    timelines: Vec<Timeline<Write>>,
    last: Write,
}

impl Model {
    /// Creates a model of `keys` unwritten keys.
    pub fn new(keys: usize) -> Model {
        Model { timelines: vec![Timeline::default(); keys], last: 0 }
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.timelines.len()
    }

    /// The number of the next write.
    pub fn next_write(&self) -> Write {
        self.last + 1
    }

    /// Records that a write is sent. Returns its number and value.
    pub fn write(&mut self, key: usize) -> (Write, Vec<u8>) {
        self.last += 1;
        self.timelines[key].send(Some(self.last), self.last);
        (self.last, value(key, self.last))
    }

    /// Records that a delete is sent, and returns its number.
    pub fn remove(&mut self, key: usize) -> Write {
        self.last += 1;
        self.timelines[key].send(None, self.last);
        self.last
    }

    /// Records that a write or delete is acknowledged.
    pub fn acknowledge(&mut self, key: usize, write: Write) {
        self.timelines[key].acknowledge(write, self.last);
    }

    /// Checks the result of a read. A miss (`None`) is always valid.
    ///
    /// # Errors
    /// A description of the wrong value.
    pub fn check_read(&self, key: usize, found: Option<&[u8]>) -> Result<(), String> {
        let Some(found) = found else { return Ok(()) };
        let written = number_in(found);
        if written == 0 || found != value(key, written) {
            return Err(format!("key {key} has a value that was never written: {} bytes", found.len()));
        }
        match self.timelines[key].judge(self.last, self.last, |write| write == Some(&written)) {
            Verdict::Current => Ok(()),
            Verdict::Resurrected(_) => Err(format!("key {key} has the value of write {written}, which was deleted")),
            Verdict::Stale(_) | Verdict::Lost(_) | Verdict::Unwritten => {
                Err(format!("key {key} has the value of write {written}, and another was acknowledged later"))
            }
        }
    }

    /// Resolves a key's writes in doubt from a read, once nothing is in flight. After a miss they stay in doubt.
    pub fn settle(&mut self, key: usize, found: Option<&[u8]>) {
        if let Some(found) = found {
            self.timelines[key].write(Some(number_in(found)), self.last, self.last);
        }
        self.timelines[key].forget_replaced();
    }
}

fn number_in(value: &[u8]) -> Write {
    value.first_chunk().map_or(0, |number| u64::from_le_bytes(*number))
}

/// The write's number in eight bytes, followed by bytes derived from it and the key.
fn value(key: usize, write: Write) -> Vec<u8> {
    let mixed = (write ^ (key as u64) << 32).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let bytes = match mixed >> 56 {
        0 => 20_000 + mixed % (VALUE_BYTES_MAX - 20_000),
        _ => 8 + mixed % 3_000,
    };
    let mut value = vec![(mixed >> 48) as u8; bytes as usize];
    value[..8].copy_from_slice(&write.to_le_bytes());
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_acknowledged_or_a_pending_write_is_valid() {
        let mut model = Model::new(2);
        let [first, second, third] = [0, 0, 0].map(|key| model.write(key).1);
        model.acknowledge(0, 1);
        model.acknowledge(0, 2);
        assert!(model.check_read(0, Some(&first)).is_err(), "it is old");
        for fine in [None, Some(&second[..]), Some(&third[..])] {
            assert_eq!(model.check_read(0, fine), Ok(()));
        }
        assert!(model.check_read(1, Some(&second)).is_err(), "it is another key's");
        model.settle(0, Some(&third));
        assert!(model.check_read(0, Some(&second)).is_err());
        let delete = model.remove(0);
        model.acknowledge(0, delete);
        assert!(model.check_read(0, Some(&third)).is_err(), "it was removed");
    }
}
