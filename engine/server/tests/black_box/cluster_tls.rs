//! TLS between the nodes of a cluster, and the ports that its TLS clients are sent to.

use client::Connection;
use testkit::{Authority, Gate, Server, TlsFiles, free_port, path_text, query, run, wait_until};

use crate::cluster::{Member, join, replicate, wait_for_voters};
use crate::tls::open;

/// A proxy that records what passes through it.
fn tap_before(target: u16) -> Gate {
    let tap = Gate::before(target);
    tap.record();
    tap
}

fn has_seen(tap: &Gate, text: &str) -> bool {
    String::from_utf8_lossy(&tap.recorded()).contains(text)
}

fn start(files: &TlsFiles, requirement: &str, more: &[&str]) -> Member {
    Member::start_with(&[&files.flags()[..], &["--tls-cluster", requirement, "--cluster-proxy", "yes"], more].concat())
}

/// Forms a cluster whose nodes reach each other through taps, and makes it replicate, forward, migrate and fail over.
/// Returns whether a key, a value or a command was visible.
fn leaks(requirements: [&str; 3]) -> bool {
    let authority = Authority::default();
    let files = authority.issue("node");
    let members = requirements.map(|requirement| start(&files, requirement, &[]));
    let taps = members.each_ref().map(|member| tap_before(member.server.port));
    for (member, tap) in members.iter().zip(&taps) {
        assert_eq!(member.ask(&format!("CONFIG SET cluster-announce-port {}", tap.port)), "ok");
    }
    assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 8191"), "ok");
    assert_eq!(members[1].ask("CLUSTER ADDSLOTSRANGE 8192 16383"), "ok");
    join(&members);
    for (member, tap) in members.iter().flat_map(|member| taps.iter().map(move |tap| (member, tap))) {
        member.wait_for_reply("CLUSTER NODES", |nodes| nodes.contains(&format!(":{}@", tap.port)));
    }
    replicate(&members);
    wait_for_voters(&members);
    // The tag k2 has slot 449.
    let value = "confidential".repeat(20_000);
    members[1].wait_for_reply(&format!("SET {{k2}}classified {value}"), |reply| reply == "ok");
    members[2].fail_over();
    members[2].wait_for_reply("ROLE", |role| role.contains("master"));
    members[2].wait_for_reply(&format!("PINION MOVE-SLOTS {} 449 449", members[1].id()), |reply| reply == "ok");
    members[1].wait_for_reply("CLUSTER COUNTKEYSINSLOT 449", |count| count == "int(2)");
    members[0].wait_for_reply("GET {k2}classified", |reply| reply.contains(&value));
    assert!(taps.iter().map(|tap| tap.recorded().len()).sum::<usize>() > 2 * value.len());
    taps.iter().any(|tap| ["classified", "confidential", "PINION", "PSYNC"].iter().any(|text| has_seen(tap, text)))
}

#[test]
fn tls_cluster_encrypts_replication_forwarding_and_migration() {
    assert!(!leaks(["yes"; 3]));
}

#[test]
fn a_cluster_works_at_every_step_of_switching_tls_on() {
    assert!(leaks(["no", "optional", "no"]));
    assert!(!leaks(["optional", "yes", "optional"]));
}

#[test]
fn a_node_that_requires_tls_sends_nothing_in_plain_text() {
    let authority = Authority::default();
    let (mut node, plain) = (start(&authority.issue("node"), "yes", &[]), Member::start());
    let tap = tap_before(plain.server.port);
    assert_eq!(node.ask(&format!("CLUSTER MEET 127.0.0.1 {}", tap.port)), "ok");
    node.server.log_line("if this repeats, set tls-cluster on all nodes");
    assert!(!has_seen(&tap, "PINION"));
}

#[test]
fn clients_are_sent_to_the_kind_of_port_that_they_came_by() {
    let authority = Authority::default();
    let files = authority.issue("node");
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    // The second node has only a TLS port.
    let [(both, tls_port), (_only_tls, other_port)] = [0, 1].map(|index| {
        Server::retry_if_port_in_use(|| {
            let (tls_port, bus_port) = (free_port(), free_port().to_string());
            let ports = ["--tls-port", &tls_port.to_string(), "--cluster-port", &bus_port];
            let flags =
                ["--cluster-enabled", "yes", "--tls-cluster", "yes", "--dir", path_text(directories[index].path())];
            let flags = [&files.flags()[..], &ports, &flags].concat();
            Server::try_start(if index == 0 { free_port() } else { 0 }, &flags).map(|server| (server, tls_port))
        })
    });
    let (mut plain, mut other) = (both.client(), Connection::new(open(other_port, &files)));
    assert_eq!(run(&mut plain, "CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
    other.call(["CLUSTER", "MEET", "127.0.0.1", &tls_port.to_string()]).unwrap();
    let moved = format!("MOVED 449 127.0.0.1:{tls_port}");
    wait_until(&moved, || other.call(["GET", "k2"]).is_err_and(|error| error.to_string() == moved));
    let slots = format!("{:?}", other.call(["CLUSTER", "SLOTS"]).unwrap());
    assert!(slots.contains(&format!("({tls_port})")), "{slots}");
    // The keys send the script to different cores.
    let mut owner = Connection::new(open(tls_port, &files));
    for key in ["a", "b", "c", "d", "e", "f", "g", "h"].repeat(2) {
        let script = ["EVAL", "return redis.call('cluster', 'slots')", "1", key];
        let slots = || format!("{:?}", owner.call(script));
        testkit::wait_for_text("the script's slots", slots, |slots| slots.contains(&format!("({tls_port})")));
    }
    wait_until("the first node knows both", || {
        let nodes: String = query(&mut plain, "CLUSTER NODES");
        [both.port, other_port].iter().all(|port| nodes.contains(&format!(":{port}@")))
    });
    let shards = run(&mut plain, "CLUSTER SHARDS");
    assert_eq!((shards.matches("\"tls-port\"").count(), shards.matches("\"port\"").count()), (2, 1), "{shards}");
}
