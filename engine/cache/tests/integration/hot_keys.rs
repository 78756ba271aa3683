//! The detection of hot keys, and its alerts.

use cache::HotReport;
use rig::Rig;

/// The merged report of each node.
fn reports(rig: &mut Rig) -> Vec<HotReport> {
    rig.on_each(|node| {
        let mut reports = Vec::new();
        node.each(|cache| reports.push(cache.hot_report()));
        HotReport::merge(reports)
    })
}

/// Checks what each node reports.
#[track_caller]
fn check(rig: &mut Rig, holds: impl Fn(&HotReport) -> bool, what: &str) {
    for report in reports(rig) {
        assert!(holds(&report), "{what}: {report:?}");
    }
}

/// Sends `per_second` requests for one key for `seconds` seconds, sampling every 100 ms as the server does.
fn ask(rig: &mut Rig, seconds: usize, per_second: usize) {
    for _ in 0..seconds * 10 {
        for _ in 0..per_second / 10 {
            rig.run("GET hot");
        }
        rig.advance_ms(100);
        rig.sample();
    }
}

/// The rate of the hottest key.
fn rate(report: &HotReport) -> u64 {
    report.keys.first().map_or(0, |key| key.weight)
}

#[test]
fn rate_estimate_holds_at_any_sample_ratio() {
    for (ratio, off_max) in [(1, 0.01), (4, 0.1), (64, 0.35)] {
        let mut rig = Rig::with(&[("hotkeys-sample-ratio", &ratio.to_string())]);
        ask(&mut rig, 10, 2000);
        let off = |report: &HotReport| rate(report).abs_diff(2000) as f64 / 2000.0;
        check(&mut rig, |report| off(report) <= off_max, &format!("1 of {ratio}"));
    }
}

#[test]
fn rate_estimate_converges_within_seconds() {
    let mut rig = Rig::with(&[("hotkeys-sample-ratio", "1")]);
    ask(&mut rig, 2, 1000);
    check(&mut rig, |report| (700..=760).contains(&rate(report)), "after two seconds");
    ask(&mut rig, 3, 0);
    check(&mut rig, |report| (90..=95).contains(&rate(report)), "three seconds later");
    // After a long idle period every weight has decayed to zero.
    rig.advance_ms(1_000_000);
    rig.sample();
    check(&mut rig, |report| report.keys.is_empty(), "much later");
}

#[test]
fn alert_fires_once_until_the_rate_has_halved() {
    let mut rig = Rig::with(&[("hotkeys-sample-ratio", "1"), ("hotkeys-alert-threshold", "1000")]);
    let steps = [
        ("below", 900, 0),
        ("above", 1200, 1),
        ("still above", 1200, 1),
        ("a dip is no end", 700, 1),
        ("above again", 1200, 1),
        ("below half", 400, 1),
        ("above once more", 1200, 2),
    ];
    for (step, per_second, expected) in steps {
        ask(&mut rig, 8, per_second);
        check(&mut rig, |report| report.alerts_total == expected, step);
    }
    let logged = |rig: &mut Rig| {
        rig.on_each(|node| {
            let mut alerts = Vec::new();
            node.each(|cache| alerts.extend(cache.take_hot_alerts()));
            alerts
        })
    };
    for alerts in logged(&mut rig) {
        assert_eq!(alerts.len(), 2);
        assert!(alerts.iter().all(|alert| alert.key == b"hot" && (1000..1200).contains(&alert.rate)), "{alerts:?}");
    }
    assert!(logged(&mut rig).iter().all(Vec::is_empty), "each alert is logged once");
    check(&mut rig, |report| report.alerts.len() == 2, "and kept");
}

#[test]
fn zero_threshold_or_ratio_disables_alerts() {
    for (ratio, threshold) in [("1", "0"), ("0", "10")] {
        let mut rig = Rig::with(&[("hotkeys-sample-ratio", ratio), ("hotkeys-alert-threshold", threshold)]);
        ask(&mut rig, 3, 1000);
        check(&mut rig, |report| report.alerts_total == 0, "no alert");
        check(&mut rig, |report| report.keys.is_empty() == (ratio == "0"), "keys, if any is looked at");
    }
}

#[test]
fn settings_apply_immediately() {
    let mut rig = Rig::with(&[("hotkeys-sample-ratio", "0"), ("hotkeys-alert-threshold", "0")]);
    ask(&mut rig, 2, 1000);
    rig.check(&[("CONFIG SET hotkeys-sample-ratio 1", "+OK"), ("CONFIG SET hotkeys-alert-threshold 500", "+OK")]);
    ask(&mut rig, 4, 1000);
    check(&mut rig, |report| report.alerts_total == 1, "both settings");
}
