//! Black box: a real server process, real sockets, real clients.
//!
//! Nothing here knows the server's inside. Ports are free ones, files live in temporary folders, and no test waits for
//! time to pass: each waits for an answer.

/// Whether servers run on two cores unless a test says otherwise: `many_cores.rs` runs the same tests so.
const ON_TWO_CORES: bool = false;

#[cfg(not(feature = "glommio"))]
mod appends;
mod bad_input;
mod clients;
#[cfg(not(feature = "glommio"))]
mod cluster_life;
#[cfg(not(feature = "glommio"))]
mod clusters;
#[cfg(not(feature = "glommio"))]
mod data_files;
#[cfg(not(feature = "glommio"))]
mod direct_ports;
#[cfg(not(feature = "glommio"))]
mod followed;
#[cfg(not(feature = "glommio"))]
mod follows;
#[cfg(not(feature = "glommio"))]
mod formats;
#[cfg(not(feature = "glommio"))]
mod info_fields;
mod insight;
#[cfg(not(feature = "glommio"))]
mod inspect;
#[cfg(not(feature = "glommio"))]
mod kill;
#[cfg(not(feature = "glommio"))]
mod large_values;
mod limits;
mod log;
mod memcached;
mod messages;
#[cfg(not(feature = "glommio"))]
mod newer_commands;
#[cfg(not(feature = "glommio"))]
mod ops;
#[cfg(not(feature = "glommio"))]
mod origins;
#[cfg(not(feature = "glommio"))]
mod plan;
#[cfg(not(feature = "glommio"))]
#[path = "../../../origin/tests/integration/postgres.rs"]
mod postgres;
mod process;
mod redis_conf;
mod redis_server;
#[cfg(not(feature = "glommio"))]
mod replica_link;
mod saves;
mod scripts;
mod sessions;
mod settings;
#[cfg(not(feature = "glommio"))]
mod shutdown;
#[cfg(not(feature = "glommio"))]
mod soak;
#[cfg(not(feature = "glommio"))]
mod ssd;
#[cfg(not(feature = "glommio"))]
mod ssd_files;
mod start_stop;
#[cfg(not(feature = "glommio"))]
mod stock_peers;
#[cfg(not(feature = "glommio"))]
mod tags;
mod waits;
