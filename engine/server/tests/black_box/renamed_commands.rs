//! `rename-command`: clients and scripts know only the new names, and the server's own links keep working.

use std::fs;

use testkit::{RedisServer, Server, exchange, free_port, path_text, query, run, wait_for_field, wait_for_reply};

use crate::cluster::{Member, join};

fn flags<'f>(more: &[&'f str]) -> Vec<&'f str> {
    let renames = [("FLUSHALL", ""), ("DEL", ""), ("CONFIG", "hush-config"), ("SET", "hush-set")];
    renames.into_iter().flat_map(|(old, new)| ["--rename-command", old, new]).chain(more.iter().copied()).collect()
}

#[test]
fn clients_and_scripts_know_only_the_new_names() {
    let server = Server::start(&flags(&["--slowlog-log-slower-than", "0"]));
    let (mut client, large) = (server.client(), "v".repeat(100_000));
    for (request, part) in [
        ("flushall async", "unknown command 'flushall', with args beginning with: 'async'"),
        (&format!("SET k {large}"), "unknown command 'SET'"),
        (&format!("HUSH-SET k {large}"), "ok"),
        ("hush-set k", "wrong number of arguments for 'set'"),
        ("MULTI", "ok"),
        ("FLUSHALL", "unknown command"),
        ("EXEC", "discarded"),
        ("STRLEN k", "int(100000)"),
        ("MULTI", "ok"),
        ("hush-set k v", "QUEUED"),
        ("EXEC", "[ok]"),
        ("hush-config GET maxclients", "maxclients"),
    ] {
        let reply = run(&mut client, request);
        assert!(reply.contains(part), "{request:.40}: {reply}");
    }
    for request in ["hush-config GET *", "hush-config GET rename-command", "SLOWLOG GET -1", "COMMAND", "INFO all"] {
        assert!(!run(&mut client, request).to_lowercase().contains("hush"), "{request}");
    }
    for (request, part) in [
        ("EVAL return(redis.call('flushall')) 0", "Unknown command called from script"),
        ("EVAL return(redis.call('hush-set',KEYS[1],1)) 1 k", "ok"),
        ("COMMAND INFO set flushall", "[nil, nil]"),
        ("COMMAND INFO hush-config|get", "config|get"),
        ("COMMAND GETKEYS hush-set the-key v", "the-key"),
        ("ACL SETUSER u +hush-set", "Unknown command"),
        ("ACL SETUSER u on nopass +set -flushall %R~*", "ok"),
        ("ACL DRYRUN u hush-set k v", "no permissions to access the"),
    ] {
        let reply = run(&mut client, request);
        assert!(reply.contains(part), "{request}: {reply}");
    }
    assert_eq!(query::<Vec<String>>(&mut client, "COMMAND LIST FILTERBY PATTERN flush*"), ["flushdb"]);
    for request in ["flush_all\r\n", "cache_memlimit 100\r\n", "delete k\r\n", "md k\r\n", "add a 0 0 1\r\nv\r\n"] {
        exchange(&mut server.connect_memcached(), request.as_bytes(), b"CLIENT_ERROR access denied\r\n");
    }
    exchange(&mut server.connect_memcached(), b"get a k\r\n", b"VALUE k 0 1\r\n1\r\nEND\r\n");
    assert_eq!(run(&mut client, "DBSIZE"), "int(1)");
    assert!(!server.stop().contains("hush"));
}

#[test]
fn config_rewrite_keeps_the_renames_of_the_file_and_the_flags() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("pinion.toml");
    fs::write(&file, "rename-command = ['KEYS \"\"']\n").unwrap();
    let config = ["--config", path_text(&file)];
    for flags in [flags(&config), flags(&config), config.to_vec()] {
        let server = Server::start(&flags);
        for request in ["KEYS *", "FLUSHALL"] {
            assert!(run(&mut server.client(), request).contains("unknown command"), "{request}");
        }
        assert_eq!(run(&mut server.client(), "hush-config REWRITE"), "ok");
    }
}

#[test]
fn replicas_and_the_aof_apply_renamed_and_disabled_commands() {
    let (directory, durable) = (tempfile::tempdir().unwrap(), flags(&["--appendonly", "yes"]));
    let (server, mut client) = Server::start_in(directory.path(), &durable);
    check_replica(server.port, &mut client);
    server.stop();
    let (_server, mut client) = Server::start_in(directory.path(), &durable);
    assert_eq!(query::<Vec<String>>(&mut client, "KEYS *"), ["kept"]);
}

#[test]
#[ignore = "needs redis-server 7.0 or later on the PATH"]
fn a_replica_follows_a_redis_primary_with_the_same_renames() {
    let directory = tempfile::tempdir().unwrap();
    let (primary, mut client) = RedisServer::start(directory.path(), &flags(&["--repl-diskless-sync-delay", "0"]));
    check_replica(primary.port, &mut client);
}

fn check_replica(port: u16, primary: &mut redis::Connection) {
    let replica = Server::start(&flags(&["--replicaof", "127.0.0.1", &port.to_string()]));
    let mut reader = replica.client();
    wait_for_field(&mut reader, "master_link_status", "up");
    for request in ["hush-set gone v EX 1000", "GETDEL gone", "hush-set kept v"] {
        query::<redis::Value>(primary, request);
    }
    wait_for_reply(&mut reader, "EXISTS kept", |reply| reply == "int(1)");
    assert_eq!(run(&mut reader, "DBSIZE"), "int(1)");
}

#[test]
fn nodes_forward_and_migrate_with_renamed_commands() {
    let members = [(); 2].map(|()| Member::start_with(&flags(&["--cluster-proxy", "yes"])));
    assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 8191"), "ok");
    assert_eq!(members[1].ask("CLUSTER ADDSLOTSRANGE 8192 16383"), "ok");
    join(&members);
    // The slot of k2 is 449.
    members[1].wait_for_reply("hush-set k2 v", |reply| reply == "ok");
    assert!(members[1].ask("SET k2 v").contains("unknown command"));
    assert_eq!(members[0].ask(&format!("PINION MOVE-SLOTS {} 449 449", members[1].id())), "ok");
    members[0].wait_for_reply("DBSIZE", |reply| reply == "int(0)");
    members[0].wait_for_reply("EXISTS k2", |reply| reply == "int(1)");

    let bus_port = free_port().to_string();
    let flags = ["--cluster-enabled", "yes", "--cluster-port", &bus_port, "--rename-command", "CLUSTER", ""];
    assert!(Server::try_start(free_port(), &flags).err().unwrap().stderr.contains("which a node needs to join"));
}
