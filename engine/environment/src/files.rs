//! The files on a node's disk.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use object_store::ObjectStore;

use crate::handle::Environment;
use crate::simulation::Simulation;

/// An open file whose reads, writes and syncs a simulation can delay, fail or undo.
#[derive(Debug)]
pub struct DataFile {
    /// The kernel's file, for its position and metadata.
    pub inner: File,
    simulation: Option<&'static dyn Simulation>,
}

impl Environment {
    /// Takes over an open file.
    pub fn file(self, inner: File) -> DataFile {
        DataFile { inner, simulation: self.simulation }
    }

    /// Runs a write of a library that does its own file I/O.
    pub fn write_with<T>(self, write: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.simulation.map_or(Ok(()), |simulation| simulation.await_disk(true)).and_then(|()| write())
    }

    /// The bucket that a simulation has in place of any other.
    pub fn simulated_bucket(self) -> Option<Arc<dyn ObjectStore>> {
        self.simulation.map(Simulation::bucket)
    }

    /// Opens a file of /proc or /sys. A simulated host has none.
    pub fn kernel_file(self, path: impl AsRef<Path>) -> Option<File> {
        if self.is_simulated() { None } else { File::open(path).ok() }
    }
}

impl DataFile {
    /// fdatasync(2).
    pub fn sync_data(&self) -> io::Result<()> {
        self.simulation.map_or_else(|| self.inner.sync_data(), |simulation| simulation.sync_file(&self.inner))
    }

    /// fsync(2).
    pub fn sync_all(&self) -> io::Result<()> {
        self.simulation.map_or_else(|| self.inner.sync_all(), |simulation| simulation.sync_file(&self.inner))
    }

    /// Another handle to the same file.
    pub fn try_clone(&self) -> io::Result<DataFile> {
        Ok(DataFile { inner: self.inner.try_clone()?, ..*self })
    }
}

impl Read for DataFile {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.simulation.map_or(Ok(()), |simulation| simulation.await_disk(false)).and_then(|()| self.inner.read(into))
    }
}

impl Write for DataFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.simulation {
            None => self.inner.write(bytes),
            Some(simulation) => simulation.write_file(&self.inner, bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
