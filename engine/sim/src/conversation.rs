//! Matches the replies on one connection to its requests, and checks their form.
//!
//! Invariants
//! - Every reply answers the oldest unanswered request, in the current RESP version, after that request has fully
//!   arrived.
//! - After the reply to QUIT, or a protocol error, there is no further reply.
//!
//! Absent on purpose: when to send and to read (`client`), and the values of keys (`checker`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use reactor::STALL_US;

use crate::checker::{Checker, Lane, is_too_large, shown_reply};
use crate::command::{Command, Key, KeyOp};
use crate::coverage::Coverage;
use crate::history::Moment;
use crate::memcache::{self, Ask, CasRead, Meaning};
use crate::near::{self, Near};
use crate::network::{Link, LinkId};
use crate::reply::{self, Malformed, Reply};
use crate::trace;

/// EXEC's error when memory is full and a queued command may allocate.
const SSD_TIMED_OUT: &[u8] = b"TRYAGAIN A key could not be read from the SSD in time";
const EXEC_OUT_OF_MEMORY: &[u8] = b"EXECABORT Transaction discarded because of: OOM ";

/// The error of a shard move that an SSD, a script or a snapshot prevents.
pub const BUSY: &[u8] = b"ERR the shard is in use by SSD I/O, a script or a snapshot; try again";

/// The requests and replies of one connection.
#[derive(Debug)]
pub struct Conversation {
    /// The connection.
    pub link: LinkId,
    /// The reply after which the server must send nothing more, once it has been seen.
    pub final_reply: Option<FinalReply>,
    /// The server has closed, or is closing.
    pub is_dead: bool,
    /// It comes from an address that protected mode rejects.
    pub must_be_refused: bool,
    /// Reply bytes that the client's socket had not taken when the last tick ended.
    unsent_bytes: usize,
    /// Since when the unsent replies have exceeded a quarter of the limit at which the server stops serving a client.
    unsent_since_us: Option<u64>,
    /// The unsent replies once stayed above that quarter for `STALL_US`, after which the server serves the client
    /// anyway. This is never cleared, because the simulator cannot see when the server clears its own flag.
    may_be_resumed: bool,
    /// The cursor of the SCAN in progress.
    pub cursor: u64,
    lane: Lane,
    asked: VecDeque<Asked>,
    /// Bytes of all requests so far.
    asked_bytes: u64,
    /// Bytes of the reply stream that are parsed.
    parsed: usize,
    /// The end offsets, in the reply stream, of the replies that the client has not read yet.
    answers: VecDeque<usize>,
    /// The RESP version of the next reply: 2 or 3.
    version: u8,
    name: Bytes,
    id: Option<i64>,
    walk_since: Moment,
    walk_found: BTreeSet<Bytes>,
    /// The number of pending requests that expect a reply.
    pub owed: usize,
    /// The open transaction.
    transaction: Option<Transaction>,
    /// The watched keys, each with the reply to the last GET of it since WATCH.
    watched: BTreeMap<Key, Option<Reply>>,
    watched_since: Moment,
    is_monitor: bool,
    /// Memory is so small that any write may be rejected.
    may_be_refused: bool,
    /// It speaks memcached's protocol.
    is_memcached: bool,
    /// Several cores may answer parts of a request.
    has_parts: bool,
    /// A long reply may be rejected by the output buffer limit.
    may_be_truncated: bool,
    /// Its client-side cache and received messages.
    pub near: Option<Near>,
    /// The result of the last `gets`.
    pub cas_read: Option<CasRead>,
}

/// The commands queued since MULTI.
#[derive(Debug, Default)]
struct Transaction {
    commands: Vec<Command>,
    /// A command could not be queued, so EXEC must fail.
    is_aborted: bool,
}

/// A reply after which the server closes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FinalReply {
    /// The answer to QUIT.
    Quit,
    /// A protocol error.
    Broken,
    /// Too many clients, or protected mode.
    Refused,
}

