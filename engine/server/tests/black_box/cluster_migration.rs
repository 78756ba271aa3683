//! What a slot migration carries, and what operators and their tools see of it.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use redis::{Commands, Connection, Value};
use testkit::{Server, exchange, query, run, wait_until};

use crate::cluster::{Member, client, join, primaries, replicate, three_primaries, wait_for_voters};
use crate::cluster_changes::{SLOT, StopOnDrop, move_slot, pair};

/// Builds a large value of each type. The stream has pending entries that were trimmed and deleted.
const FILL: &str = "
    for i = 1, 20000 do
        redis.call('RPUSH', '{k2}list', 'element:' .. i)
        redis.call('SADD', '{k2}set', 'member:' .. i)
        redis.call('ZADD', '{k2}zset', i / 7, 'member:' .. i)
        redis.call('HSET', '{k2}hash', 'field:' .. i, i)
        redis.call('XADD', '{k2}stream', i .. '-1', 'n', i, 'text', 'abcdefghijklmnopqrstuvwxyz')
        redis.call('APPEND', '{k2}string', 'part:' .. i)
    end
    redis.call('HPEXPIREAT', '{k2}hash', 4000000000000, 'FIELDS', 2, 'field:5', 'field:19000')
    redis.call('PEXPIREAT', '{k2}zset', 4000000000000)
    redis.call('XGROUP', 'CREATE', '{k2}stream', 'workers', 0)
    redis.call('XGROUP', 'CREATE', '{k2}stream', 'idle', '$')
    redis.call('XREADGROUP', 'GROUP', 'workers', 'ann', 'COUNT', 50, 'STREAMS', '{k2}stream', '>')
    redis.call('XTRIM', '{k2}stream', 'MINID', 10)
    redis.call('XDEL', '{k2}stream', '20-1', '19999-1')";

/// Edits each value once. The edits depend on the values, so one that is lost or repeated shows.
const EDIT: &str = "
    local n = redis.call('HINCRBY', '{k2}hash', 'edits', 1)
    redis.call('LMOVE', '{k2}list', '{k2}list', 'LEFT', 'RIGHT')
    redis.call('LSET', '{k2}list', n % 100, n)
    redis.call('SREM', '{k2}set', 'member:' .. n)
    redis.call('SADD', '{k2}set', n)
    redis.call('ZINCRBY', '{k2}zset', 0.5, 'member:' .. n % 300)
    redis.call('ZPOPMAX', '{k2}zset')
    redis.call('HPEXPIREAT', '{k2}hash', 4000000000000 + n, 'FIELDS', 1, 'field:' .. n % 50 + 100)
    redis.call('XADD', '{k2}stream', 20000 + n .. '-1', 'n', n)
    redis.call('XREADGROUP', 'GROUP', 'workers', 'bob', 'COUNT', 1, 'STREAMS', '{k2}stream', '>')
    redis.call('XACK', '{k2}stream', 'workers', 2 * n + 50 .. '-1')
    redis.call('SETRANGE', '{k2}string', n * 3, n)
    return n";

fn eval(client: &mut Connection, script: &str) -> redis::RedisResult<Value> {
    redis::cmd("EVAL").arg(script).arg(1).arg("k2").query(client)
}

/// The values, in a form that does not depend on the server or the time.
fn contents(client: &mut Connection) -> Vec<String> {
    let mut members: Vec<String> = query(client, "SMEMBERS {k2}set");
    let mut fields: Vec<(String, String)> = query(client, "HGETALL {k2}hash");
    members.sort();
    fields.sort();
    let pending: Vec<(String, String, u64, u64)> = query(client, "XPENDING {k2}stream workers - + 100000");
    let pending: Vec<_> = pending.into_iter().map(|(id, consumer, _, count)| (id, consumer, count)).collect();
    let stream: Vec<Value> = query(client, "XINFO STREAM {k2}stream");
    let stream = stream.chunks(2).filter(|pair| !format!("{:?}", pair[0]).contains("radix")).collect::<Vec<_>>();
    let commands = [
        "LRANGE {k2}list 0 -1",
        "ZRANGE {k2}zset 0 -1 WITHSCORES",
        "PEXPIRETIME {k2}zset",
        "HPEXPIRETIME {k2}hash FIELDS 4 field:5 field:6 field:101 field:19000",
        "XRANGE {k2}stream - +",
        "XINFO GROUPS {k2}stream",
        "GET {k2}string",
    ];
    let own = [format!("{members:?}"), format!("{fields:?}"), format!("{pending:?}"), format!("{stream:?}")];
    commands.iter().map(|command| run(client, command)).chain(own).collect()
}

