//! No request waits for an account to which it adds nothing, and none waits forever for a wake-up that was lost.

use std::collections::BTreeSet;

use cache::{Account, CacheSettings};
use pinion_sim::large::{self, LargeServer, Meter, Request, Size, ValueType};
use pinion_sim::prompt;
use pinion_sim::time::VirtualTime;
use uring::Wait;

/// The strings count as large values, which the account of removed values is about.
const SIZE: Size = Size { elements: 20, string_bytes: 40_000 };
const METER: Meter = Meter { read: || 0, stopwatch: || 0, after_tick: || false };

/// True if a command adds to an account. A message adds to that of messages only through a subscriber who lags.
fn adds_to(account: Account, command: &str, flags: &[String]) -> bool {
    // PFCOUNT stores its result in the value.
    let writes = flags.iter().any(|flag| flag == "write") || command == "pfcount";
    match account {
        Account::Snapshot => writes,
        Account::Replication => writes || command.ends_with("publish"),
        Account::Links => command == "publish",
        Account::Requests
        | Account::Replies
        | Account::Messages
        | Account::RemovedValues
        | Account::Pending
        | Account::Subscriptions
        | Account::Tracking
        | Account::Logs
        | Account::Spares
        | Account::Connections
        | Account::Metadata
        | Account::Ssd
        | Account::Scripts => false,
    }
}

#[test]
fn a_full_account_delays_exactly_the_commands_that_add_to_it() {
    let mut server = LargeServer::new(2, SIZE, METER);
    let (mut seen, mut wrong) = (BTreeSet::new(), BTreeSet::new());
    for (value_type, request) in large::all_requests(&mut server) {
        let is_first = value_type == ValueType::String && seen.insert((request.command.clone(), false));
        let is_new = !seen.contains(&(request.command.clone(), true));
        // Each command runs on a large string, and in the first form that succeeds.
        if !(is_new && server.measure(&request, value_type).is_some() && seen.insert((request.command.clone(), true))
            || is_first)
        {
            continue;
        }
        let flags = large::flags_of(&mut server, &request.command);
        let transaction = [Request::parse("MULTI"), request.clone(), Request::parse("EXEC")];
        for account in Account::ALL {
            let waits = server.waits_while_full(account, &transaction[1..2], value_type);
            let adds = adds_to(account, &request.command, &flags);
            let is_upload = account == Account::Requests && request.to_string().contains("<payload>");
            if waits != adds && !is_upload || !adds && server.waits_while_full(account, &transaction, value_type) {
                wrong.insert(format!("{request} with {} full: waits {waits}", account.name()));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(seen.iter().filter(|(_, has_succeeded)| *has_succeeded).count() >= 300);
}

#[test]
fn a_script_waits_only_after_it_has_added_to_the_account() {
    for account in [Account::Snapshot, Account::Replication, Account::Links] {
        let mut server = LargeServer::new(2, SIZE, METER);
        for (call, adds) in [
            ("'STRLEN',KEYS[1]", false),
            ("'APPEND',KEYS[1],''", account != Account::Links),
            ("'PUBLISH','news','text'", account != Account::Snapshot),
        ] {
            let script = [Request::parse(&format!("EVAL redis.call({call}) 1 a"))];
            let waits = [(); 2].map(|()| server.waits_while_full(account, &script, ValueType::String));
            assert_eq!(waits, [false, adds], "{call} with {account:?} full");
        }
    }
}

#[test]
fn the_sweep_restarts_and_counts_only_a_connection_whose_wake_up_was_lost() {
    let time = VirtualTime::default();
    time.pass(1_000_000);
    let mut core = prompt::cores(mesh::mesh(1), &CacheSettings::default(), &time).remove(0);
    core.core().progress.is_fatal = false;
    let run = |core: &mut prompt::PromptCore| {
        for _ in 0..60 {
            core.tick(Wait::No).expect("the tick succeeds");
            core.ring().complete_sends();
            time.pass(50_000);
        }
        (std::mem::take(&mut core.ring().wires[0].output), core.core().counters.progress_restarts)
    };
    run(&mut core);
    core.ring().connect(0);
    for is_lost in [false, true] {
        core.core().cache.set_paused_for_shutdown(true);
        run(&mut core);
        assert!(core.ring().arrive_some(0, b"SET k v\r\nGET k\r\n") > 0);
        assert_eq!(run(&mut core), (Vec::new(), 0));
        core.core().cache.set_paused_for_shutdown(false);
        if is_lost {
            core.core().cache.waits.take_due();
        }
        assert_eq!(run(&mut core), (b"+OK\r\n$1\r\nv\r\n".to_vec(), u64::from(is_lost)));
    }
}
