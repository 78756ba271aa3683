//! Queues, scripts and transactions on a full server: operations finish, consumers drain, and nothing vanishes.

use cache::Incident;
use rig::Rig;

const OUT_OF_MEMORY: &str = "-OOM command not allowed when used memory > 'maxmemory'.";

/// Servers of 16 MiB with one and two cores.
fn servers(policy: &str) -> [Rig; 2] {
    [1, 2].map(|cores| Rig::on_cores_with(cores, &[("maxmemory", "16777216"), ("maxmemory-policy", policy)]))
}

/// Runs `command`, with `#` replaced by a number and `@` by 2,000 bytes, until it is refused. Returns how often it
/// succeeded.
fn fill(rig: &mut Rig, command: &str) -> usize {
    let command = command.replace('@', &"v".repeat(2000));
    let succeeds = |number: &usize| {
        assert!(*number < 1_000_000, "{command:.30} is never refused");
        let reply = rig.run(&command.replace('#', &number.to_string()));
        assert!(!reply.starts_with('-') || reply.starts_with("-OOM"), "{reply}");
        !reply.starts_with('-')
    };
    (0..).take_while(succeeds).count()
}

/// Leaves no room for even the smallest key, on any core.
fn fill_the_rest(rig: &mut Rig) {
    fill(rig, "SET rest:# @");
    fill(rig, "SET {a}# v");
    fill(rig, "SET {b}# v");
    rig.maintain();
}

fn count(rig: &mut Rig, command: &str) -> usize {
    rig.run(command).trim_start_matches(':').parse().expect("an integer")
}

fn transaction(rig: &mut Rig, commands: &[&str]) -> String {
    rig.check(&[("MULTI", "+OK")]);
    commands.iter().for_each(|command| rig.check(&[(command, "+QUEUED")]));
    rig.run("EXEC")
}

#[test]
fn a_script_that_has_written_finishes() {
    for mut rig in servers("noeviction") {
        let jobs = fill(&mut rig, "RPUSH waiting #@");
        fill_the_rest(&mut rig);
        let reserve = "local job = redis.call('LPOP', KEYS[1]) redis.call('MSET', job, 1) \
            return redis.call('ZADD', KEYS[2], 1, job)";
        for _ in 0..200 {
            assert_eq!(rig.run_args(&[b"EVAL", reserve.as_bytes(), b"2", b"waiting", b"reserved"]), ":1");
        }
        assert_eq!((count(&mut rig, "LLEN waiting"), count(&mut rig, "ZCARD reserved")), (jobs - 200, 200));
        let produce = "redis.call('INCR', 'id') return redis.call('RPUSH', KEYS[1], 'job')";
        assert!(rig.run_args(&[b"EVAL", produce.as_bytes(), b"1", b"waiting"]).starts_with("-OOM"));
        rig.check(&[("EXISTS id", ":0")]);
    }
}

#[test]
fn a_script_that_writes_without_end_is_stopped() {
    for mut rig in servers("noeviction") {
        let script = "local v = string.rep('v', 100000) for i = 1, 1e9 do redis.call('RPUSH', 'k', v) end";
        assert!(rig.run_args(&[b"EVAL", script.as_bytes(), b"0"]).starts_with("-OOM"));
        assert!((150..=170).contains(&count(&mut rig, "LLEN k")));
        rig.check(&[("RPUSH k v", OUT_OF_MEMORY), ("DEL k", ":1"), ("RPUSH k v", ":1")]);
    }
}

#[test]
fn a_script_sees_no_eviction() {
    for mut rig in servers("allkeys-lru") {
        let value = "v".repeat(2000);
        (0..10_000).for_each(|number| rig.check(&[(&format!("SET {number} {value}"), "+OK")]));
        let script = "local before = redis.call('DBSIZE') \
            for i = 1, 50 do redis.call('SET', ARGV[2] .. i, ARGV[1]) end return redis.call('DBSIZE') - before";
        let keys = count(&mut rig, "DBSIZE");
        for round in 0..20 {
            assert_eq!(rig.run_args(&[b"EVAL", script.as_bytes(), b"0", value.as_bytes(), &[b'a' + round]]), ":50");
        }
        assert!(count(&mut rig, "DBSIZE") < keys + 200, "eviction follows the script");
    }
}

