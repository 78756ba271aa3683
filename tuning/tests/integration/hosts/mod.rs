//! Fixture hosts: the /sys and /proc files of typical machines.
//!
//! Invariants
//! - Each fixture is realistic in how the firmware numbers CPUs, which caches are shared, and how drivers name
//!   interrupts.
//! - Each call builds a fresh tree, so tests do not affect each other.
//!
//! Absent on purpose: files that the probe does not read.

mod compose;

use compose::{Disk, Host, Nic, Process, Processor};
use tuning::tree::Tree;

/// All of them, by name.
pub fn all() -> Vec<(&'static str, Tree)> {
    vec![
        ("xeon_snc", xeon_snc()),
        ("epyc_2s", epyc_2s()),
        ("graviton", graviton()),
        ("small_vm", small_vm()),
        ("container", container()),
        ("laptop", laptop()),
        ("interleaved", interleaved()),
    ]
}

/// Two 32-core Xeons, each split into two NUMA nodes. Each socket has a disk, and the network card is on the second.
///
/// The processor still reports one last-level cache per socket.
pub fn xeon_snc() -> Tree {
    let mut host = Host::new("5.14.0-503.11.1.el9_5.x86_64");
    host.processor(&Processor {
        model: "Intel(R) Xeon(R) Gold 6448Y",
        sockets: 2,
        cores: 32,
        threads: 2,
        cores_per_cache: 32,
        cache_kib: 61_440,
        governor: Some("powersave"),
    });
    host.nodes(&["0-15,64-79", "16-31,80-95", "32-47,96-111", "48-63,112-127"], 128, |from, to| {
        if from == to {
            10
        } else if from / 2 == to / 2 {
            12
        } else {
            21
        }
    });
    // One interrupt per CPU, those of its own node first.
    let nearest = (32..48).chain(96..112).chain(48..64).chain(112..128);
    host.nic(&Nic {
        name: "ens3f0np0",
        address: "0000:98:00.0",
        node: 2,
        driver: "mlx5_core",
        speed_mbit: 100_000,
        is_up: true,
        queues: 64,
        first_irq: 410,
        interrupts: std::iter::once(("mlx5_async@pci:0000:98:00.0".to_owned(), "0-127".to_owned()))
            .chain(nearest.enumerate().map(|(i, cpu)| (format!("mlx5_comp{i}@pci:0000:98:00.0"), cpu.to_string())))
            .collect(),
    });
    let disk = Disk { model: "SAMSUNG MZQL23T8HCLS-00A07", sectors: 7_501_476_528, depth: 1023, ..Disk::default() };
    host.disk(&Disk { name: "nvme0n1", number: "259:0", node: 0, ..disk });
    host.disk(&Disk { name: "nvme1n1", number: "259:4", node: 3, ..disk });
    for (part, number) in [("nvme0n1p1", "259:1"), ("nvme0n1p2", "259:2"), ("nvme0n1p3", "259:3")] {
        host.partition("nvme0n1", part, number);
    }
    host.mapped("dm-0", "253:0", &["nvme0n1p3"]);
    host.mount("253:0", "/", "/", "xfs", "/dev/mapper/rhel-root");
    host.mount("259:2", "/", "/boot", "xfs", "/dev/nvme0n1p2");
    host.mount("259:1", "/", "/boot/efi", "vfat", "/dev/nvme0n1p1");
    host.mount("259:4", "/", "/var/lib/pinion", "xfs", "/dev/nvme1n1");
    host.mitigation("spectre_v2", "Mitigation: Enhanced / Automatic IBRS; IBPB: conditional; PBRSB-eIBRS: SW sequence");
    host.mitigation("meltdown", "Not affected");
    host.huge_pages("[always] madvise never", "always defer defer+madvise [madvise] never", 0);
    host.service("irqbalance");
    host.swap(4096);
    host.write("proc/sys/kernel/numa_balancing", "1");
    host.write("proc/sys/kernel/io_uring_disabled", "2");
    host.process(&Process {
        cpus: "0-127",
        locked: "8388608",
        open_files: "1024",
        cgroup: "/user.slice/session-4.scope",
    });
    host.tree()
}

