//! ACL, which manages users and their permissions. The rules themselves are in `cache::acl`.

use cache::acl::{LogEntry, UserChange, UserEdit, hex};
use cache::dispatch::{Cache, Effect, Job, Outcome, access};
use interface::config::PubsubDefault;
use interface::spec::keys::is_any;
use interface::spec::{Command, Spec, flag};
use interface::text::number;
use interface::{Call, CommandError};
pub(crate) use interface::{container, help};
use protocol::{Arg, Reply};
use ring::rand::{SecureRandom, SystemRandom};

pub(crate) const ACL: Spec =
    Spec { name: "acl", arity: -2, since: "6.0.0", summary: "A container for access control commands.", ..Spec::PLAIN };

const SUBCOMMAND: Spec = Spec { arity: 2, flags: flag::NOSCRIPT | flag::LOADING | flag::STALE, ..ACL };
const ADMIN: Spec = Spec { flags: SUBCOMMAND.flags | flag::ADMIN, ..SUBCOMMAND };
const CHANGE: Spec = Spec {
    flags: ADMIN.flags | flag::BARRIER | flag::QUERIES_CORES,
    complexity: "O(N) where N is the number of users, rules and connections",
    ..ADMIN
};

pub(crate) const ACL_SETUSER: Spec = Spec {
    name: "acl|setuser",
    arity: -3,
    syntax: "username [rule [rule ...]]",
    summary: "Creates a user or changes its rules.",
    flags: CHANGE.flags | flag::CHANGES_USERS,
    is_secret: |_, at| at > 1,
    ..CHANGE
};

pub(crate) fn setuser(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let has_all_channels = cache.settings.acl_pubsub_default == PubsubDefault::AllChannels;
    let edit = UserEdit::Set { name: call.arg(2).to_vec(), rules: owned(call.args_from(3)), has_all_channels };
    change(cache, call, edit, reply)
}

pub(crate) const ACL_DELUSER: Spec = Spec {
    name: "acl|deluser",
    arity: -3,
    syntax: "username [username ...]",
    summary: "Deletes users and closes their connections.",
    flags: CHANGE.flags | flag::CHANGES_USERS,
    is_secret: |_, at| at > 1,
    ..CHANGE
};

pub(crate) fn deluser(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    change(cache, call, UserEdit::Delete(owned(call.args_from(2))), reply)
}

pub(crate) const ACL_LOAD: Spec = Spec {
    name: "acl|load",
    summary: "Replaces all users with those in the ACL file.",
    flags: CHANGE.flags | flag::CHANGES_USERS,
    ..CHANGE
};

pub(crate) fn load(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let users = cache.config.read_acl_file().map_err(CommandError::new)?;
    change(cache, call, UserEdit::Replace(users.with_default(cache.settings.requirepass.accepted())), reply)
}

/// Applies an edit, and replies once every core has applied it to its connections; in a cluster, on every node.
fn change(cache: &mut Cache, call: &Call<'_>, edit: UserEdit, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let (client, command) = (call.client, call.command);
    if cache.is_clustered() {
        if !cache.may_block() {
            return Err(CommandError::text("ERR In a cluster, users cannot be changed inside a transaction"));
        }
        let change = UserChange::new(cache.acl.shared.clone(), Some(edit));
        access::begin_change(cache, client);
        cache.effects.push(Effect::ChangeUsers(change.clone()));
        return Ok(Outcome::Job(Box::new(Job::event(access::UserChangeWait(command, change)))));
    }
    let deleted = cache.acl.shared.edit(&edit).map_err(CommandError::new)?;
    access::begin_change(cache, client);
    access::refresh(cache);
    cache.gather(command, reply, access::refresh, move |cache, _, reply| {
        let closes = access::end_change(cache, client, command, &Ok(deleted), reply);
        Ok(if closes { Outcome::Close } else { Outcome::Done })
    })
}

