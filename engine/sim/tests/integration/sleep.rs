//! An idle core runs no needless tick, and still wakes for each deadline.

use cache::CacheSettings;
use pinion_sim::prompt::{self, PromptCore};
use pinion_sim::time::VirtualTime;
use reactor::Progress;
use uring::Wait;

fn tick(core: &mut PromptCore) -> Progress {
    core.tick(Wait::No).expect("the tick succeeds")
}

/// A core that has run these requests within one millisecond, and whose replies have just been sent.
fn core_after(requests: &str, time: &VirtualTime) -> PromptCore {
    time.pass(1_000_000);
    let mut core = prompt::cores(mesh::mesh(1), &CacheSettings::default(), time).remove(0);
    tick(&mut core);
    core.ring().connect(0);
    tick(&mut core);
    assert_eq!(core.ring().arrive_some(0, requests.as_bytes()), requests.len());
    tick(&mut core);
    core.ring().complete_sends();
    core
}

#[test]
fn a_sent_reply_starts_a_tick_only_if_something_else_is_due() {
    for (requests, send_us, expected) in
        [("GET k\r\n", 10, 0), ("SET k v PX 5\r\n", 10, 0), ("SET k v PX 5\r\n", 50_000, 1), ("QUIT\r\n", 10, 1)]
    {
        let time = VirtualTime::default();
        let mut core = core_after(requests, &time);
        let before = core.core().tick;
        time.pass(send_us);
        tick(&mut core);
        assert_eq!(core.core().tick - before, expected, "{requests} after {send_us} us");
    }
}

#[test]
fn a_core_that_sleeps_as_long_as_it_may_expires_keys_and_fields_on_time() {
    for request in ["SET k v PX #", "SET k v EX 9999\r\nPEXPIRE k #", "HSETEX k PX # FIELDS 1 f v"] {
        for ttl_ms in [7, 130, 4_321, 100_030] {
            let time = VirtualTime::default();
            let mut core = core_after(&format!("{}\r\n", request.replace('#', &ttl_ms.to_string())), &time);
            let began_us = time.us();
            loop {
                let sleep_us = if let Progress::Idle(sleep) = tick(&mut core) { sleep.as_micros() as u64 } else { 100 };
                assert!(time.us() - began_us <= (ttl_ms + 20) * 1000, "{request} with {ttl_ms} ms");
                let counts = core.core().cache.shards.removal_counts();
                if counts.expired + counts.elements > 0 {
                    break;
                }
                time.pass(sleep_us);
            }
        }
    }
}
