//! Host limits: the installed memory and CPUs, or less if a cgroup limits the process.
//!
//! In both cgroup versions, every group on the path from the root to the process's own applies, so the lowest limit
//! wins. In a container that path may be the host's and not exist under the mount point. The root of the mount is then
//! the container's own group, and holds the limit.
//!
//! Absent on purpose: file I/O. The caller passes a reader, so a test is a table of paths and contents.

use std::path::{Path, PathBuf};

/// Reads a whole file as text; `None` if it is missing or not UTF-8.
pub type ReadText<'a> = &'a dyn Fn(&Path) -> Option<String>;

/// The limits of the host that settings depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostLimits {
    /// Memory that this process may use, in bytes.
    pub memory_bytes: u64,
    /// The open file limit minus `DESCRIPTORS_RESERVED`.
    pub clients_max: u32,
    /// The CPUs that the affinity mask and the CPU quota allow; at least one.
    pub cpus: u32,
}

/// The files that limit a cgroup's memory: two in version 2, one in version 1.
const MEMORY_BOUNDS: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];

/// The value of `vm.overcommit_memory` that disables overcommit.
const NO_OVERCOMMIT: &str = "2";

/// Memory that this process may use, in bytes; `None` if `/proc/meminfo` cannot be parsed.
pub fn memory_allowed(read: ReadText<'_>) -> Option<u64> {
    let host = read(Path::new("/proc/meminfo"))?;
    let mut least = size_in(&host, "MemTotal:")?;
    if read(Path::new("/proc/sys/vm/overcommit_memory")).is_some_and(|mode| mode.trim() == NO_OVERCOMMIT) {
        // The commit limit applies to all processes together, even to memory that they never touch.
        least = least.min(size_in(&host, "CommitLimit:").unwrap_or(u64::MAX));
    }
    Some(cgroups("memory", read).iter().filter_map(|directory| memory_bound(directory, read)).fold(least, u64::min))
}

/// The whole CPUs that the cgroups' quotas allow, but at least one; `None` without a quota. It rounds down, because
/// threads that exceed a quota are all stopped until its next period.
pub fn cpu_quota(read: ReadText<'_>) -> Option<u32> {
    let quota = |directory: &PathBuf| {
        let file = |name| read(&directory.join(name));
        let text = file("cpu.max").or_else(|| Some(file("cpu.cfs_quota_us")? + " " + &file("cpu.cfs_period_us")?))?;
        // No quota is `max` in version 2, and -1 in version 1.
        let mut numbers = text.split_whitespace().map(|word| word.parse::<u64>().ok());
        numbers.next()??.checked_div(numbers.next()??)
    };
    cgroups("cpu", read).iter().filter_map(quota).min().map(|cpus| cpus.clamp(1, u32::MAX.into()) as u32)
}

/// The cgroup directories in which `controller` may limit this process: its own groups and all their ancestors.
pub fn cgroups(controller: &str, read: ReadText<'_>) -> Vec<PathBuf> {
    let mut directories = Vec::new();
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let (mounts, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            // Version 2: one tree for all controllers.
            ["0", "", group] => (vec!["", "unified"], group),
            [_, names, group] if names.split(',').any(|name| name == controller) => (vec![controller], group),
            _ => continue,
        };
        for directory in Path::new(group.trim_start_matches('/')).ancestors() {
            directories.extend(mounts.iter().map(|mount| Path::new("/sys/fs/cgroup").join(mount).join(directory)));
        }
    }
    directories
}

/// The memory limit of one cgroup, in bytes; `None` for `max`.
pub fn memory_bound(directory: &Path, read: ReadText<'_>) -> Option<u64> {
    MEMORY_BOUNDS.iter().filter_map(|file| read(&directory.join(file))?.trim().parse().ok()).min()
}

