//! Checks that a server behaves like one thread: one serial order of all commands explains every reply, and agrees with
//! real time and with the order of each connection.
//!
//! A [`Recorder`] makes the requests and collects the replies. It does no I/O, so the simulator and tests of real
//! processes share it. The check knows nothing of the server: it searches for an order.
//!
//! A replication stream and the readers of a replica are further connections, whose reads may be late. Each state that
//! they show must occur in the same order.

mod command;
mod memcached;
mod search;
mod stream;

use std::collections::VecDeque;

use client::Decoder;
use rand::RngExt;
use rand::rngs::StdRng;

use self::command::{Command, Step, Store, Value};
pub use self::command::{KEY_COUNT, key_name};

/// A command with its reply.
#[derive(Clone, Debug)]
struct Operation {
    command: Command,
    /// Before it was sent, and after its reply was read, on any clock that all connections share.
    sent_at: u64,
    replied_at: u64,
    /// The numbers and nulls in its replies.
    seen: Vec<Value>,
}

impl Operation {
    /// A read of the first `key_count` keys, without a reply yet.
    fn read(key_count: usize, sent_at: u64) -> Operation {
        let command = Command(vec![Step::Mget((0..key_count).collect())]);
        Operation { command, sent_at, replied_at: u64::MAX, seen: Vec::new() }
    }

    /// The state of a stream, which the server has had between the two times.
    fn of_stream(state: Store, [sent_at, replied_at]: [u64; 2]) -> Operation {
        Operation { replied_at, seen: state.into(), ..Operation::read(state.len(), sent_at) }
    }
}

/// The history of one connection.
#[derive(Default)]
pub struct Recorder {
    /// Makes this connection's values differ from all others'.
    number: u32,
    written_count: u32,
    decoder: Decoder,
    /// On a memcached connection, the text after the last complete line.
    memcached_text: Option<String>,
    /// The commands in flight, each with the number of replies that it still lacks.
    pending: VecDeque<(Operation, usize)>,
    done: Vec<Operation>,
    /// The state after the stream that was observed.
    streamed: Store,
}

impl Recorder {
    /// Starts the history of the connection with this number, which is below 100.
    pub fn new(number: usize) -> Recorder {
        Recorder { number: number as u32, ..Recorder::default() }
    }

    /// Like `new`, for a connection that uses memcached's text protocol.
    pub fn memcached(number: usize) -> Recorder {
        Recorder { memcached_text: Some(String::new()), ..Recorder::new(number) }
    }

    /// True if it was created by `memcached`.
    pub fn is_memcached(&self) -> bool {
        self.memcached_text.is_some()
    }

    /// Returns a pipeline of up to `depth_max` random commands, to be sent after `now`.
    pub fn pipeline(&mut self, rng: &mut StdRng, depth_max: usize, now: u64) -> Vec<u8> {
        let (mut bytes, is_memcached) = (Vec::new(), self.is_memcached());
        for _ in 0..rng.random_range(1..=depth_max) {
            let new_value = || {
                self.written_count += 1;
                self.written_count * 100 + self.number
            };
            let command = if is_memcached {
                memcached::write_random(rng, new_value, &mut bytes)
            } else {
                let command = Command::random(rng, new_value);
                bytes.extend(command.requests().iter().flat_map(client::request));
                command
            };
            let reply_count = command.requests().len();
            let operation = Operation { command, sent_at: now, replied_at: u64::MAX, seen: Vec::new() };
            self.pending.push_back((operation, reply_count));
        }
        bytes
    }

    /// Returns a read of all strings, whose reply must not be older than `since`, or than the previous one.
    pub fn read_all(&mut self, since: u64) -> Vec<u8> {
        let operation = Operation::read(KEY_COUNT, since);
        let bytes = client::request(&operation.command.requests()[0]);
        self.pending.push_back((operation, 1));
        bytes
    }

    /// Records each state of the next piece of a replication stream, which was read before `now`.
    ///
    /// # Errors
    /// It has a command that no client has caused, or ends inside a transaction.
    pub fn observe(&mut self, stream: &[u8], now: u64) -> Result<(), String> {
        let states = stream::states(stream, &mut self.streamed)?;
        self.done.extend(states.into_iter().map(|state| Operation::of_stream(state, [0, now])));
        Ok(())
    }

    /// Records that the observed stream is complete, so that its state must be the final one.
    pub fn end_stream(&mut self, now: u64) {
        self.done.push(Operation::of_stream(self.streamed, [now, now]));
    }