/// Two 96-core EPYCs with 12 chiplets each, so every 8 cores share a cache. On the second node, two disks are combined
/// into one volume.
pub fn epyc_2s() -> Tree {
    let mut host = Host::new("6.8.0-45-generic");
    host.processor(&Processor {
        model: "AMD EPYC 9654 96-Core Processor",
        sockets: 2,
        cores: 96,
        threads: 2,
        cores_per_cache: 8,
        cache_kib: 32_768,
        governor: Some("performance"),
    });
    host.nodes(&["0-95,192-287", "96-191,288-383"], 384, |from, to| if from == to { 10 } else { 32 });
    for (port, name) in ["enp65s0f0np0", "enp65s0f1np1"].into_iter().enumerate() {
        let interrupt = |i: usize| (format!("ice-{name}-TxRx-{i}"), i.to_string());
        host.nic(&Nic {
            name,
            address: ["0000:41:00.0", "0000:41:00.1"][port],
            node: 0,
            driver: "ice",
            speed_mbit: if port == 0 { 100_000 } else { -1 },
            is_up: port == 0,
            queues: 96,
            first_irq: 300 + 100 * port,
            interrupts: std::iter::once((format!("ice-0000:41:00.{port}:misc"), "0-383".to_owned()))
                .chain((0..96).map(interrupt))
                .collect(),
        });
    }
    let disk = Disk { model: "KIOXIA KCD81RUG3T84", sectors: 7_501_476_528, depth: 1023, ..Disk::default() };
    host.disk(&Disk { name: "nvme0n1", number: "259:0", node: 0, ..disk });
    host.disk(&Disk { name: "nvme1n1", number: "259:3", node: 0, ..disk });
    host.disk(&Disk { name: "nvme2n1", number: "259:4", node: 1, ..disk });
    host.disk(&Disk { name: "nvme3n1", number: "259:5", node: 1, ..disk });
    host.partition("nvme0n1", "nvme0n1p1", "259:1");
    host.partition("nvme0n1", "nvme0n1p2", "259:2");
    host.mapped("md0", "9:0", &["nvme2n1", "nvme3n1"]);
    host.mount("259:2", "/", "/", "ext4", "/dev/nvme0n1p2");
    host.mount("259:1", "/", "/boot/efi", "vfat", "/dev/nvme0n1p1");
    host.mount("259:3", "/", "/srv/fast disk", "xfs", "/dev/nvme1n1");
    host.mount("9:0", "/", "/srv/cache", "ext4", "/dev/md0");
    host.mitigation("spec_rstack_overflow", "Mitigation: Safe RET");
    host.mitigation("spectre_v2", "Mitigation: Enhanced / Automatic IBRS; IBPB: conditional; STIBP: always-on");
    host.huge_pages("always [madvise] never", "always defer defer+madvise [madvise] never", 1024);
    host.write("proc/sys/kernel/numa_balancing", "0");
    host.write("proc/sys/kernel/io_uring_disabled", "0");
    let cgroup = "/system.slice/pinion.service";
    host.swap(0);
    host.process(&Process { cpus: "0-383", locked: "unlimited", open_files: "1048576", cgroup });
    host.tree()
}

