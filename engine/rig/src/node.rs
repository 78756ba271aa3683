//! The caches of several cores in one thread, and what a server passes between them: routed requests, tasks, lent
//! shards and MONITOR output.
//!
//! There are no queues: everything between cores is delivered synchronously.

use bytes::Bytes;
use cache::{
    Cache, CacheOptions, Caller, ClientIndex, ClientOrigin, CoreId, CoreSet, Effect, FanOut, FlightId, Job, JobState,
    Now, Outcome, OwnedRequest, Prepared, PrimaryRole, Queue, ReplicaRole, ReplyMerge, Reroute, Routing, SaveState,
    ScriptCache, ScriptState, Wait, WaitReason, shard_count,
};
use protocol::{Arg, Reply, Request, Spliced, Version};

use crate::disk::Disk;
use crate::settings::Settings;
use crate::text::{on_the_wire, render, words};

/// A client's core and its index there.
#[derive(Clone, Copy)]
struct ClientLocation {
    core: CoreId,
    index: ClientIndex,
}

/// A reply: its buffer, and the large values to splice into it.
#[derive(Default)]
pub struct Written {
    /// The encoded reply.
    pub bytes: Vec<u8>,
    /// The large values that it refers to.
    pub splices: Vec<Spliced>,
}

/// A request that is waiting for an origin query or for another client's lease.
struct Deferred {
    core: CoreId,
    flight: FlightId,
    caller: Caller,
    prepared: Prepared,
    request: OwnedRequest,
}

/// A server without I/O.
pub struct Node {
    /// One per core.
    caches: Vec<Cache>,
    /// Indexed by client number minus one. Clients are numbered in connection order.
    locations: Vec<ClientLocation>,
    effects: Vec<(CoreId, Effect)>,
    /// In request order; `None` once answered.
    deferred: Vec<Option<Deferred>>,
    /// The SSD tiers of a single-core node.
    disk: Option<Disk>,
    /// A command to run while the client's next command waits for the disk.
    pub meanwhile: Option<&'static str>,
    /// The number of the current client.
    pub client: usize,
    /// The time of the next tick.
    pub now: Now,
}

impl Node {
    /// A node with one client, on the first core.
    pub fn new(core_count: usize, settings: &Settings, stopwatch: fn() -> u64, now: Now) -> Node {
        let (script_cache, saves) = (ScriptCache::default(), SaveState::default());
        let memory_budget = cache::MemoryBudget::new(core_count);
        let cache = |core| {
            let options = CacheOptions {
                routing: Routing::with_seed(7),
                shard_count: shard_count(core_count),
                core: CoreId(core as u16),
                core_count,
                host_memory_bytes: 1 << 30,
                config: Box::new(settings.clone()),
                stopwatch,
                memory_budget: memory_budget.clone(),
                script_cache: script_cache.clone(),
                saves: saves.clone(),
                replica_role: ReplicaRole::default(),
                primary_role: PrimaryRole::default(),
            };
            let mut cache = Cache::new(options).expect("the host has memory");
            cache.begin_tick(now);
            cache
        };
        let mut node = Node {
            caches: (0..core_count).map(cache).collect(),
            locations: Vec::new(),
            effects: Vec::new(),
            deferred: Vec::new(),
            disk: None,
            meanwhile: None,
            client: 0,
            now,
        };
        node.client = node.connect();
        node
    }

    /// A single-core node whose items are evicted to SSD tiers before each command.
    pub fn on_disk(settings: &Settings, stopwatch: fn() -> u64, now: Now) -> Node {
        let mut node = Node::new(1, settings, stopwatch, now);
        node.disk = Some(Disk::under(node.cache(CoreId(0))));
        node
    }

    /// Stops evicting all items before each command.
    pub fn keep_in_memory(&mut self) {
        self.disk.as_mut().expect("the node has a disk").is_manual = true;
    }

    /// Sets whether disk reads hang.
    pub fn set_hung(&mut self, is_hung: bool) {
        let mut disk = self.disk.take().expect("the node has a disk");
        match is_hung {
            true => disk.is_hung = true,
            false => disk.end_hang(self.cache(CoreId(0))),
        }
        self.disk = Some(disk);
    }

