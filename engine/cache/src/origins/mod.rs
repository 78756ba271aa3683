//! Origins: keys whose values come from a database, a bucket or another cache, and requests that wait for them.
//!
//! ```text
//! request --> fresh: runs normally
//!             else:  joins the flight that holds the key's lease, or starts one --Query--> database
//! event <-- a flight has completed: stored if its lease is valid; deferred requests are answered from its result
//! event <-- rows have changed: their items and leases are removed, or replaced if they are hot
//! ```
//!
//! Invariants
//! - A request joins a flight only while the flight holds the lease. The result is therefore correct for the moment at
//!   which the request ran, whatever happens to the key before the reply is written.
//! - A deferred request needs no shard, so shards and slots can move and later requests can run in the meantime.
//! - The item of an origin key is valid only if a query under the template's current stamp stored it.
//!
//! SQL, HTTP, connections and threads are hidden behind [`Database`].

mod dump;
mod events;
mod fills;
mod flight;
mod heat;
mod home;
mod revision;
mod shared;
mod template;
mod tenure;

pub use self::dump::Dump;
pub use self::events::Flights;
pub(crate) use self::events::{DATABASE, KeyAction, KeyEvent, Mailbox, OriginEvent};
pub(crate) use self::fills::Fills;
pub use self::flight::{Fetched, Flight, FlightId, Query, Row, RowValue, Write};
pub(crate) use self::flight::{LeaseHolder, QueryState};
pub use self::home::Home;
pub use self::revision::Revision;
pub(crate) use self::shared::Count;
pub use self::shared::{Database, Origins, SlowQuery, Source};
pub use self::template::{Template, Writes};
pub use self::tenure::Tenure;
