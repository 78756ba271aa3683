//! A model of the values that each key may hold after a crash.
//!
//! ```text
//! sent ----> may have been applied --acknowledged--> applied: no older value may return
//! ```
//!
//! Invariant: a value identifies its key and its write, so values cannot be confused.

/// The longest value, in bytes. Some values span several disk blocks.
const VALUE_BYTES_MAX: u64 = 60_000;

/// The number of a write, or 0 for a delete.
type Write = u64;

/// One key.
#[derive(Clone, Debug, Default)]
struct Entry {
    /// The last write that was acknowledged.
    acknowledged: Write,
    /// Later writes that are not acknowledged, in order.
    pending: Vec<Write>,
}

/// All keys.
#[derive(Debug)]
pub struct Model {
    entries: Vec<Entry>,
    last: Write,
}

impl Model {
    /// Creates a model of `keys` unwritten keys.
    pub fn new(keys: usize) -> Model {
        Model { entries: vec![Entry::default(); keys], last: 0 }
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// The number of the next write.
    pub fn next_write(&self) -> u64 {
        self.last + 1
    }

    /// Records that a write is sent, and returns its value.
    pub fn write(&mut self, key: usize) -> Vec<u8> {
        self.last += 1;
        self.entries[key].pending.push(self.last);
        value(key, self.last)
    }

    /// Records that a delete is sent.
    pub fn remove(&mut self, key: usize) {
        self.entries[key].pending.push(0);
    }

    /// Records that the oldest pending change of a key is acknowledged.
    pub fn acknowledge(&mut self, key: usize) {
        let entry = &mut self.entries[key];
        entry.acknowledged = entry.pending.remove(0);
    }

    /// Checks the result of a read. A miss (`None`) is always valid.
    ///
    /// # Errors
    /// A description of the wrong value.
    pub fn check_read(&mut self, key: usize, found: Option<&[u8]>) -> Result<(), String> {
        let Some(found) = found else { return Ok(()) };
        let entry = &mut self.entries[key];
        let written = found.first_chunk().map_or(0, |number| u64::from_le_bytes(*number));
        if written == 0 || found != value(key, written) {
            return Err(format!("key {key} has a value that was never written: {} bytes", found.len()));
        }
        if written == entry.acknowledged || entry.pending.contains(&written) {
            return Ok(());
        }
        Err(format!("key {key} has the value of write {written}, and {} was acknowledged later", entry.acknowledged))
    }

    /// Resolves a key's pending writes from a read, once nothing is in flight.
    pub fn settle(&mut self, key: usize, found: Option<&[u8]>) {
        let entry = &mut self.entries[key];
        let seen = found.and_then(|found| found.first_chunk()).map(|number| u64::from_le_bytes(*number));
        match seen {
            Some(written) => {
                entry.acknowledged = written;
                entry.pending.clear();
            }
            // After a miss, any of the pending writes may have been the last.
            None if entry.pending.is_empty() => {}
            None => entry.pending.push(entry.acknowledged),
        }
    }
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
        let [first, second, third] = [0, 0, 0].map(|key| model.write(key));
        model.acknowledge(0);
        model.acknowledge(0);
        assert!(model.check_read(0, Some(&first)).is_err(), "it is old");
        for fine in [None, Some(&second[..]), Some(&third[..])] {
            assert_eq!(model.check_read(0, fine), Ok(()));
        }
        assert!(model.check_read(1, Some(&second)).is_err(), "it is another key's");
        model.settle(0, Some(&third));
        assert!(model.check_read(0, Some(&second)).is_err());
        model.remove(0);
        model.acknowledge(0);
        assert!(model.check_read(0, Some(&third)).is_err(), "it was removed");
    }
}
