-- The user-defined types in the columns of the relations $1 or with the names $2, at any depth of arrays, domains, rows
-- and ranges.
WITH RECURSIVE used(oid) AS (
    SELECT atttypid FROM pg_attribute WHERE attrelid = ANY($1::oid[]) AND atttypid >= 16384
    UNION SELECT oid FROM pg_type WHERE typname = ANY($2::name[]) AND oid >= 16384
    UNION
    SELECT part.oid FROM used JOIN pg_type t USING (oid), LATERAL (
        SELECT unnest(ARRAY[t.typelem, t.typbasetype])
        UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = t.typrelid
        UNION ALL SELECT rngsubtype FROM pg_range WHERE rngtypid = t.oid
    ) part(oid) WHERE part.oid >= 16384
)
SELECT oid, typrelid FROM used JOIN pg_type USING (oid)
