//! The keys of a write-through origin in a bucket, and their model.
//!
//! Invariant: the bucket has every acknowledged write. Whatever a server has lost or loaded meanwhile, it must
//! therefore answer with the newest one. Cached copies do not expire during a seed, so expiry hides no old value.

use std::fs;
use std::path::{Path, PathBuf};

use harness::check::{Check, Outcome};
use harness::history::{Time, Timeline, Verdict};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::client::Reply;
use super::node::Node;
use super::settings::pick;

/// The start of the origin's keys. The model of the other keys ignores them.
pub const PREFIX: &str = "object:";
/// The `backup-name` of all servers.
pub const BACKUP_NAME: &str = "ops";
const KEY_COUNT: usize = 12;
const WRITES_PER_ROUND: usize = 3;

/// The settings file that all servers of a seed share.
pub fn settings_path(root: &Path) -> PathBuf {
    root.join("bucket.toml")
}

/// Writes the settings for backups and the origin, with a prefix of their own in `url`, or else in a new directory.
pub fn configure(root: &Path, url: Option<&str>) -> Outcome {
    let url = match url {
        Some(url) => format!("{}/{}", url.trim_end_matches('/'), root.file_name().unwrap_or_default().display()),
        None => {
            fs::create_dir_all(root.join("bucket/objects/.pinion"))?;
            fs::create_dir_all(root.join("bucket/backups"))?;
            format!("file://{}/bucket", root.display())
        }
    };
    let [backups, objects] = ["backups", "objects"].map(|name| serde_json::Value::from(format!("{url}/{name}")));
    let text = format!(
        "backup-url = {backups}\nbackup-name = '{BACKUP_NAME}'\nbackup-interval = 0\nbackup-hot-keys-interval = 1\n\
         [[origin]]\nname = 'objects'\nurl = {objects}\nkey = '{PREFIX}{{name:text}}'\nwrite = true\n\
         only-writer = true\nttl-s = 3600\nnegative-ttl-s = 3600\ntimeout-ms = 60000\n"
    );
    Ok(fs::write(settings_path(root), text)?)
}

/// What the bucket holds.
pub struct Objects {
    /// By key. A write that has failed stays in doubt.
    timelines: Vec<Timeline<Reply>>,
    write_count: Time,
    rng: StdRng,
}

impl Objects {
    /// An empty bucket.
    pub fn new(seed: u64) -> Objects {
        Objects { timelines: vec![Timeline::default(); KEY_COUNT], write_count: 0, rng: StdRng::seed_from_u64(seed) }
    }

    /// Sets or deletes a few objects through the primary, caches them, and evicts some copies to its SSD tier.
    pub fn write(&mut self, primary: &mut Node) -> Outcome {
        primary.call(&["SELECT", "0"])?;
        for _ in 0..WRITES_PER_ROUND {
            self.write_count += 1;
            let (index, width) = (self.rng.random_range(0..KEY_COUNT), pick(&mut self.rng, &[8, 8, 3000]));
            let (key, text) = (format!("{PREFIX}{index}"), format!("{:<width$}", self.write_count));
            let (reply, value) = match self.rng.random_ratio(1, 4) {
                true => (primary.ask(&["DEL", &key])?, None),
                false => (primary.ask(&["SET", &key, &text])?, Some(Reply::Text(text))),
            };
            match reply.error() {
                None => self.timelines[index].write(value, self.write_count, self.write_count),
                Some(error) if is_expected(primary, error) => self.timelines[index].send(value, self.write_count),
                Some(error) => return Err(primary.refusal(&format!("a write of {key}"), error)),
            }
            self.verify_key(primary, index)?;
            if primary.settings.has_ssd && self.rng.random() {
                primary.call(&["PINION", "DEMOTE", &key])?;
            }
        }
        Ok(())
    }

    /// Reads every key from a node.
    pub fn verify(&self, node: &mut Node) -> Outcome {
        node.call(&["SELECT", "0"])?;
        (0..KEY_COUNT).try_for_each(|index| self.verify_key(node, index))
    }

    fn verify_key(&self, node: &mut Node, index: usize) -> Outcome {
        let (key, timeline, now) = (format!("{PREFIX}{index}"), &self.timelines[index], self.write_count);
        let reply = node.ask(&["GET", &key])?;
        let verdict = timeline.judge(now, now, |value| *value.unwrap_or(&Reply::Null) == reply);
        match reply.error() {
            Some(error) if is_expected(node, error) => Ok(()),
            Some(error) => Err(node.refusal(&format!("GET {key}"), error)),
            None if verdict == Verdict::Current => Ok(()),
            None => {
                let [found, newest] = [Some(&reply), timeline.newest()].map(|it| it.map_or("", Reply::text).trim_end());
                let detail = format!("node {} has write {found:?} of {key}, and the last is {newest:?}", node.number);
                Err(Check::StaleRead.violated(detail))
            }
        }
    }
}

/// True for the error of a full disk, or of a full server that does not evict.
fn is_expected(node: &Node, error: &str) -> bool {
    error.contains("MISCONF") || (error.contains("OOM ") && node.volatile_policy.is_none())
}
