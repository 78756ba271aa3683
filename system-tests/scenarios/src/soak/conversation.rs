//! Generates the requests of one RESP connection, and checks their replies against the connection's state.
//!
//! Invariants
//! - Replies match requests in order. Each is checked against its request, the transaction state and the model.
//! - The connection ends after an error that leaves its state in doubt, such as -OOM for a SELECT.
//!
//! Absent on purpose: sockets. `session.rs` moves the bytes.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use harness::clock::Nanos;
use harness::query::shown;
use harness::template::{Template, Vocabulary};

use super::draw::{DATABASES, Draw, OWN_DATABASES};
use super::forms::Form;
use super::judge::{code, judge, refused, refused_command};
use super::ledger::{Ledger, Step};
use super::model::{Model, Times};
use super::protocol_client::ProtocolClient;
use super::roster::Roster;
use crate::wire::{Parsed, Value, Version, parse};

const ANSWERED_KEPT: usize = 4;
const QUEUED_MAX: u64 = 20;
const SILENT_MAX: u64 = 20;
const INLINE_BYTES_MAX: usize = 4096;
/// Error codes allowed for a request with a corrupted argument. Such requests share keys, so APPEND can damage a
/// HyperLogLog.
const ANY_CODE: &str = "NOSCRIPT ERR NOGROUP BUSYGROUP UNBLOCKED INVALIDOBJ";
/// EXEC's reply when memory is full and a queued command may allocate. Nothing was executed.
const EXEC_OUT_OF_MEMORY: &[u8] = b"EXECABORT Transaction discarded because of: OOM ";

/// The ways to end a transaction. UNWATCH stands for UNWATCH followed by EXEC.
pub const TRANSACTION_ENDS: &[&str] = &["EXEC", "EXEC", "EXEC", "EXEC", "UNWATCH", "DISCARD", "RESET"];
/// Arguments that are invalid in most positions.
const ODD: &[&[u8]] =
    &[b"", b"abc", b"-1", b"9223372036854775807", b"99999999999999999999", b"1.5", b"nan", b"\0\xff\r\n", b"v"];

/// A request, and how its reply is checked.
struct Request {
    name: String,
    args: Vec<Vec<u8>>,
    expectation: Expectation,
    db: u64,
    sent: Nanos,
    /// True between MULTI and EXEC.
    is_queued: bool,
    /// True if it gets no reply.
    is_silent: bool,
    /// True if it may block, or is the first request with a reply behind a silent one that may.
    may_block: bool,
}

impl Request {
    /// Formats it for an error report.
    fn line(&self) -> String {
        let words: Vec<String> = self.args.iter().map(|word| shown(word)).collect();
        let place = if self.is_queued { ", in a transaction" } else { "" };
        let silence = if self.is_silent { ", without reply" } else { "" };
        shown(format!("db {}{place}{silence}: {}", self.db, words.join(" ")).as_bytes())
    }
}

#[derive(Clone, Copy)]
enum Expectation {
    /// Checked against the form.
    Form(&'static Form),
    /// Checked against the model.
    Own,
    /// An error that is detected before the command is queued.
    Fault,
    /// A corrupted request: any well-formed reply is allowed, including ERR.
    Any,
    Select,
    Hello(Version),
    Reset,
    Multi,
    Exec,
    Discard,
    Watch,
    Speak,
    Quit,
    Monitor,
    Garbage,
}

/// An open transaction, as confirmed by the replies.
struct Transaction {
    requests: Vec<Request>,
    is_dirty: bool,
}

/// The client state of one RESP connection.
pub struct Conversation {
    draw: Draw,
    roster: Rc<Roster>,
    ledger: Rc<RefCell<Ledger>>,
    model: Model,
    pending: VecDeque<Request>,
    /// The last answered requests, for error reports.
    answered: VecDeque<Request>,
    version: Version,
    transaction: Option<Transaction>,
    watches: bool,
    is_monitor: bool,
    id: Option<u64>,
    /// True if the connection may close, at either side's request.
    is_over: bool,
    /// True between sending MULTI and sending EXEC.
    is_queueing: bool,
    /// True if the last requests were silent, and one of them may block.
    is_behind_blocking: bool,
}

impl Conversation {
    /// Connection `serial` of a run with `seed`.
    pub fn new(seed: u64, serial: u64, roster: Rc<Roster>, ledger: Rc<RefCell<Ledger>>) -> Conversation {
        let mut draw = Draw::new(seed, serial);
        draw.maxmemory = roster.maxmemory;
        let model = Model::new(roster.has_tier);
        Conversation {
            draw,
            roster,
            ledger,
            model,
            pending: VecDeque::new(),
            answered: VecDeque::new(),
            version: Version::Two,
            transaction: None,
            watches: false,
            is_monitor: false,
            id: None,
            is_over: false,
            is_queueing: false,
            is_behind_blocking: false,
        }
    }
}

impl ProtocolClient for Conversation {
    fn pending_count(&self) -> usize {
        self.pending.len()
    }

