//! Three cores give the same replies as one, for any sequence of commands.

use cache::{CoreId, Now, Shards};
use rig::{Node, Rig};

const CLIENTS: u64 = 4;
const STEPS: usize = 400;
const SEEDS: u64 = 60;

/// Generates commands over a few keys, so that they interact.
pub struct Random(pub u64);

impl Random {
    pub fn below(&mut self, n: u64) -> u64 {
        // Steele and others, SplitMix64.
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ mixed >> 31) % n
    }

    fn key(&mut self) -> String {
        let number = self.below(9);
        if number < 3 { format!("{{tag}}{number}") } else { format!("key:{number}") }
    }

    fn keys(&mut self) -> String {
        (0..=self.below(5)).map(|_| self.key()).collect::<Vec<_>>().join(" ")
    }

    fn pairs(&mut self) -> String {
        (0..=self.below(4)).map(|_| format!("{} {}", self.key(), self.below(100))).collect::<Vec<_>>().join(" ")
    }

    pub fn one_of<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.below(choices.len() as u64) as usize]
    }

    /// A command whose reply does not depend on the number of cores.
    fn command(&mut self) -> String {
        match self.below(34) {
            0..4 => format!("SET {} {}", self.key(), self.below(1000)),
            4 => format!(
                "SET {} {} PX {}",
                self.key(),
                "x".repeat(self.below(40_000) as usize),
                1000 + self.below(3) * 1000
            ),
            5..7 => format!("GET {}", self.key()),
            7..9 => format!("MGET {}", self.keys()),
            9 => format!("{} {}", self.one_of(&["DEL", "UNLINK", "EXISTS", "TOUCH"]), self.keys()),
            10 => format!("MSET {}", self.pairs()),
            11 => format!("MSETNX {}", self.pairs()),
            12 => format!("{} {} {}", self.one_of(&["RENAME", "RENAMENX", "LCS"]), self.key(), self.key()),
            13 => format!("COPY {} {} DB {} REPLACE", self.key(), self.key(), self.below(3)),
            14 => format!("BITOP {} {} {}", self.one_of(&["AND", "OR", "XOR"]), self.key(), self.keys()),
            15 => format!("{} {}", self.one_of(&["INCR", "STRLEN", "GETDEL", "PERSIST", "TTL"]), self.key()),
            16 => format!("EXPIRE {} {}", self.key(), self.below(3)),
            17 => format!("MOVE {} {}", self.key(), self.below(3)),
            18..20 => "MULTI".to_owned(),
            20..22 => self.one_of(&["EXEC", "EXEC", "EXEC", "DISCARD", "EXEC x"]).to_owned(),
            22..24 => format!("WATCH {}", self.keys()),
            24 => self.one_of(&["UNWATCH", "RESET"]).to_owned(),
            25 => "DBSIZE".to_owned(),
            26 => format!("SWAPDB {} {}", self.below(3), self.below(3)),
            27 => format!("SELECT {}", self.below(3)),
            28 if self.below(4) == 0 => self.one_of(&["FLUSHDB", "FLUSHALL"]).to_owned(),
            28 => format!("APPEND {} {}", self.key(), self.below(10)),
            29 => self.one_of(&["HELLO 2", "HELLO 3"]).to_owned(),
            30 => format!("GET {}", "k".repeat(20_000)),
            31 => format!("MGET {} {}", self.keys(), "k".repeat(20_000)),
            32 => format!("{} {}", self.one_of(&["MGET", "GET", "MSET a", "RENAME a", "DEL"]), ""),
            _ => format!("SETRANGE {} {} x", self.key(), self.below(60_000)),
        }
    }
}

/// The keys that a full SCAN returns.
fn walk(node: &mut Node) -> Vec<String> {
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    loop {
        let reply = node.text(&format!("SCAN {cursor} COUNT 3"));
        let mut texts = reply.split('\'').skip(1).step_by(2);
        cursor = texts.next().expect("a cursor").to_owned();
        found.extend(texts.map(str::to_owned));
        if cursor == "0" {
            found.sort_unstable();
            // Only the SSD may repeat keys.
            if node.cache(cache::CoreId(0)).has_tiers() {
                found.dedup();
            }
            return found;
        }
    }
}

