//! Clients that send the primary more than it can serve.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use harness::check::{Check, Outcome};

use crate::ops::client::{Client, Reply};
use crate::ops::run::Run;

const SENDERS: usize = 8;
/// The scripts and reads of one pipeline.
const PIPELINE: usize = 200;
const WRITES: usize = 20;
/// Reads a key that the model's client writes, after a loop of about 50 µs.
const SCRIPT: &str = "for i = 1, 10000 do end return redis.call('EXISTS', KEYS[1])";

/// Writes while heavy senders have to wait for their turns, and checks that they get no error.
pub fn flood(run: &mut Run) -> Outcome {
    run.note("overload the primary with scripts and reads");
    run.clients.allow_errors(&["TRYAGAIN"]);
    let senders = (0..SENDERS).map(|_| run.primary().connect()).collect::<io::Result<Vec<Client>>>();
    let senders = senders.map_err(|error| run.primary().explain("a connection", &error))?;
    let is_over = AtomicBool::new(false);
    let (written, errors) = thread::scope(|scope| {
        let senders: Vec<_> = senders.into_iter().map(|sender| scope.spawn(|| send(sender, &is_over))).collect();
        let written = run.write(WRITES);
        is_over.store(true, Ordering::Relaxed);
        let errors = senders.into_iter().filter_map(|sender| sender.join().expect("senders do not panic").err());
        (written, errors.collect::<Vec<_>>())
    });
    written?;
    if let Some(error) = errors.first() {
        return Err(run.primary().violation(Check::CommandRefused, &format!("a heavy sender: {error}")));
    }
    run.sync()
}

fn send(mut client: Client, is_over: &AtomicBool) -> io::Result<()> {
    let requests = [vec!["EVAL_RO", SCRIPT, "1", "string:0"], vec!["GET", "string:1"]];
    let pipeline: Vec<Vec<&str>> = requests.into_iter().cycle().take(PIPELINE).collect();
    while !is_over.load(Ordering::Relaxed) {
        let replies = client.pipeline(&pipeline)?;
        // A starved host can make a sender wait for longer than overload-timeout.
        if let Some(error) = replies.iter().filter_map(Reply::error).find(|error| !error.starts_with("TRYAGAIN")) {
            return Err(io::Error::other(error));
        }
    }
    Ok(())
}