    fn waiting(&self) -> String {
        let lines = |requests: &VecDeque<Request>| {
            let lines: Vec<String> = requests.iter().take(ANSWERED_KEPT).map(Request::line).collect();
            lines.join("\n           ")
        };
        let (before, waiting, count) = (lines(&self.answered), lines(&self.pending), self.pending.len());
        format!("connection {}, {count} requests wait\n  before   {before}\n  waiting  {waiting}", self.draw.serial)
    }

    fn may_be_closed(&self) -> bool {
        self.is_over || self.id.is_some_and(|id| self.ledger.borrow().killed.contains(&id))
    }

    fn is_over(&self) -> bool {
        self.is_over
    }

    fn handshake(&mut self, out: &mut Vec<u8>, now: Nanos) {
        if self.draw.one_in(2) {
            self.hello(out, now);
        }
        self.send_text(out, now, "CLIENT ID", Expectation::Any);
    }

    fn ask(&mut self, out: &mut Vec<u8>, now: Nanos) {
        let unsent = self.ledger.borrow_mut().unsent.pop();
        let drawn = match self.draw.below(4_000) {
            0 => Step::Rare,
            1 => Step::Kill,
            2..6 => Step::Reset,
            6..14 => Step::Hello,
            14..26 => Step::Silence,
            26..86 => Step::Select,
            86..186 => Step::Transaction(self.draw.choose::<&str>(TRANSACTION_ENDS)),
            186..286 => Step::Faulty,
            286..600 => Step::Calm,
            600..1900 => Step::Shared,
            _ => Step::Own,
        };
        self.take_step(out, now, unsent.unwrap_or(drawn));
    }

    fn quit(&mut self, out: &mut Vec<u8>, now: Nanos) {
        self.send_text(out, now, "QUIT", Expectation::Quit);
    }

    fn send_garbage(&mut self, out: &mut Vec<u8>, now: Nanos) {
        let garbage =
            *self.draw.choose(&["*1\r\n+4\r\n", "*-x\r\n", "*99999999999\r\n", "*1\r\n$-5\r\n", "*1\r\n$abc\r\n"]);
        out.extend_from_slice(garbage.as_bytes());
        self.push(now, garbage.to_owned(), vec![garbage.as_bytes().to_vec()], Expectation::Garbage);
    }

    fn may_wait(&self, sent_at: Nanos) -> bool {
        self.pending.iter().any(|request| request.may_block) || self.ledger.borrow().was_paused(sent_at)
    }

    fn start_monitor(&mut self, out: &mut Vec<u8>, now: Nanos) {
        self.send_text(out, now, "MONITOR", Expectation::Monitor);
    }

    fn refresh_ids(&mut self) {
        let ledger = self.ledger.borrow();
        self.draw.ids.clone_from(&ledger.ids);
    }

    fn leave(&mut self) {
        let mut ledger = self.ledger.borrow_mut();
        if let Some(id) = self.id.take() {
            ledger.ids.retain(|other| *other != id);
        }
        // If a pending request's command has never been answered in this run, requeue it for another connection to
        // send.
        for request in &self.pending {
            if let Expectation::Form(form) = request.expectation
                && !ledger.commands.contains_key(&form.name)
            {
                ledger.unsent.push(Step::Form(form));
            }
        }
    }

