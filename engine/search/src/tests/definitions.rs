//! Creating, changing, saving and dropping indexes, and who may.

use rig::Rig;

use super::books;

#[test]
fn ft_info_has_the_definition_in_the_layout_of_redis() {
    let mut rig = books();
    rig.check(&[("HSET b:4 year soon", ":1"), ("FT.SEARCH i * LIMIT 0 0", "[:3]")]);
    let info = rig.replies("FT.INFO i").remove(0);
    for part in [
        "[+index_name +i +index_options [] \
         +index_definition [+key_type +HASH +prefixes [+b:] +default_score '1'] ",
        "[+identifier +year +attribute +year +type +NUMERIC +SORTABLE +UNF] [+identifier +v +attribute +v \
         +type +VECTOR +algorithm +HNSW +data_type +FLOAT32 +dim :1 +distance_metric +L2 \
         +M :16 +ef_construction :200]] +num_docs :3 ",
        " +num_terms :0 ",
        " +hash_indexing_failures :1 +total_indexing_time :0 +indexing :0 ",
        "+Invalid numeric value: 'soon' +last indexing error key 'b:4'",
        "+vector_search +exact",
    ] {
        assert!(info.contains(part), "{part}\n{info}");
    }
}

#[test]
fn the_reply_to_ft_info_defines_the_same_index() {
    let mut rig = books().alone();
    rig.run("FT.CREATE j ON JSON NOHL PREFIX 2 a b STOPWORDS 0 SCHEMA $.t TAG $.u AS u TAG SEPARATOR ; CASESENSITIVE");
    for name in ["i", "j"] {
        let (info, node) = (format!("FT.INFO {name}"), rig.node());
        let definition = |reply: String| reply.split("+num_docs").next().unwrap().to_owned();
        let (before, written) = (definition(node.text(&info)), node.run(&["FT.INFO".into(), name.into()], &mut 0));
        rig.cache().load_index(0, &keyspace::load_index(&written.bytes).unwrap());
        assert_eq!(definition(rig.run(&info)), before);
    }
    rig.check(&[("FT._LIST", "[+i +j]"), ("FT.SEARCH i dog LIMIT 0 0", "[:3]")]);
}

#[test]
fn aliases_and_added_fields_survive_a_snapshot() {
    books().check(&[
        ("FT.CREATE i SCHEMA x TAG", "-Index already exists"),
        ("FT.ALIASADD books i", "+OK"),
        ("FT.ALIASADD books i", "-Alias already exists"),
        ("FT.ALTER books SCHEMA ADD title AS exact TAG", "+OK"),
        ("FT.ALTER books SCHEMA ADD more TAG exact TAG", "-Duplicate field in schema - exact"),
        ("SWAPDB 0 3", "+OK"),
        ("DEBUG RELOAD", "+OK"),
        ("FT.INFO i", "-Unknown index name"),
        ("FT.DROPINDEX i", "-Unknown Index name"),
        ("SELECT 3", "+OK"),
        ("FT.SEARCH books @exact:{cats} NOCONTENT", "[:1 'b:3']"),
        ("FT.SEARCH books @more:{x} DIALECT 2", "-Unknown field at offset 0 near more"),
        ("FT.ALIASDEL books", "+OK"),
        ("FT.SEARCH books *", "-No such index books"),
    ]);
}

#[test]
fn a_saved_definition_keeps_its_format() {
    let saved = b"\x01\x01i\x02\x01a\x0d\x06SCHEMA\x01t\x03TAG\x0a\x01n\x07NUMERIC";
    let mut rig = Rig::new().alone();
    rig.check(&[
        ("FT.CREATE i SCHEMA t TAG", "+OK"),
        ("FT.ALTER i SCHEMA ADD n NUMERIC", "+OK"),
        ("FT.ALIASADD a i", "+OK"),
    ]);
    assert_eq!(rig.cache().shards.indexes(item::Keyspace(0)).next().unwrap().save(), saved);
    assert_eq!(keyspace::load_index(saved).unwrap().save(), saved);
    assert_eq!(keyspace::load_index(b"\x02").err().unwrap(), "a newer version has written it");
}

