//! The soak's memcached text protocol client: requests, their allowed replies, and a model of its private keys.
//!
//! Invariants
//! - A private key holds exactly what was stored, or is missing. Shared values name their key.
//! - Every verb in `VERBS` is sent by every run that is long enough.
//!
//! Absent on purpose: a `cache_memlimit` that would succeed. It is safe to send `shutdown`, because the servers tested
//! here have it disabled.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;

use harness::clock::Nanos;
use harness::query::shown;
use harness::template::Vocabulary;

use super::draw::{Draw, is_value_of};
use super::ledger::Ledger;
use super::protocol_client::ProtocolClient;
use super::recent::RecentExchanges;

/// All commands of the protocol.
pub const VERBS: &[&str] = &[
    "get",
    "gets",
    "gat",
    "gats",
    "set",
    "add",
    "replace",
    "append",
    "prepend",
    "cas",
    "delete",
    "incr",
    "decr",
    "touch",
    "flush_all",
    "stats",
    "version",
    "verbosity",
    "cache_memlimit",
    "quit",
];

const STATS: &[&str] = &["", " settings", " items", " slabs", " sizes", " conns", " reset"];
const LINE_BYTES_MAX: usize = 2048;
/// The longest value sent, since items above 1 MiB are rejected.
const VALUE_BYTES_MAX: usize = 900_000;
const KEYS_MAX: u64 = 30;
/// The out-of-memory error, which any storage command may get.
const OUT_OF_MEMORY: &str = "SERVER_ERROR out of memory";

/// An item that a private key may hold.
#[derive(Clone, Debug, PartialEq)]
struct Item {
    value: Vec<u8>,
    flags: u32,
}

struct Request {
    verb: &'static str,
    line: String,
    keys: Vec<String>,
    value: Vec<u8>,
    flags: u32,
    expectation: Expectation,
}

impl Request {
    /// A request without a value.
    fn new(verb: &'static str, line: String, keys: Vec<String>, expectation: Expectation) -> Request {
        Request { verb, line, keys, value: Vec::new(), flags: 0, expectation }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Expectation {
    /// One of these lines; a trailing `*` matches any suffix.
    Lines(&'static [&'static str]),
    /// Values, then END.
    Values { with_cas: bool },
    /// STAT lines, then END; or a line such as RESET.
    Stats,
    /// The new number or an error, for a private key.
    Number,
    /// The reply to `cas`.
    Exchange,
    /// A storage command, a removal or a touch of one key.
    Change,
    /// The server closes the connection without a reply.
    Quit,
}

/// The client state of one memcached connection.
pub struct MemcacheClient {
    draw: Draw,
    ledger: Rc<RefCell<Ledger>>,
    pending: VecDeque<Request>,
    /// The value of each private key, if it exists; `None` if unknown.
    own: HashMap<String, Option<Item>>,
    /// The last CAS token from `gets`, with its key.
    cas: Option<(String, u64)>,
    trail: RecentExchanges,
    sweep: usize,
    is_over: bool,
    /// A key seen missing may reappear, because the server has an SSD tier.
    may_return: bool,
}

/// A reply read from the front of the input.
struct Reply<'a> {
    /// The line that ends it, without its terminator.
    line: &'a str,
    values: Vec<Found<'a>>,
    bytes: usize,
}

struct Found<'a> {
    key: &'a str,
    flags: u32,
    cas: Option<u64>,
    value: &'a [u8],
}

impl MemcacheClient {
    /// Connection `serial` of a run with `seed`.
    pub fn new(seed: u64, serial: u64, may_return: bool, ledger: Rc<RefCell<Ledger>>) -> MemcacheClient {
        let draw = Draw::new(seed, serial);
        let sweep = serial as usize;
        let (pending, own) = (VecDeque::new(), HashMap::new());
        MemcacheClient {
            draw,
            ledger,
            pending,
            own,
            cas: None,
            trail: RecentExchanges::default(),
            sweep,
            is_over: false,
            may_return,
        }
    }

    fn own_key(&mut self) -> String {
        String::from_utf8(self.draw.own_key()).expect("keys are text")
    }

