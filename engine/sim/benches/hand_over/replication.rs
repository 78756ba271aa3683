//! A primary's replication stream, and a replica that applies it.
//!
//! ```text
//! primary's journals --> Feed --> Follower: the real Splitter and Outbox --> each core, as the primary's connection
//!                                           the real Progress <------------- replies
//! ```
//!
//! Absent on purpose: the full sync (both servers start with the same keys), the primary's `pinion-feed` thread, and
//! the system calls of `pinion-follow`.

use std::io::Cursor;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{self, Receiver, Sender};

use cache::Chunk;
use client::{RawCommand, Reader};
use pinion_sim::prompt::{self, PRIMARY_WIRE};
use server::reactor::message::CoreMessage;
use server::reactor::replication::{ReplicationEvent, ReplicationSink};
use server::replication::replica::{Outbox, Position, Progress, Splitter};

use crate::callgrind;
use crate::node::Node;

/// The size of a receive buffer.
const RECEIVE_BYTES_MAX: usize = 32 * 1024;

/// Merges the journals of a primary's cores.
pub struct Feed {
    chunks: Receiver<(usize, Chunk)>,
    /// Returns emptied buffers to each core.
    spares: Vec<Sender<Vec<u8>>>,
    database: Option<usize>,
}

/// A core's channels to the feed, as in the real server.
struct Sink {
    core: usize,
    chunks: Sender<(usize, Chunk)>,
    spares: Receiver<Vec<u8>>,
}

/// The work of a replica's `pinion-follow` thread.
pub struct Follower {
    /// `None` with one core.
    splitter: Option<Splitter>,
    outbox: Outbox,
    progress: Progress,
    input: Reader<Cursor<Vec<u8>>>,
    command: RawCommand,
}

impl Feed {
    /// Makes `node` journal its writes, as it does once it has a replica.
    pub fn attach(node: &mut Node) -> Feed {
        let (sender, chunks) = mpsc::channel();
        let attach = |(number, reactor): (usize, &mut server::reactor::Reactor<_, _>)| {
            let (core, (spare_sender, spares)) = (reactor.core(), mpsc::channel());
            core.replication.sink = Some(Box::new(Sink { core: number, chunks: sender.clone(), spares }));
            core.cache.primary_role.set_journaling(true);
            core.cache.shards.begin_journal();
            spare_sender
        };
        Feed { chunks, spares: node.cores.iter_mut().enumerate().map(attach).collect(), database: None }
    }

    /// The stream since the last call.
    pub fn take(&mut self) -> Vec<u8> {
        let mut stream = Vec::new();
        for (core, mut chunk) in self.chunks.try_iter() {
            chunk.write(&mut self.database, |bytes| stream.extend_from_slice(bytes));
            chunk.bytes.clear();
            self.spares[core].send(chunk.bytes).expect("the primary is running");
        }
        assert!(!stream.is_empty(), "the writes are journaled");
        stream
    }
}

impl ReplicationSink for Sink {
    fn send(&mut self, event: ReplicationEvent) {
        if let ReplicationEvent::Chunk(chunk) = event {
            self.chunks.send((self.core, chunk)).expect("the feed outlives the writes");
        }
    }

    fn wait(&mut self) {}

    fn spare(&mut self) -> Vec<u8> {
        self.spares.try_recv().unwrap_or_default()
    }
}

impl Follower {
    /// Makes `node` a replica, with a connection from its primary on each core.
    pub fn attach(node: &mut Node) -> Follower {
        for reactor in &mut node.cores {
            let (core, (sender, inbox)) = (reactor.core(), mpsc::channel());
            // The core only takes the descriptor's number from this socket.
            let (socket, _) = UnixStream::pair().expect("the process has free descriptors");
            sender
                .send(CoreMessage::PrimaryLink(socket, core.cache.replica_role.revision()))
                .expect("the inbox is open");
            core.inbox = Some(inbox);
            core.cache.start_as_replica();
        }
        node.read_inboxes();
        let (position, core_count) = (Position::default(), node.cores.len());
        Follower {
            splitter: (core_count > 1).then(|| Splitter::new(prompt::routing(), core_count)),
            outbox: Outbox::new(&position).for_cores(core_count),
            progress: Progress::new(&position),
            input: Reader::new(Cursor::default()),
            command: RawCommand::default(),
        }
    }

    /// Applies a part of the stream that ends with a complete command.
    pub fn apply(&mut self, node: &mut Node, stream: Vec<u8>) {
        let offset = self.progress.offset() + stream.len() as u64;
        *self.input.get_mut() = Cursor::new(stream);
        callgrind::count_for_follower(&mut || self.split());
        for piece in 0.. {
            if self.progress.is_idle() {
                break;
            }
            self.deliver(node, piece);
            callgrind::count_for_follower(&mut || self.read_replies(node));
        }
        self.outbox.clear();
        assert_eq!(self.progress.exact_position(), Some((offset, 0)), "the whole stream is applied");
    }

    /// The loop of `forward` in the server's `replica/apply.rs`, for a stream that never becomes serial.
    fn split(&mut self) {
        while self.command.read(&mut self.input).is_ok() {
            let Some(splitter) = &mut self.splitter else {
                self.outbox.add(&self.command, || 0);
                continue;
            };
            let Some((commands, core)) = splitter.push(&mut self.command) else { continue };
            commands.iter().for_each(|command| self.outbox.add_for(core.expect("SET needs one core"), command));
            self.input.consume(splitter.split_writes(self.input.buffered(), &mut self.outbox));
        }
        self.outbox.mark_in_flight(&mut self.progress);
    }

    /// Runs the commands in receive buffer number `piece` of each core.
    fn deliver(&self, node: &mut Node, piece: usize) {
        let mut has_input = false;
        for (number, core) in node.cores.iter_mut().enumerate() {
            if let Some(bytes) = self.outbox.bytes_for(number).chunks(RECEIVE_BYTES_MAX).nth(piece) {
                bytes.clone_into(&mut core.ring().wires[PRIMARY_WIRE].input);
                core.ring().arrive(PRIMARY_WIRE);
                has_input = true;
            }
        }
        assert!(has_input, "a command was not applied: {:?}", self.progress.error());
        node.settle();
    }

    fn read_replies(&mut self, node: &mut Node) {
        for (number, core) in node.cores.iter_mut().enumerate() {
            let output = &mut core.ring().wires[PRIMARY_WIRE].output;
            self.progress.feed(number, output);
            output.clear();
        }
    }
}
