//! The indexes of the search scenario, and random changes of their documents.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

pub const DIMENSIONS: usize = 40;
pub const TAGS: [&str; 5] = ["red", "green", "grey", "blue", "Black"];
/// No two have the same stem.
pub const TERMS: [&str; 6] = ["cache", "cat", "dog", "door", "fish", "zebra"];
pub const NUMBERS: i64 = 50;

/// An index, whose documents have a tag `t`, a number `n`, a text `x`, a vector `v`, and the number `w` of a write.
pub struct Index {
    pub name: &'static str,
    pub prefix: &'static str,
    pub is_json: bool,
}

pub const INDEXES: [Index; 2] =
    [Index { name: "hashes", prefix: "h:", is_json: false }, Index { name: "documents", prefix: "j:", is_json: true }];

pub type Words = Vec<Vec<u8>>;

pub fn words(text: &str) -> Words {
    text.split(' ').map(Vec::from).collect()
}

/// Small integers, so that distances are exact. They lie in a few clusters.
pub fn random_vector(rng: &mut StdRng) -> Vec<f32> {
    let center = rng.random_range(0..4);
    (0..DIMENSIONS).map(|at| (if at % 4 == center { 9 } else { 0 } + rng.random_range(-2..=2)) as f32).collect()
}

pub fn vector_bytes(vector: &[f32]) -> Vec<u8> {
    vector.iter().flat_map(|element| element.to_le_bytes()).collect()
}

impl Index {
    fn field(&self, name: &str) -> String {
        if self.is_json { format!("$.{name} AS {name}") } else { name.to_owned() }
    }

    fn vector_field(&self) -> String {
        format!("{} VECTOR FLAT 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC L2", self.field("v"))
    }

    fn create_without_vector(&self) -> String {
        let (Index { name, prefix, .. }, kind) = (self, if self.is_json { "JSON" } else { "HASH" });
        let [t, n, x, w] = ["t", "n", "x", "w"].map(|name| self.field(name));
        format!(
            "FT.CREATE {name} ON {kind} PREFIX 1 {prefix} SCHEMA {t} TAG INDEXMISSING {n} NUMERIC {x} TEXT {w} NUMERIC"
        )
    }

    pub fn create(&self) -> Words {
        words(&format!("{} {}", self.create_without_vector(), self.vector_field()))
    }
}

pub struct Workload {
    key_count: u32,
    core_count: usize,
    /// The share of the writes that fill the memory.
    filler_rate: f64,
    write_count: u64,
}

impl Workload {
    pub fn new(rng: &mut StdRng, core_count: usize) -> Workload {
        let filler_rate = if rng.random_ratio(1, 3) { 0.03 * core_count as f64 } else { 0.0 };
        Workload { key_count: rng.random_range(5..700), core_count, filler_rate, write_count: 0 }
    }

    /// Commands that leave an index with the same definition, but have it built again.
    pub fn redefine(&self, rng: &mut StdRng, index: &Index) -> Vec<Words> {
        let drop = format!("FT.DROPINDEX {}{}", index.name, if rng.random_ratio(1, 4) { " DD" } else { "" });
        let alter = format!("FT.ALTER {} SCHEMA ADD {}", index.name, index.vector_field());
        [drop, index.create_without_vector(), alter].iter().map(|it| words(it)).collect()
    }

    /// The requests of one change. They may fail.
    pub fn next(&mut self, rng: &mut StdRng) -> Vec<Words> {
        self.write_count += 1;
        if rng.random_bool(self.filler_rate) {
            return vec![vec!["SET".into(), format!("filler:{}", self.write_count).into(), vec![b'f'; 150_000]]];
        }
        let index = INDEXES.choose(rng).expect("there are two");
        let [key, other] = [(); 2].map(|()| format!("{}{}", index.prefix, rng.random_range(0..self.key_count)));
        let (ms, number, field) = (
            1 << rng.random_range(0..12),
            rng.random_range(0..NUMBERS),
            ["t", "n", "x", "v"].choose(rng).expect("there are four"),
        );
        let one = |text: String| vec![words(&text)];
        match rng.random_range(0..200) {
            0..110 => vec![self.store(rng, index, &key)],
            110..130 => vec![self.store(rng, index, &key), words(&format!("PEXPIRE {key} {ms}"))],
            130..140 => one(format!("DEL {key} {other}")),
            140..150 if index.is_json => one(format!("JSON.SET {key} $.n {number}")),
            140..150 => one(format!("HSET {key} n {number}")),
            150..158 if index.is_json => one(format!("JSON.DEL {key} $.{field}")),
            150..154 => one(format!("HDEL {key} {field}")),
            154..158 => one(format!("HPEXPIRE {key} {ms} FIELDS 5 t n x v w")),
            158..166 => one(format!("HPEXPIRE {key} {ms} FIELDS 1 {field}")),
            166..172 => one(format!("RENAME {key} {other}")),
            172..176 => one(format!("COPY {key} {other} REPLACE")),
            176..179 => one(format!("SET {key} text")),
            179..182 => one(format!("PERSIST {key}")),
            182..188 => {
                vec![words("MULTI"), words(&format!("DEL {other}")), self.store(rng, index, &key), words("EXEC")]
            }
            188..194 => {
                let script = "redis.call('DEL',KEYS[1]);return(redis.pcall('COPY',KEYS[2],KEYS[1]))";
                one(format!("EVAL {script} 2 {key} {other}"))
            }
            194..196 => one(format!("INVALIDATE PREFIX {key}")),
            196 => one(format!("FT.SEARCH {} @x:dog|@t:{{red}} LIMIT 0 100", index.name)),
            _ => {
                let (shard, core) =
                    (rng.random_range(0..cache::shard_count(self.core_count)), rng.random_range(0..self.core_count));
                one(format!("PINION MOVE-SHARD {shard} {core}"))
            }
        }
    }

    fn store(&self, rng: &mut StdRng, index: &Index, key: &str) -> Words {
        let (tag, number, write) =
            (TAGS.choose(rng).expect("there are some"), rng.random_range(0..NUMBERS), self.write_count);
        let terms = Vec::from_iter((0..rng.random_range(1..30)).map(|_| *TERMS.choose(rng).expect("there are some")));
        let (text, vector) = (terms.join(" "), random_vector(rng));
        let padding = "p".repeat(*[0, 0, 0, 300, 3000, 20_000].choose(rng).expect("there are some"));
        if index.is_json {
            let json =
                format!(r#"{{"t":"{tag}","n":{number},"x":"{text}","v":{vector:?},"w":{write},"p":"{padding}"}}"#);
            return [words(&format!("JSON.SET {key} $")), vec![json.into()]].concat();
        }
        let head = words(&format!("HSET {key} t {tag} n {number} w {write} p {padding} x"));
        [head, vec![text.into(), "v".into(), vector_bytes(&vector)]].concat()
    }
}