    fn shared_key(&mut self) -> String {
        String::from_utf8(self.draw.value_key()).expect("keys are text")
    }

    fn send_text(&mut self, out: &mut Vec<u8>, verb: &'static str, line: String, expectation: Expectation) {
        self.send(out, Request::new(verb, line, Vec::new(), expectation));
    }

    fn send(&mut self, out: &mut Vec<u8>, request: Request) {
        out.extend_from_slice(request.line.as_bytes());
        out.extend_from_slice(b"\r\n");
        if is_storage(request.verb) {
            out.extend_from_slice(&request.value);
            out.extend_from_slice(b"\r\n");
        }
        if request.line.ends_with(" noreply") {
            self.ledger.borrow_mut().count_verb(request.verb, None);
        } else {
            self.pending.push_back(request);
        }
    }

    fn retrieve(&mut self, out: &mut Vec<u8>, verb: &'static str) {
        let count = 1 + self.draw.below(KEYS_MAX);
        let keys: Vec<String> =
            (0..count).map(|at| if at % 2 == 0 { self.own_key() } else { self.shared_key() }).collect();
        let exptime = if verb.starts_with("gat") { format!(" {}", self.draw.below(100) + 1) } else { String::new() };
        let line = format!("{verb}{exptime} {}", keys.join(" "));
        let expectation = Expectation::Values { with_cas: verb.ends_with('s') };
        self.send(out, Request::new(verb, line, keys, expectation));
    }

    fn store(&mut self, out: &mut Vec<u8>, verb: &'static str) {
        let is_own = verb == "append" || verb == "prepend" || self.draw.one_in(2);
        let key = if is_own { self.own_key() } else { self.shared_key() };
        let mut value = if is_own { self.draw.blob() } else { self.draw.value_of(key.as_bytes()) };
        if value.len() > VALUE_BYTES_MAX && is_own {
            value.truncate(VALUE_BYTES_MAX);
        }
        let (flags, exptime) = (self.draw.below(1000) as u32, *self.draw.choose(&[0, 0, 1, 2, 60, 100_000]));
        let silence = if !is_own && self.draw.one_in(4) { " noreply" } else { "" };
        let line = format!("{verb} {key} {flags} {exptime} {}{silence}", value.len());
        self.send(out, Request { verb, line, keys: vec![key], value, flags, expectation: Expectation::Change });
    }

    fn exchange(&mut self, out: &mut Vec<u8>) {
        let Some((key, cas)) = self.cas.take() else {
            let key = self.own_key();
            let expectation = Expectation::Values { with_cas: true };
            return self.send(out, Request::new("gets", format!("gets {key}"), vec![key], expectation));
        };
        let (flags, value) = (self.draw.below(9) as u32, *self.draw.choose(&["", "1", "new value"]));
        let line = format!("cas {key} {flags} 0 {} {cas}", value.len());
        let value = value.as_bytes().to_vec();
        self.send(
            out,
            Request { verb: "cas", line, keys: vec![key], value, flags, expectation: Expectation::Exchange },
        );
    }

    fn change(&mut self, out: &mut Vec<u8>, verb: &'static str) {
        let key = if verb == "delete" && self.draw.one_in(4) { self.shared_key() } else { self.own_key() };
        let number = self.draw.below(1000);
        let (line, expectation) = match verb {
            "delete" => (format!("delete {key}"), Expectation::Change),
            "touch" => (format!("touch {key} {}", number + 1), Expectation::Change),
            _ => (format!("{verb} {key} {number}"), Expectation::Number),
        };
        let request =
            Request { verb, line, keys: vec![key], value: number.to_string().into_bytes(), flags: 0, expectation };
        self.send(out, request);
    }

    fn server(&mut self, out: &mut Vec<u8>, verb: &'static str) {
        let ok = Expectation::Lines(&["OK"]);
        match verb {
            "version" => self.send_text(out, verb, "version".into(), Expectation::Lines(&["VERSION *"])),
            "verbosity" => self.send_text(out, verb, "verbosity 1".into(), ok),
            // This limit is too low, so it is rejected and nothing changes.
            "cache_memlimit" => {
                self.send_text(out, verb, "cache_memlimit 1".into(), Expectation::Lines(&["MEMLIMIT_TOO_SMALL *"]))
            }
            "flush_all" => {
                let delay = *self.draw.choose(&["", " 0", " 1", " 5"]);
                self.send_text(out, verb, format!("flush_all{delay}"), ok);
            }
            _ => {
                let report = *self.draw.choose(STATS);
                self.send_text(out, "stats", format!("stats{report}"), Expectation::Stats);
            }
        }
    }

