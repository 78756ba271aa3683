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
    let mut file_version = 0;
    loop {
        environment.until(|| dictionaries.is_on() || dictionaries.file_version() != file_version).await;
        let before = std::mem::replace(&mut file_version, dictionaries.file_version());
        if let Some(storage) = storage.clone().filter(|_| before != file_version) {
            let warn = |why: String| tracing::warn!("the compression dictionaries on the SSD are out of date: {why}");
            environment.run_job(move || storage.save_dictionaries().unwrap_or_else(warn)).await;
        }
        let is_due = || dictionaries.is_training_due() || dictionaries.file_version() != file_version;
        let _ = tokio::time::timeout(POLL_EVERY, environment.until(is_due)).await;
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
