//! The state of one seed, and the steps that actions are made of: write, wait for replicas, verify a server.
//!
//! Invariant: between actions every server runs, no link is damaged, and the primary holds the model's newest version.
//! Replicas may lag, and saves, rewrites and full syncs may be in progress.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use harness::check::{Check, Outcome, Violation};
use harness::clock::Clock;
use harness::seeds::Trial;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::actions::backups::Backup;
use super::client::Reply;
use super::concurrent::{self, Clients};
use super::dataset::{DATABASES, Dataset, Scope};
use super::durability::Durability;
use super::history::{History, Promise, Version};
use super::host::Host;
use super::node::Node;
use super::objects::Objects;
use super::settings::{MIB, Product, Settings, pick};
use super::writes::{LARGE_KEYS, Request, Write, Writer};
use super::{eviction, read};

/// Peak resident memory may exceed `maxmemory` by this much.
const MEMORY_TOLERANCE_PERCENT: usize = 25;
/// The extra memory that a node may use once the run has taken a backup.
const BACKUP_BUFFER_BYTES: usize = 24 * MIB;
/// One seed in this many has a bucket.
const BUCKET_EVERY: u64 = 4;
/// The maximum number of writes during a wait, which keeps one action's writes far below the replication backlog.
const WAIT_WRITES_MAX: usize = 100;
/// How long to keep retrying the comparison of a replica that has reached its primary's offset. The primary's offset
/// may briefly lag behind the writes that it has acknowledged.
const COMPARISON_MAX: Duration = Duration::from_secs(5);
/// How RESP and the memcached protocol refuse a write that could not be persisted.
const FULL_DISK_ERRORS: [&str; 2] = ["MISCONF", "writes are refused"];

/// The answer to a write.
pub enum Answer {
    Acknowledged,
    Refused(String),
    /// The connection failed; the write may have been applied.
    Lost(io::Error),
}

/// One seed in progress.
pub struct Run<'a> {
    pub host: &'a Host<'a>,
    pub settings: Settings,
    pub root: PathBuf,
    /// Draws actions and their parameters. Nothing that depends on timing draws from it.
    pub rng: StdRng,
    pub writer: Writer,
    pub clients: Clients,
    pub nodes: Vec<Node<'a>>,
    /// The number of the current primary.
    pub primary: usize,
    pub history: History,
    /// The newest acknowledged version.
    pub acknowledged: Version,
    pub durability: Durability,
    /// The optional parts of values (memcached flags, field TTLs) that every primary so far has preserved, and that can
    /// therefore be compared.
    pub scope: Scope,
    pub has_failed_over: bool,
    /// A disk has been full at some point. The server's cores notice at different times that it has room again, so
    /// refused writes are retried from then on.
    pub had_full_disk: bool,
    /// The model of the origin's keys, once the servers of a seed with a bucket run.
    pub objects: Option<Objects>,
    /// The last backup that is known to be complete.
    pub backup: Option<Backup>,
    pub has_taken_backup: bool,
    trial: &'a Trial<'a>,
}

