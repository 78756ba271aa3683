//! Byte-exact memcached exchanges, mixed with RESP commands on the same items.

use protocol::ArgBuffer;
use protocol::memcache::{Assembler, FedState, Limits, Parsed, parse};
use rig::{Node, Rig, Written};

/// A rig with an additional memcached client.
struct Text {
    rig: Rig,
    client: usize,
    limits: Limits,
}

impl Text {
    fn new() -> Text {
        Text::with(&[])
    }

    /// With a single core.
    fn alone() -> Text {
        Text::of(Rig::new().alone())
    }

    /// With `core_count` cores.
    fn on_cores(core_count: usize) -> Text {
        Text::of(Rig::on_cores(core_count))
    }

    fn with(settings: &[(&str, &str)]) -> Text {
        Text::of(Rig::with(settings))
    }

    fn of(mut rig: Rig) -> Text {
        let own = rig.switch_client();
        let client = rig.switch_to(own);
        Text { rig, client, limits: Limits::default() }
    }

    /// The response to `input`, which may contain several requests. ` CLOSED` is appended if the connection closes.
    fn run(&mut self, input: &[u8]) -> String {
        self.answers(input).swap_remove(0)
    }

    /// The response of every node.
    fn answers(&mut self, input: &[u8]) -> Vec<String> {
        let own = self.rig.switch_to(self.client);
        let answers = self.rig.on_each(|node| answer(node, input, &self.limits));
        self.rig.switch_to(own);
        answers
    }

    /// Runs the requests and compares the responses; `|` stands for CRLF, and `...` matches anything. Requests that
    /// start with `RESP ` go to the rig's own client.
    #[track_caller]
    fn check(&mut self, exchanges: &[(&str, &str)]) {
        for (request, expected) in exchanges {
            match request.strip_prefix("RESP ") {
                Some(command) => self.rig.check(&[(command, expected)]),
                None => {
                    let answers = self.answers(request.replace('|', "\r\n").as_bytes());
                    for (found, node) in answers.iter().zip(0..) {
                        assert!(*expected == "..." || found == expected, "{found} to {request:.100} of node {node}");
                    }
                }
            }
        }
    }
}

fn answer(node: &mut Node, input: &[u8], limits: &Limits) -> String {
    let (mut written, mut buffer) = (Written::default(), ArgBuffer::new());
    let (mut rest, mut assembler, mut closed) = (input, Assembler::new(), false);
    while !rest.is_empty() && !closed {
        let mut args = Vec::new();
        if assembler.is_idle()
            && let Parsed::Request { consumed, .. } = parse(rest, limits, &mut args)
        {
            closed = node.run_memcache(protocol::Request::new(&args), &mut written);
            rest = &rest[consumed..];
            continue;
        }
        let fed = assembler.feed(rest, limits).expect("tests send short lines");
        rest = &rest[fed.consumed..];
        if fed.state == FedState::Complete {
            assembler.with_request(&mut buffer, |request| match assembler.fault() {
                Some(fault) => node.refuse_memcache(fault, request, &mut written),
                None => closed = node.run_memcache(request, &mut written),
            });
            assembler.clear();
        }
    }
    let wire = rig::on_the_wire(&written.bytes, &written.splices);
    let text = String::from_utf8_lossy(&wire).replace("\r\n", "|");
    if closed { format!("{text} CLOSED") } else { text }
}

#[track_caller]
fn check(exchanges: &[(&str, &str)]) {
    Text::new().check(exchanges);
}

#[test]
fn values_are_stored_and_retrieved() {
    check(&[
        ("get k|", "END|"),
        ("set k 5 0 2|ab|", "STORED|"),
        ("get k|", "VALUE k 5 2|ab|END|"),
        ("get none k none k|", "VALUE k 5 2|ab|VALUE k 5 2|ab|END|"),
        ("set empty 4294967295 0 0||", "STORED|"),
        ("get empty|", "VALUE empty 4294967295 0||END|"),
        ("add k 0 0 1|x|", "NOT_STORED|"),
        ("add new 0 0 1|x|", "STORED|"),
        ("replace none 0 0 1|x|", "NOT_STORED|"),
        ("replace k 7 0 1|y|", "STORED|"),
        ("get k|", "VALUE k 7 1|y|END|"),
        ("delete k|", "DELETED|"),
        ("delete k|", "NOT_FOUND|"),
        ("delete k 0|", "NOT_FOUND|"),
        ("delete a b c d e|", "CLIENT_ERROR bad command line format|"),
    ]);
}