    /// The cache of a core.
    pub fn cache(&mut self, core: CoreId) -> &mut Cache {
        &mut self.caches[core.index()]
    }

    fn location(&self) -> ClientLocation {
        self.locations[self.client - 1]
    }

    /// The cache that the client is connected to.
    fn home(&mut self) -> &mut Cache {
        self.cache(self.location().core)
    }

    /// The current client's index on its core.
    pub fn index(&self) -> ClientIndex {
        self.location().index
    }

    /// A client's index on its core.
    pub fn index_of(&self, client: usize) -> ClientIndex {
        self.locations[client - 1].index
    }

    /// Connects a client to the next core in turn, so that client IDs come out as they would on a single core.
    pub fn connect(&mut self) -> usize {
        self.connect_to(CoreId((self.locations.len() % self.caches.len()) as u16))
    }

    /// Connects a client to `core`.
    pub fn connect_to(&mut self, core: CoreId) -> usize {
        let (number, now) = (self.locations.len() + 1, self.now);
        let index = self.cache(core).connect(origin(number), now);
        self.locations.push(ClientLocation { core, index });
        number
    }

    /// Ends the client's session.
    pub fn disconnect(&mut self, client: usize) {
        let ClientLocation { core, index } = self.locations[client - 1];
        self.cache(core).disconnect(index);
        self.carry();
    }

    /// Starts a tick on every core.
    pub fn begin_tick(&mut self) {
        let now = self.now;
        self.each(|cache| cache.begin_tick(now));
    }

    /// Runs maintenance until there is nothing left to do.
    pub fn maintain(&mut self) {
        const CALLS_MAX: usize = 1_000_000;
        let mut calls = 0..CALLS_MAX;
        loop {
            self.each(|cache| {
                while cache.maintain() {
                    calls.next().expect("maintenance terminates");
                }
            });
            // A server wakes the cores whose memory quota another has taken.
            if !self.caches.iter().any(|cache| cache.shards.memory().is_quota_stale()) {
                return;
            }
            calls.next().expect("maintenance terminates");
        }
    }

    /// Calls `each` with the cache of every core.
    pub fn each(&mut self, each: impl FnMut(&mut Cache)) {
        self.caches.iter_mut().for_each(each);
    }

    /// Runs a command to completion and renders its reply.
    pub fn text(&mut self, command: &str) -> String {
        let args: Vec<Bytes> = words(command).into_iter().map(Bytes::from).collect();
        let written = self.run(&args, &mut 0);
        render(&on_the_wire(&written.bytes, &written.splices))
    }

    /// Runs a command to completion. If it runs as a job, adds the number of time slices that it took to `slices`.
    pub fn run(&mut self, args: &[Bytes], slices: &mut usize) -> Written {
        let mut written = Written::default();
        if let Some(mut job) = self.begin(args, &mut written) {
            *slices += 1;
            while self.resume(&mut job, &mut written) == JobState::More {
                *slices += 1;
            }
        }
        written
    }

    /// Evicts everything to the SSD, or fetches everything back if the command needs that.
    fn evict_or_fetch(&mut self, args: &[Bytes]) {
        let Some(mut disk) = self.disk.take() else { return };
        let names = disk.before(self.home(), args);
        self.disk = Some(disk);
        let caller = {
            let index = self.index();
            self.home().caller(index)
        };
        for name in names {
            // Use OBJECT ENCODING to bring the key into memory; a plain read would only get a temporary copy.
            let args = [Arg::new(b"object"), Arg::new(b"encoding"), Arg::new(&name)];
            let index = self.index();
            let prepared = self.home().prepare(index, Request::new(&args));
            let (mut bytes, mut splices) = (Vec::new(), Vec::new());
            let mut reply = Reply::new(&mut bytes, &mut splices, Version::Resp2);
            self.run_for(CoreId(0), &caller, &prepared, Request::new(&args), &mut reply);
        }
    }

