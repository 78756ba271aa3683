//! The tables and templates of the test, and the statements that change them.
//!
//! Invariant: every value contains its key's ids, so a value of another key is recognised.

use rand::RngExt;
use rand::rngs::StdRng;

pub const LAG_MS: u64 = 200;
const IDS_MAX: u64 = 4;

pub const SCHEMA: &str = "
    CREATE TYPE kind AS ENUM ('a0', 'b');
    CREATE TABLE item (id int PRIMARY KEY, name text, kind kind DEFAULT 'a0');
    CREATE TABLE orders (shop int, id int, customer int, note text, PRIMARY KEY (shop, id));
    ALTER TABLE orders REPLICA IDENTITY FULL;
    CREATE TABLE line (shop int, order_id int, n int, item int, PRIMARY KEY (shop, order_id, n)) \
        PARTITION BY LIST (shop);
    CREATE TABLE line_1 PARTITION OF line FOR VALUES IN (1);
    CREATE TABLE line_2 PARTITION OF line FOR VALUES IN (2);
    CREATE FUNCTION label(text) RETURNS text IMMUTABLE RETURN $1;
    CREATE VIEW shown AS SELECT id, name, kind FROM item;
    CREATE FUNCTION notify() RETURNS trigger LANGUAGE plpgsql AS
        $$ BEGIN PERFORM pg_notify('items', id::text) FROM unnest(ARRAY[OLD.id, NEW.id]) id WHERE id > 0; \
            RETURN NULL; END $$;
    CREATE TRIGGER notify AFTER INSERT OR UPDATE OR DELETE ON item FOR EACH ROW EXECUTE FUNCTION notify();
    INSERT INTO item SELECT id, 'new' FROM generate_series(1, 3) id;
    INSERT INTO orders SELECT shop, id, id, 'new' FROM generate_series(1, 2) shop, generate_series(1, 3) id;
    INSERT INTO line SELECT shop, id, n, n FROM orders, generate_series(1, 2) n;
    CREATE PUBLICATION cache_pub FOR TABLE item, orders, line";

/// What the templates select. `TRUTH` selects the same for all keys.
const ITEM: &str = "id, id || ' ' || label(name) || ' ' || kind AS value FROM shown";
const ORDER: &str = "o.*, ARRAY(SELECT i.name || i.kind FROM line l JOIN item i ON i.id = l.item \
                     WHERE (l.shop, l.order_id) = (o.shop, o.id) ORDER BY l.n) AS lines FROM orders o";
const LIST: &str = "customer, shop, id, note FROM orders";

/// The `[[origin]]` tables. `servers` has the connection strings, and `standby` those that need a publication.
pub fn templates(servers: &str, standby: &str, ttl_s: u64) -> String {
    let one = |name: &str, rest: &str, watched: &str| {
        let standby = if watched.starts_with("channel") { "" } else { standby };
        format!(
            "[[origin]]\nname = '{name}'\n{servers}\n{standby}\nttl-s = {ttl_s}\nnegative-ttl-s = {ttl_s}\n\
             timeout-ms = 20000\n{rest}\ninvalidate = {{ {watched}, max-lag-ms = {LAG_MS} }}\n"
        )
    };
    let item = format!("read = \"SELECT {ITEM} WHERE id = ANY($1)\"");
    let write = "write = 'UPDATE item SET name = $2 WHERE id = $1'\nwarm = 'SELECT id FROM item'";
    let order = format!("read = 'SELECT {ORDER} WHERE (o.shop, o.id) IN (SELECT * FROM unnest($1, $2))'");
    let order_tables = "publication = 'cache_pub', tables = [{ table = 'orders', key = ['shop', 'id'] }, \
                        { table = 'line', key = ['shop', 'order_id'] }, \
                        { table = 'item', key = 'id', lookup = 'SELECT shop, order_id FROM line \
                            WHERE item = ANY($1)' }]";
    let list = format!("read = 'SELECT {LIST} WHERE customer = ANY($1) ORDER BY shop, id'");
    let published = |table: &str, key: &str| format!("publication = 'cache_pub', table = '{table}', key = '{key}'");
    [
        one("item", &format!("key = 'item:{{id:i64}}'\n{item}\n{write}"), &published("item", "id")),
        one("notified", &format!("key = 'notified:{{id:i64}}'\n{item}"), "channel = 'items'"),
        one("order", &format!("key = 'order:{{shop:i64}}:{{id:i64}}'\ntype = 'json'\n{order}"), order_tables),
        one("list", &format!("key = 'list:{{id:i64}}'\ntype = 'json-array'\n{list}"), &published("orders", "customer")),
    ]
    .concat()
}

