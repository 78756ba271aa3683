//! The script cache: the sources of all scripts and function libraries, shared by all cores.
//!
//! Each core compiles and keeps the code that it runs. It consults this cache only for a script that it has not seen,
//! and for SCRIPT and FUNCTION.
//!
//! Invariants
//! - Scripts from SCRIPT LOAD and libraries stay until they are removed. Of the scripts that came only from EVAL, the
//!   `EVALUATED_MAX` most recently used are kept.
//! - Source and compiled code are limited to shares of `script-memory-limit`. Beyond theirs, EVAL scripts are evicted,
//!   and SCRIPT LOAD and FUNCTION LOAD are refused.
//! - A core checks `is_removed` before it runs compiled code, so nothing runs after its removal.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use scripts::{Account, Flags, Registered};

use super::lock::ScriptLock;
use super::producers::Producers;
use super::short::ShortScripts;

/// Maximum number of cached scripts that came only from EVAL.
const EVALUATED_MAX: usize = 500;
/// The scripts that came only from EVAL may take this fraction of `script-memory-limit`.
const EVALUATED_DIVISOR: usize = 8;
/// Loaded scripts and libraries may take this fraction of `script-memory-limit`.
const LOADED_DIVISOR: usize = 2;

/// The SHA-1 of a script, as 40 lower-case hex digits.
pub(crate) type Digest = [u8; 40];

/// A cached script.
#[derive(Debug)]
pub(crate) struct Script {
    /// The source, as sent.
    pub body: Box<[u8]>,
    /// The flags of its shebang; `None` if it has no shebang.
    pub flags: Option<Flags>,
    /// The size of its compiled code on one core.
    pub compiled_bytes: usize,
    // Atomics, so that cores can record a use and check for removal without the cache's lock.
    used_us: AtomicU64,
    is_loaded: AtomicBool,
    is_removed: AtomicBool,
}

impl Script {
    /// A script that is not in the cache yet.
    pub fn new(body: &[u8], flags: Option<Flags>, compiled_bytes: usize, now_us: u64) -> Script {
        let (is_loaded, is_removed) = Default::default();
        Script { body: body.into(), flags, compiled_bytes, used_us: now_us.into(), is_loaded, is_removed }
    }

    /// True if it came from SCRIPT LOAD, and is therefore never evicted.
    pub fn is_loaded(&self) -> bool {
        self.is_loaded.load(Ordering::Relaxed)
    }

    /// Its size with its compiled code, in bytes.
    pub fn total_bytes(&self) -> usize {
        self.source_bytes() + self.compiled_bytes
    }

    fn source_bytes(&self) -> usize {
        self.body.len() + size_of::<Script>() + size_of::<Digest>()
    }

    /// True once it was removed.
    #[inline]
    pub fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Relaxed)
    }

    /// Records a use, for LRU eviction.
    #[inline]
    pub fn used(&self, now_us: u64) {
        if self.used_us.load(Ordering::Relaxed) != now_us {
            self.used_us.store(now_us, Ordering::Relaxed);
        }
    }
}

/// A library of functions.
#[derive(Debug)]
pub(crate) struct Library {
    /// Its name.
    pub name: Vec<u8>,
    /// The source as sent, including the shebang.
    pub code: Box<[u8]>,
    /// The functions that it registers. Their script numbers are only valid on the core that compiled them.
    pub functions: Vec<Registered>,
    /// The size of its compiled code and its initial state on one core.
    compiled_bytes: usize,
    is_removed: AtomicBool,
}

impl Library {
    /// A library that is not in the cache yet.
    pub fn new(name: Vec<u8>, code: &[u8], functions: Vec<Registered>, compiled_bytes: usize) -> Library {
        Library { name, code: code.into(), functions, compiled_bytes, is_removed: AtomicBool::new(false) }
    }

    /// Its size with its compiled code, in bytes.
    pub fn total_bytes(&self) -> usize {
        self.source_bytes() + self.compiled_bytes
    }

    fn source_bytes(&self) -> usize {
        self.code.len() + size_of::<Library>() + self.functions.iter().map(Registered::held_bytes).sum::<usize>()
    }

    /// True once it was removed.
    #[inline]
    pub fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
struct Entries {
    scripts: HashMap<Digest, Arc<Script>>,
    /// The scripts that came only from EVAL.
    evaluated: Vec<(Digest, Arc<Script>)>,
    evicted: u64,
    libraries: BTreeMap<Vec<u8>, Arc<Library>>,
    /// The sum of `source_bytes` over the scripts, and over the libraries.
    script_bytes: usize,
    library_bytes: usize,
    /// The sum of `total_bytes` over the loaded scripts, and over the libraries.
    loaded_total_bytes: usize,
    library_total_bytes: usize,
}

/// A handle to the script cache, shared by all cores.
#[derive(Clone, Debug, Default)]
pub struct ScriptCache {
    entries: Arc<Mutex<Entries>>,
    /// The memory of all cores' Lua states.
    pub(crate) account: Account,
    pub(crate) lock: ScriptLock,
    pub(crate) short_scripts: ShortScripts,
    pub(crate) producers: Producers,
}

/// Statistics for INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptCacheStats {
    pub scripts: usize,
    pub script_bytes: usize,
    pub evicted: u64,
    pub libraries: usize,
    pub functions: usize,
    pub library_bytes: usize,
}

