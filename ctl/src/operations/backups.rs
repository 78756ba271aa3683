//! The commands for backups. The servers talk to the bucket, so this program needs no credentials for it.
//!
//! Invariants
//! - A command succeeds only if its job has succeeded on every primary.
//! - A restore never falls back to an older backup by itself, and never leaves out slots unless it is told to.

use std::ops::RangeInclusive;
use std::thread;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde_json::json;
use status::backups::{Backup, BackupList, Restored, newest_by_slot};
use status::text::{bytes, count, duration, plural};

use super::layout::{Layout, address};
use crate::arguments::RestoreOptions;
use crate::failure::{Exit, Failure, Kind};
use crate::link::{Link, escape, field, info_field, number_field, text_field};
use crate::output::Output;
use crate::style::{Style, bar, clip, table};
use crate::target::Target;

const POLL_EVERY: Duration = Duration::from_millis(50);
const CLOCK_SKEW_MS_MAX: u64 = 60_000;
const RANGES_COLUMNS_MAX: usize = 30;

/// A connection to a server that takes part, with its address.
type Server = (String, Link);

/// A backup, and the slots that are restored from it.
type Choice<'b> = (&'b Backup, Vec<RangeInclusive<u16>>);

pub fn backup(target: &Target, output: &mut Output) -> Result<Exit, Failure> {
    let mut servers = primaries(target)?;
    let backups: Vec<Backup> = run_jobs(&mut servers, &["PINION", "BACKUP"], output)?;
    let row =
        |((address, _), it): (&Server, &Backup)| [address.clone(), it.id.clone(), count(it.keys), bytes(it.bytes)];
    let mut lines =
        table(["SERVER", "ID", ">KEYS", ">SIZE"], &servers.iter().zip(&backups).map(row).collect::<Vec<_>>());
    lines.extend(omission(backups.iter()));
    let (errors, title) =
        (backups.iter().flat_map(|it| &it.retention_error), Style::Bold.paint(Style::Red.paint("WARNING:")));
    lines.extend(errors.map(|why| format!("{title} Old backups cannot be deleted: {why}")));
    let keys = plural(backups.iter().map(|backup| backup.keys).sum(), "key");
    lines.push(format!("{} {keys} backed up under the name {}.", Style::Bold.paint("Done:"), backups[0].name));
    output.result(&json!({ "result": "done", "backups": backups }), &lines);
    Ok(if backups.iter().any(|it| it.warning().is_some()) { Exit::Warning } else { Exit::Healthy })
}

pub fn list(target: &Target, name: Option<&str>, output: &mut Output) -> Result<Exit, Failure> {
    let list = read_list(target, name, output)?;
    let row = |backup: &Backup| {
        let (name, id) = (backup.name.clone(), backup.id.clone());
        let note = match &backup.damage {
            Some(damage) => Style::Red.paint(damage),
            None if backup.omitted_keys > 0 => format!("lacks {} on the SSD", plural(backup.omitted_keys, "key")),
            None => if backup.is_encrypted { "encrypted" } else { "" }.to_owned(),
        };
        if backup.slots.is_empty() {
            return [name, id, String::new(), String::new(), String::new(), String::new(), note];
        }
        let slots = backup.slots.iter().filter(|_| !backup.cluster.is_empty()).flat_map(|run| run.first..=run.last);
        let slots = ranges_text(&cluster::runs(slots));
        [name, id, age(backup, &list), slots, count(backup.keys), bytes(backup.bytes), note]
    };
    let rows: Vec<_> = list.backups.iter().map(row).collect();
    let mut lines = table(["NAME", "ID", ">AGE", "SLOTS", ">KEYS", ">SIZE", "NOTE"], &rows);
    lines.push(format!(
        "{} in {}. This server's name is {}.",
        plural(rows.len() as u64, "backup"),
        list.url,
        list.name
    ));
    if list.unlisted_names > 0 {
        lines.push(format!("The list leaves out {}; choose one with --from.", plural(list.unlisted_names, "name")));
    }
    output.result(&json!(list), &lines);
    Ok(if list.unlisted_names > 0 || list.backups.iter().any(|backup| backup.damage.is_some()) {
        Exit::Warning
    } else {
        Exit::Healthy
    })
}

