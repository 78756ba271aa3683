//! Splits a command into per-key operations, and derives each one's result from the reply.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Note, at_time, makes};
use crate::command::{Command, Deadline, Key, KeyOp, SetIf};
use crate::hashes::{self, CollectionOp};
use crate::history::{History, Moment};
use crate::model::{Rules, State};
use crate::reply::Reply;

/// The prefix of the error for an oversized reply.
pub const REPLY_TOO_LARGE: &[u8] = b"ERR reply exceeds the client-output-buffer-limit";

/// What is known about one operation's result.
#[derive(Clone, Debug)]
pub enum Answer {
    /// Exactly this reply.
    Is(Reply),
    /// It ran, with an unknown result.
    Unknown,
    /// It may not have run.
    Perhaps,
    /// It contributes 0 or 1 to the sum with this index.
    Adds(usize),
}

/// The effect on one key.
#[derive(Clone, Debug)]
enum PartOp {
    /// An operation of the model.
    KeyOp(KeyOp, Answer),
    /// The key is overwritten with the item of this other key, as by RENAME or COPY.
    TakeOver(Key),
    /// COPY from this source did nothing, because the destination existed or the source did not.
    NoCopy(Key),
    /// MSETNX did nothing, because one of these keys existed.
    NoneSet(Vec<Key>),
}

/// What a command does to one key.
#[derive(Clone, Debug)]
pub struct Part {
    key: Key,
    op: PartOp,
}

/// Everything that a command does atomically.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    parts: Vec<Part>,
    sums: Vec<i64>,
    /// Databases that were counted, with the results.
    sizes: Vec<(u8, i64)>,
    /// True if this plan covers only one key of a non-atomic command, whose other keys are checked separately.
    is_part: bool,
}

/// The state of matching a plan's operations against recorded changes.
struct Progress<'a> {
    history: &'a History,
    rules: Rules,
    /// The changes not yet matched.
    rest: &'a [(Key, Moment)],
    at: Moment,
    /// The minimum and maximum of each sum.
    sums: Vec<(i64, i64)>,
}

impl Part {
    /// True if this operation is on `key`.
    fn is_of(&self, key: &Key) -> bool {
        self.key == *key
    }

    /// True if this operation, with an unknown result, may have caused the change.
    pub fn may_change(&self, key: &Key, (before, after): (&State, &State), rules: Rules) -> bool {
        self.is_of(key)
            && match &self.op {
                PartOp::KeyOp(touch, _) => makes(before, touch, None, after, Rules { refuses: false, ..rules }),
                PartOp::TakeOver(_) => *after != State::Missing,
                PartOp::NoCopy(_) | PartOp::NoneSet(_) => false,
            }
    }

    fn writes(&self) -> bool {
        match &self.op {
            PartOp::KeyOp(touch, _) => touch.writes(),
            PartOp::TakeOver(_) => true,
            PartOp::NoCopy(_) | PartOp::NoneSet(_) => false,
        }
    }
}

