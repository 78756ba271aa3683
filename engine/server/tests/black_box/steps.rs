//! Commands that run in steps: they stay atomic, keep their place in a pipeline, and leave nothing behind.

use std::collections::HashMap;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use redis::{Connection, Value};
use testkit::{Server, exchange, info_field, query, read_until, run, wait_for_info, wait_until};

/// Several times what runs at once.
const COUNT: usize = 20_000;

/// Sends `command` with the words of each of `COUNT` elements, in which `#` stands for its number.
fn fill(client: &mut Connection, command: &str, element: &str) {
    for first in (0..COUNT).step_by(500) {
        let elements = (first..first + 500).map(|number| element.replace('#', &number.to_string()));
        query::<Value>(client, &format!("{command} {}", elements.collect::<Vec<_>>().join(" ")));
    }
}

/// Calls `check` a few times, while another client calls `change` with 1, 2, 3 and so on.
fn race(server: &Server, change: impl Fn(&mut Connection, usize) + Sync, check: impl Fn(&mut Connection)) {
    /// Also stops the writer if a check fails.
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let (has_ended, mut writer, mut reader) = (AtomicBool::new(false), server.client(), server.client());
    change(&mut writer, 0);
    thread::scope(|scope| {
        scope.spawn(|| (1..).take_while(|_| !has_ended.load(Ordering::Relaxed)).for_each(|it| change(&mut writer, it)));
        let _stop = Stop(&has_ended);
        (0..12).for_each(|_| check(&mut reader));
    });
}

#[test]
fn a_long_reply_shows_one_state() {
    let server = Server::start(&[]);
    fill(&mut server.client(), "HSET hash", "# 0");
    let fields = || (0..COUNT).step_by(COUNT / 20);
    let set = |client: &mut Connection, value| {
        run(client, &format!("HSET hash {}", fields().map(|it| format!("{it} {value}")).collect::<Vec<_>>().join(" ")));
    };
    race(&server, set, |client| {
        let hash: HashMap<usize, usize> = query(client, "HGETALL hash");
        assert!(hash.len() == COUNT && fields().all(|field| hash[&field] == hash[&0]));
    });
}

#[test]
fn a_long_mget_shows_one_state() {
    let server = Server::start(&[]);
    fill(&mut server.client(), "MSET", "# 0");
    let mget = format!("MGET {} 0", (0..COUNT).map(|it| it.to_string()).collect::<Vec<_>>().join(" "));
    let change = |client: &mut Connection, value: usize| match value % 5 {
        0 => _ = run(client, "DEL 0 10000 19999"),
        _ => _ = run(client, &format!("MSET 0 {value} 10000 {value} 19999 {value}")),
    };
    race(&server, change, |client| {
        let values: Vec<Option<usize>> = query(client, &mget);
        assert_eq!(
            [values[10_000], values[19_999], values[COUNT], values[1]],
            [values[0], values[0], values[0], Some(0)]
        );
    });
}

#[test]
fn a_long_write_uses_one_state_of_its_sources() {
    let server = Server::start(&[]);
    fill(&mut server.client(), "SADD left", "l#");
    fill(&mut server.client(), "SADD right", "r#");
    // A script's undeclared keys are not held back, so that makes the command start again.
    let move_by_script = "EVAL return(redis.call('SMOVE','right','left','l0')) 0";
    let swap = |client: &mut Connection, turn| {
        _ = run(client, if turn % 2 == 0 { "SMOVE left right l0" } else { move_by_script })
    };
    race(&server, swap, |client| {
        assert_eq!(query::<usize>(client, "SUNIONSTORE all left right"), 2 * COUNT);
        assert_eq!(query::<usize>(client, "SINTERCARD 2 left right"), 0);
    });
}

