//! Cluster basics: joining, routing, forwarding, replicas and automatic failover.

use std::ops::RangeInclusive;

use redis::cluster::ClusterClient;
use redis::{Commands, ConnectionLike};
use tempfile::TempDir;
use testkit::{
    Server, StartFailure, connect, exchange, free_port, path_text, run, wait_for_text, wait_until, wait_until_loaded,
};

/// A cluster node and its data directory.
pub struct Member {
    pub server: Server,
    pub directory: TempDir,
    pub cluster_port: u16,
    pub more_flags: Vec<String>,
}

impl Member {
    pub fn start() -> Member {
        Member::start_with(&[])
    }

    pub fn start_with(more: &[&str]) -> Member {
        Member::start_in(tempfile::tempdir().expect("a temporary directory"), more)
    }

    pub fn start_in(directory: TempDir, more: &[&str]) -> Member {
        Member::start_on(free_port, directory, more)
    }

    pub fn start_on(port: impl Fn() -> u16, directory: TempDir, more: &[&str]) -> Member {
        let (server, cluster_port) = Server::retry_if_port_in_use(|| {
            let cluster_port = free_port();
            let server = Server::try_start(port(), &[&flags(&directory, &cluster_port.to_string()), more].concat());
            server.map(|server| (server, cluster_port))
        });
        wait_until_loaded(&mut server.client());
        Member { server, directory, cluster_port, more_flags: more.iter().map(|flag| (*flag).to_owned()).collect() }
    }

    pub fn id(&self) -> String {
        redis::cmd("CLUSTER").arg("MYID").query(&mut self.server.client()).expect("a node has an id")
    }

    pub fn ask(&self, command: &str) -> String {
        run(&mut self.server.client(), command)
    }

    /// Sends CLUSTER FAILOVER, again if an election has left this node without a lease. Any other error fails.
    #[track_caller]
    pub fn fail_over(&self) {
        self.wait_for_reply("CLUSTER FAILOVER", |reply| {
            assert!(reply == "ok" || reply.contains("needs a majority of the voters"), "{reply}");
            reply == "ok"
        });
    }

    /// Repeats a command until its reply is the expected one.
    #[track_caller]
    pub fn wait_for_reply(&self, command: &str, is_expected: impl Fn(&str) -> bool) {
        // A node that loses its lease closes the connections that await a reply, even in the client's handshake.
        let open = || connect(self.server.port).unwrap_or_else(|_| self.server.client());
        let mut client = open();
        let read = || {
            let reply = run(&mut client, command);
            if client.is_open() {
                return reply;
            }
            client = open();
            run(&mut client, command)
        };
        wait_for_text(command, read, is_expected);
    }

    /// Restarts the node with its existing files, on the same client port and a new cluster port.
    pub fn restart(&mut self) {
        self.cluster_port = free_port();
        self.start_again().unwrap();
    }

    /// Starts the stopped node with its files, ports and flags.
    pub fn start_again(&mut self) -> Result<(), StartFailure> {
        let cluster_port = self.cluster_port.to_string();
        let more = self.more_flags.iter().map(String::as_str);
        let flags: Vec<&str> = flags(&self.directory, &cluster_port).into_iter().chain(more).collect();
        Server::try_start(self.server.port, &flags).map(|server| self.server = server)
    }
}

