//! Sends a seed's steps to both servers, and collects the differences.
//!
//! Pinion runs the steps first. Where it made a choice that changes data (SPOP, or XADD with an ID from the clock), the
//! peer is then told to make the same one, so that the datasets stay equal.
//!
//! Invariant: one cause gives one difference. After a difference that may have changed a key, commands on that key are
//! not compared for the rest of the batch, and the key is then deleted on both servers.

use std::collections::HashSet;
use std::io;
use std::ops::Range;

use harness::clock::Clock;

use super::accepted::{self, Accepted};
use super::compare::{Freedom, order_maps, population_of, reconcile};
use super::reply::Reply;
use super::servers::Pair;
use super::step::{Command, Step};
use super::words::is_key;

/// The milliseconds of stream IDs that come from the clock. No template generates one in this range.
const CLOCK_MS: Range<u64> = 1_500_000_000_000..4_000_000_000_000;
/// The databases that templates use.
const DATABASES: [&str; 2] = ["0", "1"];
/// Deletes keys in those databases, without changing the one that the connection has selected.
const DELETE_SCRIPT: &str = "for db = 0, 1 do redis.call('SELECT', db) redis.call('DEL', unpack(ARGV)) end";
const BATCH_STEPS: usize = 100;

/// Replies that do not agree.
#[derive(Clone, Debug)]
pub struct Difference {
    /// The index of the step in its seed.
    pub step: usize,
    pub command: Command,
    /// Pinion's reply.
    pub ours: Reply,
    /// The peer's reply.
    pub theirs: Reply,
}

/// The result of a seed.
#[derive(Default)]
pub struct Findings {
    /// Commands whose replies were compared.
    pub compared: u64,
    /// Those of them that Pinion answered with an error.
    pub errors: u64,
    /// Commands that were not compared, because their keys may have differed already.
    pub skipped: u64,
    pub accepted: Vec<&'static Accepted>,
    pub differences: Vec<Difference>,
}

/// One seed in progress.
pub struct Play<'a> {
    pair: Pair<'a>,
    clock: Clock,
    step_count: usize,
    /// Keys whose values may differ, in any database.
    diverged: HashSet<Vec<u8>>,
    findings: Findings,
}

impl Difference {
    /// What differences with the same cause probably have in common.
    pub fn kind(&self) -> String {
        format!("{}: {} instead of {}", self.command.name(), self.ours.outline(), self.theirs.outline())
    }
}

