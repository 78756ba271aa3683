//! Sessions: the state of each client between its requests.

mod activity;
mod clients;
mod owned;
mod subscriptions;
mod tracking;
mod transaction;

pub use activity::{ClientGroup, WaitingClient};
pub(crate) use clients::{BlockedOn, Clients, UnblockReason, mode};
pub use clients::{BufferStats, ClientIndex, ClientOrigin, Session};
pub use owned::OwnedRequest;
pub(crate) use subscriptions::{Subscriber, SubscriptionKind, Subscriptions};
pub(crate) use tracking::{Caching, ClientTracking, TrackingMode};
pub(crate) use transaction::{Transaction, Watch, WatchedState};