#[derive(Debug)]
struct Asked {
    command: Command,
    /// The offset in the request stream up to which the server must have received before it can reply.
    end: u64,
    /// The turn in which the request had fully arrived; `None` until then.
    since: Option<Moment>,
}

impl Conversation {
    /// A new connection.
    pub fn new(link: LinkId, must_be_refused: bool, may_be_refused: bool) -> Conversation {
        Conversation {
            link,
            final_reply: None,
            is_dead: false,
            must_be_refused,
            unsent_bytes: 0,
            unsent_since_us: None,
            may_be_resumed: false,
            cursor: 0,
            // Link IDs are never reused, so the ID can also identify the connection in the checker.
            lane: link.0,
            asked: VecDeque::new(),
            asked_bytes: 0,
            parsed: 0,
            answers: VecDeque::new(),
            version: 2,
            name: Bytes::new(),
            id: None,
            walk_since: 0,
            walk_found: BTreeSet::new(),
            owed: 0,
            transaction: None,
            watched: BTreeMap::new(),
            watched_since: 0,
            is_monitor: false,
            may_be_refused,
            is_memcached: false,
            has_parts: false,
            may_be_truncated: false,
            near: None,
            cas_read: None,
        }
    }

    /// Marks the client as a memcached client.
    pub fn in_memcached(mut self) -> Conversation {
        self.is_memcached = true;
        self
    }

    /// Sets whether the output buffer limit may reject a long reply.
    pub fn with_reply_limit(mut self, may_be_truncated: bool) -> Conversation {
        self.may_be_truncated = may_be_truncated;
        self
    }

    /// Sets whether several cores may each answer a part of a request.
    pub fn in_parts(mut self, has_parts: bool) -> Conversation {
        self.has_parts = has_parts;
        self
    }

    /// Records how many reply bytes the client's socket has accepted, and how many remain unsent.
    pub fn note_unsent(&mut self, link: &Link, now_us: u64, pause_bytes: usize) {
        self.unsent_bytes = link.stream.len() - link.transferred;
        // The server learns how much a send wrote only when it completes.
        if self.unsent_bytes <= pause_bytes / 4 && link.transferred == link.pushed {
            self.unsent_since_us = None;
        } else {
            self.may_be_resumed |= now_us - *self.unsent_since_us.get_or_insert(now_us) >= STALL_US;
        }
    }

    /// True if the server must not run this client's requests now, because too many of its replies are unsent.
    pub fn must_wait(&self, still_unsent: usize, pause_bytes: usize) -> bool {
        !self.may_be_resumed && self.unsent_bytes > pause_bytes && still_unsent > pause_bytes / 4
    }

    /// Records a request.
    pub fn ask(&mut self, command: Command, wire: &[u8]) {
        let end = match &command {
            Command::Memcache(ask) => ask.answerable_bytes(wire),
            _ => wire.len(),
        };
        self.owed += usize::from(command.is_answered());
        self.asked.push_back(Asked { command, end: self.asked_bytes + end as u64, since: None });
        self.asked_bytes += wire.len() as u64;
    }

    /// The number of requests whose replies the client has not read yet.
    pub fn outstanding(&mut self, link: &Link) -> usize {
        while self.answers.front().is_some_and(|&end| end <= link.read()) {
            self.answers.pop_front();
        }
        self.owed + self.answers.len()
    }

    /// The oldest request that is still to be answered.
    fn front(&self) -> Option<&Asked> {
        self.asked.iter().find(|asked| asked.command.is_answered())
    }

    /// True if its oldest request blocks until another client acts.
    pub fn waits_for_ever(&self) -> bool {
        self.front().is_some_and(|asked| asked.command.timeout_ms() == Some(0))
    }

    /// The key that its oldest request blocks on, and its operation on that key.
    pub fn awaited(&self) -> Option<(&Key, KeyOp)> {
        self.front().and_then(|asked| asked.command.awaited())
    }

