//! MONITOR, which streams the commands of all clients as text.

use cache::dispatch::{Cache, monitor};
use interface::Call;
use interface::spec::{Spec, flag};
use protocol::Reply;

pub(crate) const MONITOR: Spec = Spec {
    name: "monitor",
    arity: 1,
    flags: flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE,
    summary: "Streams every command that the server runs, until RESET or disconnect.",
    ..Spec::PLAIN
};

pub(crate) fn monitor(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    monitor::start(cache, call.client);
    reply.ok();
}

#[cfg(test)]
mod tests {
    use cache::Effect;
    use rig::Rig;

    /// Returns the lines sent to monitors since the last call.
    fn take_lines(rig: &mut Rig) -> Vec<String> {
        let mut text = Vec::new();
        for effect in rig.cache().take_effects() {
            if let Effect::Send(_, bytes) = effect {
                text.extend_from_slice(&bytes);
            }
        }
        let text = String::from_utf8(text).expect("lines are text");
        text.split_terminator("\r\n").map(str::to_owned).collect()
    }

    #[test]
    fn a_monitor_sees_commands_and_their_clients() {
        let mut rig = Rig::new();
        rig.check(&[("MONITOR", "+OK")]);
        rig.switch_client();
        rig.check(&[
            ("SELECT 3", "+OK"),
            ("SET k 'a \"b\\\t\u{1}'", "+OK"),
            ("CONFIG GET port", "..."),
            ("FOO", "..."),
        ]);
        assert_eq!(
            take_lines(&mut rig),
            [
                "+1700000000.000000 [0 127.0.0.1:50002] \"SELECT\" \"3\"",
                "+1700000000.000000 [3 127.0.0.1:50002] \"SET\" \"k\" \"a \\\"b\\\\\\t\\x01\"",
            ],
            "administration and unknown commands are not shown"
        );
    }

    #[test]
    fn a_monitor_sees_a_transaction_at_exec_and_never_a_password() {
        let mut rig = Rig::new();
        rig.check(&[("MONITOR", "+OK"), ("MULTI", "+OK"), ("PING", "+QUEUED")]);
        assert_eq!(take_lines(&mut rig).len(), 1);
        rig.check(&[("EXEC", "[+PONG]"), ("AUTH default secret", "+OK"), ("HELLO 3 AUTH default secret", "...")]);
        let lines = take_lines(&mut rig);
        assert_eq!(lines.len(), 4);
        assert!(
            lines[0].ends_with("\"PING\"") && lines[1].ends_with("\"EXEC\""),
            "the queued command, then EXEC: {lines:?}"
        );
        assert!(lines[2].ends_with("\"AUTH\" \"(redacted)\" \"(redacted)\""), "{lines:?}");
        assert!(!lines.concat().contains("secret"));
    }

    #[test]
    fn a_monitor_sees_a_script_and_then_its_commands() {
        let mut rig = Rig::new();
        rig.check(&[("MONITOR", "+OK"), ("EVAL 'return redis.call(\"incr\", KEYS[1])' 1 k", ":1")]);
        let lines = take_lines(&mut rig);
        assert!(lines[0].contains("] \"EVAL\" \"return "), "{lines:?}");
        assert!(lines[1].ends_with(" [0 lua] \"incr\" \"k\"") && lines.len() == 2, "{lines:?}");
    }

