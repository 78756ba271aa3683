//! Tests through the commands. The simulator's `search` scenario covers queries that run beside changes.

mod definitions;
mod queries;

use rig::Rig;

/// `AAAA` and `@@@@` are the vectors (12.078431) and (3.0039215).
const BOOKS: [&str; 5] = [
    "FT.CREATE i PREFIX 1 b: SCHEMA title TEXT WEIGHT 2 note TEXT INDEXMISSING tags TAG year NUMERIC SORTABLE \
     v VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
    "HSET b:1 title 'Running with the Dogs' tags 'Pets, sport' year 1999 v AAAA",
    r"HSET b:2 title 'A dog runs' note 'snake\-case Über' tags pets year 2005 v @@@@",
    "HSET b:3 title Cats note 'dog dog dog' tags 'new york' year -1.5",
    "HSET other title dog",
];

/// One and several cores. The rig's SSD would evict the documents before each command.
fn books() -> Rig {
    let mut rig = Rig::with(&[("enable-debug-command", "yes")]).in_memory();
    BOOKS.iter().for_each(|command| assert!(!rig.run(command).starts_with('-'), "{command}"));
    rig
}