    /// True if the oldest pending request expects no reply.
    pub fn is_silent(&self) -> bool {
        self.asked.front().is_some_and(|asked| !asked.command.is_answered())
    }

    /// True if one of the pending requests is a blocking command.
    pub fn waits(&self) -> bool {
        self.asked.iter().any(|asked| unwrapped(&asked.command).timeout_ms().is_some())
    }

    /// Bytes of the reply stream that were observed.
    pub fn parsed(&self) -> usize {
        self.parsed
    }

    /// True if every request that has arrived whole is answered.
    pub fn is_answered(&self, link: &Link) -> bool {
        self.front().is_none_or(|asked| asked.end > link.delivered)
    }

    /// Checks the replies that the server has encoded since the last call. Returns their number, excluding those of
    /// commands that may have started much earlier.
    pub fn observe(
        &mut self,
        link: &Link,
        checker: &mut Checker,
        turn: Moment,
        seen: &mut Coverage,
    ) -> Result<usize, String> {
        let mut replies = 0;
        self.note_arrived(link, checker, turn);
        while self.parsed < link.stream.len() {
            let parsed = self.parse(&link.stream[self.parsed..]);
            let place = || format!("link {} at reply byte {}", self.link.0, self.parsed);
            let Some((reply, length)) = parsed.map_err(|error| format!("{}: {}", place(), error.0))? else {
                if self.has_parts {
                    break;
                }
                return Err(format!("{}: half a reply was encoded", place()));
            };
            let is_first = self.parsed == 0;
            self.parsed += length;
            if self.is_monitor && is_monitor_line(&reply) {
                seen.monitor_lines += 1;
                continue;
            }
            if let (Reply::Push(push), Some(near)) = (&reply, &mut self.near) {
                trace::line(|| format!("link {} hears {}", self.link.0, shown_reply(Some(&reply))));
                if checker.change_log().with_history(|history| near.take(push, history))? {
                    continue;
                }
            }
            self.answers.push_back(self.parsed);
            self.skip_silent(checker, (turn, seen));
            if is_first && is_refusal(&reply) {
                self.final_reply = Some(FinalReply::Refused);
                continue;
            }
            if self.must_be_refused {
                return Err(format!("link {} was served", self.link.0));
            }
            if let Some(asked) = self.asked.front() {
                replies +=
                    usize::from(!matches!(asked.command, Command::Keys(_)) && !near::takes_turns(&asked.command));
                seen.note(&asked.command, &reply);
            }
            self.checker(reply, link, checker, (turn, seen)).map_err(|what| format!("link {}: {what}", self.link.0))?;
        }
        Ok(replies)
    }

    /// Handles a close by the server. Unanswered requests in the first `delivered` bytes are recorded as possibly
    /// executed.
    pub fn die(&mut self, delivered: u64, checker: &mut Checker, seen: &mut Coverage) {
        self.is_dead = true;
        seen.transactions_cut += u64::from(self.transaction.is_some());
        seen.watchers_gone += u64::from(!self.watched.is_empty());
        seen.monitors_gone += u64::from(self.is_monitor);
        self.owed = 0;
        if let Some(Asked { command, end, .. }) = self.asked.front() {
            let arrived = if *end <= delivered { "" } else { ", which has not arrived" };
            trace::line(|| format!("link {} is owed {}{arrived}", self.link.0, shown_command(command)));
        }
        for Asked { command, end, since, .. } in std::mem::take(&mut self.asked) {
            if end > delivered || self.final_reply.is_some() {
                return;
            }
            seen.unanswered_commands += 1;
            match command {
                Command::ReplyOff("OFF") => seen.silent_clients_gone += 1,
                Command::Multi => self.transaction = Some(Transaction::default()),
                Command::Queued(command) => {
                    if let Some(transaction) = &mut self.transaction {
                        transaction.commands.push(*command);
                    }
                }
                Command::Exec => {
                    if let Some(transaction) = self.transaction.take().filter(|transaction| !transaction.is_aborted) {
                        checker.unanswered(self.lane, &Command::Ran(transaction.commands, Vec::new(), 0));
                    }
                }
                Command::Discard | Command::Reset => self.transaction = None,
                Command::Memcache(Ask::NoReply(_)) if since.is_some() => {}
                Command::Memcache(ask) => {
                    let ask = if let Ask::NoReply(ask) = ask { *ask } else { ask };
                    if let Some(command) = ask.unheard() {
                        checker.unanswered(self.lane, &command);
                    }
                    self.note_refused_set(&ask, checker);
                }
                Command::Silent(command) => checker.unanswered(self.lane, &command),
                command => checker.unanswered(self.lane, &command),
            }
        }
    }

