//! Joining, replication and failover, with a fake in place of each node's cores.

#![allow(clippy::disallowed_methods, reason = "leases use the real clock")]

use std::net::TcpListener;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use cluster::{Change, Health, Healths, Node, NodeId, Report, Timing, UserTable, View};
use consensus::{Host, Member, Order, Plan, RaftStatus, Store, Tls};
use tempfile::TempDir;
use testkit::wait_until;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{self, UnboundedSender};

const LEASE: Duration = Duration::from_millis(1000);

const PASSWORD: &str = "a password";

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The state that consensus has applied to a node.
#[derive(Default)]
struct HostState {
    view: Option<Arc<View>>,
    own: Option<Node>,
    served_until: Option<Duration>,
    settled: u64,
    has_halted: bool,
    offset: u64,
    voter_count: usize,
    leader: Option<NodeId>,
    healths: Healths,
}

#[derive(Clone, Default)]
struct FakeHost(Arc<Mutex<HostState>>);

impl Host for FakeHost {
    fn now(&self) -> Duration {
        START.elapsed()
    }

    fn may_join(&self) -> Option<Result<(), String>> {
        Some(Ok(()))
    }

    fn has_disk_error(&self) -> bool {
        false
    }

    fn is_protected_mode(&self) -> bool {
        true
    }

    fn describe(&self) -> Node {
        self.0.lock().unwrap().own.clone().unwrap()
    }

    fn expect_lease(&self, _: Duration) {}

    fn revoke(&self) {
        self.0.lock().unwrap().served_until = None;
    }

    fn report(&self) -> Report {
        let data = self.0.lock().unwrap();
        let epoch = data.view.as_ref().map_or(0, |view| view.epoch());
        Report {
            epoch,
            offset: data.offset,
            stale_for: Some(Duration::ZERO),
            has_halted: data.has_halted,
            whole_until_ms: 77,
            ..Report::default()
        }
    }

    fn allow(&self, until: Duration, settled: u64) {
        let mut data = self.0.lock().unwrap();
        (data.served_until, data.settled) = (Some(until), settled);
    }

    fn timing(&self) -> Timing {
        Timing { lease: LEASE }
    }

    fn follow(&self, &cluster::Grant { must_halt, .. }: &cluster::Grant) {
        self.0.lock().unwrap().has_halted = must_halt;
    }

    fn apply_view(&self, view: Arc<View>) {
        self.0.lock().unwrap().view = Some(view);
    }

    fn apply_users(&self, _: Arc<UserTable>) {}

    fn has_applied_users(&self) -> bool {
        true
    }

    fn login(&self) -> (String, String) {
        (String::new(), PASSWORD.to_owned())
    }

    fn admits(&self, _: &[u8], password: &[u8]) -> bool {
        password == PASSWORD.as_bytes()
    }

    fn note_failed_login(&self, _: std::net::IpAddr, _: Option<&[u8]>) {}

    fn new_secret(&self) -> String {
        format!("the secret of {}", self.describe().id)
    }

    fn note_commit(&self, _: Duration) {}

    fn note_fault(&self, _: Option<&consensus::Error>) {}

    fn note_raft(&self, RaftStatus { leader, voter_count, .. }: RaftStatus) {
        let mut data = self.0.lock().unwrap();
        (data.leader, data.voter_count) = (leader, voter_count);
    }

    fn health(&self) -> Option<Health> {
        Some(Health::default())
    }

    fn note_healths(&self, healths: Healths) {
        self.0.lock().unwrap().healths = healths;
    }
}

/// A running node.
pub struct TestNode {
    pub id: NodeId,
    pub bus_port: u16,
    cores: FakeHost,
    orders: UnboundedSender<Order>,
    runtime: Option<Runtime>,
    directory: Option<TempDir>,
}

