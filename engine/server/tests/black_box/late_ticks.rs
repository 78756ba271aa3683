//! Each planted cause of late ticks gets its time, and `realtime-priority` cannot keep a CPU to itself.
//!
//! Other tests add waits on the run queue, so these check the planted cause's time, and not its rank.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use redis::Connection;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use testkit::{Server, info_field, query, run, wait_until};

use crate::ctl::ctl;

fn busy_script(client: &mut Connection) {
    redis::cmd("EVAL").arg("for i = 1, 3e6 do end").arg(0).exec(client).unwrap();
}

/// Repeats `plant` until a cause has 20 ms. Returns LATENCY DOCTOR's report.
fn plant_until(client: &mut Connection, cause: &str, mut plant: impl FnMut(&mut Connection)) -> String {
    let field = format!("pinion_late_{}_us", cause.replace('-', "_"));
    let late_us = |client: &mut Connection| info_field(client, &field).parse::<u64>().unwrap();
    let before_us = late_us(client);
    run(client, "LATENCY RESET");
    wait_until(format!("ticks are late because of {cause}"), || {
        plant(client);
        late_us(client) > before_us + 20_000
    });
    query(client, "LATENCY DOCTOR")
}

/// A server whose only core is pinned to the returned CPU.
fn start_pinned(flags: &[&str]) -> (Server, usize) {
    let allowed = sched_getaffinity(None).unwrap();
    let cpu = (0..CpuSet::MAX_CPU).find(|cpu| allowed.is_set(*cpu)).unwrap();
    (Server::start(&[&["--threads", "1", "--cores", &cpu.to_string()], flags].concat()), cpu)
}

#[test]
fn a_slow_script_is_named_with_its_client() {
    let server = Server::start(&[]);
    let mut client = server.client();
    let report = plant_until(&mut client, "own-work", busy_script);
    let id: u64 = query(&mut client, "CLIENT ID");
    assert!(report.contains("own-work: ") && report.contains("EVAL ran in "), "{report}");
    assert!(report.contains(&format!("(client id={id} addr=")), "{report}");
    wait_until("pinion-ctl names it", || ctl(&server, "doctor").stdout.contains(&format!("EVAL of client {id}")));
}

#[test]
fn page_faults_are_named() {
    let server = Server::start(&["--maxmemory", "512mb"]);
    let copy =
        "redis.call('SETRANGE', KEYS[1], 0, 'a') redis.call('SETRANGE', KEYS[1], 3e7, 'a') redis.call('DEL', KEYS[1])";
    let fault = |client: &mut Connection| redis::cmd("EVAL").arg(copy).arg(1).arg("key").exec(client).unwrap();
    let report = plant_until(&mut server.client(), "page-faults", fault);
    assert!(report.contains("page-faults: ") && report.contains("Turn off swap"), "{report}");
}

#[test]
fn a_cpu_hog_is_named_as_the_run_queue() {
    let ((server, cpu), has_ended) = (start_pinned(&[]), AtomicBool::new(false));
    let report = thread::scope(|scope| {
        scope.spawn(|| {
            let mut only = CpuSet::new();
            only.set(cpu);
            sched_setaffinity(None, &only).unwrap();
            while !has_ended.load(Ordering::Relaxed) {
                std::hint::spin_loop();
            }
        });
        let report = scope.spawn(|| plant_until(&mut server.client(), "run-queue", busy_script)).join();
        has_ended.store(true, Ordering::Relaxed);
        report.unwrap()
    });
    assert!(report.contains("run-queue: ") && report.contains("realtime-priority"), "{report}");
}

#[test]
fn a_frozen_core_is_named_by_the_cores_that_wait_for_it() {
    let server = Server::start(&["--threads", "4", "--enable-debug-command", "yes"]);
    let mut sleeper = server.client();
    let report = plant_until(&mut server.client(), "other-core", |client| {
        thread::scope(|scope| {
            let frozen = scope.spawn(|| run(&mut sleeper, "DEBUG SLEEP 0.1"));
            while !frozen.is_finished() {
                run(client, "MGET a b c d e f g h i j k l m n o p");
            }
        });
    });
    assert!(report.contains("other-core: ") && report.contains("DEBUG ran in "), "{report}");
}

#[test]
#[ignore = "needs root"]
fn a_cpu_quota_is_named() {
    let (version_1, name) = (Path::new("/sys/fs/cgroup/cpu"), format!("pinion-test-{}", std::process::id()));
    let (group, file, quota) = match version_1.join("cpu.cfs_quota_us").exists() {
        true => (version_1.join(name), "cpu.cfs_quota_us", "20000"),
        false => (Path::new("/sys/fs/cgroup").join(name), "cpu.max", "20000 100000"),
    };
    fs::create_dir(&group).unwrap();
    let server = Server::start_under(&format!("echo $$ > {}/cgroup.procs", group.display()), &[], &[]);
    fs::write(group.join(file), quota).unwrap();
    let report = plant_until(&mut server.client(), "cpu-quota", busy_script);
    drop(server);
    fs::remove_dir(&group).unwrap();
    assert!(report.lines().nth(1).unwrap().starts_with("  cpu-quota: "), "{report}");
}

#[test]
#[ignore = "needs root"]
fn a_core_has_realtime_priority_unless_it_takes_its_whole_cpu() {
    let (server, _) = start_pinned(&["--realtime-priority", "7", "--busy-reply-threshold", "10"]);
    // The real-time priority is the 40th field.
    let priorities = || {
        let stats = fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap();
        let stats = stats.filter_map(|task| fs::read_to_string(task.unwrap().path().join("stat")).ok());
        let priority = |stat: String| Some(stat.rsplit_once(") ")?.1.split(' ').nth(37)?.parse::<u8>().unwrap());
        let mut all = Vec::from_iter(stats.filter_map(priority).filter(|priority| *priority > 0));
        all.sort_unstable();
        all
    };
    wait_until("the core has the priority", || priorities() == [7, 8]);
    let mut looping = server.connect();
    std::io::Write::write_all(&mut looping, b"EVAL \"while true do end\" 0\r\n").unwrap();
    wait_until("the core has lost it", || priorities() == [8]);
    wait_until("the script is killed", || run(&mut server.client(), "SCRIPT KILL") == "ok");
    wait_until("the core has it again", || priorities() == [7, 8]);
}
