//! Fuzzes AOF manifests and command files: nothing panics, and a repaired file loads without another repair.

#![cfg_attr(not(test), no_main)]

use std::fs;
use std::sync::mpsc;

use durability::persistence::aof::{Manifest, Replay};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    families::register();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = Manifest::new(directory.path().to_owned(), "aof").path();
    fs::write(&path, input).expect("the disk has space");
    if let Ok(Some(manifest)) = Manifest::read(directory.path(), "aof") {
        assert!(manifest.parts().all(|part| manifest.path_of(part).parent() == Some(directory.path())));
    }
    let replay = |may_repair| {
        let (files, (post, _), (replica_role, primary_role)) =
            (vec![(path.clone(), 0)], mpsc::channel(), Default::default());
        let (may_be_truncated, may_be_damaged) = (may_repair, may_repair);
        let environment = Default::default();
        Replay { environment, files, post: post.into(), replica_role, primary_role, may_be_truncated, may_be_damaged }
            .write(std::io::sink())
    };
    match (replay(false), replay(true)) {
        (Ok(strict), repaired) => assert_eq!(repaired, Ok(strict)),
        (Err(_), Ok(_)) => assert_eq!(replay(false).err(), None),
        (Err(_), Err(_)) => {}
    }
});