    /// Reads a reply as the client's protocol has it.
    fn parse(&self, input: &[u8]) -> Result<Option<(Reply, usize)>, Malformed> {
        match self.front().map(|asked| &asked.command) {
            Some(Command::Memcache(ask)) => memcache::parse(input, Some(ask)),
            _ if self.is_memcached => memcache::parse(input, None),
            _ => reply::parse(input),
        }
    }

    /// Marks fully arrived requests, including memcached's `noreply` ones, as eligible to run.
    fn note_arrived(&mut self, link: &Link, checker: &mut Checker, turn: Moment) {
        let waiting = self.asked.iter().rposition(|asked| asked.since.is_some()).map_or(0, |last| last + 1);
        for index in waiting..self.asked.len() {
            let asked = &mut self.asked[index];
            if asked.end > link.delivered {
                return;
            }
            asked.since = Some(turn);
            if let Command::Memcache(Ask::NoReply(ask)) = &asked.command
                && self.final_reply.is_none()
                && let Some(command) = ask.unheard()
            {
                let ask = (**ask).clone();
                checker.unanswered(self.lane, &command);
                self.note_refused_set(&ask, checker);
            }
        }
    }

    /// A memcached `set` that fails for lack of memory deletes the old value.
    fn note_refused_set(&self, ask: &Ask, checker: &mut Checker) {
        if let (Ask::Set(key, ..), true) = (ask, self.may_be_refused) {
            checker.unanswered(self.lane, &Command::One(key.clone(), KeyOp::Delete));
        }
    }

    /// True if a memcached `quit` has reached the server, and all earlier requests are answered.
    pub fn has_quit(&self, link: &Link) -> bool {
        let has_quit = |asked: &Asked| asked.command == Command::Memcache(Ask::Quit) && asked.end <= link.delivered;
        self.owed == 0 && self.asked.back().is_some_and(has_quit)
    }

    /// Retires the requests without a reply (`noreply`, CLIENT REPLY OFF) that precede the request just answered.
    fn skip_silent(&mut self, checker: &mut Checker, (turn, seen): (Moment, &mut Coverage)) {
        while self.asked.front().is_some_and(|asked| !asked.command.is_answered()) {
            let Some(Asked { command, since, .. }) = self.asked.pop_front() else { return };
            match command {
                Command::Silent(command) => {
                    seen.silent_commands += 1;
                    checker.silent(self.lane, since.unwrap_or(turn), *command);
                }
                Command::Memcache(_) => seen.memcached_silent += 1,
                _ => {}
            }
        }
    }

    /// A command whose key could not be read has changed nothing, unless it only removes keys.
    fn note_timeout(&self, command: &Command, checker: &mut Checker) {
        if matches!(command, Command::One(_, KeyOp::Delete) | Command::Delete(..)) {
            checker.unanswered(self.lane, command);
        }
    }