    fn take(&mut self, input: &[u8], now: Nanos) -> Result<Option<usize>, String> {
        if input.is_empty() {
            return Ok(None);
        }
        let version = match self.pending.front().map(|request| request.expectation) {
            Some(Expectation::Hello(_) | Expectation::Reset) => Version::Either,
            _ => self.version,
        };
        match parse(input, version) {
            Parsed::Partial => Ok(None),
            Parsed::Broken(why) => Err(self.exchange(self.pending.front(), why, input)),
            Parsed::Whole(Value::Simple([b'0'..=b'9', ..]), consumed) if self.is_monitor => {
                self.ledger.borrow_mut().monitor_lines += 1;
                Ok(Some(consumed))
            }
            Parsed::Whole(Value::Array(words), consumed) if input[0] == b'>' && is_invalidation(&words) => {
                Ok(Some(consumed))
            }
            Parsed::Whole(value, consumed) => {
                let Some(request) = self.pending.pop_front() else {
                    return Err(self.exchange(None, "a reply without a request", &input[..consumed]));
                };
                self.note_pause(&request.name, now);
                if !request.is_queued {
                    let code = if let Value::Error(text) = &value { Some(code(text)) } else { None };
                    self.ledger.borrow_mut().count(&request.name, code);
                }
                if let Err(why) = self.reply(&request, &value, now) {
                    return Err(self.exchange(Some(&request), &why, &input[..consumed]));
                }
                if request.is_queued {
                    self.queue(request);
                } else {
                    self.keep(request);
                }
                Ok(Some(consumed))
            }
        }
    }
}

/// Generating requests.
impl Conversation {
    fn take_step(&mut self, out: &mut Vec<u8>, now: Nanos, step: Step) {
        match step {
            Step::Form(form) => self.form(out, now, form),
            Step::Rare => self.rare(out, now),
            Step::Shared => self.shared(out, now),
            Step::Calm => self.calm(out, now),
            Step::Own => self.own(out, now),
            Step::Faulty => self.faulty(out, now),
            Step::Kill => self.kill(out, now),
            Step::Silence => self.silence(out, now),
            Step::Hello => self.hello(out, now),
            Step::Reset => self.reset(out, now),
            Step::Select => self.select(out, now),
            Step::Transaction(end) => self.transact(out, now, end),
        }
    }

    fn form(&mut self, out: &mut Vec<u8>, now: Nanos, form: &'static Form) {
        self.send_named(out, now, &form.name, &form.template, Expectation::Form(form));
    }

    fn shared(&mut self, out: &mut Vec<u8>, now: Nanos) {
        let form = *self.draw.choose(&self.roster.shared);
        self.form(out, now, form);
    }

    fn calm(&mut self, out: &mut Vec<u8>, now: Nanos) {
        let form = *self.draw.choose(&self.roster.calm);
        self.form(out, now, form);
    }

    fn rare(&mut self, out: &mut Vec<u8>, now: Nanos) {
        let form = *self.draw.choose(&self.roster.rare);
        // Flushing as often as the other commands would leave nothing to evict.
        let is_flush = form.name == "flushall" || form.name == "flushdb";
        if !is_flush || self.draw.one_in(8) {
            self.form(out, now, form);
        }
    }

    fn own(&mut self, out: &mut Vec<u8>, now: Nanos) {
        if self.draw.db >= OWN_DATABASES {
            return self.shared(out, now);
        }
        let form = *self.draw.choose(&self.roster.own);
        self.send_named(out, now, &form.name, &form.template, Expectation::Own);
    }

    fn select(&mut self, out: &mut Vec<u8>, now: Nanos) {
        let db = self.draw.below(DATABASES);
        self.send_text(out, now, &format!("SELECT {db}"), Expectation::Select);
        self.draw.db = db;
    }

    fn hello(&mut self, out: &mut Vec<u8>, now: Nanos) {
        let (text, version) = *self.draw.choose(&[
            ("HELLO 3", Version::Three),
            ("HELLO 2", Version::Two),
            ("HELLO 3 SETNAME soak", Version::Three),
        ]);
        self.send_text(out, now, text, Expectation::Hello(version));
    }

    fn reset(&mut self, out: &mut Vec<u8>, now: Nanos) {
        self.send_text(out, now, "RESET", Expectation::Reset);
        self.draw.db = 0;
    }

    fn kill(&mut self, out: &mut Vec<u8>, now: Nanos) {
        if self.draw.ids.is_empty() {
            return;
        }
        let id = self.draw.id();
        self.ledger.borrow_mut().killed.insert(id);
        let victim = *self.draw.choose(&["", " SKIPME YES", " SKIPME NO", " TYPE normal"]);
        self.send_text(out, now, &format!("CLIENT KILL ID {id}{victim}"), Expectation::Any);
    }