#[test]
fn append_and_prepend_keep_flags_and_ttl() {
    let mut text = Text::new();
    text.check(&[
        ("append k 0 0 1|x|", "NOT_STORED|"),
        ("prepend k 0 0 1|x|", "NOT_STORED|"),
        ("set k 9 10 1|b|", "STORED|"),
        ("append k 1 0 2|cd|", "STORED|"),
        ("prepend k 1 0 1|a|", "STORED|"),
        ("get k|", "VALUE k 9 4|abcd|END|"),
        ("RESP TTL k", ":10"),
    ]);
    let half = "x".repeat(9000);
    text.check(&[
        (&format!("set k 0 0 9000|{half}|"), "STORED|"),
        (&format!("append k 0 0 9000|{half}|"), "STORED|"),
        ("get k|", &format!("VALUE k 0 18000|{half}{half}|END|")),
    ]);
    let mut small = Text::new();
    small.rig.cache().settings.memcached_item_size_max = 1024;
    let most = "x".repeat(1000);
    small.check(&[
        (&format!("set k 0 0 1000|{most}|"), "STORED|"),
        (&format!("append k 0 0 1000|{most}|"), "NOT_STORED|"),
    ]);
}

#[test]
fn a_cas_number_holds_until_the_next_write_of_either_protocol() {
    // CAS values are per core.
    Text::alone().check(&[
        ("cas k 0 0 1 1|x|", "NOT_FOUND|"),
        ("set k 3 0 1|a|", "STORED|"),
        ("cas k 0 0 1 1|x|", "EXISTS|"),
        ("gets k|", "VALUE k 3 1 1|a|END|"),
        ("gets k|", "VALUE k 3 1 1|a|END|"),
        ("get k|", "VALUE k 3 1|a|END|"),
        ("touch k 100|", "TOUCHED|"),
        ("RESP PERSIST k", ":1"),
        ("gets k|", "VALUE k 3 1 1|a|END|"),
        ("cas k 4 0 1 2|x|", "EXISTS|"),
        ("cas k 4 0 1 1|b|", "STORED|"),
        ("cas k 4 0 1 1|c|", "EXISTS|"),
        ("gets k|", "VALUE k 4 1 2|b|END|"),
        ("RESP SET k c", "+OK"),
        ("cas k 0 0 1 2|x|", "EXISTS|"),
        ("gets k|", "VALUE k 0 1 3|c|END|"),
        ("RESP SET k c KEEPTTL", "+OK"),
        ("cas k 0 0 1 3|x|", "EXISTS|"),
        ("set n 0 0 1|1|gets n|", "STORED|VALUE n 0 1 4|1|END|"),
        ("RESP INCR n", ":2"),
        ("cas n 0 0 1 4|x|", "EXISTS|"),
        ("gats 0 n|", "VALUE n 0 1 5|2|END|"),
        ("incr n 1|", "3|"),
        ("cas n 0 0 1 5|x|", "EXISTS|"),
        ("RESP DEL n", ":1"),
        ("cas n 0 0 1 5|x|", "NOT_FOUND|"),
        ("cas k 0 0 1|y|", "CLIENT_ERROR bad command line format|"),
        ("cas k 0 0 1 x|y|", "CLIENT_ERROR bad command line format|"),
    ]);
}

#[test]
fn numbers_wrap_stop_and_keep_their_width() {
    check(&[
        ("incr n 1|", "NOT_FOUND|"),
        ("set n 5 0 2|10|", "STORED|"),
        ("decr n 1|", "9|"),
        ("get n|", "VALUE n 5 2|9 |END|"),
        ("incr n 1|", "10|"),
        ("incr n 990|", "1000|"),
        ("get n|", "VALUE n 5 4|1000|END|"),
        ("decr n 2000|", "0|"),
        ("get n|", "VALUE n 5 4|0   |END|"),
        ("incr n 18446744073709551615|", "18446744073709551615|"),
        ("incr n 3|", "2|"),
        ("get n|", "VALUE n 5 20|2                   |END|"),
        ("incr n 18446744073709551616|", "CLIENT_ERROR invalid numeric delta argument|"),
        ("incr n -1|", "CLIENT_ERROR invalid numeric delta argument|"),
        ("decr n x|", "CLIENT_ERROR invalid numeric delta argument|"),
        ("RESP INCR n", "-ERR value is not an integer or out of range"),
        ("set t 0 0 3|abc|incr t 1|", "STORED|CLIENT_ERROR cannot increment or decrement non-numeric value|"),
        ("set t 0 0 0||incr t 1|", "STORED|CLIENT_ERROR cannot increment or decrement non-numeric value|"),
        ("RESP SET r 41", "+OK"),
        ("incr r 1|", "42|"),
        ("RESP GET r", "'42'"),
    ]);
}

