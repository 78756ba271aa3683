//! ACL LOG: the most recent denials and failed logins.

use std::collections::VecDeque;

/// A denial is added to a like one that happened this recently, and is among the newest `GROUPED_AMONG` entries.
const GROUPED_WITHIN_MS: u64 = 60_000;
const GROUPED_AMONG: usize = 10;
/// The longest key, channel or user name that is kept. Clients that have not authenticated choose some of them.
const NAME_BYTES_MAX: usize = 256;
/// The same for the description of a client, which contains the names that it has chosen.
const CLIENT_BYTES_MAX: usize = 4096;

/// One kind of denial, and how often it happened.
#[derive(Clone, Debug, Default)]
pub struct LogEntry {
    /// `command`, `key`, `channel`, `database`, `auth` or `tls-cert`.
    pub reason: &'static str,
    /// `toplevel`, `multi` or `lua`.
    pub context: &'static str,
    /// The command, key or channel that was denied.
    pub object: Vec<u8>,
    /// The user's name.
    pub user: Vec<u8>,
    /// The CLIENT LIST line of the latest client.
    pub client: String,
    /// The entry's ID in ACL LOG.
    pub id: u64,
    /// How many denials it stands for.
    pub count: u64,
    /// The time of the first, in Unix milliseconds.
    pub created_ms: u64,
    /// The time of the last, in Unix milliseconds.
    pub updated_ms: u64,
}

impl LogEntry {
    /// An entry that `Log::add` completes.
    pub fn new(reason: &'static str, context: &'static str, object: &[u8], user: &[u8], client: String) -> LogEntry {
        let [object, user] = [object, user].map(|name| name[..name.len().min(NAME_BYTES_MAX)].to_vec());
        let client = client[..client.floor_char_boundary(CLIENT_BYTES_MAX)].to_owned();
        LogEntry { reason, context, object, user, client, ..LogEntry::default() }
    }
}

/// The entries, newest first.
#[derive(Debug, Default)]
pub struct Log {
    pub entries: VecDeque<LogEntry>,
    next_id: u64,
}

impl Log {
    /// Records a denial at `now_ms`, and keeps at most `len_max` entries.
    pub fn add(&mut self, entry: LogEntry, now_ms: u64, len_max: usize) {
        let is_like = |old: &LogEntry| {
            (old.reason, old.context, &old.object, &old.user)
                == (entry.reason, entry.context, &entry.object, &entry.user)
                && now_ms.saturating_sub(old.updated_ms) <= GROUPED_WITHIN_MS
        };
        let like = self.entries.iter().take(GROUPED_AMONG).position(is_like).and_then(|at| self.entries.remove(at));
        let (id, count, created_ms) = like.map_or((self.next_id, 0, now_ms), |old| (old.id, old.count, old.created_ms));
        self.next_id += u64::from(count == 0);
        self.entries.push_front(LogEntry { id, count: count + 1, created_ms, updated_ms: now_ms, ..entry });
        self.entries.truncate(len_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn like_denials_within_a_minute_share_an_entry() {
        let mut log = Log::default();
        for (key, now_ms) in [("a", 0), ("b", 1), ("a", 60_000), ("b", 60_002), ("c", 60_003)] {
            log.add(LogEntry::new("key", "toplevel", key.as_bytes(), b"u", String::new()), now_ms, 3);
        }
        let found: Vec<_> = log.entries.iter().map(|it| (it.object[0], it.id, it.count, it.created_ms)).collect();
        assert_eq!(found, [(b'c', 3, 1, 60_003), (b'b', 2, 1, 60_002), (b'a', 0, 2, 0)]);
    }
}
