//! Tests of the conversion of a redis.conf.

use super::*;

const HOST: HostLimits = HostLimits { memory_bytes: 8 << 30, clients_max: 20_000, cpus: 256 };

/// Imports a redis.conf with this content, next to a `users.acl` that contains `users`.
fn import_with(content: &str, users: &str) -> Result<Imported, SettingsError> {
    let read = |path: &Path| match path.to_str() {
        Some("redis.conf") => Ok(content.as_bytes().to_vec()),
        Some("users.acl") => Ok(users.as_bytes().to_vec()),
        _ => Err(std::io::ErrorKind::NotFound.into()),
    };
    import(Path::new("redis.conf"), &Files { read: &read, matching: &|_| Vec::new() }, &HOST)
}

fn imported(content: &str) -> Imported {
    import_with(content, "").unwrap_or_else(|error| panic!("{content}: {error}"))
}

/// Checks the settings of the result, ignoring comments and Redis's defaults.
fn check(content: &str, expected: &[&str]) {
    let Imported { toml, problem, .. } = imported(content);
    let own = toml.split("\n# Not set in the original").next().unwrap();
    let lines: Vec<_> = own.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    assert_eq!((lines.as_slice(), problem), (expected, None), "{content}");
}

/// Checks the notes, except for the one on memory, which has its own test.
fn check_remarks(content: &str, expected: &[&str]) {
    let mut remarks = imported(content).remarks;
    remarks.retain(|remark| !remark.contains("the file sets no limit"));
    assert_eq!(remarks, expected, "{content}");
}

#[test]
fn shared_settings_are_imported() {
    check("port 7000\nbind 10.0.0.1 -::1", &["port = 7000", "bind = \"10.0.0.1 -::1\""]);
    check(
        "MAXMEMORY 2gb\nmaxmemory-policy allkeys-lru",
        &["maxmemory = \"2gb\"", "maxmemory-policy = \"allkeys-lru\""],
    );
    check("requirepass \"pa\\\"ss #1\"", &["requirepass = 'pa\"ss #1'"]);
    check("unixsocket /run/r.sock\nunixsocketperm 0770", &["unixsocket = \"/run/r.sock\"", "unixsocketperm = 770"]);
    check("protected-mode no\ntimeout 60", &["timeout = 60", "protected-mode = false"]);
    check("proto-max-bulk-len 1mb", &["proto-max-bulk-len = \"1mb\""]);
    check("timeout 1\ntimeout 2", &["timeout = 2"]);
}

#[test]
fn differing_redis_defaults_are_written_explicitly() {
    let toml = imported("").toml;
    assert!(toml.contains("\nbind = \"* -::*\"\n") && toml.contains("\nmaxmemory-policy = \"noeviction\"\n"), "{toml}");
    let toml = imported("bind ::1\nmaxmemory-policy volatile-lfu").toml;
    assert!(toml.contains("\nmemcached-port = 0\n"), "{toml}");
    assert!(!toml.contains('*') && !toml.contains("noeviction"), "{toml}");
    for (name, text) in REDIS_DEFAULTS {
        (Setting::find(name).unwrap().put)(&mut Settings::default(), text).unwrap();
    }
}

#[test]
fn directives_that_match_pinion_need_no_remark() {
    check("save \"\"\nappendonly no\ndatabases 16\nio-threads 1\ndaemonize no", &["save = \"\"", "appendonly = false"]);
    check("slave-serve-stale-data no", &["replica-serve-stale-data = false"]);
    check("save", &["save = \"\""]);
    check("save 60 5\nsave 3600 1", &["save = \"60 5 3600 1\""]);
    check("save 60 5\nsave \"\"\nsave 3600 1", &["save = \"3600 1\""]);
    check_remarks("save \"\"\nappendonly no\ndatabases 16\nio-threads 1\ndaemonize no", &[]);
}

