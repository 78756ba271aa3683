//! `cluster import`: copies a running server or Redis Cluster into this cluster, and then stops the source's writes.
//!
//! ```text
//! snapshot --> compare all keys --> follow --confirmed--> pause, copy the rest --> fence: the source refuses writes
//!                                     ^----------too slow-----'
//! ```
//!
//! Absent on purpose: replaying the source's commands. The replication stream only names the keys that change, and each
//! is then read whole. Such a copy can be repeated and compared, and is right even if the command spanned slots, or if
//! the key has expired on the target meanwhile. The price is that a small write to a large value copies all of it.

mod copier;
mod entry;
mod feed;
pub mod inspect;
mod mirror;
mod peer;
mod router;
mod source;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use status::text::{bytes, count, plural};

use super::plan::Plan;
use super::session::{Poll, Session};
use super::{Outcome, migration};
use crate::arguments::ImportOptions;
use crate::failure::{Failure, Kind};
use crate::link::{INFO_WITH_SSD, has_ssd_tier, info_number};
use crate::output::Output;
use crate::style::bar;
use copier::Copier;
use mirror::{KeyCounts, Mirror, Switch};
use router::Router;
use source::Source;

/// How long the copiers work between two checks.
const STEP: Duration = Duration::from_secs(1);
/// The rest between two copies of the changed keys, which limits how often a hot key is read.
const FOLLOW_DELAY: Duration = Duration::from_millis(250);
const SWITCH_ATTEMPTS_MAX: usize = 3;
const CLOCK_SKEW_MS_MAX: u64 = 1000;

pub fn run(session: &mut Session<'_>, options: &ImportOptions) -> Result<Outcome, Failure> {
    if options.switch_file.as_ref().is_some_and(|path| path.exists()) {
        return Err(Kind::Usage.because("the --switch-file exists already; remove it first"));
    }
    let mut source = Source::discover(&options.source, session.entry.timeout)?;
    migration::await_idle(session)?;
    let mut router = Router::new(session)?;
    if !session.confirm(&plan(&mut source, &mut router, options)?)? {
        return Ok(Outcome::Planned);
    }
    // These change nothing, but fail now if the source would not allow the switch.
    source.pause(Duration::ZERO).and_then(|()| source.set_fence(false))?;
    session.has_begun = true;
    if options.replace {
        router.broadcast(&["FLUSHALL"])?;
    }
    import(session, &mut Mirror::start(source, router)?, options).map_err(|Failure { kind, message }| {
        let cause = message.trim_end_matches('.');
        kind.because(format!("{cause}. Keep the clients on the source, and start again with --replace"))
    })
}

fn plan(source: &mut Source, router: &mut Router, options: &ImportOptions) -> Result<Plan, Failure> {
    let theirs = source.inspect()?;
    let ours = router.primaries.iter_mut().map(|it| it.text(INFO_WITH_SSD)).collect::<Result<Vec<_>, _>>()?;
    let (mut plan, existing) = (Plan::default(), KeyCounts::of(&ours).all);
    if options.replace {
        plan.steps.push("Delete all keys of this cluster.".to_owned());
        plan.warnings.extend((existing > 0).then(|| format!("This cluster LOSES its {}.", plural(existing, "key"))));
    } else if existing > 0 || ours.iter().any(|info| has_ssd_tier(info)) {
        let keys = if existing > 0 { plural(existing, "key") } else { "an SSD tier, which may hold keys".to_owned() };
        return Err(Kind::Refused.because(format!("the cluster has {keys}; to delete all its data, give --replace")));
    }
    let names: Vec<String> = source.primaries.iter().map(|it| it.peer.target.address.to_string()).collect();
    let (keys, seconds) = (plural(KeyCounts::of(&theirs).all, "key"), options.max_pause.as_secs_f32());
    plan.steps.extend([
        format!("Copy {keys} from {}.", names.join(", ")),
        "Compare every key, and keep copying those that change.".to_owned(),
        format!("Switch: pause the source's writes for up to {seconds} s, and then make it refuse them."),
    ]);
    let sum = |infos: &[String], name| infos.iter().map(|info| info_number(info, name)).sum::<u64>();
    let (size, room) = (sum(&theirs, "used_memory_dataset"), sum(&ours, "pinion_effective_limit_bytes"));
    if size > room {
        let sizes = format!("The source has {} of data, and this cluster has room for {}", bytes(size), bytes(room));
        plan.warnings.push(format!("{sizes}. The import fails if a key is evicted."));
    }
    for primary in &mut router.primaries {
        let clock = &mut source.primaries[0].peer;
        let (before_ms, own_ms, after_ms) = (clock.time_ms()?, primary.time_ms()?, clock.time_ms()?);
        if own_ms + CLOCK_SKEW_MS_MAX < before_ms || own_ms > after_ms + CLOCK_SKEW_MS_MAX {
            return Err(primary.refusal("and the source have clocks over 1 s apart, which would change every TTL"));
        }
    }
    Ok(plan)
}