/// A cloud Graviton2: 64 cores without SMT, one node, no frequency control, one network disk and one local one.
pub fn graviton() -> Tree {
    let mut host = Host::new("6.1.112-122.189.amzn2023.aarch64");
    host.processor(&Processor {
        model: "",
        sockets: 1,
        cores: 64,
        threads: 1,
        cores_per_cache: 64,
        cache_kib: 32_768,
        governor: None,
    });
    host.nodes(&["0-63"], 128, |_, _| 10);
    let queue = |i: usize| (format!("ens5-Tx-Rx-{i}"), i.to_string());
    host.nic(&Nic {
        name: "ens5",
        address: "0000:00:05.0",
        node: -1,
        driver: "ena",
        speed_mbit: -1,
        is_up: true,
        queues: 32,
        first_irq: 46,
        interrupts: std::iter::once(("ena-mgmnt@pci:0000:00:05.0".to_owned(), "0-63".to_owned()))
            .chain((0..32).map(queue))
            .collect(),
    });
    let disk = Disk { node: -1, ..Disk::default() };
    let model = "Amazon Elastic Block Store";
    host.disk(&Disk { name: "nvme0n1", number: "259:0", model, sectors: 67_108_864, depth: 31, ..disk });
    let model = "Amazon EC2 NVMe Instance Storage";
    host.disk(&Disk { name: "nvme1n1", number: "259:1", model, sectors: 3_710_937_500, depth: 1023, ..disk });
    host.partition("nvme0n1", "nvme0n1p1", "259:2");
    host.partition("nvme0n1", "nvme0n1p128", "259:3");
    host.mount("259:2", "/", "/", "xfs", "/dev/nvme0n1p1");
    host.mount("259:3", "/", "/boot/efi", "vfat", "/dev/nvme0n1p128");
    host.mitigation("spectre_v2", "Mitigation: CSV2, BHB");
    host.huge_pages("always [madvise] never", "always defer defer+madvise [madvise] never", 0);
    host.write("proc/sys/kernel/numa_balancing", "0");
    host.swap(0);
    let cgroup = "/user.slice/user-1000.slice/session-1.scope";
    host.process(&Process { cpus: "0-63", locked: "8388608", open_files: "65535", cgroup });
    host.tree()
}

/// A virtual machine of one CPU and 2 GiB.
pub fn small_vm() -> Tree {
    let mut host = Host::new("6.1.0-25-amd64");
    host.processor(&Processor {
        model: "QEMU Virtual CPU version 2.5+",
        sockets: 1,
        cores: 1,
        threads: 1,
        cores_per_cache: 1,
        cache_kib: 16_384,
        governor: None,
    });
    host.nodes(&["0"], 2, |_, _| 10);
    host.nic(&Nic {
        name: "ens3",
        address: "virtio0",
        node: -1,
        driver: "virtio_net",
        speed_mbit: -1,
        is_up: true,
        queues: 1,
        first_irq: 24,
        interrupts: ["virtio0-config", "virtio0-input.0", "virtio0-output.0"]
            .map(|name| (name.to_owned(), "0".to_owned()))
            .to_vec(),
    });
    let disk = Disk { sectors: 41_943_040, depth: 256, node: -1, scheduler: "[mq-deadline] none", ..Disk::default() };
    host.disk(&Disk { name: "vda", number: "254:0", is_rotational: true, ..disk });
    host.partition("vda", "vda1", "254:1");
    host.mount("254:1", "/", "/", "ext4", "/dev/vda1");
    host.mitigation("meltdown", "Mitigation: PTI");
    host.mitigation("mds", "Vulnerable: Clear CPU buffers attempted, no microcode; SMT Host state unknown");
    host.mitigation("spectre_v2", "Mitigation: Retpolines; STIBP: disabled; RSB filling; PBRSB-eIBRS: Not affected");
    host.huge_pages("[always] madvise never", "always defer defer+madvise [madvise] never", 0);
    host.swap(975);
    host.process(&Process { cpus: "0", locked: "65536", open_files: "1024", cgroup: "/system.slice/ssh.service" });
    host.tree()
}

