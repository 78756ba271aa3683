//! Many cores behave like one, and none waits for a core whose keys it does not need.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use cache::{CacheSettings, CoreId};
use pinion_sim::order::{self, tick};
use pinion_sim::prompt::{self, Feed, PromptCore};
use pinion_sim::time::VirtualTime;
use reactor::Progress;
use uring::Wait;

#[test]
fn one_order_explains_all_replies() {
    let mut total = order::Coverage::default();
    for seed in 0..100 {
        let coverage = order::run(seed, &CacheSettings::default()).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        assert!(coverage.command_count > 500, "seed {seed}: {coverage:?}");
        total += coverage;
    }
    assert!(total.table().iter().all(|(_, count)| *count > 0), "{total:?}");
}

#[test]
fn the_order_per_key_is_found_to_be_no_serial_order() {
    let settings = CacheSettings { strict_order: false, ..CacheSettings::default() };
    let found: Vec<String> = (0..10).filter_map(|seed| order::run(seed, &settings).err()).collect();
    assert!(found.len() >= 5 && found.iter().all(|why| why.starts_with("no serial order")), "{found:?}");
}

/// Sends a pipeline on a wire of the first core, lets `cores` run for 20 ms, and returns the replies so far.
fn exchange(cores: &mut [PromptCore], time: &VirtualTime, wire: usize, pipeline: &str) -> String {
    if !cores[0].ring().is_receiving(wire) {
        tick(&mut cores[0]);
    }
    cores[0].ring().wires[wire].input = pipeline.into();
    cores[0].ring().arrive(wire);
    for _ in 0..40 {
        time.pass(500);
        cores.iter_mut().for_each(tick);
    }
    String::from_utf8(std::mem::take(&mut cores[0].ring().wires[wire].output)).expect("the replies are text")
}

/// Starts four cores with one credit each, and connects clients to the first. Returns a key of each core.
fn start() -> (VirtualTime, Vec<PromptCore>, [String; 4]) {
    let (time, mut ports) = (VirtualTime::default(), mesh::mesh(4));
    ports.iter_mut().for_each(|port| port.limit_credits(1));
    let mut cores = prompt::cores(ports, &CacheSettings::default(), &time);
    cores.iter_mut().for_each(tick);
    (0..prompt::CONNECTIONS_PER_CORE).for_each(|wire| cores[0].ring().connect(wire));
    cores.iter_mut().for_each(tick);
    let shards = &cores[0].core().cache.shards;
    let key_of = |core: u16| {
        (0..).map(|n| format!("k{n}")).find(|key| shards.owner(shards.slot(key.as_bytes())) == CoreId(core))
    };
    let keys = [0, 1, 2, 3].map(|core| key_of(core).expect("each core has keys"));
    (time, cores, keys)
}

#[test]
fn keys_with_one_expiry_time_expire_together_although_a_core_is_late() {
    let (time, mut cores, [own, .., late]) = start();
    let pipeline = format!("MULTI\r\nSET {own} 1 PX 30\r\nSET {late} 1 PX 30\r\nEXEC\r\n");
    assert!(exchange(&mut cores, &time, 0, &pipeline).ends_with("*2\r\n+OK\r\n+OK\r\n"));
    assert_eq!(exchange(&mut cores[..3], &time, 0, &format!("EXISTS {own} {late}\r\n")), "");
    assert_eq!(exchange(&mut cores, &time, 0, &format!("EXISTS {own} {late}\r\n")), ":2\r\n:0\r\n");
}

#[test]
fn mset_needs_no_other_core_and_reaches_the_stream_whole() {
    let (time, mut cores, [own, _, other, frozen]) = start();
    let mut feed = Feed::attach(&mut cores);
    // The second core does not run at all.
    let _stopped = cores.remove(1);
    assert_eq!(exchange(&mut cores[..2], &time, 0, &format!("MSET {other} 1 {frozen} 1\r\n")), "");
    assert_eq!(exchange(&mut cores[..2], &time, 1, &format!("MSET {own} 2 {other} 2\r\n")), "+OK\r\n");
    assert_eq!(words(feed.take()), "");
    assert_eq!(exchange(&mut cores, &time, 0, "PING\r\n"), "+OK\r\n+PONG\r\n");
    let stream = words(feed.take());
    assert!(stream.starts_with(&format!("MULTI SELECT 0 SET {other} 1 SET {frozen} 1 EXEC MULTI SET")), "{stream}");
}

#[test]
fn mset_reaches_the_stream_whole_although_a_part_waits_for_a_script() {
    let (time, mut cores, [_, busy, other, _]) = start();
    let mut feed = Feed::attach(&mut cores);
    // INFO waits for the frozen core.
    let script = "\"redis.call('SET', KEYS[1], 0) redis.call('INFO') redis.call('SET', KEYS[1], 1)\"";
    assert_eq!(exchange(&mut cores[..3], &time, 0, &format!("EVAL {script} 1 {busy}\r\n")), "");
    assert_eq!(exchange(&mut cores[..3], &time, 1, &format!("MSET {busy} 2 {other} 2\r\n")), "");
    assert_eq!(words(feed.take()), "");
    assert_eq!(exchange(&mut cores, &time, 1, "PING\r\n"), "+OK\r\n+PONG\r\n");
    let expected = format!("MULTI SELECT 0 SET {busy} 0 SET {busy} 1 EXEC MULTI SET {other} 2 SET {busy} 2 EXEC");
    assert_eq!(words(feed.take()), expected);
}

fn words(stream: Vec<u8>) -> String {
    let text = String::from_utf8(stream).expect("the stream is text");
    Vec::from_iter(text.lines().filter(|line| !line.starts_with(['*', '$']))).join(" ")
}