    #[test]
    fn a_monitor_sees_the_clients_of_all_cores() {
        let mut rig = Rig::on_cores(3);
        let others = [1, 2, 3].map(|_| rig.switch_client());
        let [_, near, far] = [others[0], others[1], others[2]];
        let lines = |rig: &mut Rig| -> Vec<(u16, String)> {
            let sends = rig.node().effects().into_iter().filter_map(|(core, effect)| match effect {
                Effect::Send(_, bytes) => Some((core.0, String::from_utf8(bytes).expect("lines are text"))),
                _ => None,
            });
            sends.collect()
        };
        rig.switch_to(near);
        rig.check(&[("MONITOR", "+OK")]);
        rig.switch_to(far);
        rig.check(&[("SET key:1 v", "+OK"), ("MGET key:1 key:2 key:3", "...")]);
        let take_lines = lines(&mut rig);
        assert!(take_lines.iter().all(|(core, _)| *core == 1), "{take_lines:?}");
        let text: String = take_lines.into_iter().map(|(_, line)| line).collect();
        assert_eq!(text.matches("127.0.0.1:50003").count(), 2, "{text}");
        // Two monitors on different cores, then one, then none.
        rig.check(&[("MONITOR", "+OK")]);
        rig.switch_to(1);
        rig.check(&[("PING", "+PONG")]);
        assert_eq!(lines(&mut rig).iter().map(|(core, _)| *core).collect::<Vec<_>>(), [1, 2]);
        rig.switch_to(near);
        rig.check(&[("RESET", "+RESET"), ("PING", "+PONG")]);
        assert_eq!(lines(&mut rig).iter().map(|(core, _)| *core).collect::<Vec<_>>(), [2, 2]);
        rig.disconnect(far);
        rig.check(&[("PING", "+PONG")]);
        assert!(rig.node().effects().is_empty(), "no monitor is left");
    }

    /// Regression test: lines received from other cores were buffered without limit.
    #[test]
    fn lines_from_other_cores_are_bounded() {
        let mut rig = Rig::on_cores(3);
        rig.check(&[("MONITOR", "+OK")]);
        let line = [&[b'x'; 1000][..], b"\r\n"].concat();
        let cache = rig.node().cache(cache::CoreId(0));
        (0..10_000).for_each(|_| cache.receive_monitor_lines(&line));
        let bytes: usize = cache
            .take_effects()
            .iter()
            .map(|effect| match effect {
                Effect::Send(_, bytes) => bytes.len(),
                _ => 0,
            })
            .sum();
        assert!((1 << 20..(1 << 20) + 2000).contains(&bytes), "{bytes}");
        rig.check(&[("PING", "+PONG")]);
        let effects = rig.node().effects();
        let [(_, Effect::Send(_, lines))] = &effects[..] else { panic!("{effects:?}") };
        assert!(String::from_utf8_lossy(lines).contains("\"skipped\" \"8953\""), "{}", String::from_utf8_lossy(lines));
    }

    #[test]
    fn a_stopped_monitor_receives_nothing_more() {
        let mut rig = Rig::new();
        rig.check(&[("MONITOR", "+OK"), ("PING", "+PONG"), ("RESET", "+RESET"), ("PING", "+PONG")]);
        assert!(take_lines(&mut rig).is_empty(), "a line after +RESET would be mistaken for the next reply");
        rig.check(&[("MONITOR", "+OK"), ("PING", "+PONG")]);
        rig.reconnect();
        rig.check(&[("PING", "+PONG")]);
        assert!(take_lines(&mut rig).is_empty(), "pending lines are dropped too");
    }

    #[test]
    fn a_flood_is_sampled_and_skips_are_reported() {
        let mut rig = Rig::new();
        rig.check(&[("MONITOR", "+OK")]);
        for _ in 0..10_000 {
            rig.check(&[("PING", "+PONG")]);
        }
        assert_eq!(take_lines(&mut rig).len(), 4000);
        rig.advance_ms(1000);
        rig.check(&[("PING", "+PONG")]);
        let lines = take_lines(&mut rig);
        assert!(lines[0].ends_with("[0 pinion] \"monitor\" \"skipped\" \"6000\""), "{lines:?}");
        assert_eq!(lines.len(), 2);
    }

