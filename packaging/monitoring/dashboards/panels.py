"""Builds Grafana's JSON model from panels and rows.

Queries are plain PromQL. Every metric in them is restricted to the selected job and instances here, so that no panel
can omit it.
"""

import re
from dataclasses import dataclass
from typing import Any

Json = dict[str, Any]
# PromQL by legend.
Queries = dict[str, str]

COLUMNS = 24
DATASOURCE = {"type": "prometheus", "uid": "${datasource}"}
SEVERITIES = [("Healthy", "green"), ("Notice", "blue"), ("Warning", "orange"), ("Critical", "red")]
SEVERITY_MAPPING = {
    "type": "value",
    "options": {str(value): {"text": text, "color": color} for value, (text, color) in enumerate(SEVERITIES)},
}


@dataclass
class Panel:
    height: int
    model: Json


@dataclass
class Row:
    """A view. The panels of each line share the dashboard's width."""

    title: str
    lines: list[list[Panel]]


def rate(counter: str, by: str = "") -> str:
    """The counter's increase per second, summed over all labels except `by`."""
    return f"sum{f' by ({by}) ' if by else ''}(rate({counter}[$__rate_interval]))"


def quantile(fraction: float, histogram: str, by: str = "") -> str:
    return f"histogram_quantile({fraction}, {rate(f'{histogram}_bucket', f'le, {by}' if by else 'le')})"


def percentiles(histogram: str) -> Queries:
    return {f"p{fraction * 100:g}": quantile(fraction, histogram) for fraction in [0.5, 0.99, 0.999]}


def graph(title: str, unit: str, description: str, queries: Queries, stacked: bool = False) -> Panel:
    custom: Json = {"fillOpacity": 40 if stacked else 8, "showPoints": "never", "axisSoftMin": 0}
    if stacked:
        custom["stacking"] = {"mode": "normal", "group": "A"}
    defaults = {"unit": unit, "color": {"mode": "palette-classic"}, "custom": custom}
    options = {
        "legend": {"showLegend": True, "displayMode": "list", "placement": "bottom", "calcs": []},
        "tooltip": {"mode": "multi", "sort": "desc"},
    }
    return Panel(8, model("timeseries", title, description, targets(queries), defaults, options))


def stat(title: str, unit: str, description: str, query: str, colors: dict[float | None, str] | None = None) -> Panel:
    """The current value. `colors` gives the color from each value on, beginning with None for the lowest."""
    steps = [{"value": value, "color": color} for value, color in (colors or {None: "text"}).items()]
    defaults = {"unit": unit, "color": {"mode": "thresholds"}, "thresholds": {"mode": "absolute", "steps": steps}}
    options = {
        "reduceOptions": {"calcs": ["lastNotNull"], "fields": "", "values": False},
        "colorMode": "value",
        "graphMode": "none",
        "justifyMode": "auto",
        "orientation": "auto",
        "textMode": "value",
        "wideLayout": True,
        "showPercentChange": False,
        "percentChangeColorMode": "standard",
    }
    return Panel(4, model("stat", title, description, targets({title: query}, instant=True), defaults, options))


def verdict(title: str, description: str, query: str) -> Panel:
    """The current value of pinion_problem, by name."""
    panel = stat(title, "none", description, query)
    panel.model["fieldConfig"]["defaults"]["mappings"] = [SEVERITY_MAPPING]
    panel.model["options"]["colorMode"] = "background"
    return panel


def severities(title: str, description: str, queries: Queries) -> Panel:
    """Values of pinion_problem over time, as one colored band per series."""
    # With the default color mode, the panel would show threshold ranges instead of the mapped values.
    defaults = {"color": {"mode": "fixed", "fixedColor": "text"}, "mappings": [SEVERITY_MAPPING]}
    options = {
        "mergeValues": True,
        "showValue": "auto",
        "rowHeight": 0.8,
        "legend": {"showLegend": False, "displayMode": "list", "placement": "bottom", "calcs": []},
        "tooltip": {"mode": "single", "sort": "none"},
    }
    return Panel(8, model("state-timeline", title, description, targets(queries), defaults, options))