#[test]
fn dropped_directives_are_reported_with_line_and_reason() {
    check_remarks(
        "\nsave 3600",
        &["redis.conf:2: save: Invalid save parameters; \
             use pairs of seconds and changes, such as \"3600 1 300 100\""],
    );
    check_remarks("foo bar", &["redis.conf:1: foo: Pinion has no such setting"]);
    check_remarks("hz 10", &[]);
    check_remarks("hz 20", &["redis.conf:1: hz: has no effect in Pinion; dropped"]);
    check_remarks("timeout 1 2", &["redis.conf:1: timeout: wrong number of arguments"]);
    check_remarks("timeout", &["redis.conf:1: timeout: wrong number of arguments"]);
    let range = "redis.conf:1: maxclients: argument must be between 1 and 1000000 inclusive";
    check_remarks("maxclients 0", &[range]);
    let little = "redis.conf:1: maxmemory: too little memory to start; set 32mb or more";
    check_remarks("maxmemory 1mb", &[little]);
    check("replicaof 10.0.0.1 6379\nreplicaof no one", &[]);
    check_remarks("replicaof no one", &[]);
}

#[test]
fn missing_maxmemory_is_reported() {
    let check = |content: &str, refuses: &str| {
        let Imported { toml, remarks, .. } = imported(content);
        let expected = format!(
            "redis.conf: maxmemory: the file sets no limit; by default Pinion uses half of the host's \
             memory{refuses}; set maxmemory and maxmemory-policy"
        );
        assert_eq!(remarks, [expected]);
        assert!(toml.contains("\nmaxmemory = 0\n"), "{toml}");
    };
    check("", ", and rejects writes above it");
    check("maxmemory 0", ", and rejects writes above it");
    check("maxmemory-policy allkeys-lru", "");
    assert!(imported("maxmemory 1gb").remarks.is_empty());
}

/// Checks that `name` becomes a placeholder, so that the result does not start.
fn check_missing(content: &str, name: &str, why: &str) {
    let Imported { toml, remarks, problem } = imported(content);
    assert!(toml.contains(&format!("\n{name} = {{}}\n")), "{content}: {toml}");
    assert!(remarks.iter().any(|remark| remark.contains(why) && toml.contains(remark)), "{content}: {remarks:?}");
    let problem = problem.map(|problem| problem.to_string()).unwrap_or_default();
    assert!(problem.starts_with("the result:") && problem.contains("missing value"), "{content}: {problem}");
}

#[test]
fn unconvertible_limits_become_placeholders() {
    check_missing("bind 127.0.0.1 cache-host-7", "bind", "'cache-host-7' is not an IP address");
    check_missing("bind 127.0.0.1\nbind fe80::1%eth0", "bind", "redis.conf:2: bind: ");
    check_missing("maxmemory 1,5gb", "maxmemory", "argument must be a memory value");
    check_missing("maxmemory 100 mb", "maxmemory", "wrong number of arguments");
    check_missing("port 70000", "port", "between 0 and 65535");
    check_missing("unixsocketperm 888", "unixsocketperm", "octal");
    check_missing("requirepass two words", "requirepass", "wrong number of arguments");
    check_missing("requirepass", "requirepass", "wrong number of arguments");
    check_missing(&format!("requirepass {}", "a".repeat(513)), "requirepass", "at most 512 bytes");
    // Redis does not start with a misspelt name.
    check_missing("requirepas hush", "requirepass", "did you mean requirepass?");
    check_missing("bnd 127.0.0.1", "bind", "did you mean bind?");
    // The last line wins.
    check("bind host\nbind ::1", &["bind = \"::1\""]);
    check("requirepas x\nrequirepass y", &["requirepass = \"y\""]);
    // A limit that is too low is kept, and rejected at startup.
    let Imported { toml, problem, .. } = imported("maxmemory 10mb");
    assert!(toml.contains("\nmaxmemory = \"10mb\"\n") && problem.is_some(), "{toml}");
}

#[test]
fn a_typo_does_not_turn_off_persistence_or_replication() {
    check_missing("appendonly yse", "appendonly", "redis.conf:1: appendonly: ");
    check_missing("apendonly yes", "appendonly", "did you mean appendonly?");
    check_missing("appendfsync alway", "appendfsync", "redis.conf:1: appendfsync: ");
    check_missing("dir /my data", "dir", "wrong number of arguments");
    check_missing("save 60\nsave 900 1", "save", "Invalid save parameters");
    check_missing("slaveof 10.0.0.1", "replicaof", "redis.conf:1: slaveof: ");
    for name in [SAFETY_LIMITS, PATHS].concat() {
        assert_eq!(Setting::find(name).map(|setting| setting.name), Some(name));
    }
}

