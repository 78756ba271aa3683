//! `advise`: the advice of a server, or of every primary of its cluster, with its curve as a chart.

use serde::Deserialize;
use serde_json::json;
use status::advice::{Advice, CurvePoint};
use status::text::bytes;

use crate::failure::{Exit, Failure, Kind};
use crate::link::{Link, escape};
use crate::output::Output;
use crate::style::Style;
use crate::survey;
use crate::target::Target;

const BAR_COLUMNS: f64 = 50.0;

pub fn run(target: &Target, output: &mut Output) -> Result<Exit, Failure> {
    let cluster = survey::one(target)?.status.cluster.unwrap_or_default();
    let primaries = cluster
        .nodes
        .iter()
        .filter(|node| node.slots > 0)
        .map(|node| if node.id == cluster.myself { target.clone() } else { survey::target_of(target, node) });
    let targets = Some(Vec::from_iter(primaries)).filter(|all| !all.is_empty()).unwrap_or_else(|| vec![target.clone()]);
    let (mut servers, mut lines) = (Vec::new(), Vec::new());
    for target in &targets {
        let (json, advice) = ask(target)?;
        lines.extend((!lines.is_empty()).then(String::new));
        lines.push(Style::Dim.paint(target.address.to_string()));
        lines.extend(advice.sentences.iter().cloned());
        lines.extend(chart("Hit ratio by maxmemory", &advice.memory, advice.maxmemory));
        lines.extend(chart("Hit ratio by the size of an SSD tier", &advice.ssd, 0));
        servers.push(json!({ "address": target.address.to_string(), "advice": json }));
    }
    output.result(&json!({ "servers": servers }), &lines);
    Ok(Exit::Healthy)
}

fn ask(target: &Target) -> Result<(serde_json::Value, Advice), Failure> {
    let unreadable = |_| Kind::Unsupported.because(format!("cannot read the advice of {}; upgrade", target.address));
    let mut json =
        serde_json::from_str(&Link::open(target)?.text(&["PINION", "ADVISE", "JSON"])?).map_err(unreadable)?;
    escape(&mut json);
    let advice = Advice::deserialize(&json).map_err(unreadable)?;
    Ok((json, advice))
}

fn chart(title: &str, points: &[CurvePoint], present_bytes: u64) -> Vec<String> {
    let bar = |point: &CurvePoint| {
        let length = (point.hit_ratio.clamp(0.0, 1.0) * BAR_COLUMNS).round() as usize;
        let notes =
            [(point.bytes == present_bytes, " (now)"), (!point.is_full, " (not full)"), (point.is_rough, " (rough)")];
        let notes = String::from_iter(notes.into_iter().filter(|note| note.0).map(|note| note.1));
        let (size, percent) = (bytes(point.bytes), point.hit_ratio * 100.0);
        format!("{size:>11} {percent:5.1} % {}{}", "#".repeat(length), Style::Dim.paint(notes))
    };
    let head = [String::new(), title.to_owned()].into_iter().filter(|_| !points.is_empty());
    head.chain(points.iter().map(bar)).collect()
}