    /// Judges an answer of memcached's protocol.
    fn check_memcached(
        &mut self,
        ask: &Ask,
        reply: &Reply,
        checker: &mut Checker,
        (since, seen): (Moment, &mut Coverage),
    ) -> Result<(), String> {
        seen.memcached_answers += 1;
        match (ask, reply) {
            (Ask::Gets(key), Reply::Array(parts)) => {
                if let [Reply::Bulk(read), Reply::Integer(number)] = &parts[..] {
                    let (key, read) = (key.clone(), read.clone());
                    self.cas_read = Some(CasRead { key, number: number.cast_unsigned(), read, since });
                }
            }
            (Ask::Cas(..), Reply::Simple(text)) => {
                seen.cas_stored += u64::from(&text[..] == b"STORED");
                seen.cas_refused += u64::from(&text[..] == b"EXISTS");
            }
            (Ask::Oversized(..), _) => seen.memcached_oversized += 1,
            _ => {}
        }
        if has_timed_out(reply, checker) {
            ask.unheard().iter().for_each(|command| self.note_timeout(command, checker));
            return Ok(());
        }
        match ask.meaning(reply, self.may_be_refused, self.may_be_truncated) {
            Meaning::Did(command, reply) => checker.answered(self.lane, since, command, reply),
            // The core that owns the key may not have deleted it yet, so the time of the delete is unknown.
            Meaning::Removed(key) if self.has_parts => checker.unanswered(self.lane, &Command::One(key, KeyOp::Delete)),
            Meaning::Removed(key) => checker.silent(self.lane, since, Command::One(key, KeyOp::Delete)),
            Meaning::Nothing => {}
            Meaning::Wrong => return Err(format!("{ask:?} was answered {}", shown_reply(Some(reply)))),
        }
        Ok(())
    }

    fn checker(
        &mut self,
        reply: Reply,
        link: &Link,
        checker: &mut Checker,
        (turn, seen): (Moment, &mut Coverage),
    ) -> Result<(), String> {
        if let Some(final_reply) = self.final_reply {
            return Err(format!("a reply after {final_reply:?}: {}", shown_reply(Some(&reply))));
        }
        let Some(Asked { command, end, since }) = self.asked.pop_front() else {
            return Err(format!("a reply to no request: {}", shown_reply(Some(&reply))));
        };
        let since = since.unwrap_or(turn);
        self.owed -= 1;
        trace::line(|| format!("link {} {} -> {}", self.link.0, shown_command(&command), shown_reply(Some(&reply))));
        // The server may reject a memcached value for lack of memory before the whole value has arrived.
        let is_refused = self.is_memcached && self.may_be_refused && matches!(reply, Reply::Error(_));
        if link.delivered < end && !matches!(command, Command::Broken(_)) && !is_refused {
            return Err(format!("a reply before the request had arrived: {}", shown_command(&command)));
        }
        if let Command::Memcache(ask) = &command {
            return self.check_memcached(ask, &reply, checker, (since, seen));
        }
        match command {
            Command::Hello(version) => self.version = version,
            Command::Reset => (self.version, self.name) = (2, Bytes::new()),
            _ => {}
        }
        if let Some(near) = &mut self.near {
            near.answered(&command, &reply);
            if near::is_sync(&command) {
                let (log, forgets) = (checker.change_log(), checker.may_lose_keys());
                seen.values_synced += log.with_history(|history| near.check_sync(&reply, history, since, forgets))?;
                return Ok(());
            }
        }
        if !fits_dialect(&reply, self.version) {
            return Err(format!("not RESP{}: {}", self.version, shown_reply(Some(&reply))));
        }
        if command.awaited().is_some() && matches!(&reply, Reply::Error(text) if text.starts_with(b"UNBLOCKED ")) {
            // CLIENT UNBLOCK ended the command, so it popped nothing and there is nothing to check.
            return Ok(());
        }
        if command != Command::Exec && has_timed_out(&reply, checker) {
            self.note_timeout(&command, checker);
            return Ok(());
        }
        self.note_walk(&command, &reply, checker, since)?;
        if command == Command::Exec {
            return self.check_exec(reply, checker, (since, seen));
        }
        self.note_watched(&command, &reply, since);
        if self.is_right(&command, &reply)? {
            checker.answered(self.lane, since, command, reply);
            return Ok(());
        }
        Err(format!("{} was answered {}", shown_command(&command), shown_reply(Some(&reply))))
    }

