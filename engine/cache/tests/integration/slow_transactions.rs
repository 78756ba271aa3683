//! Transactions that are suspended for a slow script or for the SSD.

use rig::Rig;

use cache::{CoreId, ScriptState};

const TRANSFER: &str =
    "EVAL 'redis.call([[decrby]], [[from]], 10) for i = 1, 1e6 do end return redis.call([[incrby]], [[to]], 10)' 0";
const ENDLESS: &str = "EVAL 'while true do end' 0";
const TIMED_OUT: &str = "TRYAGAIN A key could not be read from the SSD in time";

/// A rig in which every loop of a script exceeds `busy-reply-threshold`.
fn impatient() -> Rig {
    let mut rig = Rig::new();
    rig.check(&[("CONFIG SET busy-reply-threshold 1", "+OK"), ("MSET from 100 to 0", "+OK")]);
    rig.use_stopwatch(1_000_000);
    rig
}

fn queue(rig: &mut Rig, commands: &[&str]) {
    rig.check(&[("MULTI", "+OK")]);
    commands.iter().for_each(|command| rig.check(&[(command, "+QUEUED")]));
}

/// The commands that the single core has propagated since the last call.
fn propagated(rig: &mut Rig) -> Vec<String> {
    let bytes = rig.cache().shards.take_journal(Vec::new).map(|chunk| chunk.bytes).unwrap_or_default();
    let text = String::from_utf8(bytes).expect("the commands are text");
    text.split('*').skip(1).map(|request| request.lines().nth(2).expect("a name").to_owned()).collect()
}

#[test]
fn a_transaction_with_slow_scripts_runs_to_its_end() {
    let mut rig = impatient();
    queue(&mut rig, &["INCR n", TRANSFER, "BLPOP none 0", TRANSFER, "SELECT 1", "INCR n", "SLOWLOG RESET"]);
    rig.check(&[("EXEC", "[:1 :10 nil :20 +OK :1 +OK]"), ("SELECT 0", "+OK")]);
    rig.check(&[("MGET from to", "['80' '20']")]);
}

#[test]
fn a_script_in_a_transaction_can_query_other_cores() {
    let mut rig = Rig::new();
    queue(&mut rig, &["SET k 1", "EVAL 'return redis.call([[info]], [[keyspace]]):match([[keys=%d]])' 0", "DEL k"]);
    rig.check(&[("EXEC", "[+OK 'keys=1' :1]")]);
}

#[test]
fn a_suspended_transaction_is_propagated_whole_even_after_its_client_disconnects() {
    let mut rig = impatient().alone();
    rig.cache().shards.begin_journal();
    queue(&mut rig, &["SET a 1 PX 5", TRANSFER, "SUBSCRIBE channel", "RENAME a b"]);
    drop(rig.begin("EXEC"));
    rig.reconnect();
    assert_eq!(rig.cache().client_count(), 1);
    rig.advance_ms(3);
    while rig.cache().scripts.has_slow_script() {
        assert!(rig.run("GET from").starts_with("-BUSY"));
        assert_eq!(propagated(&mut rig), [""; 0]);
        rig.cache().resume_script();
    }
    let commands = propagated(&mut rig);
    assert_eq!((commands.len(), &commands[0][..], &commands[5][..]), (6, "MULTI", "EXEC"), "{commands:?}");
    rig.check(&[("MGET from to b", "['90' '10' '1']"), ("PUBLISH channel text", ":0")]);
    assert!(!rig.cache().shards.memory().is_in_operation());
}

#[test]
fn no_key_expires_while_a_transaction_is_suspended() {
    let mut rig = impatient().alone();
    queue(&mut rig, &["SET brief 1 PX 5", TRANSFER, "PTTL brief"]);
    let mut exec = rig.begin("EXEC");
    rig.advance_ms(10);
    assert_eq!(rig.resume(&mut exec).as_deref(), Some("[+OK :10 :5]"));
}

#[test]
fn script_kill_ends_only_a_script_that_has_not_written_and_not_its_transaction() {
    for (script, answer, result) in [(ENDLESS, "+OK", "-ERR Script killed by user"), (TRANSFER, "-UNKILLABLE", ":10")] {
        let mut rig = impatient().alone();
        queue(&mut rig, &["INCR n", script, "INCR n"]);
        let mut exec = rig.begin("EXEC");
        let client = rig.switch_client();
        assert!(rig.run("SCRIPT KILL").starts_with(answer));
        rig.switch_to(client);
        let reply = rig.resume(&mut exec).expect("the transaction has ended");
        assert!(reply.starts_with(&format!("[:1 {result}")) && reply.ends_with(" :2]"), "{reply}");
    }
}

