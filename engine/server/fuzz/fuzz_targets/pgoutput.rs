//! Fuzzes PostgreSQL's logical replication messages: no relation and no row change make the parser panic.
//!
//! An input is a relation message and a row message, separated by the first byte 0xFE.

#![cfg_attr(not(test), no_main)]

use libfuzzer_sys::fuzz_target;

// The modules are private in their crate.
#[path = "../../../origin/src/postgres/reader.rs"]
mod reader;

#[path = "../../../origin/src/changes/pgoutput.rs"]
mod parser;

use parser::Message;
use reader::Reader;

fuzz_target!(|input: &[u8]| {
    let mut messages = input.splitn(2, |byte| *byte == 0xFE).map(parser::parse);
    if let (Some(Some(Message::Relation { columns, .. })), Some(Some(Message::Row { change, .. }))) =
        (messages.next(), messages.next())
    {
        assert!(input.splitn(2, |byte| *byte == 0xFE).last().and_then(parser::table_of_row).is_some());
        for column in &columns {
            let values = change.values(&columns, &[String::from_utf8_lossy(&column.name).into()]);
            assert!(!matches!(&values, Some([Some(old), Some(new)]) if old == new), "the values are distinct");
        }
    }
});
