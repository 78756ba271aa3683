//! Users on a single server: ACL files, the config file, both protocols, and replication.

use std::fs;
use std::io::Write;

use redis::Connection;
use testkit::{Server, exchange, path_text, query, read_to_close, run};

/// A connection that has logged in with `credentials`: a user and a password.
pub fn log_in(server: &Server, credentials: &str) -> Connection {
    let mut client = server.client();
    assert_eq!(run(&mut client, &format!("AUTH {credentials}")), "ok", "{credentials}");
    client
}

#[test]
fn a_user_is_confined_to_its_keys_on_every_core() {
    let server = Server::start(&["--user", "app on >pass ~app:* +@all -@dangerous"]);
    let mut clients = [(); 4].map(|()| log_in(&server, "app pass"));
    for (number, client) in clients.iter_mut().enumerate() {
        assert_eq!(run(client, &format!("MSET app:{number} 1 app:x 2 app:y 3")), "ok");
        for denied in ["GET other", "MGET app:x other", "RENAME app:x other", "EVAL return(1) 1 other"] {
            assert!(run(client, denied).contains("No permissions to access a key"), "{denied}");
        }
        assert!(run(client, "FLUSHALL").contains("User app has no permissions to run the 'flushall' command"));
    }
    let mut admin = server.client();
    assert_eq!(run(&mut admin, "ACL SETUSER app -get"), "ok");
    clients.iter_mut().for_each(|client| assert!(run(client, "GET app:x").contains("the 'get' command")));
    assert_eq!(query::<String>(&mut admin, "CLIENT LIST").matches(" user=app ").count(), 4);
    assert_eq!(testkit::info_field(&mut admin, "acl_access_denied_key"), "16");
}

#[test]
fn deleting_a_user_closes_its_connections_and_answers_the_caller_first() {
    let server = Server::start(&["--user", "app on nopass ~* &* +@all"]);
    let [mut caller, mut idle, mut blocked, mut subscriber] = [(); 4].map(|()| {
        let mut stream = server.connect();
        exchange(&mut stream, b"AUTH app any\r\n", b"+OK\r\n");
        stream
    });
    blocked.write_all(b"BLPOP list 0\r\n").unwrap();
    exchange(&mut subscriber, b"SUBSCRIBE c\r\n", b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n");
    testkit::wait_for_field(&mut server.client(), "blocked_clients", "1");
    exchange(&mut caller, b"ACL DELUSER app\r\n", b":1\r\n");
    assert_eq!(run(&mut server.client(), "RPUSH list element"), "int(1)");
    for stream in [&mut caller, &mut idle, &mut blocked, &mut subscriber] {
        assert_eq!(read_to_close(stream), b"");
    }
    assert_eq!(run(&mut server.client(), "LLEN list"), "int(1)");
}

#[test]
fn an_acl_file_is_loaded_and_saved_and_a_typo_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("users.acl");
    fs::write(&file, "user default off\nuser admin on >hush ~* &* +@all\n").unwrap();
    let flags = ["--aclfile", path_text(&file)];
    let server = Server::start(&flags);
    assert!(run(&mut server.client(), "PING").contains("NOAUTH"));
    let mut admin = log_in(&server, "admin hush");
    assert_eq!(run(&mut admin, "ACL SETUSER app on >hush2 (+get ~a)"), "ok");
    assert_eq!(run(&mut admin, "ACL SAVE"), "ok");
    let (saved, listed) = (fs::read_to_string(&file).unwrap(), query::<Vec<String>>(&mut admin, "ACL LIST"));
    assert!(saved.lines().eq(&listed) && !saved.contains("hush"), "{saved}");

    fs::write(&file, "user admin on >hush ~* &* +@all\nuser default on hush\n").unwrap();
    let expected = format!("{}:2: rule 2 of user default: Syntax error", file.display());
    assert!(run(&mut admin, "ACL LOAD").contains(&expected));
    assert_eq!(query::<Vec<String>>(&mut admin, "ACL LIST"), listed);
    let failure = Server::try_start(testkit::free_port(), &flags).err().expect("the file is refused");
    assert!(format!("{failure:?}").contains(&expected), "{failure:?}");

    fs::write(&file, saved).unwrap();
    assert_eq!(run(&mut admin, "ACL DELUSER app"), "int(1)");
    assert_eq!(run(&mut admin, "ACL LOAD"), "ok");
    assert_eq!(query::<Vec<String>>(&mut admin, "ACL LIST"), listed);
    assert!(!server.stop().contains("hush"));
}

