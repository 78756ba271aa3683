//! Fuzzes JSON text, paths and CBOR through the commands: nothing panics, and a stored document is in normal form.
//!
//! An input is a document, a path and a value, separated by `\0`. The whole input is also restored as CBOR.

#![cfg_attr(not(test), no_main)]

use std::cell::RefCell;

use libfuzzer_sys::fuzz_target;
use rig::Rig;

/// The type code and the ID of a document in CBOR, and the tag and the length code of its string.
const CBOR_START: &[u8] = b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c\x04\x05\x80";
/// `P` is the path, and `V` the value.
const COMMANDS: [&str; 16] = [
    "GET k INDENT _ P",
    "RESP k P",
    "OBJKEYS k P",
    "STRLEN k P",
    "ARRINDEX k P V 1",
    "NUMMULTBY k P V",
    "TOGGLE k P",
    "STRAPPEND k P V",
    "ARRINSERT k P -1 V",
    "ARRAPPEND k P V",
    "ARRPOP k P 1",
    "ARRTRIM k P 1 -2",
    "MERGE k P V",
    "SET k P V FPHA BF16",
    "CLEAR k P",
    "DEL k P",
];

thread_local! {
    static RIG: RefCell<Rig> = RefCell::new(Rig::new().alone());
}

fn check_document(rig: &mut Rig) {
    if rig.run("EXISTS k") == ":1" {
        let text = rig.bulk("JSON.GET k");
        assert_eq!(rig.run_args(&[b"JSON.SET", b"copy", b"$", &text]), "+OK");
        assert_eq!(rig.bulk("JSON.GET copy"), text);
    }
}

fuzz_target!(|input: &[u8]| RIG.with_borrow_mut(|rig| {
    let mut payload = [CBOR_START, &(input.len() as u32).to_be_bytes(), input, &[0]].concat();
    cache::rdb::append_footer(&mut payload, 9);
    if rig.run_args(&[b"RESTORE", b"k", b"0", &payload, b"REPLACE"]) == "+OK" {
        check_document(rig);
    }
    let mut parts = input.split(|byte| *byte == 0);
    let [document, path, value] = [&b"{}"[..], b"$", b"1"].map(|default| parts.next().unwrap_or(default));
    for command in COMMANDS {
        if rig.run_args(&[b"JSON.SET", b"k", b"$", document]) != "+OK" {
            return;
        }
        let command = format!("JSON.{command}");
        let words = command.split(' ').map(|word| match word {
            "P" => path,
            "V" => value,
            _ => word.as_bytes(),
        });
        rig.run_args(&Vec::from_iter(words));
        check_document(rig);
    }
}));
