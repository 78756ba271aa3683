//! Checks every reply against the history of every key.
//!
//! ```text
//! request arrives                       its answer is seen
//!      |<--------------- window --------------->|
//!   ...turn....k = 1 (by 7)....k = 2 (by 9)....turn...      client 7: SET k 1 -> OK   accounts for the first change
//!                      ^                                    client 4: GET k -> 1      must have run here
//! ```
//!
//! `history` records which client changed which key at which moment, and `model` gives each command's effect and reply.
//! A write is placed in time by the changes that it made. A read is correct if, at some moment between its arrival and
//! its reply, it would have got that reply. The checker thus never has to search over orderings.
//!
//! Invariants
//! - Sound: a correct server never fails the check.
//! - At the end, a request explains every change by a client, so no command ran twice or without being sent.
//!
//! Not checked, on purpose
//! - Which keys a DEL or EXISTS across cores counted, if its total is neither the minimum nor the maximum possible.
//! - Which unanswered requests ran.
//! - Key counts and listings with an SSD tier, and why an EXEC that watches keys on a failing SSD aborted.
//!
//! Absent on purpose: sockets, bytes, and the semantics of operations (see `model`).

mod each;
mod parts;
mod pause;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use cache::DATABASE_COUNT;

use self::parts::{Part, Plan};
pub use self::parts::{REPLY_TOO_LARGE, is_too_large};
use self::pause::Pauses;
use crate::change_log::ChangeLog;
use crate::command::{Command, Key, KeyOp};
use crate::conversation::shown_command;
use crate::history::{History, Moment};
use crate::model::{self, Rules, State};
use crate::reply::Reply;
use crate::trace;
use crate::world::{Layout, World};

/// Identifies a connection in the checker.
pub type Lane = usize;

/// The linearizability checker.
#[derive(Debug)]
pub struct Checker {
    change_log: ChangeLog,
    lanes: BTreeMap<Lane, Known>,
    notes: Vec<Note>,
    walks: Vec<Walk>,
    pauses: Pauses,
    /// The last moment at which the wall clock was set back.
    stepped_at: Moment,
    then_ms: u64,
    layout: Layout,
    /// One core runs each connection's commands in order.
    is_in_order: bool,
    /// How many connections the CLIENT KILL commands of this turn may have closed.
    pub kills: u64,
    /// The number of commands checked so far.
    pub checked: u64,
}

/// The checker's state for one connection.
#[derive(Debug, Default)]
struct Known {
    /// The client's id.
    id: u64,
    /// A lower bound on when its later commands ran.
    floor: Moment,
    /// Lower bounds like `floor`, which apply only to the connection's later commands on one key.
    floors: BTreeMap<Key, Moment>,
    /// Operations that may have run, or may still run, without a reply.
    unknown_ops: Vec<Part>,
    /// Those of them that belong to a transaction, which keeps the time of its start while it waits for the SSD.
    frozen_ops: Vec<Part>,
    /// When the server closed the connection; nothing runs for it afterwards.
    left_at: Option<Moment>,
    unknown_flushes: BTreeSet<u8>,
}

/// A command that has run.
#[derive(Debug)]
pub(crate) struct Note {
    lane: Lane,
    /// The earliest moment at which it can have run.
    since: Moment,
    pub command: Command,
    /// `None` if the reply is unknown.
    pub reply: Option<Reply>,
}

/// A full SCAN iteration. It must have returned every key that existed throughout.
#[derive(Debug)]
struct Walk {
    db: u8,
    from: Moment,
    found: BTreeSet<Bytes>,
}

impl Checker {
    /// True if a read may miss an existing key, because its SSD is failing.
    pub fn may_lose_keys(&self) -> bool {
        self.layout.world == World::BadSsd
    }

