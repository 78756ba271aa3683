//! `pinion-tune probe`: reads and prints a host's description.
//!
//! ```text
//! processors, limits, nics, disks --read--> Facts --text--> a page for people, what hinders a cache at its end
//! io_uring (asked of the kernel) ----+        +---> JSON
//! ```
//!
//! Invariants
//! - Read-only. The ring that tests for io_uring is closed again.
//! - A missing, hidden or malformed file loses only its own facts.
//!
//! Absent on purpose: the host's name, addresses and serial numbers. The output may go into a bug report.

mod disks;
mod limits;
mod mounts;
mod nics;
mod problems;
mod processors;
mod ring;
mod speeds;
mod text;

use std::path::{Path, PathBuf};

use crate::facts::{HostLimits, HugePages, IoUring};
use crate::tree::Tree;
use crate::words;

pub(crate) use problems::{KERNEL_MIN, OPEN_FILES_MIN, costly_flaws, is_old, version};
pub use problems::{Problem, problems};
pub use text::text;

/// Maximum process entries searched for a service.
const PROCESSES_MAX: usize = 1 << 20;

/// Flags of the subcommand.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Print all facts as JSON
    #[arg(long)]
    json: bool,
    /// Read a copy of another host's sys and proc directories
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
}

/// Prints the host's description.
///
/// # Errors
/// One line that says what is wrong and how to fix it.
pub fn run(args: &Args) -> Result<(), String> {
    let facts = read(&open(&args.root)?);
    let shown = if args.json {
        serde_json::to_string_pretty(&facts).map_err(|error| error.to_string())? + "\n"
    } else {
        text(&facts, console::colors_enabled())
    };
    words::print(&shown)
}

/// Checks that `root` has a host's files.
pub(crate) fn open(root: &Path) -> Result<Tree, String> {
    if root != Path::new("/") && !root.join("sys").is_dir() && !root.join("proc").is_dir() {
        return Err(format!(
            "{} has neither sys nor proc: name the directory that they were copied into",
            root.display()
        ));
    }
    Ok(Tree::directory(root))
}

/// Reads a host's facts from its files. On the local host it also tries to create a ring.
pub fn read(tree: &Tree) -> HostLimits {
    let nodes = processors::nodes(tree);
    let cpus = processors::cpus(tree, &nodes);
    let (features, refusal) = if tree.is_here() { ring::ask() } else { Default::default() };
    HostLimits {
        kernel: tree.text("proc/sys/kernel/osrelease"),
        processor: processors::name(tree),
        offline: processors::offline(tree),
        limits: limits::read(tree),
        huge_pages: huge_pages(tree),
        nics: nics::read(tree),
        disks: disks::read(tree),
        io_uring: IoUring { disabled: tree.number("proc/sys/kernel/io_uring_disabled"), features, refusal },
        mitigations: processors::mitigations(tree),
        moves_memory: tree.number("proc/sys/kernel/numa_balancing").map(|mode: u32| mode != 0),
        swap_bytes: tree.text("proc/meminfo").and_then(|text| processors::bytes(&text, "SwapTotal:")),
        swappiness: tree.number("proc/sys/vm/swappiness"),
        moves_interrupts: runs(tree, "irqbalance"),
        cpus,
        nodes,
        // Last, after all reads.
        unreadable: tree.unreadable(),
    }
}

fn huge_pages(tree: &Tree) -> HugePages {
    let choice = |name| chosen(&tree.text(&format!("sys/kernel/mm/transparent_hugepage/{name}"))?);
    HugePages {
        transparent: choice("enabled"),
        defragments: choice("defrag"),
        in_shared_memory: choice("shmem_enabled"),
        bytes: tree.number("sys/kernel/mm/transparent_hugepage/hpage_pmd_size"),
        reserved_bytes: reserved_bytes(tree),
    }
}

/// Bytes in reserved huge pages of all sizes.
fn reserved_bytes(tree: &Tree) -> Option<u64> {
    const DIRECTORY: &str = "sys/kernel/mm/hugepages";
    let names = tree.names(DIRECTORY).into_iter();
    let bytes = names.filter_map(|name| {
        let kib: u64 = name.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse().ok()?;
        let count: u64 = tree.number(&format!("{DIRECTORY}/{name}/nr_hugepages"))?;
        kib.checked_mul(1024)?.checked_mul(count)
    });
    bytes.reduce(u64::saturating_add)
}

/// The word in brackets of `always [madvise] never`.
fn chosen(line: &str) -> Option<String> {
    let (_, rest) = line.split_once('[')?;
    Some(rest.split_once(']')?.0.to_owned())
}

/// True if a process of that name is running.
pub(crate) fn runs(tree: &Tree, name: &str) -> bool {
    let directories = tree.names("proc").into_iter().take(PROCESSES_MAX);
    let mut processes = directories.filter(|directory| directory.bytes().all(|byte| byte.is_ascii_digit()));
    processes.any(|process| tree.text(&format!("proc/{process}/comm")).as_deref() == Some(name))
}

/// The NUMA node of a device, or of its nearest ancestor that reports one.
fn node_of(tree: &Tree, device: &str) -> Option<usize> {
    /// Enough levels to get from a SCSI disk to its host adapter.
    const STEPS_MAX: usize = 8;
    let directories = (0..STEPS_MAX).map(|steps| format!("{device}{}", "/..".repeat(steps)));
    let number: i64 = directories.into_iter().find_map(|directory| tree.number(&format!("{directory}/numa_node")))?;
    // -1 means that the firmware does not report it.
    usize::try_from(number).ok()
}
