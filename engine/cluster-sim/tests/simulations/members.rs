//! Simulated cluster nodes, and the steps that many tests share.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, thread};

use cluster_sim::kernel::HostId;
use cluster_sim::{Connection, Server, directory, simulate, wait_until};
use testkit::{query, run};

/// The slot of `k2`.
pub const SLOT: u16 = 449;
const SEED_VARIABLE: &str = "PINION_SIMULATED_SEED";

/// Runs the calling test in a simulation, in a process of its own for each seed. Returns the output of the last.
pub fn simulated(test: fn()) -> String {
    simulated_with_seeds(1, test)
}

/// Like `simulated`, with `count` seeds by default.
pub fn simulated_with_seeds(count: u64, test: fn()) -> String {
    if let Ok(seed) = env::var(SEED_VARIABLE) {
        simulate(seed.parse().expect("a number"), true, test);
        println!("the simulation has ended");
        std::process::exit(0);
    }
    let mut log = String::new();
    for seed in testkit::seeds(count) {
        let mut child = Command::new(env::current_exe().expect("the program has a path"));
        child.args(["--exact", "--include-ignored", "--nocapture"]).args(thread::current().name());
        let output = child.env(SEED_VARIABLE, seed.to_string()).output().expect("the program starts");
        log = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success() && log.contains("the simulation has ended"), "{log}");
    }
    log
}

pub fn free_port() -> u16 {
    thread_local!(static NEXT: Cell<u16> = const { Cell::new(7001) });
    NEXT.replace(NEXT.get() + 1)
}

/// Starts a server outside of any cluster, and waits until it has loaded its files.
pub fn standalone(directory: &Path, flags: &[&str]) -> (Server, Connection) {
    let server = Server::start(HostId::add(), free_port(), directory, flags);
    let mut client = server.client();
    wait_for_reply(&mut client, "DBSIZE", |reply| reply.starts_with("int"));
    (server, client)
}

#[track_caller]
pub fn wait_for_reply(client: &mut Connection, command: &str, is_expected: impl Fn(&str) -> bool) {
    wait_until(format!("{command} has the expected reply"), || is_expected(&run(client, command)));
}

/// The reply of the node that serves a command's key.
#[track_caller]
pub fn ask_owner(members: &[Member], command: &str) -> redis::Value {
    let mut reply = None;
    wait_until(format!("a node serves {command}"), || {
        reply = members.iter().find_map(|member| member.server.client().send(&[command]).pop()?.extract_error().ok());
        reply.is_some()
    });
    reply.expect("a node has answered")
}

/// A cluster node on a host of its own.
pub struct Member {
    pub server: Server,
    pub directory: PathBuf,
    pub more_flags: Vec<String>,
}

impl Member {
    pub fn start() -> Member {
        Member::start_with(&[])
    }

    pub fn start_with(more: &[&str]) -> Member {
        Member::start_in(directory(), more)
    }

    pub fn start_in(directory: PathBuf, more: &[&str]) -> Member {
        Member::start_on(free_port(), directory, more)
    }

    pub fn start_on(port: u16, directory: PathBuf, more: &[&str]) -> Member {
        let more_flags = Vec::from_iter(more.iter().chain(&["--cluster-enabled=yes"]).map(|flag| (*flag).to_owned()));
        let server = Server::start(HostId::add(), port, &directory, &more_flags);
        wait_until("it has loaded its files", || server.state().is_some_and(|state| !state.saves.is_loading()));
        Member { server, directory, more_flags }
    }

    pub fn id(&self) -> String {
        query(&mut self.server.client(), "CLUSTER MYID")
    }

    pub fn ask(&self, command: &str) -> String {
        run(&mut self.server.client(), command)
    }

    #[track_caller]
    pub fn wait_for_reply(&self, command: &str, is_expected: impl Fn(&str) -> bool) {
        wait_until(format!("{command} has the expected reply"), || is_expected(&self.ask(command)));
    }

    /// Starts the stopped node with a new cluster port.
    pub fn restart(&mut self) {
        self.more_flags.push(format!("--cluster-port={}", free_port()));
        self.start_again();
    }

    /// Starts the stopped node with its files, ports and flags.
    pub fn start_again(&mut self) {
        self.server = Server::start(self.server.process.host(), self.server.port, &self.directory, &self.more_flags);
    }
}

/// A cluster with one primary for each slot range. The ranges must cover all slots.
pub fn primaries<const COUNT: usize>(slots: [RangeInclusive<u16>; COUNT]) -> [Member; COUNT] {
    let members = slots.map(|slots| {
        let member = Member::start();
        assert_eq!(member.ask(&format!("CLUSTER ADDSLOTSRANGE {} {}", slots.start(), slots.end())), "ok");
        member
    });
    join(&members);
    members
}

/// Three primaries with a third of the slots each.
pub fn three_primaries() -> [Member; 3] {
    primaries([0..=5460, 5461..=10922, 10923..=16383])
}

/// Joins all nodes to the cluster of the first one.
pub fn join(members: &[Member]) {
    for member in &members[1..] {
        assert_eq!(member.ask(&format!("CLUSTER MEET 127.0.0.1 {}", members[0].server.port)), "ok");
    }
    for member in members {
        let known = format!("cluster_known_nodes:{}\\r", members.len());
        member.wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_state:ok") && info.contains(&known));
    }
}

/// Waits until all three nodes are voters, so that any one of them may fail.
pub fn wait_for_voters(members: &[Member; 3]) {
    members.iter().for_each(|member| member.wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_voters:3")));
}

/// Makes the last node a replica of the first, and waits until it is in sync.
pub fn replicate(members: &[Member]) {
    let (primary, replica) = (&members[0], &members[members.len() - 1]);
    assert_eq!(replica.ask(&format!("CLUSTER REPLICATE {}", primary.id())), "ok");
    primary.wait_for_reply("INFO replication", |info| info.contains("state=online"));
    let mut writer = primary.server.client();
    wait_until("the replica acknowledges a write", || {
        run(&mut writer, "SET {k2}first 1") == "ok" && run(&mut writer, "WAIT 1 100") == "int(1)"
    });
}

/// The primary of `k2`, another primary, and a replica of the first. Any one of them may fail.
pub fn replicated(flags: &[&str]) -> [Member; 3] {
    let members = [(); 3].map(|()| Member::start_with(flags));
    assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 8191"), "ok");
    assert_eq!(members[1].ask("CLUSTER ADDSLOTSRANGE 8192 16383"), "ok");
    join(&members);
    replicate(&members);
    wait_for_voters(&members);
    members
}

pub fn move_slot(from: &Member, to: &Member) {
    assert_eq!(from.ask(&format!("PINION MOVE-SLOTS {} {SLOT} {SLOT}", to.id())), "ok");
    wait_for_owner(from, to);
}

fn wait_for_owner(from: &Member, to: &Member) {
    from.wait_for_reply("EXISTS k2", |answer| answer.contains(&format!("{SLOT} 127.0.0.1:{}", to.server.port)));
    to.wait_for_reply("EXISTS k2", |answer| answer.starts_with("int"));
}
