//! A sender runs the requests for a sleeping core itself, and wakes that core for whatever else they cause.

use redis::Connection;
use testkit::{Server, exchange, info_field, run, wait_for_field, wait_until};

const FLAGS: [&str; 4] = ["--threads", "4", "--notify-keyspace-events", "Ex"];

fn counter(client: &mut Connection, name: &str) -> u64 {
    info_field(client, name).parse().unwrap()
}

/// Runs `commands` for 20 keys, one at a time.
fn run_for_keys(client: &mut Connection, commands: &[&str]) {
    for key in 0..20 {
        commands.iter().for_each(|command| _ = run(client, &command.replace('$', &format!("k{key}"))));
    }
}

#[test]
fn requests_and_transactions_need_no_wake_up_unless_the_setting_is_off() {
    let server = Server::start(&FLAGS);
    let client = &mut server.client();
    for commands in [&["INCR $"][..], &["MULTI", "INCR $", "EXEC"], &["MSET $ 1 {other}$ 2"]] {
        let before = counter(client, "pinion_stand_in_requests");
        wait_until("a stand-in has run the commands", || {
            run_for_keys(client, commands);
            counter(client, "pinion_stand_in_requests") > before + 20
        });
    }
    assert_eq!(run(client, "CONFIG SET stand-in no"), "ok");
    let before = counter(client, "pinion_stand_in_requests");
    run_for_keys(client, &["INCR $"]);
    assert_eq!(counter(client, "pinion_stand_in_requests"), before);
}

#[test]
fn a_short_script_runs_on_sleeping_cores_and_may_still_become_slow() {
    let server = Server::start(&[&FLAGS[..], &["--busy-reply-threshold", "50"]].concat());
    let script = "while(ARGV[1]=='1')do(type)(1)end;return(redis.call('INCR',KEYS[1]))";
    let mut client = server.client();
    for round in 1..=5 {
        for key in 0..20 {
            assert_eq!(run(&mut client, &format!("EVAL {script} 1 k{key} 0")), format!("int({round})"));
        }
    }
    let mut killer = server.client();
    for key in 0..8 {
        run(&mut client, &format!("EVAL {script} 1 k{key} 0"));
        std::thread::scope(|scope| {
            let slow = scope.spawn(|| run(&mut client, &format!("EVAL {script} 1 k{key} 1")));
            wait_until("the script is killed", || run(&mut killer, "SCRIPT KILL") == "ok");
            assert!(slow.join().unwrap().contains("killed"));
        });
        assert_eq!(run(&mut killer, &format!("INCR k{key}")), "int(7)");
    }
}

#[test]
fn the_owner_is_woken_for_expiry_and_for_blocked_clients() {
    let server = Server::start(&FLAGS);
    let (mut client, mut listener) = (server.client(), server.connect());
    let channel = "$22\r\n__keyevent@0__:expired\r\n";
    let subscribed = format!("*3\r\n$9\r\nsubscribe\r\n{channel}:1\r\n");
    exchange(&mut listener, b"SUBSCRIBE __keyevent@0__:expired\r\n", subscribed.as_bytes());
    for key in 0..8 {
        run(&mut client, &format!("SET k{key} v PX 5"));
        exchange(&mut listener, b"", format!("*3\r\n$7\r\nmessage\r\n{channel}$2\r\nk{key}\r\n").as_bytes());
        let mut worker = server.connect();
        exchange(&mut worker, format!("PING\r\nBLPOP q{key} 0\r\n").as_bytes(), b"+PONG\r\n");
        wait_for_field(&mut client, "blocked_clients", "1");
        run(&mut client, &format!("RPUSH q{key} job"));
        exchange(&mut worker, b"", format!("*2\r\n$2\r\nq{key}\r\n$3\r\njob\r\n").as_bytes());
    }
}