impl Progress<'_> {
    /// True if `part` explains the next recorded change, which is then consumed, or can have run without a change.
    fn matches_part(&mut self, part: &Part) -> bool {
        match &part.op {
            PartOp::KeyOp(touch, answer) => return self.matches_op(&part.key, touch, answer),
            PartOp::TakeOver(from) => {
                let next = self.rest.first().filter(|(key, _)| part.is_of(key));
                if let Some((key, when)) = next
                    && *self.history.state(key, *when) != State::Missing
                    && [when - 1, self.history.before(*when)].iter().any(|at| self.is_same((from, *at), (key, *when)))
                {
                    self.has_changed();
                    return true;
                }
            }
            PartOp::NoCopy(_) | PartOp::NoneSet(_) => {}
        }
        (self.at..=self.until()).any(|at| {
            let is_there = |key: &Key| self.history.state(key, at).is_alive(self.history.time_ms(at));
            match &part.op {
                PartOp::TakeOver(from) => is_there(from) && self.is_same((from, at), (&part.key, at)),
                PartOp::NoCopy(from) => !is_there(from) || is_there(&part.key) || self.rules.forgets,
                PartOp::NoneSet(keys) => keys.iter().any(is_there),
                PartOp::KeyOp(..) => unreachable!("the outer match has it"),
            }
        })
    }

    fn is_same(&self, (from, from_at): (&Key, Moment), (to, to_at): (&Key, Moment)) -> bool {
        self.history.state(from, from_at) == self.history.state(to, to_at)
    }

    fn matches_op(&mut self, of: &Key, touch: &KeyOp, answer: &Answer) -> bool {
        let replies: &[Option<Reply>] = match answer {
            Answer::Is(reply) => &[Some(reply.clone())],
            Answer::Unknown | Answer::Perhaps => &[None],
            Answer::Adds(_) => &[Some(Reply::Integer(1)), Some(Reply::Integer(0))],
        };
        let has_made = |reply: &&Option<Reply>| {
            let Some((key, when)) = self.rest.first().filter(|(key, _)| key == of) else { return false };
            // Making room for the write may have evicted the item itself after it was read.
            let before = [when - 1, self.history.before(*when)].map(|moment| self.history.state(key, moment));
            let (after, rules) = (self.history.state(key, *when), at_time(self.history, *when, self.rules));
            // If the change is a removal, the key cannot have been missed. Nor can the command have been rejected,
            // since a rejected command changes nothing.
            let rules = Rules { forgets: rules.forgets && *after != State::Missing, refuses: false, ..rules };
            let makes = |before: &&State| {
                // A write may store the state that the key already had; a no-op records no change.
                (*before != after || touch.has_written(reply.as_ref()))
                    && makes(before, touch, reply.as_ref(), after, rules)
            };
            touch.writes() && before.iter().any(makes)
        };
        let has_left = |reply: &&Option<Reply>| {
            (self.at..=self.until()).any(|moment| {
                let (state, rules) = (self.history.state(of, moment), at_time(self.history, moment, self.rules));
                // A key that an SSD lost is missing without an event.
                let is_lost = rules.forgets && makes(&State::Missing, touch, reply.as_ref(), &State::Missing, rules);
                is_lost || makes(state, touch, reply.as_ref(), state, rules)
            })
        };
        let made = replies.iter().find(has_made);
        let left: Vec<&Option<Reply>> =
            if made.is_some() { Vec::new() } else { replies.iter().filter(has_left).collect() };
        if let Answer::Adds(sum) = answer {
            let count = |reply: &&Option<Reply>| i64::from(**reply == Some(Reply::Integer(1)));
            let counts = || made.iter().chain(&left).map(count);
            let (least, most) = (counts().min().unwrap_or(0), counts().max().unwrap_or(0));
            self.sums[*sum] = (self.sums[*sum].0 + least, self.sums[*sum].1 + most);
        }
        let is_explained = made.is_some() || !left.is_empty() || matches!(answer, Answer::Perhaps);
        if made.is_some() {
            self.has_changed();
        }
        is_explained
    }

    /// The last moment before the next change to match, or before another client's change.
    fn until(&self) -> Moment {
        self.rest.first().map_or_else(|| self.history.until(self.at), |(_, next)| next - 1)
    }

    fn has_changed(&mut self) {
        self.at = self.rest[0].1;
        self.rest = &self.rest[1..];
    }
}

