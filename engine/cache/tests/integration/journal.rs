//! Replaying a server's journal reproduces its dataset, for any sequence of commands.

use bytes::Bytes;
use cache::{Cache, CoreId, DEMOTION_MARK, WRAPPED_PREFIX};
use rig::{Node, Rig};

use crate::cores::Random;

const SEEDS: u64 = 16;
const STEPS: usize = 1500;
/// Steps between two comparisons.
const COMPARED_EVERY: usize = 50;
const DATABASES: usize = 3;

/// A key named after a type, so that most commands find the type they expect, and a few do not.
pub fn key(random: &mut Random, kind: &str) -> String {
    let kind = if random.below(40) == 0 { random.one_of(&["s", "l", "e", "h", "z", "x"]) } else { kind };
    let tag = if random.below(3) == 0 { "{t}" } else { "" };
    format!("{kind}{tag}{}", random.below(5))
}

fn value(random: &mut Random) -> String {
    match random.below(20) {
        0 => "x".repeat(20_000 + random.below(30_000) as usize),
        1..4 => "y".repeat(random.below(100) as usize),
        _ => random.below(30).to_string(),
    }
}

fn string(r: &mut Random) -> String {
    let k = key(r, "s");
    match r.below(20) {
        0..4 => format!("SET {k} '{}'", value(r)),
        4 => format!("SET {k} '{}' PX {}", value(r), r.below(3000) + 1),
        5 => format!("SET {k} '{}' KEEPTTL", value(r)),
        6 => format!("INCRBY {k} {}", r.below(90)),
        7 => format!("INCRBYFLOAT {k} 0.1"),
        8 => format!("APPEND {k} '{}'", value(r)),
        9 => format!("SETRANGE {k} {} abc", r.below(25_000)),
        10 => format!("SETBIT {k} {} 1", r.below(300)),
        11 => format!("GETDEL {k}"),
        12 => format!("GETEX {k} PX {}", r.below(3000) + 1),
        13 => format!("MSET {k} 1 {} 2 {} 3", key(r, "s"), key(r, "s")),
        14 => format!("MSETNX {k} 1 {} 2", key(r, "s")),
        15 => format!("BITOP XOR {k} {} {}", key(r, "s"), key(r, "s")),
        16 => format!("PFADD p{} {}", r.below(3), r.below(1000)),
        17 => format!("PFMERGE p{} p{}", r.below(3), r.below(3)),
        18 => format!("BITFIELD {k} INCRBY u8 3 7"),
        _ => format!("GETSET {k} '{}'", value(r)),
    }
}

fn list(r: &mut Random) -> String {
    let k = key(r, "l");
    let index = r.below(9) as i64 - 4;
    match r.below(16) {
        0..3 => format!("RPUSH {k} '{}' {} {}", value(r), r.below(5), r.below(5)),
        3..5 => format!("LPUSH {k} '{}' {} {}", value(r), r.below(5), r.below(5)),
        5 => format!("LPOP {k} {}", r.below(4)),
        6 => format!("RPOP {k}"),
        7 => format!("LINSERT {k} {} {} '{}'", r.one_of(&["BEFORE", "AFTER"]), r.below(5), value(r)),
        8 => format!("LREM {k} {} {}", r.below(5) as i64 - 2, r.below(5)),
        9 => format!("LSET {k} {index} '{}'", value(r)),
        10 => format!("LTRIM {k} {} {}", r.below(3), index),
        11..13 => {
            let sides = ["LEFT", "RIGHT"];
            format!("LMOVE {k} {} {} {}", key(r, "l"), r.one_of(&sides), r.one_of(&sides))
        }
        13 => format!("SORT {} ALPHA STORE {k}", key(r, "e")),
        14 => format!("RPUSHX {k} 1"),
        _ => format!("LMPOP 2 {k} {} LEFT COUNT 2", key(r, "l")),
    }
}

