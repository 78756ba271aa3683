//! What the last survey of the clients that hold an account has found, and when the next is due.

use cache::{Account, Accounts};

use crate::reactor::cores::loads::{HELD_ACCOUNTS, Holdings};

/// The longest time between two surveys, in microseconds.
const SURVEY_EVERY_US: u64 = 20_000;
/// A survey is also due once the messages have grown by their bound divided by this.
pub const GROWTH_DIVISOR: u64 = 16;

/// What the last survey has found.
#[derive(Debug, Default)]
pub struct Survey {
    /// The accounts that need surveys, in the order of `HELD_ACCOUNTS`.
    pub(in crate::reactor) is_pressed: [bool; HELD_ACCOUNTS.len()],
    pub(in crate::reactor) was_pressed: [bool; HELD_ACCOUNTS.len()],
    /// The holdings of all cores.
    pub(in crate::reactor) totals: [Holdings; HELD_ACCOUNTS.len()],
    pub(in crate::reactor) surveyed_us: u64,
    /// The least that the account of messages has held since the last survey.
    pub(in crate::reactor) message_bytes: u64,
    /// The part of it that has yet to reach its core. Once it has, both cores count it for a moment.
    pub(in crate::reactor) in_transit_bytes: u64,
    /// Its recent peak, and how many surveys in a row have raised that while publishers were held.
    pub(in crate::reactor) peak_bytes: u64,
    pub(in crate::reactor) rise_count: u32,
}

impl Survey {
    /// True if `holders::survey` should run.
    #[inline]
    pub fn is_due(&self, accounts: &Accounts, now_us: u64) -> bool {
        self.is_active()
            && (self.is_pressed != self.was_pressed
                || now_us - self.surveyed_us >= SURVEY_EVERY_US
                || self.unsurveyed_bytes(accounts) >= accounts.bounds[Account::Messages] / GROWTH_DIVISOR)
    }

    /// True while surveys are needed.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_pressed.contains(&true) || self.was_pressed.contains(&true)
    }

    /// How much the account of messages has grown since the last survey.
    pub fn unsurveyed_bytes(&self, accounts: &Accounts) -> u64 {
        accounts.total(Account::Messages).saturating_sub(self.message_bytes)
    }

    /// The holdings of all cores in an account; empty unless it is pressed.
    pub fn of(&self, account: Account) -> Holdings {
        HELD_ACCOUNTS.iter().position(|it| *it == account).map(|at| self.totals[at]).unwrap_or_default()
    }
}
