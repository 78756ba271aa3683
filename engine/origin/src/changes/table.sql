-- What publication $1 streams of table $2, its partitions and children, and their key column $3.
-- A catalog row's xmin changes with every update, so a change that was undone between two looks still shows.
WITH RECURSIVE tree(oid, ancestors, attached) AS (
    SELECT to_regclass($2::text)::oid, '{}'::oid[], ''
    UNION ALL
    SELECT i.inhrelid, tree.ancestors || tree.oid, i.xmin::text FROM pg_inherits i JOIN tree ON i.inhparent = tree.oid
), publication AS (
    SELECT xmin, * FROM pg_publication WHERE pubname = $1::text
), streamed AS MATERIALIZED (
    SELECT t.relid, t.qual FROM publication, pg_get_publication_tables(pubname::text) t
), relations AS (
    SELECT c.oid, c.relnamespace, c.relkind = 'p' AS is_partitioned,
        (SELECT b.typname::text FROM pg_type t JOIN pg_type b ON b.oid = coalesce(nullif(t.typbasetype, 0), t.oid)
            WHERE t.oid = k.atttypid) AS column_type,
        c.oid IN (SELECT relid FROM streamed)
            OR c.relispartition AND ancestors && ARRAY(SELECT relid FROM streamed) AS is_streamed,
        c.relreplident = 'f' OR EXISTS (
            SELECT FROM pg_index i WHERE i.indrelid = c.oid AND k.attnum = ANY(i.indkey[0:i.indnkeyatts - 1])
                AND CASE c.relreplident WHEN 'd' THEN i.indisprimary WHEN 'i' THEN i.indisreplident END
        ) AS identity_has_column,
        concat_ws(' ', c.oid, attached,
            -- TRUNCATE of a partition is not streamed when changes are published through the root.
            (SELECT c.relfilenode FROM publication WHERE pubviaroot AND c.relispartition),
            ARRAY(SELECT a.xmin FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 ORDER BY a.attnum)
        ) AS shape
    FROM tree JOIN pg_class c USING (oid) LEFT JOIN pg_attribute k ON k.attrelid = c.oid AND k.attname = $3::text
)
SELECT ARRAY(SELECT oid FROM relations) AS oids,
    (SELECT min(column_type) FROM relations) AS column_type,
    NOT EXISTS (SELECT FROM relations WHERE NOT is_partitioned AND NOT is_streamed) AS is_streamed,
    NOT EXISTS (SELECT FROM relations WHERE NOT is_partitioned AND NOT identity_has_column) AS identity_has_column,
    EXISTS (SELECT FROM publication WHERE pubinsert AND pubupdate AND pubdelete AND pubtruncate) AS has_all_operations,
    EXISTS (SELECT FROM streamed JOIN relations ON relid = oid WHERE qual IS NOT NULL) AS has_row_filter,
    ARRAY(SELECT shape FROM relations ORDER BY shape)::text AS shape,
    concat_ws(' ', (SELECT xmin FROM publication),
        ARRAY(SELECT r.oid FROM pg_publication_rel r JOIN publication p ON p.oid = prpubid
            WHERE prrelid IN (SELECT oid FROM relations UNION SELECT pg_partition_ancestors(to_regclass($2::text)))
            ORDER BY 1),
        ARRAY(SELECT n.oid FROM pg_publication_namespace n JOIN publication p ON p.oid = pnpubid
            WHERE pnnspid IN (SELECT relnamespace FROM relations) ORDER BY 1)
    ) AS membership
