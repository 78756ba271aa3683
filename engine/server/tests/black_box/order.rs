//! Clients cannot tell four event loops from one.

use std::io::{Read, Write};
use std::sync::Barrier;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use harness::order::{self, Recorder};
use rand::SeedableRng;
use rand::rngs::StdRng;
use testkit::{Server, info_field, path_text, run};

const CLIENT_COUNT: usize = 6;

/// Runs concurrent clients for `rounds` of `pipelines` each, with `between` after each round. Checks their histories.
fn check(server: &Server, [rounds, pipelines]: [usize; 2], mut between: impl FnMut()) -> Result<usize, String> {
    let (clock, start) = (AtomicU64::new(0), Barrier::new(CLIENT_COUNT));
    let now = || clock.fetch_add(1, Ordering::SeqCst);
    let mut recorders: [_; CLIENT_COUNT] = std::array::from_fn(Recorder::new);
    let round = |recorder: &mut Recorder, seed: usize| {
        let (mut connection, mut buffer, mut rng) = (server.connect(), [0; 4096], StdRng::seed_from_u64(seed as u64));
        start.wait();
        for _ in 0..pipelines {
            connection.write_all(&recorder.pipeline(&mut rng, 5, now())).unwrap();
            while recorder.pending_count() > 0 {
                let count = connection.read(&mut buffer).unwrap();
                assert!(count > 0, "the server has closed the connection");
                recorder.receive(&buffer[..count], now()).unwrap();
            }
        }
    };
    for number in 0..rounds {
        thread::scope(|scope| {
            for (recorder, seed) in recorders.iter_mut().zip(number * CLIENT_COUNT..) {
                scope.spawn(move || round(recorder, seed));
            }
        });
        between();
    }
    order::check(&recorders)
}

#[test]
fn one_order_explains_the_replies_of_all_clients() {
    let count = check(&Server::start(&["--threads", "4"]), [1, 1000], || {}).unwrap_or_else(|why| panic!("{why}"));
    assert!(count > CLIENT_COUNT * 1000);
}

#[test]
fn the_order_holds_while_keys_move_to_the_ssd() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = path_text(directory.path());
    let tier = ["--l2-path", path, "--l2-index-path", path, "--l2-size", "1gb", "--l2-queue-us", "1000000"];
    let server = Server::start(&[&["--threads", "4", "--maxmemory", "256mb"], &tier[..]].concat());
    let (mut client, padding) = (server.client(), "p".repeat(70_000));
    let demote_all = || {
        for name in (0..order::KEY_COUNT).map(order::key_name) {
            run(&mut client, &format!("PINION DEMOTE {name}"));
            // Items with the key as their hash tag push it out of its shard's write buffer.
            for _ in 0..4 {
                run(&mut client, &format!("SET {{{name}}}padding {padding}"));
                run(&mut client, &format!("PINION DEMOTE {{{name}}}padding"));
            }
        }
    };
    check(&server, [40, 2], demote_all).unwrap_or_else(|why| panic!("{why}\n{}", run(&mut client, "INFO l2")));
    assert_ne!(info_field(&mut client, "l2_waits"), "0");
}

#[test]
fn the_check_notices_that_strict_order_is_off() {
    let result = check(&Server::start(&["--threads", "4", "--strict-order", "no"]), [1, 1000], || {});
    assert!(result.as_ref().is_err_and(|why| why.starts_with("no serial order")), "{result:?}");
}