    /// Judges the answer to EXEC.
    fn check_exec(
        &mut self,
        reply: Reply,
        checker: &mut Checker,
        (asked, seen): (Moment, &mut Coverage),
    ) -> Result<(), String> {
        let transaction = self.transaction.take().ok_or("EXEC without MULTI was asked")?;
        let watched = std::mem::take(&mut self.watched);
        let (since, is_watched) = (self.watched_since, !watched.is_empty());
        let wrong = |what: &str| Err(format!("EXEC {what}: {}", shown_reply(Some(&reply))));
        if transaction.is_aborted {
            let is_refused = matches!(&reply, Reply::Error(text) if text.starts_with(b"EXECABORT "));
            return if is_refused { Ok(()) } else { wrong("of an aborted transaction") };
        }
        match &reply {
            Reply::Array(parts) if parts.len() == transaction.commands.len() => {
                let all = transaction.commands.into_iter().zip(parts.iter().cloned());
                let (commands, parts): (Vec<_>, Vec<_>) = all.filter(|(_, part)| !has_timed_out(part, checker)).unzip();
                for (command, part) in commands.iter().zip(&parts) {
                    // Inside a transaction nothing waits.
                    if matches!(command, Command::Wait(_)) && *part == Reply::Integer(0) {
                        continue;
                    }
                    if !self.is_right(command, part)? {
                        let (command, part) = (shown_command(command), shown_reply(Some(part)));
                        return Err(format!("{command} was answered {part} in a transaction"));
                    }
                }
                if is_half_refused(&commands, &parts) {
                    return wrong("refused a write for lack of memory after another had run");
                }
                let read = watched.into_iter().filter_map(|(key, read)| Some((key, read?))).collect();
                seen.transactions_run_watched += u64::from(is_watched);
                checker.answered(self.lane, asked, Command::Ran(commands, read, since), Reply::Array(parts));
                Ok(())
            }
            Reply::Null2 | Reply::Null3 if !watched.is_empty() => {
                checker.answered(self.lane, asked, Command::NotRun(watched.into_keys().collect(), since), reply);
                Ok(())
            }
            // Nothing ran, as when a command is rejected while being queued.
            Reply::Error(text) if self.may_be_refused && text.starts_with(EXEC_OUT_OF_MEMORY) => Ok(()),
            _ if has_timed_out(&reply, checker) => Ok(()),
            _ => wrong(&format!("of {} commands", transaction.commands.len())),
        }
    }

    /// Updates the transaction and the watched keys after a correct reply.
    fn note_watched(&mut self, command: &Command, reply: &Reply, since: Moment) {
        match command {
            Command::Watch(keys) if !matches!(reply, Reply::Error(_)) => {
                if self.watched.is_empty() {
                    self.watched_since = since;
                }
                for key in keys {
                    self.watched.entry(key.clone()).or_default();
                }
            }
            Command::One(key, KeyOp::Get) => {
                if let Some(read) = self.watched.get_mut(key) {
                    *read = Some(reply.clone());
                }
            }
            Command::Unwatch => self.watched.clear(),
            Command::Discard | Command::Reset => {
                self.watched.clear();
                self.transaction = None;
            }
            _ => {}
        }
    }

    /// True if the reply to a command inside MULTI is QUEUED or an expected error. Updates the open transaction.
    fn is_queued(&mut self, command: &Command, reply: &Reply) -> bool {
        let Some(transaction) = &mut self.transaction else { return false };
        match (command, reply) {
            (Command::Wrong(_, expected), Reply::Error(error)) if error.starts_with(expected.as_bytes()) => {
                transaction.is_aborted = true;
                true
            }
            (_, Reply::Error(error)) if self.may_be_refused && error.starts_with(b"OOM ") => {
                transaction.is_aborted = true;
                true
            }
            (command, Reply::Simple(text)) if &text[..] == b"QUEUED" => {
                transaction.commands.push(command.clone());
                true
            }
            _ => false,
        }
    }