fn set(r: &mut Random) -> String {
    let k = key(r, "e");
    match r.below(10) {
        0..4 => format!("SADD {k} {} {} '{}'", r.below(20), r.below(20), value(r)),
        4 => format!("SREM {k} {} {}", r.below(20), r.below(20)),
        5 => format!("SPOP {k}"),
        6 => format!("SPOP {k} {}", r.below(5)),
        7 => format!("SMOVE {k} {} {}", key(r, "e"), r.below(20)),
        8 => format!("{} {k} {} {}", r.one_of(&["SUNIONSTORE", "SDIFFSTORE"]), key(r, "e"), key(r, "e")),
        _ => format!("SINTERSTORE {k} {} {}", key(r, "e"), key(r, "e")),
    }
}

fn hash(r: &mut Random) -> String {
    let k = key(r, "h");
    match r.below(15) {
        0..4 => format!("HSET {k} {} '{}' {} 1", r.below(20), value(r), r.below(20)),
        4 => format!("HDEL {k} {} {}", r.below(20), r.below(20)),
        5 => format!("HINCRBY {k} {} 3", r.below(20)),
        6 => format!("HINCRBYFLOAT {k} {} 0.3", r.below(20)),
        7 => format!("HSETNX {k} {} 1", r.below(20)),
        8..10 => format!("HPEXPIRE {k} {} FIELDS 2 {} {}", r.below(3000), r.below(20), r.below(20)),
        10 => format!("HPERSIST {k} FIELDS 1 {}", r.below(20)),
        11 => format!("HSETEX {k} PX {} FIELDS 1 {} 1", r.below(3000) + 1, r.below(20)),
        12 => format!("HGETEX {k} PX {} FIELDS 1 {}", r.below(3000) + 1, r.below(20)),
        13 => format!("HSETEX {k} KEEPTTL FIELDS 1 {} 1", r.below(20)),
        _ => format!("HGETDEL {k} FIELDS 1 {}", r.below(20)),
    }
}

fn sorted_set(r: &mut Random) -> String {
    let k = key(r, "z");
    match r.below(12) {
        0..4 => format!("ZADD {k} {} {} {}.25 {}", r.below(50), r.below(20), r.below(50), r.below(20)),
        4 => format!("ZADD {k} {} {} -inf {}", r.one_of(&["1e300", "-0.1", "3.0e-7", "inf"]), r.below(20), r.below(20)),
        5 => format!("ZINCRBY {k} 0.1 {}", r.below(20)),
        6 => format!("ZREM {k} {} {}", r.below(20), r.below(20)),
        7 => format!("{} {k} {}", r.one_of(&["ZPOPMIN", "ZPOPMAX"]), r.below(4)),
        8 => format!("ZREMRANGEBYRANK {k} {} {}", r.below(3), r.below(6)),
        9 => format!("ZUNIONSTORE {k} 2 {} {}", key(r, "z"), key(r, "e")),
        10 => format!("ZRANGESTORE {k} {} 0 {}", key(r, "z"), r.below(9)),
        _ => format!("GEOADD {k} {} {} {}", r.below(100), r.below(50), r.below(20)),
    }
}

fn stream(r: &mut Random) -> String {
    let k = key(r, "x");
    let id = 1_800_000_000_000 + r.below(40);
    let group = r.below(2);
    match r.below(20) {
        0..4 => format!("XADD {k} * f '{}'", value(r)),
        4 => format!("XADD {k} MAXLEN {} * f 1 g 2", r.below(9)),
        5 => format!("XTRIM {k} MAXLEN {}", r.below(9)),
        6 => format!("XSETID {k} {id}-7"),
        7..9 => format!("XGROUP CREATE {k} g{group} {} MKSTREAM", r.one_of(&["0", "$"])),
        9 => format!("XGROUP SETID {k} g{group} 0"),
        10 => format!("XGROUP {} {k} g{group} c{}", r.one_of(&["CREATECONSUMER", "DELCONSUMER"]), r.below(3)),
        11 if r.below(4) == 0 => format!("XGROUP DESTROY {k} g{group}"),
        12..17 => {
            let ack = r.one_of(&["", "", "NOACK"]);
            format!("XREADGROUP GROUP g{group} c{} COUNT {} {ack} STREAMS {k} >", r.below(3), r.below(4) + 1)
        }
        17 => format!("XAUTOCLAIM {k} g{group} c{} 0 0 COUNT 2", r.below(3)),
        _ => format!("XREADGROUP GROUP g{group} c{} STREAMS {k} 0", r.below(3)),
    }
}