    fn faulty(&mut self, out: &mut Vec<u8>) {
        let (line, answers): (&str, &'static [&'static str]) = *self.draw.choose(&[
            ("nosuch command", &["ERROR"] as &[&str]),
            ("get", &["CLIENT_ERROR *"]),
            ("set a", &["CLIENT_ERROR *"]),
            ("incr x:none:1 abc", &["CLIENT_ERROR *"]),
            ("touch x:none:1 abc", &["CLIENT_ERROR *"]),
            ("verbosity abc", &["CLIENT_ERROR *"]),
            ("delete x:none:1 77", &["NOT_FOUND"]),
            ("shutdown", &["SERVER_ERROR*"]),
        ]);
        self.send_text(out, "(fault)", line.to_owned(), Expectation::Lines(answers));
    }
}

impl ProtocolClient for MemcacheClient {
    fn pending_count(&self) -> usize {
        self.pending.len()
    }

    fn waiting(&self) -> String {
        let first = self.pending.front().map_or("nothing", |request| &request.line);
        format!(
            "memcached, connection {}: {} requests wait; the first: {}",
            self.draw.serial,
            self.pending.len(),
            first
        )
    }

    fn may_be_closed(&self) -> bool {
        self.is_over
    }

    fn is_over(&self) -> bool {
        self.is_over
    }

    fn handshake(&mut self, out: &mut Vec<u8>, _: Nanos) {
        self.server(out, "version");
    }

    fn ask(&mut self, out: &mut Vec<u8>, _: Nanos) {
        self.sweep += 1;
        // Send the verbs in round-robin order. `drawn` replaces 2 % of them with an invalid request, and makes
        // `flush_all` rare after the first four passes.
        let drawn = self.draw.below(1000);
        match VERBS[self.sweep % VERBS.len()] {
            _ if drawn < 20 => self.faulty(out),
            verb if is_storage(verb) && verb != "cas" => self.store(out, verb),
            "cas" => self.exchange(out),
            verb @ ("delete" | "incr" | "decr" | "touch") => self.change(out, verb),
            verb @ ("get" | "gets" | "gat" | "gats") => self.retrieve(out, verb),
            // Flushing as often as the other commands would leave nothing to evict.
            "flush_all" if drawn < 990 && self.sweep > VERBS.len() * 4 => self.retrieve(out, "get"),
            "quit" => self.store(out, "set"),
            verb => self.server(out, verb),
        }
    }

    fn quit(&mut self, out: &mut Vec<u8>, _: Nanos) {
        self.send_text(out, "quit", "quit".into(), Expectation::Quit);
    }

    fn send_garbage(&mut self, out: &mut Vec<u8>, now: Nanos) {
        self.faulty(out);
        self.quit(out, now);
    }

    fn may_wait(&self, sent_at: Nanos) -> bool {
        self.ledger.borrow().was_paused(sent_at)
    }

    fn take(&mut self, input: &[u8], _: Nanos) -> Result<Option<usize>, String> {
        let Some(request) = self.pending.front() else {
            return if input.is_empty() {
                Ok(None)
            } else {
                Err(format!("a reply without a request: {}", shown(input)))
            };
        };
        let is_list = matches!(request.expectation, Expectation::Values { .. } | Expectation::Stats);
        let text = |why: String| {
            format!("memcached: {why}\n  asked    {}\n  answered {}", shown(request.line.as_bytes()), shown(input))
        };
        let Some(reply) = read(input, is_list).map_err(|why| text(why.to_owned()))? else { return Ok(None) };
        let request = self.pending.pop_front().expect("it was at the front");
        let found: Vec<&str> = reply.values.iter().map(|value| value.key).collect();
        self.trail.keep(format!("{} -> {} {}", request.line, found.join(" "), reply.line));
        let judged = self.judge(&request, &reply);
        let code = reply.line.split(' ').next().filter(|code| code.ends_with("ERROR"));
        self.ledger.borrow_mut().count_verb(request.verb, code);
        let text = |why: String| {
            let (asked, answered) = (shown(request.line.as_bytes()), shown(&input[..reply.bytes]));
            let own_keys: Vec<String> = request.keys.iter().filter(|key| key.starts_with("x:")).cloned().collect();
            let trail = self.trail.of(&own_keys);
            format!("memcached: {why}\n  asked    {asked}\n  answered {answered}\n  trail    {trail}")
        };
        judged.map(|()| Some(reply.bytes)).map_err(text)
    }