fn import(session: &mut Session<'_>, mirror: &mut Mirror, options: &ImportOptions) -> Result<Outcome, Failure> {
    mirror.copy_libraries()?;
    copy_snapshots(session, mirror)?;
    compare(session.output, mirror)?;
    let omissions = |mirror: &Mirror| mirror.copiers.iter().flat_map(Copier::omissions).collect::<BTreeSet<_>>();
    omissions(mirror).iter().for_each(|line| session.output.say(line));
    await_consent(session.output, mirror, options)?;
    let (key_count, pause) = switch(session.output, mirror, options)?;
    let (keys, undo) = (plural(key_count, "key"), mirror.source.undo_command());
    let mut notes = vec![
        format!("the cluster has {keys}, and none differs. Writes were paused for {} ms.", pause.as_millis()),
        "Point the clients at this cluster now.".to_owned(),
        format!("The source refuses writes until it restarts. To go back, run {undo} on its nodes."),
    ];
    notes.extend(omissions(mirror));
    Ok(if omissions(mirror).is_empty() { Outcome::Done(notes) } else { Outcome::Partial(notes) })
}

fn copy_snapshots(session: &mut Session<'_>, mirror: &mut Mirror) -> Result<(), Failure> {
    let copied = |mirror: &Mirror| mirror.sum(|it| it.feed.state().map_or(0, |state| state.copied_count));
    let [KeyCounts { all: total, .. }, _] = mirror.check()?;
    let is_copied = session.wait(session.consent.wait, |_| {
        let is_done = mirror.copiers.iter().all(|it| it.feed.state().is_ok_and(|state| state.offset.is_some()));
        mirror.check()?;
        Ok(if is_done { Poll::Ready } else { Poll::Pending(progress(copied(mirror), total, "copied")) })
    })?;
    if !is_copied {
        return Err(Kind::Failed.because("the source's snapshot has made no progress within --wait"));
    }
    session.output.say(&format!("Copied {}.", plural(copied(mirror), "key")));
    Ok(())
}

fn compare(output: &mut Output, mirror: &mut Mirror) -> Result<(), Failure> {
    while !mirror.run(Copier::compare, STEP)? {
        mirror.run(Copier::catch_up, STEP)?;
        let [source, _] = mirror.check()?;
        output.progress(&progress(mirror.sum(|it| it.compared_count), source.all, "compared"));
    }
    output.say(&format!("Compared {}.", plural(mirror.sum(|it| it.compared_count), "key")));
    Ok(())
}

/// Keeps copying until the operator wants the switch.
fn await_consent(output: &mut Output, mirror: &mut Mirror, options: &ImportOptions) -> Result<(), Failure> {
    let follow = |mirror: &mut Mirror| {
        if mirror.run(Copier::catch_up, STEP)? {
            thread::sleep(FOLLOW_DELAY);
        }
        mirror.check()
    };
    if let Some(path) = &options.switch_file {
        output.say(&format!("Ready. To switch, create {}", path.display()));
        while !path.exists() {
            follow(mirror)?;
            output.progress(&following(mirror));
        }
    } else if !options.consent.yes {
        // The thread is left behind if the import fails before the answer.
        let answer = thread::spawn(|| Output::new(false).ask("Ready. Switch now? [y/N] "));
        while !answer.is_finished() {
            follow(mirror)?;
        }
        if !matches!(answer.join().ok().flatten().as_deref(), Some("y" | "yes")) {
            return Err(Kind::Refused.because("the switch was not confirmed"));
        }
    }
    Ok(())
}

/// Returns the number of keys, and the time from the start of the pause to the verdict.
fn switch(output: &mut Output, mirror: &mut Mirror, options: &ImportOptions) -> Result<(u64, Duration), Failure> {
    // A signal must not end the program while only some nodes are fenced.
    let is_interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGHUP, SIGINT, SIGQUIT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&is_interrupted)).expect("these signals can be caught");
    }
    let (deadline, mut previous, mut attempts) = (Instant::now() + options.consent.wait, Duration::MAX, 0);
    while !is_interrupted.load(Ordering::Relaxed) {
        let started = Instant::now();
        let is_current = mirror.run(Copier::catch_up, options.max_pause)?;
        // The pause takes about as long as the last round, so it begins once rounds stop getting shorter.
        let (took, started) = (started.elapsed(), Instant::now());
        if is_current && took <= options.max_pause / 2 && took >= previous / 4 * 3 {
            attempts += 1;
            match mirror.switch(options.max_pause, &is_interrupted)? {
                Switch::Done { key_count } => return Ok((key_count, started.elapsed())),
                Switch::Abandoned(why) if attempts == SWITCH_ATTEMPTS_MAX => return Err(Kind::Failed.because(why)),
                Switch::Abandoned(why) => output.say(&format!("Not switched yet: {why}.")),
            }
            thread::sleep(FOLLOW_DELAY);
        } else if started > deadline {
            let problem = "the source's changes cannot be copied in half of --max-pause";
            return Err(Kind::Failed.because(format!("{problem}; raise that, or reduce the writes to large values")));
        }
        previous = took;
        output.progress(&following(mirror));
    }
    Err(Kind::Failed.because("interrupted"))
}

fn progress(done: u64, total: u64, verb: &str) -> String {
    let bar = bar(done as f64 / total.max(done).max(1) as f64, 20);
    format!("{bar} {} of about {} {verb}", count(done), plural(total, "key"))
}

fn following(mirror: &Mirror) -> String {
    let (updated, backlog) = (mirror.sum(|it| it.updated_count), mirror.sum(Copier::backlog));
    format!("Following the source: {} copied, {} to go", plural(updated, "changed key"), count(backlog))
}
