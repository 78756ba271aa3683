//! Fuzzes RDB files and RESTORE payloads: nothing panics, and a value decodes alike whole and in chunks.

#![cfg_attr(not(test), no_main)]

use cache::rdb::{self, FileEntry, FileParser};
use libfuzzer_sys::fuzz_target;

const NOW_MS: u64 = 1_700_000_000_000;

/// The values of a file up to its first error, with their chunks joined.
fn values(input: &[u8], is_chunked: bool) -> Vec<Vec<u8>> {
    let (mut values, mut joined) = (Vec::new(), Vec::new());
    let Ok(mut parser) = FileParser::new(input) else { return values };
    loop {
        let entry = match is_chunked {
            true => parser.next_in_chunks(&mut |_, chunk| joined.extend(chunk)),
            false => parser.next(),
        };
        match entry {
            Ok(Some(FileEntry::Item { value, .. })) => values.push([std::mem::take(&mut joined), value].concat()),
            Ok(Some(_)) => {}
            Ok(None) | Err(_) => return values,
        }
    }
}

fuzz_target!(|input: &[u8]| {
    families::register();
    let _ = (rdb::read(input, NOW_MS), rdb::read_libraries(input), rdb::strip_footer(input));
    for (whole, chunked) in values(input, false).iter().zip(values(input, true)) {
        let _ = rdb::is_empty_collection(whole);
        assert_eq!(rdb::read(whole, NOW_MS), rdb::read(&chunked, NOW_MS));
    }
});