fn any_type(r: &mut Random) -> String {
    let kinds = ["s", "l", "e", "h", "z", "x"];
    let kind = r.one_of(&kinds).to_owned();
    let k = key(r, &kind);
    match r.below(24) {
        16..19 => format!("TAG {k} {}", r.below(3)),
        19 => format!("VSET {k} '{}' VER {} TAG {}", value(r), r.below(3), r.below(3)),
        20 => format!("VDEL {k} VER {} STALE {}", r.below(3), r.below(2) * 900),
        21 | 22 => format!("INVALIDATE TAG {}", r.below(3)),
        23 => format!("INVALIDATE PREFIX {}", &k[..2]),
        0..3 => format!("PEXPIRE {k} {}", r.below(4000)),
        3 => format!("PERSIST {k}"),
        4..6 => format!("DEL {k} {}", key(r, &kind)),
        6..9 => format!("RENAME {k} {}", key(r, &kind)),
        9..11 => format!("COPY {k} {} DB {} REPLACE", key(r, &kind), r.below(3)),
        11..13 => format!("MOVE {k} {}", r.below(3)),
        13 => {
            let script = "redis.call([[incr]], KEYS[1]); redis.call([[rename]], KEYS[1], KEYS[2])";
            format!("EVAL '{script}' 2 {} {}", key(r, "s"), key(r, "s"))
        }
        14 => format!("SWAPDB {} {}", r.below(3), r.below(3)),
        _ if r.below(8) == 0 => r.one_of(&["FLUSHDB", "FLUSHALL", "FLUSHDB ASYNC"]).to_owned(),
        _ => format!("SELECT {}", r.below(3)),
    }
}

/// A random command; `None` for letting time pass.
pub fn any_command(r: &mut Random) -> Option<String> {
    Some(match r.below(40) {
        0 => "MULTI".to_owned(),
        1..4 => "EXEC".to_owned(),
        4 => return None,
        5..13 => string(r),
        13..18 => list(r),
        18..22 => set(r),
        22..27 => hash(r),
        27..31 => sorted_set(r),
        31..36 => stream(r),
        _ => any_type(r),
    })
}

/// The command that one in the journal stands for, as a replica's link passes it on.
fn unwrapped(request: Vec<Bytes>) -> Vec<Bytes> {
    match &request[..] {
        [name, text] if name == "PING" && text.starts_with(WRAPPED_PREFIX) => {
            requests(&text[WRAPPED_PREFIX.len()..]).remove(0)
        }
        [_, key, mark] if mark == DEMOTION_MARK => vec!["PINION".into(), "DEMOTE".into(), key.clone()],
        _ => request,
    }
}

/// Parses a sequence of requests into their arguments.
fn requests(bytes: &[u8]) -> Vec<Vec<Bytes>> {
    let mut rest = bytes;
    let mut found: Vec<Vec<Bytes>> = Vec::new();
    while !rest.is_empty() {
        let end = rest.iter().position(|byte| *byte == b'\r').expect("a whole line");
        let number: usize = std::str::from_utf8(&rest[1..end]).expect("digits").parse().expect("a number");
        let (kind, behind) = (rest[0], &rest[end + 2..]);
        rest = behind;
        match kind {
            b'*' => found.push(Vec::with_capacity(number)),
            _ => {
                found.last_mut().expect("a request has begun").push(Bytes::copy_from_slice(&rest[..number]));
                rest = &rest[number + 2..];
            }
        }
    }
    found
}

