//! Sends the requests of a MIGRATE, on a thread and a connection of its own.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use cache::outgoing::Pipeline;
use client::{Connection, Value};

use super::LiveSettings;
use crate::Requirement;

/// Each has a thread, and a copy of its values.
const RUNNING_MAX: usize = 16;
/// The replies to this many requests fit into the sockets' buffers.
const BATCH_REQUESTS: usize = 256;
const UNSENT_BYTES_MAX: usize = 64 * 1024;

static RUNNING: AtomicUsize = AtomicUsize::new(0);

pub(super) fn start(live: LiveSettings, pipeline: Pipeline) {
    let (replies, environment) = (Arc::clone(&pipeline.replies), live.environment());
    let run = move || {
        let mut replies = Vec::new();
        if let Err(error) = exchange(&live, &pipeline, &mut replies) {
            replies.push(Err(format!("IOERR error or timeout talking to the target instance: {error}")));
        }
        RUNNING.fetch_sub(1, Ordering::Relaxed);
        pipeline.replies.get_or_init(|| replies);
    };
    if RUNNING.fetch_add(1, Ordering::Relaxed) >= RUNNING_MAX || environment.spawn_job(run).is_err() {
        RUNNING.fetch_sub(1, Ordering::Relaxed);
        replies.get_or_init(|| vec![Err(format!("TRYAGAIN at most {RUNNING_MAX} MIGRATE commands run at a time"))]);
    }
}

fn exchange(live: &LiveSettings, pipeline: &Pipeline, replies: &mut Vec<Result<(), String>>) -> io::Result<()> {
    let (host, port) = &pipeline.address;
    let (mut stream, uses_tls) = (
        live.environment().connect((&**host, *port), pipeline.timeout)?,
        live.settings().tls_cluster == Requirement::Yes,
    );
    if uses_tls {
        let config =
            live.tls().current().ok_or_else(|| io::Error::other("tls-cluster is set, but no TLS is in use"))?;
        stream = stream.with_tls(config.connect(tls::Target::Server, host)?)?;
    }
    let (mut link, mut unsent_bytes) = (Connection::new(stream), 0);
    link.set_reply_bytes_max(UNSENT_BYTES_MAX);
    for request in &pipeline.setup {
        link.send_raw(request);
        replies.extend(outcome(link.receive()?).err().map(Err));
    }
    let requests = if replies.is_empty() { &pipeline.requests[..] } else { &[] };
    for batch in requests.chunks(BATCH_REQUESTS) {
        for part in batch.iter().flatten() {
            link.send_raw(part);
            unsent_bytes += part.len();
            if unsent_bytes > UNSENT_BYTES_MAX {
                unsent_bytes = link.flush().map(|()| 0)?;
            }
        }
        batch.iter().try_for_each(|_| link.receive().map(|reply| replies.push(outcome(reply))))?;
    }
    Ok(())
}

fn outcome(reply: Value) -> Result<(), String> {
    match reply {
        Value::Simple(text) if text[..] == *b"OK" => Ok(()),
        Value::Error(text) => {
            Err(format!("ERR Target instance replied with error: {}", String::from_utf8_lossy(&text)))
        }
        _ => Err("ERR Target instance sent an unexpected reply".to_owned()),
    }
}
