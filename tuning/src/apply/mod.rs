//! `pinion-tune apply`: prepares a host for a plan, or prints the commands that would.
//!
//! ```text
//! Plan, Facts --changes--> what is not as it should be --script--> lines of a shell, or with --yes:
//!                                                      1. the script that undoes all of them
//!                                                      2. one change after another
//! ```
//!
//! Invariants
//! - Nothing changes without --yes, or before the revert script is on disk.
//! - The revert script is never overwritten, since only the first one has the original state.
//! - All files and programs are resolved under the root directory.
//!
//! Absent on purpose: changes that survive a reboot. `pinion-tune.service` runs `apply --yes` on every boot.

mod changes;
mod script;

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::plan::{self, Plan};
use crate::probe;
use crate::tree::Tree;
use crate::words::{counted, print};

pub use changes::{Change, Preparation, Subject};

/// Flags of the subcommand.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The plan, as `pinion-tune plan` writes it
    plan: PathBuf,
    /// Run the commands instead of printing them (needs root)
    #[arg(long)]
    yes: bool,
    /// Where to write the script that reverts the changes; must not exist
    #[arg(long, value_name = "FILE", default_value = "/run/pinion-tune-revert.sh")]
    revert: PathBuf,
    /// Prepare the system under this directory
    #[arg(long, value_name = "DIR", default_value = "/", value_parser = parse_root)]
    root: PathBuf,
}

/// Prints the commands, or runs them.
///
/// # Errors
/// One line that says what is wrong and how to fix it.
pub fn run(args: &Args) -> Result<(), String> {
    let tree = Tree::directory(&args.root);
    let facts = probe::read(&tree);
    let plan = plan::read_for(&args.plan, &facts)?;
    let preparation = Preparation::new(&plan, &facts, &tree);
    let remarks: String =
        preparation.remarks.iter().chain(&rival(&plan, &tree)).map(|remark| format!("# Mind: {remark}.\n")).collect();
    if preparation.changes.is_empty() {
        return print(&format!("{remarks}# Nothing to change: this host matches the plan.\n"));
    }
    if args.yes {
        require_root(&args.root)?;
        print(&remarks)?;
        change(&args.root, &preparation.changes, &args.revert)?;
        let (made, revert) = (counted(preparation.changes.len(), "change"), args.revert.display());
        return print(&format!("{made} made, until the host restarts. `sh {revert}` undoes them.\n"));
    }
    print(&format!("{}{remarks}", commands(&args.root, &preparation.changes)))
}

/// Runs `work` with `changes` made, and reverts them whatever its outcome. The script `revert` must not exist; it
/// remains only if it fails.
pub(crate) fn during<T>(
    root: &Path,
    changes: &[Change],
    revert: &Path,
    work: impl FnOnce() -> Result<T, String>,
) -> Result<T, String> {
    if changes.is_empty() {
        return work();
    }
    let changed = change(root, changes, revert);
    if !revert.exists() {
        return changed.and_then(|()| work());
    }
    let refused =
        |_| "the host refused some of the plan's settings; remove them from the plan, or omit --yes".to_owned();
    let outcome = changed.map_err(refused).and_then(|()| work());
    // In its own process group, the script is safe from Ctrl-C.
    if !Command::new("sh").arg("--").arg(revert).process_group(0).output().is_ok_and(|it| it.status.success()) {
        return Err(format!("the host still has some of the plan's settings; run `sh {}`", revert.display()));
    }
    fs::remove_file(revert).map_err(|error| format!("cannot remove {}: {error}", revert.display()))?;
    outcome
}

/// Checks that this process may change the system under `root`.
pub(crate) fn require_root(root: &Path) -> Result<(), String> {
    if root == Path::new("/") && !rustix::process::geteuid().is_root() {
        return Err("this needs root, and nothing was changed; run it with sudo".to_owned());
    }
    Ok(())
}

/// A remark if TuneD may undo the plan. Unlike irqbalance it is not stopped, which would roll back its whole profile.
fn rival(plan: &Plan, tree: &Tree) -> Option<String> {
    let has_settings = plan.host != plan::Host::default() || !plan.irqs.is_empty();
    let remark = "tuned runs, and its profile may override the plan; check with `pinion-tune plan --diff`";
    (has_settings && probe::runs(tree, "tuned")).then(|| remark.to_owned())
}

fn commands(root: &Path, changes: &[Change]) -> String {
    let mut text =
        String::from("# To be run by root, or by `pinion-tune apply --yes`. It lasts until the host restarts.\n");
    let mut title = "";
    for change in changes {
        if change.title() != title {
            title = change.title();
            text.push_str(&format!("\n# {title}\n"));
        }
        text.push_str(&format!("{}\n", script::line(root, change)));
    }
    text
}

