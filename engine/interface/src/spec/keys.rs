//! Finds the keys among a command's arguments, and how each is accessed.

use keyspace::DATABASE_COUNT;
use protocol::{Arg, Request};

use crate::spec::{ACCESS_MODIFY, ACCESS_OVERWRITE, ACCESS_READ, Command, Keys, flag};
use crate::text::number;

/// The flag in `Keys::access` that marks access as dependent on the arguments.
const VARIABLE: &str = "variable_flags";

/// The indexes of the keys in `args`, or `None` if the key count is invalid or the command has no keys.
pub fn positions(keys: Keys, args: &[Arg<'_>]) -> Option<Vec<usize>> {
    indexes(keys, args).map(Iterator::collect)
}

/// Like `positions`, without allocating.
pub fn indexes(keys: Keys, args: &[Arg<'_>]) -> Option<impl Iterator<Item = usize> + use<>> {
    if !keys.keyword.is_empty() && keys.first > 0 {
        let at = migrate_options(args).find(|at| is_any(args[*at].bytes(), &[keys.keyword]));
        let range = at.map_or(3..4, |at| at + 1..args.len());
        return (args.get(range.start).is_some()).then(|| None.into_iter().chain(range.step_by(1)));
    } else if !keys.keyword.is_empty() {
        // The group or the consumer of XREADGROUP may be named like the keyword.
        let mut words = options(args, 1, |word| if word.eq_ignore_ascii_case(b"group") { 2 } else { 0 });
        let at = words.find(|at| args[*at].bytes().eq_ignore_ascii_case(keys.keyword.as_bytes()))? + 1;
        return (at < args.len()).then(|| None.into_iter().chain((at..at + (args.len() - at) / 2).step_by(1)));
    } else if keys.step == 0 {
        return None;
    }
    let (mut first, step) = (keys.first as usize, keys.step as usize);
    let mut before = None;
    let last = if keys.count_at > 0 {
        if keys.first < keys.count_at {
            before = Some(first);
            first = keys.count_at as usize + 1;
        }
        let count = args.get(keys.count_at as usize).and_then(|count| number::parse(count.bytes()));
        let count = count.and_then(|count| usize::try_from(count).ok()).filter(|&count| count > 0);
        // Bounding the count by the number of arguments prevents overflow.
        let count = count.filter(|&count| count <= args.len())?;
        first + (count - 1) * step
    } else if keys.last < 0 {
        args.len() - keys.last.unsigned_abs() as usize
    } else {
        keys.last as usize
    };
    if last >= args.len() {
        return None;
    }
    Some(before.into_iter().chain((first..last + 1).step_by(step)))
}

/// The index of the key of a write command that accesses nothing else. `second` is its second argument, which may name
/// a subcommand, and `arg_count` includes its name.
pub fn only_written_key(name: &[u8], second: &[u8], arg_count: usize) -> Option<usize> {
    let command = Command::find(name)?;
    let command = if command.shape().is_container { command.subcommand(second)? } else { command };
    writes_one_key(command, arg_count).then_some(command.shape().first_key.into())
}

/// True if a request with `arg_count` arguments writes its first key, and accesses nothing else.
#[inline]
pub fn writes_one_key(command: Command, arg_count: usize) -> bool {
    let (shape, index) = (command.shape(), usize::from(command.shape().first_key));
    let has_one_key = shape.has_one_key || index > 0 && !shape.may_wait && arg_count == index + 1;
    has_one_key && command.spec().flags & flag::WRITE != 0
}

/// The indexes of the option names from argument `first` on. `value_count` gives the number of values after a name.
pub fn options(args: &[Arg<'_>], first: usize, value_count: impl Fn(&[u8]) -> usize) -> impl Iterator<Item = usize> {
    let next = move |at: &usize| Some(at + 1 + value_count(args.get(*at)?.bytes()));
    std::iter::successors(Some(first), next).take_while(|at| *at < args.len())
}

/// The indexes of the option names of MIGRATE, and of the keys after them.
fn migrate_options(args: &[Arg<'_>]) -> impl Iterator<Item = usize> {
    options(args, 6, |word| if is_any(word, &["auth2"]) { 2 } else { is_any(word, &["auth"]).into() })
}

/// The indexes of the option names of SORT. The values of LIMIT count too, but are numbers.
pub fn sort_options(args: &[Arg<'_>]) -> impl Iterator<Item = usize> {
    options(args, 2, |word| usize::from(is_any(word, &["by", "get", "store"])))
}

/// The index of the key after the last STORE or STOREDIST among the option names at these indexes.
pub fn store_target(names: impl Iterator<Item = usize>, args: &[Arg<'_>]) -> Option<usize> {
    let last = names.filter(|at| is_any(args[*at].bytes(), &["store", "storedist"])).last();
    last.map(|at| at + 1).filter(|at| *at < args.len())
}

/// True if argument `at` is one of the `value_count` arguments after `keyword`.
pub fn follows(request: Request<'_>, at: usize, keyword: &str, value_count: usize) -> bool {
    (1..=value_count).any(|back| at > back && is_any(request.arg(at - back), &[keyword]))
}

/// True if `word` is one of `names`, ignoring case.
pub fn is_any(word: &[u8], names: &[&str]) -> bool {
    names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

/// Whether this request may modify the key at argument `at`.
pub fn may_change(command: Command, at: usize, args: &[Arg<'_>]) -> bool {
    !(command.spec().only_reads)(args) && access_at(command.spec().keys, at, args).first() != ACCESS_READ.first()
}

/// The access flags of the key at argument `at`.
pub fn access_at(keys: Keys, at: usize, args: &[Arg<'_>]) -> &'static [&'static str] {
    let is_first = at == keys.first as usize && !keys.access_first.is_empty();
    access(if is_first { keys.access_first } else { keys.access }, args)
}

/// The database that an argument names, if it is valid.
pub fn named_database(arg: &Arg<'_>) -> Option<usize> {
    let number = number::parse(arg.bytes()).and_then(|number| usize::try_from(number).ok());
    number.filter(|database| *database < DATABASE_COUNT)
}

/// Resolves variable access: SET reads only with GET, and BITFIELD writes only with SET or INCRBY.
fn access(access: &'static [&'static str], args: &[Arg<'_>]) -> &'static [&'static str] {
    if !access.contains(&VARIABLE) {
        return access;
    }
    let names =
        |from: usize, word: &str| args.iter().skip(from).any(|arg| arg.bytes().eq_ignore_ascii_case(word.as_bytes()));
    if args[0].bytes().eq_ignore_ascii_case(b"set") {
        return if names(3, "get") { ACCESS_MODIFY } else { ACCESS_OVERWRITE };
    }
    if names(2, "set") || names(2, "incrby") { ACCESS_MODIFY } else { ACCESS_READ }
}