impl ScriptCache {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().expect("the lock is not poisoned")
    }

    /// The script with this digest.
    pub(crate) fn script(&self, digest: &Digest) -> Option<Arc<Script>> {
        self.entries().scripts.get(digest).cloned()
    }

    /// The memory that scripting uses in the whole process, in bytes: all Lua states, the buffers of running scripts,
    /// and the cached sources.
    pub fn process_bytes(&self) -> usize {
        let entries = self.entries();
        self.account.bytes() + entries.script_bytes + entries.library_bytes
    }

    /// True if `bytes` more of loaded code stay within their share of `limit_bytes`, the `script-memory-limit`.
    pub(crate) fn has_room(&self, bytes: usize, limit_bytes: usize) -> bool {
        let entries = self.entries();
        entries.loaded_total_bytes + entries.library_total_bytes + bytes <= limit_bytes / LOADED_DIVISOR
    }

    /// Adds a script, or returns the cached one. Unless `is_loaded` is set, it may be evicted later, and evicts others
    /// to stay within its share of `limit_bytes`.
    pub(crate) fn add(&self, digest: Digest, script: Script, is_loaded: bool, limit_bytes: usize) -> Arc<Script> {
        let entries = &mut *self.entries();
        let known = entries.scripts.get(&digest).cloned();
        let is_new = known.is_none();
        let script = known.unwrap_or_else(|| Arc::new(script));
        if is_new {
            entries.script_bytes += script.source_bytes();
            entries.scripts.insert(digest, Arc::clone(&script));
        }
        if is_loaded && !script.is_loaded.swap(true, Ordering::Relaxed) {
            entries.loaded_total_bytes += script.total_bytes();
            entries.evaluated.retain(|(_, script)| !script.is_loaded());
        } else if is_new {
            entries.evict((limit_bytes / EVALUATED_DIVISOR).saturating_sub(script.total_bytes()));
            entries.evaluated.push((digest, Arc::clone(&script)));
        }
        script
    }

    /// Removes all scripts.
    pub(crate) fn clear_scripts(&self) {
        let mut entries = self.entries();
        (entries.evaluated, entries.script_bytes, entries.loaded_total_bytes) = (Vec::new(), 0, 0);
        let scripts = std::mem::take(&mut entries.scripts);
        scripts.into_values().for_each(|script| script.is_removed.store(true, Ordering::Relaxed));
    }

    /// The size of the library with this name, with its compiled code; 0 if there is none.
    pub(crate) fn library_bytes(&self, name: &[u8]) -> usize {
        self.entries().libraries.get(name).map_or(0, |library| library.total_bytes())
    }

    /// The library that defines this function, ignoring case.
    pub(crate) fn library_of(&self, function: &[u8]) -> Option<Arc<Library>> {
        let has_it =
            |library: &&Arc<Library>| library.functions.iter().any(|own| own.name.eq_ignore_ascii_case(function));
        self.entries().libraries.values().find(has_it).cloned()
    }

    /// All libraries, sorted by name.
    pub(crate) fn libraries(&self) -> Vec<Arc<Library>> {
        self.entries().libraries.values().cloned().collect()
    }

    /// Removes a library; false if there is none.
    pub(crate) fn remove_library(&self, name: &[u8]) -> bool {
        let mut entries = self.entries();
        let removed = entries.libraries.remove(name);
        entries.measure_libraries();
        removed.is_some_and(|library| {
            library.is_removed.store(true, Ordering::Relaxed);
            true
        })
    }

    /// True if there is a library of this name.
    pub(crate) fn has_library(&self, name: &[u8]) -> bool {
        self.entries().libraries.contains_key(name)
    }

    /// Adds libraries atomically. `replaces` overwrites libraries with the same names; `clears` removes all others.
    pub(crate) fn add_libraries(&self, new: Vec<Library>, replaces: bool, clears: bool) -> Result<(), String> {
        let mut entries = self.entries();
        let is_replaced = |name: &[u8]| clears || new.iter().any(|library| library.name == name);
        if !replaces
            && !clears
            && let Some(library) = new.iter().find(|library| entries.libraries.contains_key(&library.name))
        {
            return Err(format!("Library {} already exists", String::from_utf8_lossy(&library.name)));
        }
        let kept = entries.libraries.values().filter(|library| !is_replaced(&library.name));
        let mut names = names_of(kept.flat_map(|library| &library.functions));
        for function in new.iter().flat_map(|library| &library.functions) {
            if !names.insert(function.name.to_ascii_lowercase()) {
                return Err(format!("Function {} already exists", String::from_utf8_lossy(&function.name)));
            }
        }
        entries.libraries.retain(|name, library| {
            let is_removed_now = is_replaced(name);
            library.is_removed.store(is_removed_now, Ordering::Relaxed);
            !is_removed_now
        });
        entries.libraries.extend(new.into_iter().map(|library| (library.name.clone(), Arc::new(library))));
        entries.measure_libraries();
        Ok(())
    }

    /// Statistics for INFO.
    pub fn stats(&self) -> ScriptCacheStats {
        let entries = self.entries();
        ScriptCacheStats {
            scripts: entries.scripts.len(),
            script_bytes: entries.script_bytes,
            evicted: entries.evicted,
            libraries: entries.libraries.len(),
            functions: entries.libraries.values().map(|library| library.functions.len()).sum(),
            library_bytes: entries.library_bytes,
        }
    }
}

