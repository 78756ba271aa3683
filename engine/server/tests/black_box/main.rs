//! Black-box tests: a real server process, real sockets and real clients.
//!
//! Servers have four event loops. Some tests also run with one (`PINION_TEST_THREADS=1`), on epoll and on glommio.

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap")]

mod accounts;
mod acl;
mod acl_peers;
mod advisor;
mod aof;
mod backups;
mod bad_input;
mod blocking;
mod clients;
mod cluster;
mod cluster_changes;
mod cluster_clients;
mod cluster_migration;
mod cluster_recovery;
mod cluster_tls;
mod cluster_users;
mod compression;
mod consistency;
mod cores;
mod ctl;
mod ctl_cluster;
mod ctl_import;
mod ctl_inspect;
mod data_files;
mod direct_ports;
mod escaping;
mod file_modes;
mod formats;
mod hoarding;
mod host_plan;
mod info_fields;
mod invalidation;
mod large_values;
mod late_ticks;
mod limits;
mod listings;
mod log;
mod logins;
mod loss_warnings;
mod memcached;
mod memcached_binary;
mod memory;
mod migrate;
mod near_cache;
mod newer_commands;
mod observability;
mod order;
mod origins;
mod overload;
mod primary;
mod pubsub;
mod redis_conf;
mod redis_interop;
mod renamed_commands;
mod replica;
mod replica_link;
mod rotation;
mod scripts;
mod search;
mod sessions;
mod settings;
mod settings_sources;
mod shutdown;
mod snapshots;
mod ssd;
mod ssd_copies;
mod ssd_files;
mod ssd_inspect;
mod ssd_large;
mod stand_in;
mod start_stop;
mod status;
mod steps;
mod tls;
mod unauthenticated;
mod waits;

// Registers the commands, which settings may name.
use rig as _;