/// A container that is limited to 2 of an EPYC's 32 cores and also has a CPU quota. NUMA nodes and interrupts are
/// hidden.
pub fn container() -> Tree {
    let mut host = Host::new("6.6.56+");
    host.processor(&Processor {
        model: "AMD EPYC 7543P 32-Core Processor",
        sockets: 1,
        cores: 32,
        threads: 2,
        cores_per_cache: 4,
        cache_kib: 32_768,
        governor: None,
    });
    host.write("proc/meminfo", "MemTotal:       263841220 kB\nMemFree:        102400000 kB\nSwapTotal:      0 kB");
    let disk = Disk { model: "Micron_7450_MTFDKCB3T8TFR", sectors: 7_501_476_528, depth: 1023, ..Disk::default() };
    host.disk(&Disk { name: "nvme0n1", number: "259:0", ..disk });
    host.partition("nvme0n1", "nvme0n1p1", "259:1");
    host.mount("0:412", "/", "/", "overlay", "overlay");
    host.mount("259:1", "/var/lib/docker/containers/5c1/hostname", "/etc/hostname", "ext4", "/dev/nvme0n1p1");
    host.mount("259:1", "/var/lib/docker/volumes/cache/_data", "/data", "ext4", "/dev/nvme0n1p1");
    host.huge_pages("always [madvise] never", "always defer defer+madvise [madvise] never", 0);
    host.write("proc/sys/kernel/io_uring_disabled", "2");
    host.process(&Process { cpus: "8-9,40-41", locked: "65536", open_files: "1048576", cgroup: "/" });
    host.write("sys/fs/cgroup/cpu.max", "250000 100000");
    host.write("sys/fs/cgroup/cpuset.cpus.effective", "8-9,40-41");
    host.write("sys/fs/cgroup/memory.max", "8589934592");
    host.tree()
}

/// A laptop with 6 performance cores of two threads each, two of which boost higher, and 8 efficiency cores.
pub fn laptop() -> Tree {
    let mut host = Host::new("6.12.9-amd64");
    host.processor(&Processor {
        model: "13th Gen Intel(R) Core(TM) i7-13700H",
        sockets: 1,
        cores: 20,
        threads: 1,
        cores_per_cache: 20,
        cache_kib: 24_576,
        governor: Some("powersave"),
    });
    for cpu in 0..20 {
        let directory = format!("sys/devices/system/cpu/cpu{cpu}");
        let mhz = match cpu {
            4..8 => 5000,
            0..12 => 4800,
            _ => 3700,
        };
        host.write(format!("{directory}/cpu_capacity"), 1024);
        host.write(format!("{directory}/cpufreq/cpuinfo_max_freq"), mhz * 1000);
        if cpu < 12 {
            host.write(format!("{directory}/topology/thread_siblings_list"), format!("{}-{}", cpu & !1, cpu | 1));
        }
    }
    host.nodes(&["0-19"], 32, |_, _| 10);
    host.nic(&Nic {
        name: "enp0s31f6",
        address: "0000:00:1f.6",
        node: -1,
        driver: "e1000e",
        speed_mbit: 1000,
        is_up: true,
        queues: 1,
        first_irq: 170,
        interrupts: vec![("enp0s31f6".to_owned(), "0-19".to_owned())],
    });
    let disk = Disk { model: "WD PC SN810", sectors: 2_000_409_264, depth: 1023, node: -1, ..Disk::default() };
    host.disk(&Disk { name: "nvme0n1", number: "259:0", ..disk });
    host.mount("259:0", "/", "/", "ext4", "/dev/nvme0n1");
    host.process(&Process { cpus: "0-19", locked: "8388608", open_files: "524288", cgroup: "/user.slice" });
    host.tree()
}