impl<'a> Run<'a> {
    /// Draws the settings of a seed; starts nothing.
    pub fn new(host: &'a Host, trial: &'a Trial) -> Run<'a> {
        let mut rng = StdRng::seed_from_u64(trial.seed);
        let settings = Settings::draw(&mut rng, &host.options.stock_products(), host.options.ssd);
        let settings = settings.with_bucket(host.options.bucket.is_some() || trial.seed.is_multiple_of(BUCKET_EVERY));
        let settings = settings.with_load(trial.seed, host.options.eviction, host.options.clients);
        trial.describe(&settings);
        let mut writer = Writer::new(StdRng::seed_from_u64(rng.random()), settings.volatile_policy.is_some());
        writer.has_modules = settings.import.is_none() && settings.nodes.iter().all(|node| node.is_pinion());
        Run {
            host,
            root: trial.directory().to_owned(),
            writer,
            clients: Clients::new(settings.has_clients, host.addresses(0)),
            settings,
            rng,
            nodes: Vec::new(),
            primary: 0,
            history: History::default(),
            acknowledged: 0,
            durability: Durability::default(),
            scope: Scope { flags: true, field_ttls: true },
            has_failed_over: false,
            had_full_disk: false,
            objects: None,
            backup: None,
            has_taken_backup: false,
            trial,
        }
    }

    /// Adds a line to the action log.
    pub fn note(&self, what: impl Display) {
        self.trial.note(format_args!("version {:4}: {what}", self.history.version()));
    }

    /// Records a violation after which the model is still valid, and continues.
    pub fn report(&self, violation: Violation) {
        self.trial.report(violation);
    }

    /// The current primary.
    pub fn primary(&mut self) -> &mut Node<'a> {
        &mut self.nodes[self.primary]
    }

    /// The numbers of the replicas.
    pub fn replicas(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|number| *number != self.primary).collect()
    }

    /// The number of any replica; there must be one.
    pub fn any_replica(&mut self) -> usize {
        let replicas = self.replicas();
        pick(&mut self.rng, &replicas)
    }

    /// Draws a small write for the current primary.
    pub fn draw_write(&mut self) -> Write {
        self.writer.draw(self.history.dataset(), self.nodes[self.primary].settings.product)
    }

    /// Sends a write to the primary, and adds it to the history unless it is refused.
    pub fn try_send(&mut self, write: Write) -> Answer {
        let database = write.database.to_string();
        let error = self.primary().client().and_then(|client| match &write.request {
            Request::Resp(commands) => {
                let mut pipeline = vec![vec!["SELECT", database.as_str()]];
                pipeline.extend(commands.iter().map(|words| words.iter().map(String::as_str).collect()));
                Ok(client.pipeline(&pipeline)?.iter().find_map(|reply| reply.error().map(str::to_owned)))
            }
            Request::Memcached(request) => {
                let line = client.memcached(request)?;
                Ok(Some(line).filter(|line| !["STORED", "DELETED", "NOT_FOUND"].contains(&line.as_str())))
            }
        });
        match error {
            Ok(Some(error)) => Answer::Refused(error),
            Ok(None) => {
                self.history.apply(write.edits);
                self.acknowledged = self.history.version();
                Answer::Acknowledged
            }
            Err(error) => {
                self.history.apply(write.edits);
                Answer::Lost(error)
            }
        }
    }

    /// Sends a write that must be answered. Only large values may make the primary run out of memory.
    pub fn send(&mut self, write: Write) -> Outcome {
        let name = match &write.request {
            Request::Resp(commands) => commands[0][0].clone(),
            Request::Memcached(_) => "a memcached write".to_owned(),
        };
        let (database, keys) = (write.database, write.key_names());
        let mut answer = Answer::Acknowledged;
        if self.had_full_disk {
            self.host.wait_until(|| {
                answer = self.try_send(write.clone());
                let Answer::Refused(error) = &answer else { return Ok(true) };
                Ok(!FULL_DISK_ERRORS.iter().any(|text| error.contains(text)))
            })?;
        } else {
            answer = self.try_send(write);
        }
        match answer {
            Answer::Acknowledged => Ok(()),
            Answer::Refused(error) if self.is_out_of_memory(&error) && name != "DEL" => self.make_room(database, &keys),
            Answer::Refused(error) => Err(self.primary().refusal(&name, &error)),
            Answer::Lost(error) => Err(self.primary().explain(&name, &error)),
        }
    }

    /// Sends `count` small writes. In a seed with eviction, a filler write follows each.
    pub fn write(&mut self, count: usize) -> Outcome {
        for _ in 0..count {
            let write = self.draw_write();
            self.send(write)?;
            if self.settings.volatile_policy.is_some() {
                let write = self.writer.filler();
                self.send(write)?;
            }
        }
        if let Some(objects) = self.objects.as_mut().filter(|_| count > 1) {
            objects.write(&mut self.nodes[self.primary])?;
        }
        if count > 1 { self.demote() } else { Ok(()) }
    }

    /// Checks the origin's keys on the primary.
    pub fn verify_objects(&mut self) -> Outcome {
        self.objects.as_ref().map_or(Ok(()), |objects| objects.verify(&mut self.nodes[self.primary]))
    }

    /// Evicts about half of the keys to the primary's SSD tier, if it has one. Large values stay: it may refuse them.
    pub fn demote(&mut self) -> Outcome {
        let (has_ssd, version) = (self.primary().settings.has_ssd, self.history.version());
        for database in DATABASES.into_iter().filter(|_| has_ssd) {
            let keys = self.history.dataset().keys().filter(|key| key.database == database).map(|key| &key.name[..]);
            let keys = keys.filter(|key| !LARGE_KEYS.contains(key)).skip(version as usize % 2).step_by(2);
            let number = database.to_string();
            let commands = [vec!["SELECT", &number]].into_iter().chain(keys.map(|key| vec!["PINION", "DEMOTE", key]));
            let node = &mut self.nodes[self.primary];
            if let Some(error) = node.pipeline(&commands.collect::<Vec<_>>())?.iter().find_map(Reply::error) {
                return Err(node.refusal("PINION DEMOTE", error));
            }
        }
        Ok(())
    }

    /// Keeps writing until `is_done` returns true; false if that does not happen within the timeout.
    pub fn write_until(&mut self, mut is_done: impl FnMut(&mut Self) -> Outcome<bool>) -> Outcome<bool> {
        let mut count = 0;
        self.host.wait_until(|| {
            count += 1;
            self.write(usize::from(count <= WAIT_WRITES_MAX))?;
            is_done(self)
        })
    }

    /// True if a replica's link to the primary is up.
    pub fn is_linked(&mut self, replica: usize) -> Outcome<bool> {
        Ok(self.nodes[replica].info("replication")?.text("master_link_status") == "up")
    }

    /// Waits, while clients write, until all replicas are linked; then until each equals the model.
    pub fn sync(&mut self) -> Outcome {
        for replica in self.replicas() {
            if !self.write_until(|run| run.is_linked(replica))? {
                return Err(self.nodes[replica].violation(Check::SyncIncomplete, "has no link to its primary"));
            }
        }
        let target = self.clients.target.clone();
        let _paused = target.pause();
        for replica in self.replicas() {
            self.compare(replica)?;
        }
        Ok(())
    }

    /// Reads a node and checks it against a promise.
    pub fn verify(&mut self, number: usize, promise: Promise, check: Check) -> Outcome<Dataset> {
        let (scope, node) = (self.scope_of(number), &mut self.nodes[number]);
        let (timed_out, mut found) = (node.timed_out_reads()?, read::dataset(node, scope)?);
        if node.timed_out_reads()? > timed_out {
            // Those keys have only seemed to be missing.
            found = read::dataset(node, scope)?;
        }
        let outcome = self.history.verify(&found, promise, scope, check);
        outcome.map_err(|violation| violation.check.violated(format!("node {number}: {}", violation.detail)))?;
        Ok(found)
    }

    /// Makes what the primary was found to hold the newest version.
    pub fn adopt(&mut self, found: Dataset) {
        self.history.adopt(found);
        self.acknowledged = self.history.version();
    }

    /// Checks the peak resident memory of a running node.
    pub fn check_memory(&mut self, number: usize) {
        let (node, limit) = (&self.nodes[number], self.settings.maxmemory_bytes);
        let buffer_bytes = if self.has_taken_backup { BACKUP_BUFFER_BYTES } else { 0 };
        let peak_max = limit + limit / 100 * MEMORY_TOLERANCE_PERCENT + buffer_bytes;
        let is_over = |peak: &usize| node.settings.is_pinion() && *peak > peak_max;
        if let Some(peak) = node.peak_bytes().filter(is_over) {
            let detail = format!("node {number} peaked at {} MiB with maxmemory {}mb", peak / MIB, limit / MIB);
            self.report(Check::MemoryPeak.violated(detail));
        }
    }

    /// Checks that a counter of a Pinion node's INFO has reached `least`.
    pub fn check_counter(&mut self, number: usize, name: &str, least: u64) -> Outcome {
        let (node, mut text) = (&mut self.nodes[number], String::new());
        if !node.settings.is_pinion() || self.trial.has_violated(Check::InfoCounter) {
            return Ok(());
        }
        let is_counted = self.host.timer.within(COMPARISON_MAX, || {
            text = node.info("all")?.text(name).to_owned();
            Outcome::Ok(text.parse().is_ok_and(|count: u64| count >= least))
        })?;
        if !is_counted {
            self.report(Check::InfoCounter.violated(format!("node {number} has {name}:{text}, not {least} or more")));
        }
        Ok(())
    }

    /// True for an out-of-memory error in a seed with large values, where it is expected.
    fn is_out_of_memory(&self, error: &str) -> bool {
        self.settings.large_bytes > 0 && (error.contains("OOM ") || error.contains("out of memory"))
    }

    /// Deletes the large values, and the keys of a write that ran out of memory: a refused memcached `set` removes the
    /// old value.
    fn make_room(&mut self, database: u8, keys: &BTreeSet<String>) -> Outcome {
        self.note("out of memory: delete the large values");
        if !keys.is_empty() {
            self.send(Write::delete(database, &keys.iter().map(String::as_str).collect::<Vec<_>>()))?;
        }
        self.send(Write::delete(0, &LARGE_KEYS))
    }

    fn compare(&mut self, replica: usize) -> Outcome {
        let (host, mut outcome) = (self.host, Ok(()));
        let (mut clock, promise) = (None, Promise::since(self.acknowledged));
        let is_decided = host.wait_until(|| {
            if !self.has_caught_up(replica)? {
                return Ok(false);
            }
            let is_last = u128::from(clock.get_or_insert_with(Clock::start).now()) > COMPARISON_MAX.as_nanos();
            outcome = self.verify(replica, promise, Check::ReplicaDiffers).map(drop);
            if let Some(objects) = self.objects.as_ref().filter(|_| outcome.is_ok()) {
                outcome = objects.verify(&mut self.nodes[replica]);
            }
            if outcome.is_ok() {
                outcome = self.compare_with_primary(replica);
            }
            Ok(outcome.is_ok() || is_last)
        })?;
        if !is_decided && outcome.is_ok() {
            return Err(self.nodes[replica].violation(Check::SyncIncomplete, "does not reach its primary's offset"));
        }
        outcome
    }

    /// Compares what the model leaves open: which filler keys remain, and the counters of the concurrent clients.
    fn compare_with_primary(&mut self, replica: usize) -> Outcome {
        let [primary, replica] = self.nodes.get_disjoint_mut([self.primary, replica]).expect("they are two nodes");
        if self.settings.volatile_policy.is_some() {
            eviction::compare(primary, replica)?;
        }
        if self.settings.has_clients { concurrent::compare(primary, replica) } else { Ok(()) }
    }

    /// True if the primary lists all replicas as online, and this one is at the primary's offset.
    fn has_caught_up(&mut self, replica: usize) -> Outcome<bool> {
        let (ahead, behind) = (self.primary().info("replication")?, self.nodes[replica].info("replication")?);
        let is_online = |index| ahead.text(&format!("slave{index}")).contains("state=online");
        let node = &mut self.nodes[replica];
        let has_ssd_items = !node.settings.has_ssd || node.info("l2")?.number("l2_sync_in_progress") == 0;
        Ok((0..self.nodes.len() - 1).all(is_online)
            && has_ssd_items
            && behind.text("master_link_status") == "up"
            && behind.text("master_replid") == ahead.text("master_replid")
            && behind.number("slave_repl_offset") >= ahead.number("master_repl_offset"))
    }

    /// The optional parts of values that a node can be asked for.
    pub fn scope_of(&self, number: usize) -> Scope {
        let settings = &self.nodes[number].settings;
        Scope {
            flags: self.scope.flags && settings.is_pinion() && number == self.primary,
            field_ttls: self.scope.field_ttls && settings.product != Product::Redis7,
        }
    }
}