/// The padded result of a long value must not stay in the scratch buffer, which `maxmemory` does not account for.
#[test]
fn arithmetic_on_a_long_value_keeps_no_memory() {
    let mut text = Text::new();
    for length in [21, 16_384, 16_385, 1 << 20] {
        let (old, new) = (format!("5{}", " ".repeat(length - 1)), format!("6{}", " ".repeat(length - 1)));
        text.check(&[
            (&format!("RESP SET k '{old}'"), "+OK"),
            ("incr k 1|", "6|"),
            ("RESP GET k", &format!("'{new}'")),
        ]);
    }
    let scratch_bytes = text.rig.cache().scratch.capacity();
    assert!(scratch_bytes <= 2 * item::INLINE_VALUE_BYTES_MAX, "{scratch_bytes}");
}

#[test]
fn exptimes_are_relative_absolute_or_past() {
    let mut text = Text::new();
    text.check(&[
        ("set a 0 10 1|x|", "STORED|"),
        ("RESP PTTL a", ":10000"),
        ("set a 0 1700000020 1|x|", "STORED|"),
        ("RESP PTTL a", ":20000"),
        ("set a 0 -1 1|x|", "STORED|"),
        ("get a|", "END|"),
        ("RESP EXISTS a", ":0"),
        ("set a 0 2592001 1|x|get a|", "STORED|END|"),
        ("set a 0 0 1|x|touch a 30|", "STORED|TOUCHED|"),
        ("RESP PTTL a", ":30000"),
        ("gat 5 a none|", "VALUE a 0 1|x|END|"),
        ("RESP PTTL a", ":5000"),
        ("touch a 0|", "TOUCHED|"),
        ("RESP PTTL a", ":-1"),
        ("gat -1 a|get a|", "VALUE a 0 1|x|END|END|"),
        ("touch a 1|", "NOT_FOUND|"),
        ("touch a x|", "CLIENT_ERROR invalid exptime argument|"),
        ("gat x a|", "CLIENT_ERROR invalid exptime argument|"),
        ("set a 0 x 1|y|", "CLIENT_ERROR bad command line format|"),
        ("set soon 0 1 1|x|", "STORED|"),
    ]);
    text.rig.advance_ms(999);
    text.check(&[("get soon|", "VALUE soon 0 1|x|END|")]);
    text.rig.advance_ms(1);
    text.check(&[("get soon|", "END|"), ("delete soon|", "NOT_FOUND|"), ("add soon 0 0 1|y|", "STORED|")]);
}

#[test]
fn flush_all_can_be_delayed() {
    let mut text = Text::new();
    text.check(&[
        ("set k 0 0 1|x|flush_all|get k|", "STORED|OK|END|"),
        ("RESP SELECT 1", "+OK"),
        ("RESP SET other x", "+OK"),
        ("set k 0 0 1|x|flush_all 2|get k|", "STORED|OK|VALUE k 0 1|x|END|"),
    ]);
    text.rig.advance_ms(1999);
    text.check(&[("get k|", "VALUE k 0 1|x|END|")]);
    text.rig.advance_ms(1);
    text.check(&[
        ("get k|", "END|"),
        ("RESP EXISTS other", ":1"),
        ("set k 0 0 1|x|flush_all 2|flush_all -1|set k 0 0 1|y|", "STORED|OK|OK|STORED|"),
        ("flush_all x|", "CLIENT_ERROR invalid exptime argument|"),
    ]);
    text.rig.advance_ms(5000);
    text.check(&[
        ("get k|", "VALUE k 0 1|y|END|"),
        ("flush_all noreply|get k|", "END|"),
        ("set k 0 0 1|y|flush_all 0 noreply|get k|", "STORED|END|"),
    ]);
}

