//! Host plans (`--plan`): memory is placed as planned, and INFO agrees with the kernel.

use std::fs;

use testkit::{Server, free_port, two_cores, wait_until};

const VALUES: u64 = 4000;
const LARGE_VALUES: u64 = 20;
const LARGE_BYTES: usize = 1 << 20;
/// The server does not survey its pages again for a smaller change.
const SLACK_BYTES: u64 = 1 << 20;

/// Sum of a field such as `local_bytes=` over all cores of INFO numa.
fn sum(info: &str, field: &str) -> u64 {
    let values = info.split([',', '\r']).filter_map(|part| part.strip_prefix(field));
    values.map(|value| value.parse::<u64>().expect("a number")).sum()
}

/// The bytes that the kernel reports as bound to a NUMA node: the total, and the part in huge pages.
fn bound_bytes(pid: u32) -> (u64, u64) {
    let read = |name: &str| fs::read_to_string(format!("/proc/{pid}/{name}")).expect("the server is running");
    let (maps, details) = (read("numa_maps"), read("smaps"));
    let mut bytes = (0, 0);
    for line in maps.lines().filter(|line| line.contains(" bind:")) {
        let number =
            |name: &str| line.split_once(name).and_then(|(_, rest)| rest.split(' ').next()?.parse::<u64>().ok());
        bytes.0 += number("anon=").unwrap_or(0) * 1024 * number("kernelpagesize_kB=").unwrap_or(0);
        let start = line.split(' ').next().expect("an address");
        let mut details = details.lines().skip_while(|line| !line.starts_with(&format!("{start}-")));
        let huge = details.find_map(|line| line.strip_prefix("AnonHugePages:")).expect("every mapping has this field");
        bytes.1 += huge.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") * 1024;
    }
    bytes
}

#[test]
#[ignore = "needs mbind(2), which most containers forbid"]
fn memory_is_bound_as_planned_and_info_agrees_with_the_kernel() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("plan.toml");
    let cores: Vec<String> = two_cores().split(',').map(|cpu| format!("[[core]]\ncpu = {cpu}\n")).collect();
    fs::write(&file, format!("version = 1\n{}[memory]\nbind = true\n", cores.concat())).unwrap();
    let flags = ["--plan", file.to_str().unwrap()];
    let server = Server::start(&flags);
    let mut client = server.client();
    let mut pipeline = redis::pipe();
    (0..VALUES).for_each(|key| _ = pipeline.set(key, &[7u8; 1000]).ignore());
    (0..LARGE_VALUES).for_each(|key| _ = pipeline.set(format!("large:{key}"), vec![7u8; LARGE_BYTES]).ignore());
    (0..VALUES).for_each(|field| _ = pipeline.hset("hash", field, &[7u8; 1000]).ignore());
    pipeline.exec(&mut client).unwrap();
    let data_bytes = 2000 * VALUES + LARGE_VALUES * LARGE_BYTES as u64;
    // The server samples once a second, while the kernel may still be moving pages.
    wait_until("INFO numa agrees with the kernel", || {
        let info: String = redis::cmd("INFO").arg("numa").query(&mut client).unwrap();
        let reported = (sum(&info, "local_bytes=") + sum(&info, "remote_bytes="), sum(&info, "huge_bytes="));
        let counted = bound_bytes(server.pid());
        let agrees = reported.0.abs_diff(counted.0) < SLACK_BYTES && reported.1 == counted.1 && counted.0 > data_bytes;
        if agrees {
            assert_eq!(info.matches("cpu=").count(), cores.len(), "{info}");
            assert_eq!(sum(&info, "remote_bytes="), 0, "bound memory is on its node: {info}");
        }
        agrees
    });
}

#[test]
#[ignore = "needs a kernel with NUMA support"]
fn a_plan_for_another_host_is_refused_with_the_difference() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("plan.toml");
    fs::write(&file, "version = 1\n[[node]]\nnumber = 700\ncpus = \"0\"\n[[core]]\ncpu = 0\n").unwrap();
    let refused = Server::try_start(free_port(), &["--plan", file.to_str().unwrap()]).err().unwrap();
    assert!(refused.stderr.contains("is for another host: there is no node 700; "), "{}", refused.stderr);
    assert_eq!(refused.stderr.lines().count(), 1);
}
