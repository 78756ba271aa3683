//! TLS between nodes: which nodes may join, and what is logged about the others.

use std::io::{self, Write};
use std::sync::{Mutex, Once};

use ::tls::{Config, SharedConfig};
use consensus::{Order, Tls};
use testkit::{Authority, wait_until};

use crate::members::TestNode;

/// The log output of all nodes in this process.
static LOG: Mutex<String> = Mutex::new(String::new());

struct Log;

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.lock().unwrap().push_str(&String::from_utf8_lossy(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn capture_log() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| tracing_subscriber::fmt().with_ansi(false).with_writer(|| Log).init());
}

fn logged(line: &str) -> usize {
    LOG.lock().unwrap().matches(line).count()
}

/// Starts a node whose certificate has a name that matches no node.
fn start(number: u16, signed_by: &Authority, trusted: &[&Authority]) -> TestNode {
    let (files, config) = (signed_by.issue("elsewhere"), SharedConfig::default());
    std::fs::write(&files.ca, trusted.iter().map(|ca| ca.pem()).collect::<String>()).unwrap();
    config.replace(Some(Config::load(&files.options()).unwrap()));
    TestNode::start(number, tempfile::tempdir().unwrap(), 0, Some(Tls::new(config, false)))
}

fn join(node: &TestNode, other: &TestNode) {
    let own = "127.0.0.1".to_owned();
    node.order(Order::Join { host: own.clone(), port: other.bus_port, own, may_leave: false });
}

fn node_count(node: &TestNode) -> usize {
    node.view().map_or(0, |view| view.nodes().len())
}

#[test]
fn only_nodes_with_a_certificate_from_the_ca_can_join() {
    capture_log();
    let (own, foreign) = (Authority::default(), Authority::default());
    let mut nodes = [start(1, &own, &[&own]), start(2, &own, &[&own])];
    let mut untrusted_nodes = vec![
        start(3, &foreign, &[&foreign]),
        start(4, &foreign, &[&foreign, &own]),
        TestNode::start(5, tempfile::tempdir().unwrap(), 0, None),
    ];
    wait_until("each node forms its own cluster", || nodes.iter().chain(&untrusted_nodes).all(TestNode::serves));
    let port = nodes[0].bus_port;
    let why = [
        "its certificate is not signed by a valid CA of tls-ca-cert-file",
        "it does not accept our certificate (UnknownCA)",
        "the nodes of this cluster speak TLS; set tls-cluster to yes at this one too",
    ];
    for (untrusted, why) in untrusted_nodes.iter().zip(why) {
        join(untrusted, &nodes[0]);
        let line = format!("127.0.0.1:{port} has not admitted this node yet: {why}");
        wait_until(&line, || logged(&line) > 0);
    }
    let expected = [
        "the node at 127.0.0.1 is rejected: it does not accept our certificate (UnknownCA)",
        "the node at 127.0.0.1 is rejected: its certificate is not signed by a valid CA of tls-ca-cert-file",
        "the node at 127.0.0.1 is rejected: it speaks no TLS; set tls-cluster to yes at all nodes",
    ];
    wait_until("the rejected nodes are logged", || expected.iter().all(|line| logged(line) > 0));

    // The rejected nodes keep retrying, but each is logged only once.
    join(&nodes[1], &nodes[0]);
    wait_until("the second node has joined", || nodes.iter().all(|node| node_count(node) == 2 && node.serves()));
    assert_eq!(expected.map(logged), [1; 3]);

    // The reverse case: a node with TLS tries to join one without.
    let plain = TestNode::start(6, tempfile::tempdir().unwrap(), 0, None);
    let with_tls = start(7, &own, &[&own]);
    wait_until("each node forms its own cluster", || plain.serves() && with_tls.serves());
    join(&with_tls, &plain);
    let line = format!("127.0.0.1:{} has not admitted this node yet: it speaks no TLS", plain.bus_port);
    wait_until(&line, || logged(&line) > 0);
    let expected = "the node at 127.0.0.1 speaks TLS, and this one does not; set tls-cluster to yes here";
    wait_until(expected, || logged(expected) > 0);
    assert_eq!((node_count(&nodes[0]), node_count(&plain)), (2, 1));
    untrusted_nodes.extend([plain, with_tls]);
    nodes.iter_mut().chain(&mut untrusted_nodes).for_each(|node| drop(node.kill()));
}