#[test]
fn noreply_silences_answers_and_errors_but_not_broken_lines() {
    check(&[
        ("set k 0 0 1 noreply|x|", ""),
        ("add k 0 0 1 noreply|y|", ""),
        ("cas k 0 0 1 7 noreply|y|", ""),
        ("append k 0 0 1 noreply|y|", ""),
        ("get k|", "VALUE k 0 2|xy|END|"),
        ("incr k 1 noreply|", ""),
        ("incr k x noreply|", ""),
        ("touch k 0 noreply|", ""),
        ("verbosity 1 noreply|", ""),
        ("delete k noreply|", ""),
        ("delete k 0 noreply|", ""),
        ("nonsense noreply|", ""),
        ("set k 1 0 1 noreply|xx|", "CLIENT_ERROR bad command line format|"),
        ("set k x 0 1 noreply|x|", ""),
        ("set k 0 noreply|", "CLIENT_ERROR bad command line format|"),
        ("set k 0 0 -1 noreply|", "CLIENT_ERROR bad command line format|"),
        ("set noreply 0 0 1|x|get noreply|", "STORED|VALUE noreply 0 1|x|END|"),
        ("version noreply|", "VERSION 1.6.45|"),
    ]);
}

#[test]
fn broken_lines_are_answered_as_memcached_answers() {
    let line = "CLIENT_ERROR bad command line format|";
    let long = "k".repeat(251);
    let mut text = Text::new();
    for request in ["|", "a|", "get|", "gets|", "gat 0|", "set|", "set k 0 0|", "set k 0 0 -1|", "set k 0 0 x|"] {
        text.check(&[(request, line)]);
    }
    for request in ["delete|", "incr k|", "touch k|", "set k 0 0 2147483646|", "verbosity|", "verbosity a|"] {
        text.check(&[(request, line)]);
    }
    for request in ["set k -1 0 1|x|", "set k 0x10 0 1|x|", "set k 4294967296 0 1|x|"] {
        text.check(&[(request, line)]);
    }
    text.check(&[
        (&format!("set {long} 0 0 1|x|"), line),
        (&format!("delete {long}|"), line),
        (&format!("incr {long} 1|"), line),
        (&format!("touch {long} 1|"), line),
        (&format!("set {} 0 0 1|x|", &long[1..]), "STORED|"),
        (&format!("get {} {long}|", &long[1..]), line),
        (&format!("get {long}|"), line),
        ("ab|", "ERROR|"),
        (" get k|", "ERROR|"),
        ("GET k|", "ERROR|"),
        ("mx k|", "ERROR|"),
        ("nonsense 1 2 3|", "ERROR|"),
        ("set k 0 0 3|hello|get k|", "CLIENT_ERROR bad data chunk|CLIENT_ERROR bad command line format|END|"),
        ("set k 0 0 1 1 2 3 4|x|", "STORED|"),
        ("set c\u{1}\t 0 0 1|x|get c\u{1}\t|", "STORED|VALUE c\u{1}\t 0 1|x|END|"),
        ("quit|get k|", " CLOSED"),
        ("GET / HTTP/1.0|", " CLOSED"),
    ]);
}

#[test]
fn oversized_value_is_skipped_and_set_removes_the_old_one() {
    let mut text = Text::new();
    text.limits.item_bytes_max = 1024;
    let (most, value) = ("v".repeat(900), "v".repeat(20_000));
    let too_large = "SERVER_ERROR object too large for cache|";
    text.check(&[
        (&format!("set k 0 0 900|{most}|"), "STORED|"),
        (&format!("add k 0 0 20000|{value}|"), too_large),
        (&format!("append k 0 0 20000|{value}|get k|"), &format!("{too_large}VALUE k 0 900|{most}|END|")),
        (&format!("set k 0 0 20000 noreply|{value}|get k|"), "END|"),
        (&format!("set k 0 0 20000|{value}|version|"), &format!("{too_large}VERSION 1.6.45|")),
        (&format!("set k x 0 20000|{value}|"), "CLIENT_ERROR bad command line format|"),
    ]);
    text.limits = Limits { large_bytes_max: 17_000, ..Limits::default() };
    text.check(&[
        ("set k 0 0 1|x|", "STORED|"),
        (&format!("set k 0 0 20000|{value}|get k|"), "SERVER_ERROR out of memory storing object|END|"),
    ]);
}