fn owned(args: &[Arg<'_>]) -> Vec<Vec<u8>> {
    args.iter().map(|arg| arg.bytes().to_vec()).collect()
}

pub(crate) const ACL_SAVE: Spec = Spec {
    name: "acl|save",
    tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
    summary: "Writes all users to the ACL file.",
    complexity: "O(N) where N is the number of users",
    ..ADMIN
};

pub(crate) fn save(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    cache.config.write_acl_file().map_err(CommandError::new)?;
    reply.ok();
    Ok(())
}

pub(crate) const ACL_GETUSER: Spec = Spec {
    name: "acl|getuser",
    arity: 3,
    syntax: "username",
    summary: "Returns the flags, password hashes and permissions of a user.",
    complexity: "O(N) where N is the number of rules",
    is_secret: |_, at| at > 1,
    ..ADMIN
};

pub(crate) fn getuser(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    let Some(user) = cache.acl.users.get(call.arg(2)) else { return reply.null() };
    // Other users get the reply of Redis, which lacks this field.
    let has_databases = user.all_selectors().any(|selector| selector.databases_text().is_some());
    reply.map(6 + usize::from(has_databases));
    reply.bulk(b"flags");
    reply.set(user.flags().len());
    user.flags().iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    reply_texts(user.hashes().iter().map(String::as_str), reply);
    for (index, selector) in user.all_selectors().enumerate() {
        if index > 0 {
            reply.map(3 + usize::from(has_databases));
        }
        let (commands, keys, channels) = (selector.commands_text(), selector.keys_text(), selector.channels_text());
        ["commands", &commands, "keys", &keys, "channels", &channels].iter().for_each(|it| reply.bulk(it.as_bytes()));
        if has_databases {
            reply.bulk(b"databases");
            reply.bulk(selector.databases_text().as_deref().unwrap_or("alldbs").as_bytes());
        }
        if index == 0 {
            reply.bulk(b"selectors");
            reply.array(user.all_selectors().count() - 1);
        }
    }
}

pub(crate) const ACL_LIST: Spec = Spec {
    name: "acl|list",
    summary: "Returns the rules of all users, in the format of an ACL file.",
    complexity: "O(N) where N is the number of users",
    ..ADMIN
};

pub(crate) fn list(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) {
    reply_texts(cache.acl.users.lines().iter().map(String::as_str), reply);
}

pub(crate) const ACL_USERS: Spec = Spec { name: "acl|users", summary: "Returns the names of all users.", ..ACL_LIST };

pub(crate) fn users(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) {
    reply_texts(cache.acl.users.names(), reply);
}

fn reply_texts<'t>(texts: impl ExactSizeIterator<Item = &'t str>, reply: &mut Reply<'_>) {
    reply.array(texts.len());
    texts.for_each(|text| reply.bulk(text.as_bytes()));
}

pub(crate) const ACL_WHOAMI: Spec =
    Spec { name: "acl|whoami", summary: "Returns the user of the connection.", ..SUBCOMMAND };

pub(crate) fn whoami(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    reply.bulk(cache.clients.get(call.client).user().name().as_bytes());
}

pub(crate) const ACL_CAT: Spec = Spec {
    name: "acl|cat",
    arity: -2,
    syntax: "[category]",
    summary: "Returns the command categories, or the commands in one.",
    complexity: "O(N) where N is the number of commands",
    ..SUBCOMMAND
};

pub(crate) fn cat(_: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let names: Vec<&str> = match optional_arg(call)? {
        None => interface::categories().map(|(_, name)| &name[1..]).collect(),
        Some(wanted) => {
            let found = interface::categories().find(|(_, name)| name.as_bytes()[1..].eq_ignore_ascii_case(wanted));
            let Some((bit, _)) = found else {
                return Err(CommandError::new(format!(
                    "ERR Unknown category '{:.128}'",
                    String::from_utf8_lossy(wanted)
                )));
            };
            let members = Command::all().iter().filter(|command| command.spec().all_categories() & bit != 0);
            members.map(|command| command.name()).collect()
        }
    };
    reply_texts(names.into_iter(), reply);
    Ok(())
}