pub fn verify(target: &Target, from: Option<&str>, id: Option<&str>, output: &mut Output) -> Result<Exit, Failure> {
    let list = read_candidates(target, from, output)?;
    let name = choose_name(&list, from).map_err(|why| Kind::Refused.because(why))?;
    let options = RestoreOptions { from: Some(name.to_owned()), ..RestoreOptions::default() };
    let ids = match id {
        Some(id) => vec![id],
        None => choose(&list, &options)
            .map_err(|why| Kind::Failed.because(why))?
            .0
            .iter()
            .map(|it| it.0.id.as_str())
            .collect(),
    };
    ids.iter().try_for_each(|id| run_job::<()>(target, &["PINION", "VERIFY-BACKUP", name, id], output))?;
    let lines = Vec::from_iter(ids.iter().map(|id| format!("The backup {id} of {name} is intact.")));
    output.result(&json!({ "result": "done", "name": name, "ids": ids }), &lines);
    Ok(Exit::Healthy)
}

pub fn delete(target: &Target, from: Option<&str>, id: &str, yes: bool, output: &mut Output) -> Result<Exit, Failure> {
    let list = read_candidates(target, from, output)?;
    let name = from.map_or_else(|| choose_name(&list, None), Ok).map_err(|why| Kind::Refused.because(why))?;
    let others = list.backups.iter().filter(|it| it.name == name && it.id != id && it.damage.is_none()).count();
    output.say(&format!("Delete {id} from {}/{name}, which leaves {}.", list.url, plural(others as u64, "backup")));
    confirm(yes, output)?;
    run_job::<()>(target, &["PINION", "DELETE-BACKUP", name, id], output)?;
    let line = format!("{} the backup is deleted.", Style::Bold.paint("Done:"));
    output.result(&json!({ "result": "done", "name": name, "ids": [id] }), &[line]);
    Ok(Exit::Healthy)
}

/// Has a server try its bucket's permissions. Returns a remark if there is one, or the request that has failed.
pub fn check_bucket(target: &Target) -> Result<Option<String>, String> {
    let deadline = Instant::now() + target.timeout;
    // An older server, or a user with fewer rights, refuses these.
    let started = Link::open(target).and_then(|mut link| {
        let number = link.call(&["PINION", "CHECK-BUCKET"])?.as_integer().unwrap_or(0).to_string();
        link.call(&["PINION", "BACKUP-JOB", &number])?;
        Ok(((target.address.to_string(), link), number))
    });
    let Ok((mut server, number)) = started else {
        return Ok(Some("its permissions were not tried, because PINION CHECK-BUCKET was refused".to_owned()));
    };
    while Instant::now() < deadline {
        thread::sleep(POLL_EVERY);
        if let Some(outcome) = poll(&mut server, &number, &mut Vec::new()) {
            return outcome;
        }
    }
    Ok(Some("it has not answered within --timeout".to_owned()))
}