    fn closed(&mut self) {
        if matches!(self.pending.front(), Some(request) if request.expectation == Expectation::Quit) {
            self.pending.pop_front();
            self.ledger.borrow_mut().count_verb("quit", None);
            self.is_over = true;
        }
    }
}

/// Checking replies.
impl MemcacheClient {
    fn judge(&mut self, request: &Request, reply: &Reply<'_>) -> Result<(), String> {
        let line = reply.line;
        match request.expectation {
            Expectation::Lines(allowed) => expect(line, allowed),
            Expectation::Stats => expect(line, &["END", "RESET"]),
            Expectation::Values { .. } if line.starts_with("SERVER_ERROR out of memory") => Ok(()),
            Expectation::Values { with_cas } => {
                expect(line, &["END"])?;
                self.values(request, reply, with_cas)
            }
            Expectation::Quit => Err("QUIT has no reply".into()),
            Expectation::Number => self.number(request, line),
            Expectation::Change | Expectation::Exchange => self.changed(request, line),
        }
    }

    /// The values must match the requested keys, in order. An omitted key is a miss.
    fn values(&mut self, request: &Request, reply: &Reply<'_>, with_cas: bool) -> Result<(), String> {
        let mut found = reply.values.iter().peekable();
        for key in &request.keys {
            let Some(value) = found.next_if(|value| value.key == key) else {
                self.saw_missing(key);
                continue;
            };
            if value.cas.is_some() != with_cas {
                return Err("an unexpected or missing CAS token".into());
            }
            if !key.starts_with("x:") {
                // A shared key must hold a value exactly as it was written: no client modifies these keys with INCR or
                // the like.
                if !is_value_of(key.as_bytes(), value.value) {
                    return Err(format!("not a value of {key}"));
                }
                self.ledger.borrow_mut().values_verified += 1;
                continue;
            }
            match self.own.get(key) {
                Some(Some(item)) if item.value == value.value && item.flags == value.flags => {}
                Some(None) => {}
                Some(Some(item)) => return Err(format!("{key} held flags {}, {}", item.flags, shown(&item.value))),
                None => return Err(format!("{key} was missing")),
            }
            self.ledger.borrow_mut().values_verified += 1;
            self.cas = value.cas.map(|cas| (key.clone(), cas)).or(self.cas.take());
        }
        match found.next() {
            None => Ok(()),
            Some(value) => Err(format!("{} was not asked for, or out of order", value.key)),
        }
    }

    fn number(&mut self, request: &Request, line: &str) -> Result<(), String> {
        let key = &request.keys[0];
        let delta: u64 = std::str::from_utf8(&request.value).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
        if !self.own.contains_key(key) {
            return expect(line, &["NOT_FOUND"]);
        }
        if line == "NOT_FOUND" {
            self.saw_missing(key);
            return Ok(());
        }
        let Some(known) = self.own.get_mut(key) else { return Ok(()) };
        let Some(item) = known else { return Ok(()) };
        let text = std::str::from_utf8(&item.value).unwrap_or("x").trim_end_matches(' ');
        let is_number = !text.is_empty() && text.len() <= 20 && text.bytes().all(|byte| byte.is_ascii_digit());
        let old = text.parse::<u64>().ok().filter(|_| is_number);
        let Some(old) = old else {
            *known = None;
            return expect(line, &["CLIENT_ERROR cannot increment or decrement non-numeric value", "*"]);
        };
        let new = if request.verb == "incr" { old.wrapping_add(delta) } else { old.saturating_sub(delta) };
        if line.starts_with(OUT_OF_MEMORY) {
            return Ok(());
        }
        let mut value = new.to_string().into_bytes();
        value.resize(value.len().max(item.value.len()), b' ');
        item.value = value;
        if line == new.to_string() { Ok(()) } else { Err(format!("expected {new}")) }
    }