#[test]
fn full_memory_refuses_to_store() {
    let mut text = Text::with(&[("maxmemory", "8388608"), ("maxmemory-policy", "noeviction")]);
    let value = "v".repeat(10_000);
    let refused = (0..2000).find(|i| text.run(format!("set k{i} 0 0 10000\r\n{value}\r\n").as_bytes()) != "STORED|");
    let refused = refused.expect("20 MB do not go into 8");
    let no_room = "SERVER_ERROR out of memory storing object|";
    text.check(&[
        (&format!("set k{refused} 0 0 10000|{value}|"), no_room),
        (&format!("add k{refused} 0 0 10000|{value}|"), no_room),
        (&format!("append k0 0 0 10000|{value}|"), no_room),
        ("get k0|", &format!("VALUE k0 0 10000|{value}|END|")),
    ]);
}

/// A TTL or CAS value makes a record longer. With full memory, that must not make existing keys appear as misses.
#[test]
fn full_memory_causes_no_false_misses() {
    for core_count in [1, 3] {
        let mut text = Text::on_cores(core_count);
        text.check(&[
            ("RESP CONFIG SET maxmemory 33554432", "+OK"),
            ("RESP CONFIG SET maxmemory-policy noeviction", "+OK"),
        ]);
        let stores = |text: &mut Text, i: usize| text.run(format!("set k{i} 0 0 1000\r\n{i:1000}\r\n").as_bytes());
        let count = (0..).take_while(|i| stores(&mut text, *i) == "STORED|").count();
        for verb in ["gets", "gats 1000"] {
            for first in (0..count - 10).step_by(10) {
                let keys: Vec<String> = (first..first + 10).map(|i| format!(" k{i}")).collect();
                let got = text.run(format!("{verb}{}\r\n", keys.concat()).as_bytes());
                assert_eq!(got.matches("VALUE ").count(), 10, "{verb} from {first} of {count}: {got}");
            }
        }
    }
}

#[test]
fn first_request_must_authenticate() {
    let mut text = Text::with(&[("requirepass", "secret")]);
    text.limits.authenticated = false;
    text.check(&[
        ("get k|", "CLIENT_ERROR unauthenticated|"),
        ("version|", "CLIENT_ERROR unauthenticated|"),
        ("add k 0 0 14|default secret|", "CLIENT_ERROR unauthenticated|"),
        ("set k 0 0 2|hi|", "CLIENT_ERROR bad authentication token format|"),
        ("set k 0 0 13|default wrong|", "CLIENT_ERROR authentication failure|"),
        ("set k 0 0 12|other secret|", "CLIENT_ERROR authentication failure|"),
        ("set k 0 0 3|abcdeget k|", "CLIENT_ERROR bad command line termination|CLIENT_ERROR unauthenticated|"),
        (&format!("set k 0 0 16385|{}|", "x".repeat(16385)), "CLIENT_ERROR auth token too long|"),
        ("set k 0 0 14|default secret|", "STORED|"),
        ("get k|", "END|"),
        ("set k 0 0 2|hi|get k|", "STORED|VALUE k 0 2|hi|END|"),
        ("|", "CLIENT_ERROR bad command line format|"),
    ]);
    text.rig.run("AUTH secret");
    let log = text.rig.run("ACL LOG");
    assert!(log.contains("'username' 'default'") && log.contains("(unknown user)") && !log.contains("other"), "{log}");
}

/// `quit` must close the connection instead of asking for authentication.
#[test]
fn unauthenticated_client_can_quit() {
    let mut text = Text::with(&[("requirepass", "secret")]);
    text.limits.authenticated = false;
    text.check(&[("quit|", " CLOSED")]);
}