impl Plan {
    /// The keys, some of them perhaps several times.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.parts.iter().flat_map(|part| {
            let others = match &part.op {
                PartOp::TakeOver(from) | PartOp::NoCopy(from) => std::slice::from_ref(from),
                PartOp::NoneSet(keys) => &keys[..],
                PartOp::KeyOp(..) => &[],
            };
            std::iter::once(&part.key).chain(others)
        })
    }

    /// True if the command made exactly these changes, starting at `from`, and its reply was correct.
    pub fn explains(&self, history: &History, changes: &[(Key, Moment)], from: Moment, rules: Rules) -> bool {
        let sums = vec![(0, 0); self.sums.len()];
        let mut progress = Progress { history, rules, rest: changes, at: from, sums };
        if !self.parts.iter().all(|part| progress.matches_part(part)) {
            return false;
        }
        let until = progress.until();
        let has_size = |size: &(u8, i64)| (from..=until).any(|moment| history.size(size.0, moment) == size.1);
        // With `forgets`, the server may have missed an existing key, so a sum may be below its minimum.
        let is_sum = |((least, most), sum): (&(i64, i64), &i64)| sum <= most && (sum >= least || rules.forgets);
        let has_sums = progress.sums.iter().zip(&self.sums).all(is_sum);
        progress.rest.is_empty() && has_sums && self.sizes.iter().all(has_size)
    }

    /// The keys that the command must have missed at moment `at`: had it found them, it would have changed them or
    /// replied differently.
    pub fn missed(&self, history: &History, at: Moment, rules: Rules) -> impl Iterator<Item = &Key> {
        let rules = Rules { forgets: false, ..at_time(history, at, rules) };
        self.parts.iter().filter_map(move |part| {
            let PartOp::KeyOp(touch, Answer::Is(reply)) = &part.op else { return None };
            let state = history.state(&part.key, at);
            (touch.writes() && !makes(state, touch, Some(reply), state, rules)).then_some(&part.key)
        })
    }

    /// True if the reply does not show whether the command changed anything. A SET with an expiry in the past only
    /// deletes the key, if it exists, and a rejected MSET may have been partly applied.
    pub fn may_do_nothing(&self) -> bool {
        let is_set_until =
            |part: &Part| matches!(part.op, PartOp::KeyOp(KeyOp::Set { deadline: Deadline::AtMs(_), .. }, _));
        let is_unsure = |part: &Part| matches!(part.op, PartOp::KeyOp(_, Answer::Perhaps));
        self.parts.iter().any(|part| is_set_until(part) || is_unsure(part))
    }

    /// True if the plan has nothing to check.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.sizes.is_empty()
    }

    /// The plan without its DBSIZE checks, which do not hold with an SSD tier.
    pub fn without_sizes(self) -> Plan {
        Plan { sizes: Vec::new(), ..self }
    }

    /// The databases whose size the command read with DBSIZE.
    pub fn counted(&self) -> impl Iterator<Item = u8> {
        self.sizes.iter().map(|size| size.0)
    }

    /// The key, if this plan covers only one key of a non-atomic command.
    pub fn part(&self) -> Option<&Key> {
        self.parts.first().filter(|_| self.is_part).map(|part| &part.key)
    }

    /// A plan for one key of a non-atomic command.
    pub fn of_touch(key: &Key, touch: KeyOp, reply: Reply) -> Plan {
        let mut plan = Plan { is_part: true, ..Plan::default() };
        plan.add(key, touch, Answer::Is(reply));
        plan
    }

    /// A plan for the pairs of an MSET that have one key.
    pub fn of_pairs(pairs: &[(Key, Bytes)]) -> Plan {
        let mut plan = Plan { is_part: true, ..Plan::default() };
        plan.add_pairs(pairs, SetIf::Always, &Answer::Is(ok()));
        plan
    }

    /// The operations that may have changed a key.
    pub fn into_unknown_ops(self) -> impl Iterator<Item = Part> {
        self.parts.into_iter().filter(Part::writes)
    }

    fn add(&mut self, key: &Key, touch: KeyOp, answer: Answer) {
        self.do_to(key, PartOp::KeyOp(touch, answer));
    }

    fn do_to(&mut self, key: &Key, op: PartOp) {
        self.parts.push(Part { key: key.clone(), op });
    }

    /// Adds a command; `reply` is `None` if unknown.
    fn add_command(&mut self, command: &Command, reply: Option<&Reply>, rules: Rules) -> Result<(), String> {
        let wrong = || Err(format!("a wrong kind of reply: {command:?} -> {reply:?}"));
        let known = || reply.map_or(Answer::Unknown, |reply| Answer::Is(reply.clone()));
        match command {
            Command::One(..) if rules.limits_replies && reply.is_some_and(is_too_large) => {}
            Command::One(key, touch) => self.add(key, touch.clone(), known()),
            Command::Delete(keys, _) => return self.add_sum(keys, &KeyOp::Delete, reply).or_else(|()| wrong()),
            Command::Exists(keys) => return self.add_sum(keys, &KeyOp::Exists, reply).or_else(|()| wrong()),
            Command::Mget(keys) => match reply {
                Some(Reply::Array(parts)) if parts.len() == keys.len() => {
                    keys.iter()
                        .zip(parts)
                        .for_each(|(key, part)| self.add(key, KeyOp::Element, Answer::Is(part.clone())));
                }
                Some(reply) if rules.limits_replies && is_too_large(reply) => {}
                None => {}
                Some(_) => return wrong(),
            },
            Command::Mset(pairs) => match reply {
                Some(Reply::Simple(_)) => self.add_pairs(pairs, SetIf::Always, &Answer::Is(ok())),
                Some(Reply::Error(_)) if rules.refuses => {}
                Some(_) => return wrong(),
                None => self.add_pairs(pairs, SetIf::Always, &Answer::Unknown),
            },
            Command::MsetNx(pairs) => match reply {
                Some(Reply::Integer(1)) => self.add_pairs(pairs, SetIf::Missing, &Answer::Is(ok())),
                Some(Reply::Integer(0)) => {
                    let keys = pairs.iter().map(|(key, _)| key.clone()).collect();
                    self.do_to(&pairs[0].0, PartOp::NoneSet(keys));
                }
                Some(Reply::Error(_)) if rules.refuses => {}
                Some(_) => return wrong(),
                None => self.add_pairs(pairs, SetIf::Always, &Answer::Unknown),
            },
            Command::Rename(from, to) => match reply {
                Some(Reply::Simple(_)) | None => {
                    self.do_to(to, PartOp::TakeOver(from.clone()));
                    self.add(from, KeyOp::Delete, Answer::Unknown);
                }
                Some(Reply::Error(text)) if &text[..] == b"ERR no such key" => {
                    self.add(from, KeyOp::Exists, Answer::Is(Reply::Integer(0)));
                }
                Some(_) => return wrong(),
            },
            Command::Copy(from, to) => match reply {
                Some(Reply::Integer(1)) | None => self.do_to(to, PartOp::TakeOver(from.clone())),
                Some(Reply::Integer(0)) => self.do_to(to, PartOp::NoCopy(from.clone())),
                Some(Reply::Error(_)) if rules.refuses => {}
                Some(_) => return wrong(),
            },
            Command::AwaitMove(from, to, _) => self.add_move(from, to, reply),
            Command::Size(db) => match reply {
                Some(Reply::Integer(count)) => self.sizes.push((*db, *count)),
                None => {}
                Some(_) => return wrong(),
            },
            _ => {}
        }
        Ok(())
    }

    /// Adds a move from the end of a list to the start of another.
    fn add_move(&mut self, from: &Key, to: &Key, reply: Option<&Reply>) {
        let pop = KeyOp::Hash(CollectionOp::Pop(true));
        let push = |value: Bytes| KeyOp::Hash(CollectionOp::Push(false, vec![value]));
        match reply {
            Some(Reply::Bulk(value)) => self.add(to, push(value.clone()), Answer::Unknown),
            Some(_) => {}
            // Without a reply the moved element is unknown, so allow a push of any element that the workload uses.
            None => hashes::names().for_each(|name| self.add(to, push(name), Answer::Perhaps)),
        }
        self.add(from, pop, reply.map_or(Answer::Perhaps, |reply| Answer::Is(reply.clone())));
    }

    fn add_pairs(&mut self, pairs: &[(Key, Bytes)], condition: SetIf, answer: &Answer) {
        for (key, value) in pairs {
            let set = KeyOp::Set { value: value.clone(), condition, deadline: Deadline::Never, answer_old: false };
            self.add(key, set, answer.clone());
        }
    }

    fn add_sum(&mut self, keys: &[Key], touch: &KeyOp, reply: Option<&Reply>) -> Result<(), ()> {
        let answer = match reply {
            Some(Reply::Integer(sum)) => {
                self.sums.push(*sum);
                Answer::Adds(self.sums.len() - 1)
            }
            Some(_) => return Err(()),
            None => Answer::Unknown,
        };
        keys.iter().for_each(|key| self.add(key, touch.clone(), answer.clone()));
        Ok(())
    }
}

