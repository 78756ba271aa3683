//! Lists of keys: the size of cursors, CLUSTERSCAN, and memcached's dumps.

use std::collections::BTreeSet;
use std::io::Write;

use redis::ConnectionLike;
use testkit::{Server, exchange, query, read_until, run};

/// Runs a whole iteration of `command`, in which `_` stands for the cursor. Returns the elements and the cursors.
pub fn iterate(client: &mut dyn ConnectionLike, command: &str) -> (BTreeSet<String>, Vec<String>) {
    let (mut found, mut cursors) = (BTreeSet::new(), vec!["0".to_owned()]);
    while cursors.len() == 1 || cursors.last().unwrap() != "0" {
        let (next, more): (String, Vec<String>) = query(client, &command.replace('_', cursors.last().unwrap()));
        found.extend(more);
        cursors.push(next);
    }
    (found, cursors)
}

/// The lines of a memcached dump, without its end.
pub fn dump(server: &Server, request: &str) -> Vec<String> {
    let mut stream = server.connect_memcached();
    stream.write_all(format!("{request}\r\n").as_bytes()).unwrap();
    let text = String::from_utf8(read_until(&mut stream, b"END\r\n")).unwrap();
    text.lines().filter(|line| *line != "END").map(str::to_owned).collect()
}

#[test]
fn cursors_fit_into_small_integers() {
    let server = Server::start(&[]);
    let (mut client, mut writes) = (server.client(), redis::pipe());
    for name in (0..2000).map(|number| format!("e{number}")) {
        writes.set(&name, 1).hset("hash", &name, 1).sadd("set", &name).zadd("zset", &name, 1);
    }
    writes.exec(&mut client).unwrap();
    for (command, cursor_max) in
        [("SCAN _", 1 << 18), ("HSCAN hash _", 4096), ("SSCAN set _", 4096), ("ZSCAN zset _", 4096)]
    {
        let (found, cursors) = iterate(&mut client, command);
        assert_eq!(found.iter().filter(|name| name.starts_with('e')).count(), 2000, "{command}");
        assert!(cursors.iter().all(|cursor| cursor.parse::<u64>().unwrap() < cursor_max), "{command}: {cursors:?}");
    }
}

#[test]
fn memcached_dumps_list_the_strings_to_users_who_may_read_all_keys() {
    let server = Server::start(&[]);
    let (mut client, mut writes) = (server.client(), redis::pipe());
    (0..5000).for_each(|number| _ = writes.set(number, "v"));
    writes.set_ex("a b", "value", 100).sadd("set", 1).exec(&mut client).unwrap();
    let lines = dump(&server, "lru_crawler metadump all");
    assert_eq!(BTreeSet::from_iter(lines.iter().map(|line| line.split(' ').next())).len(), 5001);
    assert!(lines.iter().any(|line| line.starts_with("key=a%20b exp=1") && line.contains(" size=8 ")), "{lines:?}");
    let counts = ["1 0", "1 7", "2 0"].map(|it| dump(&server, &format!("stats cachedump {it}")).len());
    assert_eq!(counts, [5001, 7, 0]);
    assert_eq!(run(&mut client, "ACL SETUSER default resetkeys ~a*"), "ok");
    let denied = b"CLIENT_ERROR access denied\r\n";
    exchange(&mut server.connect_memcached(), b"lru_crawler metadump all\r\n", denied);
}

#[test]
fn clusterscan_visits_every_node_by_following_redirects() {
    let members = crate::cluster::three_primaries();
    let address = format!("redis://127.0.0.1:{}", members[0].server.port);
    let mut client = redis::cluster::ClusterClient::new([address]).unwrap().get_connection().unwrap();
    let keys = BTreeSet::from_iter((0..600).map(|number| format!("k{number}")));
    keys.iter().for_each(|key| query(&mut client, &format!("SET {key} v")));
    assert_eq!(iterate(&mut client, "CLUSTERSCAN _ COUNT 50").0, keys);
    assert_eq!(iterate(&mut client, "CLUSTERSCAN _ MATCH k59?").0.len(), 10);
    let in_slot: BTreeSet<String> = query(&mut members[1].server.client(), "CLUSTER GETKEYSINSLOT 8579 100");
    assert!(in_slot.contains("k0") && iterate(&mut client, "CLUSTERSCAN _ SLOT 8579").0 == in_slot);
    assert!(members[1].ask("CLUSTERSCAN k0").contains("Invalid cursor"));
}
