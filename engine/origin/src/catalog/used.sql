-- The tables and views that this transaction has locked, which are those that its statement uses, with their partitions
-- and children. OIDs below 16384 are PostgreSQL's own.
WITH RECURSIVE tree(oid) AS (
    SELECT relation FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'relation' AND relation >= 16384
    UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = tree.oid
)
SELECT c.oid, c.relname, c.relnamespace, c.oid::regclass::text, c.relkind,
    EXISTS (SELECT FROM pg_inherits WHERE inhrelid = c.oid AND inhparent IN (SELECT oid FROM tree)) AS is_child,
    CASE c.relkind WHEN 'v' THEN pg_get_viewdef(c.oid)
        ELSE (SELECT string_agg(pg_get_expr(polqual, polrelid), ';') FROM pg_policy WHERE polrelid = c.oid) END,
    EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal AND tgenabled IN ('O', 'A'))
FROM tree JOIN pg_class c USING (oid) WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S') ORDER BY c.oid