    /// True if the answer is right, as far as one connection can tell.
    fn is_right(&mut self, command: &Command, reply: &Reply) -> Result<bool, String> {
        let says = |text: &str| matches!(reply, Reply::Simple(simple) if simple == text.as_bytes());
        let fails = |text: &str| matches!(reply, Reply::Error(error) if error.starts_with(text.as_bytes()));
        Ok(match command {
            Command::Select(_) => says("OK"),
            Command::Ping(None) => says("PONG"),
            Command::Ping(Some(text)) | Command::Echo(text) => *reply == Reply::Bulk(text.clone()),
            Command::Hello(_) => matches!(reply, Reply::Map(_) | Reply::Array(_)),
            Command::ClientId => match *reply {
                Reply::Integer(id) if id > 0 => *self.id.get_or_insert(id) == id,
                _ => false,
            },
            Command::SetName(name) => {
                self.name = name.clone();
                says("OK")
            }
            Command::GetName if self.name.is_empty() => matches!(reply, Reply::Null2 | Reply::Null3),
            Command::GetName => *reply == Reply::Bulk(self.name.clone()),
            Command::Reset => {
                self.is_monitor = false;
                says("RESET")
            }
            Command::Multi => {
                self.transaction = Some(Transaction::default());
                says("OK")
            }
            Command::Queued(command) => self.is_queued(command, reply),
            Command::Watch(_) if self.may_be_refused && fails("OOM ") => true,
            Command::Discard | Command::Watch(_) | Command::Unwatch => says("OK"),
            Command::Pause(..) | Command::Unpause => says("OK"),
            Command::Kill(_) => matches!(reply, Reply::Integer(0..)),
            Command::Unblock(_) => matches!(reply, Reply::Integer(0 | 1)),
            Command::Wait(ms) => *ms > 0 && *reply == Reply::Integer(0) || fails("UNBLOCKED "),
            Command::Monitor => {
                self.is_monitor = true;
                says("OK")
            }
            Command::ReplyOn => says("OK"),
            Command::Memcache(_) => false,
            Command::Exec | Command::Ran(..) | Command::NotRun(..) | Command::ReplyOff(_) | Command::Silent(_) => false,
            Command::Quit => {
                self.final_reply = Some(FinalReply::Quit);
                says("OK")
            }
            Command::Broken(_) => {
                self.final_reply = Some(FinalReply::Broken);
                fails("ERR Protocol error")
            }
            Command::Wrong(_, error) => fails(error),
            Command::Any(_) => !matches!(reply, Reply::Error(_)) || self.may_be_truncated && is_too_large(reply),
            Command::Flush(_) => says("OK"),
            // The checker verifies these.
            Command::One(..) | Command::Mget(_) | Command::Mset(_) | Command::Delete(..) | Command::Exists(_) => true,
            Command::Size(_) | Command::Keys(_) | Command::Scan(..) => true,
            Command::MsetNx(_) | Command::Rename(..) | Command::Copy(..) | Command::AwaitMove(..) => true,
            Command::FlushAll => says("OK"),
            // The move fails with `BUSY` while SSD I/O, a script or a snapshot is using the shard.
            Command::MoveShard(..) => says("OK") || *reply == Reply::Error(Bytes::from_static(BUSY)),
        })
    }

