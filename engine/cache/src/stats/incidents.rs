//! Incidents: events that an operator should see in the log. Cores count them, and the server logs them.
//!
//! Invariants
//! - Recording an incident costs one addition. The first of each kind since the last `take` also stores an example.
//! - No example contains a password, a key or a value.
//!
//! This module writes no log messages and reads no clock. The server summarizes many incidents in one line.

/// The kinds of incidents. Unless stated otherwise, the example is the client's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Incident {
    /// Authentication failed.
    WrongPassword,
    /// A client's certificate names no user that may log in.
    UnknownCertificate,
    /// A write was rejected with `-OOM` because memory is full. There is no example.
    MemoryFull,
    /// A request was rejected with `-OOM` because it is too large.
    RequestTooLong,
    /// A connection was rejected because of `maxclients`.
    TooManyClients,
    /// A connection was rejected by protected mode.
    Protected,
    /// A client was disconnected by `client-output-buffer-limit`.
    OutputLimit,
    /// Accepting a connection failed. The example is the system's error.
    AcceptFailed,
    /// A client was disconnected because it was not reading and the total output buffer limit was reached.
    OutputBuffersFull,
    /// A client that was reading was disconnected as the largest holder of a full account.
    LargestHolder,
    /// The progress sweep has restarted a connection. The example says what was due.
    LostWakeUp,
    /// A client was disconnected because its incomplete request held memory that others were waiting for.
    StalledRequest,
    /// Writes have waited for memory. The example is the name of the full account.
    WritesWait,
    /// A client was disconnected because it uses memcached's binary protocol on the Redis port.
    BinaryMemcache,
    /// A client was disconnected because it started a TLS handshake on a plain port.
    Tls,
    /// A TLS handshake or session failed. The example also has the reason.
    TlsFailed,
    /// A client that had not authenticated was disconnected because such clients hold too much.
    Unauthenticated,
    /// Reads arrived faster than the SSD served them for 100 ms. There is no example.
    DiskOverloaded,
    /// A core has been overloaded for a second. The example is its queueing delay in milliseconds.
    Overloaded,
    /// A script called `redis.log`. The example is the message.
    ScriptLog,
    /// A script exceeded `busy-reply-threshold`. The example is its SHA1 or the function's name.
    SlowScript,
    /// A limit has failed a script or transaction that has other writes. The example is the error.
    PartlyApplied,
    /// A script has reached an undeclared key on a core that it did not hold. The example is as for `SlowScript`.
    UndeclaredKey,
    /// A list, stream or sorted set was evicted. There is no example.
    QueueEvicted,
    /// The SSD tier dropped items while it received others. The example names the transfer.
    SsdFull,
    /// An item of a transfer or a load has not reached an SSD tier.
    SsdRefused,
    /// An evicted item was dropped because the SSD tier was behind with its writes.
    SsdBusy,
    /// An evicted item was too large for the SSD tier.
    SsdOversized,
    /// The primary or the AOF had a definition of a search index that this version refuses.
    IndexChangeSkipped,
    /// An evicted item was kept off the SSD tier, because a search index covers it.
    SsdIndexed,
    /// The SSD tier dropped an item because its index was full.
    SsdIndexFull,
    /// A scan may have missed keys that moved between memory and the SSD.
    SsdScanIncomplete,
    /// A key on the SSD will get no "expired" notification.
    SsdExpirySkipped,
    /// A read from the SSD has timed out. For this kind and the next four, the example is the whole message.
    SsdTimeout,
    /// An item on the SSD cannot be read or written.
    SsdUnreadable,
    /// A memcached request was refused, or has failed at another node or an origin.
    UnseenFailure,
    /// A flush ran during a slot migration to this node.
    ImportFlushed,
    /// A node has deleted keys from its files, or of slots that it gained without a migration.
    OutdatedKeys,
    /// A replica without origins has received an origin's value.
    OriginMissing,
    /// A message for a node that is down was dropped. The example is that node's address.
    BroadcastDropped,
}

impl Incident {
    /// Every kind, in the order of `Incidents::take`.
    pub const ALL: [Incident; 40] = [
        Incident::WrongPassword,
        Incident::UnknownCertificate,
        Incident::MemoryFull,
        Incident::RequestTooLong,
        Incident::TooManyClients,
        Incident::Protected,
        Incident::OutputLimit,
        Incident::AcceptFailed,
        Incident::OutputBuffersFull,
        Incident::LargestHolder,
        Incident::LostWakeUp,
        Incident::StalledRequest,
        Incident::WritesWait,
        Incident::BinaryMemcache,
        Incident::Tls,
        Incident::TlsFailed,
        Incident::Unauthenticated,
        Incident::DiskOverloaded,
        Incident::Overloaded,
        Incident::ScriptLog,
        Incident::SlowScript,
        Incident::PartlyApplied,
        Incident::UndeclaredKey,
        Incident::QueueEvicted,
        Incident::SsdFull,
        Incident::SsdRefused,
        Incident::SsdBusy,
        Incident::SsdOversized,
        Incident::IndexChangeSkipped,
        Incident::SsdIndexed,
        Incident::SsdIndexFull,
        Incident::SsdScanIncomplete,
        Incident::SsdExpirySkipped,
        Incident::SsdTimeout,
        Incident::SsdUnreadable,
        Incident::UnseenFailure,
        Incident::ImportFlushed,
        Incident::OutdatedKeys,
        Incident::OriginMissing,
        Incident::BroadcastDropped,
    ];
}