/// The argument of a subcommand that takes at most one.
fn optional_arg<'a>(call: &Call<'a>) -> Result<Option<&'a [u8]>, CommandError> {
    if call.len() > 3 {
        let name = String::from_utf8_lossy(call.arg(1));
        let text = format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try ACL HELP.");
        return Err(CommandError::new(text));
    }
    Ok(call.args_from(2).first().map(|arg| arg.bytes()))
}

pub(crate) const ACL_LOG: Spec = Spec {
    name: "acl|log",
    arity: -2,
    syntax: "[operation: count | RESET]",
    summary: "Returns or clears the recent denied requests and failed logins.",
    complexity: "O(N) where N is the number of entries",
    ..ADMIN
};

pub(crate) fn log(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    const COUNT_DEFAULT: usize = 10;
    let count = match optional_arg(call)? {
        None => COUNT_DEFAULT,
        Some(word) if word.eq_ignore_ascii_case(b"reset") => {
            cache.acl.shared.log().entries.clear();
            reply.ok();
            return Ok(());
        }
        Some(count) => usize::try_from(number::parse(count).ok_or(CommandError::NOT_INTEGER)?).unwrap_or(0),
    };
    let entries: Vec<LogEntry> = cache.acl.shared.log().entries.iter().take(count).cloned().collect();
    reply.array(entries.len());
    entries.iter().for_each(|entry| reply_entry(entry, cache.clock_ms(), reply));
    Ok(())
}

fn reply_entry(entry: &LogEntry, now_ms: u64, reply: &mut Reply<'_>) {
    reply.map(10);
    reply.bulk(b"count");
    reply.integer(entry.count as i64);
    let (reason, context) = (entry.reason.as_bytes(), entry.context.as_bytes());
    for (name, text) in [("reason", reason), ("context", context), ("object", &entry.object), ("username", &entry.user)]
    {
        reply.bulk(name.as_bytes());
        reply.bulk(text);
    }
    reply.bulk(b"age-seconds");
    reply.double(now_ms.saturating_sub(entry.updated_ms) as f64 / 1000.0);
    reply.bulk(b"client-info");
    reply.bulk(entry.client.as_bytes());
    let LogEntry { id, created_ms, updated_ms, .. } = *entry;
    for (name, number) in [("entry-id", id), ("timestamp-created", created_ms), ("timestamp-last-updated", updated_ms)]
    {
        reply.bulk(name.as_bytes());
        reply.integer(number as i64);
    }
}

pub(crate) const ACL_DRYRUN: Spec = Spec {
    name: "acl|dryrun",
    arity: -4,
    syntax: "username command [arg [arg ...]]",
    since: "7.0.0",
    summary: "Returns whether a user may run a command, without running it.",
    is_secret: |request, at| at > 3 && is_any(request.arg(3), &["auth", "hello", "acl", "config", "migrate"]),
    ..ADMIN
};

pub(crate) fn dryrun(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let missing =
        |kind, at| CommandError::new(format!("ERR {kind} '{}' not found", String::from_utf8_lossy(call.arg(at))));
    let user = cache.acl.users.get(call.arg(2)).ok_or_else(|| missing("User", 2))?;
    let args = &*cache.settings.rename_command.restored(call.args_from(3));
    let command = Command::find(args[0].bytes()).and_then(|command| match args.get(1) {
        Some(sub) if command.shape().is_container => command.subcommand(sub.bytes()),
        Some(_) | None => Some(command),
    });
    let command = command.ok_or_else(|| missing("Command", 3))?;
    if !command.shape().takes(args.len()) {
        return Err(CommandError::arity(command));
    }
    match user.check(command, args, cache.clients.get(call.client).database()) {
        Ok(()) => reply.ok(),
        Err(violation) => reply.bulk(violation.text(user, Some(args)).as_bytes()),
    }
    Ok(())
}

pub(crate) const ACL_GENPASS: Spec = Spec {
    name: "acl|genpass",
    arity: -2,
    syntax: "[bits/integer]",
    summary: "Returns a random password in hexadecimal, of 256 bits by default.",
    ..SUBCOMMAND
};

