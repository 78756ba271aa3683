//! A core's part in saving and loading snapshots, one slice per tick. Background threads do the file I/O.

pub mod load;
pub mod save;
