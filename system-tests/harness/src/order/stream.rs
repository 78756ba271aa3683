//! The states that a replication stream or an AOF passes through.

use client::{RawCommand, Reader};

use super::command::{KEY_COUNT, Store, key_name};

/// Applies `stream`, which ends with a complete command or transaction, to `store`. Returns the state after each.
pub(super) fn states(stream: &[u8], store: &mut Store) -> Result<Vec<Store>, String> {
    let (mut input, mut command) = (Reader::new(stream), RawCommand::default());
    let (mut states, mut is_in_transaction) = (Vec::new(), false);
    while command.read(&mut input).is_ok() {
        let key = (0..KEY_COUNT).find(|key| key_name(*key).as_bytes() == command.arg(1));
        match (key, &command.arg(0).to_ascii_uppercase()[..]) {
            (Some(key), b"SET") => store[key] = String::from_utf8_lossy(command.arg(2)).parse().ok(),
            (Some(key), b"DEL") => store[key] = None,
            (None, b"MULTI") if !is_in_transaction => is_in_transaction = true,
            (None, b"EXEC") if is_in_transaction => is_in_transaction = false,
            (None, b"SELECT") => continue,
            _ => return Err(format!("the stream has {}", command.bytes().escape_ascii())),
        }
        states.extend((!is_in_transaction).then_some(*store));
    }
    if is_in_transaction { Err("the stream ends inside a transaction".to_owned()) } else { Ok(states) }
}
