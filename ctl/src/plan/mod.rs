//! `plan`: the cheapest nodes for a workload, and what twelve months cost with Pinion and with other products.

mod page;
mod sizing;
mod table;
mod workload;

use std::path::PathBuf;

use serde_json::json;
use status::text::{bytes, count, plural};

use self::sizing::{COSTS, Plan};
use self::table::Table;
use self::workload::Workload;
use crate::arguments::PlanOptions;
use crate::failure::{Exit, Failure, Kind};
use crate::output::Output;
use crate::style::Style;
use crate::target::Target;

pub fn run(target: &Target, options: &PlanOptions, output: &mut Output) -> Result<Exit, Failure> {
    if options.print_prices {
        output
            .result(&json!({ "prices": table::BUILT_IN }), &Vec::from_iter(table::BUILT_IN.lines().map(str::to_owned)));
        return Ok(Exit::Healthy);
    }
    let real = |path: &Option<PathBuf>| path.as_ref()?.canonicalize().ok();
    if real(&options.html).is_some_and(|page| Some(page) == real(&options.prices)) {
        return Err(Kind::Usage.because("--html would overwrite the file of --prices; name another"));
    }
    let table = Table::load(options.prices.as_deref())?;
    let workload = Workload::new(options, target, &table.engine[&table.product[0].engine])?;
    let found = Vec::from_iter(table.product.iter().map(|product| sizing::cheapest(&table, product, &workload)));
    if found[0].is_none() {
        return Err(Kind::Refused
            .because("no cluster of up to 1,000 nodes is enough; check the instances and limits of --prices"));
    }
    let plans = Vec::from_iter(found.into_iter().flatten());
    let mut lines = sentences(&workload, &plans);
    if plans.len() < table.product.len() {
        lines.push("Products that would need more than 1,000 nodes are left out.".to_owned());
    }
    if let Some(path) = &options.html {
        std::fs::write(path, page::render(&lines, &plans, &table.source))
            .map_err(|error| Kind::Usage.because(format!("cannot write {}: {error}", path.display())))?;
    }
    lines.extend(comparison(&plans));
    lines.push(Style::Dim.paint("Prices and capacities are estimates. --print-prices shows them, with their sources."));
    output.result(&json!({ "workload": workload, "plans": plans, "sources": table.source }), &lines);
    Ok(Exit::Healthy)
}

fn sentences(workload: &Workload, plans: &[Plan]) -> Vec<String> {
    let (own, whole) = (&plans[0], |number: f64| count(number.round() as u64));
    let ssd = match own.ssd_bytes {
        0 => String::new(),
        size => format!(", with an l2-size of {} and an l2-item-size of {}", bytes(size), own.ssd_item_bytes),
    };
    let mut lines = vec![
        format!(
            "The load: {} requests/s, {:.0} % of them writes, on items of {}, in {}. A hit ratio of {:.1} % \
             needs {} of them.",
            whole(workload.requests_per_s),
            workload.write_share * 100.0,
            bytes(workload.item_bytes as u64),
            plural(workload.zones.into(), "zone"),
            workload.hit_ratio * 100.0,
            bytes((workload.cached_items * workload.item_bytes) as u64),
        ),
        format!(
            "{}: {}. A node has {} and a maxmemory of {}{ssd}. The tightest resource is {}.",
            own.product,
            nodes_of(own),
            plural(own.cores.into(), "core"),
            bytes(own.maxmemory),
            own.limited_by
        ),
        format!(
            "Its primaries would keep {:.2} cores busy, and have CPU for {} requests/s.",
            own.busy_cores,
            whole(own.requests_per_s_max)
        ),
    ];
    if workload.compressed_share < 1.0 {
        lines.push(format!("With compression, items keep {:.0} % of their size.", workload.compressed_share * 100.0));
    }
    lines.extend(caveats(workload, own).map(str::to_owned));
    if own.ssd_bytes > 0 {
        lines
            .push(format!("{} reads/s would wait for the SSD. --no-ssd plans without it.", whole(own.ssd_reads_per_s)));
    }
    if let Some(other) = plans[1..].iter().min_by(|one, other| one.yearly_total.total_cmp(&other.yearly_total)) {
        let (name, saving) = (&other.product, other.yearly_total - own.yearly_total);
        lines.push(match saving {
            ..0.0 => format!("{name} is cheaper than {}, by {} a year.", own.product, dollars(-saving)),
            0.0 => format!("{} costs the same as {name}.", own.product),
            _ => format!("{} is the cheapest, by {} a year against {name}.", own.product, dollars(saving)),
        });
    }
    lines
}

fn caveats(workload: &Workload, own: &Plan) -> impl Iterator<Item = &'static str> {
    let all = [
        (workload.is_guessed, "The server is quiet now, so the load is a guess. Give --rate and --writes."),
        (own.nodes > own.primaries * (1 + workload.replicas), "Automatic failover needs three nodes."),
        (workload.zones == 2, "With two zones, losing the one that has most voters stops the cluster. Use three."),
    ];
    all.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text)
}

fn comparison(plans: &[Plan]) -> Vec<String> {
    let width = plans.iter().map(|plan| plan.product.chars().count()).fold("Twelve months".len(), usize::max);
    let line = |first: &str, cells: Vec<String>, last: &str| {
        format!("{first:width$}{}  {last}", String::from_iter(cells.iter().map(|cell| format!(" {cell:>12}"))))
    };
    let head = line("Twelve months", COSTS.into_iter().chain(["Total"]).map(str::to_owned).collect(), "Nodes");
    let rows = plans.iter().map(|plan| {
        line(&plan.product, plan.yearly.into_iter().chain([plan.yearly_total]).map(dollars).collect(), &nodes_of(plan))
    });
    [String::new(), Style::Dim.paint(head)].into_iter().chain(rows).chain([String::new()]).collect()
}

/// `4 x r7gd.large (2 primaries, SSD)`.
fn nodes_of(Plan { nodes, instance, primaries, ssd_bytes, .. }: &Plan) -> String {
    let (noun, ssd) =
        (if *primaries == 1 { "primary" } else { "primaries" }, if *ssd_bytes > 0 { ", SSD" } else { "" });
    format!("{nodes} x {instance} ({primaries} {noun}{ssd})")
}

fn dollars(amount: f64) -> String {
    format!("${}", count(amount.round() as u64))
}