impl TestNode {
    pub fn start(number: u16, directory: TempDir, port: u16, tls: Option<Tls>) -> TestNode {
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let bus_port = listener.local_addr().unwrap().port();
        let id = NodeId::parse(&format!("{number:040x}")).unwrap();
        let own = Node { ip: "127.0.0.1".to_owned(), bus_port, ..Node::new(id, number) };
        let path = directory.path().join("cluster.log");
        let plan = Plan {
            environment: Default::default(),
            store: Store::open(Default::default(), &path).unwrap(),
            path,
            own: id,
            view: Arc::new(View::new(0, vec![own.clone()]).unwrap()),
            place: bus_port.into(),
            listeners: vec![listener],
            tls,
        };
        let cores = FakeHost::default();
        cores.0.lock().unwrap().own = Some(own);
        let member = Member::open(plan, Box::new(cores.clone())).unwrap();
        let (orders, taken) = mpsc::unbounded_channel();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        runtime.spawn(async move { member.run(taken).await.unwrap() });
        TestNode { id, bus_port, cores, orders, runtime: Some(runtime), directory: Some(directory) }
    }

    pub fn view(&self) -> Option<Arc<View>> {
        self.cores.0.lock().unwrap().view.clone()
    }

    pub fn serves(&self) -> bool {
        self.cores.0.lock().unwrap().served_until.is_some_and(|until| until > START.elapsed())
    }

    pub fn order(&self, order: Order) {
        self.orders.send(order).unwrap();
    }

    /// Stops the node abruptly, like a killed process. Returns its directory and port for a restart.
    pub fn kill(&mut self) -> (TempDir, u16) {
        self.runtime.take().unwrap().shutdown_background();
        (self.directory.take().unwrap(), self.bus_port)
    }
}

#[test]
fn three_nodes_agree_and_a_replica_takes_over() {
    let start = |number| TestNode::start(number, tempfile::tempdir().unwrap(), 0, None);
    let mut nodes = vec![start(1), start(2), start(3)];
    wait_until("each node forms its own cluster", || nodes.iter().all(TestNode::serves));
    nodes[0].order(Order::Change(Change::AddSlots { node: nodes[0].id, slots: (0..16384).collect() }));
    for node in &nodes[1..] {
        let own = "127.0.0.1".to_owned();
        node.order(Order::Join { host: own.clone(), port: nodes[0].bus_port, own, may_leave: false });
    }
    let sees = |node: &TestNode, test: &dyn Fn(&View) -> bool| node.view().is_some_and(|view| test(&view));
    wait_until("all nodes have joined", || nodes.iter().all(|node| sees(node, &|view| view.nodes().len() == 3)));
    // Any node accepts a change.
    nodes[2].order(Order::Change(Change::Replicate { node: nodes[1].id, primary: nodes[0].id }));
    let primary = nodes[0].id;
    let replica = nodes[1].id;
    let follows = |view: &View| view.node(replica).is_some_and(|node| node.primary == Some(primary));
    wait_until("the replica is assigned", || nodes.iter().all(|node| sees(node, &follows) && node.serves()));

    let votes = |node: &TestNode| node.cores.0.lock().unwrap().voter_count == 3;
    wait_until("all nodes are voters", || nodes.iter().all(votes));
    wait_until("every node has all health reports", || {
        nodes.iter().all(|node| node.cores.0.lock().unwrap().healths.len() == 3)
    });

    let killed = nodes.remove(0).kill();
    let has_failed_over = |view: &View| view.owner(7).is_some_and(|owner| owner.id == replica && !owner.is_down);
    wait_until("the replica takes over", || nodes.iter().all(|node| sees(node, &has_failed_over) && node.serves()));

    // The old primary restarts with its log, and becomes a replica.
    nodes.push(TestNode::start(1, killed.0, killed.1, None));
    let is_back = |view: &View| view.node(primary).is_some_and(|node| node.primary == Some(replica) && !node.is_down);
    wait_until("the old primary is back", || nodes.iter().all(|node| sees(node, &is_back)));
    let views: Vec<_> = nodes.iter().filter_map(TestNode::view).collect();
    assert!(views.iter().all(|view| view.owner(7).is_some_and(|owner| owner.id == replica)));
    assert!(views.iter().all(|view| view.failovers.recent[0].loss.from_ms() == Some(77)));

    let leads = |node: &TestNode| node.cores.0.lock().unwrap().leader == Some(node.id);
    let mut leader = None;
    wait_until("a leader is elected", || nodes.iter().position(leads).inspect(|at| leader = Some(*at)).is_some());
    nodes[leader.unwrap()].order(Order::Resign(std::sync::mpsc::channel().0));
    wait_until("leadership has moved", || nodes.iter().position(leads).is_some_and(|at| Some(at) != leader));
    nodes.iter_mut().for_each(|node| drop(node.kill()));
}
