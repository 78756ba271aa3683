//! The replies and effects of commands.

use rig::{Rig, check};

const STORE: &str = concat!(
    r#"JSON.SET s $ {"book":[{"title":"A","price":8.95,"tags":["x"]},{"title":"B\"","price":12},"#,
    r#"{"title":"c","price":22,"isbn":null}],"limit":12,"a.b":{"price":1}}"#,
);

#[test]
fn paths_select_names_slices_descendants_and_filters() {
    let mut rig = Rig::new();
    rig.run(STORE);
    for (path, expected) in [
        ("$.book[0].title", r#"["A"]"#),
        ("$.book[-1,0].price", "[22,8.95]"),
        ("$.book[::2].price", "[8.95,22]"),
        ("$.book[-2:].price", "[12,22]"),
        ("$.book[3]", "[]"),
        ("$..price", "[8.95,12,22,1]"),
        (r#"$["a.b","none"].*"#, "[1]"),
        ("$.book[?(@.price<=$.limit)].price", "[8.95,12]"),
        ("$.book[?@.isbn||@.price==12.0&&@.title!=null].price", "[12,22]"),
        (r#"$.book[?(@.title=~"(?i)^[bC]")].price"#, "[12,22]"),
        (r#"$.book[?(@.title=="B\"")].price"#, "[12]"),
        (r#"$.book[?(@.tags[*]>"w")].title"#, r#"["A"]"#),
        ("book[1].price", "12"),
        ("..price", "8.95"),
        (".limit book[0].tags", r#"{".limit":12,"book[0].tags":["x"]}"#),
        (".limit $.none", r#"{".limit":[12],"$.none":[]}"#),
    ] {
        rig.check(&[(&format!("JSON.GET s {path}"), &format!("'{expected}'"))]);
    }
    rig.check(&[
        ("JSON.GET s .none", "-ERR Path does not exist"),
        ("JSON.GET s $.book[1", "-ERR invalid path at position 8: expected ']'"),
        ("JSON.GET s INDENT - NEWLINE / SPACE _ $['a.b']", r#"'[/-{/--"price":_1/-}/]'"#),
        ("JSON.MGET s none $.limit", "['[12]' nil]"),
    ]);
}

#[test]
fn values_are_set_merged_and_deleted_in_order() {
    check(&[
        ("JSON.SET k $.a 1", "-ERR new objects must be created at the root"),
        ("JSON.SET k $ {} XX", "nil"),
        (r#"JSON.SET k . {"z":1}"#, "+OK"),
        ("JSON.SET k $.a [1,2,3,4] NX", "+OK"),
        ("JSON.SET k $.a 0 NX", "nil"),
        ("JSON.SET k $.b.c 0", "nil"),
        ("JSON.SET k $.a[4] 0", "-ERR array index out of range"),
        ("JSON.SET k $..b 0", "-Err wrong static path"),
        (r#"JSON.MERGE k $ {"m":{"n":1,"o":null},"z":null,"y":2}"#, "+OK"),
        ("JSON.DEL k $.a[0,2,3]", ":3"),
        ("JSON.GET k", r#"'{"a":[2],"m":{"n":1},"y":2}'"#),
        ("JSON.MSET k $.y 3 other $ {} other $.b 1", "+OK"),
        ("JSON.MSET k $.y 4 other $ {", "-EOF while parsing an object at line 1 column 1"),
        ("JSON.MGET k other $.*", r#"['[[2],{"n":1},3]' '[1]']"#),
        ("JSON.CLEAR k $..*", ":3"),
        ("JSON.GET k", r#"'{"a":[],"m":{},"y":0}'"#),
        ("JSON.DEL k $.*", ":3"),
        ("EXISTS k", ":0"),
        ("JSON.SET k $ [0.123456789,1] FPHA FP16", "+OK"),
        ("JSON.GET k $", "'[[0.1235,1.0]]'"),
        ("JSON.SET k $ [70000] FPHA FP16", "-value out of range for F16 at line 1 column 7"),
    ]);
}

#[test]
fn nested_and_repeated_values_are_each_changed() {
    check(&[
        (r#"JSON.SET k $ {"a":[{"a":[1,2]},[3]],"n":[5]}"#, "+OK"),
        ("JSON.ARRAPPEND k $..a 9", "[:3 :3]"),
        ("JSON.ARRINSERT k $..a -1 7 8", "[:5 :5]"),
        ("JSON.ARRPOP k $..a 0", r#"['{"a":[2,7,8,9]}' '1']"#),
        ("JSON.ARRTRIM k $.* 1 -2", "[:2 :0]"),
        ("JSON.NUMINCRBY k $.a[0,0,1] 1", "'[8,9,9]'"),
        ("JSON.GET k", r#"'{"a":[9,9],"n":[]}'"#),
    ]);
}

#[test]
fn integers_are_exact_and_a_failed_command_changes_nothing() {
    check(&[
        ("JSON.SET k $ [9007199254740993,9223372036854775807,18446744073709551614,0.5]", "+OK"),
        ("JSON.NUMINCRBY k $[*] 1", "-ERR numeric overflow"),
        ("JSON.NUMINCRBY k $[0,2,3] 1", "'[9007199254740994,18446744073709551615,1.5]'"),
        ("JSON.NUMMULTBY k [3] 2", "'3.0'"),
        ("JSON.NUMPOWBY k [3] 1e9", "-ERR result is not a number"),
        ("JSON.TYPE k $[*]", "['integer' 'integer' 'integer' 'number']"),
        ("JSON.ARRINDEX k $ 3", "[:-1]"),
        ("JSON.ARRINDEX k . 3.0", ":3"),
    ]);
}

#[test]
fn resp3_has_its_own_replies() {
    check(&[
        (r#"JSON.SET k $ {"a":[1,2.5,true,"é\n"],"b":false}"#, "+OK"),
        ("JSON.RESP k", "[+{ 'a' [+[ :1 '2.5' +true 'é\n'] 'b' +false]"),
        ("JSON.STRAPPEND k $.a[*] \"s\"", "[nil nil nil :4]"),
        ("JSON.TOGGLE k b", "'true'"),
        ("HELLO 3", "..."),
        ("JSON.GET k FORMAT EXPAND $", "[[{'a' [:1 ,2.5 #t 'é\ns'] 'b' #t}]]"),
        ("JSON.ARRPOP k FORMAT EXPAND1 $.a", r#"['"é\ns"']"#),
        ("JSON.NUMINCRBY k .a[*] 1", "[:2 ,3.5 null]"),
        ("JSON.TYPE k .b", "['boolean']"),
        ("JSON.OBJKEYS k $..*", "[null null null null null]"),
    ]);
}

#[test]
fn changes_are_published_as_module_events() {
    let mut rig = Rig::with(&[("notify-keyspace-events", "Kd")]).in_memory();
    rig.run("SUBSCRIBE __keyspace@0__:k");
    let subscriber = rig.switch_client();
    for command in ["JSON.SET k $ [1]", "JSON.ARRPOP k $.none", "JSON.ARRAPPEND k $ 2", "JSON.FORGET k"] {
        rig.run(command);
    }
    let messages = ["set", "arrappend", "del"].map(|it| format!("['message' '__keyspace@0__:k' 'json.{it}']"));
    rig.check_messages(&messages.each_ref().map(|it| (subscriber, it.as_str())));
}

#[test]
fn a_payload_of_redis_8_8_is_restored_and_dumped_as_text() {
    let hex = "078145e25238df912c040539a56161d84d46010002002c016162d85444003800bd6163a262c3a9f6616426616583fb3f\
               b999999999999a6178f561661bffffffffffffffff000e000a03833ec9dc7d70";
    let payload = Vec::from_iter((0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()));
    let mut rig = Rig::new();
    assert_eq!(rig.run_args(&[b"RESTORE", b"k", b"0", &payload]), "+OK");
    let text = r#"{"a":[1,2,300],"b":[0.5,-1.25],"c":{"é":null,"d":-7},"e":[0.1,"x",true],"f":18446744073709551615}"#;
    rig.check(&[("JSON.GET k", &format!("'{text}'"))]);
    let expected = [&payload[..9], &[3, 5, 0x40, text.len() as u8], text.as_bytes(), &[0]].concat();
    assert_eq!(keyspace::rdb::strip_footer(&rig.bulk("DUMP k")), Some(&expected[..]));
}
