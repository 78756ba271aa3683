//! Requests beyond a limit get an error, and change nothing.

use rig::Rig;

#[test]
fn no_edit_nests_a_document_too_deeply() {
    let (mut rig, nested) = (Rig::new(), |depth| "[".repeat(depth) + &"]".repeat(depth));
    rig.check(&[(r#"JSON.SET k $ {"a":[]}"#, "+OK"), (&format!("JSON.SET k $.b {}", nested(126)), "+OK")]);
    for (command, depth) in [("SET k $.a", 127), ("SET k $.c", 127), ("MERGE k $.a", 127), ("ARRAPPEND k $.a", 126)] {
        rig.check(&[(&format!("JSON.{command} {}", nested(depth)), "-ERR recursion limit exceeded")]);
    }
}

#[test]
fn a_document_cannot_outgrow_the_longest_string() {
    let mut rig = Rig::with(&[("proto-max-bulk-len", "1mb")]).in_memory();
    rig.run(&format!("JSON.SET k $ [{}0]", "0,".repeat(2000)));
    let reply = rig.run(&format!("JSON.SET k $[*] \"{}\"", "x".repeat(1000)));
    assert!(reply.starts_with("-ERR the document would exceed 1048576 bytes"), "{reply}");
    rig.check(&[("JSON.DEBUG MEMORY k", ":4003")]);
}

#[test]
fn an_expensive_path_is_refused() {
    let mut rig = Rig::new().alone();
    rig.run(&format!("JSON.SET deep $ {}1{}", "[".repeat(127), "]".repeat(127)));
    rig.run(&format!("JSON.SET wide $ [{}0]", "0,".repeat(1_000_000)));
    rig.run(&format!("JSON.SET text $ [\"{}\"]", "x".repeat(40_000)));
    rig.run(&format!("JSON.SET short $ [\"{}\"]", "a".repeat(2000)));
    let repeated = format!("$[{}0]", "0,".repeat(20_000));
    let too_costly = "-ERR the path scans the document more than 64 times; narrow it";
    rig.check(&[
        ("JSON.GET deep $..*..*..*..*..*.none", too_costly),
        (&format!("JSON.DEL deep ${}.none", "[0,0]".repeat(100)), too_costly),
        ("JSON.GET wide $[:9999][?(@)]", "'[]'"),
        ("JSON.GET wide $[?(@>$[:9999])]", too_costly),
        ("JSON.TOGGLE wide $[*]", "-ERR the path selects more than 1000000 values; narrow it"),
        (&format!("JSON.MGET text {repeated}"), too_costly),
        (&format!("JSON.RESP text {repeated}"), too_costly),
        (&format!("JSON.OBJKEYS text {repeated}"), too_costly),
        (r#"JSON.GET short $[?(@=~"a{900}b")]"#, "-ERR a string is too long for the regular expression"),
        (r#"JSON.GET text $[?(@=~"x")]"#, "-ERR a string is too long for the regular expression"),
        (&format!("JSON.GET deep ${}", ".a".repeat(40_000)), "-ERR the path is longer than 65536 bytes"),
    ]);
    let reply = rig.run(&format!("JSON.GET deep $[?{}@{}]", "(".repeat(9999), ")".repeat(9999)));
    assert!(reply.ends_with("expected at most 32 levels of filters and parentheses"), "{reply}");
}

/// A long path is evaluated on a coroutine, whose stack is small.
#[test]
fn the_deepest_filters_fit_the_stack() {
    let mut rig = Rig::new().alone();
    rig.run(&format!("JSON.SET k $ {}1{}", "[".repeat(127), "]".repeat(127)));
    let path = format!("$..{}{}", "[?@[0][0]==@..".repeat(31), "[?@==$..*]".to_owned() + &"]".repeat(31));
    let (slices, reply) = rig.run_as_job(&format!("JSON.CLEAR k {path}"));
    assert!(slices > 0 && reply.starts_with("-ERR the path scans"), "{slices} {reply}");
}
