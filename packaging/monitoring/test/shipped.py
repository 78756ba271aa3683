"""Reads the files under test. The YAML files are searched as text, because Python has no parser for them."""

import json
import re
from dataclasses import dataclass
from typing import Any

from common import MONITORING

ALERTS = MONITORING / "alerts.yaml"
CLOUDWATCH_SCRAPE = MONITORING / "cloudwatch/prometheus.yaml"
# A metric with its label matchers. The external label pinion_docs follows a dot.
SELECTOR = re.compile(r"(?<![\w.`])(pinion_\w+)(\{[^}]*\})?")


@dataclass
class Query:
    panel: str
    expression: str
    legend_labels: list[str]


def dashboards() -> list[dict[str, Any]]:
    return [json.loads(path.read_text()) for path in sorted(MONITORING.glob("grafana/*.json"))]


def queries() -> list[Query]:
    return [
        Query(panel["title"], target["expr"], re.findall(r"\{\{(\w+)\}\}", target["legendFormat"]))
        for dashboard in dashboards()
        for panel in dashboard["panels"]
        for target in panel.get("targets", [])
    ]


def alerts() -> list[str]:
    """The text of each alert rule."""
    return ALERTS.read_text().split("- alert: ")[1:]


def alerted_problems() -> set[str]:
    return set(re.findall(r"problem: ([\w-]+) }", ALERTS.read_text()))


def cloudwatch_processor() -> Any:
    agent = json.loads((MONITORING / "cloudwatch/agent.json").read_text())
    return agent["logs"]["metrics_collected"]["prometheus"]["emf_processor"]
