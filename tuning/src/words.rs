//! Formats counts, sizes and names, and prints to standard output.

use std::io::{self, ErrorKind, Write};

use crate::facts::Nic;

/// Formats a count with its noun: `1 core`, `2 cores`.
pub fn counted(count: usize, what: &str) -> String {
    if count == 1 { format!("1 {what}") } else { format!("{count} {what}s") }
}

/// Formats bytes in the largest unit that gives at least 1.
pub fn size(bytes: u64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    let Some((unit, shift)) = units.into_iter().find(|(_, shift)| bytes >> shift > 0) else {
        return format!("{bytes} bytes");
    };
    let value = bytes as f64 / (1_u64 << shift) as f64;
    // One decimal, if it is significant.
    let value = format!("{value:.*}", usize::from(value < 10.0));
    format!("{} {unit}", value.strip_suffix(".0").unwrap_or(&value))
}

/// Formats the size of a NUMA node's memory.
pub fn memory_size(bytes: u64) -> String {
    if bytes == 0 { "no memory".to_owned() } else { size(bytes) }
}

/// Formats a card's speed, or says that it has no link.
pub fn link_speed(nic: &Nic) -> Option<String> {
    if nic.is_up == Some(false) {
        return Some("no link".to_owned());
    }
    nic.speed_mbit.map(|mbit| match mbit {
        1000.. => format!("{} Gbit/s", mbit as f64 / 1e3),
        _ => format!("{mbit} Mbit/s"),
    })
}

/// Removes control characters, since names come from devices and file systems.
pub fn printable(text: &str) -> String {
    text.chars().map(|letter| if letter.is_control() { '?' } else { letter }).collect()
}

/// Wraps `text` into lines of at most `columns` characters. A longer word is not split.
pub fn wrapped(text: &str, columns: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        let line = lines.last_mut().expect("there is one");
        if line.is_empty() {
            line.push_str(word);
        } else if line.chars().count() + 1 + word.chars().count() <= columns {
            line.push(' ');
            line.push_str(word);
        } else {
            lines.push(word.to_owned());
        }
    }
    lines
}

/// Prints to standard output.
///
/// # Errors
/// A one-line message if the write fails. A closed pipe is not an error.
pub fn print(text: &str) -> Result<(), String> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        // A closed pipe, as with `head`, is not an error.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(format!("cannot write: {error}")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_short() {
        for (bytes, shown) in [
            (0, "0 bytes"),
            (65_536, "64 KiB"),
            (32 << 20, "32 MiB"),
            (3_840_755_982_336, "3.5 TiB"),
            (135_291_469_824, "126 GiB"),
            (u64::MAX, "16777216 TiB"),
        ] {
            assert_eq!(size(bytes), shown);
        }
    }
}