#[test]
fn a_delayed_flush_of_memcached_keeps_the_definitions() {
    let mut rig = books().alone();
    let at_ms = rig.cache().now.unix_ms + 5;
    rig.cache().shards.set_flush_at_ms(Some(at_ms));
    rig.advance_ms(5);
    rig.check(&[("HSET b:9 year 1", ":1"), ("FT.SEARCH i * NOCONTENT", "[:1 'b:9']")]);
}

#[test]
fn dropping_an_index_returns_its_memory_and_with_dd_deletes_its_documents() {
    let mut rig = books().alone();
    (0..500).for_each(|number| drop(rig.run(&format!("HSET b:n{number} title 'some words {number}' v AAAA"))));
    rig.check(&[("FT.CREATE j PREFIX 1 b: SCHEMA title TEXT", "+OK"), ("FT.SEARCH j words LIMIT 0 0", "[:500]")]);
    let (before, size) = (rig.cache().usage().index_bytes, rig.cache().shards.index_reports()[1].bytes);
    rig.check(&[("FT.DROPINDEX j", "+OK"), ("DBSIZE", ":504")]);
    while rig.cache().step_indexes() {}
    assert!(size > 50_000 && rig.cache().usage().index_bytes == before - size);
    rig.check(&[("FT.DROPINDEX i DD", "+OK"), ("KEYS *", "['other']"), ("FT._LIST", "[]")]);
}

#[test]
fn an_index_that_does_not_fit_is_an_error_until_there_is_room() {
    let mut rig = Rig::with(&[("maxmemory", "16mb"), ("maxmemory-policy", "noeviction")]);
    let count =
        (0..).take_while(|number| rig.run(&format!("HSET {number} t {number}{}", "x".repeat(400))) == ":1").count();
    (0..100).for_each(|number| drop(rig.run(&format!("DEL {number}"))));
    rig.check(&[("FT.CREATE i SCHEMA t TAG", "+OK")]);
    assert!(rig.run("FT.SEARCH i * LIMIT 0 0").starts_with("-OOM the index cannot be built"));
    assert!(rig.cache().usage().charged_bytes < 16 << 20);
    rig.change_setting("maxmemory", "64mb");
    rig.check(&[("FT.SEARCH i * LIMIT 0 0", &format!("[:{}]", count - 100))]);
}

#[test]
fn every_command_needs_key_patterns_that_cover_the_index() {
    let mut rig = books();
    rig.check(&[
        ("FT.ALIASADD a i", "+OK"),
        ("ACL SETUSER narrow on nopass +@all ~b:1* (+get ~*)", "+OK"),
        ("ACL SETUSER reader on nopass +@all %R~b*", "+OK"),
        ("AUTH narrow x", "+OK"),
    ]);
    for (spec, _) in crate::commands::COMMANDS.iter().filter(|(spec, _)| spec.name != "ft._list") {
        let arguments = match spec.name.trim_start_matches("ft.").trim_start_matches('_') {
            "create" | "createifnx" => "new PREFIX 1 b: SCHEMA t TAG",
            "alter" | "alterifnx" => "i SCHEMA ADD t TAG",
            "aliasadd" | "aliasaddifnx" | "aliasupdate" => "new i",
            "search" | "aggregate" => "a *",
            "cursor" => "READ a 1",
            _ => "a",
        };
        rig.check(&[(&format!("{} {arguments}", spec.name), "-NOPERM No permissions to access a key")]);
    }
    assert!(rig.run("EVAL 'return redis.call(\"FT.SEARCH\", \"i\", \"*\")' 0").contains("ACL failure in script"));
    rig.check(&[
        ("AUTH reader x", "+OK"),
        ("FT.SEARCH i * LIMIT 0 0", "[:3]"),
        ("FT.DROPINDEX i DD", "-NOPERM No permissions to access a key"),
    ]);
}

#[test]
fn a_user_without_dangerous_commands_cannot_drop_an_index() {
    let mut rig = books();
    rig.check(&[("ACL SETUSER app on nopass ~* +@all -@dangerous", "+OK"), ("AUTH app x", "+OK")]);
    for (spec, _) in crate::commands::COMMANDS.iter().filter(|(spec, _)| spec.name.contains("drop")) {
        assert!(rig.run(&format!("{} i", spec.name)).starts_with("-NOPERM User app has no permissions to run"));
    }
    rig.check(&[("FT.SEARCH i * LIMIT 0 0", "[:3]")]);
}