/// A summary of the incidents of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IncidentSummary {
    /// The number of incidents.
    pub count: u64,
    /// Details of the first incident; may be empty.
    pub example: String,
}

/// The incidents of one core that the server has not collected yet.
#[derive(Debug)]
pub struct Incidents {
    seen: [IncidentSummary; Incident::ALL.len()],
    is_new: bool,
}

impl Default for Incidents {
    fn default() -> Incidents {
        Incidents { seen: std::array::from_fn(|_| IncidentSummary::default()), is_new: false }
    }
}

impl Incidents {
    /// Records an incident.
    #[cold]
    pub fn note(&mut self, incident: Incident, example: impl FnOnce() -> String) {
        self.note_many(incident, 1, example);
    }

    /// Records a failure that a memcached client with `noreply` does not see.
    #[cold]
    pub fn note_unseen_failure(&mut self) {
        let text = "a memcached request was refused, or failed at another node or an origin; noreply hides that";
        self.note(Incident::UnseenFailure, || text.to_owned());
    }

    /// Records that `keys` are being deleted, because this node did not own their slots.
    pub fn note_outdated_keys(&mut self, keys: &str) {
        let why = "cluster-config-file did not list their slots for this node, so they may be outdated";
        self.note(Incident::OutdatedKeys, || format!("deleting {keys}: {why}"));
    }

    /// Records any number of incidents of one kind.
    pub fn note_many(&mut self, incident: Incident, count: u64, example: impl FnOnce() -> String) {
        let seen = &mut self.seen[incident as usize];
        if seen.count == 0 {
            seen.example = example();
        }
        seen.count += count;
        self.is_new |= count > 0;
    }

    /// True if `take` would return some.
    #[inline]
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// Takes the incidents since the last call, indexed like `Incident::ALL`; `None` if there are none.
    pub fn take(&mut self) -> Option<[IncidentSummary; Incident::ALL.len()]> {
        self.is_new.then(|| std::mem::take(self).seen)
    }
}

#[cfg(test)]
mod tests {
    use rig::Rig;

    use super::*;

    #[test]
    fn all_is_in_discriminant_order() {
        for (index, incident) in Incident::ALL.into_iter().enumerate() {
            assert_eq!(incident as usize, index);
        }
    }

    #[test]
    fn the_first_is_the_example_and_the_others_are_counted() {
        let mut incidents = Incidents::default();
        assert_eq!(incidents.take(), None);
        for address in ["a", "b", "c"] {
            incidents.note(Incident::Protected, || address.to_owned());
        }
        let seen = incidents.take().unwrap();
        assert_eq!(seen[Incident::Protected as usize], IncidentSummary { count: 3, example: "a".to_owned() });
        assert_eq!(incidents.take(), None);
    }

    #[test]
    fn a_limit_that_fails_a_script_after_its_first_write_is_reported() {
        let mut rig = Rig::with(&[("maxmemory", "32mb"), ("maxmemory-policy", "noeviction")]).alone();
        rig.check(&[("CONFIG SET script-memory-limit 1mb", "+OK")]);
        for (script, error, count) in [
            ("return ([[x]]):rep(1e7)", "ERR not enough memory", 0),
            ("redis.call([[set]], 1, 1) error([[mine]])", "ERR", 0),
            ("redis.call([[set]], 1, 1) return ([[x]]):rep(1e7)", "ERR not enough memory", 1),
            ("for i = 1, 1e6 do redis.call([[setrange]], [[{k}]] .. i, 1e5, 1) end", "OOM", 1),
        ] {
            assert!(rig.run(&format!("EVAL '{script}' 0"))[1..].starts_with(error), "{script}");
            let seen = rig.cache().incidents().take().map(|all| all[Incident::PartlyApplied as usize].clone());
            let seen = seen.unwrap_or_default();
            assert!(seen.count == count && (count == 0 || seen.example.starts_with(error)), "{script}: {seen:?}");
        }
    }

    #[test]
    fn failed_auth_is_counted_without_the_password() {
        let mut rig = Rig::with(&[("requirepass", "secret")]);
        rig.check(&[("AUTH guess", "..."), ("HELLO 3 AUTH default guess", "..."), ("AUTH secret", "+OK")]);
        let seen = rig.cache().incidents().take().unwrap();
        let wrong = &seen[Incident::WrongPassword as usize];
        assert_eq!(wrong.count, 2);
        assert!(!wrong.example.contains("guess") && !wrong.example.is_empty(), "{}", wrong.example);
    }
}