/// `cmd_set` counts a bad data chunk but not an oversized value, and `total_items` counts appends.
#[test]
fn stores_are_counted_as_in_memcached() {
    let table: &[(&str, &str, &[&str])] = &[
        ("set k 0 0 1|x|", "STORED|", &["cmd_set 1", "total_items 1"]),
        ("add k 0 0 1|x|", "NOT_STORED|", &["cmd_set 1", "total_items 0"]),
        ("append k 0 0 1|x|", "STORED|", &["cmd_set 1", "total_items 1"]),
        ("prepend k 0 0 1|x|", "STORED|", &["cmd_set 1", "total_items 1"]),
        ("append none 0 0 1|x|", "NOT_STORED|", &["cmd_set 1", "total_items 0"]),
        ("set k 0 0 1|xyz", "CLIENT_ERROR bad data chunk|", &["cmd_set 1", "total_items 0"]),
    ];
    let value = "x".repeat(1 << 20);
    let too_large = format!("set k 0 0 {}|{value}|", value.len());
    let refused = "SERVER_ERROR object too large for cache|";
    let row = (&*too_large, refused, &["cmd_set 0", "total_items 0", "store_too_large 1"][..]);
    for (request, answer, counts) in table.iter().copied().chain([row]) {
        let mut text = Text::new();
        text.check(&[("set k 0 0 1|v|", "STORED|"), ("stats reset|", "RESET|"), (request, answer)]);
        let stats = text.run(b"stats\r\n");
        for count in counts {
            assert!(stats.contains(&format!("STAT {count}|")), "{count} after {request:.40}: {stats}");
        }
    }
}

#[test]
fn server_commands_and_stats_match_memcached() {
    let mut text = Text::new();
    text.check(&[
        ("version|", "VERSION 1.6.45|"),
        ("verbosity 99|", "OK|"),
        ("shutdown|", "SERVER_ERROR: shutdown not enabled|"),
        ("watch|", "CLIENT_ERROR watch commands not allowed|"),
        ("slabs|", "ERROR|"),
        ("slabs reassign 1 2|", "CLIENT_ERROR slab reassignment disabled|"),
        ("slabs automove|", "CLIENT_ERROR bad command line format|"),
        ("slabs automove x|", "CLIENT_ERROR bad command line format|"),
        ("slabs automove 0|slabs automove 1|", "OK|ERROR|"),
        ("cache_memlimit|", "ERROR|"),
        ("cache_memlimit 1|", "MEMLIMIT_TOO_SMALL cannot set maxbytes to less than 8m|"),
        ("cache_memlimit 1000000001|", "MEMLIMIT_ADJUST_FAILED input value is megabytes not bytes|"),
        ("cache_memlimit 128|", "OK|"),
        ("RESP CONFIG GET maxmemory", "['maxmemory' '134217728']"),
        ("stats sizes|", "STAT sizes_status disabled|END|"),
        ("stats nonsense|", "ERROR|"),
        ("stats cachedump 64 1|", "CLIENT_ERROR Illegal slab id|"),
        ("stats items|", "END|"),
        ("stats detail|", "CLIENT_ERROR usage: stats detail on|off|dump|"),
        ("stats detail on|", "OK|"),
        ("set a:1 0 0 1|x|get a:1 a:2 b|delete a:1|", "..."),
        ("stats detail dump|", "PREFIX a get 2 hit 1 set 1 del 1|END|"),
        ("stats detail off|get a:1|stats detail dump|", "OK|END|PREFIX a get 2 hit 1 set 1 del 1|END|"),
    ]);
    let general = text.run(b"stats\r\n");
    for line in ["STAT cmd_get 4|", "STAT get_hits 1|", "STAT get_misses 3|", "STAT cmd_set 1|", "STAT delete_hits 1|"]
    {
        assert!(general.contains(line), "no {line} in {general}");
    }
    assert!(text.run(b"stats settings\r\n").contains("STAT verbosity 3|"));
    assert!(text.run(b"stats conns\r\n").contains(":state conn_parse_cmd|"));
    assert!(text.run(b"stats slabs\r\n").contains("STAT active_slabs 1|"));
    assert_eq!(text.run(b"stats reset\r\n"), "RESET|");
    assert!(text.run(b"stats\r\n").contains("STAT cmd_get 0|"));
}

/// With a monitor or during a pause, a command that runs on all cores must still honour `noreply`.
#[test]
fn noreply_is_honoured_during_monitor() {
    let mut text = Text::on_cores(3);
    text.check(&[("RESP MONITOR", "+OK"), ("flush_all noreply|version|", "VERSION 1.6.45|")]);
}