    /// Sends requests with replies turned off.
    fn silence(&mut self, out: &mut Vec<u8>, now: Nanos) {
        let before = self.pending.len();
        if self.draw.one_in(2) {
            self.send_text(out, now, "CLIENT REPLY SKIP", Expectation::Any);
            self.shared(out, now);
            return self.forget_replies(before);
        }
        self.send_text(out, now, "CLIENT REPLY OFF", Expectation::Any);
        for _ in 0..self.draw.below(SILENT_MAX) {
            self.shared(out, now);
        }
        self.forget_replies(before);
        self.send_text(out, now, "CLIENT REPLY ON", Expectation::Speak);
    }

    fn forget_replies(&mut self, before: usize) {
        let silent: Vec<Request> = self.pending.drain(before..).collect();
        for request in silent {
            self.is_behind_blocking |= request.may_block;
            self.ledger.borrow_mut().count(&request.name, None);
            self.keep(Request { is_silent: true, ..request });
        }
    }

    fn transact(&mut self, out: &mut Vec<u8>, now: Nanos, end: &'static str) {
        if end == "UNWATCH" || self.draw.one_in(2) {
            self.send_named(out, now, "watch", &Template::parse("WATCH {$checked}"), Expectation::Watch);
        }
        if end == "UNWATCH" {
            self.send_text(out, now, "UNWATCH", Expectation::Watch);
        }
        self.send_text(out, now, "MULTI", Expectation::Multi);
        self.is_queueing = true;
        for _ in 0..self.draw.below(QUEUED_MAX) {
            match self.draw.below(40) {
                0 => self.faulty(out, now),
                1..5 => self.calm(out, now),
                5..20 => self.shared(out, now),
                _ => self.own(out, now),
            }
        }
        self.is_queueing = false;
        match end {
            "DISCARD" => self.send_text(out, now, "DISCARD", Expectation::Discard),
            "RESET" => self.reset(out, now),
            _ => self.send_text(out, now, "EXEC", Expectation::Exec),
        }
    }

    /// Sends an invalid request: an unknown command, a wrong number of arguments, or an argument of the wrong type.
    fn faulty(&mut self, out: &mut Vec<u8>, now: Nanos) {
        let roster = Rc::clone(&self.roster);
        match self.draw.below(4) {
            0 => self.send_text(out, now, "NOSUCHCOMMAND a b", Expectation::Fault),
            1 => {
                let words = |name: &str| 1 + name.matches('|').count() as i64;
                let is_wrong = |name: &str, arity: i64| words(name) < arity.abs() || arity > 0 && words(name) > arity;
                let names = roster.arities.iter().filter(|(name, arity)| is_wrong(name, **arity));
                let name = *self.draw.choose(&names.map(|(name, _)| name).collect::<Vec<_>>());
                // Send only the name, which is too few arguments for this command or subcommand.
                self.send_text(out, now, &name.to_uppercase().replace('|', " "), Expectation::Fault);
            }
            _ => {
                // A corrupted MIGRATE would dial some other host, and a corrupted blocking command could block forever.
                let forms = roster.shared.iter().filter(|form| form.name != "migrate" && !form.may_block());
                let forms = Vec::from_iter(forms);
                let form = *self.draw.choose(&forms);
                let mut words = self.draw.expand_unchecked(&form.template);
                if words.len() > 1 {
                    let at = 1 + self.draw.below(words.len() as u64 - 1) as usize;
                    words[at] = self.draw.choose(ODD).to_vec();
                }
                self.send(out, now, form.name.clone(), words, Expectation::Any);
            }
        }
    }

    fn send_text(&mut self, out: &mut Vec<u8>, now: Nanos, text: &str, expectation: Expectation) {
        let lower = text.to_lowercase();
        let mut words = lower.split(' ');
        let first = words.next().unwrap_or_default().to_owned();
        let full = format!("{first}|{}", words.next().unwrap_or_default());
        let name = if self.roster.has(&full) { full } else { first };
        let args = text.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        self.send(out, now, name, args, expectation);
    }

    fn send_named(&mut self, out: &mut Vec<u8>, now: Nanos, name: &str, text: &Template, expectation: Expectation) {
        let words = text.expand(&mut self.draw);
        self.send(out, now, name.to_owned(), words, expectation);
    }

