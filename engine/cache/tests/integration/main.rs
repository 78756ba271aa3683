//! Tests of whole caches: against models, on several cores, and with little memory.

mod allocations;
mod bans;
mod budget;
mod changes;
mod cores;
mod full_memory;
mod full_queues;
mod hot_keys;
mod journal;
mod messages;
mod moves;
mod oracle;
mod origins;
mod pressure;
mod reports;
mod slow_transactions;
mod ssd_copies;