fn listed(node: &mut Node) -> Vec<String> {
    let mut found: Vec<_> = node.text("KEYS *").split('\'').skip(1).step_by(2).map(str::to_owned).collect();
    found.sort_unstable();
    found
}

/// Whether RANDOMKEY finds a key; `None` if it returns one that does not exist.
fn random_key(node: &mut Node) -> Option<bool> {
    let key = node.text("RANDOMKEY");
    match &key[..] {
        "nil" | "null" => Some(false),
        key => (node.text(&format!("EXISTS {key}")) == ":1").then_some(true),
    }
}

#[track_caller]
fn same<T: PartialEq + std::fmt::Debug>(found: &[T], what: &str) {
    assert!(found.iter().all(|each| *each == found[0]), "{found:?} to {what:.200}");
}

fn run(seed: u64) {
    let mut random = Random(seed);
    let mut rig = Rig::new();
    (1..CLIENTS).for_each(|_| rig.connect_another());
    for _ in 0..STEPS {
        match random.below(24) {
            0..3 => drop(rig.switch_to(1 + random.below(CLIENTS) as usize)),
            3 => rig.advance_ms(random.below(3) * 500),
            4 => rig.maintain(),
            5 => {
                // RESET first: inside a transaction, CLIENT REPLY SKIP would only be queued.
                rig.check(&[("RESET", "+RESET"), ("CLIENT REPLY SKIP", "")]);
                same(&rig.replies(&random.command()), "a skipped reply");
            }
            6 => {
                // Use a new client, which is not in a transaction.
                let own = rig.switch_client();
                rig.check(&[(&format!("SELECT {}", random.below(3)), "+OK")]);
                same(&rig.on_each(walk), "SCAN");
                same(&rig.on_each(listed), "KEYS");
                same(&rig.on_each(random_key), "RANDOMKEY");
                assert!(rig.on_each(random_key).iter().all(Option::is_some));
                rig.leave_for(own);
            }
            _ => {
                let command = random.command();
                if command == "DBSIZE" {
                    rig.maintain();
                }
                let mut replies = rig.replies(&command);
                if command == "DBSIZE" {
                    // Leave out the SSD node: DBSIZE counts expired keys that await removal only if they are in memory.
                    replies.truncate(2);
                }
                same(&replies, &format!("{command} of seed {seed}"));
            }
        }
    }
    // No watch or transaction is left after all clients have disconnected.
    let last = rig.switch_client();
    rig.leave_for(last);
    (1..=CLIENTS).for_each(|client| rig.disconnect(client as usize));
    rig.on_each(|node| {
        node.each(|cache| assert_eq!(cache.client_resources(), cache::ClientResources::default(), "seed {seed}"));
    });
}

#[test]
fn three_cores_answer_as_one() {
    (0..SEEDS).for_each(run);
}

/// Otherwise one command could see some keys after a delayed flush, and others before it.
#[test]
fn borrowed_data_is_as_of_the_borrowers_time() {
    let mut rig = Rig::on_cores(2);
    (0..20).for_each(|key| rig.check(&[(&format!("SET {key} 1"), "+OK")]));
    let node = rig.node();
    let later = Now { unix_ms: node.now.unix_ms + 1, ..node.now };
    node.each(|cache| cache.shards.set_flush_at_ms(Some(later.unix_ms)));
    let key_count = |data: &Shards| data.stats().iter().map(|stats| stats.keys).sum::<u64>();
    let lent = node.cache(CoreId(1)).shards.lend();
    assert!(key_count(&lent) > 0);
    let borrower = node.cache(CoreId(0));
    borrower.begin_tick(later);
    borrower.shards.add_borrowed(lent);
    assert_eq!(borrower.shards.return_borrowed().map(|(_, data)| key_count(&data)).collect::<Vec<_>>(), [0]);
}