    fn note_walk(
        &mut self,
        command: &Command,
        reply: &Reply,
        checker: &mut Checker,
        since: Moment,
    ) -> Result<(), String> {
        let Command::Scan(db, cursor, _) = command else { return Ok(()) };
        if *cursor == 0 {
            self.walk_found.clear();
            self.walk_since = since;
        }
        if matches!(reply, Reply::Error(text) if text.starts_with(b"TRYAGAIN the SSD tier does not answer")) {
            return Ok(());
        }
        let Reply::Array(parts) = reply else { return Err("SCAN did not answer an array".to_owned()) };
        let [Reply::Bulk(next), Reply::Array(names)] = &parts[..] else {
            return Err("SCAN did not answer a cursor and keys".to_owned());
        };
        let next = std::str::from_utf8(next).ok().and_then(|text| text.parse().ok());
        self.cursor = next.ok_or("the cursor is not a number")?;
        for name in names {
            let Reply::Bulk(name) = name else { return Err("SCAN listed a non-string".to_owned()) };
            self.walk_found.insert(name.clone());
        }
        if self.cursor == 0 {
            checker.walked(*db, self.walk_since, std::mem::take(&mut self.walk_found));
        }
        Ok(())
    }
}

/// The command without its `Silent` or `Queued` wrapper.
fn unwrapped(command: &Command) -> &Command {
    match command {
        Command::Silent(command) | Command::Queued(command) => command,
        command => command,
    }
}

/// True for the error of a script or transaction that has given up waiting for a failing SSD.
fn has_timed_out(reply: &Reply, checker: &Checker) -> bool {
    checker.may_lose_keys() && matches!(reply, Reply::Error(text) if text.ends_with(SSD_TIMED_OUT))
}

/// True for a MONITOR line: a timestamp, then a command.
fn is_monitor_line(reply: &Reply) -> bool {
    matches!(reply, Reply::Simple(text) if text.first().is_some_and(u8::is_ascii_digit))
}

/// True for the error that a rejected connection receives.
fn is_refusal(reply: &Reply) -> bool {
    let Reply::Error(text) = reply else { return false };
    let starts =
        [&b"ERR max number of clients"[..], b"DENIED", b"ERROR Too many open connections", b"SERVER_ERROR Pinion is"];
    starts.iter().any(|start| text.starts_with(start))
}

/// True if `reply` uses only types that exist in this RESP version.
fn fits_dialect(reply: &Reply, version: u8) -> bool {
    match reply {
        Reply::Null2 => version == 2,
        Reply::Null3 | Reply::Scalar(_) => version == 3,
        Reply::Map(elements) | Reply::Push(elements) => {
            version == 3 && elements.iter().all(|element| fits_dialect(element, version))
        }
        Reply::Array(elements) => elements.iter().all(|element| fits_dialect(element, version)),
        Reply::Simple(_) | Reply::Error(_) | Reply::Integer(_) | Reply::Bulk(_) => true,
    }
}

/// True if a transaction's command got OOM after an earlier one had written. APPEND is exempt: its result may exceed
/// the size limit of a value.
fn is_half_refused(commands: &[Command], replies: &[Reply]) -> bool {
    let is_write = |command: &Command, reply| matches!(command, Command::One(_, op) if op.has_written(Some(reply)));
    let mut rest = commands.iter().zip(replies).skip_while(|(command, reply)| !is_write(command, reply));
    rest.any(|(command, reply)| {
        matches!(reply, Reply::Error(text) if text.starts_with(b"OOM "))
            && !matches!(command, Command::One(_, KeyOp::Append(_)))
    })
}

/// A request for a line of the trace.
pub fn shown_command(command: &Command) -> String {
    match command {
        Command::Broken(bytes) => format!("broken: {}", trace::shown(bytes)),
        Command::Memcache(ask) => trace::shown(&ask.encode()),
        Command::One(key, touch @ (KeyOp::Incr(_) | KeyOp::Decr(_))) => {
            format!("{touch:?} {}", trace::shown(&key.name))
        }
        Command::Ran(commands, ..) => {
            format!("EXEC of {}", commands.iter().map(shown_command).collect::<Vec<_>>().join("; "))
        }
        other => other.args().iter().map(|arg| trace::shown(arg)).collect::<Vec<_>>().join(" "),
    }
}
