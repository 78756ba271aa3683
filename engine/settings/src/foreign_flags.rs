//! The flags of redis-server and memcached in Pinion's own command line, as a container's arguments have them.
//!
//! Redis's forms are rewritten to Pinion's. memcached's flags are refused with the name of their equivalent.

use std::ffi::OsString;

use super::redis_conf::{self, Directive};
use super::table::Setting;
use super::{InvalidValue, SettingsError, access, redis_only};

/// memcached's short and long flags, and what to do instead.
const MEMCACHED: [(&str, &str, &str); 16] = [
    ("-m", "--memory-limit", "use --maxmemory with a unit, as in --maxmemory 64mb"),
    ("-c", "--conn-limit", "use --maxclients"),
    ("-t", "-t", "use --cores or --threads"),
    ("-l", "--listen", "use --bind, and --memcached-port for the port"),
    ("-I", "--max-item-size", "use --memcached-item-size-max"),
    ("-s", "--unix-socket", "use --memcached-unixsocket"),
    ("-a", "--unix-mask", "use --unixsocketperm"),
    ("-M", "--disable-evictions", "use --maxmemory-policy noeviction"),
    ("-S", "--enable-sasl", "use --requirepass or --aclfile"),
    ("-Y", "--auth-file", "use --requirepass or --aclfile"),
    ("-B", "--protocol", "remove it: both protocols are served"),
    ("-U", "--udp-port", "remove it: there is no UDP"),
    ("-u", "-u", "start Pinion as that user"),
    ("-d", "--daemon", "remove it, and let a service manager run Pinion"),
    ("-vv", "--verbose", "use --loglevel"),
    ("-o", "--extended", "remove it; for extstore, use --l2-path"),
];

/// Redis's flags with a number that Pinion does not apply, and the reason.
const IGNORED_COUNTS: [(&str, &str); 2] =
    [("databases", "clients can SELECT 0 to 15"), ("io-threads", "--cores chooses the CPUs that serve clients")];

/// Returns the arguments in Pinion's forms, and a warning for each flag that was dropped.
pub(super) fn translate(
    args: impl IntoIterator<Item = OsString>,
) -> Result<(Vec<OsString>, Vec<String>), SettingsError> {
    let mut args = args.into_iter().peekable();
    let (mut kept, mut warnings) = (Vec::from_iter(args.next()), Vec::new());
    let is_value = |arg: &OsString| !arg.as_encoded_bytes().starts_with(b"--");
    while let Some(arg) = args.next() {
        let text = arg.to_str().unwrap_or_default();
        refuse_memcached(text)?;
        let Some(mut flag) = directive(text) else {
            kept.push(arg);
            continue;
        };
        let is_count = |count: &str| count.parse::<u32>().is_ok();
        if let Some((name, reason)) = IGNORED_COUNTS.iter().find(|(name, _)| flag.name == *name)
            && let Some(count) = (flag.args.first().cloned().filter(|it| is_count(it)))
                .or_else(|| args.next_if(|it| it.to_str().is_some_and(is_count))?.into_string().ok())
        {
            let is_met = *name == "databases" && count == cache::DATABASE_COUNT.to_string();
            warnings.extend((!is_met).then(|| format!("--{name} is ignored: {reason}")));
            continue;
        }
        if Setting::find(&flag.name).is_some() {
            kept.push(format!("--{}", flag.name).into());
            if flag.args.is_empty() {
                kept.extend(if flag.name == "save" { args.next_if(is_value).or(Some("".into())) } else { args.next() });
            }
            kept.extend(flag.args.into_iter().map(OsString::from));
            continue;
        }
        let reason = redis_only::find(&flag.name).and(redis_only::explain(&flag.name)).map(|(reason, _)| reason);
        flag.args
            .extend(args.next_if(|_| reason.is_some() && flag.args.is_empty()).map(|it| it.to_string_lossy().into()));
        match reason.filter(|_| access::remedy(&flag).is_none()) {
            Some(reason) => warnings.push(format!("--{} is ignored: {reason}", flag.name)),
            None => kept.push(arg),
        }
    }
    Ok((kept, warnings))
}

/// A long flag, with the values that are in the same argument.
fn directive(arg: &str) -> Option<Directive> {
    let parsed = redis_conf::directives(arg.strip_prefix("--")?.as_bytes()).ok()?;
    let [flag] = <[Directive; 1]>::try_from(parsed).ok()?;
    (flag.is_text && !flag.has_comment).then_some(flag)
}

fn refuse_memcached(arg: &str) -> Result<(), SettingsError> {
    let name = arg.split(['=', ' ']).next().unwrap_or_default();
    let has_short = |short: &str| {
        name.strip_prefix(short).is_some_and(|rest| rest.bytes().next().is_none_or(|it| it.is_ascii_digit()))
    };
    match MEMCACHED.iter().find(|(short, long, _)| name == *long || has_short(short)) {
        Some((.., hint)) => Err(SettingsError::new(name, InvalidValue::new("this is a flag of memcached", *hint))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forms_of_redis_server_are_rewritten_and_memcached_gets_a_hint() {
        for (given, expected) in [
            ("--appendonly yes|--save 60 1|--MAXMEMORY|1gb", "--appendonly|yes|--save|60|1|--maxmemory|1gb"),
            ("--save \"\"|--save|--requirepass 'a b'|--save", "--save||--save||--requirepass|a b|--save|"),
            (
                "--requirepass|--port 1|--masterauth|-m|--requirepass=a b",
                "--requirepass|--port 1|--masterauth|-m|--requirepass=a b",
            ),
            ("--aof-use-rdb-preamble|yes|a.conf|--rdbchecksum no", "a.conf"),
            ("--databases|1|--databases 32|--io-threads|4|--databases|x", "--databases|x"),
            ("--bind-source-addr|::1", "--bind-source-addr|::1"),
            ("memcached|-c1024", "-c1024: this is a flag of memcached; use --maxclients"),
        ] {
            let result = translate(format!("pinion|{given}").split('|').map(OsString::from));
            assert_eq!(result.map_or_else(|it| it.to_string().into(), |it| it.0[1..].join("|".as_ref())), expected);
        }
    }
}
