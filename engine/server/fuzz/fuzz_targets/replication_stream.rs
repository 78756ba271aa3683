//! Fuzzes what a primary sends to a replica: nothing panics, the cores get only whole commands, and the replica never
//! acknowledges more than it has received.

#![cfg_attr(not(test), no_main)]

use client::{RawCommand, Reader};
use durability::replication::replica::{Outbox, Position, Progress, Splitter, parse_psync_reply};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    families::register();
    let _ = parse_psync_reply(&String::from_utf8_lossy(input));
    for (core_count, is_split) in [(1, false), (2, false), (2, true)] {
        let (position, mut command) = (Position::default(), RawCommand::default());
        let (mut outbox, mut progress) = (Outbox::new(&position).for_cores(core_count), Progress::new(&position));
        let (mut primary, mut received) = (Reader::new(input), 0);
        let mut splitter = Splitter::new(cache::Routing::with_seed(1), core_count);
        while command.read(&mut primary).is_ok() {
            received += command.consumed() as u64;
            if !is_split {
                outbox.add(&command, || 1_700_000_000_000);
            } else {
                splitter.push(&mut command, &mut outbox);
            }
        }
        outbox.mark_in_flight(&mut progress);
        let mut sent = outbox.bytes();
        let (mut left, mut reader) = (sent.len(), Reader::new(&mut sent));
        while command.read(&mut reader).is_ok() {
            left -= command.consumed();
            progress.feed(b"+OK\r\n");
        }
        assert_eq!(left, 0);
        assert!(progress.is_idle() && progress.offset() <= received && received <= input.len() as u64);
    }
});
