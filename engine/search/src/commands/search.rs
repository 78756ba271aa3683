//! FT.SEARCH, FT.AGGREGATE and FT.CURSOR.

use cache::{Cache, Outcome};
use interface::Call;
use interface::spec::{Spec, flag};
use protocol::Reply;

use super::{READ, open, words};
use crate::args::{Args, Result, fail, require};
use crate::index::locked;
use crate::plan::Plan;
use crate::run::{self, Run};

pub const SEARCH: Spec = Spec {
    name: "ft.search",
    arity: -3,
    syntax: "index/string query [NOCONTENT] [VERBATIM] [NOSTOPWORDS] [WITHSCORES] [WITHSORTKEYS] \
             [RETURN count field [field ...]] [SORTBY sort-field [order: ASC | DESC]] [LIMIT offset num/integer] \
             [SCORER scorer] [TIMEOUT timeout] \
             [PARAMS nargs/integer name value [name value ...]] [DIALECT dialect/integer]",
    flags: READ.flags | flag::EXPENSIVE,
    summary: "Returns the documents that match a query.",
    complexity: "O(N) where N is the number of documents that the most selective condition leaves",
    ..READ
};

pub const AGGREGATE: Spec = Spec {
    name: "ft.aggregate",
    syntax: "index/string query [VERBATIM] [ADDSCORES] [LOAD count field [field ...]] [step [step ...]] \
             [WITHCURSOR] [TIMEOUT timeout] \
             [PARAMS nargs/integer name value [name value ...]] [DIALECT dialect/integer]",
    summary: "Groups, sorts and transforms the documents that match a query.",
    ..SEARCH
};

pub fn search(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome> {
    let (index, words) = (open(cache, call, call.arg(1))?, words(call));
    let parse = if call.is(&SEARCH) { Plan::search } else { Plan::aggregate };
    let plan = parse(&index.schema(), Args(&words[2..])).inspect_err(|_| index.count_query(true, 0))?;
    Run::query(cache, call, index, plan, reply)
}

pub const CURSOR: Spec = Spec {
    name: "ft.cursor",
    arity: -4,
    syntax: "<action: READ | DEL> index/string cursor-id/integer [COUNT count]",
    summary: "Returns the next rows of an aggregation, or deletes its cursor.",
    complexity: "O(N) where N is the number of rows returned",
    ..READ
};

pub fn cursor(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome> {
    let words = words(call);
    let mut args = Args(&words[1..]);
    let is_read = args.take("READ");
    require(is_read || args.take("DEL"), || "Unknown subcommand".into())?;
    let (index, id) = (open(cache, call, args.value("the index")?)?, args.count("the cursor ID")? as u64);
    let count = (is_read && args.take("COUNT")).then(|| args.count("COUNT")).transpose()?;
    require(args.0.is_empty(), || "Unknown argument".into())?;
    let cursor = locked(&index.cursors).take(id);
    match cursor {
        Some(mut cursor) if is_read && cursor.read_at_ms + cursor.options.idle_ms > cache.now.unix_ms => {
            cursor.options.rows = count.filter(|count| *count > 0).unwrap_or(cursor.options.rows);
            return Run::read(cache, call, index, cursor, reply);
        }
        Some(cursor) => run::free(&cache.long, cursor.rows.into_iter(), cursor.charge),
        None if !is_read => return fail("Cursor does not exist".into()),
        None => {}
    }
    require(!is_read, || "Cursor not found".into())?;
    reply.ok();
    Ok(Outcome::Done)
}