pub(crate) fn genpass(_: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    const RANGE: CommandError = CommandError::text(
        "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096",
    );
    let bits = optional_arg(call)?.map_or(Some(256), number::parse).ok_or(CommandError::NOT_INTEGER)?;
    let bits = usize::try_from(bits).ok().filter(|bits| (1..=4096).contains(bits)).ok_or(RANGE)?;
    let mut bytes = vec![0; bits.div_ceil(8)];
    // A password must come from the kernel, not from the cache's seed.
    SystemRandom::new().fill(&mut bytes).map_err(|_| CommandError::text("ERR The kernel gives no random bytes"))?;
    reply.bulk(&hex(&bytes).as_bytes()[..bits.div_ceil(4)]);
    Ok(())
}

pub(crate) const ACL_HELP: Spec = Spec {
    name: "acl|help",
    flags: flag::LOADING | flag::STALE,
    summary: "Returns help text for the subcommands.",
    ..SUBCOMMAND
};

#[cfg(test)]
mod tests {
    use cache::dispatch::Effect;
    use rig::{Rig, check};

    const NO_KEY: &str = "-NOPERM No permissions to access a key";
    const WRONG: &str = "-WRONGPASS invalid username-password pair or user is disabled.";

    /// A rig whose client is the user `app` with `rules`, and the number of a client that is the default user.
    fn as_app(mut rig: Rig, rules: &str) -> (Rig, usize) {
        rig.check(&[(&format!("ACL SETUSER app on >pass {rules}"), "+OK")]);
        let admin = rig.switch_client();
        rig.check(&[("AUTH app pass", "+OK")]);
        (rig, admin)
    }

    fn run_as(rig: &mut Rig, client: usize, command: &str) -> String {
        let own = rig.switch_to(client);
        let reply = rig.run(command);
        rig.switch_to(own);
        reply
    }

    #[test]
    fn users_are_created_listed_and_deleted() {
        check(&[
            ("ACL WHOAMI", "'default'"),
            ("ACL LIST", "['user default on nopass sanitize-payload ~* &* +@all']"),
            ("ACL SETUSER app on nopass %R~a* &news +get (+set ~b)", "+OK"),
            ("ACL USERS", "['app' 'default']"),
            (
                "ACL GETUSER app",
                "['flags' ['on' 'nopass' 'sanitize-payload'] 'passwords' [] 'commands' '-@all +get' 'keys' '%R~a*' \
                 'channels' '&news' 'selectors' [['commands' '-@all +set' 'keys' '~b' 'channels' '']]]",
            ),
            ("ACL DRYRUN app GET a1", "+OK"),
            ("ACL DRYRUN app SET a1 v", "'User app has no permissions to access the 'a1' key'"),
            ("ACL DRYRUN app PING", "'User app has no permissions to run the 'ping' command'"),
            ("ACL DRYRUN app GET", "-ERR wrong number of arguments for 'get' command"),
            ("ACL DRYRUN app nothing", "-ERR Command 'nothing' not found"),
            ("ACL DELUSER app default", "-ERR The 'default' user cannot be removed"),
            ("ACL DELUSER app app none", ":1"),
            ("ACL GETUSER app", "nil"),
            ("ACL DRYRUN app GET a", "-ERR User 'app' not found"),
            ("ACL CAT nothing", "-ERR Unknown category 'nothing'"),
            ("ACL CAT a b", "-ERR unknown subcommand or wrong number of arguments for 'CAT'. Try ACL HELP."),
            ("CONFIG SET acl-pubsub-default allchannels", "+OK"),
            ("ACL SETUSER open +publish", "+OK"),
            ("ACL DRYRUN open PUBLISH any message", "+OK"),
        ]);
        assert!(Rig::new().run("ACL CAT STRING").contains("'get'"));
    }