/// Two 8-core Xeons whose CPU numbers alternate between the sockets. Each socket has an SSD. The first has a slow
/// network card, and the second an mlx4 card whose two ports share their interrupts.
pub fn interleaved() -> Tree {
    let mut host = Host::new("6.1.0-25-amd64");
    host.processor(&Processor {
        model: "Intel(R) Xeon(R) CPU E5-2667 v4",
        sockets: 2,
        cores: 8,
        threads: 1,
        cores_per_cache: 8,
        cache_kib: 25_600,
        governor: None,
    });
    let sockets = ["0,2,4,6,8,10,12,14", "1,3,5,7,9,11,13,15"];
    for cpu in 0..16 {
        host.write(format!("sys/devices/system/cpu/cpu{cpu}/topology/physical_package_id"), cpu % 2);
        host.write(format!("sys/devices/system/cpu/cpu{cpu}/cache/index3/shared_cpu_list"), sockets[cpu % 2]);
    }
    host.nodes(&sockets, 64, |from, to| if from == to { 10 } else { 21 });
    let anywhere = |name: String| (name, "0-15".to_owned());
    let mut nic = Nic {
        name: "eno1",
        address: "0000:01:00.0",
        node: 0,
        driver: "igb",
        speed_mbit: 1000,
        is_up: true,
        queues: 2,
        first_irq: 40,
        interrupts: (0..2).map(|i| anywhere(format!("eno1-TxRx-{i}"))).collect(),
    };
    host.nic(&nic);
    let vectors = (1..=8).map(|i| format!("mlx4-{i}@0000:82:00.0"));
    nic.interrupts = std::iter::once("mlx4-async@pci:0000:82:00.0".to_owned()).chain(vectors).map(anywhere).collect();
    nic = Nic {
        address: "0000:82:00.0",
        node: 1,
        driver: "mlx4_core",
        speed_mbit: 40_000,
        queues: 4,
        first_irq: 60,
        ..nic
    };
    for name in ["ens2", "ens2d1"] {
        nic.name = name;
        host.nic(&nic);
        // A vector that the driver has not put to use.
        host.write(format!("sys/class/net/{name}/device/msi_irqs/69"), "msix");
    }
    let disk = Disk { model: "INTEL SSDPE2KX020T8", sectors: 3_907_029_168, depth: 1023, ..Disk::default() };
    for (node, name, number) in [(0, "nvme0n1", "259:0"), (1, "nvme1n1", "259:1")] {
        host.disk(&Disk { name, number, node, ..disk });
        host.mount(number, "/", &format!("/mnt/ssd{node}"), "xfs", &format!("/dev/{name}"));
    }
    host.process(&Process { cpus: "0-15", locked: "8388608", open_files: "524288", cgroup: "/user.slice" });
    host.tree()
}

/// Two 32-core EPYCs with four NUMA nodes each (NPS4). Each socket has an SSD, and the first has the network card.
///
/// Only the manual's picture uses it.
pub fn epyc_nps4() -> Tree {
    let mut host = Host::new("6.8.0-45-generic");
    host.processor(&Processor {
        model: "AMD EPYC 7543 32-Core Processor",
        sockets: 2,
        cores: 32,
        threads: 2,
        cores_per_cache: 4,
        cache_kib: 32_768,
        governor: None,
    });
    let nodes: Vec<String> = (0..64).step_by(8).map(|at| format!("{at}-{},{}-{}", at + 7, at + 64, at + 71)).collect();
    let distance = |from: usize, to: usize| match from ^ to {
        0 => 10,
        1..4 => 12,
        _ => 32,
    };
    host.nodes(&Vec::from_iter(nodes.iter().map(String::as_str)), 64, distance);
    host.nic(&Nic {
        name: "ens1f0",
        address: "0000:41:00.0",
        node: 1,
        driver: "mlx5_core",
        speed_mbit: 100_000,
        is_up: true,
        queues: 32,
        first_irq: 200,
        interrupts: (0..32).map(|i| (format!("mlx5_comp{i}@pci:0000:41:00.0"), i.to_string())).collect(),
    });
    let disk = Disk { model: "KIOXIA KCD81RUG3T84", sectors: 7_501_476_528, depth: 1023, ..Disk::default() };
    for (index, (node, name, number)) in [(0, "nvme0n1", "259:0"), (5, "nvme1n1", "259:1")].into_iter().enumerate() {
        host.disk(&Disk { name, number, node, ..disk });
        host.mount(number, "/", &format!("/mnt/ssd{index}"), "xfs", &format!("/dev/{name}"));
    }
    host.tree()
}