pub fn restore(target: &Target, options: &RestoreOptions, output: &mut Output) -> Result<Exit, Failure> {
    let list = read_candidates(target, options.from.as_deref(), output)?;
    let (choices, missing) = choose(&list, options).map_err(|why| Kind::Refused.because(why))?;
    let mut servers = primaries(target)?;
    let ids = || choices.iter().map(|(backup, _)| backup.id.as_str());
    let oldest = choices.iter().map(|(backup, _)| *backup).min_by_key(|backup| backup.taken_ms);
    let oldest = oldest.expect("at least one backup is chosen");
    let age_s = list.now_ms.saturating_sub(oldest.taken_ms) / 1000;
    let plan = json!({ "name": oldest.name, "ids": Vec::from_iter(ids()), "age_s": age_s });
    output.context = json!({ "plan": plan });
    output.say(&Style::Bold.paint(format!("Restore from {}/{}", list.url, oldest.name)));
    let row =
        |(it, slots): &Choice<'_>| [it.id.clone(), age(it, &list), ranges_text(slots), count(it.keys), bytes(it.bytes)];
    let rows: Vec<_> = choices.iter().map(row).collect();
    table(["ID", ">AGE", "SLOTS", ">KEYS", ">SIZE"], &rows).iter().for_each(|line| output.say(&format!("  {line}")));
    let title = Style::Bold.paint(Style::Red.paint("WARNING:"));
    let lost = "Later writes are lost, and keys that were deleted since then return.";
    output.say(&format!("{title} The data is up to {} old. {lost}", duration(age_s)));
    if let Some((backup, _)) = choices.iter().find(|(backup, _)| backup.taken_ms > list.now_ms + CLOCK_SKEW_MS_MAX) {
        output.say(&format!("{title} {} is dated in the future, so its age is unknown. Check the clocks.", backup.id));
    }
    if !missing.is_empty() {
        output.say(&format!("{title} Slots {} have no backup, and will be empty.", ranges_text(&missing)));
    }
    if choices.iter().all(|(backup, _)| backup.keys == 0) {
        output.say(&format!("{title} The backup has no keys. An earlier one can be chosen with --until."));
    }
    omission(choices.iter().map(|it| it.0)).iter().for_each(|line| output.say(line));
    check_existing_data(&mut servers, options.replace, output)?;
    if options.dry_run {
        let line = format!("{} nothing was changed.", Style::Bold.paint("Dry run:"));
        output.result(&json!({ "plan": plan, "result": "planned" }), &[line]);
        return Ok(Exit::Healthy);
    }
    confirm(options.yes, output)?;
    let mode = if options.replace { "REPLACE" } else { "IF-EMPTY" };
    let command: Vec<&str> = ["PINION", "RESTORE", &oldest.name, mode].into_iter().chain(ids()).collect();
    let results: Vec<Restored> = run_jobs(&mut servers, &command, output)?;
    let sum = |of: fn(&Restored) -> u64| results.iter().map(of).sum::<u64>();
    let (keys, expired) = (plural(sum(|it| it.keys), "key"), count(sum(|it| it.expired)));
    let warnings = [
        (sum(|it| it.evicted), "key", "did not fit into maxmemory or an SSD tier."),
        (sum(|it| it.missing_replicas), "replica", "did not come back, and may still have the old data."),
    ];
    let warn = |(number, noun, text): &(u64, &str, &str)| format!("{title} {} {text}", plural(*number, noun));
    let mut lines: Vec<String> = warnings.iter().filter(|(number, ..)| *number > 0).map(warn).collect();
    let exit = if lines.is_empty() { Exit::Healthy } else { Exit::Warning };
    lines.push(format!("{} {keys} restored; {expired} had expired.", Style::Bold.paint("Done:")));
    output.result(&json!({ "plan": plan, "result": "done", "servers": results }), &lines);
    Ok(exit)
}

/// A warning if the backups lack keys that their servers had.
fn omission<'b>(backups: impl Iterator<Item = &'b Backup>) -> Option<String> {
    let (count, title) = (backups.map(|it| it.omitted_keys).sum(), Style::Bold.paint(Style::Red.paint("WARNING:")));
    (count > 0).then(|| format!("{title} The backup leaves out {} on the SSD; see l2-backups.", plural(count, "key")))
}

