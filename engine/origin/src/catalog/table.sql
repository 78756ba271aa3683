-- How publication $1 streams table $2 and each of its partitions and children, and whether their replica identities
-- have the columns $3. It reads only catalogs: pg_get_publication_tables would lock every published table.
WITH RECURSIVE tree(oid) AS (
    SELECT to_regclass($2::text)::oid UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = tree.oid
), relations AS (
    SELECT c.*, c.oid || ARRAY(SELECT relid::oid FROM pg_partition_ancestors(c.oid)) AS lineage,
        -- Since PostgreSQL 18, a full replica identity must not have generated columns that are not published.
        current_setting('server_version_num')::int >= 180000 AND EXISTS (
            SELECT FROM pg_attribute WHERE attrelid = c.oid AND attgenerated <> '' AND NOT attisdropped
        ) AS has_generated
    FROM tree JOIN pg_class c USING (oid)
)
SELECT c.oid, c.relname, n.nspname, c.lineage, ARRAY(SELECT relnamespace FROM pg_class WHERE oid = ANY(c.lineage)),
    c.relkind = 'p' OR c.relkind = 'r' AND c.relpersistence = 'p' AS is_streamable,
    c.relkind = 'p' OR published.any_table AS is_published,
    p.pubviaroot AND published.outer_table AS is_streamed_as_ancestor,
    p.pubinsert AND p.pubupdate AND p.pubdelete AND p.pubtruncate AS has_all_operations,
    EXISTS (SELECT FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid = ANY(c.lineage) AND prqual IS NOT NULL),
    c.relkind = 'p' OR c.relreplident = 'f' OR $3::name[] <@ (
        SELECT array_agg(a.attname) FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid
        WHERE i.indrelid = c.oid AND a.attnum = ANY(i.indkey[0:i.indnkeyatts - 1])
            AND CASE c.relreplident WHEN 'd' THEN i.indisprimary AND i.indimmediate WHEN 'i' THEN i.indisreplident END
    ) AS has_identity,
    c.oid::regclass::text,
    ARRAY(
        SELECT coalesce(a.atttypid, 0) FROM unnest($3::name[]) WITH ORDINALITY wanted(name, number)
        LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attname = wanted.name AND a.attnum > 0 ORDER BY number
    ) AS column_types,
    c.has_generated, c.has_generated AND c.relreplident = 'f' AND to_jsonb(p) ->> 'pubgencols' = 'n' AS updates_fail
FROM relations c JOIN pg_namespace n ON n.oid = c.relnamespace LEFT JOIN pg_publication p ON p.pubname = $1::name,
    LATERAL (
        SELECT count(*) > 0 AS any_table, bool_or(a.oid NOT IN (SELECT oid FROM tree)) AS outer_table
        FROM pg_class a WHERE a.oid = ANY(c.lineage) AND (p.puballtables
            OR EXISTS (SELECT FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid = a.oid)
            OR EXISTS (SELECT FROM pg_publication_namespace WHERE pnpubid = p.oid AND pnnspid = a.relnamespace))
    ) published
ORDER BY c.oid <> to_regclass($2::text), c.oid