#[test]
fn trailing_comments_are_dropped() {
    check("bind 127.0.0.1 ::1   # loopback only", &["bind = \"127.0.0.1 ::1\""]);
    check("requirepass hush # don't tell", &["requirepass = \"hush\""]);
    check("maxmemory 64mb #mb", &["maxmemory = \"64mb\""]);
    let comment = "redis.conf:1: port: Redis does not accept trailing comments; the comment is dropped";
    check_remarks("port 1 # one", &[comment]);
}

#[test]
fn empty_bind_disables_tcp() {
    for none in ["bind \"\"", "bind", "bind 127.0.0.1\nbind ''"] {
        let Imported { toml, problem, .. } = imported(&format!("{none}\nport 7000\nunixsocket /tmp/r.sock"));
        assert!(toml.contains("\nport = 0\n") && !toml.contains("\nbind") && problem.is_none(), "{toml}");
    }
    check("bind \"\"\nbind ::1\nport 7", &["port = 7", "bind = \"::1\""]);
}

#[test]
fn users_are_imported_with_hashed_passwords() {
    let hash = "#2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae";
    let app = format!("    \"app on sanitize-payload {hash} ~app:* resetchannels -@all +@read\",");
    let off = "    \"default off sanitize-payload resetchannels -@all\",";
    check("user default off\nuser app on >foo ~app:* +@read", &["user = [", &app, off, "]"]);
    let open = "    \"app off sanitize-payload &* -@all\",";
    check("user app\nacl-pubsub-default allchannels", &["acl-pubsub-default = \"allchannels\"", "user = [", open, "]"]);
    // This is what Redis's CONFIG REWRITE writes.
    let rewritten = format!("requirepass foo\nuser default on sanitize-payload {hash} ~* &* +@all");
    check(&rewritten, &["requirepass = \"foo\""]);
    check_remarks(&rewritten, &[]);
}

#[test]
fn invalid_users_become_a_placeholder() {
    check_missing("user a on\nuser b +@jsno\nuser c", "user", "redis.conf:2: user: rule 1 '+@jsno' of user b");
    check_missing("user a on \">x +@all\"\nuser c", "user", "a rule contains a space");
    check_missing("user default on nopass +@all #abc123 -flushall", "user", "rule 4");
    check_missing("usr default off", "user", "did you mean user?");
}

#[test]
fn aclfile_is_kept_and_checked() {
    let check = |users: &str, expected: Option<&str>| {
        let Imported { toml, problem, .. } = import_with("aclfile users.acl", users).unwrap();
        assert!(toml.contains("\naclfile = \"users.acl\"\n"), "{toml}");
        assert_eq!(problem.map(|problem| problem.to_string()).as_deref(), expected);
    };
    check("user bob on >x ~* +@all\nuser default off\n", None);
    check("user bob\nuser default of\n", Some("users.acl:2: rule 1 of user default: Syntax error"));
}

#[test]
fn remarks_never_contain_values() {
    let content =
        "masterauth hush hush\nuser bob on hush\ntls-key-file-pass hush hush\nmaxmemory 1gb\nrequirepass hush hush";
    let Imported { toml, remarks, .. } = imported(content);
    assert_eq!(remarks.len(), 4, "{remarks:?}");
    assert!(!remarks.concat().contains("hush") && !toml.contains("hush"), "{remarks:?}");
}

