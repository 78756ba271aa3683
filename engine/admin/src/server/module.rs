//! MODULE LIST, for a server without module support. The subcommands that load code are unknown commands.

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
    summary: "Returns an empty list, because modules are not supported.",
    ..MODULE
};

pub(crate) fn list(_: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) {
    reply.array(0);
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
    fn there_are_no_modules() {
        check(&[("MODULE LIST", "[]"), ("MODULE LOAD x", "-ERR unknown subcommand 'LOAD'. Try MODULE HELP.")]);
    }
}