    /// Creates a checker for a server with this layout, fed by `change_log`.
    pub fn new(change_log: ChangeLog, layout: Layout) -> Checker {
        Checker {
            change_log,
            lanes: BTreeMap::new(),
            notes: Vec::new(),
            walks: Vec::new(),
            pauses: Pauses::default(),
            stepped_at: 0,
            then_ms: 0,
            layout,
            is_in_order: layout.runs_in_order(),
            kills: 0,
            checked: 0,
        }
    }

    /// The record of the change stream.
    pub fn change_log(&self) -> &ChangeLog {
        &self.change_log
    }

    /// Registers a connection's client ID.
    pub fn meet(&mut self, lane: Lane, id: u64) {
        self.lanes.entry(lane).or_default().id = id;
    }

    /// Records a reply received in this turn. `since` is the earliest moment at which the command can have run. Calls
    /// for one connection must be in execution order.
    pub fn answered(&mut self, lane: Lane, since: Moment, command: Command, reply: Reply) {
        if let (Command::Kill(_), Reply::Integer(closed)) = (&command, &reply) {
            self.kills = self.kills.saturating_add(closed.unsigned_abs());
        }
        self.notes.push(Note { lane, since, command, reply: Some(reply) });
    }

    /// Records a command that ran without a reply. Its keys are private to its connection.
    pub fn silent(&mut self, lane: Lane, since: Moment, command: Command) {
        if self.may_lose_keys() && !matches!(command, Command::One(_, KeyOp::Set { .. } | KeyOp::Delete)) {
            // It is refused if its key cannot be read in time.
            return self.unanswered(lane, &command);
        }
        self.notes.push(Note { lane, since, command, reply: None });
    }

    /// Records a command whose outcome will never be known.
    pub fn unanswered(&mut self, lane: Lane, command: &Command) {
        if matches!(command, Command::Kill(_)) {
            self.kills = u64::MAX;
        }
        self.pauses.perhaps(command);
        let known = self.lanes.entry(lane).or_default();
        if let Command::Flush(db) = command {
            known.unknown_flushes.insert(*db);
        }
        if *command == Command::FlushAll {
            known.unknown_flushes.extend(0..DATABASE_COUNT as u8);
        }
        if self.layout.has_ssd() && matches!(command, Command::Ran(..)) {
            known.frozen_ops.extend(parts::unknown_ops(command));
        }
        known.unknown_ops.extend(parts::unknown_ops(command));
    }

    /// Records that the server closed a connection in this turn.
    pub fn left(&mut self, lane: Lane) {
        // With several cores, others may still be running the connection's requests, so the close bounds nothing.
        if self.is_in_order {
            let now = self.change_log.with_history(|history| history.now());
            self.lanes.entry(lane).or_default().left_at.get_or_insert(now);
        }
    }

    /// Records a full SCAN that began at `from` and ended in this turn.
    pub fn walked(&mut self, db: u8, from: Moment, found: BTreeSet<Bytes>) {
        self.walks.push(Walk { db, from, found });
    }

    /// True if, according to the history, the blocking operation `touch` would find no element in `key`. With
    /// `forgets`, a key evicted to an SSD counts as empty, since the SSD may have lost it silently.
    pub fn has_nothing(&self, key: &Key, touch: &KeyOp, forgets: bool) -> bool {
        if forgets && self.change_log.is_evicted(key) {
            return true;
        }
        let is_nothing = |state: &State| !model::touch(state, touch, Some(&Reply::Null2), Rules::strict(0)).is_empty();
        self.change_log.with_history(|history| is_nothing(history.state(key, history.now())))
    }

    /// The names of all keys that ever existed in a database.
    pub fn names(&self, db: u8) -> Vec<Bytes> {
        self.change_log.with_history(|history| history.of_db(db).map(|key| key.name.clone()).collect())
    }