    /// Runs a command, and returns its job if it has not finished.
    pub fn begin(&mut self, args: &[Bytes], written: &mut Written) -> Option<Box<Job>> {
        self.evict_or_fetch(args);
        let args: Vec<Arg<'_>> = args.iter().map(arg).collect();
        let (request, index) = (Request::new(&args), self.index());
        let version = self.home().session(index).version();
        let mut reply = Reply::new(&mut written.bytes, &mut written.splices, version);
        let home = self.home();
        let prepared = home.prepare(index, request);
        home.prefetch_items(&[prepared], |it| it);
        match self.execute(&prepared, request, &mut reply) {
            Outcome::Job(job) => Some(job),
            _ => None,
        }
    }

    /// Runs a memcached request to completion; true if the connection is to be closed.
    pub fn run_memcache(&mut self, request: Request<'_>, written: &mut Written) -> bool {
        let args: Vec<Bytes> = request.args().iter().map(|arg| Bytes::copy_from_slice(arg.bytes())).collect();
        self.evict_or_fetch(&args);
        let prepared = self.home().prepare_memcache(request);
        let mut reply = Reply::new(&mut written.bytes, &mut written.splices, Version::Resp2);
        match self.execute(&prepared, request, &mut reply) {
            Outcome::Job(mut job) => {
                while self.resume(&mut job, written) == JobState::More {}
                false
            }
            outcome => matches!(outcome, Outcome::Close),
        }
    }

    /// Rejects a memcached request that could not be read completely.
    pub fn refuse_memcache(&mut self, fault: protocol::memcache::Fault, request: Request<'_>, written: &mut Written) {
        let index = self.index();
        let mut reply = Reply::new(&mut written.bytes, &mut written.splices, Version::Resp2);
        if self.home().refuse_memcache(index, fault, request, false, &mut reply) {
            // Delete the key's old value, as the server does after refusing the write.
            let words = [Arg::new(b"delete"), request.args()[1], Arg::new(b"noreply")];
            self.run_memcache(Request::new(&words), written);
        }
    }

    /// Runs a request of the current client on whichever core it needs.
    pub fn execute(&mut self, prepared: &Prepared, request: Request<'_>, reply: &mut Reply<'_>) -> Outcome {
        let (index, start) = (self.index(), reply.mark());
        let outcome = self.home().execute(index, prepared, request, reply);
        self.route(outcome, start, (prepared, request), reply)
    }

