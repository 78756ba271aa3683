//! Reads the snapshot of a backup as a stream, while a thread fetches the next parts.
//!
//! Invariant: no byte of a part is returned before the whole part has matched its checksum.

use std::io::{self, Cursor, Read};
use std::sync::Arc;
use std::sync::mpsc as sync_mpsc;

use environment::Environment;
use futures_util::{StreamExt, stream};
use tokio::sync::mpsc::{self, Receiver, Sender};

use super::Context;
use super::manifest::{Manifest, checksum, parts_in_flight};
use super::store::{Store, block_on};

/// How often a part is requested if its transfer fails or its content is wrong.
const ATTEMPTS: u32 = 3;

type Part = Result<Vec<u8>, String>;

/// The snapshot of one backup. Dropping it stops the thread.
pub struct Download {
    environment: Environment,
    parts: Receiver<Part>,
    /// Returns buffers to the thread.
    used: sync_mpsc::Sender<Vec<u8>>,
    part: Cursor<Vec<u8>>,
    parts_left: u64,
}

impl Download {
    pub fn start(context: &Context, manifest: &Manifest) -> Result<Download, String> {
        let settings = context.live.settings().clone();
        let (store, in_flight) = (Store::open(&context.live)?, parts_in_flight(settings.maxmemory));
        let (context, shared, (sender, parts)) = (context.clone(), Arc::new(manifest.clone()), mpsc::channel(1));
        let (used, buffers) = sync_mpsc::channel();
        let environment = context.live.environment();
        let fetch = async move {
            tokio::select! {
                () = fetch_all(&store, &shared, in_flight, buffers, &sender) => {}
                () = sender.closed() => {}
                () = context.ended() => {}
            }
            Ok(())
        };
        environment.spawn_job(move || block_on(environment, fetch))?;
        Ok(Download { environment, parts, used, part: Cursor::default(), parts_left: manifest.part_count() })
    }
}

impl Read for Download {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.part.position() == self.part.get_ref().len() as u64 && self.parts_left > 0 {
            let _ = self.used.send(std::mem::take(&mut self.part).into_inner());
            let next = self
                .environment
                .receive_from_task(&mut self.parts)
                .unwrap_or_else(|| Err("the download was stopped".to_owned()));
            self.part = Cursor::new(next.map_err(io::Error::other)?);
            self.parts_left -= 1;
        }
        self.part.read(into)
    }
}

async fn fetch_all(
    store: &Store,
    manifest: &Arc<Manifest>,
    in_flight: usize,
    buffers: sync_mpsc::Receiver<Vec<u8>>,
    sender: &Sender<Part>,
) {
    // As tasks, the requests go on while the reader is slow, and do not run into their deadlines.
    let spawn = move |index| {
        let buffer = buffers.try_recv().unwrap_or_default();
        tokio::spawn(fetch(store.clone(), Arc::clone(manifest), index, buffer))
    };
    let mut parts = stream::iter(0..manifest.part_count()).map(spawn).buffered(in_flight);
    while let Some(part) = parts.next().await {
        let part = part.unwrap_or_else(|error| Err(error.to_string()));
        let has_failed = part.is_err();
        if sender.send(part).await.is_err() || has_failed {
            return;
        }
    }
}

async fn fetch(store: Store, manifest: Arc<Manifest>, index: u64, mut buffer: Vec<u8>) -> Part {
    let (name, mut failure) = (manifest.part_name(index), String::new());
    for _ in 0..ATTEMPTS {
        failure = match store.get_into(std::mem::take(&mut buffer), &name, manifest.part_length(index)).await {
            Ok(Some(part)) if !part.is_empty() && checksum(&part) == manifest.checksums[index as usize] => {
                return Ok(part);
            }
            Ok(Some(_)) => format!("part {index} is truncated or damaged: its checksum does not match"),
            Ok(None) => return Err(format!("part {index} is missing")),
            Err(why) => why,
        };
    }
    Err(failure)
}
