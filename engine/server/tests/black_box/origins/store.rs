//! A bucket or a directory with an origin for it, and the checks that hold for both.

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

use redis::{Commands, Connection};
use tempfile::TempDir;
use testkit::{FaultProxy, Minio, Server, exchange, info_field, path_text, read_until, run, wait_until};

use super::wait_for_value;
use crate::cluster::Member;

/// The objects of the keys `o:*`, and a settings file with their origin.
pub struct Store {
    /// `None` for a directory. Servers reach MinIO through the proxy.
    s3: Option<(Minio, FaultProxy)>,
    directory: TempDir,
}

impl Store {
    pub fn bucket(settings: &str) -> Store {
        let minio = Minio::start();
        let proxy = FaultProxy::start(minio.port);
        Store::new(Some((minio, proxy)), settings)
    }

    pub fn directory(settings: &str) -> Store {
        Store::new(None, settings)
    }

    fn new(s3: Option<(Minio, FaultProxy)>, settings: &str) -> Store {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory");
        let store = Store { s3, directory };
        fs::create_dir_all(store.root().join(".pinion")).expect("a directory");
        store.configure(settings);
        store
    }

    /// Writes the settings file. `settings` has the lines that differ from the defaults, separated by commas.
    pub fn configure(&self, settings: &str) {
        let (mut text, mut url) = (String::new(), format!("url = 'file://{}'", self.root().display()));
        if let Some((_, proxy)) = &self.s3 {
            let (endpoint, id, secret) = (proxy.endpoint(), Minio::KEY_ID, Minio::SECRET);
            text = format!("bucket-endpoint = '{endpoint}'\nbucket-access-key-id = '{id}'\n");
            text += &format!("bucket-secret-key = '{secret}'\n");
            url = format!("url = 's3://{}/p'", Minio::BUCKET);
        }
        let mut lines = vec!["name = 'o'", "key = 'o:{name:text}'", &url, "timeout-ms = 30000", "beta = 0"];
        lines.retain(|line| settings.split(", ").all(|own| own.split(' ').next() != line.split(' ').next()));
        lines.extend(settings.split(", "));
        fs::write(self.file(), format!("{text}[[origin]]\n{}\n", lines.join("\n"))).expect("a file");
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn root(&self) -> PathBuf {
        self.path("root")
    }

    pub fn file(&self) -> PathBuf {
        self.path("pinion.toml")
    }

    pub fn minio(&self) -> &Minio {
        &self.s3.as_ref().expect("a bucket").0
    }

    pub fn proxy(&self) -> &FaultProxy {
        &self.s3.as_ref().expect("a bucket").1
    }

    pub fn server(&self) -> Server {
        self.server_with(&[])
    }

    pub fn server_with(&self, flags: &[&str]) -> Server {
        Server::start(&[&[path_text(&self.file()), "--threads", "4"], flags].concat())
    }

    pub fn member(&self, flags: &[&str]) -> Member {
        Member::start_with(&[&[path_text(&self.file())], flags].concat())
    }

    /// The output of `--check-config`, or its error.
    pub fn check(&self) -> Result<String, String> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pinion"));
        command.arg(self.file()).args(["--check-config", "--port", "0", "--memcached-port", "0", "--metrics-bind", ""]);
        let output = command.arg("--unixsocket").arg(self.path("socket")).output().expect("pinion runs");
        let text = |bytes| String::from_utf8(bytes).expect("text");
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    /// Writes an object without Pinion.
    pub fn put(&self, name: &str, content: &[u8]) {
        if self.s3.is_some() {
            return self.minio().put(&format!("p/{name}"), content);
        }
        let path = self.root().join(name);
        fs::create_dir_all(path.parent().expect("it is below the root")).expect("a directory");
        fs::write(self.path("new"), content).and_then(|()| fs::rename(self.path("new"), path)).expect("a file");
    }

    pub fn get(&self, name: &str) -> Option<Vec<u8>> {
        if self.s3.is_some() { self.minio().get(&format!("p/{name}")) } else { fs::read(self.root().join(name)).ok() }
    }

    pub fn delete(&self, name: &str) {
        match self.s3 {
            Some(_) => self.minio().delete(&format!("p/{name}")),
            None => fs::remove_file(self.root().join(name)).expect("a file"),
        }
    }
}

/// A counter of the origin `o`.
pub fn stat(client: &mut Connection, name: &str) -> u64 {
    let stats = info_field(client, "origin_o");
    let value = stats.split(',').find_map(|stat| stat.strip_prefix(name)?.strip_prefix('='));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {name} in {stats}"))
}

#[track_caller]
pub fn wait_for_stat(client: &mut Connection, name: &str, is_expected: impl Fn(u64) -> bool) {
    wait_until(name, || is_expected(stat(client, name)));
}

pub fn has_problem(client: &mut Connection, id: &str) -> bool {
    run(client, "PINION STATUS").contains(id)
}

/// Runs commands, and checks that each reply, as `run` shows it, contains its text.
#[track_caller]
pub fn check(client: &mut Connection, steps: &[(&str, &str)]) {
    for (command, expected) in steps {
        let reply = run(client, command);
        assert!(reply.contains(expected), "{command}: {reply}");
    }
}

/// The value of a key, read from the origin and not from the cache.
#[track_caller]
pub fn stored(client: &mut Connection, key: &str) -> Option<String> {
    assert_eq!(run(client, "FLUSHALL"), "ok");
    client.get(key).expect("GET")
}

pub fn check_reads(store: &Store) {
    let names = ["img/a b+é.png", "100%", "%2E%2E", "a#123", "q?a=b&c", "~tilde", "{tag}"];
    names.iter().for_each(|name| store.put(name, name.as_bytes()));
    let large = Vec::from_iter((0..3_000_000_u32).map(|at| (at % 251) as u8));
    [("empty", &[][..]), ("large", &large), ("huge", &[0; 3_000_001])].iter().for_each(|it| store.put(it.0, it.1));
    store.configure("max-object-bytes = 3000000");
    let server = store.server();
    let mut client = server.client();
    assert_eq!(client.mget::<_, Vec<String>>(&names.map(|name| format!("o:{name}"))).expect("MGET"), names);
    assert!(client.get::<_, Vec<u8>>("o:large").expect("GET") == large);
    check(
        &mut client,
        &[
            ("EXISTS o:empty o:missing o:img o:empty/below o:../root/empty o:/empty", "int(1)"),
            ("GET o:huge", "max-object-bytes"),
            (&format!("GET o:{}", "x".repeat(1025)), "too long"),
            ("SET o:empty x", "change it there"),
            ("DEL o:empty", "int(1)"),
            ("STRLEN o:empty", "int(0)"),
            ("EXISTS o:empty", "int(1)"),
        ],
    );
    exchange(&mut server.connect_memcached(), b"get o:100%\r\n", b"VALUE o:100% 0 4\r\n100%\r\nEND\r\n");
    assert!(store.check().unwrap().contains("origin o: ok, reads "));
}

pub fn check_writes(store: &Store) {
    store.configure("write = true");
    let (server, other) = (store.server(), store.server());
    let requests = "SET o:a 1\r\nGET o:a\r\nSET o:a 2\r\nDEL o:a o:none\r\nGET o:a\r\nDEL o:a\r\nSETEX o:a 900 3\r\n";
    exchange(&mut server.connect(), requests.as_bytes(), b"+OK\r\n$1\r\n1\r\n+OK\r\n:1\r\n$-1\r\n:0\r\n+OK\r\n");
    let requests = b"set o:m 0 900 1\r\nm\r\nset o:n 0 0 1\r\nn\r\ndelete o:n\r\ndelete o:n\r\n";
    exchange(&mut server.connect_memcached(), requests, b"STORED\r\nSTORED\r\nDELETED\r\nNOT_FOUND\r\n");
    let (mut client, mut reader) = (server.client(), other.client());
    for refused in ["EXPIRE o:a 5", "PERSIST o:a", "MSET o:a 1 o:b 2", "GETDEL o:a", "APPEND o:a x", "SET o:a 4 NX"] {
        check(&mut client, &[(refused, "only a plain SET or DEL")]);
    }
    check(
        &mut client,
        &[
            ("EVAL return(redis.call('del',KEYS[1])) 1 o:a", "only a plain SET or DEL"),
            ("SET o:a 4 EX 9223372036854775807", "invalid expire time"),
            ("SET o:past x PXAT 1", "ok"),
            ("SET o:soon x PX 300", "ok"),
            ("SET k v", "ok"),
            ("SET o:{k}b v", "ok"),
            ("UNLINK k o:{k}b o:past", "int(2)"),
        ],
    );
    for (key, value) in [("o:a", "3"), ("o:m", "m")] {
        assert_eq!(reader.get::<_, String>(key).expect("GET"), value);
        assert!((800..=900).contains(&reader.ttl::<_, i64>(key).expect("TTL")));
    }
    check(&mut reader, &[("EXISTS o:n o:past o:{k}b", "int(0)"), ("GET o:soon", "")]);
    [&mut reader, &mut client].into_iter().for_each(|client| wait_for_value(client, "o:soon", None));
    let long = [&b"o:"[..], &[b'x'; 600]].concat();
    let keys: [&[u8]; 9] =
        [b"o:..", b"o:../x", b"o:/x", b"o:x//y", b"o:x/", b"o:\0\r\n", b"o:\xff", b"o:.pinion/probe", &long];
    keys.iter().for_each(|key| client.set(key, key).expect("SET"));
    assert_eq!(reader.mget::<_, Vec<Vec<u8>>>(&keys).expect("MGET"), keys);
    assert!(!store.path("x").exists() && store.get("x").is_none());
    let checked = store.check().unwrap();
    assert!(checked.contains("writes through"));
    assert!([checked, server.stop()].iter().all(|text| text.contains("DEL and UNLINK permanently delete")));
}

pub fn check_immutable_writes(store: &Store) {
    store.configure("write = true, immutable = true, object = 'blobs/{name}.bin'");
    let server = store.server();
    let (ok, refused) = ("ok", "immutable");
    let steps = [("SET o:a 1", ok), ("SET o:a 1", ok), ("SET o:a 2", refused), ("DEL o:a", refused)];
    check(&mut server.client(), &steps);
    check(&mut server.client(), &[("SET o:b 1 EX 5", refused), ("GET o:b", "nil"), ("GET o:a", "\"1\"")]);
    assert_eq!(store.get("blobs/a.bin").as_deref(), Some(&b"1"[..]));
    assert!(!server.stop().contains("permanently delete"));
}

pub fn check_revalidation(store: &Store) {
    store.configure("ttl-s = 0.05, negative-ttl-s = 0.05");
    let value = "x".repeat(10_000);
    store.put("a", value.as_bytes());
    let server = store.server();
    let mut client = server.client();
    let mut read_until_confirmed = |count| {
        wait_until("the value is revalidated", || {
            assert!(client.get::<_, String>("o:a").expect("GET") == value);
            stat(&mut client, "not_modified") >= count
        });
        stat(&mut client, "read_bytes")
    };
    assert_eq!(read_until_confirmed(1), read_until_confirmed(4));
    store.put("a", b"new");
    wait_for_value(&mut client, "o:a", Some("new"));
    store.delete("a");
    wait_for_value(&mut client, "o:a", None);
}

/// Reads keys that do not exist, and returns how many requests that took.
pub fn requests_for_absent_keys(client: &mut Connection, prefix: &str, count: usize) -> u64 {
    let before = stat(client, "gets");
    let keys = Vec::from_iter((0..count).map(|number| format!("o:{prefix}{number}")));
    keys.chunks(100).for_each(|keys| assert_eq!(client.exists::<_, u32>(keys).expect("EXISTS"), 0));
    stat(client, "gets") - before
}

pub fn check_filter(store: &Store) {
    const COUNT: u64 = 1100;
    store.configure("write = true, only-writer = true, warm = 30, max-requests-per-second = 100000");
    let mut names = Vec::from_iter((0..COUNT).map(|number| format!("d{}/{number}", number % 7)));
    names.extend([" space ", "a&<b>", "é\u{85}\u{fffe}"].map(String::from));
    names.iter().for_each(|name| store.put(name, name.as_bytes()));
    let server = store.server();
    let mut client = server.client();
    wait_for_stat(&mut client, "fills", |count| count == 30);
    wait_for_stat(&mut client, "filter_bytes", |bytes| (COUNT * 12 / 8..=COUNT * 2).contains(&bytes));
    let request_count = requests_for_absent_keys(&mut client, "absent", 10_000);
    assert!(request_count <= 100 && stat(&mut client, "filter_saved") == 10_000 - request_count, "{request_count}");
    for names in names.chunks(100) {
        let keys = Vec::from_iter(names.iter().map(|name| format!("o:{name}")));
        assert_eq!(client.mget::<_, Vec<String>>(keys).expect("MGET"), names);
    }
    // The flush ends the lease of the write, so the read has a query of its own.
    let mut stream = server.connect();
    stream.write_all(b"SET o:../new v\r\nFLUSHALL\r\nGET o:../new\r\nPING\r\n").expect("the server reads");
    assert_eq!(read_until(&mut stream, b"PONG\r\n"), b"+OK\r\n+OK\r\n$1\r\nv\r\n+PONG\r\n");
    server.stop();
    let next = store.server();
    wait_for_stat(&mut next.client(), "filter_ready", |is_ready| is_ready == 1);
    assert_eq!(stored(&mut next.client(), "o:../new").as_deref(), Some("v"));
    assert!(!next.stop().contains("has a second writer"));
}

pub fn check_second_writer(store: &Store) {
    store.configure("write = true, only-writer = true");
    let first = store.server();
    wait_for_stat(&mut first.client(), "filter_ready", |is_ready| is_ready == 1);
    let second = store.server();
    for (writer, reader, key) in [(&second, &first, "o:a"), (&first, &second, "o:b")] {
        let mut reader = reader.client();
        wait_until("it is reported", || has_problem(&mut reader, "second-writer"));
        check(&mut writer.client(), &[(&format!("SET {key} v"), "ok")]);
        check(&mut reader, &[(&format!("GET {key}"), "\"v\"")]);
    }
    store.configure("only-writer = true, negative-ttl-s = 0.01");
    let mut server = store.server();
    wait_for_stat(&mut server.client(), "filter_ready", |is_ready| is_ready == 1);
    store.put("foreign", b"v");
    wait_for_value(&mut server.client(), "o:foreign", Some("v"));
    server.log_line("has a second writer");
}