#[test]
fn a_blocked_xread_returns_no_entry_without_the_earlier_ones_of_its_other_streams() {
    let (time, mut cores, [own, .., late]) = start();
    assert_eq!(exchange(&mut cores, &time, 0, &format!("XREAD BLOCK 0 STREAMS {own} {late} $ $\r\n")), "");
    exchange(&mut cores[..3], &time, 1, &format!("XADD {late} 1-1 f first\r\nXADD {own} 1-1 f second\r\n"));
    let replies = exchange(&mut cores, &time, 0, "PING\r\n");
    assert!(replies.contains("first"), "{replies}");
}

#[test]
fn a_pipeline_that_alternates_between_cores_needs_no_round_trip_for_each_request() {
    for request in
        ["MSET {k} 1 {k} 2", "MULTI\r\nINCR {k}\r\nEXEC", "EVAL \"return redis.call('INCR', KEYS[1])\" 1 {k}"]
    {
        let (time, mut cores, [own, other, ..]) = start();
        let pair = [other, own].map(|key| request.replace("{k}", &key) + "\r\n").concat();
        // A round trip takes at least one of the exchange's 40 turns.
        let replies = exchange(&mut cores, &time, 0, &(pair.repeat(50) + "PING\r\n"));
        assert!(replies.ends_with("+PONG\r\n"), "{request}: {replies}");
    }
}

#[test]
fn a_loan_needs_no_core_outside_it() {
    let (time, mut cores, [own, _, _, other]) = start();
    let _stopped: Vec<PromptCore> = cores.drain(1..3).collect();
    assert_eq!(exchange(&mut cores, &time, 0, &format!("MSETNX {own} 1 {other} 1\r\n")), ":1\r\n");
}

#[test]
fn a_frozen_core_delays_only_the_clients_that_need_its_keys() {
    let (time, mut cores, [own, other, _, frozen]) = start();
    // The last core is frozen.
    assert_eq!(exchange(&mut cores[..3], &time, 0, &format!("MSETNX {other} 0 {frozen} 0\r\n")), "");
    for wire in 1..prompt::CONNECTIONS_PER_CORE - 1 {
        assert_eq!(exchange(&mut cores[..3], &time, wire, &format!("INCR {frozen}\r\nGET {own}\r\n")), "");
        let pipeline = format!("SET {other} 1\r\nRENAME {other} {own}\r\nEXISTS {own} {other}\r\n");
        let last = prompt::CONNECTIONS_PER_CORE - 1;
        assert_eq!(exchange(&mut cores[..3], &time, last, &pipeline), "+OK\r\n+OK\r\n:1\r\n");
    }
    assert_eq!(exchange(&mut cores, &time, 1, &format!("GET {frozen}\r\n")), ":1\r\n$-1\r\n$2\r\n48\r\n");
}

#[test]
fn a_stand_in_wakes_the_owner_only_for_a_deadline_within_its_sleep() {
    let (time, mut cores, [_, key, ..]) = start();
    assert_ne!(cores[1].begin(Wait::AtMost(Duration::from_secs(1))), Wait::No);
    for (ttl_ms, woken) in [(60_000, 0), (500, 0b10)] {
        assert_eq!(exchange(&mut cores[..1], &time, 0, &format!("SET {key} 1 PX {ttl_ms}\r\n")), "+OK\r\n");
        assert_eq!(cores[0].ring().woken, woken, "{ttl_ms} ms");
    }
}

thread_local! {
    /// What happens while a core is paused.
    static MEANWHILE: RefCell<Option<Box<dyn FnMut()>>> = const { RefCell::new(None) };
}

#[test]
fn a_frozen_stand_in_delays_only_the_clients_that_need_it_or_the_core_that_it_has_claimed() {
    let (time, mut cores, [own, other, claimed, _]) = start();
    let mut frozen = cores.pop().expect("there are four cores");
    frozen.ring().connect(0);
    tick(&mut frozen);
    assert_ne!(cores[2].begin(Wait::AtMost(Duration::from_secs(1))), Wait::No);
    let (cores, was_frozen) = (Rc::new(RefCell::new(cores)), Rc::new(Cell::new(false)));
    let (others, has_run, clock, key) = (Rc::clone(&cores), Rc::clone(&was_frozen), time.clone(), claimed.clone());
    MEANWHILE.set(Some(Box::new(move || {
        let cores = &mut others.borrow_mut()[..];
        if !cores[0].core().mesh.is_claimable(CoreId(2)) && !has_run.replace(true) {
            assert_eq!(exchange(&mut cores[..2], &clock, 0, &format!("INCR {key}\r\n")), "");
            let pipeline = format!("SET {other} 1\r\nRENAME {other} {own}\r\nEXISTS {own} {other}\r\n");
            assert_eq!(exchange(&mut cores[..2], &clock, 1, &pipeline), "+OK\r\n+OK\r\n:1\r\n");
            assert_eq!(cores[2].turn().expect("this ring never fails"), Progress::Lent);
        }
    })));
    frozen.core().mesh.pause = Some(|| MEANWHILE.with_borrow_mut(|work| work.iter_mut().for_each(|work| work())));
    frozen.ring().wires[0].input = format!("INCR {claimed}\r\n").into();
    frozen.ring().arrive(0);
    tick(&mut frozen);
    assert!(was_frozen.get());
    assert_eq!(frozen.ring().wires[0].output, b":1\r\n");
    assert_eq!(exchange(&mut cores.borrow_mut(), &time, 0, "PING\r\n"), ":2\r\n+PONG\r\n");
}