def heat_map(title: str, description: str, histogram: str) -> Panel:
    scheme = {"mode": "scheme", "scheme": "Oranges", "fill": "dark-orange", "reverse": False}
    options = {
        "calculate": False,
        "cellGap": 1,
        "color": scheme | {"scale": "exponential", "exponent": 0.5, "steps": 64},
        "exemplars": {"color": "purple"},
        "showValue": "never",
        "filterValues": {"le": 1e-9},
        "rowsFrame": {"layout": "le"},
        "yAxis": {"unit": "s", "axisPlacement": "left"},
        "legend": {"show": True},
        "tooltip": {"mode": "single"},
    }
    queries = targets({"{{le}}": rate(f"{histogram}_bucket", "le")})
    queries[0]["format"] = "heatmap"
    return Panel(8, model("heatmap", title, description, queries, {}, options) | {"maxDataPoints": 120})


def dashboard(uid: str, title: str, description: str, rows: list[Row]) -> Json:
    instances = variable("instance", "Server", 'label_values(up{job="$job"}, instance)')
    instances |= {"multi": True, "includeAll": True, "allValue": ".*", "current": {"text": "All", "value": "$__all"}}
    variables = [
        {"type": "datasource", "name": "datasource", "label": "Data source", "query": "prometheus"},
        variable("job", "Cluster", "label_values(pinion_build_info, job)"),
        instances,
    ]
    link = {"type": "dashboards", "title": "Pinion", "tags": ["pinion"], "includeVars": True, "keepTime": True}
    return {
        "uid": uid,
        "title": title,
        "description": description,
        "tags": ["pinion"],
        "schemaVersion": 39,
        "editable": True,
        "graphTooltip": 1,
        "refresh": "30s",
        "time": {"from": "now-1h", "to": "now"},
        "links": [link | {"asDropdown": False, "targetBlank": False, "icon": "dashboard", "tooltip": ""}],
        "annotations": {"list": []},
        "templating": {"list": variables},
        "panels": [{"id": number} | panel for number, panel in enumerate(lay_out(rows), 1)],
    }


def lay_out(rows: list[Row]) -> list[Json]:
    panels: list[Json] = []
    y = 0
    for row in rows:
        position = {"x": 0, "y": y, "w": COLUMNS, "h": 1}
        panels.append({"type": "row", "title": row.title, "collapsed": False, "panels": [], "gridPos": position})
        y += 1
        for line in row.lines:
            width = COLUMNS // len(line)
            for index, panel in enumerate(line):
                panels.append(panel.model | {"gridPos": {"x": index * width, "y": y, "w": width, "h": panel.height}})
            y += max(panel.height for panel in line)
    return panels


def variable(name: str, label: str, query: str) -> Json:
    reloading = {"refresh": 2, "sort": 1}  # When the time range changes; in alphabetical order.
    return {"type": "query", "name": name, "label": label, "datasource": DATASOURCE, "query": query} | reloading


def model(kind: str, title: str, description: str, queries: list[Json], defaults: Json, options: Json) -> Json:
    return {
        "type": kind,
        "title": title,
        "description": description,
        "datasource": DATASOURCE,
        "targets": queries,
        "fieldConfig": {"defaults": defaults, "overrides": []},
        "options": options,
    }


def targets(queries: Queries, instant: bool = False) -> list[Json]:
    mode = {"instant": True, "range": False} if instant else {}
    return [
        {"refId": chr(ord("A") + index), "expr": scoped(query), "legendFormat": legend} | mode
        for index, (legend, query) in enumerate(queries.items())
    ]


def scoped(query: str) -> str:
    def restrict(metric: re.Match[str]) -> str:
        matchers = ['job="$job"', 'instance=~"$instance"', *filter(None, [metric[2]])]
        return f"{metric[1]}{{{', '.join(matchers)}}}"

    return re.sub(r'(?<![\w"])(pinion_\w+|up\b)(?:\{([^}]*)\})?', restrict, query)