    /// Takes a request to the cores that its outcome names. Its reply begins at `start`.
    fn route(
        &mut self,
        outcome: Outcome,
        start: protocol::Mark,
        (prepared, request): (&Prepared, Request<'_>),
        reply: &mut Reply<'_>,
    ) -> Outcome {
        let index = self.index();
        let outcome = match outcome {
            Outcome::OtherCore { .. } | Outcome::Queued { queue: Queue::Ssd(_) | Queue::Script, .. } => {
                let (core, is_silent) = match outcome {
                    Outcome::OtherCore { core, is_silent } => (core, is_silent),
                    Outcome::Queued { is_silent, .. } => (self.location().core, is_silent),
                    _ => unreachable!("matched above"),
                };
                let caller = self.home().caller(index);
                self.run_for(core, &caller, prepared, request, reply);
                if is_silent {
                    reply.rewind(start);
                }
                Outcome::Done
            }
            Outcome::Queued { queue: Queue::Origin(flight), .. } => {
                let (core, caller, request) =
                    (self.location().core, self.home().caller(index), OwnedRequest::new(request));
                self.deferred.push(Some(Deferred { core, flight, caller, prepared: *prepared, request }));
                Outcome::Done
            }
            Outcome::FanOut(spread) => {
                self.spread(spread, prepared, request, reply);
                if spread.is_silent {
                    reply.rewind(start);
                }
                Outcome::Done
            }
            outcome => outcome,
        };
        self.carry();
        outcome
    }

    /// Rejects a request that was too large to be buffered.
    pub fn refuse_oversized(&mut self) -> Written {
        let (mut written, index) = (Written::default(), self.index());
        let version = self.home().session(index).version();
        let mut reply = Reply::new(&mut written.bytes, &mut written.splices, version);
        self.home().refuse_oversized(index, [8, 16], &mut reply);
        written
    }

    /// Carries out the effects between cores, and keeps the others for `effects`. Does nothing on a single core.
    fn carry(&mut self) {
        if self.caches.len() == 1 {
            return;
        }
        // A task may cause further effects.
        while let Some(core) = self.with_effects() {
            for effect in self.cache(core).take_effects() {
                match effect {
                    Effect::RunTask { cores, task: question } => {
                        cores.iter().for_each(|other| drop(question.run(self.cache(other))));
                    }
                    Effect::Relay(other, bytes) => self.cache(other).receive_monitor_lines(&bytes),
                    Effect::Invalidate { core: other, stale } => self.cache(other).receive_invalidations(core, stale),
                    Effect::Publish { core, message } => self.cache(core).receive_message(message),
                    effect => self.effects.push((core, effect)),
                }
            }
        }
    }

    /// The push messages since the last call, as (client, message).
    pub fn messages(&mut self) -> Vec<(usize, String)> {
        let mut messages = Vec::new();
        loop {
            self.caches.iter_mut().for_each(Cache::flush_notifications);
            self.carry();
            let own = self.caches[0].take_effects().into_iter().map(|effect| (CoreId(0), effect));
            let effects: Vec<_> = std::mem::take(&mut self.effects).into_iter().chain(own).collect();
            if effects.is_empty() {
                return messages;
            }
            for (core, effect) in effects {
                let Effect::Push { to, message, .. } = effect else { continue };
                let mut bytes = message.bytes;
                message.shared.into_iter().rev().for_each(|(at, part)| drop(bytes.splice(at..at, part)));
                for index in to {
                    let is_it = |location: &ClientLocation| location.core == core && location.index == index;
                    let client = self.locations.iter().position(is_it).expect("only clients get messages");
                    messages.push((client + 1, render(&bytes)));
                }
            }
        }
    }

    fn with_effects(&mut self) -> Option<CoreId> {
        CoreSet::first(self.caches.len()).iter().find(|core| self.cache(*core).has_effects())
    }

    /// The effects left for the server since the last call, with their cores.
    pub fn effects(&mut self) -> Vec<(CoreId, Effect)> {
        self.carry();
        std::mem::take(&mut self.effects)
    }

    /// Runs a request of the current client on `core`. On another core it forms a batch of its own.
    fn run_for(
        &mut self,
        core: CoreId,
        caller: &Caller,
        prepared: &Prepared,
        request: Request<'_>,
        reply: &mut Reply<'_>,
    ) {
        let (is_home, index) = (core == self.location().core, self.index());
        let attachment = prepared.needs_attachment().then(|| self.home().take_attachment(index, prepared, request));
        let cache = self.cache(core);
        if !is_home {
            cache.begin_batch();
        }
        let mut outcome = match attachment {
            Some(mut attachment) => cache.execute_attached((caller, &mut attachment), prepared, request, reply),
            None => cache.execute_for(caller, prepared, request, reply),
        };
        while let Outcome::Queued { queue: Queue::Ssd(key), .. } = outcome {
            let mut disk = self.disk.take().expect("keys come from a disk");
            self.cache(core).fetches.add_awaited(key);
            if let Some(command) = self.meanwhile.take() {
                self.text(command);
            }
            let cache = self.cache(core);
            let arrival = disk.wait(cache);
            assert_eq!(arrival.key, key, "only one key is awaited");
            outcome = cache.execute_fetched(caller, prepared, &OwnedRequest::new(request), arrival, reply);
            cache.shards.drop_cold_read();
            cache.fetches.remove_awaited(key);
            self.disk = Some(disk);
        }
        if let Outcome::Queued { queue: Queue::Origin(flight), .. } = outcome {
            let (caller, prepared, request) = (*caller, *prepared, OwnedRequest::new(request));
            self.deferred.push(Some(Deferred { core, flight, caller, prepared, request }));
        }
        if !is_home {
            self.cache(core).end_batch();
        }
        if let Outcome::Job(mut job) = outcome {
            while self.cache(core).scripts.has_slow_script() {
                self.run_script_slice(core);
            }
            self.cache(core).finish_forwarded_script(&mut job, reply);
        }
    }

    /// Handles a core's origin events. Returns the replies to deferred requests, numbered from 0 in request order.
    pub fn poll_origins(&mut self, core: CoreId) -> Vec<(usize, Written)> {
        let (cache, mut completed, mut replies) = (&mut self.caches[core.index()], Vec::new(), Vec::new());
        cache.poll_origins(|flight| completed.push(flight));
        for flight in completed {
            for (number, place) in self.deferred.iter_mut().enumerate() {
                let Some(it) = place.take_if(|it| (it.core, it.flight) == (core, flight.id())) else { continue };
                let mut written = Written::default();
                let mut reply = Reply::new(&mut written.bytes, &mut written.splices, Version::Resp2);
                it.request
                    .with(|request| cache.answer_deferred(&it.caller, &it.prepared, request, &flight, &mut reply));
                replies.push((number, written));
            }
        }
        self.carry();
        replies
    }

    /// Runs each part of a fan-out on the core that owns its key.
    fn spread(&mut self, spread: FanOut, prepared: &Prepared, request: Request<'_>, reply: &mut Reply<'_>) {
        let (index, mut sum) = (self.index(), Some(0));
        let caller = self.home().caller(index);
        if spread.merge == ReplyMerge::Array {
            reply.array(request.len() - spread.first);
        }
        let mut failure: Option<String> = None;
        for own in request.args()[spread.first..].chunks(spread.width) {
            let args = [&request.args()[..spread.first], own].concat();
            let (core, part) = self.home().prepare_part(index, prepared, own[0].bytes(), false);
            let part_of = |node: &mut Node, reply: &mut Reply<'_>| {
                node.run_for(core, &caller, &part, Request::new(&args), reply);
            };
            match spread.merge {
                ReplyMerge::Concatenation(_) | ReplyMerge::Array => part_of(self, reply),
                ReplyMerge::Round => unreachable!("the rig sends no rounds"),
                ReplyMerge::Sum => {
                    let mut own = Written::default();
                    part_of(self, &mut Reply::new(&mut own.bytes, &mut own.splices, reply.version()));
                    let line = std::str::from_utf8(&own.bytes).expect("one line").trim_end();
                    if let Some(error) = line.strip_prefix('-') {
                        failure.get_or_insert_with(|| error.to_owned());
                        continue;
                    }
                    let number = (line != "+OK").then(|| line[1..].parse::<i64>().expect("an integer"));
                    sum = sum.zip(number).map(|(sum, number)| sum + number);
                }
            }
        }
        self.home().admitted_part_bytes = 0;
        match spread.merge {
            ReplyMerge::Concatenation(end) => reply.raw(end),
            ReplyMerge::Array | ReplyMerge::Round => {}
            ReplyMerge::Sum => match (failure, sum) {
                (Some(error), _) => reply.error(&error),
                (None, Some(sum)) => reply.integer(sum),
                (None, None) => reply.ok(),
            },
        }
    }

