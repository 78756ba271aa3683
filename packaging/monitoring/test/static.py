"""Checks the dashboards, the rules and the CloudWatch configuration without running a server."""

import json
import re
import sys
from collections import Counter
from typing import Any

import shipped
from common import DOCS, MONITORING, check, run


def dashboards_match_their_source() -> None:
    run(sys.executable, MONITORING / "dashboards", "--check")


def dashboards_are_well_formed() -> None:
    dashboards = shipped.dashboards()
    check(len({dashboard["uid"] for dashboard in dashboards}) == len(dashboards) > 0, "uids are missing or repeated")
    for dashboard in dashboards:
        defined = {variable["name"] for variable in dashboard["templating"]["list"]} | {"__rate_interval", "__all"}
        undefined = set(re.findall(r"\$\{?(\w+)", json.dumps(dashboard))) - defined
        check(not undefined, f"{dashboard['uid']} uses the undefined variables {undefined}")
        panels = dashboard["panels"]
        check(len({panel["id"] for panel in panels}) == len(panels), f"{dashboard['uid']} repeats a panel ID")
        cells = Counter(cell for panel in panels for cell in cells_of(panel))
        for panel in panels:
            check(all(cells[x, y] == 1 and x < 24 for x, y in cells_of(panel)), f"{panel['title']} is misplaced")
            check(panel["type"] == "row" or panel["description"] and panel["targets"], f"{panel['title']} is empty")


def queries_cannot_hide_a_wrong_name() -> None:
    for query in shipped.queries():
        check(not re.search(r"\b(vector|absent)\(", query.expression), f"{query.panel} has data without its metric")


def metrics_are_in_the_reference() -> None:
    known = set()
    for name, kind in documented_metrics().items():
        known |= {f"{name}_{part}" for part in ["bucket", "sum", "count"]} if kind == "histogram" else {name}
    texts = [*shipped.alerts(), *(query.expression for query in shipped.queries())]
    unknown = {name for text in texts for name, _ in shipped.SELECTOR.findall(text)} - known
    check(not unknown, f"not in docs/reference/metrics.md: {sorted(unknown)}")


def alerts_and_runbooks_correspond() -> None:
    for alert in shipped.alerts():
        problem = re.search(r"labels: { severity: (?:info|warning|critical), problem: ([\w-]+) }", alert)
        is_linked = problem and f"/operate/runbooks.md#{problem[1]}\n" in alert
        check(is_linked and "summary:" in alert and "description:" in alert, f"{alert.split()[0]} is incomplete")
    headings = set(re.findall(r"^## (.+)", (DOCS / "operate/runbooks.md").read_text(), re.MULTILINE))
    unpaired = headings ^ shipped.alerted_problems()
    check(not unpaired, f"these have only an alert or only a runbook: {sorted(unpaired)}")


def promtool_accepts_the_rules() -> None:
    run("promtool", "check", "rules", "--lint-fatal", shipped.ALERTS)


def rules_pass_their_unit_tests() -> None:
    run("promtool", "test", "rules", MONITORING / "test/alerts.test.yaml")


def cloudwatch_files_agree() -> None:
    run("promtool", "check", "config", shipped.CLOUDWATCH_SCRAPE)
    processor = shipped.cloudwatch_processor()
    selected = {name.strip("^$") for entry in processor["metric_declaration"] for name in entry["metric_selectors"]}
    kept = {f"pinion_{name}" for name in re.findall(r"^ +(\w+)[|)]", shipped.CLOUDWATCH_SCRAPE.read_text(), re.M)}
    check(selected == kept == set(processor["metric_unit"]), "the selectors, units and kept metrics differ")
    kinds = documented_metrics()
    for name in selected:
        check(kinds.get(name) in {"counter", "gauge"}, f"{name} is unknown, or a histogram, which the agent drops")


def documented_metrics() -> dict[str, str]:
    """The type of each metric."""
    reference = (DOCS / "reference/metrics.md").read_text()
    return dict(re.findall(r"^\| `(\w+)` \| (counter|gauge|histogram) \|", reference, re.MULTILINE))


def cells_of(panel: dict[str, Any]) -> list[tuple[int, int]]:
    x, y, width, height = (panel["gridPos"][key] for key in "xywh")
    return [(column, row) for column in range(x, x + width) for row in range(y, y + height)]


CHECKS = [
    dashboards_match_their_source,
    dashboards_are_well_formed,
    queries_cannot_hide_a_wrong_name,
    metrics_are_in_the_reference,
    alerts_and_runbooks_correspond,
    promtool_accepts_the_rules,
    rules_pass_their_unit_tests,
    cloudwatch_files_agree,
]