    /// Regression test: lines are not drained until EXEC finishes, so 4 MB of commands used 64 MB with four monitors.
    #[test]
    fn a_long_transaction_does_not_accumulate_lines() {
        // With three cores, each has less memory for queued commands.
        let mut rig = Rig::new().alone();
        for _ in 0..4 {
            rig.check(&[("MONITOR", "+OK")]);
            rig.switch_client();
        }
        rig.check(&[("MULTI", "+OK")]);
        let set = format!("SET k {}", "\u{1}".repeat(4000));
        for _ in 0..1000 {
            rig.check(&[(&set, "+QUEUED")]);
        }
        rig.check(&[("EXEC", "...")]);
        let lines = take_lines(&mut rig);
        let bytes: usize = lines.iter().map(String::len).sum();
        assert!((1 << 20..2 << 20).contains(&bytes), "{bytes}");
        rig.check(&[("PING", "+PONG")]);
        let (left_out, line_count) = (&take_lines(&mut rig)[0], lines.len() / 4);
        let skipped = 1002 - line_count;
        assert!(left_out.ends_with(&format!("\"skipped\" \"{skipped}\"")), "{left_out}, {line_count}");
    }

    #[test]
    fn output_resumes_as_the_line_budget_refills() {
        let mut rig = Rig::new();
        rig.check(&[("MONITOR", "+OK")]);
        let flood = |rig: &mut Rig, count| (0..count).for_each(|_| rig.check(&[("PING", "+PONG")]));
        flood(&mut rig, 4001);
        assert_eq!(take_lines(&mut rig).len(), 4000);
        rig.advance_ms(4);
        flood(&mut rig, 10);
        assert!(take_lines(&mut rig).is_empty(), "the budget covers only 80 lines");
        rig.advance_ms(1);
        flood(&mut rig, 101);
        let lines = take_lines(&mut rig);
        assert!(lines[0].ends_with("\"skipped\" \"11\""), "{lines:?}");
        assert_eq!(lines.len(), 101);
        rig.advance_ms(5);
        rig.check(&[("CONFIG RESETSTAT", "+OK")]);
        rig.advance_ms(1);
        flood(&mut rig, 1);
        assert!(take_lines(&mut rig)[0].ends_with("\"skipped\" \"1\""), "one command exceeded the budget");
        rig.switch_client();
        rig.check(&[("MONITOR", "+OK"), ("RESET", "+RESET")]);
        flood(&mut rig, 1);
        assert!(!take_lines(&mut rig).is_empty(), "the first one still monitors");
    }

    /// Regression test: EXEC's own line comes last, exceeded the budget again, and reset the count of skipped commands.
    #[test]
    fn commands_skipped_in_a_transaction_are_counted() {
        let mut rig = Rig::new();
        rig.check(&[("MONITOR", "+OK"), ("MULTI", "+OK")]);
        (0..5000).for_each(|_| rig.check(&[("PING", "+QUEUED")]));
        rig.check(&[("EXEC", "...")]);
        assert_eq!(take_lines(&mut rig).len(), 4000, "MULTI and 3999 of PING");
        rig.advance_ms(10);
        rig.check(&[("PING", "+PONG")]);
        let lines = take_lines(&mut rig);
        assert!(lines[0].ends_with("\"skipped\" \"1002\""), "{lines:?}");
    }

    #[test]
    fn line_length_is_bounded_for_any_argument_count() {
        let mut rig = Rig::new();
        rig.check(&[("MONITOR", "+OK")]);
        let monitor = rig.switch_client();
        let values: String = (0..100).map(|i| format!(" k{i} {}", "v".repeat(4000))).collect();
        rig.check(&[(&format!("MSET{values}"), "+OK")]);
        let effects = rig.cache().take_effects();
        let [cache::Effect::Send(client, line)] = &effects[..] else { panic!("one line: {effects:?}") };
        assert_eq!(*client, rig.client_index(monitor));
        assert!(line.len() < 128 * 1024, "{}", line.len());
        assert!(line.ends_with(b" more arguments)\r\n"));
    }
}