    /// Resumes a job, serving its requests to other cores synchronously.
    pub fn resume(&mut self, job: &mut Job, written: &mut Written) -> JobState {
        let index = self.index();
        let version = self.home().session(index).version();
        let mut reply = Reply::new(&mut written.bytes, &mut written.splices, version);
        let mut state = self.home().run_job(index, job, &mut reply);
        loop {
            state = match state {
                JobState::QueriesCores => {
                    let (cores, question) = job.take_task().expect("the task was not taken yet");
                    for core in cores.iter() {
                        let answer = question.run(self.cache(core));
                        job.put_result(core, answer);
                    }
                    self.home().run_job(index, job, &mut reply)
                }
                JobState::Borrows { cores, .. } => self.lend(cores, |home| home.run_job(index, job, &mut reply)),
                JobState::Waits(Wait { reason: WaitReason::Ssd, .. }) if self.settle_disk() => {
                    self.home().run_job(index, job, &mut reply)
                }
                JobState::Waits(Wait { reason: WaitReason::Ssd, .. })
                    if self.disk.as_ref().is_some_and(|disk| disk.is_hung) =>
                {
                    self.now.mono_us += super::disk::TIMEOUT_US + 1;
                    self.begin_tick();
                    self.home().run_job(index, job, &mut reply)
                }
                JobState::Waits(Wait { reason: WaitReason::Index, retry_us, .. }) => {
                    let mut has_stepped = self.settle_disk();
                    self.each(|cache| has_stepped |= cache.step_indexes());
                    if !has_stepped {
                        self.now.mono_us = self.now.mono_us.max(retry_us.unwrap_or(0));
                        self.begin_tick();
                    }
                    self.home().run_job(index, job, &mut reply)
                }
                JobState::Waits(_) if job.held_request().is_none() && self.home().scripts.has_slow_script() => {
                    self.run_script_slice(self.location().core);
                    self.home().run_job(index, job, &mut reply)
                }
                JobState::Done | JobState::Close | JobState::More | JobState::Waits(_) => break,
            };
        }
        if let Some((prepared, request, to)) = job.take_reroute() {
            let outcome = match to {
                Reroute::OtherCore { core, is_silent } => Outcome::OtherCore { core, is_silent },
                Reroute::FanOut(plan) => Outcome::FanOut(plan),
            };
            request.with(|request| self.route(outcome, reply.mark(), (&prepared, request), &mut reply));
        }
        self.carry();
        state
    }

