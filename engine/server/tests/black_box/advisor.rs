//! PINION ADVISE, eviction tuning, `pinion-ctl advise` and `pinion-ctl plan`.

use redis::Connection;
use status::advice::Advice;
use testkit::{Server, path_text, query, run, wait_until};

fn advice(client: &mut Connection) -> Advice {
    let json = redis::cmd("PINION").arg(&["ADVISE", "JSON"]).query::<String>(client);
    json.map(|json| serde_json::from_str(&json).unwrap()).unwrap_or_default()
}

/// Runs `pinion-ctl`, and returns its exit code and all that it has printed.
fn ctl(port: u16, arguments: &str) -> (i32, String) {
    let mut ctl = std::process::Command::new(env!("CARGO_BIN_EXE_pinion-ctl"));
    let output = ctl.args(["-p", &port.to_string(), "-t", "30"]).args(arguments.split(' ')).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[track_caller]
fn check_ctl(port: u16, arguments: &str, code: i32, text: &str) {
    let output = ctl(port, arguments);
    assert!(output.0 == code && output.1.contains(text), "{arguments}: {output:?}");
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
    check_ctl(server.port, "advise", 0, "Hit ratio by maxmemory");
    check_ctl(server.port, "plan --rate 1k", 0, "Pinion: 1 x c7g.medium");
    check_ctl(server.port, "plan --hit-ratio 99", 3, "lower --hit-ratio");
    let changes = [("CONFIG SET maxmemory 128mb", "warming"), ("CONFIG SET advisor no", "off")];
    for (command, state) in changes {
        assert_eq!(run(&mut client, command), "ok");
        wait_until(state, || advice(&mut client).state == state);
    }
    check_ctl(server.port, "plan", 3, "The advisor is off");
}

#[test]
fn a_replica_gives_no_advice() {
    let server = Server::start(&[]);
    let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", server.port)]);
    wait_until("a replica refers to its primary", || advice(&mut replica.client()).state == "replica");
}

#[test]
fn eviction_adopts_parameters_that_hit_more() {
    let server = Server::start(&["--maxmemory", "64mb"]);
    let (mut client, mut next, value) = (server.client(), 0, "x".repeat(1500));
    // Stores 500 new keys, and reads each of them again after `delay` others. Returns the hits.
    let mut play = |client: &mut Connection, delay: usize| {
        let (mut reads, mut fills) = (redis::pipe(), redis::pipe());
        let keys = Vec::from_iter((next..next + 500).flat_map(|key: usize| [key, key.saturating_sub(delay)]));
        next += 500;
        keys.iter().for_each(|key| _ = reads.strlen(key));
        let missed = keys.iter().zip(reads.query::<Vec<usize>>(client).unwrap()).filter(|(_, len)| *len == 0);
        let miss_count = missed.map(|(key, _)| _ = fills.set(key, &value)).count();
        fills.exec(client).unwrap();
        keys.len() - miss_count
    };
    wait_until("memory is full", || {
        play(&mut client, 0);
        testkit::info_field(&mut client, "evicted_keys") != "0"
    });
    // That is too long for the default small queue.
    let delay = query::<usize>(&mut client, "DBSIZE") / 6;
    let is_tuned = (0..40).any(|_| {
        let (before, hits) = (advice(&mut client).observed_s, (0..10).map(|_| play(&mut client, delay)).max());
        // The advisor has the lowest priority, and would drop most samples of a load without pauses.
        wait_until("the advisor has run", || advice(&mut client).observed_s > before);
        hits > Some(450) && advice(&mut client).tuning.is_some()
    });
    assert!(is_tuned, "the second reads still miss: {:?}", advice(&mut client));
    assert_eq!(run(&mut client, "CONFIG SET eviction-tuning no"), "ok");
    wait_until("the default is back", || {
        let advice = advice(&mut client);
        !advice.state.is_empty() && advice.tuning.is_none()
    });
}

#[test]
fn a_cluster_has_one_advice() {
    let members = crate::cluster::primaries([0..=8191, 8192..=16383]);
    let warm_up = |at: usize, tag: &str| {
        let (mut client, mut batch) = (members[at].server.client(), redis::pipe());
        (0..500).for_each(|number| _ = batch.get(format!("{{{tag}}}:{number}")));
        wait_until("it is ready", || batch.exec(&mut client).is_ok() && advice(&mut client).state == "ready");
    };
    warm_up(0, "b");
    members[1].wait_for_reply("PINION ADVISE", |advice| advice.contains("On 1 of the 2 primaries"));
    check_ctl(members[1].server.port, "advise", 1, "is left out. The advisor is still warming up");
    warm_up(1, "a");
    members[0].wait_for_reply("PINION ADVISE", |advice| advice.contains("On all 2 primaries"));
    check_ctl(members[1].server.port, "advise", 0, "2 of 2 primaries together");
    let [own, merged] = ["advise --node --json", "advise --json"].map(|arguments| {
        let json: serde_json::Value = serde_json::from_str(&ctl(members[0].server.port, arguments).1).unwrap();
        json["advice"]["maxmemory"].as_u64().unwrap()
    });
    assert_eq!(merged, 2 * own);
}

#[test]
fn a_plan_needs_no_server_and_follows_the_prices() {
    let directory = tempfile::tempdir().unwrap();
    let [prices, page] = ["prices.toml", "plan.html"].map(|name| directory.path().join(name));
    let load = "plan --rate 100k --data 2tb --hit-ratio 97 --zones 3";
    check_ctl(1, load, 0, "would wait for the SSD");
    let table = ctl(1, "plan --print-prices").1.replacen("licence_per_node = 0", "licence_per_node = 9000", 1);
    std::fs::write(&prices, format!("\u{feff}{}", table.replace("\"Pinion\"", "\"<b>\"").replace('\n', "\r\n")))
        .unwrap();
    let arguments = format!("{load} --prices {} --html {}", path_text(&prices), path_text(&page));
    check_ctl(1, &arguments, 0, "is cheaper than <b>");
    assert!(std::fs::read_to_string(&page).unwrap().contains("is cheaper than &lt;b>"));
    check_ctl(1, &format!("{load} --prices {}", path_text(&page)), 3, "plan.html: line 1: ");
    check_ctl(1, "plan --rate 1k --data 1gb --hit-ratio 0.95", 3, "give a percentage");
    check_ctl(1, "plan --rate 1k --data 9000tb", 3, "no cluster of up to 1,000 nodes");
}
