//! Chooses the CPU of each core's thread.
//!
//! A thread is pinned if `cores` names its CPU, or if the threads occupy all CPUs that the process may use. Otherwise
//! the CPUs may be shared, and two containers that both pinned to the first would compete while the others were idle.

use settings::{Cores, Settings, cpus_text};

/// The CPUs in this thread's affinity mask.
pub(super) fn allowed_cpus() -> Vec<usize> {
    core_affinity::get_core_ids().unwrap_or_default().iter().map(|cpu| cpu.id).collect()
}

/// Returns the CPU of each core, or `None` for one that is not pinned.
///
/// # Errors
/// The process may not use a requested CPU, or `maxmemory` is too small for this many cores.
pub(super) fn choose(settings: &Settings, allowed: &[usize]) -> Result<Vec<Option<usize>>, String> {
    let count = settings.core_count();
    let (flag, pinned) = match &settings.cores {
        Cores::List(list) => ("--cores", Some(&list[..count])),
        Cores::Auto | Cores::All => ("--threads", Some(allowed).filter(|allowed| allowed.len() == count)),
    };
    if let Some(closed) = pinned.into_iter().flatten().find(|cpu| !allowed.contains(cpu)) {
        let open = cpus_text(allowed);
        return Err(format!(
            "--cores: core {closed} is not available to this process; choose from {open}, \
             or give a count with --threads"
        ));
    }
    if settings.maxmemory / (count as u64) < cache::MEMORY_PER_CORE_MIN {
        let least = cache::MEMORY_PER_CORE_MIN >> 20;
        return Err(format!(
            "{flag}: {count} cores share {} MiB, and each needs {least} MiB; name fewer, or raise --maxmemory",
            settings.maxmemory >> 20
        ));
    }
    Ok((0..count).map(|core| pinned.map(|cpus| cpus[core])).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(cores: Cores, threads: u32, allowed: &[usize]) -> Result<Vec<Option<usize>>, String> {
        choose(&Settings { cores, threads, maxmemory: 1 << 30, ..Settings::default() }, allowed)
    }

    #[test]
    fn threads_are_pinned_to_named_cpus_or_if_they_fill_the_affinity_mask() {
        assert_eq!(chosen(Cores::Auto, 1, &[0, 1, 2]), Ok(vec![None]));
        assert_eq!(chosen(Cores::Auto, 1, &[]), Ok(vec![None]));
        assert_eq!(chosen(Cores::Auto, 1, &[5]), Ok(vec![Some(5)]));
        assert_eq!(chosen(Cores::All, 2, &[4, 6]), Ok(vec![Some(4), Some(6)]));
        assert_eq!(chosen(Cores::All, 2, &[0, 1, 2, 3]), Ok(vec![None, None]), "under a CPU quota");
        assert_eq!(chosen(Cores::Auto, 3, &[0, 1]), Ok(vec![None; 3]));
        assert_eq!(chosen(Cores::List(vec![1, 2, 3]), 2, &[0, 1, 2, 3]), Ok(vec![Some(1), Some(2)]));
    }

    #[test]
    fn a_count_given_as_a_cpu_number_points_to_threads() {
        assert!(chosen(Cores::List(vec![4]), 1, &[0, 1, 2, 3]).unwrap_err().ends_with("a count with --threads"));
    }
}
