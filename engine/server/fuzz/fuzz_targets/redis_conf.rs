//! Fuzzes the redis.conf import: it never panics, and its result loads unless the import reported a problem.

#![cfg_attr(not(test), no_main)]

use libfuzzer_sys::fuzz_target;
use settings::{FileText, Files, HostLimits, Imported, Startup};
use std::ffi::OsString;
use std::path::Path;

const HOST: HostLimits = HostLimits { memory_bytes: 8 << 30, clients_max: 20_000, cpus: 256 };

fuzz_target!(|input: &[u8]| {
    families::register();
    let read = |path: &Path| match path.to_str() {
        Some("redis.conf") => Ok(input.to_vec()),
        _ => Ok(b"user default on >included ~* +@all\nport 7000".to_vec()),
    };
    let files = Files { read: &read, matching: &|_| Vec::new() };
    let imported = settings::import(Path::new("redis.conf"), &files, &HOST);
    let Ok(Imported { toml, remarks, problem }) = imported else { return };
    assert!(remarks.iter().all(|remark| remark.contains(':') && !remark.contains('\n')));
    let read_file = |path: &Path| {
        let text = if path == Path::new("\0") { Ok(toml.clone()) } else { String::from_utf8(read(path)?) };
        Ok(FileText { text: text.map_err(std::io::Error::other)?, mode: 0o600 })
    };
    match settings::load(
        ["pinion", "--config", "\0"].map(OsString::from),
        &settings::Environment::default(),
        &read_file,
        &HOST,
    ) {
        Ok(Startup::Run(_)) => assert!(problem.is_none(), "{problem:?}: {toml}"),
        Ok(other) => panic!("{other:?}"),
        Err(error) => assert!(problem.is_some(), "{error}: {toml}"),
    }
});
