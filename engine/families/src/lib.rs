//! pinion-families: the list of the server's command families.
#![forbid(unsafe_code)]

use interface::{Family, Module};

/// The families, one per line. Those whose commands need more than the data are also listed in `register`.
#[rustfmt::skip]
const FAMILIES: &[&Family] = &[
    &data::FAMILY,
    &bloom::FAMILY,
    &json::FAMILY,
    &search::FAMILY,
];

/// Registers all commands. Call it before settings or users are parsed, and before a `Cache` is created. Further calls
/// do nothing.
pub fn register() {
    register_modules();
    cache::register(FAMILIES, &[(cache::COMMANDS, None), (admin::COMMANDS, None), search::COMMANDS]);
    search::register_loader();
}

/// Registers only the modules and their value types, for a program that reads RDB data. It links no command.
pub fn register_modules() {
    const MODULES: [Option<&Module>; FAMILIES.len()] = {
        let (mut modules, mut at) = ([None; _], 0);
        while at < FAMILIES.len() {
            (modules[at], at) = (FAMILIES[at].module, at + 1);
        }
        modules
    };
    interface::register_modules(&MODULES);
}