pub fn keys() -> Vec<String> {
    let of_id = |id| ["item", "notified", "order:1", "order:2", "list"].map(|prefix| format!("{prefix}:{id}"));
    (1..=IDS_MAX).flat_map(of_id).collect()
}

/// Selects each key that has a value, and that value.
pub fn truth() -> String {
    format!(
        "SELECT prefix || id, value FROM (SELECT {ITEM}) r, unnest(ARRAY['item:', 'notified:']) prefix \
         UNION ALL SELECT 'order:' || shop || ':' || id, row_to_json(r)::text FROM (SELECT {ORDER}) r \
         UNION ALL SELECT 'list:' || c, concat('[', (SELECT string_agg(row_to_json(r)::text, ',' ORDER BY shop, id) \
             FROM (SELECT {LIST}) r WHERE customer = c), ']') FROM generate_series(1, {IDS_MAX}) c"
    )
}

/// A statement that changes rows. `n` is a number that no earlier statement had.
pub fn dml(rng: &mut StdRng, n: u64) -> String {
    let ([id, other], shop) = ([0; 2].map(|_| rng.random_range(1..=IDS_MAX)), rng.random_range(1..=2));
    let order = format!("shop = {shop} AND id = {id}");
    match rng.random_range(0..12) {
        0 | 1 => format!("INSERT INTO item VALUES ({id}, 'v{n}') ON CONFLICT (id) DO UPDATE SET name = 'v{n}'"),
        2 => format!("DELETE FROM item WHERE id = {id}"),
        3 | 4 => format!("INSERT INTO orders VALUES ({shop}, {id}, {other}, 'v{n}') ON CONFLICT DO NOTHING"),
        5 => format!("UPDATE orders SET customer = {other}, note = 'v{n}' WHERE {order}"),
        6 => format!(
            "DELETE FROM orders WHERE shop = {shop} AND id = {other}; UPDATE orders SET id = {other} WHERE {order}"
        ),
        7 | 8 => {
            format!("INSERT INTO line SELECT {shop}, {id}, {n} + 10, {other} WHERE to_regclass('detached') IS NULL")
        }
        9 => format!("DELETE FROM line WHERE shop = {shop} AND item = {id} AND n % 2 = {other} % 2"),
        10 => {
            format!("UPDATE line SET order_id = {other}, item = {id} WHERE n = (SELECT max(n) FROM line WHERE n > 10)")
        }
        _ => format!(
            "SET LOCAL synchronous_commit = off; UPDATE item SET name = 'v{n}'; UPDATE orders SET note = 'v{n}'"
        ),
    }
}

/// The transactions of a migration. Rows are changed between them.
pub fn ddl(rng: &mut StdRng, n: u64) -> Vec<String> {
    let one = |sql: String| vec![sql];
    match rng.random_range(0..10) {
        0 => one(format!(
            "DO $$ BEGIN EXECUTE format('ALTER TYPE kind RENAME VALUE %L TO ''a{n}''', enum_first(NULL::kind)); END $$"
        )),
        1 => vec![format!("ALTER TABLE orders ADD extra int DEFAULT {n}"), "ALTER TABLE orders DROP extra".into()],
        2 => one(format!("ALTER TABLE orders ALTER note TYPE text USING 'v{n}'")),
        3 => one(format!("TRUNCATE {}", ["line_1", "line", "item"][rng.random_range(0..3)])),
        4 => vec![
            "ALTER TABLE line DETACH PARTITION line_2; ALTER TABLE line_2 RENAME TO detached".into(),
            "UPDATE detached SET item = 5 - item".into(),
            "ALTER TABLE detached RENAME TO line_2; ALTER TABLE line ATTACH PARTITION line_2 FOR VALUES IN (2)".into(),
        ],
        5 => one(format!("CREATE OR REPLACE FUNCTION label(text) RETURNS text IMMUTABLE RETURN $1 || 'f{n}'")),
        6 => one(format!("CREATE OR REPLACE VIEW shown AS SELECT id, name || 'w{n}' AS name, kind FROM item")),
        7 => ["DROP", "ADD"].map(|verb| format!("ALTER PUBLICATION cache_pub {verb} TABLE orders")).into(),
        8 => one(format!(
            "CREATE TABLE next (LIKE orders INCLUDING ALL); ALTER TABLE next REPLICA IDENTITY FULL;
             INSERT INTO next SELECT shop, id, customer, 'v{n}' FROM orders; DROP TABLE orders;
             ALTER TABLE next RENAME TO orders; ALTER PUBLICATION cache_pub ADD TABLE orders"
        )),
        _ => one(format!("ALTER PUBLICATION cache_pub SET (publish_via_partition_root = {})", rng.random_bool(0.5))),
    }
}