    /// Checks the replies of the turn that began at `turn`.
    ///
    /// # Errors
    /// The first wrong answer.
    pub fn end_turn(&mut self, turn: Moment, rules: Rules) -> Result<(), String> {
        let notes = std::mem::take(&mut self.notes);
        self.checked += notes.len() as u64;
        if self.layout.cores == 1 && self.kills < u64::MAX {
            // With several cores, a killed connection may be closed in a later turn. The CLIENT KILL of a client that
            // is gone may also run later, behind a read from the SSD.
            self.kills = 0;
        }
        if self.is_in_order {
            self.pauses.check(&notes, turn, rules)?;
        }
        if rules.now_ms < self.then_ms {
            self.stepped_at = turn;
        }
        self.then_ms = rules.now_ms;
        let change_log = self.change_log.clone();
        change_log.with_history(|history| {
            for note in &notes {
                self.checker(history, note, rules)?;
            }
            // SCAN omits keys that are only on an SSD, so with an SSD tier a full iteration cannot be checked.
            let walks = std::mem::take(&mut self.walks);
            for walk in walks.into_iter().filter(|_| !self.layout.has_ssd()) {
                check_walk(history, &walk)?;
            }
            Ok(())
        })
    }

    /// Checks at the end that every change by a client is accounted for.
    ///
    /// # Errors
    /// The first change that no request explains.
    pub fn close(&self, rules: Rules) -> Result<(), String> {
        let lane_of = |id: u64| self.lanes.iter().find(|(_, known)| known.id == id);
        self.change_log.with_history(|history| {
            for (id, key, at) in history.unaccounted() {
                let lane = lane_of(id);
                let may_have = |known: &Known| {
                    known.left_at.is_none_or(|left| at <= left) && known.may_have_changed(history, key, at, rules)
                };
                if !lane.is_some_and(|(_, known)| may_have(known)) {
                    let change = format_history(history, key, at - 1, at);
                    let lane = lane.map(|(lane, _)| lane);
                    return Err(format!("client {id} (link {lane:?}) made an unrequested change: {change}"));
                }
            }
            for (id, db) in history.unaccounted_flushes() {
                if !lane_of(id).is_some_and(|(_, known)| known.unknown_flushes.contains(&db)) {
                    return Err(format!("client {id} has emptied database {db} unasked"));
                }
            }
            Ok(())
        })
    }

    fn checker(&mut self, history: &mut History, note: &Note, rules: Rules) -> Result<(), String> {
        match &note.command {
            // A key that a failing SSD lost looks as if it had changed.
            Command::NotRun(..) if rules.forgets => return Ok(()),
            Command::NotRun(keys, since) => return self.check_refusal(history, keys, *since),
            Command::Flush(db) => return self.flushed(history, note.lane, *db..*db + 1),
            Command::FlushAll => return self.flushed(history, note.lane, 0..DATABASE_COUNT as u8),
            // The history does not know which evicted keys an SSD has kept.
            Command::Size(_) | Command::Keys(_) | Command::Scan(..) if self.layout.has_ssd() => return Ok(()),
            Command::Keys(db) | Command::Scan(db, ..) => {
                let names = parts::listed(note).ok_or_else(|| format!("a wrong kind of reply: {note:?}"))?;
                let is_whole = matches!(note.command, Command::Keys(_));
                return self.check_listed(history, note, (*db, &names, is_whole));
            }
            _ => {}
        }
        let known = self.lanes.entry(note.lane).or_default();
        if !self.is_in_order && note.checks_each_key(history, known, (rules, !self.layout.has_ssd()))? {
            return Ok(());
        }
        let stepped = |since: Moment| self.stepped_at >= since;
        let plan = parts::plan(&note.command, note.reply.as_ref(), rules, stepped)?;
        let plan = if self.layout.has_ssd() { plan.without_sizes() } else { plan };
        if plan.is_empty() {
            return Ok(());
        }
        let is_barrier = self.is_in_order || note.command.is_atomic() && self.layout.is_barrier(plan.keys());
        let known = self.lanes.entry(note.lane).or_default();
        let (from, to) = known.window(note.since, history, &plan, is_barrier);
        // A transaction that waits for the SSD keeps the time of its start.
        let may_suspend = self.layout.has_ssd() && matches!(note.command, Command::Ran(..));
        let starts = [from].into_iter().chain(history.turns(from, to)).filter(|_| may_suspend);
        let frozen = starts.map(|at| Rules { frozen_ms: Some(history.time_ms(at)), ..rules });
        let placed = |rules| Some((place(history, known, &plan, (from, to), rules)?, rules));
        let Some((place, rules)) = [rules].into_iter().chain(frozen).find_map(placed) else {
            return Err(blame(history, note, (known, &plan), (from, to)));
        };
        trace::line(|| format!("link {} {} ran at {}", note.lane, shown_command(&note.command), place.at));
        if place.group.is_some() && plan.may_do_nothing() {
            let mut before = moments(history, plan.keys(), from, place.at - 1).into_iter();
            if before.any(|at| plan.explains(history, &[], at, rules)) {
                // The command could also have run earlier and changed nothing. The change may then belong to a later
                // command, so leave it unmatched.
                known.add_unknown(plan);
                return Ok(());
            }
        }
        known.ran(history, &plan, place, is_barrier, rules);
        if place.is_ambiguous {
            known.add_unknown(plan);
        }
        Ok(())
    }

