//! MODULE LIST, for the families that stand in for modules. The subcommands that load code are unknown commands.

use protocol::Reply;

use cache::dispatch::Cache;
use interface::Call;
use interface::spec::{Spec, flag};
pub(crate) use interface::{container, help};

pub(crate) const MODULE: Spec = Spec {
    name: "module",
    arity: -2,
    group: "server",
    since: "4.0.0",
    summary: "A container for module commands.",
    ..Spec::PLAIN
};

pub(crate) const MODULE_LIST: Spec = Spec {
    name: "module|list",
    arity: 2,
    flags: flag::ADMIN | flag::NOSCRIPT,
    summary: "Lists the Redis modules whose commands are built in.",
    ..MODULE
};

pub(crate) fn list(_: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) {
    reply_modules(reply);
}

/// Writes the list of modules, which is also a part of HELLO's reply.
pub(crate) fn reply_modules(reply: &mut Reply<'_>) {
    reply.array(interface::modules().len());
    for module in interface::modules() {
        reply.map(4);
        ["name", module.name, "ver"].iter().for_each(|text| reply.bulk(text.as_bytes()));
        reply.integer(module.version.into());
        ["path", "", "args"].iter().for_each(|text| reply.bulk(text.as_bytes()));
        reply.array(0);
    }
}

pub(crate) const MODULE_HELP: Spec = Spec {
    name: "module|help",
    arity: 2,
    flags: flag::LOADING | flag::STALE,
    since: "5.0.0",
    summary: "Returns help text for the subcommands.",
    ..MODULE
};

#[cfg(test)]
mod tests {
    use rig::check;

    #[test]
    fn modules_are_listed_and_none_can_be_loaded() {
        let entry =
            |it: &&interface::Module| format!("['name' '{}' 'ver' :{} 'path' '' 'args' []]", it.name, it.version);
        let list = format!("[{}]", interface::modules().iter().map(entry).collect::<Vec<_>>().join(" "));
        check(&[("MODULE LIST", &list), ("MODULE LOAD x", "-ERR unknown subcommand 'LOAD'. Try MODULE HELP.")]);
    }
}
