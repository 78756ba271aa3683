"""Runs every Grafana query, and the selectors of the alerts and of CloudWatch, against a cluster under load.

Nothing here depends on speed: the load continues, and each check is repeated, until the data is there.
"""

import math
import random
import re
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

import shipped
from common import Failure, Sandbox, check, free_port, get, progress, run, wait_until
from prometheus import JOB, Prometheus
from servers import Postgres, Server, start_cluster, write_certificate

DATA_SECONDS_MAX = 120
# What Grafana substitutes for all servers of the job, at its default scrape interval.
VARIABLES = {"$job": JOB, "$instance": ".*", "$__rate_interval": "1m"}


def test(sandbox: Sandbox) -> None:
    nodes = start_loaded_cluster(sandbox)
    progress(f"{len(nodes)} nodes are under load")
    prometheus = Prometheus(sandbox, nodes, interval_s=2)
    queries = shipped.queries()
    pass_eventually("Grafana queries", [partial(check_query, prometheus, query) for query in queries])
    variables = [variable for dashboard in shipped.dashboards() for variable in dashboard["templating"]["list"]]
    lookups = {variable["query"] for variable in variables if variable["type"] == "query"}
    pass_eventually("Grafana variables", [partial(check_variable, prometheus, lookup) for lookup in lookups])
    selectors = {name + labels for alert in shipped.alerts() for name, labels in shipped.SELECTOR.findall(alert)}
    # No node is down, so that state has no series.
    selectors.remove('pinion_cluster_node_state{state=~"down|unknown"}')
    pass_eventually("alert selectors", [partial(check_series, prometheus, selector, []) for selector in selectors])
    pass_eventually("CloudWatch selectors", cloudwatch_checks(prometheus))
    wait_until("evaluation of the rules", DATA_SECONDS_MAX, partial(check_rules, prometheus), pause_s=1)
    problems = {series["metric"]["problem"] for series in prometheus.query("pinion_problem")}
    check(problems <= shipped.alerted_problems(), f"without an alert: {problems - shipped.alerted_problems()}")
    for node in nodes:
        run("promtool", "check", "metrics", stdin=get(f"{node.url}metrics"))
    progress(f"promtool accepts the metrics of {len(nodes)} nodes")


def start_loaded_cluster(sandbox: Sandbox) -> list[Server]:
    """Two shards with a replica each. A node cannot have both an AOF and an SSD tier, so only one has the AOF."""
    database = Postgres(sandbox)
    # A certificate that is about to expire gives the panel of problems something to show.
    shared = [str(database.origin_file), *write_certificate(sandbox, days_left=6), "--maxmemory=32mb"]
    shared += ["--cluster-node-timeout=5000", "--cluster-proxy=yes", "--hotkeys-sample-ratio=1"]
    storage = [["--appendonly=yes", "--threads=2"], *(ssd_flags(sandbox) for _ in range(3))]
    tls_ports = [free_port() for _ in storage]
    flags = [[*shared, *own, f"--tls-port={port}"] for own, port in zip(storage, tls_ports, strict=True)]
    nodes = start_cluster(sandbox, 1, flags)
    for node, tls_port in zip(nodes, tls_ports, strict=True):
        sandbox.repeat(0.3, partial(send_load, node, tls_port, sandbox.directory / "server.crt"))
        sandbox.repeat(5, partial(node.send, ["BGSAVE"]))
    sandbox.repeat(2, lambda: database.execute("UPDATE product SET name = name || '.' WHERE id <= 10"))
    return nodes


def ssd_flags(sandbox: Sandbox) -> list[str]:
    index = sandbox.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm"))
    return [f"--l2-path={tempfile.mkdtemp(dir=sandbox.directory)}", "--l2-size=64mb", f"--l2-index-path={index}"]


def send_load(node: Server, tls_port: int, ca: Path) -> None:
    """Writes enough to cause evictions, reads from every tier, and makes a few mistakes."""
    keys = [f"key:{random.randrange(2000)}" for _ in range(30)]
    commands = [f"SETRANGE {key} 60000 x" for key in keys[:15]] + [f"STRLEN {key}" for key in keys[15:]]
    commands += [f"GET product:{random.randrange(1, 200)}", f"SET brief:{keys[0]} x PX 500", *["GET hot"] * 10]
    node.send([*commands, "SET hot x", "LPUSH hot x"], tls_port, ca)
    node.send_memcached(["set note 0 60 1", "x", "get note", "get absent"])


def pass_eventually(what: str, checks: list[Callable[[], None]]) -> None:
    """Repeats the checks that fail. The error lists all that never passed."""
    remaining = list(checks)

    def attempt() -> None:
        errors = {each: error for each in remaining if (error := error_of(each))}
        remaining[:] = errors
        check(not errors, "".join(f"\n  {error}" for error in errors.values()))

    check(checks, f"there are no {what}")
    wait_until(f"data for some {what}", DATA_SECONDS_MAX, attempt, pause_s=2)
    progress(f"all {len(checks)} {what} return data")


def error_of(attempt: Callable[[], None]) -> str:
    try:
        attempt()
        return ""
    except Failure as failure:
        return str(failure)


def check_query(prometheus: Prometheus, query: shipped.Query) -> None:
    # One empty side of an `or` would go unnoticed, so each selector must also match by itself.
    for name, labels in shipped.SELECTOR.findall(query.expression):
        check_series(prometheus, name + labels, [])
    check_series(prometheus, query.expression, query.legend_labels)


def check_variable(prometheus: Prometheus, lookup: str) -> None:
    selector, label = lookup.removeprefix("label_values(").removesuffix(")").rsplit(", ", 1)
    check_series(prometheus, selector, [label])


def check_series(prometheus: Prometheus, expression: str, labels: list[str]) -> None:
    """The expression must return a finite number, and all its series must have the labels."""
    result = prometheus.query(re.sub(r"\$\w+", lambda variable: VARIABLES[variable[0]], expression))
    check(any(math.isfinite(float(series["value"][1])) for series in result), f"no data: {expression}")
    check(all(label in series["metric"] for series in result for label in labels), f"no {labels}: {expression}")


def cloudwatch_checks(prometheus: Prometheus) -> list[Callable[[], None]]:
    checks: list[Callable[[], None]] = []
    for entry in shipped.cloudwatch_processor()["metric_declaration"]:
        # The agent adds ClusterName itself.
        labels = [label for group in entry["dimensions"] for label in group if label != "ClusterName"]
        for selector in entry["metric_selectors"]:
            checks.append(partial(check_series, prometheus, f'{{__name__=~"{selector}"}}', labels))
    return checks


def check_rules(prometheus: Prometheus) -> None:
    failing = {rule["name"]: rule.get("lastError") for rule in prometheus.rules() if rule["health"] != "ok"}
    check(not failing, str(failing))
