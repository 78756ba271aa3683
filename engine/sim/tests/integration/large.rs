//! No command makes a tick do much work, however large its values are. Only debug builds count work.
#![cfg(debug_assertions)]

use std::collections::BTreeSet;

use item::work;
use pinion_sim::large::{self, LargeServer, Meter, Request, Size, ValueType};

/// One pass over a value counts as at least 260,000.
const SIZE: Size = Size { elements: 66_000, string_bytes: 4_200_000 };
const WORK_MAX: u64 = 200_000;
const METER: Meter = Meter { read: counted, stopwatch: || 1 + 4 * counted(), after_tick: || false };
const ALLOCATION_WORK: u64 = 32;

#[global_allocator]
static ALLOCATOR: testkit::CountingAllocator = testkit::CountingAllocator;

/// Allocations show the copying of a structure whose code counts no work.
fn counted() -> u64 {
    work::counted() + ALLOCATION_WORK * testkit::allocation_count()
}

fn check(core_count: usize, size: Size) {
    let mut server = LargeServer::new(core_count, size, METER);
    let requests = large::all_requests(&mut server);
    let all: Vec<_> =
        requests.iter().filter_map(|(value_type, request)| server.measure(request, *value_type)).collect();
    let late = all.iter().filter(|it| it.longest > WORK_MAX && !large::runs_at_once(&it.request, core_count));
    let late: Vec<String> = late.map(|it| format!("{} ({:?}): {}", it.request, it.value_type, it.longest)).collect();
    assert!(late.is_empty(), "these requests have to run in steps:\n{}", late.join("\n"));
    let commands: BTreeSet<&str> = all.iter().map(|it| it.request.command.as_str()).collect();
    assert!(commands.len() >= 300, "only {} commands succeeded", commands.len());
}

#[test]
#[ignore = "slow"]
fn no_command_causes_a_long_tick() {
    // The shape of a value's trees depends on its size.
    testkit::seeds(1).for_each(|seed| check(1, Size { elements: SIZE.elements + seed as usize % 40_000, ..SIZE }));
}

#[test]
fn no_command_causes_a_long_tick_on_another_core() {
    check(2, SIZE);
}

/// Freeing this copy makes it grow at first. `measure` fails if the server then loses its keys.
#[test]
fn deleting_the_copy_of_a_stream_evicts_nothing() {
    let mut server = LargeServer::new(1, Size { elements: 100_000, ..SIZE }, METER);
    for text in ["COPY a result", "DEL result", "COPY a result", "DEL result", "SET other 1"] {
        assert!(server.measure(&Request::parse(text), ValueType::Stream).is_some(), "{text}");
    }
}

#[test]
fn the_count_shows_commands_that_run_at_once() {
    let mut server = LargeServer::new(1, SIZE, METER);
    for (text, value_type) in
        [("BITCOUNT a", ValueType::String), ("SUNIONSTORE a a b", ValueType::Set), ("LREM a 0 absent", ValueType::List)]
    {
        let requests = ["MULTI", "SET unrelated 1", text, "EXEC"].map(Request::parse);
        let measured = server.measure_all(&requests, value_type).unwrap();
        assert!(measured.longest > WORK_MAX, "{measured:?}");
    }
}