    fn flushed(&mut self, history: &mut History, lane: Lane, mut dbs: Range<u8>) -> Result<(), String> {
        let known = self.lanes.entry(lane).or_default();
        dbs.try_for_each(|db| {
            let at = history.account_for_flush(known.id, db);
            let at = at.ok_or_else(|| format!("link {lane}: database {db} was not emptied"))?;
            known.floor = known.floor.max(at);
            Ok(())
        })
    }

    /// Checks an aborted EXEC: since the WATCH, a watched key must have been written or have expired, or the wall clock
    /// must have been set back.
    fn check_refusal(&self, history: &History, keys: &[Key], since: Moment) -> Result<(), String> {
        let now = history.now();
        let has_changed = |key: &Key| {
            let is_dead = |at: Moment| !history.state(key, at).is_alive(history.time_ms(at));
            let was_there = *history.state(key, since) != State::Missing;
            history.was_written(key, since) || was_there && history.turns(since, now).any(is_dead)
        };
        if self.stepped_at >= since || keys.iter().any(has_changed) {
            return Ok(());
        }
        Err(format!("EXEC ran nothing, and none of the keys watched since {since} has changed: {keys:?}"))
    }

    /// Checks a listing: each listed key existed at some moment, and if the list is complete, each unlisted key was
    /// missing at some moment.
    fn check_listed(&self, history: &History, note: &Note, list: (u8, &BTreeSet<Bytes>, bool)) -> Result<(), String> {
        let (db, names, is_whole) = list;
        let (from, to) = (note.since, history.now());
        let wrong = |key: &Key, what: &str| Err(format!("{what}: {}", format_history(history, key, from, to)));
        for name in names {
            let key = Key { db, name: name.clone() };
            if !moments(history, [&key].into_iter(), from, to)
                .into_iter()
                .any(|at| history.state(&key, at).is_alive(history.time_ms(at)))
            {
                return wrong(&key, "it was listed and not there");
            }
        }
        for key in history.of_db(db).filter(|key| is_whole && !names.contains(&key.name)) {
            if is_there_all_the_time(history, key, from, to) {
                return wrong(key, "it was there and not listed");
            }
        }
        Ok(())
    }
}

impl Known {
    /// The first and last moment at which a command may have run. With `is_barrier`, it runs after all of the
    /// connection's earlier requests; otherwise only after those on the same keys.
    fn window(&self, since: Moment, history: &History, plan: &Plan, is_barrier: bool) -> (Moment, Moment) {
        let from = since.max(self.floor);
        let from = match is_barrier {
            true => self.floors.values().copied().fold(from, Moment::max),
            false => plan.keys().filter_map(|key| self.floors.get(key)).copied().fold(from, Moment::max),
        };
        (from, history.now())
    }

