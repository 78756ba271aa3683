//! The number of keys, under random changes of a full tier with a full index.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::rig::{Name, Rig, small};

fn recount(rig: &mut Rig) {
    for keyspace in 0..2 {
        rig.tier.request_recount(keyspace, rig.now_ms);
        while rig.tier.is_recounting() {
            if rig.tier.advance_recount(rig.now_ms, |_| None).is_none() {
                rig.settle();
            }
        }
    }
}

#[test]
fn the_count_is_that_of_the_keys_that_reads_find() {
    let names = Vec::from_iter((0..120).map(|number| Name::new(number % 2, &format!("key:{number}"))));
    for seed in testkit::seeds(20) {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut rig = Rig::new(l2::TierOptions { buckets: [6, 64][seed as usize % 2], ..small() });
        for round in 0..12 {
            for _ in 0..200 {
                let name = &names[random.random_range(0..names.len())];
                match random.random_range(0..300) {
                    0 => rig.tier.flush(name.keyspace),
                    1..60 => rig.tier.invalidate(&name.key()),
                    60..100 => _ = rig.get(name),
                    _ => {
                        let expires_at_ms = random.random_bool(0.2).then_some(rig.now_ms + 100);
                        rig.tier.note_promotion(&name.key());
                        let _ = rig.offer(name, &vec![1; random.random_range(1..20_000)], expires_at_ms, 1);
                    }
                }
            }
            match random.random_range(0..8) {
                0 => rig.kill(),
                1 => rig.now_ms += 100,
                2 => rig.tier.drop_slot(b'3'.into()),
                3 => rig.tier.ban(0, item::Ban::Prefix(b"key:1")),
                _ => {}
            }
            rig.settle();
            recount(&mut rig);
            for keyspace in 0..2 {
                let counted = rig.tier.key_count(keyspace);
                let found = names.iter().filter(|name| name.keyspace == keyspace && rig.get(name).is_some()).count();
                assert_eq!(counted, found as u64, "seed {seed}, round {round}");
            }
        }
    }
}
