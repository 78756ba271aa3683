//! The commands and ACL categories of Redis 8.8 and Valkey 9.1 that Pinion lacks.
//!
//! ACL rules and `rename-command` may name them, without effect unless a family has registered the name.
//! Any other unknown name is refused, since it may be a
//! mistyped denial. The black-box tests in `acl_peers` compare these lists with both servers.

const COMMANDS: &str = "\
    arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop \
    arring arscan arseek arset client|import-source cluster|flushslot cluster|flushslots \
    cluster|migrateslots cluster|migration cluster|syncslots module|load module|loadex module|unload \
    trimslots vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim";

/// What precedes the dot in the commands of the modules that come with them, as in `json.get`.
const MODULE_PREFIXES: &str = "_ft bf cf cms ft json search tdigest timeseries topk ts";

const CATEGORIES: &str = "@array @bloom @cms @cuckoo @json @search @tdigest @timeseries @topk";

/// True for such a command or `container|subcommand`, in lower case.
pub fn is_command(name: &str) -> bool {
    has(COMMANDS, name) || name.split_once('.').is_some_and(|(prefix, _)| has(MODULE_PREFIXES, prefix))
}

/// True for such a category, in lower case and with its `@`.
pub fn is_category(name: &str) -> bool {
    has(CATEGORIES, name)
}

fn has(list: &str, name: &str) -> bool {
    list.split(' ').any(|known| known == name)
}
