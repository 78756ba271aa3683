//! Sessions: the state of each client between its requests.

mod activity;
mod clients;
mod owned;
mod stats_needed;
mod subscriptions;
mod tracking;
mod transaction;

pub use activity::{ClientGroup, WaitingClient};
pub use clients::{BlockedOn, Clients, UnblockReason, mode};
pub use clients::{BufferStats, ClientOrigin, Session};
pub use interface::ClientIndex;
pub use owned::OwnedRequest;
pub use stats_needed::{LISTED_PER_STEP, StatsNeeded};
pub use subscriptions::{Subscriber, SubscriptionKind, Subscriptions};
pub use tracking::{Caching, ClientTracking, TrackingMode};
pub(crate) use transaction::{Transaction, Watch, WatchedState};
