//! Fuzzes the parser of ACL files: it never panics, an error is one line, and the users' own lines parse back to them.

#![cfg_attr(not(test), no_main)]

use cache::Users;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    families::register();
    let line_count = text.lines().flat_map(|line| line.split('\r')).count();
    for has_all_channels in [false, true] {
        match Users::parse(text, has_all_channels) {
            Ok(users) => assert_eq!(Users::parse(&users.lines().join("\n"), !has_all_channels), Ok(users)),
            Err(error) => assert!((1..=line_count).contains(&error.line) && !error.reason.contains(['\r', '\n'])),
        }
    }
});