impl<'a> Play<'a> {
    /// Empties both servers and applies the `settings`.
    pub fn start(mut pair: Pair<'a>, settings: &[Command]) -> io::Result<Play<'a>> {
        let commands = [&[Command::of(["RESET"]), Command::of(["FLUSHALL"])], settings].concat();
        for server in &mut pair {
            let replies = server.exchange(&commands)?;
            if let Some((command, reply)) = commands.iter().zip(&replies).find(|(_, reply)| reply[0] == b'-') {
                return Err(io::Error::other(format!("{command} failed: {}", Reply::parse(reply))));
            }
        }
        Ok(Play { pair, clock: Clock::start(), step_count: 0, diverged: HashSet::new(), findings: Findings::default() })
    }

    /// Runs steps on both servers and compares the replies.
    pub fn run(&mut self, steps: &[Step]) -> io::Result<()> {
        for batch in steps.chunks(BATCH_STEPS) {
            self.run_batch(batch)?;
            self.delete_diverged()?;
        }
        Ok(())
    }

    /// The steps that read every key that Pinion has, completely.
    pub fn dataset_reads(&mut self) -> io::Result<Vec<Step>> {
        let mut reads = Vec::new();
        for database in DATABASES {
            let listing = [Command::of(["SELECT", database]), Command::of(["KEYS", "*"])];
            let mut keys = Reply::parse(&self.pair[0].exchange(&listing)?[1]).items;
            keys.sort_unstable();
            let types: Vec<Command> = keys.iter().map(|key| Command::of([b"TYPE", &key.text[..]])).collect();
            reads.extend(listing);
            for (key, kind) in keys.iter().zip(self.pair[0].exchange(&types)?) {
                reads.extend(self.key_reads(&key.text, &Reply::parse(&kind).text)?);
            }
        }
        Ok(reads.into_iter().map(Step::Direct).collect())
    }

    pub fn finish(self) -> Findings {
        self.findings
    }

    fn run_batch(&mut self, steps: &[Step]) -> io::Result<()> {
        let (mut requests, mut our_spans) = (Vec::new(), Vec::new());
        for step in steps {
            let start = requests.len();
            step.write_requests(&mut requests);
            our_spans.push(start..requests.len());
        }
        let ours = self.pair[0].exchange(&requests)?;
        let (mut requests, mut their_spans) = (Vec::new(), Vec::new());
        for (step, span) in steps.iter().zip(&our_spans) {
            let start = requests.len();
            write_peer_requests(step, &ours[span.start], &mut requests);
            their_spans.push(start..requests.len());
        }
        let theirs = self.pair[1].exchange(&requests)?;
        for (step, (our_span, their_span)) in steps.iter().zip(our_spans.into_iter().zip(their_spans)) {
            self.judge_step(step, &ours[our_span], &theirs[their_span]);
            self.step_count += 1;
        }
        Ok(())
    }

    fn delete_diverged(&mut self) -> io::Result<()> {
        if self.diverged.is_empty() {
            return Ok(());
        }
        let mut delete = Command::of(["EVAL", DELETE_SCRIPT, "0"]);
        delete.args.extend(self.diverged.drain());
        let commands = [delete, Command::of(["UNWATCH"])];
        self.pair.iter_mut().try_for_each(|server| server.exchange(&commands).map(drop))
    }

    fn key_reads(&mut self, key: &[u8], kind: &[u8]) -> io::Result<Vec<Command>> {
        let with_key =
            |text: &str| Command::of(text.split(' ').map(|word| if word == "_" { key } else { word.as_bytes() }));
        let content = match kind {
            b"list" => "LRANGE _ 0 -1",
            b"hash" => "HGETALL _",
            b"set" => "SMEMBERS _",
            b"zset" => "ZRANGE _ 0 -1 WITHSCORES",
            b"stream" => "XINFO STREAM _ FULL COUNT 0",
            _ => "GET _",
        };
        let mut reads = vec![with_key(content), with_key("PEXPIRETIME _")];
        if kind == b"hash" {
            let mut fields = Reply::parse(&self.pair[0].exchange(&[with_key("HKEYS _")])?[0]).items;
            fields.sort_unstable();
            let mut expiry_times = with_key(&format!("HPEXPIRETIME _ FIELDS {}", fields.len()));
            expiry_times.args.extend(fields.into_iter().map(|field| field.text));
            reads.push(expiry_times);
        }
        Ok(reads)
    }

    fn judge_step(&mut self, step: &Step, ours: &[Vec<u8>], theirs: &[Vec<u8>]) {
        match (step, theirs) {
            (Step::Transaction(commands), _) => self.judge_transaction(commands, ours, theirs),
            (Step::Direct(command) | Step::Script(_, command), _) if self.skips(command) => {}
            (Step::Direct(command) | Step::Script(_, command), [population, their] | [population, _, _, their, _]) => {
                self.judge(command, [&ours[0], their].map(|reply| Reply::parse(reply)), Some(Reply::parse(population)));
            }
            (Step::Direct(_) | Step::Script(..), _) if ours == theirs => self.count(ours[0][0] == b'-'),
            (Step::Script(_, command), _) => {
                let [mut our, mut their] = [&ours[0], &theirs[0]].map(|reply| Reply::parse(reply));
                order_maps(command, &mut our, &mut their);
                self.judge(command, [our, their], None);
            }
            (Step::Direct(command), _) => {
                self.judge(command, [&ours[0], &theirs[0]].map(|reply| Reply::parse(reply)), None);
            }
        }
    }

    /// The replies are those to MULTI, to each command as it is queued, and to EXEC.
    fn judge_transaction(&mut self, commands: &[Command], ours: &[Vec<u8>], theirs: &[Vec<u8>]) {
        let pair_at = |index: usize| [&ours[index], &theirs[index]].map(|reply| Reply::parse(reply));
        let [our_exec, their_exec] = pair_at(commands.len() + 1);
        if our_exec.items.len() == commands.len() && their_exec.items.len() == commands.len() {
            for (command, replies) in commands.iter().zip(our_exec.items.into_iter().zip(their_exec.items)) {
                if !self.skips(command) {
                    self.judge(command, replies.into(), None);
                }
            }
            return;
        }
        let is_queued_alike = (1..=commands.len()).all(|index| ours[index][0] == theirs[index][0]);
        // A watched key may have diverged.
        let may_watch_diverged = !self.diverged.is_empty();
        commands.iter().enumerate().for_each(|(index, command)| self.judge(command, pair_at(1 + index), None));
        if our_exec != their_exec {
            if is_queued_alike && !may_watch_diverged {
                self.judge(&Command::of(["EXEC"]), [our_exec, their_exec], None);
            }
            commands.iter().for_each(|command| self.diverge(command));
        }
    }

    fn judge(&mut self, command: &Command, [mut ours, mut theirs]: [Reply; 2], population: Option<Reply>) {
        self.count(ours.is_error());
        let skew_ms = self.clock.now() / 1_000_000 + 1;
        self.findings.accepted.extend(accepted::remove_extras(command, &mut ours, &mut theirs));
        reconcile(command, [&mut ours, &mut theirs], skew_ms, population.as_ref());
        if ours == theirs {
            return;
        }
        let both_failed = ours.is_error() && theirs.is_error();
        let verdict = accepted::explain(command, &mut ours, &mut theirs);
        if !both_failed && (verdict.affects_data || !verdict.is_explained) {
            self.diverge(command);
        }
        self.findings.accepted.extend(verdict.accepted);
        if !verdict.is_explained {
            self.findings.differences.push(Difference {
                step: self.step_count,
                command: command.clone(),
                ours,
                theirs,
            });
        }
    }

    fn count(&mut self, is_error: bool) {
        self.findings.compared += 1;
        self.findings.errors += u64::from(is_error);
    }

    /// Whether a command may see a key that has diverged. Its other keys then diverge too.
    fn skips(&mut self, command: &Command) -> bool {
        let sees_all = || command.is_one_of("DBSIZE KEYS RANDOMKEY SCAN");
        let skips =
            !self.diverged.is_empty() && (command.args.iter().any(|arg| self.diverged.contains(arg)) || sees_all());
        if skips {
            self.diverge(command);
            self.findings.skipped += 1;
        }
        skips
    }

    fn diverge(&mut self, command: &Command) {
        self.diverged.extend(command.args.iter().filter(|arg| is_key(arg)).cloned());
    }
}

/// Whether the peer's requests for a command depend on Pinion's reply. Such a command is always sent directly.
pub fn is_guided(command: &Command) -> bool {
    Freedom::of(command) == Freedom::Choice || command.name() == "XADD" && command.has("*")
}

/// Appends the peer's requests for a step, given Pinion's first reply. For a random command, the first request lists
/// the population.
fn write_peer_requests(step: &Step, our_reply: &[u8], requests: &mut Vec<Command>) {
    const COPY: &[u8] = b"copy-for-spop";
    let command = match step {
        Step::Direct(command) if is_guided(command) => command,
        Step::Direct(_) | Step::Script(..) | Step::Transaction(_) => return step.write_requests(requests),
    };
    let (ours, mut own, key) = (Reply::parse(our_reply), command.clone(), command.arg(1));
    match command.name().as_str() {
        "XADD" => {
            let ms = str::from_utf8(&ours.text).ok().and_then(|id| id.split_once('-')?.0.parse().ok());
            if let Some(id) = own.args.iter_mut().find(|arg| *arg == b"*")
                && ms.is_some_and(|ms| CLOCK_MS.contains(&ms))
            {
                *id = ours.text;
            }
            requests.push(own);
        }
        // The peer pops from a copy, and removes Pinion's choice from the key.
        "SPOP" if !ours.is_error() && !ours.leaves().is_empty() => {
            own.args[1] = COPY.to_vec();
            let remove = Command::of([b"SREM", key].into_iter().chain(ours.leaves()));
            let (copy, delete) = (Command::of([b"COPY", key, COPY]), Command::of([b"DEL", COPY]));
            requests.extend([population_of(command), copy, remove, own, delete]);
        }
        _ => requests.extend([population_of(command), own]),
    }
}
