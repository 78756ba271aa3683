//! A client's CLIENT TRACKING options.

use bytes::Bytes;

/// Which keys a client gets invalidations for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrackingMode {
    /// Keys that it has read.
    Default,
    /// Keys that it has read after CLIENT CACHING YES.
    OptIn,
    /// Keys that it has read, except after CLIENT CACHING NO.
    OptOut,
    /// All keys with the given prefixes (BCAST).
    Broadcast,
}

/// The state of CLIENT CACHING, which applies to one command or one transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Caching {
    /// No CLIENT CACHING applies.
    #[default]
    NotGiven,
    /// Applies to the next command.
    Given,
    /// Applies to the current command.
    Active,
}

/// The tracking options of one client.
#[derive(Clone, Debug)]
pub struct ClientTracking {
    /// Which reads are tracked.
    pub scope: TrackingMode,
    /// NOLOOP: no invalidations for its own changes.
    pub is_noloop: bool,
    /// The id of the client that receives the invalidations instead.
    pub redirect: Option<u64>,
    /// The redirect target has disconnected.
    pub is_redirect_broken: bool,
    /// The prefixes for BCAST.
    pub prefixes: Vec<Bytes>,
    /// The state of CLIENT CACHING.
    pub caching: Caching,
}

impl ClientTracking {
    /// Memory used, in bytes. A prefix also has entries in its core's set, and in the one that all cores share.
    pub fn held_bytes(&self) -> usize {
        const PREFIX_BYTES: usize = 288;
        size_of::<ClientTracking>() + self.prefixes.iter().map(|prefix| PREFIX_BYTES + prefix.len()).sum::<usize>()
    }

    /// True if the keys that the running command reads are tracked.
    pub fn tracks_reads(&self) -> bool {
        match self.scope {
            TrackingMode::Default => true,
            TrackingMode::OptIn => self.caching != Caching::NotGiven,
            TrackingMode::OptOut => self.caching == Caching::NotGiven,
            TrackingMode::Broadcast => false,
        }
    }

    /// Advances CLIENT CACHING at the start of a command outside of a transaction.
    pub fn begin_command(&mut self) {
        self.caching = match self.caching {
            Caching::Given => Caching::Active,
            Caching::Active | Caching::NotGiven => Caching::NotGiven,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caching_holds_for_one_command() {
        let mut tracking = ClientTracking {
            scope: TrackingMode::OptIn,
            is_noloop: false,
            redirect: None,
            is_redirect_broken: false,
            prefixes: Vec::new(),
            caching: Caching::Given,
        };
        tracking.begin_command();
        assert!(tracking.tracks_reads());
        tracking.begin_command();
        assert!(!tracking.tracks_reads());
    }
}
