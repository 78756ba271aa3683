//! Messages that the server pushes to clients: pub/sub, client tracking invalidations, and MONITOR.

mod channels;
mod lagging;
mod message;
mod monitors;
mod prefixes;
mod table;
mod tracking;

pub use self::channels::PubSub;
pub(crate) use self::channels::{Traffic, message_types};
pub(crate) use self::message::Audience;
pub use self::message::{MessageLedger, Published, Pushed};
pub(crate) use self::monitors::Monitors;
pub(crate) use self::table::{SubscriberCount, SubscriptionTable, TopicName};
pub(crate) use self::tracking::{Invalidation, TrackedKeys, TrackingState};
pub(crate) use lagging::Lagging;
