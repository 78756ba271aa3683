//! `pinion-bench scale`: runs the same loads against Pinion on more and more cores, in interleaved rounds.
//!
//! Every server gets the same connections from the same load threads. Each workload starts new servers, which all stay
//! running and sleep while another one is measured.

mod layout;
mod report;
mod workloads;

use std::io;
use std::sync::atomic::AtomicBool;

use clap::ValueEnum as _;
use harness::host::{Machine, cpu_list};
use harness::launch::Launch;
use harness::progress::Progress;
use harness::stats::grouped;
use harness::{clock, print};
use layout::Layout;
use report::Group;
use workloads::Kind;

use crate::compare::cells::Cell;
use crate::compare::report::{CellReport, Round};
use crate::load;
use crate::load::drive::{Load, Until, drive};
use crate::load::protocol::Protocol;
use crate::load::workload::Workload;
use crate::rounds::{Rounds, check_stop};
use crate::servers::lock::MachineLock;
use crate::servers::peer::{self, Peer};
use crate::servers::{self, ServerProcess};

const CONNECTIONS_MIN: usize = 50;
const CONNECTIONS_PER_CORE: usize = 16;

/// Flags of `pinion-bench scale`.
#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    launch: Launch,
    /// Core counts; one core is always included [default: 1,2,4 and so on, up to half of the CPUs, or 2]
    #[arg(long, value_delimiter = ',', value_name = "COUNTS", value_parser = clap::value_parser!(u16).range(1..))]
    cores: Vec<u16>,
    /// Also measure this server on one core: a name such as valkey, or NAME=COMMAND as in `compare --server`
    #[arg(long, value_name = "SERVER")]
    reference: Option<String>,
    /// Workloads [default: all]
    #[arg(long, short, value_enum, value_delimiter = ',')]
    workloads: Vec<Kind>,
    /// Client connections [default: 16 per core of the largest server, at least 50]
    #[arg(long, short, value_parser = clap::value_parser!(u32).range(1..=60_000))]
    connections: Option<u32>,
    /// Requests in flight per connection; one row per value [default: 1,16 for uniform and zipf, otherwise 16]
    #[arg(long, short = 'P', value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pipeline: Vec<u32>,
    /// Number of keys
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=1 << 40))]
    keys: u64,
    /// Rounds; the servers take turns within each
    #[arg(long, short, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Seconds per server and round
    #[arg(long, short, default_value_t = 2.0)]
    seconds: f64,
    /// Seconds of the same load before each measurement, in which Pinion finds the hot keys
    #[arg(long, default_value_t = 2.0, value_name = "SECONDS")]
    warm_up: f64,
    /// Memory that each server may use, MiB
    #[arg(long, default_value_t = 4096)]
    limit_mib: u64,
}

/// A run in progress.
struct Run<'a> {
    options: &'a Options,
    layout: Layout,
    reference: Option<Peer>,
    connections: usize,
    stop: &'a AtomicBool,
}

/// Measures the workloads, and prints the table of those that were completed. Fails at the first wrong reply.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    clock::seconds(options.seconds).and(clock::seconds(options.warm_up))?;
    let wanted: Vec<usize> = options.cores.iter().copied().map(usize::from).collect();
    let layout = Layout::new(layout::allowed_cpus()?, &wanted)?;
    let enough = (CONNECTIONS_PER_CORE * layout.counts[layout.counts.len() - 1]).max(CONNECTIONS_MIN);
    let connections = options.connections.map_or(enough, |count| count as usize);
    let reference = options.reference.as_deref().map(find_reference).transpose()?;
    let run = Run { options, layout, reference, connections, stop };
    let headline = run.headline()?;
    let _turn = MachineLock::take(stop)?;
    print::line(headline)?;
    let kinds = if options.workloads.is_empty() { Kind::value_variants() } else { &options.workloads };
    let setups: Vec<(Kind, u32)> =
        kinds.iter().flat_map(|&kind| options.pipelines(kind).iter().map(move |&depth| (kind, depth))).collect();
    let mut groups = Vec::new();
    let outcome = setups.iter().enumerate().try_for_each(|(index, &(kind, pipeline))| {
        let (left, title) = (setups.len() - index, kind.title());
        print::stderr(format_args!("{title}, pipeline {pipeline}; {:.0} s left", left as f64 * run.group_seconds()));
        let group = run.measure_group(kind, pipeline);
        // A signal to the process group also kills the servers, so report the interruption instead.
        check_stop(stop)?;
        groups.push(group.map_err(|error| io::Error::other(format!("{title}: {error}")))?);
        Ok(())
    });
    if !groups.is_empty() {
        print::line(format_args!("\n{}", report::markdown(&groups).trim_end()))?;
    }
    outcome
}