/// A primary, and a replica that runs its journal.
pub struct Pair {
    pub primary: Rig,
    pub replica: Rig,
    /// The database that is selected on the replication connection.
    database: usize,
}

impl Pair {
    pub fn new(mut primary: Rig, mut replica: Rig) -> Pair {
        primary.node().each(|cache| cache.shards.begin_journal());
        let client = replica.node().index();
        replica.node().each(Cache::start_as_replica);
        replica.node().cache(CoreId(0)).attach_primary(client);
        Pair { primary, replica, database: 0 }
    }

    /// Lets time pass.
    pub fn advance_ms(&mut self, ms: u64) {
        self.primary.advance_ms(ms);
        self.replica.advance_ms(ms);
        self.primary.maintain();
    }

    /// Runs the primary's new journal on the replica, and returns it as text.
    pub fn carry(&mut self) -> String {
        let (mut chunks, mut transcript) = (Vec::new(), String::new());
        self.primary.node().each(|cache| chunks.extend(cache.shards.take_journal(Vec::new)));
        for chunk in chunks {
            assert!(!chunk.is_broken);
            let select = vec![Bytes::from("SELECT"), Bytes::from(chunk.database.to_string())];
            let select = (chunk.database != self.database).then_some(select);
            for request in select.into_iter().chain(requests(&chunk.bytes).into_iter().map(unwrapped)) {
                let words: Vec<_> = request.iter().map(|word| String::from_utf8_lossy(word)).collect();
                let text = words.join(" ");
                let args: Vec<&[u8]> = request.iter().map(|word| &word[..]).collect();
                let reply = self.replica.run_args(&args);
                assert!(
                    !reply.contains('-') || !reply.contains("ERR") && !reply.contains("WRONG"),
                    "{text:.300}: {reply}"
                );
                transcript += &format!("{text:.300}\n");
            }
            self.database = chunk.database_after;
        }
        transcript
    }
}

/// Sets whether writes wait for a replica or the AOF.
pub fn set_stream_full(rig: &mut Rig, is_full: bool) {
    rig.node().each(|cache| {
        cache.primary_role.set_stream_usage(0, is_full);
        let reason = cache::WaitReason::Replication;
        cache.hold_for_memory(reason, is_full.then(|| cache::Wait::new(reason)));
    });
}

/// Everything that clients can observe of a server's keys.
pub fn contents(node: &mut Node) -> Vec<String> {
    let mut all = Vec::new();
    for database in 0..DATABASES {
        node.text(&format!("SELECT {database}"));
        let mut keys: Vec<_> = node.text("KEYS *").split('\'').skip(1).step_by(2).map(str::to_owned).collect();
        keys.sort_unstable();
        for key in keys {
            let kind = node.text(&format!("TYPE {key}"));
            let (question, is_ordered) = match &kind[..] {
                "+string" => ("GET {}", true),
                "+list" => ("LRANGE {} 0 -1", true),
                "+set" => ("SMEMBERS {}", false),
                "+hash" => ("HGETALL {}", false),
                "+zset" => ("ZRANGE {} 0 -1 WITHSCORES", true),
                _ => ("XRANGE {} - +", true),
            };
            let mut value = node.text(&question.replace("{}", &key));
            if !is_ordered {
                let step = if kind == "+hash" { 2 } else { 1 };
                let words: Vec<&str> = value.trim_matches(['[', ']']).split_whitespace().collect();
                let mut elements: Vec<String> = words.chunks(step).map(|pair| pair.join(" ")).collect();
                elements.sort_unstable();
                value = elements.join(", ");
            }
            if kind == "+stream" {
                for question in ["XINFO STREAM", "XINFO GROUPS", "XPENDING {} g0 - + 99", "XPENDING {} g1 - + 99"] {
                    let question = question.replace("{}", &key);
                    let question = if question.contains(&key) { question } else { format!("{question} {key}") };
                    value += &format!(" {}", node.text(&question));
                }
            }
            if kind == "+hash" {
                let deadlines = (0..20).map(|field| node.text(&format!("HPEXPIRETIME {key} FIELDS 1 {field}")));
                value += &deadlines.collect::<Vec<_>>().join(" ");
            }
            all.push(format!("{database} {key} {} {value}", node.text(&format!("PEXPIRETIME {key}"))));
        }
    }
    all
}