#[test]
fn a_long_sort_reads_one_state_of_other_keys() {
    let server = Server::start(&[]);
    let mut client = server.client();
    fill(&mut client, "RPUSH list", "#");
    fill(&mut client, "MSET", "weight:# -# name:# 0");
    let check = |client: &mut Connection| {
        let names: Vec<usize> = query(client, "SORT_RO list BY weight:* GET name:* GET #");
        assert_eq!([names[0], names[1], names[2 * COUNT - 1]], [names[2 * COUNT - 2], COUNT - 1, 0]);
    };
    race(&server, |client, it| _ = run(client, &format!("MSET name:0 {it} name:19999 {it}")), check);
    // A script's undeclared keys are not held back.
    let script = "EVAL return(redis.call('MSET','name:0',ARGV[1],'name:19999',ARGV[1])) 0";
    race(&server, |client, it| _ = run(client, &format!("{script} {it}")), check);
}

#[test]
fn a_long_sort_has_the_result_of_one_in_a_transaction() {
    let server = Server::start(&[]);
    let mut client = server.client();
    fill(&mut client, "SADD set", "#");
    fill(&mut client, "ZADD ranks", "-# #");
    fill(&mut client, "MSET", "weight:1# -#");
    run(&mut client, &format!("HSET user:7 name {}", "n".repeat(40_000)));
    for options in [
        "set BY weight:*",
        "ranks BY weight:* ALPHA DESC LIMIT 5 9000 GET # GET weight:* GET none",
        "ranks BY nosort GET user:*->name",
        "set BY nosort GET weight:* STORE result",
        "set BY user:*->name ALPHA STORE result",
    ] {
        let commands = [format!("SORT {options}"), "LRANGE result 0 -1".to_owned(), "DEL result".to_owned()];
        let in_steps = commands.each_ref().map(|command| query::<Value>(&mut client, command));
        run(&mut client, "MULTI");
        commands.iter().for_each(|command| _ = run(&mut client, command));
        assert!(query::<Vec<Value>>(&mut client, "EXEC") == in_steps, "{options}");
    }
}

#[test]
fn a_long_sort_evicts_nothing_for_copies_of_its_weights() {
    let server = Server::start(&["--maxmemory", "64mb"]);
    let mut client = server.client();
    fill(&mut client, "RPUSH list", "1");
    fill(&mut client, "MSET", "# 0");
    run(&mut client, &format!("SET weight:1 {}", "w".repeat(10_000)));
    assert_eq!(query::<Vec<String>>(&mut client, "SORT list BY weight:* ALPHA LIMIT 0 1").len(), 1);
    assert_eq!(query::<usize>(&mut client, "DBSIZE"), COUNT + 2);
}

#[test]
fn a_write_to_the_key_of_a_long_removal_is_not_lost() {
    let server = Server::start(&[]);
    let (mut client, mut other) = (server.client(), server.client());
    for round in 0..5 {
        fill(&mut client, "ZADD ranks", "# m#");
        thread::scope(|scope| {
            scope.spawn(|| (0..200).for_each(|it| _ = run(&mut other, &format!("ZADD ranks -1 kept:{round}:{it}"))));
            assert_eq!(query::<usize>(&mut client, "ZREMRANGEBYSCORE ranks 0 14999"), 15_000);
        });
        assert_eq!(query::<usize>(&mut client, "ZCOUNT ranks -1 -1"), 200 * (round + 1));
    }
}