    #[test]
    fn an_invalid_rule_changes_nothing() {
        let error = |rule: &str, why: &str| format!("-ERR Error in ACL SETUSER modifier '{rule}': {why}");
        check(&[
            ("ACL SETUSER app on +nothing", &error("+nothing", "Unknown command or category name in ACL")),
            ("ACL SETUSER app -select|0", &error("-select|0", "Unknown command or category name in ACL")),
            (
                "ACL SETUSER app +config|get|x",
                &error("+config|get|x", "Allowing first-arg of a subcommand is not supported"),
            ),
            ("ACL SETUSER app %~a", &error("%~a", "Syntax error")),
            ("ACL SETUSER default off '~a b'", &error("~a b", "Syntax error")),
            ("ACL SETUSER app (+get", "-ERR Unmatched parenthesis in acl selector starting at '(+get'."),
            ("ACL SETUSER 'a b'", "-ERR Usernames can't contain spaces or null characters"),
            ("ACL LIST", "['user default on nopass sanitize-payload ~* &* +@all']"),
        ]);
    }

    #[test]
    fn any_password_of_an_enabled_user_logs_in() {
        check(&[
            ("ACL SETUSER app >one >two +acl", "+OK"),
            ("AUTH app one", WRONG),
            ("ACL SETUSER app on", "+OK"),
            ("AUTH app one", "+OK"),
            ("AUTH app two", "+OK"),
            ("ACL SETUSER app <one", "+OK"),
            ("AUTH app one", WRONG),
            ("ACL WHOAMI", "'app'"),
            ("ACL SETUSER default off", "+OK"),
            ("RESET", "+RESET"),
            ("ACL WHOAMI", "-NOAUTH Authentication required."),
            ("AUTH default any", WRONG),
            ("AUTH (node) any", WRONG),
        ]);
    }

    #[test]
    fn a_certificate_logs_in_only_an_enabled_user() {
        let mut rig = Rig::with(&[("requirepass", "secret")]).alone();
        rig.check(&[("AUTH secret", "+OK"), ("ACL SETUSER app on +acl", "+OK"), ("ACL SETUSER old +acl", "+OK")]);
        rig.switch_client();
        let client = rig.node().client;
        let client = rig.client_index(client);
        rig.cache().log_in_as(client, &["old", "none", "(node)"].map(String::from));
        rig.check(&[("ACL WHOAMI", "-NOAUTH Authentication required.")]);
        rig.cache().log_in_as(client, &["old", "app"].map(String::from));
        assert_eq!(rig.cache().report().counters.acl_denied_certificate, 1);
        rig.check(&[
            ("ACL WHOAMI", "'app'"),
            ("PING", "-NOPERM User app has no permissions to run the 'ping' command"),
        ]);
    }

    #[test]
    fn a_transaction_is_checked_when_queued_and_again_at_exec() {
        let (mut rig, admin) = as_app(Rig::new(), "+@all ~a ~b");
        rig.check(&[("MULTI", "+OK"), ("SET a 1", "+QUEUED"), ("SET c 1", NO_KEY)]);
        rig.check(&[("EXEC", "-EXECABORT Transaction discarded because of previous errors.")]);
        rig.check(&[("MULTI", "+OK"), ("SET a 1", "+QUEUED"), ("SET b 1", "+QUEUED")]);
        run_as(&mut rig, admin, "ACL SETUSER app resetkeys ~a");
        let replies = rig.run("EXEC");
        assert!(replies.starts_with("[+OK -NOPERM ACLs rules changed between"), "{replies}");
        assert_eq!(run_as(&mut rig, admin, "MGET a b"), "['1' nil]");
    }

    #[test]
    fn a_script_has_the_permissions_of_its_caller() {
        let (mut rig, _) = as_app(Rig::new(), "+eval +get ~a");
        rig.check(&[
            ("EVAL 'return redis.call([[get]], [[a]])' 0", "nil"),
            ("EVAL 'return 1' 1 b", NO_KEY),
            (
                "EVAL 'return redis.pcall([[get]], [[b]])' 0",
                "-ERR ACL failure in script: No permissions to access a key",
            ),
            ("EVAL 'return redis.acl_check_cmd([[get]], [[a]])' 0", ":1"),
            ("EVAL 'return redis.acl_check_cmd([[set]], [[a]], 1)' 0", "nil"),
        ]);
    }

