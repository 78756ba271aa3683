//! No name, error or argument adds a line or a field to an output that programs parse.

use std::fs;
use std::io::Write;
use std::path::Path;

use redis::{Connection, Value};
use settings::{Environment, HostLimits};
use testkit::{Server, free_port, path_text, query, read_until, run, wait_until, wait_until_loaded};

use crate::memcached_binary::packet;
use crate::observability::get;

/// What may end a line, a field or a quoted text, and bytes that are not UTF-8.
const BREAKS: [&[u8]; 12] =
    [b"\r\n", b"\n", b"\r", b" ", b",", b"\t", b"\0", b"\"", b"\\", b"\xc2\x85", b"\xe2\x80\xa8", b"\xff"];
const FORGED: &str = "forged";
/// Commands that store or report the text that replaces `?`.
const COMMANDS: [&str; 14] = [
    "CLIENT SETNAME ?",
    "CLIENT SETINFO LIB-NAME ?",
    "CLIENT SETINFO LIB-VER ?",
    "HELLO 2 SETNAME ?",
    "AUTH ? wrong",
    "ACL SETUSER ? on nopass +@all",
    "ACL SETUSER app on nopass +@all ~? &? +select|?",
    "EVAL return(redis.error_reply(ARGV[1])) 0 ?",
    "EVAL error(ARGV[1]) 0 ?",
    "SET ? v",
    "? ?",
    "REPLCONF ip-address ?",
    "AUTH ? any",
    "GET ?",
];

fn hostile(separator: &[u8]) -> Vec<u8> {
    [b"a", separator, FORGED.as_bytes(), b"=1"].concat()
}

fn send(client: &mut Connection, command: &str, text: &[u8]) -> bool {
    let mut request = redis::Cmd::new();
    command.split(' ').for_each(|word| _ = request.arg(Vec::from_iter(word.split('?').map(str::as_bytes)).join(text)));
    request.exec(client).is_ok()
}

/// Splits an output, and fails if any reader would find more lines.
#[track_caller]
fn lines<'t>(text: &'t str, end: &str) -> Vec<&'t str> {
    let lines = Vec::from_iter(text.split(end).filter(|line| !line.is_empty()));
    let has_break = |line: &&str| line.contains(|it: char| it.is_control() || it == '\u{2028}');
    assert!(!lines.iter().any(|line| line.starts_with(FORGED) || has_break(line)), "{text:?}");
    lines
}

#[track_caller]
fn check_fields(line: &str, separator: char) {
    assert!(line.split(separator).all(|field| field.contains('=') && !field.starts_with(FORGED)), "{line:?}");
}

fn check_outputs(server: &Server, admin: &mut Connection, http_port: u16) {
    for line in lines(&query::<String>(admin, "INFO everything"), "\r\n").iter().filter(|it| !it.starts_with("# ")) {
        let (name, value) = line.split_once(':').unwrap();
        assert!(!name.contains([' ', ',']), "{line}");
        if ["slave0", "errorstat_", "cmdstat_"].iter().any(|prefix| name.starts_with(prefix)) {
            check_fields(value, ',');
        }
    }
    lines(&query::<String>(admin, "CLIENT LIST"), "\n").iter().for_each(|line| check_fields(line, ' '));
    for entry in query::<Vec<Vec<Value>>>(admin, "ACL LOG 1000") {
        let field = entry.chunks(2).find(|pair| pair[0] == Value::BulkString(b"client-info".into())).unwrap();
        let Value::BulkString(client) = &field[1] else { panic!("{entry:?}") };
        lines(str::from_utf8(client).unwrap(), "\0").iter().for_each(|line| check_fields(line, ' '));
    }
    let users: Vec<String> = query(admin, "ACL LIST");
    assert_eq!(cache::Users::parse(&users.join("\n"), false).unwrap().lines(), users);
    if let Ok(nodes) = redis::cmd("CLUSTER").arg("NODES").query::<String>(admin) {
        assert_eq!((lines(&nodes, "\n").len(), cluster::View::parse(&nodes).unwrap().view.nodes().len()), (1, 1));
    }
    for (command, first) in [("", "STAT"), (" settings", "STAT"), (" conns", "STAT"), (" detail dump", "PREFIX")] {
        let mut stream = server.connect_memcached();
        write!(stream, "stats{command}\r\n").unwrap();
        let text = String::from_utf8_lossy(&read_until(&mut stream, b"END\r\n")).into_owned();
        let is_valid = |line: &&str| line.starts_with(first) && (first == "STAT" || line.split(' ').count() == 10);
        assert!(lines(&text, "\r\n").iter().all(|line| is_valid(line) || *line == "END"), "{text:?}");
    }
    let page = get(http_port, "/metrics");
    for line in lines(page.split_once("\r\n\r\n").unwrap().1, "\n").iter().filter(|line| !line.starts_with('#')) {
        assert!(line.rsplit_once(' ').unwrap().1.parse::<f64>().is_ok(), "{line}");
    }
}