    fn send(&mut self, out: &mut Vec<u8>, now: Nanos, name: String, args: Vec<Vec<u8>>, expectation: Expectation) {
        let bytes: usize = args.iter().map(Vec::len).sum();
        if bytes < INLINE_BYTES_MAX && self.draw.one_in(30) {
            write_inline(out, &args);
        } else {
            client::encode(&args, out);
        }
        self.push(now, name, args, expectation);
    }

    /// Records a CLIENT PAUSE: a client that half-closes while its request is paused may be closed without a reply.
    fn note_pause(&self, name: &str, now: Nanos) {
        if name == "client|pause" {
            self.ledger.borrow_mut().paused_at = Some(now);
        }
    }

    fn push(&mut self, now: Nanos, name: String, args: Vec<Vec<u8>>, expectation: Expectation) {
        self.note_pause(&name, now);
        let request = Request {
            name,
            args,
            expectation,
            db: self.draw.db,
            sent: now,
            is_queued: self.is_queueing,
            is_silent: false,
            may_block: std::mem::take(&mut self.is_behind_blocking)
                || matches!(expectation, Expectation::Form(form) if form.may_block()),
        };
        self.pending.push_back(request);
    }
}

/// Checking replies.
impl Conversation {
    fn exchange(&self, request: Option<&Request>, why: &str, reply: &[u8]) -> String {
        let asked = request.map_or("nothing".to_owned(), Request::line);
        let before: Vec<String> = self.answered.iter().map(Request::line).collect();
        let before = before.join("\n           ");
        let answered = shown(reply);
        format!(
            "connection {}: {why}\n  before   {before}\n  asked    {asked}\n  answered {answered}",
            self.draw.serial
        )
    }

    fn keep(&mut self, request: Request) {
        self.answered.truncate(ANSWERED_KEPT - 1);
        self.answered.push_front(request);
    }

    fn reply(&mut self, request: &Request, value: &Value<'_>, now: Nanos) -> Result<(), String> {
        if request.is_queued {
            return self.queued(request, value);
        }
        match request.expectation {
            Expectation::Form(_) | Expectation::Own | Expectation::Any | Expectation::Fault => {
                self.judge(request, value, now)
            }
            Expectation::Exec => self.executed(value, now),
            Expectation::Garbage => match value {
                Value::Error(text) if text.starts_with(b"ERR Protocol error") => {
                    self.is_over = true;
                    Ok(())
                }
                _ => Err("expected a protocol error".into()),
            },
            _ => self.changed(request, value),
        }
    }

    /// Checks the reply to a command that changes the connection's state.
    fn changed(&mut self, request: &Request, value: &Value<'_>) -> Result<(), String> {
        if let Value::Error(text) = value {
            // After -OOM the connection is not in the state that later requests assume.
            self.is_over = true;
            return refused("", text).map(drop);
        }
        let expected: &[u8] = if matches!(request.expectation, Expectation::Reset) { b"RESET" } else { b"OK" };
        match (request.expectation, value) {
            (Expectation::Hello(version), Value::Array(_) | Value::Map(_)) => self.version = version,
            (Expectation::Hello(_), _) => return Err("expected a map".into()),
            (_, Value::Simple(text)) if *text == expected => {}
            _ => return Err(format!("expected {}", shown(expected))),
        }
        match request.expectation {
            Expectation::Reset => {
                (self.transaction, self.watches, self.is_monitor) = (None, false, false);
                self.version = Version::Two;
            }
            Expectation::Multi => self.transaction = Some(Transaction { requests: Vec::new(), is_dirty: false }),
            Expectation::Discard => (self.transaction, self.watches) = (None, false),
            Expectation::Watch => self.watches = request.name == "watch",
            Expectation::Quit => self.is_over = true,
            Expectation::Monitor => self.is_monitor = true,
            _ => {}
        }
        Ok(())
    }

