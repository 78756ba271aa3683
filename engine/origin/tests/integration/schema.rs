//! Templates over several tables, and changes that no decoded row reports.

use crate::changes::{check, check_not_caught_up};
use crate::harness::{Harness, INVALIDATE, product_database, template};
use testkit::Postgres;

const UUID: &str = "0123abcd-0000-4000-8000-00000000ffff";

fn shop() -> Postgres {
    let postgres = Postgres::start();
    postgres.sql(&format!(
        "CREATE TABLE item (id int PRIMARY KEY, name text); INSERT INTO item VALUES (1, 'pen'), (2, 'ink');
         CREATE TABLE orders (note text, shop int, id uuid, PRIMARY KEY (shop, id));
         CREATE TABLE line (id serial PRIMARY KEY, shop int, order_id uuid, item int,
             FOREIGN KEY (shop, order_id) REFERENCES orders ON DELETE CASCADE ON UPDATE CASCADE);
         CREATE TABLE rate (tax int); INSERT INTO rate VALUES (20); ALTER TABLE rate REPLICA IDENTITY FULL;
         INSERT INTO orders VALUES ('a', 1, '{UUID}'), ('b', 2, '{UUID}');
         INSERT INTO line VALUES (1, 1, '{UUID}', 1), (2, 2, '{UUID}', 2)"
    ));
    postgres
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_composite_key_follows_all_its_tables() {
    let postgres = shop();
    postgres.sql("ALTER TABLE line REPLICA IDENTITY FULL; CREATE PUBLICATION \"Pub\" FOR ALL TABLES");
    let lines = [
        "key = 'p:{shop:i64}:{id:uuid}'",
        "type = 'json'",
        "read = '''SELECT o.shop, o.id, (SELECT tax FROM rate), ARRAY(SELECT name FROM line l \
         JOIN item i ON i.id = l.item
             WHERE (l.shop, l.order_id) = (o.shop, o.id) ORDER BY l.id) AS items
             FROM orders o WHERE (o.shop, o.id) IN (SELECT * FROM unnest($1, $2))'''",
        "invalidate = { publication = 'Pub', max-lag-ms = 200, tables = [
             { table = 'orders', key = ['shop', 'id'] }, { table = 'line', key = ['shop', 'order_id'] },
             { table = 'item', key = 'id', lookup = 'SELECT shop, order_id FROM line WHERE item = ANY($1)' },
             { table = 'rate', key = [] }] }",
    ];
    let checked = crate::harness::check(&[template(&postgres.settings(), &lines)]).unwrap();
    assert!(checked.iter().all(|line| !line.contains("`read`")), "{checked:?}");
    let (harness, [one, two, three]) =
        (Harness::start(&postgres.settings(), &lines), [1, 2, 3].map(|n| format!("{n}:{UUID}")));
    harness.check(&[&one, &three], &[&format!(r#"{{"shop":1,"id":"{UUID}","tax":20,"items":["pen"]}}"#), "-"]);
    let steps = [
        ("UPDATE orders SET note = 'c' WHERE shop = 1", &format!("p:{one}")[..]),
        ("UPDATE item SET name = 'nib' WHERE id = 2", &format!("p:{two}")),
        ("UPDATE line SET shop = 2 WHERE id = 1", &format!("p:{one} p:{two}")),
        ("INSERT INTO line VALUES (3, NULL, NULL, 1)", ""),
        ("DELETE FROM line WHERE id = 2", &format!("p:{two}")),
        ("UPDATE rate SET tax = 21", "flush"),
    ];
    check(&postgres, &harness, &steps);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_draft_passes_the_check_once_its_statements_have_run() {
    let postgres = shop();
    postgres.sql(
        r#"CREATE SCHEMA old; CREATE TABLE post (id int PRIMARY KEY, "user" int, user_2 int);
        CREATE TABLE "user" (id int PRIMARY KEY REFERENCES post); INSERT INTO post VALUES (1, 2, 3);
        CREATE TABLE old."user" (id int PRIMARY KEY REFERENCES post)"#,
    );
    for (table, key, expected) in [
        ("orders", "orders:2:".to_owned() + UUID, r#""note":"b","line":[{"id":2,"#),
        ("item", "item:1".into(), r#"{"id":1,"name":"pen"}"#),
        ("post", "post:1".into(), r#"{"id":1,"user":2,"user_2":3,"user_3":[],"user_4":[]}"#),
    ] {
        let draft = origin::draft(table, Some(&postgres.dsn())).unwrap();
        draft.lines().filter_map(|line| line.strip_prefix("# Run first: ")).for_each(|sql| drop(postgres.sql(sql)));
        assert!(!origin::draft(table, Some(&postgres.dsn())).unwrap().contains('#'));
        let text = draft.replace("dsn-env = \"DATABASE_URL\"", &postgres.settings()) + "timeout-ms = 50000";
        let templates = origin::templates("draft", &text).unwrap();
        assert!(crate::harness::check(&templates).unwrap().iter().all(|line| !line.contains("`read`")), "{draft}");
        let found = Harness::start_in(tempfile::tempdir().unwrap().path(), templates).get(&key);
        assert!(found.contains(expected), "{found}");
    }
    for (table, expected) in [("rate", "no primary key"), ("gone", "does not exist")] {
        assert!(origin::draft(table, Some(&postgres.dsn())).unwrap_err().contains(expected));
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_list_and_a_key_without_parameters_have_many_rows() {
    let postgres = product_database();
    let all = ["key = 'p:'", "type = 'json-array'", "read = 'SELECT id FROM product ORDER BY id DESC'"];
    let invalidate = "invalidate = { publication = 'Pub', table = 'product', max-lag-ms = 200 }";
    let harness = Harness::start(&postgres.settings(), &[&all[..], &[invalidate]].concat());
    harness.check(&[""], &[r#"[{"id":3},{"id":2},{"id":1}]"#]);
    check(&postgres, &harness, &[("DELETE FROM product WHERE id > 1", "p:"), ("INSERT INTO product VALUES (4)", "p:")]);
    let read = "read = 'SELECT version, id FROM product WHERE version = ANY($1) ORDER BY id'";
    let harness = Harness::start(&postgres.settings(), &[read, "type = 'json-array'"]);
    harness.check(&["1", "2"], &[r#"[{"version":1,"id":1},{"version":1,"id":4}]"#, "[]"]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn citext_is_cached_under_its_spelling_in_lower_case() {
    let postgres = product_database();
    postgres.sql("CREATE EXTENSION citext; DROP TABLE product");
    for (column, id) in [("citext", "id"), ("text", "lower(id)")] {
        postgres.sql(&format!(
            "CREATE TABLE product (id {column} PRIMARY KEY, body text); INSERT INTO product VALUES ('Ann', 'a');
             ALTER PUBLICATION \"Pub\" SET TABLE product"
        ));
        let read = format!("read = 'SELECT id, body FROM product WHERE {id} = ANY($1)'");
        let harness = Harness::start(&postgres.settings(), &[&read, "key = 'p:{id:citext}'", INVALIDATE]);
        harness.check(&["ann", "ANN", "bob"], &["a", "a uncached", "-"]);
        harness.check(&["Ann=b", "ı"], &["!lower case", "- uncached"]);
        check(&postgres, &harness, &[("UPDATE product SET body = 'b'", "p:ann")]);
        postgres.sql("DROP TABLE product");
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn ddl_that_changes_results_flushes_with_a_publication_and_with_a_channel() {
    let postgres = product_database();
    for invalidate in [INVALIDATE, "invalidate = { channel = 'c', max-lag-ms = 200 }"] {
        postgres.sql(
            "DROP SCHEMA IF EXISTS public, postgres CASCADE; CREATE SCHEMA public; CREATE TYPE state AS ENUM ('a');
             CREATE TYPE pair AS (state state); CREATE DOMAIN pairs AS pair[]; CREATE TYPE other AS ENUM ('a');
             CREATE TABLE product (id int PRIMARY KEY, body pairs) PARTITION BY LIST (id);
             CREATE TABLE one PARTITION OF product FOR VALUES IN (1); CREATE TABLE report (id int);
             CREATE FUNCTION label(int) RETURNS text IMMUTABLE RETURN 'a';
             CREATE VIEW shown AS SELECT id, label(id) || body::text AS body FROM product;
             ALTER PUBLICATION \"Pub\" SET TABLE product, report",
        );
        let read = "read = 'SELECT id, body FROM shown WHERE id = ANY($1)'";
        let steps = [
            ("ALTER TYPE other RENAME VALUE 'a' TO 'b'; ALTER TABLE report ADD n int; ANALYZE product", ""),
            ("ALTER TYPE state RENAME VALUE 'a' TO 'b'", "flush"),
            (
                "BEGIN; ALTER TYPE state RENAME VALUE 'b' TO 'c'; ALTER TYPE state RENAME VALUE 'c' TO 'b'; COMMIT",
                "flush",
            ),
            ("ALTER TYPE pair RENAME ATTRIBUTE state TO mood", "flush"),
            ("CREATE OR REPLACE FUNCTION label(int) RETURNS text IMMUTABLE RETURN 'b'", "flush"),
            ("CREATE OR REPLACE VIEW shown AS SELECT id, body::text FROM product", "flush"),
            ("TRUNCATE one", "flush"),
            ("ALTER TABLE product ENABLE ROW LEVEL SECURITY", "flush"),
            ("CREATE POLICY few ON product USING (label(id) > '')", "flush"),
            ("CREATE OR REPLACE FUNCTION label(int) RETURNS text IMMUTABLE RETURN 'c'", "flush"),
            ("CREATE SCHEMA postgres; CREATE VIEW postgres.shown AS SELECT id, 'x' AS body FROM product", "flush"),
        ];
        check(&postgres, &Harness::start(&postgres.settings(), &[read, invalidate]), &steps);
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn what_the_check_refuses_is_never_reported_as_caught_up() {
    let postgres = product_database();
    postgres.sql(
        "ALTER TABLE product ADD code char(5), ADD sku int, REPLICA IDENTITY FULL; CREATE UNLOGGED TABLE draft (id int);
         CREATE TABLE part (id int PRIMARY KEY, product int); DROP PUBLICATION \"Pub\"; \
             CREATE PUBLICATION \"Pub\" FOR ALL TABLES",
    );
    postgres.sql(
        "CREATE TABLE parted (id int, sku int) PARTITION BY LIST (sku); \
    CREATE TABLE one PARTITION OF parted FOR VALUES IN (1)",
    );
    let joined = "p.id, count(*) FROM product p JOIN part ON part.product = p.id WHERE p.id = ANY($1) GROUP BY 1";
    for (id_type, read, table, column, expected) in [
        (
            "text",
            "code::text, body FROM product WHERE code = ANY($1::text[]::bpchar[])",
            "product",
            "code",
            "type bpchar",
        ),
        ("text", "lower(body), id FROM product WHERE lower(body) = ANY($1)", "product", "body", "not the id"),
        ("text", "body || id, id FROM product WHERE body || id = ANY($1)", "product", "body", "not the id"),
        ("i64", "sku, body FROM product WHERE sku = ANY($1)", "product", "id", "not the id"),
        ("i64", "sku, id FROM parted WHERE sku = ANY($1)", "parted", "id", "not the id"),
        ("i64", joined, "part", "id", "not the id"),
        ("i64", "id, 1 FROM draft WHERE id = ANY($1)", "draft", "id", "unlogged"),
    ] {
        let invalidate = INVALIDATE.replace("product", table).replace("'id'", &format!("'{column}'"));
        let lines = [&format!("key = 'p:{{id:{id_type}}}'")[..], &format!("read = 'SELECT {read}'"), &invalidate];
        let error = crate::harness::check(&[template(&postgres.settings(), &lines)]).unwrap_err();
        assert!(error.contains(expected), "{read}: {error}");
        let harness = Harness::start(&postgres.settings(), &lines);
        harness.wait_for_flush();
        check_not_caught_up(&postgres, &harness);
        assert_eq!(harness.seen().heard_ms, 0);
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_check_accepts_common_queries_and_warns_of_what_it_cannot_follow() {
    let postgres = product_database();
    postgres.sql(
        "CREATE TABLE other (id int, n int); CREATE MATERIALIZED VIEW summary AS SELECT 1 AS n;
         CREATE VIEW shown AS SELECT * FROM product; \
             CREATE FUNCTION price(int) RETURNS int RETURN (random() * $1)::int",
    );
    for (read, warning) in [
        ("SELECT id::bigint, body FROM shown WHERE id IN (SELECT unnest($1::int[]))", ""),
        ("SELECT k, (SELECT body FROM product WHERE id = k LIMIT 1) FROM unnest($1) k", ""),
        ("WITH x AS MATERIALIZED (SELECT * FROM product WHERE id = ANY($1)) SELECT id, body FROM x", ""),
        ("SELECT id, string_agg(body, $$,$$) FROM product WHERE id = ANY($1) GROUP BY id ORDER BY 2", ""),
        ("SELECT id, n FROM product JOIN other USING (id) WHERE id = ANY($1)", "uses other, whose changes"),
        ("SELECT id, n FROM product, summary WHERE id = ANY($1)", "summary, which cannot be followed"),
        ("SELECT a.id, b.body FROM product a JOIN product b ON b.id = a.version WHERE a.id = ANY($1)", "not certain"),
        ("SELECT id, (SELECT sum(version) FROM product) FROM product WHERE id = ANY($1)", "not certain"),
        ("SELECT k, max(body) FROM unnest($1) k JOIN product ON id = k OR version = k GROUP BY 1", "not certain"),
        ("SELECT id, now() FROM product WHERE id = ANY($1)", "uses now"),
        ("SELECT id, price(id) FROM product WHERE id = ANY($1)", "calls price"),
        ("SELECT id, body FROM product WHERE id = ANY($1) LIMIT 1", "once per key"),
    ] {
        let lines =
            crate::harness::check(&[template(&postgres.settings(), &[&format!("read = '{read}'"), INVALIDATE])])
                .unwrap();
        let warnings = Vec::from_iter(lines.iter().filter(|line| line.contains("`read`")));
        assert!(
            warnings.first().map_or(warning.is_empty(), |it| it.contains(warning) && !warning.is_empty()),
            "{lines:?}"
        );
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn templates_that_share_a_slot_keep_their_own_search_paths() {
    let postgres = product_database();
    postgres.sql("CREATE SCHEMA s; CREATE TABLE s.product (LIKE product INCLUDING ALL)");
    postgres.sql("ALTER PUBLICATION \"Pub\" ADD TABLE s.product");
    let in_schema = template(&format!("{} schema=s", postgres.dsn()), &[INVALIDATE]);
    let other = template(&postgres.dsn(), &[INVALIDATE, "name = 'q'", "key = 'q:{id:i64}'"]);
    let dir = tempfile::tempdir().unwrap();
    let steps = [("INSERT INTO s.product VALUES (7)", "p:7"), ("INSERT INTO product VALUES (8)", "q:8")];
    check(&postgres, &Harness::start_in(dir.path(), vec![in_schema, other]), &steps);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_read_that_writes_or_returns_another_column_as_the_id_never_runs() {
    let postgres = product_database();
    for (key, read, expected) in [
        ("i64", "SELECT id, body FROM product WHERE version = ANY($1)", "looks for version but returns id"),
        ("i64", "UPDATE product SET body = NULL WHERE id = ANY($1) RETURNING id, version", "changes rows"),
        (
            "i64",
            "WITH gone AS (DELETE FROM product WHERE id = ANY($1) RETURNING id) SELECT id, 1 AS n FROM gone",
            "changes rows",
        ),
        ("citext", "SELECT body, id FROM product WHERE body = ANY($1)", "write lower(column)"),
    ] {
        let lines = [&format!("key = 'p:{{id:{key}}}'")[..], &format!("read = '{read}'")];
        assert!(
            crate::harness::check(&[template(&postgres.settings(), &lines)]).unwrap_err().contains(expected),
            "{read}"
        );
        Harness::start(&postgres.settings(), &lines).check(&["1"], &[&format!("!{expected}")]);
    }
    assert_eq!(postgres.sql("SELECT count(body) FROM product"), "2");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_statements_of_a_draft_never_break_the_updates_of_the_application() {
    let postgres = Postgres::start();
    postgres.sql(
        "CREATE TABLE a (id int PRIMARY KEY DEFERRABLE); CREATE TABLE b (id int PRIMARY KEY);
         CREATE TABLE b_part (n int, b int REFERENCES b ON DELETE CASCADE) PARTITION BY LIST (n);
         CREATE TABLE b_rest PARTITION OF b_part DEFAULT; CREATE TABLE c (id int PRIMARY KEY);
         CREATE TABLE c_part (n int PRIMARY KEY, c int REFERENCES c ON DELETE CASCADE,
             twice int GENERATED ALWAYS AS (2 * n) STORED)",
    );
    for table in ["a", "b", "c"] {
        match origin::draft(table, Some(&postgres.dsn())) {
            Err(error) => assert!(table == "c" && error.contains("USING INDEX"), "{error}"),
            Ok(draft) => {
                draft
                    .lines()
                    .filter_map(|line| line.strip_prefix("# Run first: "))
                    .for_each(|sql| drop(postgres.sql(sql)));
                let text = draft.replace("dsn-env = \"DATABASE_URL\"", &postgres.settings());
                crate::harness::check(&origin::templates("draft", &text).unwrap()).unwrap();
            }
        }
    }
    postgres.sql("DELETE FROM a; DELETE FROM b_part; DELETE FROM c_part");
    assert!(!origin::draft("postgres://u:secret@h", Some(&postgres.dsn())).unwrap_err().contains("secret"));
}
