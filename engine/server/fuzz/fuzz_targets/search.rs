//! Fuzzes queries, aggregations and index definitions through the commands: nothing panics, and a query and its
//! negation together match every document.
//!
//! An input is a list of arguments, separated by `\0`.

#![cfg_attr(not(test), no_main)]

use std::cell::RefCell;

use libfuzzer_sys::fuzz_target;
use rig::Rig;

const SETUP: [&str; 5] = [
    "FT.CREATE i PREFIX 1 d SCHEMA t TAG INDEXEMPTY n NUMERIC INDEXMISSING x TEXT v VECTOR FLAT 6 TYPE FLOAT16 DIM 2 \
     DISTANCE_METRIC L2",
    "HSET d1 t a,b n 1 x running-dogs v aaaa",
    "HSET d2 t b n -2.5 x cat v abcd",
    "HSET d3 x dog",
    r#"JSON.SET j $ {"t":["a",true],"n":[1,null],"v":[1,2]}"#,
];

/// The arguments follow each of these.
const STARTS: [&str; 5] =
    ["FT.SEARCH i", "FT.AGGREGATE i", "FT.AGGREGATE i * LOAD * APPLY", "FT.CREATE new", "FT.CREATE new ON JSON"];

thread_local! {
    static RIG: RefCell<Rig> = RefCell::new({
        let mut rig = Rig::new().alone();
        SETUP.iter().for_each(|command| assert!(!rig.run_args(&words(command)).starts_with('-')));
        rig
    });
}

fn words(text: &str) -> Vec<&[u8]> {
    text.split(' ').map(str::as_bytes).collect()
}

fn count(rig: &mut Rig, query: &[u8]) -> Option<u32> {
    let options = words("LIMIT 0 0 PARAMS 4 q abce p 1 DIALECT 2");
    let reply = rig.run_args(&[&[b"FT.SEARCH", &b"i"[..], query], &options[..]].concat());
    reply.strip_prefix("[:")?.strip_suffix(']')?.parse().ok()
}

fuzz_target!(|input: &[u8]| RIG.with_borrow_mut(|rig| {
    let args = Vec::from_iter(input.split(|byte| *byte == 0));
    for start in STARTS {
        rig.run_args(&[words(start), args.clone()].concat());
        if start.starts_with("FT.CREATE") && !rig.run("FT.INFO new").starts_with('-') {
            rig.run_args(&[b"FT.SEARCH", b"new", args[0]]);
            assert_eq!(rig.run("FT.DROPINDEX new"), "+OK");
            rig.maintain();
        }
    }
    // The range keeps a query of stop words from being left out.
    let [inside, outside] = [&b"(@n:[9 9] | "[..], b"-(@n:[9 9] | "].map(|start| [start, args[0], b" )"].concat());
    if let (Some(_), Some(inside), Some(outside)) = (count(rig, args[0]), count(rig, &inside), count(rig, &outside)) {
        assert_eq!(inside + outside, 3);
    }
}));