#[test]
fn three_cores_are_one_server() {
    let mut text = Text::on_cores(3);
    for i in 0..30 {
        text.check(&[(&format!("set key:{i} 0 0 1|x|"), "STORED|")]);
    }
    text.check(&[("get key:1 none key:2 key:3|", "VALUE key:1 0 1|x|VALUE key:2 0 1|x|VALUE key:3 0 1|x|END|")]);
    let general = text.run(b"stats\r\n");
    for line in ["cmd_get 4", "get_hits 3", "cmd_set 30", "curr_items 30", "curr_connections 2", "threads 3"] {
        assert!(general.contains(&format!("STAT {line}|")), "no {line} in {general}");
    }
    assert_eq!(text.run(b"stats conns\r\n").matches(":addr ").count(), 2);
    text.check(&[
        ("stats reset|", "RESET|"),
        ("cache_memlimit 96|", "OK|"),
        ("verbosity 2 noreply|", ""),
        ("flush_all 10|", "OK|"),
        ("get key:1|", "VALUE key:1 0 1|x|END|"),
    ]);
    assert!(text.run(b"stats\r\n").contains("STAT cmd_set 0|"));
    let settings = text.run(b"stats settings\r\n");
    assert!(settings.contains("STAT verbosity 2|") && settings.contains("STAT maxbytes 100663296|"), "{settings}");
    text.rig.advance_ms(9_000);
    text.check(&[("RESP DBSIZE", ":30")]);
    text.rig.advance_ms(1_000);
    text.check(&[
        ("RESP DBSIZE", ":0"),
        ("set key:1 0 0 1|x|", "STORED|"),
        ("flush_all noreply|", ""),
        ("RESP DBSIZE", ":0"),
    ]);
}

#[test]
fn multi_get_spans_prefetch_groups() {
    let mut text = Text::new();
    let (mut keys, mut expected) = (String::new(), String::new());
    for i in 0..100 {
        keys.push_str(&format!(" key:{i}"));
        if i % 3 != 0 {
            text.run(format!("set key:{i} {i} 0 3\r\n{i:03}\r\n").as_bytes());
            expected.push_str(&format!("VALUE key:{i} {i} 3|{i:03}|"));
        }
    }
    text.check(&[(&format!("get{keys}|"), &format!("{expected}END|"))]);
}

#[test]
fn large_values_are_shared_not_copied() {
    let mut text = Text::alone();
    let value = "v".repeat(100_000);
    text.check(&[
        (&format!("set k 1 0 100000|{value}|"), "STORED|"),
        ("gets k|", &format!("VALUE k 1 100000 1|{value}|END|")),
        ("RESP STRLEN k", ":100000"),
        ("cas k 2 0 1 1|x|", "STORED|"),
        ("get k|", "VALUE k 2 1|x|END|"),
    ]);
}

/// When every command is timed individually, a client's idle time must not be reported as latency.
#[test]
fn idle_time_is_not_time_of_the_next_request() {
    let mut text = Text::with(&[("slowlog-log-slower-than", "500"), ("latency-monitor-threshold", "100")]);
    text.rig.use_stopwatch(1_000_000_000);
    text.rig.cache().timing.read();
    text.rig.use_stopwatch(1_000);
    text.rig.cache().begin_batch();
    text.check(&[("get k|", "END|")]);
    text.rig.cache().end_batch();
    text.check(&[("RESP LATENCY LATEST", "[]")]);
}

#[test]
fn requests_count_as_commands_of_the_server() {
    let mut text = Text::new();
    text.rig.use_stopwatch(1000);
    text.rig.cache().begin_batch();
    text.check(&[("set k 0 0 1|v|", "STORED|"), ("get k none|", "VALUE k 0 1|v|END|")]);
    text.rig.cache().end_batch();
    let report = text.rig.cache().report();
    assert_eq!((report.counters.memcache_requests, report.counters.memcache_spent_ns), (2, 1000));
    assert_eq!((report.memcache_hits, report.memcache_misses), (1, 1));
    let info = text.rig.run("INFO stats");
    assert!(info.contains("total_commands_processed:2\r"), "{info}");
    assert!(info.contains("eventloop_duration_cmd_sum:1\r"), "{info}");
}

#[test]
fn memcached_keys_count_as_hot_keys() {
    let mut text = Text::of(Rig::with(&[("hotkeys-sample-ratio", "1")]).in_memory());
    text.check(&[
        ("RESP HOTKEYS START METRICS 1 NET", "+OK"),
        ("set k 0 0 1|v|", "STORED|"),
        ("get k j|", "VALUE k 0 1|v|END|"),
        ("stats nothing|", "..."),
        ("RESP HOTKEYS STOP", "+OK"),
    ]);
    let replies = text.rig.replies("HOTKEYS GET");
    let lists: Vec<_> =
        replies.iter().map(|reply| reply.rsplit_once("'by-net-bytes' ").expect("the field exists").1).collect();
    // The set is 16 + 8 bytes. The get is 9 + 21 bytes, split between its keys. On several cores each key is charged
    // its name, a space and its own response instead.
    assert_eq!(lists, ["['k' :39 'j' :15]]]", "['k' :42 'j' :2]]]"]);
    text.rig.check(&[("HOTKEYS TOP", "[]")]);
    text.rig.advance_ms(1000);
    text.rig.sample();
    text.rig.check(&[("HOTKEYS TOP", "[['key' 'k' 'database' :0 'requests-per-second' :1]]")]);
}