#[test]
#[ignore = "slow"]
fn large_values_of_every_type_move_while_they_are_edited() {
    let (members, has_ended) = (pair(|| Member::start_with(&["--threads", "4"])), AtomicBool::new(false));
    let mut clients = members.each_ref().map(|member| member.server.client());
    eval(&mut clients[0], FILL).unwrap();
    let edits = std::thread::scope(|scope| {
        let editor = scope.spawn(|| {
            let mut edits = 0;
            while !has_ended.load(Ordering::Relaxed) && edits < 9_000 {
                match eval(&mut clients[0], EDIT) {
                    Ok(_) => edits += 1,
                    Err(_) => clients.reverse(),
                }
            }
            edits
        });
        let end = StopOnDrop(&has_ended);
        (0..3).for_each(|turn| move_slot(&members[turn % 2], &members[1 - turn % 2]));
        drop(end);
        editor.join().unwrap()
    });
    let reference = Server::start(&[]);
    let mut expected = reference.client();
    std::iter::once(FILL).chain(vec![EDIT; edits]).for_each(|script| _ = eval(&mut expected, script).unwrap());
    for (moved, expected) in contents(&mut members[1].server.client()).iter().zip(contents(&mut expected)) {
        assert!(*moved == expected, "after {edits} edits:\n{moved:.900}\n{expected:.900}");
    }
}

#[test]
fn a_value_moves_to_a_node_that_has_no_room_for_a_second_copy() {
    let members = pair(|| Member::start_with(&["--maxmemory", "128mb", "--maxmemory-policy", "noeviction"]));
    let (mut source, value) = (members[0].server.client(), "x".repeat(1000));
    for first in (0..40_000).step_by(500) {
        let fields: Vec<(u32, &str)> = (first..first + 500).map(|field| (field, &value[..])).collect();
        let _: () = source.hset_multiple("k2", &fields).unwrap();
    }
    move_slot(&members[0], &members[1]);
    assert_eq!(members[1].ask("HLEN k2"), "int(40000)");
}

#[test]
fn a_large_hash_moves_while_its_fields_expire() {
    let members = pair(Member::start);
    let fill = "for i = 1, 30000 do
        redis.call('HSET', 'k2', i, i)
        if i > 100 then redis.call('HPEXPIRE', 'k2', math.floor(i / 8), 'FIELDS', 1, i) end
    end";
    eval(&mut members[0].server.client(), fill).unwrap();
    move_slot(&members[0], &members[1]);
    members[1].wait_for_reply("HLEN k2", |count| count == "int(100)");
    let [source, _target] = members;
    let log = source.server.stop();
    assert!(!log.contains("cannot migrate"), "{log}");
}

#[test]
fn a_drain_that_is_cancelled_at_once_leaves_slots_behind() {
    let members = three_primaries();
    let requests = format!("PINION DRAIN {}\r\nCLUSTER CANCELSLOTMIGRATIONS\r\n", members[1].id());
    members[0].wait_for_reply("CLUSTER HEALTH", |health| !health.contains("unknown"));
    exchange(&mut members[0].server.connect(), requests.as_bytes(), b":5462\r\n+OK\r\n");
    members[1].wait_for_reply("PINION NODES", |nodes| nodes.contains("weight=0"));
    // Migrations run in order, so the drain would have ended before this one, which the cancellation may also hit.
    let last = format!("PINION MOVE-SLOTS {} 10922 10922", members[0].id());
    wait_until("a later migration has succeeded", || {
        let list = members[1].ask("CLUSTER GETSLOTMIGRATIONS");
        let is_idle = !list.contains("running");
        if is_idle && !list.contains("success") {
            members[1].ask(&last);
        }
        is_idle && list.contains("success")
    });
    assert_eq!(members[1].ask("EXISTS k0"), "int(0)");
}

#[test]
fn functions_move_along_and_moved_keys_cause_no_events() {
    let members = pair(|| Member::start_with(&["--notify-keyspace-events", "EA"]));
    let library =
        "#!lua name=shop\nredis.register_function('get', function(keys) return redis.call('GET', keys[1]) end)";
    redis::cmd("FUNCTION").arg("LOAD").arg(library).exec(&mut members[0].server.client()).unwrap();
    assert_eq!(members[0].ask("SET k2 v"), "ok");
    let mut subscribers = members.each_ref().map(|member| member.server.connect());
    for subscriber in &mut subscribers {
        exchange(subscriber, b"PSUBSCRIBE *\r\n", b"*3\r\n$10\r\npsubscribe\r\n$1\r\n*\r\n:1\r\n");
    }
    move_slot(&members[0], &members[1]);
    members[0].wait_for_reply("DBSIZE", |count| count == "int(0)");
    assert_eq!(members[1].ask("FCALL get 1 k2"), "bulk-string('\"v\"')");
    subscribers.iter_mut().for_each(|it| exchange(it, b"PING\r\n", b"*2\r\n$4\r\npong\r\n$0\r\n\r\n"));
}