impl Entries {
    /// Evicts the least recently used of the scripts that came only from EVAL, until there is room for another one and
    /// they take at most `bytes_max`.
    fn evict(&mut self, bytes_max: usize) {
        let mut bytes: usize = self.evaluated.iter().map(|(_, script)| script.total_bytes()).sum();
        while self.evaluated.len() >= EVALUATED_MAX || bytes > bytes_max {
            let used_us = |index: &usize| self.evaluated[*index].1.used_us.load(Ordering::Relaxed);
            let Some(oldest) = (0..self.evaluated.len()).min_by_key(used_us) else { return };
            let (digest, script) = self.evaluated.remove(oldest);
            self.scripts.remove(&digest);
            script.is_removed.store(true, Ordering::Relaxed);
            bytes -= script.total_bytes();
            self.script_bytes -= script.source_bytes();
            self.evicted += 1;
        }
    }

    fn measure_libraries(&mut self) {
        self.library_bytes = self.libraries.values().map(|library| library.source_bytes()).sum();
        self.library_total_bytes = self.libraries.values().map(|library| library.total_bytes()).sum();
    }
}

fn names_of<'a>(functions: impl Iterator<Item = &'a Registered>) -> HashSet<Vec<u8>> {
    functions.map(|function| function.name.to_ascii_lowercase()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(number: u32) -> Digest {
        format!("{number:040}").into_bytes().try_into().expect("40 digits")
    }

    #[test]
    fn eval_scripts_are_evicted_in_lru_order() {
        let script_cache = ScriptCache::default();
        let add = |number, is_loaded, now_us| {
            script_cache.add(digest(number), Script::new(b"", None, 0, now_us), is_loaded, usize::MAX)
        };
        let first = add(0, false, 0);
        let loaded = add(1, true, 0);
        for number in 2..2000 {
            first.used(u64::from(number));
            add(number, false, u64::from(number));
        }
        assert_eq!(script_cache.stats().scripts, EVALUATED_MAX + 1);
        assert!(!first.is_removed() && !loaded.is_removed());
        assert!(script_cache.script(&digest(2)).is_none() && script_cache.script(&digest(1999)).is_some());
        // SCRIPT LOAD protects a script that came from EVAL.
        add(1999, true, 0);
        for number in 2000..3000 {
            add(number, false, u64::from(number));
        }
        assert!(script_cache.script(&digest(1999)).is_some() && first.is_removed());
        script_cache.clear_scripts();
        assert!(loaded.is_removed());
        assert_eq!(script_cache.stats().scripts, 0);
    }

    #[test]
    fn large_eval_scripts_are_evicted_sooner() {
        let script_cache = ScriptCache::default();
        for number in 0..20 {
            script_cache.add(digest(number), Script::new(&[0; 1000], None, 2000, number.into()), false, 80_000);
        }
        assert_eq!(script_cache.stats().scripts, 3);
        assert!((3000..4000).contains(&script_cache.process_bytes()));
    }

    #[test]
    fn libraries_are_added_atomically() {
        let script_cache = ScriptCache::default();
        let library = |name: &str, functions: &[&str]| {
            let registered = |name: &&str| Registered {
                name: name.as_bytes().to_vec(),
                description: None,
                flags: Flags::default(),
                script: 0,
            };
            Library::new(name.into(), b"", functions.iter().map(registered).collect(), 0)
        };
        assert_eq!(script_cache.add_libraries(vec![library("a", &["f"]), library("b", &["g"])], false, false), Ok(()));
        let (f, g) = (script_cache.library_of(b"F").expect("a"), script_cache.library_of(b"g").expect("b"));
        let refused = script_cache.add_libraries(vec![library("c", &["x"]), library("d", &["G"])], false, false);
        assert_eq!(refused, Err("Function G already exists".to_owned()));
        let refused = script_cache.add_libraries(vec![library("a", &["x"])], false, false);
        assert_eq!(refused, Err("Library a already exists".to_owned()));
        assert_eq!(script_cache.add_libraries(vec![library("a", &["x"])], true, false), Ok(()));
        assert!(f.is_removed() && !g.is_removed() && script_cache.library_of(b"f").is_none());
        assert_eq!(script_cache.add_libraries(vec![library("z", &["g"])], false, true), Ok(()));
        assert!(g.is_removed() && script_cache.libraries().len() == 1);
        assert!(script_cache.remove_library(b"z") && !script_cache.remove_library(b"z"));
    }
}