/// Sets each setting that accepts `text`, and checks the file that CONFIG REWRITE makes of it.
fn try_settings(admin: &mut Connection, text: &[u8], file: &Path) {
    // A password would keep the other checks out.
    for setting in settings::Settings::TABLE.iter().filter(|setting| setting.name != "requirepass") {
        send(admin, &format!("CONFIG SET {} ?", setting.name), text);
    }
    assert_eq!(run(admin, "CONFIG REWRITE"), "ok");
    let host = HostLimits { memory_bytes: 8 << 30, clients_max: 20_000, cpus: 4 };
    let loaded = settings::load(["pinion".into(), file.into()], &Environment::default(), &settings::read_file, &host);
    let Ok(settings::Startup::Run(loaded)) = loaded else { panic!("{loaded:?}") };
    let [_, password]: [String; 2] = query::<Vec<String>>(admin, "CONFIG GET masterauth").try_into().unwrap();
    assert_eq!((loaded.settings.masterauth.expose().unwrap_or_default(), loaded.warnings), (&*password, Vec::new()));
}

#[test]
fn line_breaks_separators_and_invalid_text_stay_inside_their_fields() {
    for (name, content, is_cluster) in [("a.toml", "", true), ("a.conf", "maxmemory 64mb", false)] {
        let directory = tempfile::Builder::new().prefix("a forged=1\r\nforged:").tempdir().unwrap();
        let (file, socket) = (directory.path().join(name), directory.path().join("s"));
        fs::write(&file, content).unwrap();
        let (server, http_port) = Server::retry_if_port_in_use(|| {
            let (http_port, bus_port) = (free_port(), free_port().to_string());
            let http = format!("127.0.0.1:{http_port}");
            let flags = ["--config", path_text(&file), "--metrics-bind", &http, "--bind", "127.0.0.1"];
            let cluster = ["--cluster-enabled", if is_cluster { "yes" } else { "no" }, "--cluster-port", &bus_port];
            let flags = [&flags[..], &cluster, &["--unixsocket", path_text(&socket)]].concat();
            Ok((Server::try_start(free_port(), &flags)?, http_port))
        });
        let (mut admin, _by_socket) = (server.client(), std::os::unix::net::UnixStream::connect(&socket).unwrap());
        wait_until_loaded(&mut admin);
        run(&mut admin, "CLUSTER ADDSLOTSRANGE 0 16383");
        wait_until("keys are served", || run(&mut admin, "SET k v") == "ok");
        testkit::exchange(&mut server.connect_memcached(), b"stats detail on\r\n", b"OK\r\n");
        for text in BREAKS.map(hostile) {
            let (mut client, mut binary) = (server.client(), server.connect_memcached());
            COMMANDS.iter().for_each(|command| _ = send(&mut client, command, &text));
            binary.write_all(&packet(0, &format!("{}:k", String::from_utf8_lossy(&text)), b"", 0)).unwrap();
            std::io::Read::read_exact(&mut binary, &mut [0]).unwrap();
            try_settings(&mut admin, &text, &file);
            check_outputs(&server, &mut admin, http_port);
        }
    }
}
