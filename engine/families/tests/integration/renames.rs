//! Tests of `rename-command`.

use interface::config::{Kind, RenameList};
use interface::spec::Command;

#[test]
fn renames_are_validated_without_showing_new_names() {
    let check = |text: &str, expected: &str| {
        let parsed = RenameList.parse(text);
        assert!(!format!("{parsed:?}").contains("hush"), "{parsed:?}");
        assert_eq!(parsed.map_or_else(|invalid| invalid.reason, |it| RenameList.show(&it)), expected, "{text}");
    };
    check("keys ''\nKEYS \"\"\nmigrate hush\nGET get", "KEYS \"\"\nMIGRATE hush");
    check("config one\nONE hush", "CONFIG hush");
    check("flushal hush", "No such command in rename-command");
    check("config|set hush", "No such command in rename-command");
    check("FLUSHALL FLUSHDB", "Target command name already exists");
    check("GET hush\nSET HUSH", "Target command name already exists");
    check("GET ''\nGET hush", "GET is renamed twice");
    check("GET", "wrong number of arguments");
}

#[test]
fn no_spelling_finds_a_hidden_command() {
    let renames = RenameList.parse("EVAL_RO ''\nCONFIG hush").expect("valid");
    for name in ["eval_ro", "EVAL\x7fRO", "", "Config|get"] {
        assert_eq!(renames.find(name.as_bytes()), None, "{name:?}");
    }
    assert_eq!(renames.find(b"HUSH|get"), Some(Command::CONFIG_GET));
}