#[test]
fn config_rewrite_saves_the_users() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("pinion.toml");
    fs::write(&file, "requirepass = 'secret'\nuser = ['old on >hush +ping']\n").unwrap();
    let server = Server::start(&["--config", path_text(&file)]);
    let mut admin = log_in(&server, "secret");
    for command in
        ["ACL SETUSER app on >hush ~a +get", "ACL DELUSER old", "CONFIG SET requirepass next", "CONFIG REWRITE"]
    {
        assert!(["ok", "int(1)"].contains(&run(&mut admin, command).as_str()), "{command}");
    }
    assert!(!run(&mut admin, "CONFIG GET *").contains("app on"));
    let listed: Vec<String> = query(&mut admin, "ACL LIST");
    server.stop();
    assert!(!fs::read_to_string(&file).unwrap().contains("hush"));
    let server = Server::start(&["--config", path_text(&file)]);
    assert_eq!(query::<Vec<String>>(&mut log_in(&server, "next"), "ACL LIST"), listed);
}

#[test]
fn the_command_line_accepts_what_config_rewrite_has_written() {
    for (name, content) in [("pinion.toml", ""), ("redis.conf", "bind 127.0.0.1")] {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(name);
        fs::write(&file, content).unwrap();
        let flags = ["--config", path_text(&file), "--user", "app on >hush", "--rename-command", "KEYS K"];
        for _ in 0..2 {
            assert_eq!(run(&mut Server::start(&flags).client(), "CONFIG REWRITE"), "ok");
        }
        // The flag would come back at the next start, and conflict with the password in the file.
        let password = directory.path().join("password");
        fs::write(&password, "secret").unwrap();
        let server = Server::start(&[&flags[..], &["--requirepass-file", path_text(&password)]].concat());
        let (mut admin, before) = (log_in(&server, "secret"), fs::read(&file).unwrap());
        assert_eq!(run(&mut admin, "CONFIG SET requirepass other"), "ok");
        let reply = run(&mut admin, "CONFIG REWRITE");
        assert!(reply.contains("command line would refuse") && fs::read(&file).unwrap() == before, "{reply}");
    }
}

#[test]
fn a_memcached_client_logs_in_as_a_user() {
    let server = Server::start(&["--requirepass", "secret", "--user", "app on >pass ~app:* %R~shared +@string"]);
    let mut admin = log_in(&server, "secret");
    assert_eq!(run(&mut admin, "SET shared 1"), "ok");
    let (mut stream, denied) = (server.connect_memcached(), b"CLIENT_ERROR access denied\r\n");
    exchange(&mut stream, b"set login 0 0 8\r\napp pass\r\n", b"STORED\r\n");
    exchange(&mut stream, b"set app:1 0 0 1\r\nv\r\n", b"STORED\r\n");
    for request in ["get app:1 other", "set shared 0 0 1\r\n2", "delete app:1", "flush_all", "mg b3RoZXI= b v"] {
        exchange(&mut stream, format!("{request}\r\n").as_bytes(), denied);
    }
    // A value that is too large would otherwise delete the old one.
    exchange(&mut stream, format!("set shared 0 0 2000000\r\n{}\r\n", "v".repeat(2_000_000)).as_bytes(), denied);
    exchange(&mut stream, b"set shared 0 0 1 noreply\r\n2\r\nget shared\r\n", b"VALUE shared 0 1\r\n1\r\nEND\r\n");
}

#[test]
fn a_replica_logs_in_with_masteruser_and_applies_writes_whatever_its_own_users_are() {
    let users = ["--user", "default off", "--user", "admin on >pass ~* +@all"];
    let primary = Server::start(&[&users[..], &["--user", "replica on >sync +psync +replconf +ping"]].concat());
    let address = format!("127.0.0.1 {}", primary.port);
    let replica = Server::start(
        &[&users[..], &["--replicaof", &address, "--masteruser", "replica", "--masterauth", "sync"]].concat(),
    );
    let mut reader = log_in(&replica, "admin pass");
    testkit::wait_for_field(&mut reader, "master_link_status", "up");
    assert_eq!(run(&mut log_in(&primary, "admin pass"), "SET k v"), "ok");
    testkit::wait_for_reply(&mut reader, "EXISTS k", |reply| reply == "int(1)");
}
