//! Fuzzes the config file and CONFIG SET: nothing panics, a rejected change has no effect, and CONFIG REWRITE leaves a
//! current file unchanged.
//!
//! The input is a config file, optionally followed by a line `%` and one CONFIG SET per line, as tab-separated names
//! and values.

#![cfg_attr(not(test), no_main)]

use cache::Config;
use libfuzzer_sys::fuzz_target;
use settings::{FileText, HostLimits, LiveSettings, Loaded, Setting, Settings, Startup};
use std::ffi::OsString;
use std::io;
use std::path::Path;

const HOST: HostLimits = HostLimits { memory_bytes: 8 << 30, clients_max: 20_000, cpus: 256 };

fuzz_target!(|input: &str| {
    families::register();
    let (file, changes) = input.split_once("\n%\n").unwrap_or((input, ""));
    let Some(loaded) = load(file) else { return };
    assert_eq!(settings::rewritten(file, &loaded.requested).as_deref(), Ok(file), "the file holds, and was changed");
    let requested = loaded.requested.clone();
    let mut live = LiveSettings::new(loaded, HOST);
    for line in changes.lines() {
        change(&mut live, line);
    }
    let now = live.settings().clone();
    for setting in Settings::TABLE {
        let Some(shown) = live.get(setting.name) else {
            assert_eq!(setting.name, "requirepass", "only a password from a file is left out");
            continue;
        };
        // CONFIG SET accepts whatever CONFIG GET returns.
        live.set(&[(setting.name, &shown)]).unwrap_or_else(|error| panic!("{} {shown}: {error}", setting.name));
    }
    assert_eq!(*live.settings(), now);
    // The rewritten file depends only on the final settings.
    let content = settings::rewritten(file, &now).unwrap_or_else(|error| panic!("{file}: {error}"));
    if requested == now {
        assert_eq!(content, file);
    }
});

fn load(file: &str) -> Option<Loaded> {
    let read_file = |path: &Path| match path.to_str() {
        Some("f.toml") => Ok(FileText { text: file.to_owned(), mode: 0o600 }),
        Some("password") => Ok(FileText { text: "pass\n".to_owned(), mode: 0o644 }),
        _ => Err(io::ErrorKind::NotFound.into()),
    };
    let args = ["pinion", "--config", "f.toml"].map(OsString::from);
    match settings::load(args, &settings::Environment::default(), &read_file, &HOST) {
        Ok(Startup::Run(loaded)) => Some(*loaded),
        Ok(other) => panic!("{other:?}"),
        Err(error) => {
            assert!(!error.to_string().contains('\n'), "an error is one line");
            None
        }
    }
}

fn change(live: &mut LiveSettings, line: &str) {
    let words: Vec<&str> = line.split('\t').collect();
    let (pairs, _) = words.as_chunks::<2>();
    // The CONFIG command passes only known, distinct names.
    let mut known: Vec<(&str, &str)> = Vec::new();
    for &[name, value] in pairs {
        if Setting::find(name).is_some() && !known.iter().any(|(other, _)| other.eq_ignore_ascii_case(name)) {
            known.push((name, value));
        }
    }
    let before = live.settings().clone();
    let revision = live.revision();
    if let Err(error) = live.set(&known) {
        assert!(error.starts_with("ERR "), "{error}");
        assert_eq!((&*live.settings(), live.revision()), (&before, revision), "{known:?} changed something");
    }
}