    #[test]
    fn a_blocked_client_is_checked_again() {
        let (mut rig, admin) = as_app(Rig::new().alone(), "+@all ~list");
        let mut blocked = rig.begin("BLPOP list 0");
        run_as(&mut rig, admin, "ACL SETUSER app resetkeys");
        run_as(&mut rig, admin, "LPUSH list element");
        assert_eq!(rig.resume(&mut blocked).as_deref(), Some(NO_KEY));
        assert_eq!(run_as(&mut rig, admin, "LLEN list"), ":1");
    }

    #[test]
    fn a_change_closes_the_connections_that_it_forbids_on_any_core() {
        for (command, change, closed) in [
            ("PING", "ACL DELUSER app", 1),
            ("PING", "ACL SETUSER app off -@all", 0),
            ("SUBSCRIBE news:1", "ACL SETUSER app resetchannels &news:1", 0),
            ("SUBSCRIBE news:1", "ACL SETUSER app resetchannels &news:2", 1),
            ("PSUBSCRIBE news:*", "ACL SETUSER app resetchannels &news*", 1),
            ("CLIENT TRACKING ON BCAST PREFIX a:", "ACL SETUSER app resetkeys ~a*", 0),
            ("CLIENT TRACKING ON BCAST PREFIX a:", "ACL SETUSER app resetkeys ~b*", 1),
            ("MONITOR", "ACL SETUSER app -monitor", 1),
        ] {
            let (mut rig, admin) = as_app(Rig::on_cores(3), "+@all ~a:* &news:*");
            assert!(!rig.run(command).starts_with('-'), "{command}");
            run_as(&mut rig, admin, change);
            let effects = rig.node().effects();
            let count = effects.iter().filter(|(_, effect)| matches!(effect, Effect::Close(_))).count();
            assert_eq!(count, closed, "{command}, then {change}");
        }
    }

    #[test]
    fn denials_are_logged_and_counted() {
        let (mut rig, admin) = as_app(Rig::new().alone(), "+get +publish ~a");
        for command in ["GET b", "GET b", "SET a hush", "PUBLISH news m", "AUTH app hush"] {
            assert!(rig.run(command).starts_with('-'), "{command}");
        }
        let log = run_as(&mut rig, admin, "ACL LOG");
        for entry in [
            "['count' :1 'reason' 'auth' 'context' 'toplevel' 'object' 'AUTH' 'username' 'app' ",
            "['count' :1 'reason' 'channel' 'context' 'toplevel' 'object' 'news' ",
            "['count' :1 'reason' 'command' 'context' 'toplevel' 'object' 'set' ",
            "['count' :2 'reason' 'key' 'context' 'toplevel' 'object' 'b' ",
            " cmd=get user=app ",
        ] {
            assert!(log.contains(entry) && !log.contains("hush"), "{entry}: {log}");
        }
        let stats = run_as(&mut rig, admin, "INFO stats");
        for field in ["auth:1", "cmd:1", "key:2", "channel:1"] {
            assert!(stats.contains(&format!("acl_access_denied_{field}\r\n")), "{field}: {stats}");
        }
        assert_eq!(run_as(&mut rig, admin, "CLIENT KILL USER app"), ":1");
        rig.switch_to(admin);
        rig.check(&[("ACL LOG RESET", "+OK"), ("ACL LOG", "[]")]);
    }

    #[test]
    fn generated_passwords_have_the_requested_length() {
        let mut rig = Rig::new().alone();
        assert_eq!(["ACL GENPASS", "ACL GENPASS 5", "ACL GENPASS 4096"].map(|it| rig.bulk(it).len()), [64, 2, 1024]);
        assert_ne!(rig.bulk("ACL GENPASS"), rig.bulk("ACL GENPASS"));
        assert!(rig.run("ACL GENPASS 4097").starts_with("-ERR ACL GENPASS argument must be"));
    }
}
