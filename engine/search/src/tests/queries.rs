//! The query language, results, aggregation and limits.

use super::books;

#[test]
fn each_kind_of_clause_matches_its_documents() {
    let mut rig = books();
    for (query, dialect, expected) in [
        ("*", 2, "312"),
        ("dog", 2, "312"),
        ("@title:run", 2, "12"),
        ("@title:(running AND dog)", 2, "12"),
        ("\"running dogs\"", 2, "1"),
        ("\"dog running\"", 2, ""),
        ("the", 2, ""),
        (r"snake\-case ÜBER", 2, "2"),
        ("snake", 2, ""),
        ("ca* | *unnin*", 2, "31"),
        ("*uns", 2, "2"),
        ("@tags:{PETS}", 2, "12"),
        ("@tags:{new york | spo*}", 2, "31"),
        ("@tags:{$p}", 2, "12"),
        ("@year:[(1999 +inf]", 2, "2"),
        ("@year:[-inf (-1.5]", 2, ""),
        ("@year!=1999", 2, "32"),
        ("ismissing(@note)", 2, "1"),
        ("-@tags:{pets} dog", 2, "3"),
        ("-@tags:{pets} cats", 1, "312"),
        ("@title:cats dog", 2, "3"),
        ("@title:cats dog", 1, ""),
        ("@absent:{x}", 1, ""),
        ("~cats @year:[0 3000]", 2, "12"),
        ("@v:[VECTOR_RANGE 82 $q] | cats", 2, "31"),
        ("@v:[VECTOR_RANGE 83 $q]", 2, "12"),
        ("@year:[2000 3000]=>[KNN 1 @v $q EF_RUNTIME 5]", 2, "2"),
        ("*=>[KNN 0 @v $q]", 2, ""),
    ] {
        let keys = String::from_iter(expected.chars().map(|number| format!(" 'b:{number}'")));
        let command = format!("FT.SEARCH i '{query}' NOCONTENT SORTBY year PARAMS 4 q AAAA p Pets DIALECT {dialect}");
        rig.check(&[(&command, &format!("[:{}{keys}]", expected.len()))]);
    }
}

#[test]
fn results_have_the_layout_of_redis_in_both_protocols() {
    let nearest = "FT.SEARCH i '*=>[KNN 5 @v $q AS d]' RETURN 5 year d title AS t LIMIT 1 1 PARAMS 2 q AAAA DIALECT 2";
    books().check(&[
        (nearest, "[:2 'b:2' ['d' '82.3467254639' 'year' '2005' 't' 'A dog runs']]"),
        ("FT.SEARCH i * LIMIT 0 0", "[:3]"),
        ("FT.SEARCH i * SORTBY note DESC WITHSORTKEYS RETURN 0 LIMIT 1 2", "[:3 'b:3' '$dog dog dog' 'b:1' nil]"),
        ("HELLO 3", "..."),
        (
            "FT.SEARCH i @tags:{sport} RETURN 2 year absent",
            "{+attributes [] +format +STRING +results [{+id 'b:1' +extra_attributes {'year' '1999'} +values []}] \
             +total_results :1 +warning []}",
        ),
    ]);
}

#[test]
fn scores_follow_bm25_with_the_statistics_of_all_shards() {
    // N = 3, n = 1, and the document has 4 of 10 terms, with a frequency of 2 by its field's weight.
    let expected = (1.0 + 2.5f64 / 1.5).ln() * 2.0 * 2.2 / (2.0 + 1.2 * (0.25 + 0.75 * 4.0 * 3.0 / 10.0));
    let mut rig = books();
    let reply = rig.run("FT.SEARCH i cats WITHSCORES NOCONTENT");
    let score: f64 = reply.split('\'').nth(3).unwrap().parse().unwrap();
    assert!((score - expected).abs() < 1e-12, "{reply} {expected}");
    rig.check(&[("FT.SEARCH i 'cats | (running)=>{$weight: 9}' NOCONTENT DIALECT 2", "[:3 'b:1' 'b:2' 'b:3']")]);
}