    /// True if a command with an unknown outcome may have made this change.
    fn may_have_changed(&self, history: &History, key: &Key, at: Moment, rules: Rules) -> bool {
        let before = [at - 1, history.before(at)].map(|before| history.state(key, before));
        let after = history.state(key, at);
        let may_change = |part: &Part, clock_at: Moment| {
            let rules = at_time(history, clock_at, rules);
            before.iter().any(|before| part.may_change(key, (before, after), rules))
        };
        self.unknown_ops.iter().any(|part| may_change(part, at))
            || self.frozen_ops.iter().any(|part| history.turns(self.floor, at).any(|start| may_change(part, start)))
    }

    /// Records operations that may or may not have run.
    fn add_unknown(&mut self, plan: Plan) {
        self.unknown_ops.extend(plan.into_unknown_ops());
    }

    /// Records when a command ran, marks its changes as explained, and raises the lower bounds for later commands.
    fn ran(&mut self, history: &mut History, plan: &Plan, place: Place, is_barrier: bool, rules: Rules) {
        let at = place.at;
        match place.group {
            Some(group) => history.account_for(self.id, group, plan.part()),
            // The write found no key because an SSD had lost it. Any copy left on the SSD is now invalid, so record the
            // loss.
            None if place.has_missed => {
                let missed: Vec<&Key> = plan.missed(history, at, rules).collect();
                missed.into_iter().for_each(|key| history.lose(key, at));
            }
            None => {}
        }
        if is_barrier {
            self.floor = self.floor.max(at);
            return;
        }
        for key in plan.keys() {
            let floor = self.floors.entry(key.clone()).or_default();
            *floor = (*floor).max(at);
        }
    }
}

/// The point in the history at which a command ran.
#[derive(Clone, Copy, Debug)]
struct Place {
    /// The earliest moment at which the command can have finished.
    at: Moment,
    /// The group of its changes, if it has made some.
    group: Option<u64>,
    /// The reply is correct only if the server missed an existing key, as a failing SSD allows.
    has_missed: bool,
    /// A command with an unknown outcome may have made the group instead. This command then made a later one.
    is_ambiguous: bool,
}

/// The earliest point in the history at which a command can have run; `None` if its reply is wrong at every point.
fn place(history: &History, known: &Known, plan: &Plan, window: (Moment, Moment), rules: Rules) -> Option<Place> {
    let (from, mut to) = window;
    let open = |key| history.open_groups(known.id, key);
    let groups: BTreeSet<(Moment, u64)> = plan.keys().flat_map(open).filter(|(at, _)| *at > from).collect();
    let mut unlikely = None;
    for (at, group) in groups {
        let changes = history.group(known.id, group, plan.part());
        let explains = |rules: Rules| plan.explains(history, &changes, history.before(changes[0].1), rules);
        let may_be_another = changes.iter().all(|(key, when)| known.may_have_changed(history, key, *when, rules));
        let ended_at = changes[changes.len() - 1].1;
        let found = Place { at: ended_at, group: Some(group), has_missed: false, is_ambiguous: may_be_another };
        if explains(Rules { forgets: false, ..rules }) {
            return Some(found);
        }
        if explains(rules) {
            // This group fits only if the server missed a key. Keep it as a fallback, since a command with an unknown
            // outcome may have made it instead.
            unlikely = unlikely.or(Some(found));
        }
        // Unless a command with an unknown outcome made this group, it belongs to a later command, so this command must
        // have run before it.
        if !may_be_another {
            to = at - 1;
            break;
        }
    }
    if unlikely.is_some() {
        return unlikely;
    }
    let mut moments = moments(history, plan.keys(), from, to);
    plan.counted().for_each(|db| moments.extend(history.size_changes(db, from, to)));
    moments.sort_unstable();
    let unchanged = |rules: Rules| moments.iter().copied().find(|at| plan.explains(history, &[], *at, rules));
    let at = unchanged(rules)?;
    let has_missed = rules.forgets && unchanged(Rules { forgets: false, ..rules }).is_none();
    Some(Place { at, group: None, has_missed, is_ambiguous: false })
}

