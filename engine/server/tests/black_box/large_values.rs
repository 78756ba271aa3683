//! Large values: anything that the server accepts can be saved, loaded and replicated.

use std::fs;

use redis::Connection;
use testkit::{RedisServer, Server, exchange, run, wait_for_info};

/// Client limits far below the size of what the tests' commands propagate.
const TIGHT_LIMITS: [&str; 4] = ["--proto-max-bulk-len", "1mb", "--client-query-buffer-limit", "1mb"];

/// Sends `command` with the arguments of `count` elements, 500 at a time.
fn add(client: &mut Connection, command: &str, count: usize, element: impl Fn(usize) -> Vec<String>) {
    let words: Vec<&str> = command.split(' ').collect();
    for first in (0..count).step_by(500) {
        let elements: Vec<String> = (first..count.min(first + 500)).flat_map(&element).collect();
        redis::cmd(words[0]).arg(&words[1..]).arg(elements).exec(client).expect("the server answers");
    }
}

#[test]
fn a_list_of_a_third_of_the_memory_is_saved_compressed_and_loads_within_the_limit() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--save", "3600 1", "--maxmemory", "192mb", "--maxmemory-policy", "noeviction"];
    let (server, mut client) = Server::start_in(dir.path(), &flags);
    add(&mut client, "RPUSH queue", 64_000, |number| vec![format!("{number:>1000}")]);
    let length = || fs::metadata(dir.path().join("dump.rdb")).unwrap().len();
    assert_eq!(run(&mut client, "SAVE"), "ok");
    assert!(length() < 4 << 20, "{}", length());
    run(&mut client, "CONFIG SET rdbcompression no");
    server.stop();
    assert!(length() > 64_000_000, "{}", length());
    let (server, mut client) = Server::start_in(dir.path(), &flags);
    assert_eq!(run(&mut client, "LLEN queue"), "int(64000)");
    assert!(run(&mut client, "LINDEX queue 43210").contains(" 43210"));
    assert!(server.status_bytes("VmHWM:") < 128 << 20, "the list was in memory twice");
}

#[test]
#[ignore = "needs redis-server on the PATH"]
fn large_effects_of_small_commands_reach_the_aof_and_replicas() {
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let flags = [&TIGHT_LIMITS[..], &["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"]].concat();
    let (server, mut client) = Server::start_in(dirs[0].path(), &flags);
    let (_replica, pinion) = Server::start_in(dirs[1].path(), &TIGHT_LIMITS);
    let (_redis, redis) = RedisServer::start(dirs[2].path(), &[]);
    let mut replicas = [pinion, redis];
    for replica in &mut replicas {
        run(replica, &format!("REPLICAOF 127.0.0.1 {}", server.port));
        wait_for_info(replica, &["master_link_status:up"]);
    }
    add(&mut client, "SADD set", 20_000, |number| vec![format!("{number:m>100}")]);
    add(&mut client, "ZADD ranks", 20_000, |number| vec![format!("{number}.5"), format!("{number:m>100}")]);
    let commands = [
        "COPY set copy",
        "COPY ranks copy DB 3",
        "SUNIONSTORE union set copy",
        "ZUNIONSTORE sum 2 ranks set",
        "SORT set ALPHA STORE list",
        "LTRIM list 9000 -9001",
        "ZREMRANGEBYRANK ranks 10 -11",
        "SPOP copy 19000",
        "CONFIG SET proto-max-bulk-len 8mb",
        "SETRANGE long 3000000 a",
        "SETRANGE long 2000000 b",
    ];
    for command in commands {
        let words: Vec<&str> = command.split(' ').collect();
        redis::cmd(words[0]).arg(&words[1..]).exec(&mut client).expect(command);
    }
    let reads = ["SORT_RO copy ALPHA", "SORT_RO union ALPHA", "ZRANGE sum 0 -1 WITHSCORES", "LRANGE list 0 -1"];
    let more = ["ZRANGE ranks 0 -1", "BITCOUNT long", "STRLEN long", "SELECT 3", "ZRANGE copy 0 -1", "SELECT 0"];
    let read_back =
        |client: &mut Connection| reads.iter().chain(&more).map(|read| run(client, read)).collect::<Vec<_>>();
    let expected = read_back(&mut client);
    assert_eq!(run(&mut client, "WAIT 2 20000"), "int(2)");
    replicas.iter_mut().for_each(|replica| assert!(read_back(replica) == expected));
    assert!(run(&mut client, "INFO stats").contains("sync_full:2\\r"), "a replica needed another full sync");
    server.stop();
    assert!(read_back(&mut Server::start_in(dirs[0].path(), &flags).1) == expected);
}

#[test]
#[ignore = "needs redis-server on the PATH"]
fn memcached_flags_reach_the_aof_and_replicas_and_redis_reads_the_value() {
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let (server, mut client) = Server::start_in(dirs[0].path(), &["--appendonly", "yes"]);
    let (replica, pinion) = Server::start_in(dirs[1].path(), &[]);
    let (_redis, redis) = RedisServer::start(dirs[2].path(), &[]);
    let mut replicas = [pinion, redis];
    for replica in &mut replicas {
        run(replica, &format!("REPLICAOF 127.0.0.1 {}", server.port));
        wait_for_info(replica, &["master_link_status:up"]);
    }
    let writes = b"set a 4294967295 900 2\r\nhi\r\nappend a 0 0 1\r\n!\r\nset n 7 0 1\r\n1\r\nincr n 1\r\n";
    exchange(&mut server.connect_memcached(), writes, b"STORED\r\nSTORED\r\nSTORED\r\n2\r\n");
    // Redis does not know tags either; they must not make it discard the transaction.
    redis::pipe()
        .atomic()
        .cmd("SET")
        .arg(&["x", "1", "TAG", "t"])
        .cmd("SET")
        .arg(&["y", "1"])
        .exec(&mut client)
        .unwrap();
    assert_eq!(run(&mut client, "WAIT 2 20000"), "int(2)");
    assert_eq!(run(&mut replicas[1], "EXISTS x y"), "int(2)");
    let expected = b"VALUE a 4294967295 3\r\nhi!\r\nVALUE n 7 1\r\n2\r\nEND\r\n";
    exchange(&mut replica.connect_memcached(), b"get a n\r\n", expected);
    assert!(run(&mut replicas[1], "GET a").contains("hi!"));
    assert_eq!(run(&mut replicas[1], "PEXPIRETIME a"), run(&mut client, "PEXPIRETIME a"));
    server.stop();
    exchange(
        &mut Server::start_in(dirs[0].path(), &["--appendonly", "yes"]).0.connect_memcached(),
        b"get a n\r\n",
        expected,
    );
}

#[test]
fn a_snapshot_larger_than_the_memory_loads_into_the_ssd_tier() {
    let [dir, ssd] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (server, mut client) = Server::start_in(dir.path(), &["--save", "3600 1"]);
    add(&mut client, "MSET", 60_000, |number| vec![format!("key:{number}"), format!("{number:>1000}")]);
    server.stop();
    let ssd = ssd.path().to_str().unwrap();
    let flags =
        ["--save", "3600 1", "--maxmemory", "48mb", "--l2-path", ssd, "--l2-index-path", ssd, "--l2-size", "256mb"];
    let (_server, mut client) = Server::start_in(dir.path(), &flags);
    let is_found = |number: &usize| run(&mut client, &format!("GET key:{number}")).contains(&format!(" {number}"));
    let found = (0..60_000).step_by(60).filter(is_found).count();
    assert!(found >= 990, "{found} of 1000");
}
