//! Puts the advice into words.

use super::{Advice, CurvePoint, Family, PRESENT, TtlOption, Tuning};
use crate::text::{bytes, count, duration, plural};

/// A change of a hit ratio by less than this is not worth any memory.
const POINT: f64 = 0.01;
/// Less is not suggested for a server, because the program itself takes most of it.
const MAXMEMORY_MIN: u64 = 32 << 20;
const FAMILIES_MAX: usize = 8;

impl Advice {
    /// The sentences for a server that samples.
    pub fn describe(&self) -> Vec<String> {
        let (keys, share, period) = (count(self.sampled_keys), self.sampled_share * 100.0, duration(self.observed_s));
        let mut sample = format!("The advisor has watched a sample of {keys} keys ({share:.2} % of all) for {period}.");
        if self.memory.len() <= 2 * PRESENT {
            return vec![format!("The advisor is still warming up, and needs more reads. {sample}")];
        }
        if self.memory[PRESENT].is_rough {
            sample.push_str(" With so few keys, the estimates are rough.");
        }
        let mut sentences = sizes(self);
        sentences.extend(self.compression_gain.filter(|gain| *gain >= 1.2).map(|gain| {
            format!("With CONFIG SET compression yes, this memory would hold about {gain:.1} times as many keys.")
        }));
        sentences.extend(self.tuning.map(|Tuning { small_percent, promotion_threshold }| {
            let reads = plural(promotion_threshold.into(), "read");
            format!(
                "Eviction has been adjusted to this load: new keys get {small_percent} % of the memory, and are kept \
                 longer after {reads}."
            )
        }));
        let total_bytes = self.families.iter().map(|family| family.bytes).fold(0, u64::saturating_add);
        sentences.extend(self.families.iter().take(FAMILIES_MAX).map(|it| family(it, total_bytes)));
        sentences.push(sample);
        sentences
    }

    /// The sentence for `cluster`, which covers `count` of the `total` primaries.
    pub fn describe_cluster(&self, count: usize, total: usize) -> Option<String> {
        let [half, present, twice] = [PRESENT - 2, PRESENT, PRESENT + 2].map(|at| self.cluster.get(at));
        let (size, [half, now, twice]) =
            (bytes(present?.bytes), [half?, present?, twice?].map(|it| percent(it.hit_ratio)));
        let which = if count == total { format!("all {total}") } else { format!("{count} of the {total}") };
        Some(format!(
            "On {which} primaries, which have {size} together, the estimated hit ratio is {now}. It would be {half} \
             with half the memory, and {twice} with twice as much."
        ))
    }
}

fn change(present: &CurvePoint, other: &CurvePoint) -> String {
    match other.hit_ratio - present.hit_ratio {
        gain if gain.abs() < POINT / 20.0 => "not change the hit ratio".to_owned(),
        gain => {
            let [from, to] = [present.hit_ratio, other.hit_ratio].map(percent);
            format!("{} the hit ratio from {from} to {to}", if gain > 0.0 { "raise" } else { "lower" })
        }
    }
}

/// The real hit ratio beside the simulated one. With an SSD tier, only their total is simulated.
fn present_state(advice: &Advice) -> String {
    let size = bytes(advice.maxmemory);
    match advice.ssd.iter().find(|point| point.bytes == advice.ssd_bytes) {
        Some(ssd) => {
            let [real, simulated] = [advice.hit_ratio + advice.ssd_hit_ratio, ssd.hit_ratio].map(percent);
            format!(
                "With {size} of memory and an SSD tier of {}, {real} of the reads find their key (the hit ratio). The \
                 advisor estimates {simulated} for these sizes. For other memory sizes it counts only hits in memory.",
                bytes(ssd.bytes)
            )
        }
        None => {
            let [real, simulated] = [advice.hit_ratio, advice.memory[PRESENT].hit_ratio].map(percent);
            format!(
                "With {size} of memory, {real} of the reads find their key (the hit ratio). The advisor estimates \
                 {simulated} for this size; the closer the two are, the more reliable its other estimates."
            )
        }
    }
}