#[test]
fn output_limits_keep_the_classes_of_earlier_lines() {
    let both = "client-output-buffer-limit normal 64mb 1mb 10\nclient-output-buffer-limit replica 2kb 1kb 60";
    check(both, &["client-output-buffer-limit = \"normal 67108864 1048576 10 slave 2048 1024 60\""]);
    check_remarks(both, &[]);
    let stock = "client-output-buffer-limit normal 0 0 0\nclient-output-buffer-limit pubsub 2kb 1kb 60";
    check(stock, &["client-output-buffer-limit = \"normal 1073741824 1048576 0 pubsub 2048 1024 60\""]);
    let pubsub = "client-output-buffer-limit pubsub 1mb 1kb 10 normal 64mb 1mb 10";
    check(pubsub, &["client-output-buffer-limit = \"normal 67108864 1048576 10 pubsub 1048576 1024 10\""]);
    let unbounded = "redis.conf:1: client-output-buffer-limit: Redis's unlimited default is not imported; \
                     using normal 1gb 1mb 0";
    check_remarks("client-output-buffer-limit normal 0 0 0", &[unbounded]);
    let count = "redis.conf:1: client-output-buffer-limit: wrong number of arguments";
    check_remarks("client-output-buffer-limit normal 0 0", &[count]);
}

#[test]
fn logfile_is_imported() {
    check("logfile /var/log/redis.log", &["logfile = \"/var/log/redis.log\""]);
    check("logfile redis.log", &["logfile = \"redis.log\""]);
    for stream in ["logfile stdout", "logfile \"\"", "logfile /a\nlogfile stdout"] {
        check(stream, &["logfile = \"\""]);
        check_remarks(stream, &[]);
    }
}

#[test]
fn relative_paths_are_resolved_against_dir() {
    let toml = imported("unixsocket r.sock\ndir /data\naclfile u.acl\nlogfile \"\"\ntls-key-file /k").toml;
    for line in ["unixsocket = \"/data/r.sock\"", "aclfile = \"/data/u.acl\"", "logfile = \"\"", "file = \"/k\""] {
        assert!(toml.contains(line), "no {line} in {toml}");
    }
}

#[test]
fn result_that_would_not_start_is_reported() {
    let problem = |content| imported(content).problem.map(|problem| problem.to_string()).unwrap_or_default();
    assert!(problem("port 0").starts_with("the result: port: port and memcached-port are 0"));
    assert_eq!(problem("port 0\nunixsocket /tmp/x"), "");
}

#[test]
fn a_line_that_cannot_be_split_is_refused() {
    let error = import_with("\nrequirepass \"x", "").unwrap_err();
    assert_eq!(error.to_string(), "redis.conf:2: Unbalanced quotes in configuration line; fix the quotes");
}

#[test]
fn renamed_commands_are_imported() {
    check(
        "rename-command keys ''\nrename-command CONFIG c1",
        &["rename-command = [", "    'KEYS \"\"',", "    \"CONFIG c1\",", "]"],
    );
    check_missing("rename-command flushal ''\nrename-command keys ''", RENAME_COMMAND, "No such command");
    check_missing("rename-comand keys ''", RENAME_COMMAND, "did you mean rename-command?");
    check_missing("rename-command keys", RENAME_COMMAND, "wrong number of arguments");
}

#[test]
fn no_directive_that_may_limit_access_is_dropped() {
    check_missing("tls-replicaton yes", "tls-replication", "did you mean tls-replication?");
    check_missing("masterauht hush", "masterauth", "did you mean masterauth?");
    check_missing("protected-mode no\nprotected-mode yse", "protected-mode", "redis.conf:2: ");
    for line in [
        "unixsocketgroup web",
        "socket-mark-id 7",
        "bind-source-addr 127.0.0.2",
        "loadmodule /search/ldap.so",
        "password hush",
        "requirepass=hush-hush-hush",
        "tls-verify-everything yes",
        "inclde hush.conf",
    ] {
        let Imported { toml, remarks, problem } = imported(line);
        assert!(problem.is_some() && toml.contains("may limit access"), "{line}: {toml}");
        assert!(!remarks.concat().contains("hush") && !toml.contains("hush"), "{toml}");
        let files = Files { read: &|_| Ok(line.as_bytes().to_vec()), matching: &|_| Vec::new() };
        assert!(entries(Some(Path::new("redis.conf")), Vec::new(), &files).is_err(), "{line}");
    }
    check("rdma-bind ::1\nmax-new-tls-connections-per-cycle 1\ncluster-announce-client-tls-port 1", &[]);
    check("socket-mark-id 0\nloadmodule /lib/rejson.so\nenable-protected-configs no\ntls-dh-params-file d", &[]);
}
