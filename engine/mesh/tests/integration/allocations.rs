//! Checks with a counting allocator that nothing allocates once the mesh is built.

use mesh::{CONTROLS_MAX, CoreId, Port, REQUESTS_MAX, Received, mesh};
use testkit::{CountingAllocator, allocation_count};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const CORE_COUNT: u16 = 4;

/// Every core fills its queues to all other cores, publishes, and tries to sleep.
fn send_all(ports: &mut [Port<u64>]) {
    for port in ports {
        for to in port.peers() {
            (0..REQUESTS_MAX as u64).for_each(|number| port.request(to, number));
            (0..CONTROLS_MAX as u64).for_each(|number| port.control(to, number).unwrap());
            assert!(port.credits(to) == 0 && port.control(to, 0).is_err());
        }
        port.publish(|_| {});
        if port.begin_sleep() {
            port.end_sleep(true);
        }
    }
}

/// Every core receives all that is there and answers it.
fn receive_all(ports: &mut [Port<u64>]) {
    for own in 0..CORE_COUNT {
        let port = &mut ports[usize::from(own)];
        for from in (0..CORE_COUNT).map(CoreId).filter(|from| from.0 != own) {
            while let Some(received) = port.receive(from) {
                if let Received::Request(number) = received {
                    port.answer(from, number);
                }
            }
        }
        port.publish(|_| {});
    }
}

#[test]
fn exchanges_allocate_nothing() {
    let mut ports = mesh(usize::from(CORE_COUNT));
    let before = allocation_count();
    for _round in 0..100 {
        send_all(&mut ports);
        receive_all(&mut ports);
        receive_all(&mut ports);
    }
    assert_eq!(allocation_count() - before, 0);
    assert_eq!(ports[0].facts().requests_sent, 100 * 3 * REQUESTS_MAX as u64);
}