fn sizes(advice: &Advice) -> Vec<String> {
    let (curve, present) = (&advice.memory, advice.memory[PRESENT]);
    let change = |point| change(&present, point);
    let mut sentences = vec![
        present_state(advice),
        format!("Half the memory would {}.", change(&curve[PRESENT - 2])),
        format!("Twice the memory would {}.", change(&curve[PRESENT + 2])),
    ];
    let best = curve.iter().map(|point| point.hit_ratio).fold(0.0, f64::max);
    let possible = || curve.iter().filter(|point| point.bytes / advice.servers.max(1) >= MAXMEMORY_MIN);
    if let Some(enough) = possible().find(|point| point.hit_ratio > best - POINT) {
        let (size, ratio) = (bytes(enough.bytes), percent(enough.hit_ratio));
        sentences.push(match enough.bytes == present.bytes {
            true => "More memory would hardly help: eight times as much gives almost the same hit ratio.".to_owned(),
            false => {
                format!("{size} would give a hit ratio of {ratio}, and more memory than that would hardly raise it.")
            }
        });
    }
    if let Some(unfilled) = possible().find(|point| !point.is_full) {
        let size = bytes(unfilled.bytes);
        sentences.push(format!(
            "All data seen so far would fit into {size}. If the data keeps growing, more memory will help more."
        ));
    }
    let best = advice.ssd.iter().map(|point| point.hit_ratio).fold(0.0, f64::max);
    if let Some(ssd) = advice.ssd.iter().find(|it| it.hit_ratio > (best - POINT).max(present.hit_ratio + POINT)) {
        sentences.push(format!(
            "Compared with memory alone, an SSD tier of {} would {}.",
            bytes(ssd.bytes),
            change(ssd)
        ));
    }
    if !advice.policy.starts_with("allkeys") {
        let how = if advice.policy == "noeviction" { " by the default policy" } else { "" };
        sentences.push(format!("These figures assume that any key may be evicted{how}."));
    }
    sentences
}

fn family(family: &Family, total_bytes: u64) -> String {
    let Family { name, misses, hit_ratio, .. } = family;
    let share = family.bytes as f64 * 100.0 / total_bytes.max(1) as f64;
    let mut text = format!("Keys like `{name}` take {share:.0} % of the data ({})", bytes(family.bytes));
    if family.reads_per_s == 0.0 {
        return text + ", and have not been read.";
    }
    text += &format!(", and have a hit ratio of {}.", percent(*hit_ratio));
    let reasons = [
        (misses.never_written, "were never written"),
        (misses.expired, "had expired"),
        (misses.evicted, "were evicted"),
        (misses.invalidated, "were deleted or invalidated"),
    ];
    if let Some((share, reason)) = reasons.into_iter().max_by(|a, b| a.0.total_cmp(&b.0)).filter(|it| it.0 > 0.0) {
        text += &format!(" {:.0} % of their misses were for keys that {reason}.", share * 100.0);
    }
    let gain = |option: &TtlOption| option.hit_ratio - hit_ratio;
    let frees_much = |it: &&TtlOption| gain(it) > -POINT && it.bytes < family.bytes / 10 * 9;
    if let Some(shorter) = family.ttl_options.iter().find(frees_much) {
        let (ttl, freed) = (duration(shorter.ttl_s), bytes(family.bytes - shorter.bytes));
        let ratio = percent(shorter.hit_ratio.min(*hit_ratio));
        text += &format!(" A shorter TTL of {ttl} would free {freed}, with a hit ratio of {ratio}.");
    }
    if let Some(longer) = family.ttl_options.iter().rfind(|it| gain(it) > POINT) {
        let (ttl, added) = (duration(longer.ttl_s), bytes(longer.bytes.saturating_sub(family.bytes)));
        text += &format!(
            " A longer TTL of {ttl} would raise the ratio to {}, and take {added} more.",
            percent(longer.hit_ratio)
        );
    }
    text
}

fn percent(ratio: f64) -> String {
    format!("{:.1} %", ratio * 100.0)
}