#[test]
fn memcached_requests_do_not_count_as_skipped_by_monitor() {
    let mut text = Text::new();
    text.check(&[("RESP MONITOR", "+OK")]);
    for _ in 0..4001 {
        text.check(&[("RESP PING", "+PONG")]);
    }
    text.rig.cache().take_effects();
    text.rig.cache().begin_batch();
    text.check(&[("get k|", "END|"), ("get k|", "END|")]);
    text.rig.cache().end_batch();
    text.rig.advance_ms(1000);
    text.check(&[("RESP PING", "+PONG")]);
    let effects = format!("{:?}", text.rig.cache().take_effects());
    let skipped = b"\"skipped\" \"1\"".iter().map(u8::to_string).collect::<Vec<_>>().join(", ");
    assert!(effects.contains(&skipped), "{effects}");
}

#[test]
fn meta_commands_store_read_and_count() {
    Text::new().check(&[
        ("mg k v k Oa|mg k v q|mn|me k|", "EN kk Oa|MN|EN|"),
        ("ms k 2 F7 T90 E5 c s|ab|get k|", "HD c5 s2|VALUE k 7 2|ab|END|"),
        ("mg k t f v c T30|mg k C5 v t|", "VA 2 t90 f7 c5|ab|HD t30|"),
        ("ms k 1 ME q|x|ms l 1 MR|x|ms k 1 C4 c|x|ms l 1 C4|x|", "NS|NS|EX c0|NF|"),
        ("ms k 1 MA q|c|ms k 1 MP s|0|mg k v f t|", "HD s4|VA 4 f7 t30|0abc|"),
        ("ms l 1 MA|x|ms l 1 MA N9|x|md l x|mg l s|md l q|md l q|", "NS|HD|HD|HD s0|NF|"),
        ("ma n|ma n N0 J9 v|ma n D3 v T5 t|ma n MD D99 q|mg n v|", "NF|VA 1|9|VA 2 t5|12|VA 1|0|"),
        ("ms YSBi 1 b k|x|mg YSBi v|", "HD kYSBi b|EN|"),
        ("RESP GET 'a b'", "'x'"),
        ("ms k 1 T-1|x|mg k|", "HD|EN|"),
    ]);
}

#[test]
fn one_meta_client_wins_a_missing_stale_or_expiring_item() {
    Text::new().check(&[
        ("mg k N90 E70 c|mg k N90 s|", "HD c70 W|HD s0 Z|"),
        ("ms k 1 C70 T90|a|mg k R80|mg k R99|mg k R99|", "HD|HD|HD W|HD Z|"),
        ("md k I E80|mg k v|mg k|", "HD|VA 1 X W|a|HD Z X|"),
        ("ms k 1 C70|b|ms k 1 C70 I E90|b|mg k t|", "EX|HD|HD t90 Z X|"),
        ("RESP VDEL k VER 1 STALE 50000", ":1"),
        ("ms k 1 C90|c|mg k|ms k 1|d|mg k|", "EX|HD X W|HD|HD|"),
    ]);
}

#[test]
fn a_bad_meta_command_is_refused_without_losing_the_next() {
    for (request, why) in [
        ("mg|", "bad command line format"),
        ("ms k x|", "bad command line format"),
        ("ms k 2 q MX|mn|", "invalid mode for ms M token"),
        ("mg k v v|", "duplicate flag"),
        ("mg k \u{e9}|", "invalid flag"),
        ("mg k Tx|", "bad token in command line format"),
        ("mg ! b|", "error decoding key"),
        ("ma k Dx|", "invalid or duplicate flag"),
    ] {
        Text::new().check(&[(&format!("{request}mn|"), &format!("CLIENT_ERROR {why}|MN|"))]);
    }
}