#[test]
fn keys_that_are_being_imported_are_not_listed() {
    let [first, second] = primaries([0..=8191, 8192..=16383]);
    let members = [first, second, Member::start()];
    join(&members);
    replicate(&members);
    let mut importer = members[0].server.client();
    let value: Vec<u8> = query(&mut importer, "DUMP {k2}first");
    // k1 has slot 12706.
    assert_eq!(run(&mut importer, "PINION EXPECT-SLOTS 1 12706 12706"), "ok");
    for number in 0..100 {
        let args = ("IMPORT", format!("{{k1}}{number}"), 0, 0, &value);
        redis::cmd("PINION").arg(args).exec(&mut importer).unwrap();
    }
    for member in [&members[0], &members[2]] {
        member.wait_for_reply("CLUSTER COUNTKEYSINSLOT 12706", |count| count == "int(100)");
        for command in ["SCAN 0 COUNT 1000", "KEYS *", "RANDOMKEY"] {
            let keys = member.ask(command);
            assert!(keys.contains("{k2}first") && !keys.contains("{k1}"), "{command}: {keys}");
        }
    }
}

#[test]
fn every_node_sees_why_a_migration_fails_and_can_cancel_it() {
    let members = three_primaries();
    wait_for_voters(&members);
    let _: () = members[0].server.client().set("k2", "x".repeat(30 << 20)).unwrap();
    assert_eq!(members[1].ask("CONFIG SET maxmemory-policy noeviction maxmemory 32mb"), "ok");
    let start = format!("PINION MOVE-SLOTS {} {SLOT} {SLOT}", members[1].id());
    assert_eq!(members[0].ask(&start), "ok");
    members[2].wait_for_reply("CLUSTER GETSLOTMIGRATIONS", |list| list.contains("failed") && list.contains("memory"));
    assert_eq!(members[0].ask(&start), "ok");
    assert_eq!(members[2].ask("CLUSTER CANCELSLOTMIGRATIONS"), "ok");
    members[2].wait_for_reply("CLUSTER GETSLOTMIGRATIONS", |list| list.contains("cancelled"));
    assert_eq!(members[0].ask("STRLEN k2"), format!("int({})", 30 << 20));
    members[1].wait_for_reply("DBSIZE", |count| count == "int(0)");
}

#[test]
#[ignore = "needs redis-cli on the PATH"]
fn redis_cli_creates_grows_and_shrinks_a_cluster() {
    // redis-cli gives up if a node closes its connection, as one does whose lease lapses on a busy host.
    let members = [(); 4].map(|()| Member::start_with(&["--cluster-node-timeout", "5000"]));
    let [first, second, third, new] = members.each_ref().map(|member| format!("127.0.0.1:{}", member.server.port));
    let cli = |args: &[&str]| {
        let output = Command::new("redis-cli").arg("--cluster").args(args).arg("--cluster-yes").output().unwrap();
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stdout));
    };
    cli(&["create", &first, &second, &third]);
    members.iter().take(3).for_each(|it| it.wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_state:ok")));
    let mut writer = client(&members[0]);
    (0..500).for_each(|number| writer.set(number, number).unwrap());
    cli(&["add-node", &new, &first]);
    members.iter().for_each(|it| it.wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_known_nodes:4")));
    cli(&["check", &first]);
    assert_eq!(members[0].ask(&format!("PINION MOVE-SLOTS {} 0 299", members[3].id())), "ok");
    members.iter().for_each(|it| it.wait_for_reply("CLUSTER NODES", |nodes| nodes.contains(" 0-299")));
    cli(&["rebalance", &first, "--cluster-weight", &format!("{}=0", members[3].id())]);
    cli(&["del-node", &first, &members[3].id()]);
    members[0].wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_known_nodes:3"));
    members[3].wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_known_nodes:1"));
    let mut reader = client(&members[0]);
    (0..500).for_each(|number| assert_eq!(reader.get(number), Ok(number)));
}

#[test]
#[ignore = "needs redis-cli on the PATH"]
fn redis_cli_gives_away_the_slots_of_a_dead_primary_only() {
    let mut members = [(); 3].map(|()| Member::start_with(&["--cluster-node-timeout", "5000"]));
    for (member, slots) in members.iter().zip(["500 8191", "8192 16383", "0 499"]) {
        assert_eq!(member.ask(&format!("CLUSTER ADDSLOTSRANGE {slots}")), "ok");
    }
    join(&members);
    wait_for_voters(&members);
    let claim = b"MULTI\r\nCLUSTER SETSLOT 0 STABLE\r\nCLUSTER ADDSLOTS 0\r\nEXEC\r\n";
    let refusal = b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n-ERR Slot 0 is already busy";
    exchange(&mut members[0].server.connect(), claim, refusal);
    members[2].server.kill();
    let wait_for =
        |text| members[..2].iter().for_each(|it| it.wait_for_reply("CLUSTER INFO", |info| info.contains(text)));
    wait_for("cluster_slots_fail:500");
    let fix = "echo yes | redis-cli --cluster fix 127.0.0.1:$0 --cluster-fix-with-unreachable-masters";
    let output = Command::new("sh").args(["-c", fix, &members[0].server.port.to_string()]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    wait_for("cluster_slots_ok:16384");
    assert_eq!(run(&mut client(&members[0]), "SET k2 1"), "ok");
}