#[test]
fn a_transaction_runs_whole_or_not_at_all() {
    for mut rig in servers("noeviction") {
        rig.run(&format!("SETRANGE source {} v", 1 << 20));
        fill(&mut rig, "SET rest:# @");
        (0..200).for_each(|number| rig.check(&[(&format!("DEL rest:{number}"), ":1")]));
        // The requests are small, but each result is larger than the free memory.
        let commands = ["COPY source a", "SETRANGE b 1000000 v", "MSET c 1 d 1", "EVAL return(redis.call'DBSIZE'>0) 0"];
        assert_eq!(transaction(&mut rig, &commands), "[:1 :1000001 +OK :1]");
        assert!(transaction(&mut rig, &["DEL a", "SET e 1"]).starts_with("-EXECABORT"));
        rig.check(&[("EXISTS a e", ":1")]);
    }
}

#[test]
fn a_refused_script_stops_its_transaction_unless_that_has_written() {
    for mut rig in servers("noeviction") {
        let jobs = fill(&mut rig, "RPUSH queue @");
        fill_the_rest(&mut rig);
        let push = &format!("EVAL return(redis.call('RPUSH',KEYS[1],ARGV[1])) 1 queue {}", "v".repeat(2000));
        assert!(transaction(&mut rig, &["LLEN queue", push, "LPOP queue"]).starts_with("-EXECABORT"));
        assert_eq!(count(&mut rig, "LLEN queue"), jobs);
        assert!(transaction(&mut rig, &["LPOP queue", push]).ends_with(&format!(" :{jobs}]")));
    }
}

#[test]
fn a_queue_is_bounded_although_its_writer_does_not_name_it() {
    let value = "v".repeat(20_000);
    let script = format!("EVAL redis.call('INCR','id');return(redis.call('RPUSH','queue',ARGV[1])) 0 {value}");
    let push = format!("RPUSH queue {value}");
    for commands in [&[&script[..]][..], &["SELECT 1", &push, "SELECT 0"]] {
        for mut rig in servers("allkeys-s3fifo") {
            let pushed = (0..1000).take_while(|_| transaction(&mut rig, commands).starts_with('[')).count();
            rig.maintain();
            rig.run(commands.first().filter(|_| commands.len() > 1).unwrap_or(&"SELECT 0"));
            assert!((400..800).contains(&pushed), "{pushed}");
            assert_eq!(count(&mut rig, "LLEN queue"), pushed);
        }
    }
}

#[test]
fn consumers_drain_a_full_server() {
    for mut rig in servers("noeviction") {
        rig.check(&[("XGROUP CREATE jobs workers 0 MKSTREAM", "+OK")]);
        let job = "j".repeat(100_000);
        rig.check(&[(&format!("RPUSH list {job} {job} {job} {job}"), ":4"), (&format!("SADD set {job} x"), ":2")]);
        let entries = fill(&mut rig, "XADD jobs * body @");
        fill_the_rest(&mut rig);
        for command in [
            "LMOVE list active LEFT RIGHT",
            "RPOPLPUSH list active",
            "BLMOVE list active LEFT RIGHT 0",
            &format!("SMOVE set done {job}"),
            "RENAME active a-longer-name",
            "XREADGROUP GROUP workers one COUNT 2000 STREAMS jobs >",
            "XAUTOCLAIM jobs workers two 0 0 COUNT 1000 JUSTID",
            "XREADGROUP GROUP workers three STREAMS jobs >",
        ] {
            let reply = rig.run(command);
            assert!(!reply.starts_with('-'), "{command:.40}: {reply}");
        }
        assert!(transaction(&mut rig, &["LMOVE list active LEFT RIGHT", "LREM active 1 x"]).starts_with('['));
        assert!(rig.run("XPENDING jobs workers").starts_with(&format!("[:{entries} ")));
        rig.check(&[("XGROUP CREATE jobs more 0", OUT_OF_MEMORY), ("XTRIM jobs MAXLEN 0", &format!(":{entries}"))]);
        rig.maintain();
        rig.check(&[("XGROUP CREATE jobs more 0", "+OK")]);
    }
}

#[test]
fn a_full_queue_leaves_room_for_its_workers() {
    for push in ["RPUSH queue @", "XADD queue * body @", "ZADD queue # #@"] {
        for mut rig in servers("noeviction") {
            fill(&mut rig, push);
            let push = push.replace('@', &"v".repeat(20_000)).replace('#', "1");
            assert!(transaction(&mut rig, &["SADD queues queue", &push]).starts_with("-EXECABORT"));
            let unacked = format!("HSET unacked 1 {}", "v".repeat(20_000));
            assert_eq!(transaction(&mut rig, &["ZADD active 1 1", &unacked]), "[:1 :1]");
            let progress = "EVAL return(redis.call('HSET','job','progress',ARGV[1])) 1 queue";
            assert!(rig.run(&format!("{progress} {}", "v".repeat(2000))).starts_with("-OOM"));
            rig.check(&[(&format!("{progress} 50"), ":1")]);
            rig.check(&[("SET lock worker", "+OK"), ("SADD workers one", ":1")]);
        }
    }
}

