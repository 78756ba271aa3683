//! The one kind of wait: why a request cannot run yet, who holds it up, and until when.
//!
//! ```text
//! a request cannot run --> `Wait` --> its connection is listed under the reason
//!                                        --the hold ends, the event arrives, or `retry_us` passes--> it is tried again
//! ```
//!
//! Invariants
//! - A waiting request keeps its position among its connection's requests.
//! - Trying a request again is always safe, so a wake-up may be early or repeated.
//! - Ending a hold wakes the requests that wait for it.

use std::fmt;

use keyspace::CoreId;

use crate::accounts::Account;

/// Defines `WaitReason` from rows of a description, a variant and a name.
macro_rules! reasons {
    ($(#[doc = $about:literal] $variant:ident $name:literal;)+) => {
        /// What a request waits for.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum WaitReason {
            $(#[doc = $about] $variant,)+
        }

        impl WaitReason {
            /// The number of reasons.
            pub const COUNT: usize = [$($name),+].len();
            /// Every reason.
            pub const ALL: [WaitReason; WaitReason::COUNT] = [$(WaitReason::$variant),+];

            /// Its name in CLIENT LIST, INFO and the metrics.
            pub fn name(self) -> &'static str {
                match self { $(WaitReason::$variant => $name,)+ }
            }
        }
    };
}

reasons! {
    /// Data in a key, as in BLPOP.
    Data "data";
    /// Acknowledgements, as in WAIT.
    Replicas "replicas";
    /// The end of CLIENT PAUSE, a FAILOVER or a shutdown.
    Pause "pause";
    /// The new owner of a slot, or this node's next lease.
    Slot "slot";
    /// A command that runs in steps on the same key.
    Key "key";
    /// A slow script or a suspended transaction.
    Script "script";
    /// Another core.
    Core "core";
    /// The SSD tier.
    Ssd "ssd";
    /// The scans of a search, or the build of its index.
    Index "index";
    /// An origin, or the client that has a key's lease.
    Origin "origin";
    /// Other nodes of the cluster, or the target of MIGRATE.
    Node "node";
    /// A snapshot or an AOF file.
    File "file";
    /// The client itself, which has yet to read its replies.
    Reader "reader";
    /// Room in the account of requests.
    Requests "account_requests";
    /// Room in the account of replies.
    Replies "account_replies";
    /// Room in the account of messages.
    Messages "account_messages";
    /// Room in the account of removed values.
    RemovedValues "account_removed_values";
    /// Room in the account of a snapshot.
    Snapshot "account_snapshot";
    /// Room in the account of the replication stream.
    Replication "account_replication";
    /// Room in the account of links to other nodes.
    Links "account_links";
}

impl WaitReason {
    /// True if Redis has this wait too, and drops a client's remaining requests if the client leaves during it. All
    /// other waits end by themselves, so the requests run even then.
    pub fn ends_with_client(self) -> bool {
        matches!(self, WaitReason::Data | WaitReason::Replicas | WaitReason::Pause)
    }

    /// True if waiting is the purpose of the command.
    pub fn is_asked_for(self) -> bool {
        matches!(self, WaitReason::Data | WaitReason::Replicas)
    }

    /// The reason of the requests that wait for room in an account. `None` if no request does.
    pub fn of(account: Account) -> Option<WaitReason> {
        match account {
            Account::Requests => Some(WaitReason::Requests),
            Account::Replies => Some(WaitReason::Replies),
            Account::Messages => Some(WaitReason::Messages),
            Account::RemovedValues => Some(WaitReason::RemovedValues),
            Account::Snapshot => Some(WaitReason::Snapshot),
            Account::Replication => Some(WaitReason::Replication),
            Account::Links => Some(WaitReason::Links),
            Account::Pending
            | Account::Subscriptions
            | Account::Tracking
            | Account::Logs
            | Account::Spares
            | Account::Connections
            | Account::Metadata
            | Account::Ssd
            | Account::Scripts => None,
        }
    }
}

/// A set of reasons.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WaitReasons(u32);

impl WaitReasons {
    /// The set of these reasons.
    pub const fn of(reasons: &[WaitReason]) -> WaitReasons {
        match reasons {
            [] => WaitReasons(0),
            [first, rest @ ..] => WaitReasons(1 << *first as u32 | WaitReasons::of(rest).0),
        }
    }

    /// True if it has no reason.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// True if it has `reason`.
    #[inline]
    pub fn contains(self, reason: WaitReason) -> bool {
        self.0 >> reason as u32 & 1 == 1
    }

    /// True if it has one of `others`.
    #[inline]
    pub fn contains_any(self, others: WaitReasons) -> bool {
        self.0 & others.0 != 0
    }

    /// Adds or removes a reason. Returns true if it was in the set.
    #[inline]
    pub fn set(&mut self, reason: WaitReason, is_in: bool) -> bool {
        let was_in = self.contains(reason);
        self.0 = self.0 & !(1 << reason as u32) | u32::from(is_in) << reason as u32;
        was_in
    }

    /// Its reasons, in the order of `WaitReason::ALL`.
    pub fn iter(self) -> impl Iterator<Item = WaitReason> {
        WaitReason::ALL.into_iter().filter(move |reason| self.contains(*reason))
    }
}