/// Builds the plan of an atomic command. `has_stepped` says whether the wall clock was set back since a moment.
pub fn plan(
    command: &Command,
    reply: Option<&Reply>,
    rules: Rules,
    has_stepped: impl Fn(Moment) -> bool,
) -> Result<Plan, String> {
    let mut plan = Plan::default();
    let Command::Ran(commands, read, since) = command else {
        plan.add_command(command, reply, rules)?;
        return Ok(plan);
    };
    // EXEC ran, so the watched keys must still have had the values that the client read after WATCH.
    if !has_stepped(*since) {
        read.iter().for_each(|(key, reply)| plan.add(key, KeyOp::Get, Answer::Is(reply.clone())));
    }
    let parts = match reply {
        Some(Reply::Array(parts)) => &parts[..],
        Some(_) | None => &[],
    };
    for (number, command) in commands.iter().enumerate() {
        plan.add_command(command, parts.get(number), rules)?;
    }
    Ok(plan)
}

/// The possible effects of a command whose reply will never be seen.
pub fn unknown_ops(command: &Command) -> Vec<Part> {
    let commands = match command {
        Command::Ran(commands, ..) => &commands[..],
        command => std::slice::from_ref(command),
    };
    let mut plan = Plan::default();
    let rules = Rules::strict(0);
    let is_known = commands.iter().all(|command| plan.add_command(command, None, rules).is_ok());
    debug_assert!(is_known, "without a reply none is wrong");
    plan.parts.retain(Part::writes);
    plan.parts
}

/// The names in a reply to KEYS or SCAN.
pub(super) fn listed(note: &Note) -> Option<BTreeSet<Bytes>> {
    let elements = match (&note.command, &note.reply) {
        (Command::Keys(_), Some(Reply::Array(elements))) => elements,
        (Command::Scan(..), Some(Reply::Array(parts))) => match &parts[..] {
            [Reply::Bulk(_), Reply::Array(elements)] => elements,
            _ => return None,
        },
        _ => return None,
    };
    let name = |element: &Reply| if let Reply::Bulk(name) = element { Some(name.clone()) } else { None };
    elements.iter().map(name).collect()
}

/// True if a reply was refused for its length.
pub fn is_too_large(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(REPLY_TOO_LARGE))
}

fn ok() -> Reply {
    Reply::Simple(Bytes::from_static(b"OK"))
}