#[test]
fn a_write_never_evicts_its_own_key() {
    let policies = ["allkeys-s3fifo", "allkeys-lru", "allkeys-random", "volatile-lfu", "volatile-ttl"];
    for (policy, (push, length)) in policies.into_iter().zip([
        ("LPUSH queue @", "LLEN queue"),
        ("XADD queue * body @", "XLEN queue"),
        ("ZADD queue # #@", "ZCARD queue"),
        ("HSET queue # @", "HLEN queue"),
        ("RPUSH queue @", "LLEN queue"),
    ]) {
        for mut rig in servers(policy) {
            rig.run(&push.replace('@', "first").replace('#', "-1"));
            rig.check(&[("EXPIRE queue 100", ":1")]);
            (0..3000).for_each(|number| drop(rig.run(&format!("SET {number} {} EX 1000", "v".repeat(2000)))));
            let pushed = fill(&mut rig, push);
            // Connection buffers grow.
            rig.node().each(|cache| cache.charge(1 << 20));
            rig.maintain();
            assert_eq!(count(&mut rig, length), pushed + 1, "{policy}");
            assert!(count(&mut rig, "DBSIZE") < 1500, "{policy}: other keys were evicted first");
        }
    }
}

#[test]
fn a_transaction_or_script_never_evicts_its_own_queue() {
    for mut rig in servers("allkeys-s3fifo") {
        let push = format!("LPUSH queue {}", "v".repeat(20_000));
        let count_up = format!("APPEND log {}", "v".repeat(200));
        let pushed = (0..).take_while(|_| transaction(&mut rig, &[&push, &count_up]).starts_with('[')).count();
        let script = "redis.call('LPUSH', KEYS[1], ARGV[1]) return redis.call('SET', 'last', ARGV[1])";
        let value = [b'v'; 2000];
        let more = (0..).take_while(|_| rig.run_args(&[b"EVAL", script.as_bytes(), b"1", b"queue", &value]) == "+OK");
        let more = more.count();
        rig.maintain();
        assert!(pushed > 500);
        assert_eq!(count(&mut rig, "LLEN queue"), pushed + more);
    }
}

#[test]
fn a_write_that_stores_nothing_evicts_nothing() {
    for mut rig in servers("allkeys-s3fifo") {
        let (value, large) = ("v".repeat(2000), "v".repeat(1 << 20));
        (0..10_000).for_each(|number| rig.check(&[(&format!("SET {number} {value}"), "+OK")]));
        rig.check(&[(&format!("SET large {large}"), "+OK"), ("HSET hash field v", ":1"), ("RPUSH list v", ":1")]);
        rig.maintain();
        let keys = count(&mut rig, "DBSIZE");
        for command in [
            "SET large @",
            "HSETNX hash field @",
            "LINSERT list BEFORE absent @",
            "LPUSHX absent @",
            "ZADD absent XX 1 @",
            "HSET list field @",
            "XADD absent NOMKSTREAM * body @",
            "MSETNX large @ other @",
            "SET large @ NX",
        ] {
            rig.run(&command.replace('@', &large));
            rig.maintain();
            assert_eq!(count(&mut rig, "DBSIZE"), keys, "{command}");
        }
    }
}

#[test]
fn deleted_collections_are_freed_before_anything_is_evicted() {
    for mut rig in servers("allkeys-s3fifo") {
        (0..1000).for_each(|number| drop(rig.run(&format!("RPUSH queue {number}{}", "v".repeat(2000)))));
        rig.check(&[("SET other v", "+OK")]);
        for _ in 0..30 {
            rig.check(&[("COPY queue copy", ":1"), ("DEL copy", ":1")]);
            // A tick that is too busy for maintenance.
            rig.node().each(|cache| cache.charge(0));
        }
        rig.maintain();
        rig.check(&[("EXISTS queue other", ":2")]);
    }
}

#[test]
fn the_eviction_of_a_queue_is_an_incident() {
    for (create, is_queue) in
        [("RPUSH k v", true), ("XADD k * f v", true), ("ZADD k 1 v", true), ("HSET k f v", false), ("SET k v", false)]
    {
        let [mut rig, _] = servers("allkeys-random");
        rig.run(create);
        (0..200).for_each(|number| rig.check(&[(&format!("SETRANGE {number} 100000 v"), ":100001")]));
        rig.check(&[("EXISTS k", ":0")]);
        rig.sample();
        let seen = rig.cache().incidents().take().map_or(0, |seen| seen[Incident::QueueEvicted as usize].count);
        assert_eq!(seen, u64::from(is_queue), "{create}");
    }
}