    /// Takes bytes that were read before `now`.
    ///
    /// # Errors
    /// A reply is malformed, is an error, or answers no request.
    pub fn receive(&mut self, bytes: &[u8], now: u64) -> Result<(), String> {
        match &mut self.memcached_text {
            Some(text) => text.push_str(&String::from_utf8_lossy(bytes)),
            None => self.decoder.feed(bytes),
        }
        while let Some(is_complete) = self.take_piece()? {
            let (operation, missing) = &mut self.pending[0];
            (operation.replied_at, *missing) = (now, *missing - usize::from(is_complete));
            if *missing == 0 {
                self.done.extend(self.pending.pop_front().map(|(operation, _)| operation));
            }
        }
        Ok(())
    }

    /// Parses the next reply or memcached line, if it has arrived, and says whether it completes a reply.
    fn take_piece(&mut self) -> Result<Option<bool>, String> {
        let operation = self.pending.front_mut().map(|(operation, _)| operation).ok_or("a reply answers no request");
        let Some(text) = &mut self.memcached_text else {
            let Some(reply) = self.decoder.next_reply(|_| {}).map_err(|error| error.to_string())? else {
                return Ok(None);
            };
            return command::parse_values(reply, &mut operation?.seen).map(|()| Some(true));
        };
        let Some(end) = text.find('\n') else { return Ok(None) };
        let (line, operation): (String, _) = (text.drain(..=end).collect(), operation?);
        memcached::parse_line(&operation.command, line.trim_end(), &mut operation.seen).map(Some)
    }

    /// The number of commands that lack a reply.
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }
}

/// Checks the complete histories of all connections to a server that was empty. Returns the number of commands.
///
/// # Errors
/// A command has no reply, or no order exists. The text lists the commands at which the longest attempt has failed.
pub fn check(recorders: &[Recorder]) -> Result<usize, String> {
    if let Some((operation, _)) = recorders.iter().find_map(|recorder| recorder.pending.front()) {
        return Err(format!("a command has no reply: {operation:?}"));
    }
    let histories: Vec<&[Operation]> = recorders.iter().map(|recorder| &recorder.done[..]).collect();
    search::find_order(&histories)?;
    Ok(histories.iter().map(|history| history.len()).sum())
}

#[cfg(test)]
mod tests {
    use super::command::Step::{Get, Mget, Mset, Set};
    use super::*;

    /// One connection's commands, each with its times and what it has seen.
    fn history(operations: &[(command::Step, [u64; 2], &[Value])]) -> Recorder {
        let done = operations.iter().map(|(step, [sent_at, replied_at], seen)| Operation {
            command: Command(vec![step.clone()]),
            sent_at: *sent_at,
            replied_at: *replied_at,
            seen: seen.to_vec(),
        });
        Recorder { done: done.collect(), ..Recorder::default() }
    }

    #[test]
    fn a_pipeline_takes_effect_in_order() {
        for (second, is_right) in [(Some(100), true), (None, false)] {
            let writer = history(&[(Set(0, 100), [0, 9], &[]), (Set(1, 200), [0, 9], &[])]);
            let reader = history(&[(Get(1), [1, 2], &[Some(200)]), (Get(0), [3, 4], &[second])]);
            assert_eq!(check(&[writer, reader]).is_ok(), is_right);
        }
    }

    #[test]
    fn a_write_of_several_keys_is_seen_whole() {
        for (seen, is_right) in [([None, None], true), ([Some(100), Some(200)], true), ([None, Some(200)], false)] {
            let writer = history(&[(Mset(vec![(0, 100), (1, 200)]), [0, 9], &[])]);
            assert_eq!(check(&[writer, history(&[(Mget(vec![0, 1]), [1, 2], &seen)])]).is_ok(), is_right);
        }
    }

    #[test]
    fn a_stream_shows_only_states_of_the_order() {
        for (commands, is_right) in [
            ("SET order:0 100,MULTI,SET order:1 200,SET order:2 300,EXEC", true),
            ("MULTI,SET order:1 200,SET order:2 300,EXEC,SET order:0 100", false),
            ("SET order:0 100,SET order:1 200,SET order:2 300", false),
            ("SET order:0 100", false),
        ] {
            let writer = history(&[(Set(0, 100), [0, 9], &[]), (Mset(vec![(1, 200), (2, 300)]), [0, 9], &[])]);
            let stream = commands.split(',').flat_map(|text| client::request(Vec::from_iter(text.split(' '))));
            let mut observer = Recorder::default();
            observer.observe(&Vec::from_iter(stream), 10).unwrap();
            observer.end_stream(11);
            assert_eq!(check(&[writer, observer]).is_ok(), is_right, "{commands}");
        }
    }

    #[test]
    fn a_read_after_a_reply_sees_the_write() {
        for (sent_at, is_right) in [(1, true), (3, false)] {
            let (writer, reader) =
                (history(&[(Set(0, 100), [0, 2], &[])]), history(&[(Get(0), [sent_at, 4], &[None])]));
            assert_eq!(check(&[writer, reader]).is_ok(), is_right);
        }
    }
}
