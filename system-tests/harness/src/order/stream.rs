//! The states that a replication stream or an AOF passes through.

use super::command::{MEMBER, QUEUES, Store, key_name};

/// Applies `stream`, which ends with a complete command or transaction, to `store`. Returns the state after each.
pub(super) fn states(stream: &[u8], store: &mut Store) -> Result<Vec<Store>, String> {
    let (text, mut states, mut is_in_transaction) = (String::from_utf8_lossy(stream), Vec::new(), false);
    // No key or value has an asterisk or a line break.
    for command in text.split('*').skip(1) {
        let args: Vec<&str> = command.lines().skip(2).step_by(2).collect();
        let key = args.get(1).and_then(|name| (0..QUEUES.end).find(|key| key_name(*key) == *name));
        match (key, &args[..]) {
            (Some(key), ["SET", _, value] | ["ZADD", _, value, MEMBER]) => store[key] = value.parse().ok(),
            (Some(key), ["DEL", _] | ["ZREM", _, MEMBER]) => store[key] = None,
            (None, ["MULTI"]) if !is_in_transaction => is_in_transaction = true,
            (None, ["EXEC"]) if is_in_transaction => is_in_transaction = false,
            (None, ["SELECT", _]) => continue,
            _ => return Err(format!("the stream has {args:?}")),
        }
        states.extend((!is_in_transaction).then_some(*store));
    }
    if is_in_transaction { Err("the stream ends inside a transaction".to_owned()) } else { Ok(states) }
}
