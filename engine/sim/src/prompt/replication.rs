//! A primary's replication stream, and a replica that applies it.
//!
//! ```text
//! primary's journals --> Feed: the real Merge --> Follower: the real Splitter and Outbox --> the first core
//!                                                           the real Progress <------------- replies
//! ```
//!
//! Absent on purpose: the full sync (both servers start with the same keys), threads, and system calls.

use std::io::Cursor;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};

use client::{RawCommand, Reader};
use durability::replication::primary::{Merge, Released};
use durability::replication::replica::{Outbox, Position, Progress, Splitter};
use reactor::{CoreMessage, ReplicationEvent, ReplicationSink};

use super::{PRIMARY_WIRE, PromptCore, routing};

/// The work of a primary's `pinion-feed` thread.
pub struct Feed {
    events: Receiver<(usize, ReplicationEvent)>,
    merge: Merge,
    /// Returns emptied buffers to each core.
    spares: Vec<Sender<Vec<u8>>>,
    database: Option<usize>,
}

/// A core's channels to the feed, as in the real server.
struct Sink {
    core: usize,
    events: Sender<(usize, ReplicationEvent)>,
    spares: Receiver<Vec<u8>>,
}

/// The work of a replica's `pinion-follow` thread.
pub struct Follower {
    /// `None` with one core.
    splitter: Option<Splitter>,
    outbox: Outbox,
    /// How much of the outbox the first core has received.
    sent_bytes: usize,
    /// How far the stream is applied.
    pub progress: Progress,
    input: Reader<Cursor<Vec<u8>>>,
    command: RawCommand,
}

impl Feed {
    /// Makes a server journal its writes, as it does once it has a replica.
    pub fn attach(cores: &mut [PromptCore]) -> Feed {
        let (sender, events) = mpsc::channel();
        let attach = |(number, reactor): (usize, &mut PromptCore)| {
            let (core, (spare_sender, spares)) = (reactor.core(), mpsc::channel());
            core.replication.sink = Some(Box::new(Sink { core: number, events: sender.clone(), spares }));
            core.cache.primary_role.set_journaling(true);
            core.cache.shards.begin_journal();
            (spare_sender, Arc::clone(&core.mesh.batches.floor))
        };
        let (spares, floors) = cores.iter_mut().enumerate().map(attach).unzip();
        Feed { events, merge: Merge::new(floors), spares, database: None }
    }

    /// The stream that has become complete since the last call.
    pub fn take(&mut self) -> Vec<u8> {
        self.events.try_iter().for_each(|(core, event)| self.merge.push(core, event));
        let mut stream = Vec::new();
        self.merge.release(self.merge.complete_ticket(), |released| {
            let mut write = |bytes: &[u8]| stream.extend_from_slice(bytes);
            let (core, mut bytes) = match released {
                Released::Commands(commands) => return commands.write(&mut self.database, write),
                Released::Event(core, ReplicationEvent::Chunk(chunk)) => {
                    chunk.commands().write(&mut self.database, &mut write);
                    (core, chunk.bytes)
                }
                Released::Event(..) => return,
                Released::Spent(core, bytes) => (core, bytes),
            };
            bytes.clear();
            self.spares[core].send(bytes).expect("the primary is running");
        });
        stream
    }
}

impl ReplicationSink for Sink {
    fn send(&mut self, event: ReplicationEvent) {
        self.events.send((self.core, event)).expect("the feed outlives the writes");
    }

    fn wait(&mut self) {}

    fn spare(&mut self) -> Vec<u8> {
        self.spares.try_recv().unwrap_or_default()
    }
}

impl Follower {
    /// Makes a server a replica. Its first core takes the primary's connection when it next reads its inbox.
    pub fn attach(cores: &mut [PromptCore]) -> Follower {
        let (first, (sender, inbox)) = (cores[0].core(), mpsc::channel());
        // The core only takes the descriptor's number from this socket.
        let (socket, _) = UnixStream::pair().expect("the process has free descriptors");
        sender.send(CoreMessage::PrimaryLink(socket, first.cache.replica_role.revision())).expect("the inbox is open");
        first.inbox = Some(inbox);
        cores.iter_mut().for_each(|core| core.core().cache.start_as_replica());
        let position = Position::default();
        Follower {
            splitter: (cores.len() > 1).then(|| Splitter::new(routing(), cores.len())),
            outbox: Outbox::new(&position).for_cores(cores.len()),
            sent_bytes: 0,
            progress: Progress::new(&position),
            input: Reader::new(Cursor::default()),
            command: RawCommand::default(),
        }
    }

    /// The loop of `forward` in the server's `replica/apply.rs`. `stream` must end with a complete command.
    pub fn split(&mut self, stream: Vec<u8>) {
        if self.sent_bytes == self.outbox.bytes().len() {
            self.outbox.clear();
            self.sent_bytes = 0;
        }
        *self.input.get_mut() = Cursor::new(stream);
        while self.command.read(&mut self.input).is_ok() {
            let Some(splitter) = &mut self.splitter else {
                self.outbox.add(&self.command, || 0);
                continue;
            };
            splitter.push(&mut self.command, &mut self.outbox);
            self.input.consume(splitter.split_writes(self.input.buffered(), &mut self.outbox));
        }
        self.outbox.mark_in_flight(&mut self.progress);
    }

    /// Gives the first core as much of the outbox as its next receive takes. Returns false if that is nothing.
    pub fn deliver(&mut self, first: &mut PromptCore) -> bool {
        let count = first.ring().arrive_some(PRIMARY_WIRE, &self.outbox.bytes()[self.sent_bytes..]);
        self.sent_bytes += count;
        count > 0
    }

    /// Consumes the first core's replies.
    pub fn read_replies(&mut self, first: &mut PromptCore) {
        let output = &mut first.ring().wires[PRIMARY_WIRE].output;
        self.progress.feed(output);
        output.clear();
    }
}
