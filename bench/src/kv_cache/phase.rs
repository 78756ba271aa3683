//! Runs one phase: the same request for every block, a prompt at a time.
//!
//! Invariants
//! - All blocks of a prompt are answered before the next prompt starts.
//! - A block whose last write was refused counts as missing, because the server may hold an older value.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{OnceLock, mpsc};
use std::time::Duration;
use std::{io, iter, thread};

use client::Connection;
use harness::clock::Nanos;
use harness::progress::Progress;
use harness::timer::Timer;

use super::block::{Answer, Block, BlockClient};
use super::report::{Phase, Totals};
use super::server::{Server, Usage};
use super::small_gets::SmallGets;
use super::{MB, Options};

/// A pause notices Ctrl-C after this long.
const SLEEP_NS_MAX: Nanos = 100_000_000;

/// The connections of a run, and what it has written.
pub struct Runner<'a> {
    prompts: Prompts<'a>,
    writers: Vec<BlockClient>,
    readers: Vec<BlockClient>,
    small_gets: SmallGets,
    /// For INFO.
    admin: Connection,
}

struct Prompts<'a> {
    options: &'a Options,
    timer: Timer<'a>,
    /// Changes with every write phase. It starts at a random number, so that values of earlier runs are wrong.
    version: u64,
    /// Per block, whether its last write succeeded.
    is_stored: Vec<AtomicBool>,
}

impl<'a> Runner<'a> {
    /// Opens all connections, and writes the small keys.
    pub fn new(options: &'a Options, server: &Server, timer: Timer<'a>) -> io::Result<Runner<'a>> {
        let is_stored = iter::repeat_with(AtomicBool::default).take(options.block_count()).collect();
        let writer = |_| Ok(BlockClient::writer(server.connect()?, options.block_bytes));
        Ok(Runner {
            prompts: Prompts { options, timer, version: RandomState::new().hash_one(()), is_stored },
            writers: (0..options.writers).map(writer).collect::<io::Result<_>>()?,
            readers: (0..options.readers)
                .map(|_| server.connect().map(BlockClient::reader))
                .collect::<Result<_, _>>()?,
            small_gets: SmallGets::new(server.connect()?, &options.key_prefix, options.small_get_rate)?,
            admin: server.connect()?,
        })
    }

    /// Runs `phase` with small GETs beside it, and adds the results to `totals`.
    pub fn run(&mut self, phase: Phase, totals: &mut Totals) -> io::Result<()> {
        let (clients, rate) = match phase {
            Phase::Write | Phase::Rewrite => {
                self.prompts.version = self.prompts.version.wrapping_add(1);
                (&mut self.writers[..], self.prompts.options.write_rate)
            }
            Phase::Probe => (&mut self.readers[..1], 0),
            Phase::Read => (&mut self.readers[..], 0),
        };
        let (before, timer) = (Usage::read(&mut self.admin)?, self.prompts.timer);
        let (began_ns, ended_ns) = (timer.now(), OnceLock::new());
        thread::scope(|scope| {
            let small = scope.spawn(|| self.small_gets.run(&timer, began_ns, &ended_ns, &mut totals.small));
            let sent = self.prompts.send(phase, clients, rate, |answers| totals.blocks.add_prompt(answers));
            totals.elapsed_ns += ended_ns.get_or_init(|| timer.now()) - began_ns;
            sent.and(small.join().expect("the small GETs do not panic"))
        })?;
        totals.usage.add_between(&before, &Usage::read(&mut self.admin)?);
        Ok(())
    }
}

impl Prompts<'_> {
    /// Requests every prompt with a thread per client, at `rate` MB/s unless that is 0. Passes each prompt's answers
    /// to `count`, in the order of the blocks.
    fn send(
        &self,
        phase: Phase,
        clients: &mut [BlockClient],
        rate: u32,
        mut count: impl FnMut(&[Answer]),
    ) -> io::Result<()> {
        let (progress, began_ns, next) = (Progress::new(phase.name()), self.timer.now(), &AtomicUsize::new(0));
        let (prompt_count, block_count) = (self.options.prompt_count(), self.options.blocks_per_prompt as usize);
        thread::scope(|scope| {
            let threads = Vec::from_iter(clients.iter_mut().take(block_count).map(|client| {
                let ((start, ends), (finish, finished)) = (mpsc::sync_channel(1), mpsc::sync_channel(1));
                scope.spawn(move || ends.iter().try_for_each(|end| finish.send(self.work(phase, client, next, end))));
                (start, finished)
            }));
            let mut answers = vec![Answer::Missing; block_count];
            for prompt in 0..prompt_count {
                let blocks = prompt * block_count..(prompt + 1) * block_count;
                next.store(blocks.start, Ordering::Relaxed);
                threads.iter().for_each(|(start, _)| start.send(blocks.end).expect("a thread outlives its channel"));
                for (_, finished) in &threads {
                    for (index, answer) in finished.recv().expect("a thread answers every prompt")? {
                        answers[index - blocks.start] = answer;
                    }
                }
                count(&answers);
                progress.set((prompt + 1) as f64 / prompt_count as f64);
                let sent_mb = (blocks.end * self.options.block_bytes) as f64 / MB;
                self.pause_until(if rate == 0 { 0 } else { began_ns + (sent_mb / f64::from(rate) * 1e9) as Nanos })?;
            }
            Ok(())
        })
    }

    /// Takes block indexes from `next` until it reaches `end`, and returns their answers.
    fn work(
        &self,
        phase: Phase,
        client: &mut BlockClient,
        next: &AtomicUsize,
        end: usize,
    ) -> io::Result<Vec<(usize, Answer)>> {
        let indexes = iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed)).take_while(|index| *index < end);
        indexes.map(|index| Ok((index, self.request(phase, client, index)?))).collect()
    }

    fn request(&self, phase: Phase, client: &mut BlockClient, index: usize) -> io::Result<Answer> {
        let Options { key_prefix, blocks_per_prompt, block_bytes, .. } = self.options;
        let key =
            format!("{key_prefix}{}:{}", index / *blocks_per_prompt as usize, index % *blocks_per_prompt as usize);
        let (block, is_stored) =
            (Block { key, bytes: *block_bytes, seed: (self.version, index) }, &self.is_stored[index]);
        let answer = match phase {
            Phase::Write | Phase::Rewrite => {
                client.set(&block).inspect(|answer| is_stored.store(*answer == Answer::Present, Ordering::Relaxed))
            }
            Phase::Probe | Phase::Read if !is_stored.load(Ordering::Relaxed) => Ok(Answer::Missing),
            Phase::Probe => client.exists(&block),
            Phase::Read => client.get(&block),
        };
        answer.map_err(|error| io::Error::new(error.kind(), format!("{} of {}: {error}", phase.name(), block.key)))
    }

    fn pause_until(&self, due_ns: Nanos) -> io::Result<()> {
        loop {
            self.timer.check()?;
            let Some(left_ns) = due_ns.checked_sub(self.timer.now()) else { return Ok(()) };
            thread::sleep(Duration::from_nanos(left_ns.min(SLEEP_NS_MAX)));
        }
    }
}