fn change(root: &Path, changes: &[Change], revert: &Path) -> Result<(), String> {
    let shown = revert.display();
    write_new(revert, &script::back(root, changes)).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => {
            format!(
                "{shown} exists, and may be the only way to revert: run it and remove it, or name another with --revert"
            )
        }
        _ => format!("cannot write {shown}: {error}; nothing was changed. Name another file with --revert"),
    })?;
    let mut failed = 0;
    for (index, change) in changes.iter().enumerate() {
        let Err(error) = make(root, change) else { continue };
        if failed == index && is_host_locked(change, error.kind()) {
            // No change has succeeded, and the rest would be refused too, so give up. The revert script has nothing to
            // undo, and is harmless if it cannot be removed.
            let _ = fs::remove_file(revert);
            let line = script::line(root, change);
            return Err(format!("failed: {line}: {error}; nothing was changed. In a container, run it on its host"));
        }
        eprintln!("pinion-tune: failed: {}: {error}", script::line(root, change));
        failed += 1;
    }
    match failed {
        0 => Ok(()),
        _ => Err(format!("{failed} of {} failed; `sh {shown}` undoes the others", counted(changes.len(), "change"))),
    }
}

/// True if this failure means that the host allows no changes. The kernel also denies root the permission to move
/// certain interrupts, which says nothing about the other changes.
fn is_host_locked(change: &Change, error: ErrorKind) -> bool {
    let is_interrupt = matches!(change, Change::Value { subject: Subject::Interrupt(_), .. });
    error == ErrorKind::ReadOnlyFilesystem || (error == ErrorKind::PermissionDenied && !is_interrupt)
}

/// Creates a file and syncs it to disk.
fn write_new(path: &Path, text: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o755).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

fn make(root: &Path, change: &Change) -> io::Result<()> {
    match change {
        Change::Stop(service, _) => systemctl(root, &["stop", service]),
        Change::Value { path, after, .. } => put(&root.join(path), after),
        Change::Governor { cpus, after, .. } => {
            // A failure does not stop the remaining changes.
            let done: Vec<_> = cpus.iter().map(|cpu| put(&root.join(changes::governor_file(cpu)), after)).collect();
            done.into_iter().collect()
        }
        Change::Limits { path, lines, .. } => {
            let path = root.join(path);
            fs::create_dir_all(path.parent().expect("it lies in a folder"))?;
            fs::write(path, lines.join("\n") + "\n")?;
            systemctl(root, &["daemon-reload"])
        }
    }
}

fn put(path: &Path, value: &str) -> io::Result<()> {
    // Do not recreate a file that has disappeared.
    let mut file = OpenOptions::new().write(true).truncate(true).open(path)?;
    file.write_all(format!("{value}\n").as_bytes())
}

fn systemctl(root: &Path, arguments: &[&str]) -> io::Result<()> {
    let program = if root == Path::new("/") { "systemctl".into() } else { root.join("usr/bin/systemctl") };
    let output = Command::new(program).args(arguments).output()?;
    let line = String::from_utf8_lossy(&output.stderr).trim().replace('\n', " ");
    if output.status.success() { Ok(()) } else { Err(io::Error::other(line)) }
}

/// Makes the root absolute, since the revert script may run from another directory.
pub(crate) fn parse_root(text: &str) -> Result<PathBuf, String> {
    let root = std::path::absolute(text).map_err(|error| format!("invalid path: {error}"))?;
    if root.join("proc").is_dir() { Ok(root) } else { Err("it has no proc directory".to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(path: &str) -> Change {
        Change::Value { subject: Subject::HugePages, path: path.into(), before: "1".into(), after: "2".into() }
    }

    #[test]
    fn a_failure_does_not_stop_other_changes_and_all_can_be_reverted() {
        let root = tempfile::tempdir().unwrap();
        let read = |name: &str| fs::read_to_string(root.path().join(name)).unwrap();
        for name in ["a", "c"] {
            fs::write(root.path().join(name), "1\n").unwrap();
        }
        let revert = root.path().join("back.sh");
        let line = change(root.path(), &[value("a"), value("gone/b"), value("c")], &revert).unwrap_err();
        assert!(line.starts_with("1 of 3 changes failed") && line.contains("back.sh"), "{line}");
        assert_eq!((read("a").as_str(), read("c").as_str()), ("2\n", "2\n"));
        // The first revert script is kept.
        let line = change(root.path(), &[value("a")], &revert).unwrap_err();
        assert!(line.contains("exists") && line.contains("--revert"), "{line}");

        let output = Command::new("sh").arg(&revert).output().unwrap();
        assert_eq!((read("a").as_str(), read("c").as_str()), ("1\n", "1\n"));
        assert!(!output.status.success(), "it says that there is no b");
    }

    #[test]
    fn an_interrupt_that_cannot_be_moved_does_not_stop_other_changes() {
        let subject = Subject::Interrupt("50".into());
        let interrupt = Change::Value { subject, path: "a".into(), before: "1".into(), after: "2".into() };
        assert!(!is_host_locked(&interrupt, ErrorKind::PermissionDenied));
        assert!(is_host_locked(&interrupt, ErrorKind::ReadOnlyFilesystem));
        assert!(is_host_locked(&value("a"), ErrorKind::PermissionDenied));
    }

    #[test]
    fn where_nothing_may_be_changed_the_first_refusal_is_the_last() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("usr/bin")).unwrap();
        // Not executable.
        fs::write(root.path().join("usr/bin/systemctl"), "").unwrap();
        fs::write(root.path().join("a"), "1\n").unwrap();
        let revert = root.path().join("back.sh");
        let line = change(root.path(), &[Change::Stop("irqbalance", ""), value("a")], &revert).unwrap_err();
        assert!(line.contains("nothing was changed") && !revert.exists(), "{line}");
        assert_eq!(fs::read_to_string(root.path().join("a")).unwrap(), "1\n");
    }
}