fn run(seed: u64, mut pair: Pair, has_disk: bool) {
    let mut random = Random(seed);
    if seed.is_multiple_of(3) {
        pair.primary.check(&[("CONFIG SET hash-max-listpack-entries 3", "+OK")]);
    }
    let own = pair.primary.node().connect();
    let mut transcript = String::new();
    for step in 1..=STEPS {
        let Some(command) = any_command(&mut random) else {
            pair.advance_ms(random.below(500));
            continue;
        };
        pair.primary.run(&command);
        transcript += &format!("> {command:.300}\n{}", pair.carry());
        if step % COMPARED_EVERY == 0 {
            pair.primary.maintain();
            transcript += &pair.carry();
            let before = pair.primary.node().client;
            pair.primary.node().client = own;
            let primary = contents(pair.primary.node());
            pair.primary.node().client = before;
            transcript += &pair.carry();
            let client = pair.replica.node().connect();
            let before = std::mem::replace(&mut pair.replica.node().client, client);
            let replica = contents(pair.replica.node());
            pair.replica.node().client = before;
            let different = primary.iter().zip(&replica).find(|(a, b)| a != b);
            // This replica has no tier for the keys that are only on the SSD.
            let is_part = has_disk && replica.iter().all(|line| primary.contains(line));
            assert!(
                primary == replica || is_part,
                "seed {seed}, step {step}\n{}\nmaster:  {:.2000}\nreplica: {:.2000}",
                &transcript[transcript.len().saturating_sub(6000)..],
                different.map_or("", |(a, _)| a),
                different.map_or("", |(_, b)| b)
            );
            transcript.clear();
        }
    }
}

#[test]
fn replaying_the_journal_reproduces_the_dataset() {
    for seed in 0..SEEDS {
        let [primary, replica] = [[1, 1], [3, 1], [1, 3], [3, 3]][seed as usize % 4].map(Rig::on_cores);
        run(seed, Pair::new(primary, replica), false);
    }
}

#[test]
fn key_fetched_from_the_ssd_is_propagated_whole() {
    for seed in 0..SEEDS / 4 {
        run(seed, Pair::new(Rig::on_disk(), Rig::on_cores(1)), true);
    }
}

#[test]
fn evictions_are_propagated() {
    let settings = [("maxmemory", "8388608"), ("maxmemory-policy", "allkeys-lru")];
    let mut pair = Pair::new(Rig::with(&settings), Rig::on_cores(1));
    let mut random = Random(1);
    for number in 0..30_000 {
        let command = match random.below(4) {
            0 => format!("SET s{number} {}", "v".repeat(random.below(2000) as usize)),
            1 => format!("HSET h{number} f {}", "v".repeat(random.below(2000) as usize)),
            2 => format!("HSET h{} g 1", random.below(number + 1)),
            _ => format!("APPEND s{} 1", random.below(number + 1)),
        };
        pair.primary.run(&command);
        pair.carry();
    }
    let evicted = pair.primary.run("INFO stats");
    assert!(!evicted.contains("evicted_keys:0\r"), "{evicted}");
    let (primary, replica) = (contents(pair.primary.node()), contents(pair.replica.node()));
    assert!(primary.len() > 1000, "{}", primary.len());
    assert!(primary == replica, "{} and {} keys", primary.len(), replica.len());
}