fn flags<'f>(directory: &'f TempDir, cluster_port: &'f str) -> [&'f str; 8] {
    let directory = path_text(directory.path());
    ["--cluster-enabled", "yes", "--dir", directory, "--enable-debug-command", "yes", "--cluster-port", cluster_port]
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

/// Assigns these slot ranges to the members, and waits until every node knows the result.
pub fn assign_slots(members: &[Member], slots: &[Vec<RangeInclusive<u16>>]) {
    let nodes: String = redis::cmd("PINION").arg("NODES").query(&mut members[0].server.client()).expect("PINION NODES");
    let ids: Vec<String> = members.iter().map(Member::id).collect();
    let plan = nodes.lines().map(|line| match ids.iter().position(|id| line.starts_with(&id[..])) {
        None => line.to_owned(),
        Some(index) => {
            let words = line.split(' ').take(8).map(str::to_owned);
            let slots = slots[index].iter().map(|slots| format!("{}-{}", slots.start(), slots.end()));
            words.chain(slots).collect::<Vec<_>>().join(" ")
        }
    });
    let plan = plan.collect::<Vec<_>>().join("\n");
    let reply: String =
        redis::cmd("PINION").arg("SET-NODES").arg(plan).query(&mut members[0].server.client()).expect("a valid plan");
    assert_eq!(reply, "OK");
    let expected: Vec<String> = slots.iter().flatten().map(|it| format!(" {}-{}", it.start(), it.end())).collect();
    for member in members {
        member.wait_for_reply("PINION NODES", |nodes| expected.iter().all(|slots| nodes.contains(slots)));
        member.wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_slots_ok:16384"));
    }
}

pub fn client(member: &Member) -> redis::cluster::ClusterConnection {
    let client = ClusterClient::new([format!("redis://127.0.0.1:{}/", member.server.port)]).expect("a valid address");
    // The client's first check fails while the member is a replica that loads its data.
    let mut connection = None;
    wait_until("a cluster client connects", || {
        connection = client.get_connection().ok();
        connection.is_some()
    });
    connection.expect("it has connected")
}

#[test]
fn three_nodes_share_the_keys() {
    assert!(Member::start().ask("GET k").contains("Hash slot not served"));
    let members = three_primaries();
    let mut client = client(&members[1]);
    for number in 0..1000 {
        let _: () = client.set(format!("key:{number}"), number).expect("SET");
    }
    let count = |member: &Member| redis::cmd("DBSIZE").query::<usize>(&mut member.server.client()).expect("DBSIZE");
    let counts: Vec<usize> = members.iter().map(count).collect();
    assert_eq!(counts.iter().sum::<usize>(), 1000);
    assert!(counts.iter().all(|&count| count > 200), "{counts:?}");
    // The last slots of the first node migrate to the third, with their keys, flags and TTLs.
    let mut item = members[0].server.connect_memcached();
    exchange(&mut item, b"set aac 7 1000 2\r\nv0\r\n", b"STORED\r\n");
    assign_slots(&members, &[vec![0..=2000], vec![5461..=10922], vec![2001..=5460, 10923..=16383]]);
    for number in 0..1000 {
        let key = format!("key:{number}");
        assert_eq!(client.get::<_, Option<i32>>(&key).expect("GET"), Some(number), "{key}");
    }
    let moved: Vec<usize> = members.iter().map(count).collect();
    assert!(moved[0] < counts[0] && moved[2] > counts[2], "{counts:?} {moved:?}");
    exchange(&mut members[2].server.connect_memcached(), b"get aac\r\n", b"VALUE aac 7 2\r\nv0\r\nEND\r\n");
    assert!((900..=1000).contains(&client.ttl::<_, i64>("aac").expect("TTL")));
}

/// Three primaries with a third of the slots each.
pub fn three_primaries() -> [Member; 3] {
    primaries([0..=5460, 5461..=10922, 10923..=16383])
}

#[test]
fn a_memcached_client_uses_any_node() {
    let members = three_primaries();
    // k0 to k2 have the slots 8579, 12706 and 449.
    let mut streams = members.each_ref().map(|member| member.server.connect_memcached());
    exchange(
        &mut streams[0],
        b"set k0 7 0 2\r\nv0\r\nset k1 0 0 2\r\nv1\r\nset k2 0 0 2\r\nv2\r\n",
        b"STORED\r\nSTORED\r\nSTORED\r\n",
    );
    for stream in &mut streams {
        exchange(stream, b"get k0\r\nget k1\r\n", b"VALUE k0 7 2\r\nv0\r\nEND\r\nVALUE k1 0 2\r\nv1\r\nEND\r\n");
        exchange(
            stream,
            b"get k2 nothing k0 k1\r\nversion\r\n",
            b"VALUE k2 0 2\r\nv2\r\nVALUE k0 7 2\r\nv0\r\nVALUE k1 0 2\r\nv1\r\nEND\r\nVERSION 1.6.45\r\n",
        );
        exchange(stream, b"set n 0 0 1 noreply\r\n5\r\nincr n 2\r\ndelete n noreply\r\nget n\r\n", b"7\r\nEND\r\n");
    }
    // `noreply` is a valid key, and a forwarded noreply request must not shift the later replies.
    for stream in &mut streams {
        exchange(stream, b"set noreply 0 0 1\r\n1\r\ndelete noreply\r\n", b"STORED\r\nDELETED\r\n");
        exchange(stream, b"incr k0 noreply\r\ndelete k9 noreply\r\nget k0\r\n", b"VALUE k0 7 2\r\nv0\r\nEND\r\n");
    }
    let large = "x".repeat(700_000);
    exchange(&mut streams[1], format!("set k0 0 0 {}\r\n{large}\r\n", large.len()).as_bytes(), b"STORED\r\n");
    exchange(&mut streams[2], b"get k0\r\n", format!("VALUE k0 0 {}\r\n{large}\r\nEND\r\n", large.len()).as_bytes());
    // A rejected set deletes the old value, on whichever node it is.
    let too_large = "x".repeat(2_000_000);
    for stream in &mut streams {
        exchange(stream, b"set k0 0 0 1\r\n1\r\n", b"STORED\r\n");
        let request = format!("set k0 0 0 {}\r\n{too_large}\r\nget k0\r\n", too_large.len());
        exchange(stream, request.as_bytes(), b"SERVER_ERROR object too large for cache\r\nEND\r\n");
    }
    let [first, second, third] = members;
    drop(third.server);
    exchange(&mut streams[1], b"get k2 k1\r\n", b"VALUE k2 0 2\r\nv2\r\nEND\r\n");
    exchange(
        &mut streams[1],
        b"set k1 0 0 1\r\nx\r\n",
        b"SERVER_ERROR the node that serves the key cannot be reached\r\n",
    );
    drop((first, second));
}

#[test]
fn cluster_proxy_lets_a_plain_client_use_any_node() {
    let members = three_primaries();
    for member in &members {
        let mut client = member.server.client();
        assert!(run(&mut client, "MGET k0 k1").contains("hash to the same slot"));
        assert_eq!(run(&mut client, "CONFIG SET cluster-proxy yes"), "ok");
        for protocol in ["2", "3"] {
            run(&mut client, &format!("HELLO {protocol}"));
            for number in 0..3 {
                assert_eq!(run(&mut client, &format!("SET k{number} {number}")), "ok");
            }
            let values: Vec<u8> = redis::cmd("MGET").arg(&["k0", "k1", "k2"]).query(&mut client).expect("MGET");
            assert_eq!(values, [0, 1, 2]);
            assert_eq!(run(&mut client, "EVAL return{KEYS[1]} 1 k0"), "array([bulk-string('\"k0\"')])");
            let digest: String =
                redis::cmd("SCRIPT").arg("LOAD").arg("return KEYS[1]").query(&mut client).expect("SCRIPT LOAD");
            assert_eq!(run(&mut client, &format!("EVALSHA {digest} 1 k1")), "bulk-string('\"k1\"')");
            // Requests held by CLIENT PAUSE are forwarded too.
            assert_eq!(run(&mut client, "CLIENT PAUSE 20 ALL"), "ok");
            let values: Vec<u8> = (0..3).map(|number| client.get(format!("k{number}")).expect("GET")).collect();
            assert_eq!(values, [0, 1, 2]);
            run(&mut client, "LPUSH list 1");
            let values: Vec<Option<u8>> =
                redis::cmd("MGET").arg(&["k0", "list", "k1"]).query(&mut client).expect("MGET");
            assert_eq!(values, [Some(0), None, Some(1)]);
            assert_eq!(run(&mut client, "DEL k0 k1 k2 list nothing"), "int(4)");
            assert!(run(&mut client, "MSET k0 1 k1 2").contains("hash to the same slot"));
        }
    }
}

#[test]
fn nodes_agree_on_concurrent_changes() {
    let members = [(); 4].map(|()| Member::start());
    assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 8191"), "ok");
    assert_eq!(members[1].ask("CLUSTER ADDSLOTSRANGE 8192 16383"), "ok");
    join(&members);
    for (replica, primary) in [(2, 0), (3, 1)] {
        assert_eq!(members[replica].ask(&format!("CLUSTER REPLICATE {}", members[primary].id())), "ok");
    }
    for (replica, primary) in [(2, 0), (3, 1)] {
        let id = members[replica].id();
        members[0]
            .wait_for_reply(&format!("CLUSTER REPLICAS {}", members[primary].id()), |answer| answer.contains(&id));
    }
    let mut client = client(&members[3]);
    (0..100).for_each(|number| client.set(format!("k{number}"), number).expect("SET"));
    assert_eq!(client.get::<_, i32>("k7").expect("GET"), 7);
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

#[test]
fn a_replica_is_promoted_when_its_primary_fails() {
    let [first, second] = primaries([0..=8191, 8192..=16383]);
    let third = Member::start();
    let mut members = [first, second, third];
    join(&members);
    replicate(&members);
    wait_for_voters(&members);
    let (mut cluster_client, mut client) = (client(&members[1]), members[0].server.client());
    let _: () = cluster_client.set("k2", 1).expect("SET");
    assert_eq!(run(&mut client, "WAIT 1 0"), "int(1)");
    let (port, id) = (members[0].server.port, members[0].id());
    members[0].server.kill();
    // k2 has slot 449.
    members[2].wait_for_reply("GET k2", |answer| answer.contains("'\"1\"'"));
    members[1].wait_for_reply("GET k2", |answer| answer.contains(&format!("449 127.0.0.1:{}", members[2].server.port)));
    assert!(members[1].ask("CLUSTER NODES").lines().any(|line| line.contains(&id) && line.contains("slave,fail")));
    assert_eq!(members[2].ask("SET k2 2"), "ok");
    assert!(members[1].ask("CLUSTER FAILOVERS").contains("silent"));
    assert!(!members[1].ask("CLUSTER SLOTS").contains(&id), "readers are not sent to a replica that is down");
    members[0].restart();
    assert_eq!((members[0].server.port, members[0].id()), (port, id));
    let moved = format!("449 127.0.0.1:{}", members[2].server.port);
    members[0].wait_for_reply("GET k2", |answer| {
        assert!(!answer.contains('1') || answer.contains("127.0.0.1") || answer.contains("CLUSTERDOWN"), "{answer}");
        answer.contains(&moved)
    });
    // The client library refreshes its slot map only on -MOVED, so it could not find the new primary until the old one
    // accepted connections again.
    assert_eq!((0..10).find_map(|_| cluster_client.get("k2").ok()), Some(2), "a cluster client finds the new primary");
    members[2].wait_for_reply("INFO replication", |info| info.contains("state=online"));
}

#[test]
fn a_message_reaches_the_subscribers_of_all_nodes() {
    let members = three_primaries();
    let mut clients = members.each_ref().map(|member| member.server.client());
    let mut subscribers = clients.each_mut().map(|client| client.as_pubsub());
    subscribers.iter_mut().for_each(|subscriber| subscriber.subscribe("news").expect("SUBSCRIBE"));
    for (number, member) in members.iter().enumerate() {
        let receivers: i32 = member.server.client().publish("news", number).expect("PUBLISH");
        assert_eq!(receivers, 1, "PUBLISH counts only local subscribers");
        for subscriber in &mut subscribers {
            assert_eq!(subscriber.get_message().expect("a message").get_payload::<usize>().unwrap(), number);
        }
    }
}

#[test]
fn a_replica_serves_reads_and_keeps_its_role_across_restarts() {
    let [primary] = primaries([0..=16383]);
    let mut members = [primary, Member::start()];
    join(&members);
    replicate(&members);
    let mut writer = members[0].server.client();
    for value in 1..3 {
        members[0].wait_for_reply("INFO replication", |info| info.contains("state=online"));
        let _: () = writer.set("k", value).expect("SET");
        assert_eq!(run(&mut writer, "WAIT 1 0"), "int(1)");
        let replica = &members[1];
        let mut reader = replica.server.client();
        let moved = format!("7629 127.0.0.1:{}", members[0].server.port);
        assert!(run(&mut reader, "GET k").contains(&moved), "{}", run(&mut reader, "GET k"));
        assert_eq!(run(&mut reader, "READONLY"), "ok");
        assert_eq!(reader.get::<_, i32>("k").expect("GET"), value);
        assert!(run(&mut reader, "SET k 5").contains(&moved));
        exchange(
            &mut replica.server.connect_memcached(),
            b"set m 0 0 1\r\n1\r\nget m\r\n",
            b"STORED\r\nVALUE m 0 1\r\n1\r\nEND\r\n",
        );
        let id = replica.id();
        assert!(run(&mut writer, &format!("CLUSTER REPLICAS {}", members[0].id())).contains(&id));
        members[1].server.kill();
        members[1].restart();
        assert_eq!(members[1].id(), id);
    }
}

#[test]
fn nodes_find_each_other_by_their_seeds() {
    let ports = [(); 4].map(|()| free_port());
    let seeds = ports.map(|port| format!("localhost:{port}")).join(",");
    let members = ports.map(|port| {
        let (directory, cluster_port) = (tempfile::tempdir().expect("a temporary directory"), free_port().to_string());
        let flags = flags(&directory, &cluster_port);
        let more = ["--cluster-seeds", &seeds, "--cluster-replicas", "1", "--requirepass", "geheim"];
        let server = Server::try_start(port, &[&flags[..], &more[..]].concat());
        (server.unwrap(), directory)
    });
    let mut clients = members.each_ref().map(|(server, _)| {
        let client = redis::Client::open(format!("redis://:geheim@127.0.0.1:{}/", server.port)).expect("an address");
        client.get_connection().expect("the server listens")
    });
    let has_replica = |client: &mut redis::Connection| run(client, "INFO replication").contains("state=online");
    wait_until("two primaries have a replica", || {
        clients.each_mut().map(has_replica).iter().filter(|has| **has).count() >= 2
    });
    for client in &mut clients {
        assert!(run(client, "CLUSTER INFO").contains("cluster_slots_assigned:16384"));
    }
}

/// A client that never authenticated must not bypass the slot check once the password is removed.
#[test]
fn a_client_from_before_the_password_was_removed_gets_no_unassigned_slot() {
    let member = Member::start();
    let mut admin = member.server.client();
    assert_eq!(run(&mut admin, "CONFIG SET requirepass secret"), "ok");
    let mut early = member.server.connect();
    exchange(&mut early, b"SET k v\r\n", b"-NOAUTH Authentication required.\r\n");
    let _: () = redis::cmd("CONFIG").arg(&["SET", "requirepass", ""]).query(&mut admin).expect("CONFIG SET");
    exchange(&mut early, b"SET k v\r\n", b"-CLUSTERDOWN");
}