/// SCRIPT KILL promises that the script has changed nothing, also if it was about to.
#[test]
fn a_killed_script_does_not_run_the_write_that_it_was_waiting_for() {
    let mut rig = Rig::on_cores(3);
    rig.check(&[("CONFIG SET busy-reply-threshold 1", "+OK")]);
    let mut script = rig.begin("EVAL 'redis.call([[mset]], 1, 1, 2, 2, 3, 3, 4, 4) redis.call([[set]], 5, 5)' 0");
    rig.node().cache(CoreId(0)).scripts.kill(false);
    assert!(rig.resume(&mut script).is_some_and(|reply| reply.starts_with("-ERR Script killed by user")));
    rig.check(&[("DBSIZE", ":0")]);
}

#[test]
fn a_transaction_waits_for_keys_that_it_could_not_fetch_in_advance() {
    let mut rig = Rig::on_disk();
    rig.node().keep_in_memory();
    let demote = |rig: &mut Rig| {
        rig.check(&[("PINION DEMOTE k", ":1")]);
        rig.maintain();
        rig.cache().shards.observers.write_tiers();
        rig.node().settle_disk();
        rig.maintain();
        assert_eq!(rig.cache().shards.key_count(), 0);
    };
    rig.check(&[("SET k 100", "+OK")]);
    demote(&mut rig);
    queue(&mut rig, &["EVAL 'return redis.call([[incr]], [[k]])' 0", "GET k"]);
    rig.check(&[("EXEC", "[:101 '101']")]);
    demote(&mut rig);
    // EXEC does not foresee that a script changes the database of the commands after it.
    rig.check(&[("SELECT 1", "+OK")]);
    queue(&mut rig, &["EVAL 'return redis.call([[swapdb]], 0, 1)' 0", "INCR k"]);
    rig.check(&[("EXEC", "[+OK :102]")]);
}

#[test]
fn a_script_or_transaction_whose_keys_cannot_be_read_is_refused_whole() {
    let mut rig = Rig::on_disk();
    rig.check(&[("SET k 100", "+OK"), ("GET other", "nil")]);
    rig.node().set_hung(true);
    queue(&mut rig, &["SET other 1", "INCR k"]);
    rig.check(&[
        ("EXEC", &format!("-EXECABORT Transaction discarded because of: {TIMED_OUT}")),
        ("EVAL 'redis.call([[set]], [[other]], 1) redis.call([[incr]], KEYS[1])' 1 k", &format!("-{TIMED_OUT}")),
    ]);
    rig.node().set_hung(false);
    rig.check(&[("MGET k other", "['100' nil]")]);
}

#[test]
fn a_script_that_has_written_outlasts_a_disk_timeout() {
    let mut rig = Rig::on_disk();
    rig.check(&[("MSET from 100 to 50", "+OK"), ("GET other", "nil")]);
    rig.node().set_hung(true);
    let mut script = rig.begin("EVAL 'redis.call([[set]], [[from]], 90) return redis.call([[incr]], [[to]])' 0");
    for _ in 0..3 {
        rig.node().settle_disk();
        rig.advance_ms(rig::disk::TIMEOUT_US / 1000 + 1);
        assert_eq!(rig.cache().resume_script(), ScriptState::More);
    }
    rig.node().set_hung(false);
    assert_eq!(rig.resume(&mut script).as_deref(), Some(":51"));
}

#[test]
fn a_reply_is_kept_while_other_slow_scripts_and_transactions_end() {
    let mut rig = impatient();
    let ended = [(false, ":10"), (false, ":20"), (true, "[:30]"), (true, "[:40]")].map(|(is_queued, reply)| {
        if is_queued {
            queue(&mut rig, &[TRANSFER]);
        }
        let waiting = rig.begin(if is_queued { "EXEC" } else { TRANSFER });
        while rig.cache().resume_script() != ScriptState::Over {}
        (rig.switch_client(), waiting, reply)
    });
    for (client, mut waiting, reply) in ended {
        rig.switch_to(client);
        assert_eq!(rig.resume(&mut waiting).as_deref(), Some(reply));
    }
}

#[test]
fn the_timeouts_of_one_script_add_up_to_twice_the_first() {
    let mut rig = Rig::on_disk();
    rig.check(&[("SET k 1", "+OK"), ("GET other", "nil")]);
    rig.node().set_hung(true);
    let _script =
        rig.begin("EVAL 'redis.call([[set]], [[other]], 1) for i = 1, 10 do redis.pcall([[get]], [[k]]) end' 0");
    let is_running = |_: &u32| {
        rig.node().settle_disk();
        rig.advance_ms(rig::disk::TIMEOUT_US / 1000 + 1);
        rig.cache().resume_script() != ScriptState::Over
    };
    let timeouts = (0..200).take_while(is_running).count();
    assert!((30..40).contains(&timeouts), "{timeouts}");
}

#[test]
fn a_transaction_with_a_script_and_replicaof_is_refused() {
    let mut rig = Rig::new();
    queue(&mut rig, &["SET k 1", ENDLESS, "REPLICAOF NO ONE"]);
    assert!(rig.replies("EXEC").iter().all(|reply| reply.ends_with("both a script and REPLICAOF")));
    rig.check(&[("GET k", "nil")]);
}
