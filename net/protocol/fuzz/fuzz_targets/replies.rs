//! Checks that no input makes a reply parser panic, and that the parsers agree on where a reply ends.

#![cfg_attr(not(test), no_main)]

use libfuzzer_sys::fuzz_target;
use pinion_protocol::resp::reply::{Scanner, parse_reply};

fuzz_target!(|input: &[u8]| {
    let skipped = Scanner::default().scan(input);
    match parse_reply(input) {
        Ok(Some((_, len))) => assert_eq!(skipped, Ok(Some(len))),
        Ok(None) => assert!(!matches!(skipped, Ok(Some(_))), "a cut reply has no end"),
        Err(_) => {}
    }
});
