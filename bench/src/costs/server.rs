//! A server under measurement: fills it, repeats an operation, and reads the CPU time that it took.

use std::io;
use std::ops::Range;
use std::time::Duration;

use client::{Connection, Value};
use harness::clock::{Clock, nanos};
use harness::cpu;
use harness::process::Process;
use harness::template::Template;

use super::operations::{Fill, Operation, Repeat};
use super::template::{self, Values};
use crate::servers::ServerProcess;
use crate::servers::peer::Peer;

const TIMEOUT: Duration = Duration::from_secs(300);
const IDLE_POLL: Duration = Duration::from_micros(500);
/// Commands per write. Pipelining keeps the cost of system calls out of the figures.
const PIPELINE_DEPTH: usize = 200;
/// Elements per command while filling, and members of a small collection.
const BATCH_ELEMENTS: u64 = 100;
/// Enough for a group's values and their copies, so that no write is refused.
const LIMIT_BYTES_PER_ELEMENT: u64 = 2048;
const LIMIT_MIB_MIN: u64 = 256;

/// A running server with the data of one group.
pub struct Server {
    name: String,
    process: Process,
    connection: Connection,
    size: u64,
    next_serial: u64,
}

impl Server {
    /// Starts `peer`, and stores values of `size` elements.
    pub fn start<'a>(peer: &Peer, core: usize, size: u64, fills: impl Iterator<Item = &'a Fill>) -> io::Result<Server> {
        let limit_mib = ((size * LIMIT_BYTES_PER_ELEMENT) >> 20).max(LIMIT_MIB_MIN);
        let ServerProcess { name, process, .. } = ServerProcess::start(peer, &[core], limit_mib)?;
        let mut connection = Connection::connect(process.address(), TIMEOUT)?;
        // An operation on an evicted key would look cheap, so a lack of memory must be an error.
        connection.call(["CONFIG", "SET", "maxmemory-policy", "noeviction"])?;
        let mut server = Server { name, process, connection, size, next_serial: 1 };
        for fill in fills {
            server.fill(fill)?;
        }
        Ok(server)
    }

    /// Runs `operation` in growing samples, and returns the number of repetitions that take about `sample_ns`. That is
    /// at most the size, so a sample does not use an element twice.
    pub fn warm_up(&mut self, operation: &Operation, sample_ns: u64) -> io::Result<u64> {
        let mut repetitions = 1;
        loop {
            let spent_ns = self.sample(operation, repetitions)?.max(1);
            if spent_ns >= sample_ns / 4 || repetitions == self.size {
                return Ok((repetitions * sample_ns / spent_ns).clamp(1, self.size));
            }
            repetitions = (repetitions * 4).min(self.size);
        }
    }

    /// Returns the CPU time of all the server's threads for `repetitions` of `operation`.
    pub fn sample(&mut self, operation: &Operation, repetitions: u64) -> io::Result<u64> {
        let serials = self.next_serial..self.next_serial + repetitions;
        self.next_serial = serials.end;
        self.repeat(operation.before_sample, operation, 0..1)?;
        self.repeat(operation.before_each, operation, serials.clone())?;
        let before_ns = self.cpu_ns_once_idle()?;
        self.repeat(operation.commands, operation, serials)?;
        Ok(self.cpu_ns_once_idle()?.saturating_sub(before_ns))
    }

    fn fill(&mut self, fill: &Fill) -> io::Result<()> {
        let size = self.size;
        let (count, per_command, stride) = match fill.repeat {
            Repeat::Once => (1, 1, 1),
            Repeat::Each => (size, 1, 1),
            Repeat::Batched => (size, BATCH_ELEMENTS, 1),
            Repeat::Few => (BATCH_ELEMENTS, BATCH_ELEMENTS, size / BATCH_ELEMENTS),
        };
        let values = |number| Values { size, element: number * stride, serial: 0, script: "" };
        let [command, element] = [fill.command, fill.element].map(Template::parse);
        let commands = (0..count).step_by(per_command as usize).map(|first| {
            let mut words = command.expand(&mut values(first));
            words.extend((first..count.min(first + per_command)).flat_map(|at| element.expand(&mut values(at))));
            words
        });
        self.pipeline(fill.command, commands)
    }

    fn repeat(&mut self, text: &'static str, operation: &Operation, serials: Range<u64>) -> io::Result<()> {
        let (size, templates) = (self.size, template::commands(text));
        let commands = serials.flat_map(|serial| {
            let mut values = Values::scattered(size, serial, operation.script);
            templates.iter().map(move |template| template.expand(&mut values))
        });
        self.pipeline(operation.name, commands)
    }

    /// Sends `commands` and reads their replies. An error reply fails the run, and is reported under `label`.
    fn pipeline(&mut self, label: &str, mut commands: impl Iterator<Item = Vec<Vec<u8>>>) -> io::Result<()> {
        let failed = |why: &str| io::Error::other(format!("{}: {label}: {why}", self.name));
        loop {
            let mut sent = 0;
            for command in commands.by_ref().take(PIPELINE_DEPTH) {
                self.connection.send(&command);
                sent += 1;
            }
            if sent == 0 {
                return Ok(());
            }
            for _ in 0..sent {
                let reply = self.connection.receive().map_err(|error| failed(&error.to_string()))?;
                if let Some(error) = first_error(&reply) {
                    return Err(failed(&String::from_utf8_lossy(error)));
                }
            }
        }
    }

    /// Waits until no thread is runnable, so that work after the reply counts too, such as freeing a value.
    fn cpu_ns_once_idle(&self) -> io::Result<u64> {
        let began = Clock::start();
        while cpu::is_runnable(self.process.pid()) {
            if began.now() > nanos(TIMEOUT) {
                return Err(io::Error::other(format!("{} does not become idle", self.name)));
            }
            std::thread::sleep(IDLE_POLL);
        }
        cpu::process_ns(self.process.pid())
    }
}

/// Finds an error in a reply, also among the replies inside EXEC's.
fn first_error(reply: &Value) -> Option<&[u8]> {
    if let Value::Error(text) = reply { Some(text) } else { reply.items().iter().find_map(first_error) }
}
