//! The task of the control loop that trains compression dictionaries.

use std::sync::Arc;
use std::time::Duration;

use cache::compression::{Dictionaries, Samples};
use durability::ssd::Storage;
use environment::Environment;

/// Samples that have not grown for this long are used as they are.
const POLL_EVERY: Duration = Duration::from_millis(250);

pub async fn run(environment: Environment, dictionaries: Dictionaries, storage: Option<Arc<Storage>>) {
    dictionaries.watch(environment.waker());
    let mut flush_count = 0;
    loop {
        environment.until(|| dictionaries.is_on() || dictionaries.flush_count() != flush_count).await;
        let before = std::mem::replace(&mut flush_count, dictionaries.flush_count());
        if let Some(storage) = storage.clone().filter(|_| before != flush_count) {
            let warn = |why: String| tracing::warn!("the dictionaries of flushed values stay on the SSD: {why}");
            environment.run_job(move || storage.save_dictionaries().unwrap_or_else(warn)).await;
        }
        let _ = tokio::time::timeout(POLL_EVERY, environment.until(|| dictionaries.is_training_due())).await;
        while let Some(samples) = dictionaries.take_samples() {
            let (dictionaries, storage) = (dictionaries.clone(), storage.clone());
            environment.run_job(move || train(&dictionaries, &samples, storage.as_deref())).await;
        }
    }
}

fn train(dictionaries: &Dictionaries, samples: &Samples, storage: Option<&Storage>) {
    let store = || {
        let stored = storage.map_or(Ok(()), Storage::save_dictionaries);
        stored.inspect_err(|why| tracing::warn!("a new compression dictionary is not used: {why}")).is_ok()
    };
    if let Some(ratio) = dictionaries.train(samples, store) {
        let count = dictionaries.all().len();
        tracing::info!("trained a compression dictionary with a ratio of {ratio:.1}; {count} in use");
    }
}
