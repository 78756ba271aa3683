//! Black-box tests: a real server process, real sockets and real clients.
//!
//! Servers have four event loops. Some tests also run with one (`PINION_TEST_THREADS=1`), on epoll and on glommio.
//! Modules that test features which the glommio runtime lacks are compiled conditionally.

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap")]

#[cfg(not(feature = "glommio"))]
mod accounts;
mod acl;
mod acl_peers;
mod advisor;
#[cfg(not(feature = "glommio"))]
mod aof;
#[cfg(not(feature = "glommio"))]
mod backups;
mod bad_input;
mod blocking;
mod clients;
#[cfg(not(feature = "glommio"))]
mod cluster;
#[cfg(not(feature = "glommio"))]
mod cluster_changes;
#[cfg(not(feature = "glommio"))]
mod cluster_clients;
#[cfg(not(feature = "glommio"))]
mod cluster_migration;
#[cfg(not(feature = "glommio"))]
mod cluster_recovery;
#[cfg(not(feature = "glommio"))]
mod cluster_tls;
#[cfg(not(feature = "glommio"))]
mod cluster_users;
mod compression;
#[cfg(not(feature = "glommio"))]
mod consistency;
#[cfg(not(feature = "glommio"))]
mod cores;
mod ctl;
#[cfg(not(feature = "glommio"))]
mod ctl_cluster;
#[cfg(not(feature = "glommio"))]
mod ctl_import;
#[cfg(not(feature = "glommio"))]
mod ctl_inspect;
#[cfg(not(feature = "glommio"))]
mod data_files;
#[cfg(not(feature = "glommio"))]
mod direct_ports;
#[cfg(not(feature = "glommio"))]
mod file_modes;
#[cfg(not(feature = "glommio"))]
mod formats;
#[cfg(not(feature = "glommio"))]
mod host_plan;
#[cfg(not(feature = "glommio"))]
mod info_fields;
#[cfg(not(feature = "glommio"))]
mod invalidation;
#[cfg(not(feature = "glommio"))]
mod large_values;
mod late_ticks;
mod limits;
mod listings;
mod log;
#[cfg(not(feature = "glommio"))]
mod loss_warnings;
mod memcached;
mod memcached_binary;
#[cfg(not(feature = "glommio"))]
mod memory;
#[cfg(not(feature = "glommio"))]
mod migrate;
#[cfg(not(feature = "glommio"))]
mod near_cache;
#[cfg(not(feature = "glommio"))]
mod newer_commands;
mod observability;
#[cfg(not(feature = "glommio"))]
mod order;
mod origins;
mod overload;
#[cfg(not(feature = "glommio"))]
mod primary;
mod pubsub;
mod redis_conf;
#[cfg(not(feature = "glommio"))]
mod redis_interop;
#[cfg(not(feature = "glommio"))]
mod renamed_commands;
#[cfg(not(feature = "glommio"))]
mod replica;
#[cfg(not(feature = "glommio"))]
mod replica_link;
mod rotation;
mod scripts;
mod sessions;
mod settings;
mod settings_sources;
#[cfg(not(feature = "glommio"))]
mod shutdown;
mod snapshots;
#[cfg(not(feature = "glommio"))]
mod ssd;
#[cfg(not(feature = "glommio"))]
mod ssd_copies;
#[cfg(not(feature = "glommio"))]
mod ssd_files;
#[cfg(not(feature = "glommio"))]
mod ssd_inspect;
mod start_stop;
mod status;
#[cfg(not(feature = "glommio"))]
mod steps;
#[cfg(not(feature = "glommio"))]
mod tls;
mod unauthenticated;
