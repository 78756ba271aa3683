//! The settings of a test node, shared by all its cores.

use std::sync::{Arc, Mutex, MutexGuard};

use cache::{Acl, CacheSettings, Config};

/// A shared handle to the settings.
#[derive(Clone)]
pub struct Settings {
    current: Arc<Mutex<CacheSettings>>,
    names: Vec<&'static str>,
    acl: Acl,
}

impl Settings {
    /// The defaults with a `maxmemory` of 64 MiB, followed by `changes`.
    pub fn new(changes: &[(&str, &str)]) -> Settings {
        let mut current = CacheSettings { maxmemory: 64 << 20, ..CacheSettings::default() };
        current.set(changes).expect("valid settings");
        Settings { names: current.names().to_vec(), acl: current.acl(), current: Arc::new(Mutex::new(current)) }
    }

    fn lock(&self) -> MutexGuard<'_, CacheSettings> {
        self.current.lock().expect("the lock is not poisoned")
    }
}

impl Config for Settings {
    fn cache_settings(&self) -> CacheSettings {
        self.lock().clone()
    }

    fn acl(&self) -> Acl {
        self.acl.clone()
    }

    fn names(&self) -> &[&'static str] {
        &self.names
    }

    fn get(&self, name: &str) -> Option<String> {
        self.lock().get(name)
    }

    fn set(&mut self, pairs: &[(&str, &str)]) -> Result<(), String> {
        self.lock().set(pairs)
    }
}
