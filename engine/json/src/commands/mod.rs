//! The commands. Each is a function of a `Request` alone, so that it can run at once or in steps.

mod arrays;
mod get;
mod inspect;
mod request;
mod scalars;
mod set;
mod write;

use interface::spec::Spec;
use interface::{Handler, commands};

pub const COMMANDS: &[(Spec, Handler)] = commands! {
    get::{GET, get};
    get::{MGET, mget};
    get::{RESP, resp};
    set::{SET, set};
    set::{MSET, mset};
    set::{MERGE, merge};
    set::{DEL, del};
    set::{FORGET, del};
    set::{CLEAR, clear};
    scalars::{NUMINCRBY, numincrby};
    scalars::{NUMMULTBY, nummultby};
    scalars::{NUMPOWBY, numpowby};
    scalars::{TOGGLE, toggle};
    scalars::{STRAPPEND, strappend};
    arrays::{ARRAPPEND, arrappend};
    arrays::{ARRINSERT, arrinsert};
    arrays::{ARRPOP, arrpop};
    arrays::{ARRTRIM, arrtrim};
    inspect::{TYPE, kind};
    inspect::{STRLEN, strlen};
    inspect::{ARRLEN, arrlen};
    inspect::{ARRINDEX, arrindex};
    inspect::{OBJLEN, objlen};
    inspect::{OBJKEYS, objkeys};
    inspect::{DEBUG, container};
    inspect::{DEBUG_MEMORY, memory};
    inspect::{DEBUG_HELP, help};
};