/// The newest backup of each slot, and the slots that have none.
fn choose<'b>(
    list: &'b BackupList,
    options: &RestoreOptions,
) -> Result<(Vec<Choice<'b>>, Vec<RangeInclusive<u16>>), String> {
    let name = choose_name(list, options.from.as_deref())?;
    let is_early = |it: &Backup| options.until.as_ref().is_none_or(|until| it.id <= *until || it.id.starts_with(until));
    let mut backups: Vec<&Backup> = list.backups.iter().filter(|it| it.name == name && is_early(it)).collect();
    let unreadable = backups.iter().copied().rfind(|backup| backup.slots.is_empty());
    // The epochs of two clusters that have shared a name cannot be compared.
    let cluster = backups.iter().rfind(|backup| !backup.slots.is_empty()).map(|backup| backup.cluster.clone());
    backups.retain(|backup| Some(&backup.cluster) == cluster.as_ref());
    let mut slots = vec![Vec::new(); backups.len() + 1];
    for (range, index) in newest_by_slot(&backups) {
        slots[index.unwrap_or(backups.len())].push(range);
    }
    let missing = slots.pop().unwrap_or_default();
    let choices: Vec<Choice<'_>> = backups.into_iter().zip(slots).filter(|(_, slots)| !slots.is_empty()).collect();
    let hidden = unreadable.filter(|it| choices.first().is_none_or(|(oldest, _)| it.id > oldest.id));
    if let Some((id, damage)) =
        choices.iter().map(|it| it.0).chain(hidden).find_map(|it| Some((&it.id, it.damage.as_ref()?)))
    {
        return Err(format!("the backup {id} {damage}; restore an earlier one with --until"));
    }
    if choices.is_empty() {
        return Err(format!("{name} has no backup from that time or earlier; run pinion-ctl list"));
    }
    if !missing.is_empty() && !options.partial {
        return Err(format!("slots {} have no backup; to restore the others, give --partial", ranges_text(&missing)));
    }
    Ok((choices, missing))
}

fn choose_name<'n>(list: &'n BackupList, given: Option<&'n str>) -> Result<&'n str, String> {
    let mut names: Vec<&str> = list.backups.iter().map(|backup| backup.name.as_str()).collect();
    names.dedup();
    match (given, &names[..]) {
        (_, []) => Err(format!("there is no backup in {}", list.url)),
        _ if names.contains(&given.unwrap_or(&list.name)) => Ok(given.unwrap_or(&list.name)),
        (None, [only]) if list.unlisted_names == 0 => Ok(only),
        _ => Err(format!("name the backups to restore with --from: {}", clip(&names.join(", "), 300))),
    }
}

/// Refuses before any server is changed. Each server checks again when it starts to load.
fn check_existing_data(servers: &mut [Server], replaces: bool, output: &mut Output) -> Result<(), Failure> {
    for (address, link) in servers {
        let info = link.text(&["INFO", "keyspace", "l2"])?;
        if replaces && info_field(&info, "l2_state").is_some_and(|state| state != "none") {
            let title = Style::Bold.paint(Style::Red.paint("WARNING:"));
            output.say(&format!("{title} All items on the SSD tier of {address} will be DELETED."));
        }
        let keys = |line: &str| line.split_once(":keys=")?.1.split(',').next()?.parse::<u64>().ok();
        match info.lines().filter_map(keys).sum::<u64>() + crate::link::info_number(&info, "l2_keys") {
            0 => {}
            keys if replaces => {
                let title = Style::Bold.paint(Style::Red.paint("WARNING:"));
                output.say(&format!("{title} {address} has {}, which will be DELETED.", plural(keys, "key")));
            }
            keys => {
                let problem = format!("{address} has {}, and nothing was changed", plural(keys, "key"));
                return Err(Kind::Refused.because(format!("{problem}; to delete all existing data, give --replace")));
            }
        }
    }
    Ok(())
}