    fn changed(&mut self, request: &Request, line: &str) -> Result<(), String> {
        let key = &request.keys[0];
        let allowed: &[&str] = match request.verb {
            "set" => &["STORED"],
            "cas" => &["STORED", "EXISTS", "NOT_FOUND"],
            "delete" => &["DELETED", "NOT_FOUND"],
            // `touch` can run out of memory, because adding an expiry time grows the item by eight bytes.
            "touch" => &["TOUCHED", "NOT_FOUND", "SERVER_ERROR out of memory*"],
            _ => &["STORED", "NOT_STORED"],
        };
        if is_storage(request.verb) && line.starts_with("SERVER_ERROR") {
            // A rejected `set` removes the old value.
            if request.verb == "set" {
                self.own.remove(key);
            }
            return expect(line, &["SERVER_ERROR out of memory*", "SERVER_ERROR object too large for cache"]);
        }
        expect(line, allowed)?;
        if !key.starts_with("x:") {
            return Ok(());
        }
        let may_exist = self.own.contains_key(key);
        let needs_item = matches!(line, "DELETED" | "TOUCHED" | "EXISTS")
            || line == "STORED" && matches!(request.verb, "replace" | "append" | "prepend" | "cas")
            || line == "NOT_STORED" && request.verb == "add";
        if needs_item && !may_exist {
            return Err(format!("{key} was missing"));
        }
        self.follow(request, line);
        Ok(())
    }

    /// Records a miss. Either the key is gone, or it is on the SSD and there was no memory to load it.
    fn saw_missing(&mut self, key: &str) {
        if !self.may_return {
            self.own.remove(key);
        }
    }

    /// Updates the model after a command that may have changed the key.
    fn follow(&mut self, request: &Request, line: &str) {
        let key = request.keys[0].clone();
        let new = Item { value: request.value.clone(), flags: request.flags };
        match (request.verb, line) {
            ("delete", _) => drop(self.own.remove(&key)),
            (_, "NOT_FOUND") => self.saw_missing(&key),
            ("append" | "prepend", "STORED") => {
                if let Some(Some(item)) = self.own.get_mut(&key) {
                    let (head, tail) =
                        if request.verb == "append" { (&item.value, &new.value) } else { (&new.value, &item.value) };
                    item.value = [head.as_slice(), tail].concat();
                }
            }
            (_, "STORED") => drop(self.own.insert(key, Some(new))),
            // The result was too large, or the key is missing; the reply does not say which.
            ("append" | "prepend", _) => {}
            ("replace", "NOT_STORED") => self.saw_missing(&key),
            _ => {}
        }
    }
}

fn is_storage(verb: &str) -> bool {
    matches!(verb, "set" | "add" | "replace" | "append" | "prepend" | "cas")
}

fn expect(line: &str, allowed: &[&str]) -> Result<(), String> {
    let is_one = |allowed: &&str| match allowed.strip_suffix('*') {
        Some(start) => line.starts_with(start),
        None => line == *allowed,
    };
    if allowed.iter().any(is_one) { Ok(()) } else { Err(format!("expected {}", allowed.join(" or "))) }
}

/// Reads a reply: one line, or values and STAT lines up to one that is neither.
fn read(input: &[u8], is_list: bool) -> Result<Option<Reply<'_>>, &'static str> {
    let mut reply = Reply { line: "", values: Vec::new(), bytes: 0 };
    loop {
        let rest = &input[reply.bytes..];
        let Some(end) = rest.windows(2).position(|pair| pair == b"\r\n") else {
            return if rest.len() > LINE_BYTES_MAX { Err("an unterminated line") } else { Ok(None) };
        };
        let line = &rest[..end];
        reply.bytes += end + 2;
        if !is_list || !(line.starts_with(b"VALUE ") || line.starts_with(b"STAT ")) {
            return Ok(Some(Reply { line: str::from_utf8(line).unwrap_or("?"), ..reply }));
        }
        if line.starts_with(b"VALUE ") {
            let Some((mut found, length)) = header(line) else { return Err("a malformed VALUE line") };
            let rest = &input[reply.bytes..];
            if rest.len() < length + 2 {
                return Ok(None);
            }
            if &rest[length..length + 2] != b"\r\n" {
                return Err("an unterminated value");
            }
            found.value = &rest[..length];
            reply.bytes += length + 2;
            reply.values.push(found);
        }
    }
}