    /// Checks the reply to a single request, or its element of EXEC's reply.
    fn judge(&mut self, request: &Request, value: &Value<'_>, now: Nanos) -> Result<(), String> {
        let verified = match request.expectation {
            Expectation::Form(form) => judge(&request.args, form.replies, form.codes, value)?,
            Expectation::Own => {
                let times = Times { sent: request.sent, answered: now };
                let outcome = self.model.observe(request.db, &request.name, &request.args, times, value);
                outcome.map_err(|why| format!("{why}\n  trail    {}", self.model.trail(&request.args)))?;
                1
            }
            Expectation::Fault => judge(&request.args, "", "ERR", value)?,
            _ => match value {
                Value::Error(text) => refused_command(&request.args, ANY_CODE, text)?,
                _ => 0,
            },
        };
        if let (Value::Integer(id), "client|id") = (value, request.name.as_str()) {
            self.introduce(*id as u64);
        }
        self.ledger.borrow_mut().values_verified += verified;
        Ok(())
    }

    fn introduce(&mut self, id: u64) {
        if self.id.is_none() {
            self.id = Some(id);
            self.ledger.borrow_mut().ids.push(id);
        }
    }

    /// A command inside MULTI must get QUEUED or an immediate error.
    fn queued(&mut self, request: &Request, value: &Value<'_>) -> Result<(), String> {
        let may_be_refused = matches!(request.expectation, Expectation::Fault | Expectation::Any);
        match value {
            Value::Simple(b"QUEUED") if !matches!(request.expectation, Expectation::Fault) => Ok(()),
            Value::Error(text) => {
                if let Some(transaction) = &mut self.transaction {
                    transaction.is_dirty = true;
                }
                refused(if may_be_refused { ANY_CODE } else { "" }, text).map(drop)
            }
            _ => Err("expected QUEUED".into()),
        }
    }

    fn queue(&mut self, request: Request) {
        if let Some(transaction) = &mut self.transaction {
            transaction.requests.push(request);
        }
    }

