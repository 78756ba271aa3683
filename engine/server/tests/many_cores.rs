//! The tests of the black box on two cores: whatever a client sees, it sees the same.
//!
//! With one processor they run on one core once more.

const ON_TWO_CORES: bool = true;

#[path = "black_box/appends.rs"]
mod appends;
#[path = "black_box/bad_input.rs"]
mod bad_input;
#[path = "black_box/clients.rs"]
mod clients;
#[path = "black_box/data_files.rs"]
mod data_files;
#[path = "black_box/followed.rs"]
mod followed;
#[path = "black_box/follows.rs"]
mod follows;
#[path = "black_box/insight.rs"]
mod insight;
#[path = "black_box/large_values.rs"]
mod large_values;
#[path = "black_box/limits.rs"]
mod limits;
#[path = "black_box/log.rs"]
mod log;
#[path = "black_box/memcached.rs"]
mod memcached;
#[path = "black_box/messages.rs"]
mod messages;
#[path = "black_box/process.rs"]
mod process;
#[path = "black_box/redis_server.rs"]
mod redis_server;
#[path = "black_box/replica_link.rs"]
mod replica_link;
#[path = "black_box/saves.rs"]
mod saves;
#[path = "black_box/scripts.rs"]
mod scripts;
#[path = "black_box/sessions.rs"]
mod sessions;
#[path = "black_box/settings.rs"]
mod settings;
#[path = "black_box/shutdown.rs"]
mod shutdown;
#[cfg(not(feature = "glommio"))]
#[path = "black_box/ssd.rs"]
mod ssd;
#[path = "black_box/start_stop.rs"]
mod start_stop;
#[path = "black_box/waits.rs"]
mod waits;