#[test]
fn json_documents_are_indexed_by_their_paths() {
    books().check(&[
        (r#"JSON.SET j:1 $ '{"t":["a b","c"],"n":[1,9],"v":[[5],[1]],"ok":true,"big":12345678901234567}'"#, "+OK"),
        (r#"JSON.SET j:2 $ '{"n":"text"}'"#, "+OK"),
        (
            "FT.CREATE j ON JSON SCHEMA $.t AS t TEXT $.n[*] AS n NUMERIC $.n AS m NUMERIC $.ok AS ok TAG \
             $.v[*] AS v VECTOR FLAT 6 TYPE FLOAT64 DIM 1 DISTANCE_METRIC L2",
            "+OK",
        ),
        (
            "FT.SEARCH j '@n:[9 9] @ok:{true} b c' RETURN 3 $.big $.t ok",
            r#"[:1 'j:1' ['$.big' '12345678901234567' '$.t' '["a b","c"]' 'ok' '1']]"#,
        ),
        ("FT.SEARCH j '\"b c\"'", "[:0]"),
        (
            "FT.SEARCH j '*=>[KNN 9 @v $q]' RETURN 1 __v_score PARAMS 2 q \0\0\0\0\0\0\0\0 DIALECT 2",
            "[:1 'j:1' ['__v_score' '1']]",
        ),
        ("JSON.SET j:2 $.n 3", "+OK"),
        ("FT.SEARCH j @m:[3,3]", r#"[:1 'j:2' ['$' '{"n":3}']]"#),
    ]);
}

#[test]
fn an_aggregation_runs_its_steps_in_order() {
    books().check(&[
        (
            "FT.AGGREGATE i * APPLY 'floor(@year / 1000) >= 1' AS new GROUPBY 1 @new REDUCE COUNT 0 AS c \
             REDUCE AVG 1 year REDUCE FIRST_VALUE 4 @title BY @year DESC AS t SORTBY 2 @c DESC MAX 1",
            "[:2 ['new' '1' 'c' '2' '__generated_aliasavgyear' '2002' 't' 'A dog runs']]",
        ),
        (
            "FT.AGGREGATE i * LOAD 1 @__key FILTER '@year > 0 && !exists(@note)' APPLY '1 + 2 * -3 ^ 2' AS x",
            "[:1 ['__key' 'b:1' 'year' '1999' 'x' '19']]",
        ),
        (
            "FT.AGGREGATE i * GROUPBY 0 REDUCE TOLIST 1 year AS l REDUCE QUANTILE 2 year 0.5 AS m",
            "[:1 ['l' ['-1.5' '1999' '2005'] 'm' '1999']]",
        ),
        ("FT.AGGREGATE i * GROUPBY 1 @year SORTBY 1 @title", "-Property `title` not loaded nor in schema"),
        ("FT.AGGREGATE i @title:runs VERBATIM APPLY @title+1 AS x", "-Could not convert `A dog runs` to a number"),
    ]);
}

#[test]
fn a_cursor_returns_the_rows_of_its_ticket_until_it_expires() {
    let mut rig = books();
    let open = |rig: &mut rig::Rig| {
        let reply = rig.run("FT.AGGREGATE i * LOAD 1 year WITHCURSOR COUNT 1 MAXIDLE 50");
        reply.strip_prefix("[[:3 ['year' '1999']] :").unwrap().trim_end_matches(']').to_owned()
    };
    let [first, second] = [(); 2].map(|()| format!("FT.CURSOR READ i {} COUNT 2", open(&mut rig)));
    rig.check(&[
        ("DEL b:2", ":1"),
        (&first, "[[:2 ['year' '2005'] ['year' '-1.5']] :0]"),
        (&first, "-Cursor not found"),
    ]);
    rig.advance_ms(50);
    rig.check(&[(&second, "-Cursor not found")]);
}

#[test]
fn keys_leave_results_and_totals_the_moment_they_expire() {
    let mut rig = books();
    rig.check(&[
        ("DEBUG SET-ACTIVE-EXPIRE 0", "+OK"),
        ("PEXPIRE b:1 10", ":1"),
        ("HPEXPIRE b:2 10 FIELDS 1 tags", "[:1]"),
    ]);
    rig.advance_ms(10);
    rig.check(&[
        ("FT.SEARCH i @tags:{pets} LIMIT 0 0", "[:0]"),
        ("FT.SEARCH i '*=>[KNN 1 @v $q]' RETURN 1 tags PARAMS 2 q AAAA DIALECT 2", "[:1 'b:2' []]"),
        ("INVALIDATE PREFIX b:2", "+OK"),
        ("FT.SEARCH i * NOCONTENT", "[:1 'b:3']"),
    ]);
}

#[test]
fn only_returned_documents_count_as_used() {
    let mut rig = rig::Rig::with(&[("maxmemory-policy", "allkeys-lfu")]);
    rig.check(&[("HSET a n 1", ":1"), ("HSET b n 2", ":1"), ("FT.CREATE i SCHEMA n NUMERIC", "+OK")]);
    let before = rig.run("OBJECT FREQ a");
    rig.check(&[("FT.SEARCH i * SORTBY n DESC LIMIT 0 1 NOCONTENT", "[:2 'b']"), ("OBJECT FREQ a", &before)]);
    assert_ne!(rig.run("OBJECT FREQ b"), before);
}

#[test]
fn a_large_query_gives_the_same_result_in_steps_and_at_once() {
    let mut rig = books();
    (0..3000).for_each(|number| drop(rig.run(&format!("HSET b:n{number} year {} title 'dog {number}'", number % 977))));
    let query = "FT.SEARCH i dog SORTBY year DESC LIMIT 100 300 RETURN 1 title";
    let (_, in_steps) = rig.run_as_job(query);
    assert!(in_steps.starts_with("[:3003 'b:n"), "{in_steps}");
    rig.check(&[("MULTI", "+OK"), (query, "+QUEUED"), ("EXEC", &format!("[{in_steps}]"))]);
    rig.check(&[("EVAL 'return redis.call(\"FT.SEARCH\", \"i\", \"dog\", \"LIMIT\", 0, 0)' 0", "[:3003]")]);
    // On several cores, the query would not have begun.
    let mut rig = rig.alone();
    let mut query = rig.begin(query);
    let first = rig.switch_client();
    rig.check(&[("FLUSHALL", "+OK")]);
    rig.switch_to(first);
    assert_eq!(rig.resume(&mut query).unwrap(), "-ERR the index was dropped during the command");
}

#[test]
fn what_is_unsupported_or_too_large_is_refused_by_name() {
    let [deep, wide] = ["(".repeat(65), "a1 ".repeat(1025)].map(|query| format!("FT.SEARCH i '{query}' DIALECT 2"));
    let mut rig = books();
    rig.check(&[
        (&deep, "-ERR the query is nested more than 64 levels deep"),
        (&wide, "-ERR the query has more than 1024 clauses"),
        ("FT.SEARCH i * LIMIT 1 1000000", "-LIMIT exceeds maximum of 1000000"),
        ("FT.SEARCH i %dgo%", "-ERR Pinion does not support fuzzy matching"),
        ("FT.SEARCH i dog HIGHLIGHT", "-ERR Pinion does not support the option HIGHLIGHT"),
        ("FT.SEARCH i dog SCORER TFIDF", "-ERR Pinion does not support SCORER TFIDF; use SCORER BM25STD"),
        ("FT.AGGREGATE i dog SCORER TFIDF ADDSCORES", "-ERR Pinion does not support SCORER TFIDF; use SCORER BM25STD"),
        ("FT.AGGREGATE i absent SCORER TFIDF", "[:0]"),
        ("FT.SEARCH i dog DIALECT 3", "-ERR Pinion does not support DIALECT 3"),
        ("FT.SEARCH i @typo:{x} DIALECT 2", "-Unknown field at offset 0 near typo"),
        ("FT.SEARCH i @tags:{a-b} DIALECT 2", "-Syntax error at offset 8 near -b}"),
        ("FT.CREATE j SCHEMA g GEO", "-ERR Pinion does not support GEO fields"),
    ]);
}

#[test]
fn counting_and_cutting_aggregations_hold_only_their_results() {
    let mut rig = rig::Rig::with(&[("maxmemory", "100mb")]);
    rig.check(&[("FT.CREATE i SCHEMA n NUMERIC t TAG", "+OK")]);
    (0..1000).for_each(|n| drop(rig.run(&format!("HSET {n} n {} t {} text {}", n / 2, n % 2, "x".repeat(10_000)))));
    let mut run = |steps: &str| rig.run(&format!("FT.AGGREGATE i * LOAD 2 text __key {steps}"));
    let reducers =
        "REDUCE COUNT 0 AS c REDUCE MIN 1 n AS a REDUCE MAX 1 n AS b REDUCE AVG 1 n AS m REDUCE MIN 1 text AS z";
    assert_eq!(
        run(&format!("FILTER '@n > 9 && @t == \"1\"' GROUPBY 1 @t {reducers}")),
        "[:1 ['t' '1' 'c' '490' 'a' '10' 'b' '499' 'm' '254.5' 'z' '0']]"
    );
    for (steps, key) in [("SORTBY 2 @n DESC MAX 1", 998), ("SORTBY 2 @n DESC LIMIT 1 1", 999), ("LIMIT 5 1", 5)] {
        let reply = run(steps);
        assert!(reply.starts_with("[:1000 ") && reply.contains(&format!("'__key' '{key}'")), "{steps}");
    }
}

#[test]
fn a_result_beyond_its_share_of_memory_is_an_error() {
    let mut rig = rig::Rig::with(&[("maxmemory", "100mb")]);
    rig.check(&[("FT.CREATE i SCHEMA t TAG", "+OK")]);
    (0..1000).for_each(|number| drop(rig.run(&format!("HSET {number} text {}", "x".repeat(10_000)))));
    for query in ["FT.SEARCH i * LIMIT 0 1000", "FT.AGGREGATE i * LOAD *"] {
        assert!(rig.run(query).starts_with("-ERR the results of the running queries and open cursors exceed"));
        assert!(rig.run("FT.SEARCH i * LIMIT 0 700").starts_with("[:1000 "));
    }
}