    fn executed(&mut self, value: &Value<'_>, now: Nanos) -> Result<(), String> {
        let watches = std::mem::take(&mut self.watches);
        let Some(transaction) = self.transaction.take() else { return Err("EXEC without MULTI".into()) };
        match value {
            Value::Error(text) if transaction.is_dirty => refused("EXECABORT", text).map(drop),
            Value::Error(text) if text.starts_with(EXEC_OUT_OF_MEMORY) => Ok(()),
            Value::Error(text) => refused("", text).map(drop),
            _ if transaction.is_dirty => Err("expected EXECABORT: an earlier command was rejected".into()),
            Value::Null if watches => Ok(()),
            Value::Array(values) if values.len() == transaction.requests.len() => {
                for (at, (request, value)) in transaction.requests.iter().zip(values).enumerate() {
                    let code = if let Value::Error(text) = value { Some(code(text)) } else { None };
                    self.ledger.borrow_mut().count(&request.name, code);
                    let words: Vec<String> = request.args.iter().map(|word| shown(word)).collect();
                    let place = |why| format!("{why}, to {} at {at}: {value:?}", words.join(" "));
                    self.judge(request, value, now).map_err(|why| shown(place(why).as_bytes()))?;
                }
                Ok(())
            }
            _ => Err(format!("expected {} replies", transaction.requests.len())),
        }
    }
}

/// Encodes an inline command, with every argument quoted.
fn write_inline(out: &mut Vec<u8>, args: &[Vec<u8>]) {
    for arg in args {
        out.push(b'"');
        for byte in arg {
            out.extend_from_slice(format!("\\x{byte:02x}").as_bytes());
        }
        out.extend_from_slice(b"\" ");
    }
    out.extend_from_slice(b"\r\n");
}

/// True for an invalidation message of client tracking.
fn is_invalidation(push: &[Value<'_>]) -> bool {
    matches!(push.first(), Some(Value::Bulk(b"invalidate")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    /// Sends `texts` and checks `replies` to them.
    fn check_replies(texts: &[(&str, Expectation, bool)], replies: &str) -> Result<Conversation, String> {
        let roster = Roster { arities: BTreeMap::new(), ..Roster::default() };
        let mut protocol_client = Conversation::new(1, 1, Rc::new(roster), Rc::default());
        let mut out = Vec::new();
        for (text, expectation, is_queued) in texts {
            protocol_client.is_queueing = *is_queued;
            protocol_client.send_text(&mut out, 0, text, *expectation);
        }
        let mut input = replies.as_bytes();
        while let Some(consumed) = protocol_client.take(input, 1)? {
            input = &input[consumed..];
        }
        Ok(protocol_client)
    }

    const TRANSACTION: &[(&str, Expectation, bool)] = &[
        ("MULTI", Expectation::Multi, false),
        ("SET x:1:1 a", Expectation::Own, true),
        ("GET x:1:1", Expectation::Own, true),
        ("EXEC", Expectation::Exec, false),
    ];

    #[test]
    fn the_replies_of_a_transaction_are_checked_individually() {
        let head = "+OK\r\n+QUEUED\r\n+QUEUED\r\n";
        assert!(check_replies(TRANSACTION, &format!("{head}*2\r\n+OK\r\n$1\r\na\r\n")).is_ok());
        for wrong in ["*2\r\n+OK\r\n$1\r\nb\r\n", "*1\r\n+OK\r\n", "*-1\r\n", "-EXECABORT no\r\n", "+OK\r\n"] {
            assert!(check_replies(TRANSACTION, &format!("{head}{wrong}")).is_err(), "{wrong}");
        }
        let full = "-EXECABORT Transaction discarded because of: OOM no\r\n";
        assert!(check_replies(TRANSACTION, &format!("{head}{full}")).is_ok());
        let dirty = "+OK\r\n-OOM no\r\n+QUEUED\r\n";
        assert!(check_replies(TRANSACTION, &format!("{dirty}-EXECABORT no\r\n")).is_ok());
        assert!(
            check_replies(TRANSACTION, &format!("{dirty}*1\r\n$-1\r\n")).is_err(),
            "it ran although a part was refused"
        );
    }

    #[test]
    fn replies_that_are_missing_too_many_or_out_of_order_are_found() {
        let echo = Expectation::Form(Form::parse(&(1, "ECHO", "bulk", ""))[0]);
        let texts = [("ECHO a", echo, false), ("ECHO b", echo, false)];
        assert_eq!(
            check_replies(&texts, "$1\r\na\r\n$1\r\nb\r\n").map(|protocol_client| protocol_client.pending_count()),
            Ok(0)
        );
        assert_eq!(check_replies(&texts, "$1\r\na\r\n").map(|protocol_client| protocol_client.pending_count()), Ok(1));
        assert!(check_replies(&texts, "$1\r\nb\r\n$1\r\na\r\n").is_err());
        assert!(check_replies(&texts, "$1\r\na\r\n$1\r\nb\r\n+OK\r\n").is_err());
    }

    /// A server may drop a half-closed client that is blocked, however the soak came to send the blocking command.
    #[test]
    fn a_blocking_command_explains_a_wait_even_if_it_is_silent_or_was_drawn_for_corruption() {
        let rows = [(1, "BLPOP l 0.01", "array nil", "UNBLOCKED"), (1, "LLEN l", "int", "")];
        let (shared, arities) = (rows.iter().flat_map(Form::parse).collect(), BTreeMap::from([("llen".into(), 2)]));
        let roster = Rc::new(Roster { shared, arities, ..Roster::default() });
        for (serial, step) in (0..100).zip([Step::Shared, Step::Faulty, Step::Silence].into_iter().cycle()) {
            let (mut client, mut out) = (Conversation::new(1, serial, Rc::clone(&roster), Rc::default()), Vec::new());
            client.take_step(&mut out, 0, step);
            client.send_text(&mut out, 0, "PING", Expectation::Any);
            let sent = String::from_utf8_lossy(&out).to_uppercase();
            assert_eq!(client.may_wait(0), sent.contains("BLPOP"), "{sent}");
        }
    }

    #[test]
    fn types_of_resp3_come_only_after_hello() {
        let hello = ("HELLO 3", Expectation::Hello(Version::Three), false);
        let get = ("GET x:1:1", Expectation::Own, false);
        assert!(check_replies(&[hello, get], "%0\r\n_\r\n").is_ok());
        assert!(check_replies(&[hello, get], "%0\r\n$-1\r\n").is_err());
        assert!(check_replies(&[get], "_\r\n").is_err());
    }

    #[test]
    fn an_invalid_request_must_get_an_error() {
        let fault = ("NOSUCH a", Expectation::Fault, false);
        assert!(check_replies(&[fault], "-ERR unknown command\r\n").is_ok());
        assert!(check_replies(&[fault], "+OK\r\n").is_err());
        assert!(check_replies(&[fault], "-NOPERM no\r\n").is_err());
    }
}
