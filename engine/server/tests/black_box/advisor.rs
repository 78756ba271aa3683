//! PINION ADVISE and `pinion-ctl advise`.

use redis::Connection;
use status::advice::Advice;
use testkit::{Server, run, wait_until};

fn advice(client: &mut Connection) -> Advice {
    let json = redis::cmd("PINION").arg(&["ADVISE", "JSON"]).query::<String>(client);
    json.map(|json| serde_json::from_str(&json).unwrap()).unwrap_or_default()
}

#[test]
fn the_advice_follows_reads_writes_and_settings() {
    let server = Server::start(&["--maxmemory", "256mb", "--advisor-families", "tmp*"]);
    let (mut client, mut last) = (server.client(), Advice::default());
    wait_until("it warms up", || advice(&mut client).state == "warming");
    wait_until("it is ready", || {
        let mut batch = redis::pipe();
        for number in 0..500 {
            let [kept, deleted] = [format!("user:{number}:name"), format!("tmp-{number}")];
            batch.set_ex(&kept, "v", 1000).get(&kept).set(&deleted, "v").del(&deleted).get(&deleted);
        }
        batch.exec(&mut client).unwrap();
        last = advice(&mut client);
        last.state == "ready" && last.families.len() == 2 && last.families[0].keys > 0
    });
    let [user, deleted] = &last.families[..] else { unreachable!() };
    assert_eq!([&user.name, &deleted.name], ["user:*:name", "tmp*"]);
    assert!(user.hit_ratio == 1.0 && user.ttl_s.is_some_and(|ttl_s| ttl_s > 900.0), "{user:?}");
    assert!(deleted.hit_ratio < 0.01 && deleted.misses.invalidated > 0.5, "{deleted:?}");
    assert!(last.memory.len() == 13 && last.memory[6].bytes == 256 << 20, "{last:?}");
    assert!(run(&mut client, "PINION ADVISE").contains("Twice the memory would"));
    let mut ctl = std::process::Command::new(env!("CARGO_BIN_EXE_pinion-ctl"));
    let output = ctl.args(["-p", &server.port.to_string(), "-t", "30", "advise"]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("Hit ratio by maxmemory"), "{output:?}");
    let changes = [("CONFIG SET maxmemory 128mb", "warming"), ("CONFIG SET advisor no", "off")];
    for (command, state) in changes {
        assert_eq!(run(&mut client, command), "ok");
        wait_until(state, || advice(&mut client).state == state);
    }
}

#[test]
#[cfg(not(feature = "glommio"))]
fn a_replica_gives_no_advice() {
    let server = Server::start(&[]);
    let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", server.port)]);
    wait_until("a replica refers to its primary", || advice(&mut replica.client()).state == "replica");
}
