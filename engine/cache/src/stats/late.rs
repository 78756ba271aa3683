//! Late ticks: the causes for which a core has kept its clients waiting, and the commands among them.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

/// A core is late if it has not looked for requests for this long.
pub const LATE_US: u64 = 1000;

/// Why a core was late.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// It executed commands, or did background work.
    OwnWork,
    /// The kernel mapped pages for it, or read them from a disk.
    PageFaults,
    /// It waited for its CPU.
    RunQueue,
    /// Its cgroup was throttled.
    CpuQuota,
    /// Its CPU did not run.
    Hypervisor,
    /// It waited for another core's shards or replies.
    OtherCore,
}

/// Microseconds for each of `Cause::ALL`.
pub type CauseTimes = [u64; Cause::ALL.len()];

impl Cause {
    /// All causes.
    pub const ALL: [Cause; 6] =
        [Cause::OwnWork, Cause::PageFaults, Cause::RunQueue, Cause::CpuQuota, Cause::Hypervisor, Cause::OtherCore];

    /// Its name in metrics and reports.
    pub fn name(self) -> &'static str {
        match self {
            Cause::OwnWork => "own-work",
            Cause::PageFaults => "page-faults",
            Cause::RunQueue => "run-queue",
            Cause::CpuQuota => "cpu-quota",
            Cause::Hypervisor => "hypervisor",
            Cause::OtherCore => "other-core",
        }
    }

    /// What it means, and what to do about it.
    pub fn remedy(self) -> &'static str {
        match self {
            Cause::OwnWork => {
                "The server was working. Shorten the scripts, transactions or requests that took long, or send less."
            }
            Cause::PageFaults => {
                "The kernel was mapping or reading pages. Turn off swap, and avoid large copies in scripts and \
                 transactions."
            }
            Cause::RunQueue => {
                "Other threads had the core's CPU. Keep them away with `pinion-tune plan`, or set `realtime-priority`."
            }
            Cause::CpuQuota => "The cgroup was throttled. Remove its CPU limit, or raise it above the number of cores.",
            Cause::Hypervisor => {
                "The core did not run: steal time, a paused machine or a stopped process. Use dedicated CPUs or bare \
                 metal."
            }
            Cause::OtherCore => {
                "A core waited for another. Remove that core's own cause, or keep related keys together with hash tags."
            }
        }
    }
}

/// The command that took most of a late tick.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LateCommand {
    /// Its name.
    pub name: &'static str,
    /// Its client's ID, or 0 if that is not known.
    pub client_id: u64,
    /// How long it ran without a break; 0 if there is no such command.
    pub us: u64,
}

impl LateCommand {
    /// Keeps the longer of two.
    pub(crate) fn merge(&mut self, other: &LateCommand) {
        if other.us > self.us {
            *self = *other;
        }
    }
}

/// The late ticks since the last LATENCY RESET.
#[derive(Clone, Debug, Default)]
pub struct LateTicks {
    count: u64,
    times: CauseTimes,
    /// By name: the number of ticks, and the longest with its client's address.
    commands: BTreeMap<&'static str, (u64, LateCommand, String)>,
}

impl LateTicks {
    /// Adds one.
    pub fn add(&mut self, times: CauseTimes, command: Option<(LateCommand, &str)>) {
        let commands = command.map(|(command, address)| (command.name, (1, command, address.to_owned())));
        self.merge(&LateTicks { count: 1, times, commands: commands.into_iter().collect() });
    }

    /// Adds those of another core.
    pub fn merge(&mut self, other: &LateTicks) {
        self.count += other.count;
        super::merge::sum_each(&mut self.times, &other.times);
        for (name, (count, command, address)) in &other.commands {
            let own = self.commands.entry(name).or_default();
            own.0 += count;
            if command.us > own.1.us {
                (own.1, own.2) = (*command, address.clone());
            }
        }
    }

    /// Describes them for LATENCY DOCTOR.
    pub fn describe(&self, text: &mut String) -> fmt::Result {
        const COMMANDS_MAX: usize = 5;
        let (total_us, ms) = (self.times.iter().sum::<u64>(), |us: u64| us as f64 / 1000.0);
        if total_us == 0 {
            return writeln!(text, "No late ticks (1 ms or longer).");
        }
        writeln!(text, "Late ticks (1 ms or longer): {}, with {:.1} ms in all.", self.count, ms(total_us))?;
        let mut causes = Vec::from_iter(Cause::ALL.into_iter().zip(self.times).filter(|(_, us)| *us * 200 >= total_us));
        causes.sort_by_key(|(_, us)| std::cmp::Reverse(*us));
        for (cause, us) in causes {
            let percent = 100.0 * us as f64 / total_us as f64;
            writeln!(
                text,
                "  {}: {percent:.0}% ({:.1} ms). {}",
                cause.name(),
                ms(us),
                cause.remedy().replace('`', "")
            )?;
        }
        let mut commands = Vec::from_iter(self.commands.values());
        commands.sort_by_key(|(_, command, _)| std::cmp::Reverse(command.us));
        for (count, LateCommand { name, client_id, us }, address) in commands.into_iter().take(COMMANDS_MAX) {
            let (name, plural) = (name.to_uppercase().replace('|', " "), if *count == 1 { "" } else { "s" });
            write!(text, "  {name} ran in {count} late tick{plural}, for up to {:.1} ms", ms(*us))?;
            match (client_id, address.as_str()) {
                (0, _) => writeln!(text, ".")?,
                (id, "") => writeln!(text, " (client id={id}).")?,
                (id, address) => writeln!(text, " (client id={id} addr={address}).")?,
            }
        }
        Ok(())
    }
}