/// One moment for each interval of `from..=to` in which neither these keys nor the time changed.
fn moments<'a>(history: &History, keys: impl Iterator<Item = &'a Key>, from: Moment, to: Moment) -> Vec<Moment> {
    let mut moments = vec![from];
    keys.for_each(|key| moments.extend(history.changes(key, from, to)));
    moments.extend(history.turns(from, to));
    moments.sort_unstable();
    moments.dedup();
    moments
}

fn is_there_all_the_time(history: &History, key: &Key, from: Moment, to: Moment) -> bool {
    moments(history, [key].into_iter(), from, to)
        .into_iter()
        .all(|at| history.state(key, at).is_alive(history.time_ms(at)))
}

fn check_walk(history: &History, walk: &Walk) -> Result<(), String> {
    let (from, to) = (walk.from, history.now());
    match history
        .of_db(walk.db)
        .find(|key| !walk.found.contains(&key.name) && is_there_all_the_time(history, key, from, to))
    {
        None => Ok(()),
        Some(key) => Err(format!("a walk missed {}", format_history(history, key, from, to))),
    }
}

/// `rules` with the clock set to its value at moment `at`.
fn at_time(history: &History, at: Moment, rules: Rules) -> Rules {
    Rules { now_ms: rules.frozen_ms.unwrap_or_else(|| history.time_ms(at)), ..rules }
}

/// True if an operation with this reply turns `before` into `after`.
fn makes(before: &State, touch: &KeyOp, reply: Option<&Reply>, after: &State, rules: Rules) -> bool {
    let is_gone = |state: &State| !state.is_alive(rules.now_ms);
    let is_same = |state: &State| state == after || is_gone(state) && is_gone(after);
    model::touch(before, touch, reply, rules).iter().any(is_same)
}

fn blame(history: &History, note: &Note, (known, plan): (&Known, &Plan), (from, to): (Moment, Moment)) -> String {
    let Note { lane, command, reply, .. } = note;
    let mut text = format!(
        "link {lane} (client {}): {} was answered {}, and was right at no moment from {from} to {to}",
        known.id,
        shown_command(command),
        shown_reply(reply.as_ref())
    );
    for key in plan.keys() {
        let own: Vec<Moment> = history.open_groups(known.id, key).map(|(at, _)| at).collect();
        text.push_str(&format!("\n  {}; changes of its own: {own:?}", format_history(history, key, from, to)));
    }
    text
}

/// Formats a key's history for a failure message.
fn format_history(history: &History, key: &Key, from: Moment, to: Moment) -> String {
    let state = |at: Moment| history.state(key, at);
    let mut text = format!(
        "{} in database {}, {} to {} ms: {}",
        trace::shown(&key.name),
        key.db,
        history.time_ms(from),
        history.time_ms(to),
        state(from)
    );
    history.changes(key, from, to).for_each(|at| text.push_str(&format!("; at {at} {}", state(at))));
    text
}

/// A reply for a line of the trace.
pub fn shown_reply(reply: Option<&Reply>) -> String {
    match reply {
        None => "?".to_owned(),
        Some(Reply::Bulk(bytes)) => format!("'{}'", trace::shown(bytes)),
        Some(Reply::Simple(text)) => format!("+{}", trace::shown(text)),
        Some(Reply::Error(text)) => format!("-{}", trace::shown(text)),
        Some(Reply::Array(elements) | Reply::Map(elements)) if elements.len() > 4 => {
            format!("[{} elements]", elements.len())
        }
        Some(Reply::Array(elements) | Reply::Map(elements)) => {
            let shown: Vec<String> = elements.iter().map(|element| shown_reply(Some(element))).collect();
            format!("[{}]", shown.join(" "))
        }
        Some(other) => format!("{other:?}"),
    }
}