/// A size in `/proc/meminfo`, in bytes.
pub fn size_in(meminfo: &str, name: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMINFO: &str = "MemTotal:       16000000 kB\nMemFree:         1000000 kB\nCommitLimit:     8000000 kB\n";
    const INSTALLED: u64 = 16_000_000 * 1024;

    fn check(cgroup: &str, files: &[(&str, &str)], expected: Option<u64>) {
        let read = |path: &Path| match path.to_str().unwrap() {
            "/proc/meminfo" => Some(MEMINFO.to_string()),
            "/proc/self/cgroup" => Some(cgroup.to_string()),
            path => files.iter().find(|(name, _)| *name == path).map(|(_, text)| text.to_string()),
        };
        assert_eq!(memory_allowed(&read), expected, "{cgroup} {files:?}");
    }

    #[test]
    fn without_a_cgroup_limit_all_memory_is_allowed() {
        check("", &[], Some(INSTALLED));
        check("0::/\n", &[], Some(INSTALLED));
        check("0::/user.slice\n", &[("/sys/fs/cgroup/user.slice/memory.max", "max\n")], Some(INSTALLED));
    }

    #[test]
    fn the_lowest_cpu_quota_counts_in_whole_cpus() {
        let quota = |cgroup: &str, files: &[(&str, &str)]| {
            cpu_quota(&|path: &Path| match path.to_str().unwrap().strip_prefix("/sys/fs/cgroup/") {
                Some(path) => files.iter().find(|(name, _)| *name == path).map(|(_, text)| text.to_string()),
                None => Some(cgroup.to_string()),
            })
        };
        assert_eq!(quota("0::/a\n", &[("a/cpu.max", "max 100000\n")]), None);
        assert_eq!(quota("0::/\n", &[("cpu.max", "50000 100000\n")]), Some(1));
        assert_eq!(quota("0::/a/b\n", &[("a/b/cpu.max", "800000 100000"), ("a/cpu.max", "250000 100000")]), Some(2));
        let period = ("cpu/cpu.cfs_period_us", "100000\n");
        assert_eq!(quota("4:cpu,cpuacct:/docker/1\n", &[("cpu/cpu.cfs_quota_us", "300000\n"), period]), Some(3));
        assert_eq!(quota("4:cpu,cpuacct:/\n", &[("cpu/cpu.cfs_quota_us", "-1\n"), period]), None);
    }

    #[test]
    fn cgroup_v2_applies_every_limit_on_the_path() {
        let own = ("/sys/fs/cgroup/a/b/memory.max", "3000000000\n");
        let parent = ("/sys/fs/cgroup/a/memory.max", "2000000000\n");
        check("0::/a/b\n", &[own], Some(3_000_000_000));
        check("0::/a/b\n", &[own, parent], Some(2_000_000_000));
        check("0::/a/b\n", &[own, ("/sys/fs/cgroup/a/b/memory.high", "1000000000\n")], Some(1_000_000_000));
        check("0::/\n", &[("/sys/fs/cgroup/memory.max", "536870912\n")], Some(536_870_912));
    }

    #[test]
    fn cgroup_v1_uses_the_memory_controller() {
        let cgroup = "9:name=systemd:/\n4:cpu,memory:/docker/x\n0::/\n";
        check(cgroup, &[("/sys/fs/cgroup/memory/docker/x/memory.limit_in_bytes", "1073741824\n")], Some(1 << 30));
        check(cgroup, &[("/sys/fs/cgroup/memory/memory.limit_in_bytes", "1073741824\n")], Some(1 << 30));
        check(cgroup, &[("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n")], Some(INSTALLED));
    }

    #[test]
    fn hybrid_hosts_use_the_unified_mount() {
        check("0::/x\n", &[("/sys/fs/cgroup/unified/x/memory.max", "1073741824\n")], Some(1 << 30));
    }

    #[test]
    fn group_outside_the_mount_uses_the_root_limit() {
        check("0::/../../host\n", &[("/sys/fs/cgroup/memory.max", "1073741824\n")], Some(1 << 30));
    }

    #[test]
    fn limit_above_installed_memory_is_ignored() {
        check("0::/\n", &[("/sys/fs/cgroup/memory.max", "99999999999999\n")], Some(INSTALLED));
    }

    #[test]
    fn strict_overcommit_applies_the_commit_limit() {
        for (mode, expected) in [("0\n", INSTALLED), ("1\n", INSTALLED), ("2\n", INSTALLED / 2)] {
            check("", &[("/proc/sys/vm/overcommit_memory", mode)], Some(expected));
        }
    }

    #[test]
    fn unreadable_meminfo_gives_no_limit() {
        assert_eq!(memory_allowed(&|_| None), None);
        assert_eq!(memory_allowed(&|_| Some("nonsense".into())), None);
        assert_eq!(size_in("MemTotal: 1 MB\n", "MemTotal:"), None);
    }
}
