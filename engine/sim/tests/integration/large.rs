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

fn check(core_count: usize) {
    let mut server = LargeServer::new(core_count, SIZE, METER);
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
    check(1);
}

#[test]
fn no_command_causes_a_long_tick_on_another_core() {
    check(2);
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