/// A replica applies each command at once.
#[test]
fn long_writes_have_the_same_result_as_on_a_replica() {
    let [server, replica] = [(); 2].map(|()| Server::start(&["--enable-debug-command", "yes"]));
    let (mut client, mut copy) = (server.client(), replica.client());
    run(&mut copy, &format!("REPLICAOF 127.0.0.1 {}", server.port));
    wait_for_info(&mut copy, &["master_link_status:up"]);
    fill(&mut client, "SADD set", "m#");
    fill(&mut client, "ZADD ranks", "# m#");
    fill(&mut client, "RPUSH list", "# x");
    let mut entries = redis::pipe();
    (1..=3 * COUNT).for_each(|it| _ = entries.cmd("XADD").arg("stream").arg(it).arg(&["field", "value"]).ignore());
    entries.exec(&mut client).unwrap();
    for command in [
        "ZUNIONSTORE sum 2 ranks set",
        "SORT set ALPHA STORE sorted",
        "SPOP set 9000",
        "ZREMRANGEBYRANK ranks 3000 -3000",
        "ZPOPMAX sum 9000",
        "BZMPOP 0 1 sum MIN COUNT 7000",
        "LREM list -15000 x",
        "SETRANGE text 3000000 a",
        "APPEND text b",
        "COPY text copy",
        "BITOP NOT inverse text",
        "XGROUP CREATE stream group 0",
        "XREADGROUP GROUP group one COUNT 5000 STREAMS stream >",
        "XAUTOCLAIM stream group two 0 1000 COUNT 2000",
        "XREADGROUP GROUP group three COUNT 6000 CLAIM 0 STREAMS stream >",
        "XREADGROUP GROUP group four COUNT 900 STREAMS stream >",
        "XREADGROUP GROUP group four STREAMS stream 0",
        "XGROUP DELCONSUMER stream group four",
        "XTRIM stream MINID 2000 DELREF",
        "XTRIM stream MAXLEN 50000 ACKED",
        "XADD stream MAXLEN 10000 * field last",
    ] {
        query::<Value>(&mut client, command);
    }
    assert_eq!(run(&mut client, "WAIT 1 30000"), "int(1)");
    let reads = ["DEBUG DIGEST", "XPENDING stream group", "XINFO GROUPS stream", "XLEN stream"];
    assert_eq!(reads.map(|read| run(&mut client, read)), reads.map(|read| run(&mut copy, read)));
    assert_eq!(run(&mut client, "XLEN stream"), "int(10000)");
}

/// This reply ends with a step that has no output. When the later replies are ready depends on the client's core.
#[test]
fn the_replies_behind_a_long_reply_arrive_without_further_input() {
    let server = Server::start(&[]);
    redis::cmd("RPUSH").arg("pages").arg(vec!["x".repeat(100_000); 40]).exec(&mut server.client()).unwrap();
    let mut pipeline = redis::pipe();
    pipeline.lrange("pages", 0, -1);
    (0..8).for_each(|key| _ = pipeline.get(format!("key:{key}")));
    for mut client in Vec::from_iter((0..32).map(|_| server.client())) {
        let replies: Vec<Value> = pipeline.query(&mut client).unwrap();
        assert!(matches!(&replies[..], [Value::Array(pages), .., Value::Nil] if pages.len() == 40));
    }
}

#[test]
fn a_stalled_reader_gets_the_old_value_and_its_later_replies_and_messages_in_order() {
    let server = Server::start(&[]);
    let (mut client, mut reader) = (server.client(), server.connect());
    fill(&mut client, "RPUSH list", &format!("{}#", "v".repeat(200)));
    reader.write_all(b"HELLO 3\r\nSUBSCRIBE news\r\nLRANGE list 0 -1\r\nSET done 1\r\nECHO last\r\n").unwrap();
    read_until(&mut reader, format!("*{COUNT}\r\n").as_bytes());
    run(&mut client, "LSET list -1 changed");
    run(&mut client, "PUBLISH news hello");
    run(&mut client, "DEL list");
    let rest = String::from_utf8(read_until(&mut reader, b"hello\r\n")).unwrap();
    let (elements, after) = rest.split_once("v19999\r\n").unwrap();
    assert_eq!(elements.matches('$').count(), COUNT);
    assert!(after.starts_with("+OK\r\n") || after.starts_with(">3\r\n"), "{after}");
}

#[test]
fn clients_that_leave_during_long_commands_hold_neither_keys_nor_memory() {
    let server = Server::start(&[]);
    let mut client = server.client();
    let used = |client: &mut Connection| info_field(client, "used_memory").parse::<u64>().unwrap();
    let empty_bytes = used(&mut client);
    fill(&mut client, "SADD set", &format!("{}#", "m".repeat(200)));
    for request in
        ["SMEMBERS set", "SUNIONSTORE copy set set", "SORT set ALPHA", "SORT set BY s*", "DUMP set"].repeat(3)
    {
        let mut leaver = server.connect();
        exchange(&mut leaver, format!("PING\r\n{request}\r\n").as_bytes(), b"+PONG\r\n");
    }
    assert_eq!(run(&mut client, "SADD set new"), "int(1)");
    wait_for_info(&mut client, &["connected_clients:1\\r"]);
    run(&mut client, "DEL set copy");
    wait_until("the memory is free", || used(&mut client) < empty_bytes + (3 << 20));
}
