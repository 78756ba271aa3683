//! A round: a piece of the replication stream that all cores of a replica apply at one ticket.
//!
//! ```text
//! REPLCONF round <index> <commands> --first core--> one batch --each core--> the commands whose slots it owns
//! ```
//!
//! The index has an entry for each command, so that a core finds its own without parsing the others.
//!
//! Invariants
//! - A round ends between two commands or transactions, so readers see only states that the primary has had.
//! - Each of its commands writes one key, or publishes a message.

use interface::modes::cache_mode;
use interface::spec::{Command, keys};
use keyspace::{CoreSet, DATABASE_COUNT, SLOT_COUNT};
use protocol::{Arg, Request, scan_request};

use crate::dispatch::{Cache, Caller, Context, FanOut, Lookup, Outcome, Prepared, ReplyMerge, monitor};
use crate::session::ClientIndex;

/// The slot whose owner publishes the messages. One core does, so that they stay in order.
pub const MESSAGE_SLOT: u16 = 0;

const ENTRY_BYTES: usize = 8;

/// A command of a round.
#[derive(Clone, Copy, Debug)]
pub struct RoundEntry {
    /// Its offset in the commands.
    at: u32,
    slot: u16,
    database: u8,
    /// False if it belongs to the same transaction as the command before it.
    pub is_first: bool,
}

impl RoundEntry {
    #[inline]
    fn encode(self) -> [u8; ENTRY_BYTES] {
        let ([a, b, c, d], [e, f]) = (self.at.to_le_bytes(), self.slot.to_le_bytes());
        [a, b, c, d, e, f, self.database, self.is_first.into()]
    }

    #[inline]
    fn decode(&[a, b, c, d, e, f, database, is_first]: &[u8; ENTRY_BYTES]) -> RoundEntry {
        let (at, slot) = (u32::from_le_bytes([a, b, c, d]), u16::from_le_bytes([e, f]) % SLOT_COUNT);
        RoundEntry { at, slot, database, is_first: is_first != 0 }
    }
}

/// Collects the commands of a round.
#[derive(Debug, Default)]
pub struct RoundBuilder {
    index: Vec<u8>,
    commands: Vec<u8>,
}

impl RoundBuilder {
    /// Adds an encoded command. `slot` is the `SlotMap::position` of its key's slot. `is_first` is false for the later
    /// commands of a transaction.
    #[inline]
    pub fn add(&mut self, command: &[u8], slot: u16, database: u64, is_first: bool) {
        let (at, database) = (self.commands.len() as u32, u8::try_from(database).unwrap_or(u8::MAX));
        self.index.extend_from_slice(&RoundEntry { at, slot, database, is_first }.encode());
        self.commands.extend_from_slice(command);
    }

    /// The size of the commands so far.
    #[inline]
    pub fn command_bytes(&self) -> usize {
        self.commands.len()
    }

    /// Appends the round as a request, and starts a new one.
    pub fn finish(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"*4\r\n$8\r\nREPLCONF\r\n$5\r\nround\r\n");
        for arg in [&mut self.index, &mut self.commands] {
            out.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
            out.append(arg);
            out.extend_from_slice(b"\r\n");
        }
    }
}

/// A round that a core has received.
#[derive(Clone, Copy, Debug)]
pub struct Round<'a> {
    index: &'a [[u8; ENTRY_BYTES]],
    commands: &'a [u8],
}

impl<'a> Round<'a> {
    /// The round in a request for which `is_round` holds.
    pub fn new(request: Request<'a>) -> Round<'a> {
        Round { index: request.arg(2).as_chunks().0, commands: request.arg(3) }
    }

    /// Its commands, in order.
    #[inline]
    pub fn entries(self) -> impl ExactSizeIterator<Item = RoundEntry> + 'a {
        self.index.iter().map(RoundEntry::decode)
    }

    /// Replaces `args` with those of a command. `None` if it is malformed.
    #[inline]
    fn parse(self, entry: RoundEntry, args: &mut Vec<Arg<'a>>) -> Option<()> {
        args.clear();
        scan_request(self.commands.get(entry.at as usize..)?, |arg| args.push(Arg::new(arg)))?;
        (!args.is_empty() && usize::from(entry.database) < DATABASE_COUNT).then_some(())
    }
}

impl Cache {
    /// The cores that have commands in a round, and this one.
    pub fn cores_of_round(&self, round: Round<'_>) -> CoreSet {
        round.entries().fold(CoreSet::only(self.shards.core()), |cores, it| cores.with(self.shards.owner(it.slot)))
    }

    /// True if this core has to run a command of a round.
    #[inline]
    pub fn owns_entry(&self, entry: RoundEntry) -> bool {
        self.shards.owner(entry.slot) == self.shards.core()
    }

    /// Puts the arguments of one of this core's commands into `args`, prepares it, and gives `caller` its database.
    /// `None` if no round may have that command.
    #[inline]
    pub fn prepare_entry<'a>(
        &mut self,
        (round, entry): (Round<'a>, RoundEntry),
        caller: &mut Caller,
        args: &mut Vec<Arg<'a>>,
    ) -> Option<Prepared> {
        round.parse(entry, args)?;
        caller.database = entry.database;
        self.clients.get_mut(ClientIndex::PROXY).select(entry.database.into());
        let prepared = self.prepare(ClientIndex::PROXY, Request::new(args));
        let Lookup::Command(command) = prepared.lookup else { return None };
        (prepared.is_home && keys::writes_one_key(command, args.len()) || command == Command::PUBLISH)
            .then_some(prepared)
    }
}

/// True if a request is a round.
pub(super) fn is_round(cache: &Cache, cx: Context<'_>) -> bool {
    cx.prepared.is(Command::REPLCONF)
        && cx.request.len() == 4
        && cx.request.arg(1) == b"round"
        && cache.replication.is_primary(cx.client)
        && !cache.shards.is_single_core()
}

/// Starts a round that has been admitted.
pub(super) fn begin(cache: &mut Cache, cx: Context<'_>) -> Outcome {
    cache.timing.note_gap();
    cache.clients.get_mut(cx.client).note_request(cache.dataset.now.mono_us);
    if cache.modes.any(cache_mode::MONITORED) {
        show(cache, cx.client, Round::new(cx.request));
    }
    Outcome::FanOut(FanOut { first: 0, width: 1, merge: ReplyMerge::Round, is_silent: false })
}

/// Sends the commands of a round to the monitors.
#[cold]
fn show(cache: &mut Cache, client: ClientIndex, round: Round<'_>) {
    let (mut args, database) = (Vec::new(), cache.clients.get(client).database());
    for entry in round.entries() {
        if round.parse(entry, &mut args).is_some()
            && let Lookup::Command(command) = cache.prepare(client, Request::new(&args)).lookup
        {
            cache.clients.get_mut(client).select(entry.database.into());
            monitor::show(cache, client, command, Request::new(&args));
        }
    }
    cache.clients.get_mut(client).select(database);
}