fn confirm(is_confirmed: bool, output: &mut Output) -> Result<(), Failure> {
    if is_confirmed {
        return Ok(());
    }
    match output.ask("Continue? [y/N] ").as_deref() {
        Some("y" | "yes") => Ok(()),
        Some(_) => Err(Kind::Refused.because("not confirmed; nothing was changed")),
        None => Err(Kind::Refused.because("nothing was changed; to confirm this plan, give --yes")),
    }
}

/// The backups of the given name or the server's own. Only if there are none, those of all names.
fn read_candidates(target: &Target, name: Option<&str>, output: &mut Output) -> Result<BackupList, Failure> {
    match read_list(target, Some(name.unwrap_or_default()), output) {
        Ok(list) if !list.backups.is_empty() => Ok(list),
        Err(failure) if failure.kind == Kind::Failed => Err(failure),
        // An older server takes no name.
        _ => read_list(target, None, output),
    }
}

fn read_list(target: &Target, name: Option<&str>, output: &mut Output) -> Result<BackupList, Failure> {
    run_job(target, &Vec::from_iter(["PINION", "LIST-BACKUPS"].into_iter().chain(name)), output)
}

fn run_job<T: DeserializeOwned>(target: &Target, command: &[&str], output: &mut Output) -> Result<T, Failure> {
    Ok(run_jobs(&mut [(target.address.to_string(), Link::open(target)?)], command, output)?.remove(0))
}

/// The server itself, or all primaries with slots of its cluster. There is at least one.
fn primaries(target: &Target) -> Result<Vec<Server>, Failure> {
    let mut link = Link::open(target)?;
    if info_field(&link.text(&["INFO", "cluster"])?, "cluster_enabled") != Some("1") {
        return Ok(vec![(target.address.to_string(), link)]);
    }
    let (layout, own) = (Layout::parse(&link.text(&["PINION", "NODES"])?)?, link.text(&["CLUSTER", "MYID"])?);
    if layout.view.assigned_slots() < usize::from(cluster::SLOT_COUNT) {
        return Err(Kind::Refused.because("not all slots have a primary; run pinion-ctl cluster rebalance"));
    }
    let connect = |node: &cluster::Node| match node.id.to_string() == own {
        // The entry may be reachable only in the way that the operator has named it.
        true => Ok((target.address.to_string(), Link::open(target)?)),
        false => Ok((address(node), Link::open(&target.node(node.host(), node.port, node.tls_port))?)),
    };
    layout.view.nodes().iter().filter(|node| !node.slots.is_empty()).map(connect).collect()
}

/// Starts a job on each server, and waits for the end of all, even if some fail.
fn run_jobs<T: DeserializeOwned>(
    servers: &mut [Server],
    command: &[&str],
    output: &mut Output,
) -> Result<Vec<T>, Failure> {
    let (mut numbers, mut outcomes) = (Vec::new(), Vec::new());
    for (_, link) in servers.iter_mut() {
        let number = link.call(command);
        if let (Err(failure), true) = (&number, numbers.is_empty()) {
            return Err(failure.clone());
        }
        numbers.push(number.as_ref().ok().and_then(|number| number.as_integer()).unwrap_or(0).to_string());
        outcomes.push(number.err().map(|failure| Err(failure.message)));
    }
    while outcomes.iter().any(Option::is_none) {
        thread::sleep(POLL_EVERY);
        let mut running = Vec::new();
        for ((server, number), outcome) in servers.iter_mut().zip(&numbers).zip(&mut outcomes) {
            if outcome.is_none() {
                *outcome = poll(server, number, &mut running);
            }
        }
        if let Some((_, line)) = running.iter().min_by(|one, other| one.0.total_cmp(&other.0)) {
            let others = if running.len() > 1 { format!(" (and {} more)", running.len() - 1) } else { String::new() };
            output.progress(&format!("{line}{others}"));
        }
    }
    let failures: Vec<&str> = outcomes.iter().flatten().filter_map(|it| Some(it.as_ref().err()?.as_str())).collect();
    match (failures.first(), servers.len()) {
        (None, _) => Ok(outcomes.into_iter().flatten().flatten().collect()),
        (Some(first), 1) => Err(Kind::Failed.because(*first)),
        (Some(first), all) => {
            Err(Kind::Failed.because(format!("failed on {} of {all} primaries: {first}", failures.len())))
        }
    }
}