fn find_reference(server: &str) -> io::Result<Peer> {
    let given = [server.to_owned()];
    let (mut peers, absent) =
        if server.contains('=') { peer::find_all(&[], &given) } else { peer::find_all(&given, &[]) }?;
    match peers.pop() {
        Some(peer) if peer.kind.protocol() == Protocol::Resp => Ok(peer),
        Some(_) => Err(io::Error::other("--reference must speak RESP")),
        None => Err(io::Error::other(format!("--reference {}", absent.concat()))),
    }
}

impl Options {
    fn pipelines(&self, kind: Kind) -> &[u32] {
        if self.pipeline.is_empty() { kind.pipelines() } else { &self.pipeline }
    }
}

impl Run<'_> {
    fn headline(&self) -> io::Result<String> {
        let (options, layout) = (self.options, &self.layout);
        let mut lines = vec![Machine::read(layout.server_cpus[0]).to_string(), servers::describe(&options.launch)?];
        lines.extend(self.reference.as_ref().map(Peer::describe));
        lines.push(format!("server CPUs {}; load CPUs {}", cpu_list(&layout.server_cpus), cpu_list(&layout.load_cpus)));
        lines.push(format!(
            "{} connections, {} keys, {} rounds of {} s, each after {} s of warm-up",
            self.connections,
            grouped(options.keys),
            options.rounds,
            options.seconds,
            options.warm_up,
        ));
        lines.extend(layout.first_shared_count().map(|count| {
            format!("WARNING: from {count} cores on, server and load share CPUs: compare only CPU per request there")
        }));
        Ok(lines.join("\n"))
    }

    /// The time that the rounds of one workload and pipeline depth take.
    fn group_seconds(&self) -> f64 {
        let servers = self.layout.counts.len() + usize::from(self.reference.is_some());
        servers as f64 * f64::from(self.options.rounds) * (self.options.seconds + self.options.warm_up)
    }

    /// Starts Pinion with each core count, and then the reference server.
    fn start_servers(&self) -> io::Result<Vec<ServerProcess>> {
        let (cpus, limit_mib) = (&self.layout.server_cpus, self.options.limit_mib);
        let pinions = self.layout.counts.iter().map(|&count| self.options.launch.start(&cpus[..count], limit_mib));
        let reference = self.reference.iter().map(|peer| ServerProcess::start(peer, &cpus[..1], limit_mib));
        pinions.map(|started| started.map(ServerProcess::pinion)).chain(reference).collect()
    }

    fn measure_group(&self, kind: Kind, pipeline: u32) -> io::Result<Group> {
        let workload = kind.workload(self.options.keys);
        let commands_per_request = workload.commands.len().max(1) as u32;
        let servers = self.start_servers()?;
        servers.iter().try_for_each(|server| kind.prepare(&server.target, &workload, self.stop))?;
        let setup = CellReport { pipeline, ..CellReport::default() };
        let mut cells: Vec<Cell<'_>> = servers.iter().map(|server| Cell::new(server, setup.clone())).collect();
        let progress = Progress::new(kind.title());
        let rounds = Rounds { count: self.options.rounds, on_progress: &|part| progress.set(part), stop: self.stop };
        let series = rounds
            .run(&mut cells, |cell, round| self.measure(cell, &workload.of_round(round), commands_per_request))?;
        let mut cells = cells.into_iter().zip(series).map(Cell::finish);
        let pinion = self.layout.counts.iter().copied().zip(cells.by_ref()).collect();
        Ok(Group { title: kind.title(), commands_per_request, pinion, reference: cells.next() })
    }

    fn measure(&self, cell: &mut Cell<'_>, workload: &Workload, commands_per_request: u32) -> io::Result<Round> {
        let run_for = |seconds: f64| {
            let load = Load {
                connections: self.connections,
                pipeline: cell.report.pipeline * commands_per_request,
                until: Until::Elapsed(clock::seconds(seconds)?),
                threads: self.layout.load_cpus.len(),
                cores: &self.layout.load_cpus,
                ..cell.load(workload)
            };
            let outcome = drive(&load, &|_| {}, self.stop)?;
            check_stop(self.stop)?;
            load::judge(&outcome).map_err(|error| {
                let example = outcome.tally.errors.keys().next().map_or_else(String::new, |text| format!(": {text}"));
                io::Error::other(format!("{}: {error}{example}", cell.server.name))
            })?;
            io::Result::Ok(outcome)
        };
        run_for(self.options.warm_up)?;
        let outcome = run_for(self.options.seconds)?;
        Ok(cell.count(&outcome))
    }
}