/// Who holds a request up, where the reason alone does not say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// The client with this ID.
    Client(u64),
    /// A core.
    Core(CoreId),
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::Client(id) => write!(f, "client:{id}"),
            Holder::Core(core) => write!(f, "core:{}", core.index()),
        }
    }
}

/// Why a request cannot run yet. Times are monotonic microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    /// What it waits for.
    pub reason: WaitReason,
    /// Who has that.
    pub holder: Option<Holder>,
    /// When the request times out or the holder is dropped, if that is known.
    pub until_us: Option<u64>,
    /// When to try again, if no event announces the end of the wait.
    pub retry_us: Option<u64>,
}

impl Wait {
    /// A wait that an event ends.
    pub fn new(reason: WaitReason) -> Wait {
        Wait { reason, holder: None, until_us: None, retry_us: None }
    }

    /// The same wait, with a holder.
    #[must_use]
    pub fn held_by(self, holder: Option<Holder>) -> Wait {
        Wait { holder, ..self }
    }

    /// The same wait, with a bound.
    #[must_use]
    pub fn until(self, until_us: impl Into<Option<u64>>) -> Wait {
        Wait { until_us: until_us.into(), ..self }
    }

    /// The same wait, to be tried again at this time.
    #[must_use]
    pub fn retry_at(self, us: u64) -> Wait {
        Wait { retry_us: Some(us), ..self }
    }
}

/// The holds of one core, and the reasons whose requests are to be tried again.
#[derive(Debug, Default)]
pub struct Waits {
    held: WaitReasons,
    due: WaitReasons,
    /// The earliest of `retries_us`.
    next_retry_us: Option<u64>,
    retries_us: [Option<u64>; WaitReason::COUNT],
    holds: [Option<Hold>; WaitReason::COUNT],
}

#[derive(Clone, Copy, Debug)]
struct Hold {
    wait: Wait,
    since_us: u64,
}

impl Waits {
    /// The reasons for which admission may hold a request.
    #[inline]
    pub fn held(&self) -> WaitReasons {
        self.held
    }

    /// The wait of the requests that are held for `reason`; `None` if none are.
    pub fn hold(&self, reason: WaitReason) -> Option<Wait> {
        self.holds[reason as usize].map(|hold| hold.wait)
    }

    /// When the hold for `reason` began.
    pub fn held_since_us(&self, reason: WaitReason) -> Option<u64> {
        self.holds[reason as usize].map(|hold| hold.since_us)
    }

    /// Begins, updates or ends the hold for `reason`.
    pub(crate) fn set_hold(&mut self, reason: WaitReason, wait: Option<Wait>, now_us: u64) {
        let since_us = self.held_since_us(reason).unwrap_or(now_us);
        self.holds[reason as usize] = wait.map(|wait| Hold { wait, since_us });
        if self.held.set(reason, wait.is_some()) && wait.is_none() {
            self.wake(reason);
        }
    }

    /// Has the requests that wait for `reason` tried again.
    #[inline]
    pub fn wake(&mut self, reason: WaitReason) {
        self.due.set(reason, true);
    }

    /// Like `wake`, at `us` or earlier.
    pub fn wake_at(&mut self, reason: WaitReason, us: u64) {
        for retry_us in [&mut self.retries_us[reason as usize], &mut self.next_retry_us] {
            *retry_us = Some(retry_us.map_or(us, |old| old.min(us)));
        }
    }

    /// The earliest time that `wake_at` was given.
    #[inline]
    pub(crate) fn next_retry_us(&self) -> Option<u64> {
        self.next_retry_us
    }

    /// Wakes the reasons whose time has come.
    pub(crate) fn expire(&mut self, now_us: u64) {
        for reason in WaitReason::ALL {
            if self.retries_us[reason as usize].take_if(|us| *us <= now_us).is_some() {
                self.wake(reason);
            }
        }
        self.next_retry_us = self.retries_us.iter().flatten().copied().min();
    }

    /// True if `take_due` has a reason.
    #[inline]
    pub fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Takes the reasons that were woken.
    pub fn take_due(&mut self) -> WaitReasons {
        std::mem::take(&mut self.due)
    }
}

#[cfg(test)]
mod tests {
    use super::WaitReason::{Key, Pause, Ssd};
    use super::*;

    #[test]
    fn the_end_of_a_hold_and_a_retry_wake_only_their_reason() {
        let mut waits = Waits::default();
        for now_us in [5, 7] {
            [Pause, Key].into_iter().for_each(|reason| waits.set_hold(reason, Some(Wait::new(reason)), now_us));
        }
        assert_eq!((waits.held_since_us(Key), waits.has_due()), (Some(5), false));
        waits.set_hold(Key, None, 8);
        assert_eq!([waits.take_due(), waits.held()], [Key, Pause].map(|it| WaitReasons::of(&[it])));
        [(Ssd, 30), (Pause, 20), (Ssd, 10)].into_iter().for_each(|(reason, us)| waits.wake_at(reason, us));
        waits.expire(10);
        assert_eq!((waits.take_due(), waits.next_retry_us()), (WaitReasons::of(&[Ssd]), Some(20)));
    }
}
