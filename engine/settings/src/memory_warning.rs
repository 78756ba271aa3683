//! The warning about a memory limit that the host cannot keep.

use crate::{HostLimits, Settings, human_bytes};

impl Settings {
    /// A warning if `maxmemory`, with the memory that lies outside it, exceeds the host's memory.
    pub(crate) fn memory_warning(&self, limits: &HostLimits) -> Option<String> {
        /// An allowance for the kernel's socket buffers and page tables, which a cgroup counts too.
        const KERNEL_DIVISOR: u64 = 32;
        /// Below this, a cluster node cannot keep to its limit.
        const CLUSTER_BYTES_MIN: u64 = 96 << 20;
        let (limit, host) = (human_bytes(self.maxmemory), human_bytes(limits.memory_bytes));
        if self.maxmemory > limits.memory_bytes {
            return Some(format!(
                "maxmemory is {limit}, but this host or its cgroup allows only {host}: \
                 the kernel may kill the server before the limit is reached; lower it, or set 0 to use half"
            ));
        }
        if self.cluster_enabled && self.maxmemory < CLUSTER_BYTES_MIN {
            return Some(format!(
                "maxmemory is {limit}, but a cluster node needs about 60 MiB without any data, and will exceed the \
                 limit; raise it to 128mb or more"
            ));
        }
        let (script_bytes, kernel_bytes) =
            (self.for_cache().script_bytes_max(limits.memory_bytes), self.maxmemory / KERNEL_DIVISOR);
        let total_bytes = self.maxmemory + script_bytes + kernel_bytes;
        (total_bytes > limits.memory_bytes).then(|| {
            let [total, scripts, kernel] = [total_bytes, script_bytes, kernel_bytes].map(human_bytes);
            format!(
                "the server may need {total} (maxmemory {limit}, scripts {scripts}, socket buffers {kernel}), but this \
                 host or its cgroup allows only {host}: the kernel may kill it; lower maxmemory or script-memory-limit"
            )
        })
    }
}
