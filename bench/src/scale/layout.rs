//! Divides the machine's CPUs between the servers and the load.
//!
//! Where the counts allow it, the two sides get different physical cores, and a server uses a second hardware thread of
//! a physical core only when it has the first thread of all others.

use std::fs;
use std::io;

use harness::host;

/// A CPU that this process may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cpu {
    /// The lowest CPU of the same physical core.
    first_sibling: usize,
    id: usize,
}

/// Which CPUs run what.
#[derive(Debug, PartialEq, Eq)]
pub struct Layout {
    /// The core counts to measure: ascending, and starting with 1.
    pub counts: Vec<usize>,
    /// A server with N cores runs on the first N of these.
    pub server_cpus: Vec<usize>,
    /// One load thread runs on each of these.
    pub load_cpus: Vec<usize>,
}

/// The CPUs that this process may use.
pub fn allowed_cpus() -> io::Result<Vec<Cpu>> {
    let first_sibling = |id: usize| {
        let list = fs::read_to_string(format!("/sys/devices/system/cpu/cpu{id}/topology/thread_siblings_list")).ok()?;
        list.split([',', '-', '\n']).next()?.parse().ok()
    };
    Ok(host::allowed_cpus()?.into_iter().map(|id| Cpu { first_sibling: first_sibling(id).unwrap_or(id), id }).collect())
}

impl Layout {
    /// The layout for the `wanted` core counts; if empty, for powers of two up to half of `cpus`.
    ///
    /// # Errors
    /// A count exceeds the number of CPUs.
    pub fn new(mut cpus: Vec<Cpu>, wanted: &[usize]) -> io::Result<Layout> {
        let mut counts = wanted.to_vec();
        if counts.is_empty() {
            let limit = (cpus.len() / 2).max(2).min(cpus.len());
            counts.extend((0..=limit.ilog2()).map(|power| 1 << power).chain([limit]));
        }
        counts.push(1);
        counts.sort_unstable();
        counts.dedup();
        let largest = counts[counts.len() - 1];
        if largest > cpus.len() {
            return Err(io::Error::other(format!("--cores {largest}: only {} CPUs are available", cpus.len())));
        }
        cpus.sort_unstable();
        let (server, load) = cpus.split_at(largest.max(cpus.len() / 2));
        let load = if load.is_empty() { &server[server.len() / 2..] } else { load };
        let mut server = server.to_vec();
        server.sort_by_key(|cpu| (cpu.id != cpu.first_sibling, cpu.id));
        let ids = |cpus: &[Cpu]| cpus.iter().map(|cpu| cpu.id).collect();
        Ok(Layout { counts, server_cpus: ids(&server), load_cpus: ids(load) })
    }

    /// The smallest core count at which the server shares a CPU with the load.
    pub fn first_shared_count(&self) -> Option<usize> {
        let is_shared = |count: &usize| self.server_cpus[..*count].iter().any(|cpu| self.load_cpus.contains(cpu));
        self.counts.iter().copied().find(is_shared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `count` CPUs on `physical` cores, numbered as Linux does on x86.
    fn layout(count: usize, physical: usize, wanted: &[usize]) -> io::Result<Layout> {
        Layout::new((0..count).map(|id| Cpu { first_sibling: id % physical, id }).collect(), wanted)
    }

    #[test]
    fn counts_double_up_to_half_of_the_machine() {
        for (cpus, wanted, counts, shared) in [
            (1, &[][..], &[1][..], Some(1)),
            (2, &[], &[1, 2], Some(2)),
            (4, &[], &[1, 2], None),
            (24, &[], &[1, 2, 4, 8, 12], None),
            (8, &[6, 3, 6], &[1, 3, 6], None),
            (8, &[4, 8], &[1, 4, 8], Some(8)),
        ] {
            let layout = layout(cpus, cpus, wanted).unwrap();
            assert_eq!((layout.counts.as_slice(), layout.first_shared_count()), (counts, shared), "{cpus} {wanted:?}");
        }
        assert!(layout(2, 2, &[3]).is_err());
    }

    #[test]
    fn server_and_load_get_different_physical_cores() {
        let layout = layout(8, 4, &[]).unwrap();
        assert_eq!((layout.server_cpus, layout.load_cpus), (vec![0, 1, 4, 5], vec![2, 6, 3, 7]));
    }
}
