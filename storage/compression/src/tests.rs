//! Training, renewal, bounds and the file.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::*;

fn noise(seed: u64, words: u64) -> impl Iterator<Item = u8> {
    (0..words).flat_map(move |at| xxh3_64(&(seed << 8 | at).to_le_bytes()).to_le_bytes())
}

/// 400 bytes, which compress only with a dictionary for their `style`.
fn value(style: u64, number: u64) -> Vec<u8> {
    noise(style, 45).chain(noise(number + 1000, 5)).collect()
}

fn compressor(memory_bytes: usize) -> Compressor {
    let dictionaries = Dictionaries::default();
    dictionaries.configure(Options { is_on: true, excluded: vec!["a:secret".into()], memory_bytes });
    Compressor::new(dictionaries)
}

/// Writes until the family has been examined. Returns the dictionary that then compresses its values.
fn learn(compressor: &mut Compressor, key: &str, value: impl Fn(u64) -> Vec<u8>) -> Option<Arc<Dictionary>> {
    let (dictionaries, key, mut buffer) = (compressor.dictionaries().clone(), key.as_bytes(), Vec::new());
    compressor.refresh();
    for number in (0..200_000).take_while(|_| !dictionaries.is_training_due()) {
        compressor.offer(key, &value(number), true);
    }
    while let Some(samples) = dictionaries.take_samples() {
        dictionaries.train(&samples, || true);
    }
    compressor.refresh();
    (compressor.offer(key, &value(0), false) && compressor.compress(key, &value(0), &mut buffer)).then_some(())?;
    let dictionary = dictionaries.find(id_of(&buffer)).unwrap();
    assert_eq!((dictionary.decompress(&buffer), plain_length(&buffer)), (Some(value(0)), 400));
    Some(dictionary)
}

#[test]
fn a_family_is_the_first_prefix_unless_that_is_an_id() {
    for (key, family) in [("user:1:name", "user:"), ("v2:x", "v2:"), ("1234:name", ""), ("plain", ""), (":1:a", ":")] {
        assert_eq!(family_of(key.as_bytes()), family.as_bytes());
    }
}

#[test]
fn a_dictionary_is_renewed_only_when_the_data_changes() {
    let compressor = &mut compressor(64 << 20);
    let [first, same, renewed] = [1, 1, 2].map(|style| learn(compressor, "a:1", |it| value(style, it)).unwrap().id());
    assert!(first == same && same != renewed && compressor.dictionaries().find(first).is_none());
    assert!(!compressor.offer(b"a:secret:1", &value(2, 0), true));
    assert!(learn(compressor, "a:1", |number| noise(number + 9, 50).collect()).is_none());
    assert!(compressor.dictionaries().all().is_empty(), "random values are left alone");
}

#[test]
fn only_an_unused_dictionary_makes_room_for_another() {
    let compressor = &mut compressor(1 << 20);
    let used = learn(compressor, "a:1", |it| value(1, it)).unwrap();
    assert!(learn(compressor, "b:1", |it| value(2, it)).is_none());
    drop(used);
    assert!(learn(compressor, "c:1", |it| value(3, it)).is_some() && compressor.dictionaries().all().len() == 1);
}

#[test]
fn the_last_dictionary_stays_within_the_bound() {
    let compressor = &mut compressor(64 << 20);
    let used =
        Vec::from_iter((1..20).map_while(|style| learn(compressor, &format!("{style}:"), |it| value(style, it))));
    assert!(used.len() > 1 && used.iter().map(|it| it.held_bytes()).sum::<usize>() <= 2 << 20);
}

#[test]
fn a_damaged_file_gives_no_dictionary() {
    let compressor = &mut compressor(64 << 20);
    let id = learn(compressor, "a:1", |it| value(1, it)).unwrap().id();
    let mut file = compressor.dictionaries().to_file();
    assert_eq!(Dictionaries::default().load(&file).unwrap()[0].id(), id);
    for at in (0..file.len()).step_by(97) {
        assert!(Dictionaries::default().load(&file[..at]).is_none());
        file[at] ^= 1;
        assert!(Dictionaries::default().load(&file).is_none());
    }
}

#[test]
fn the_fast_level_is_chosen_only_where_it_compresses_as_well() {
    let digits: fn(u8) -> String = |byte| format!("{byte:02x}");
    let words: fn(u8) -> String = |byte| noise(byte.into(), 1).take(5).map(|it| char::from(b'a' + it % 26)).collect();
    for (spell, level) in [(digits, dictionary::FAST_LEVEL), (words, dictionary::LEVEL)] {
        let mut samples = Samples::new(b"");
        (0..200).for_each(|number| samples.push(String::from_iter(noise(number, 200).map(spell)).as_bytes()));
        let trained = samples.train().unwrap();
        let expected = Dictionary::new(b"", trained.content.to_vec(), level).unwrap();
        assert_eq!(trained.held_bytes(), expected.held_bytes(), "each level has its own size of tables: {level}");
    }
}

fn follow_all(leader: &Compressor, follower: &mut Compressor) {
    while let Some(update) = leader.dictionaries().next_update() {
        follower.dictionaries().follow(&update);
    }
    follower.refresh();
}

#[test]
fn a_follower_uses_its_leaders_dictionaries_and_trains_only_once_it_leads() {
    let (leader, follower) = (&mut compressor(64 << 20), &mut compressor(64 << 20));
    let first = learn(leader, "a:1", |it| value(1, it)).unwrap().id();
    follow_all(leader, follower);
    let held = follower.dictionaries().find(first).unwrap();
    let second = learn(leader, "a:1", |it| value(2, it)).unwrap().id();
    follow_all(leader, follower);
    let used = [1, 2].map(|style| follower.compress_stored(b"a:1", &value(style, 0), &mut Vec::new()).unwrap().id());
    assert_eq!(used, [held.id(), second], "a stored value gets the generation that suits it");
    assert!(learn(follower, "b:1", |it| value(3, it)).is_none());
    leader.dictionaries().configure(Options::default());
    follow_all(leader, follower);
    assert!(learn(follower, "b:1", |it| value(3, it)).is_some());
}

#[test]
fn a_follower_bounds_its_dictionaries_and_survives_damaged_updates() {
    let leader = &mut compressor(64 << 20);
    let used = [1, 2, 3].map(|style| learn(leader, &format!("{style}:"), |it| value(style, it)).unwrap());
    let (small, off) = (&mut compressor(1 << 20), Dictionaries::default());
    for mut update in leader.dictionaries().checkpoint().unwrap().updates().chain([used[0].to_update()]) {
        small.dictionaries().follow(&update);
        off.follow(&update);
        for at in 0..update.len().min(64) {
            compressor(64 << 20).dictionaries().follow(&update[..at]);
            update[at] ^= 0x81;
            compressor(64 << 20).dictionaries().follow(&update);
            update[at] ^= 0x81;
        }
    }
    assert_eq!((small.dictionaries().all().len(), off.all().len(), off.is_following()), (1, 0, false));
}