/// The outcome of a job. While it runs, adds its fraction and its line of progress to `running`.
fn poll<T: DeserializeOwned>(
    (address, link): &mut Server,
    number: &str,
    running: &mut Vec<(f64, String)>,
) -> Option<Result<T, String>> {
    let job = match link.call(&["PINION", "BACKUP-JOB", number]) {
        Ok(job) => job,
        Err(failure) => return Some(Err(format!("{}; the outcome is in its log", failure.message))),
    };
    match text_field(&job, "state").as_str() {
        "running" => {
            let [done, total] = ["done-bytes", "total-bytes"].map(|name| number_field(&job, name).unwrap_or(0));
            let (fraction, mut line) =
                (done as f64 / total.max(1) as f64, format!("{address}: {}", text_field(&job, "step")));
            if total > 0 {
                line += &format!(" {} {} of {}", bar(fraction, 16), bytes(done), bytes(total));
            }
            running.push((fraction, line));
            None
        }
        "done" => {
            let json = serde_json::from_slice(field(&job, "result").and_then(|it| it.as_bytes()).unwrap_or_default());
            let result = json.and_then(|mut json| {
                escape(&mut json);
                serde_json::from_value(json)
            });
            Some(result.map_err(|_| format!("cannot read the reply of {address}; upgrade pinion-ctl")))
        }
        _ => Some(Err(format!("{address}: {}", text_field(&job, "result")))),
    }
}

fn age(backup: &Backup, list: &BackupList) -> String {
    duration(list.now_ms.saturating_sub(backup.taken_ms) / 1000)
}

fn ranges_text(ranges: &[RangeInclusive<u16>]) -> String {
    let ranges: Vec<_> = ranges.iter().map(|range| format!("{}-{}", range.start(), range.end())).collect();
    clip(&ranges.join(" "), RANGES_COLUMNS_MAX)
}

#[cfg(test)]
mod tests {
    use status::backups::OwnedSlots;

    use super::*;

    fn backup(id: &str, last: u16) -> Backup {
        let slots = vec![OwnedSlots { first: 0, last, epoch: 0 }];
        Backup { name: "a".into(), id: id.into(), slots, ..Backup::default() }
    }

    fn chosen(backups: &[Backup], options: &RestoreOptions) -> String {
        let list = BackupList { backups: backups.to_vec(), ..BackupList::default() };
        choose(&list, options).map_or_else(|why| why, |(choices, _)| choices.iter().map(|it| &it.0.id[..]).collect())
    }

    #[test]
    fn nothing_older_or_less_is_restored_unless_it_is_asked_for() {
        let (default, all) = (RestoreOptions::default(), |id| backup(id, 16383));
        let until = RestoreOptions { until: Some("1".into()), ..RestoreOptions::default() };
        let damaged = Backup { damage: Some("is cut".into()), ..all("2") };
        for newest in [Backup { slots: Vec::new(), ..damaged.clone() }, damaged] {
            let backups = [all("1x"), newest, all("3")];
            assert!(chosen(&backups[..2], &default).starts_with("the backup 2 is cut"));
            assert_eq!([chosen(&backups, &until), chosen(&backups, &default)], ["1x", "3"]);
        }
        assert!(chosen(&[backup("1", 99)], &default).starts_with("slots 100-16383 have no backup"));
        assert_eq!(chosen(&[backup("1", 99)], &RestoreOptions { partial: true, ..RestoreOptions::default() }), "1");
        assert!(chosen(&[all("1"), Backup { name: "b".into(), ..all("2") }], &default).ends_with("--from: a, b"));
    }
}