/// `VALUE key flags bytes [cas]`
fn header(line: &[u8]) -> Option<(Found<'_>, usize)> {
    let mut words = std::str::from_utf8(line).ok()?.split(' ').skip(1);
    let (key, flags, length) = (words.next()?, words.next()?.parse().ok()?, words.next()?.parse().ok()?);
    let cas = words.next().map(str::parse).transpose().ok()?;
    words.next().is_none().then_some((Found { key, flags, cas, value: &[] }, length))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `exchanges` in order, and returns the result of the last.
    fn check_replies(exchanges: &[(&'static str, &str, Expectation, &str)]) -> Result<(), String> {
        let mut text = MemcacheClient::new(1, 1, false, Rc::default());
        let mut last = Ok(());
        for (line, value, expectation, reply) in exchanges {
            last.clone().expect("only the last exchange is wrong");
            let verb = line.split(' ').next().expect("a verb");
            let keys = line.split(' ').skip(1).filter(|word| word.contains(':')).map(str::to_owned).collect();
            let request = Request::new(verb, (*line).to_owned(), keys, *expectation);
            text.pending.push_back(Request { value: value.as_bytes().to_vec(), ..request });
            last = text.take(reply.as_bytes(), 0).map(|taken| assert_eq!(taken, Some(reply.len()), "{reply:?}"));
        }
        last
    }

    const VALUES: Expectation = Expectation::Values { with_cas: false };
    const STORED: (&str, &str, Expectation, &str) = ("set x:1 0 0 1", "5", Expectation::Change, "STORED\r\n");

    #[test]
    fn an_own_value_is_the_stored_one_or_missing() {
        assert!(check_replies(&[STORED, ("get x:1", "", VALUES, "VALUE x:1 0 1\r\n5\r\nEND\r\n")]).is_ok());
        assert!(check_replies(&[STORED, ("get x:1", "", VALUES, "END\r\n")]).is_ok());
        assert!(check_replies(&[STORED, ("get x:1", "", VALUES, "VALUE x:1 0 1\r\n6\r\nEND\r\n")]).is_err());
        assert!(check_replies(&[STORED, ("get x:1", "", VALUES, "VALUE x:1 7 1\r\n5\r\nEND\r\n")]).is_err());
        assert!(check_replies(&[STORED, ("get x:1", "", VALUES, "VALUE x:2 0 1\r\n5\r\nEND\r\n")]).is_err());
        assert!(check_replies(&[STORED, ("get x:1", "", VALUES, "VALUE x:1 0 1 9\r\n5\r\nEND\r\n")]).is_err());
        assert!(check_replies(&[("get x:1", "", VALUES, "VALUE x:1 0 1\r\n5\r\nEND\r\n")]).is_err());
    }

    #[test]
    fn arithmetic_and_removal_follow_the_value() {
        assert!(check_replies(&[STORED, ("incr x:1 2", "2", Expectation::Number, "7\r\n")]).is_ok());
        assert!(check_replies(&[STORED, ("incr x:1 2", "2", Expectation::Number, "8\r\n")]).is_err());
        let deleted = ("delete x:1", "", Expectation::Change, "DELETED\r\n");
        assert!(check_replies(&[STORED, deleted, ("get x:1", "", VALUES, "VALUE x:1 0 1\r\n5\r\nEND\r\n")]).is_err());
        assert!(check_replies(&[STORED, deleted, ("touch x:1 5", "", Expectation::Change, "TOUCHED\r\n")]).is_err());
        assert!(check_replies(&[STORED, ("get x:1", "", VALUES, "STORED\r\n")]).is_err());
    }
}