    /// Advances the clock and runs one slice of the slow script on `core`.
    fn run_script_slice(&mut self, core: CoreId) {
        const TURN_US: u64 = 1000;
        self.settle_disk();
        let is_hung = self.disk.as_ref().is_some_and(|disk| disk.is_hung);
        self.now.mono_us += if is_hung { super::disk::TIMEOUT_US + 1 } else { TURN_US };
        self.begin_tick();
        if let Some((cores, task)) = self.cache(core).take_script_task() {
            for other in cores.iter() {
                let result = task.run(self.cache(other));
                self.cache(core).put_script_result(other, result);
            }
        }
        if let ScriptState::Borrows(cores) = self.cache(core).resume_script() {
            self.lend_to(core, cores, Cache::resume_script);
        }
    }

    /// Performs the pending disk operations; false if there were none.
    pub fn settle_disk(&mut self) -> bool {
        let Some(mut disk) = self.disk.take() else { return false };
        let has_completed = disk.settle(self.home());
        self.disk = Some(disk);
        has_completed
    }

    /// Calls `run` while one core holds all shards.
    pub fn with_all<T>(&mut self, run: impl FnOnce(&mut Cache) -> T) -> T {
        let cores = CoreSet::first(self.caches.len());
        self.lend(cores, run)
    }

    /// Calls `run` while the client's core has borrowed the shards of `cores`.
    fn lend<T>(&mut self, cores: CoreSet, run: impl FnOnce(&mut Cache) -> T) -> T {
        self.lend_to(self.location().core, cores, run)
    }

    fn lend_to<T>(&mut self, core: CoreId, cores: CoreSet, run: impl FnOnce(&mut Cache) -> T) -> T {
        for other in cores.without(core).iter() {
            let data = self.cache(other).shards.lend();
            self.cache(core).shards.add_borrowed(data);
        }
        let result = run(self.cache(core));
        let borrowed: Vec<_> = self.cache(core).shards.return_borrowed().collect();
        borrowed.into_iter().for_each(|(other, data)| self.cache(other).take_back(data));
        result
    }
}

fn arg(arg: &Bytes) -> Arg<'_> {
    if arg.len() < protocol::LARGE_BULK_MIN { Arg::new(arg) } else { Arg::large(arg) }
}

fn origin(number: usize) -> ClientOrigin {
    ClientOrigin {
        address: format!("127.0.0.1:{}", 50_000 + number),
        local_address: "127.0.0.1:6379".to_owned(),
        fd: 7 + number as i32,
        is_tls_port: false,
    }
}
