//! Gives back the pages of the executable that only the start has used, such as relocations and the settings parser.
#![allow(unsafe_code)]

use rustix::mm::{Advice, madvise};

/// Unmaps the executable's code and constants. Those that are needed again come back from the page cache.
pub fn release() -> Option<()> {
    let (maps, path) = (std::fs::read_to_string("/proc/self/maps").ok()?, std::env::current_exe().ok()?);
    for line in maps.lines().filter(|line| path.to_str().is_some_and(|path| line.ends_with(path))) {
        // Later read-only mappings have been changed by relocation.
        if let [range, "r-xp", ..] | [range, "r--p", "00000000", ..] = Vec::from_iter(line.split(' '))[..] {
            let (start, end) = range.split_once('-')?;
            let [start, end] = [start, end].map(|address| usize::from_str_radix(address, 16).ok());
            // SAFETY: the mapping was never writable, so its pages are read again from the file with the same content.
            unsafe { madvise(std::ptr::without_provenance_mut(start?), end? - start?, Advice::LinuxDontNeed) }.ok()?;
        }
    }
    Some(())
}
