//! Tag and prefix invalidation against a model, with the sweep at any stage and while shards move.

use std::collections::HashMap;

use keyspace::Random;
use rig::Rig;

#[test]
fn a_key_lives_exactly_until_its_tag_or_prefix_is_invalidated() {
    for seed in 0..20 {
        let (mut rig, mut random) = (Rig::new(), Random::new(seed));
        // For each key: its value, and a bit for each tag.
        let mut model: HashMap<String, (u64, u64)> = HashMap::new();
        for _ in 0..600 {
            let [key, other] = [0; 2].map(|_| format!("k{:04b}", random.below(16)));
            let tag = random.below(4);
            let (command, reply) = match random.below(16) {
                0..3 => {
                    model.insert(key.clone(), (0, 1 << tag));
                    (format!("SET {key} 0 TAG {tag}"), "+OK".to_owned())
                }
                3..6 => {
                    let (number, _) = model.entry(key.clone()).or_default();
                    *number += 1;
                    (format!("INCR {key}"), format!(":{number}"))
                }
                6 => {
                    let found = model.get_mut(&key).map(|(_, tags)| *tags |= 1 << tag);
                    (format!("TAG {key} {tag}"), format!(":{}", u8::from(found.is_some())))
                }
                7 => {
                    let found = model.remove(&key).map(|item| model.insert(other.clone(), item));
                    (format!("RENAME {key} {other}"), found.map_or("-ERR no such key", |_| "+OK").to_owned())
                }
                8 => {
                    model.retain(|_, (_, tags)| *tags & 1 << tag == 0);
                    (format!("INVALIDATE TAG {tag}"), "+OK".to_owned())
                }
                9 => {
                    let prefix = &key[..2 + tag as usize];
                    model.retain(|key, _| !key.starts_with(prefix));
                    (format!("INVALIDATE PREFIX {prefix}"), "+OK".to_owned())
                }
                10 => (format!("PINION MOVE-SHARD {} {}", random.below(12), tag % 3), "...".to_owned()),
                _ => (
                    format!("GET {key}"),
                    model.get(&key).map_or("nil".to_owned(), |(number, _)| format!("'{number}'")),
                ),
            };
            rig.check(&[(&command, &reply)]);
            (0..seed % 4).for_each(|_| rig.maintain());
        }
    }
}
