"""Causes a fault, and measures how soon the dashboard's API, pinion-ctl and Prometheus report it.

Faults may run in parallel threads, but they take turns to start servers and to be detected. Only the long waits for
Prometheus overlap.
"""

import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial

from common import START_SECONDS_MAX, Sandbox, check, progress, stop, wait_until
from faults import FAULTS, Deployment
from prometheus import Prometheus
from servers import Problem

DETECTION_SECONDS_MAX = 10
# A late detection is still measured, up to this.
PATIENCE_SECONDS = 30
ALERT_SECONDS_MAX = 180
SCRAPE_INTERVAL_S = 15
TURN = threading.Lock()


@dataclass
class Options:
    with_alerts: bool
    # A command that gets the dashboard's URL, and prints a line whenever the page's verdict changes.
    watcher: list[str]


class Watcher:
    """Runs the command, and notes when each line of its output appears. The first line means that it is ready."""

    def __init__(self, sandbox: Sandbox, command: list[str]) -> None:
        self.process, self.log = sandbox.start("watcher", *command), sandbox.log("watcher")
        self.lines: list[tuple[float, str]] = []
        sandbox.repeat(0.1, self.read)

    def read(self) -> None:
        self.lines += [(time.monotonic(), line) for line in self.log.read_text().split("\n")[len(self.lines) : -1]]

    def check_ready(self) -> None:
        check(self.lines, "it has printed nothing")


def test(name: str, options: Options, sandbox: Sandbox) -> None:
    problem = FAULTS[name].problem
    with TURN:
        deployment = FAULTS[name].deploy(sandbox)
    prometheus = Prometheus(sandbox, deployment.servers, SCRAPE_INTERVAL_S) if options.with_alerts else None
    with TURN, ExitStack() as stack:
        server = deployment.servers[0]
        watcher = Watcher(sandbox, [*options.watcher, server.url]) if options.watcher else None
        if watcher:
            stack.callback(stop, watcher.process, signal.SIGTERM)
            wait_until("output from the watcher", START_SECONDS_MAX, watcher.check_ready)
        wait_until("healthy deployment", START_SECONDS_MAX, partial(check_healthy, deployment, prometheus))
        caused = time.monotonic()
        deployment.cause_fault()
        with ThreadPoolExecutor() as pool:
            sources = {"/api/status": server.dashboard_problems, "doctor": server.doctor_problems}
            seconds = list(pool.map(partial(detect, name, caused), sources, sources.values()))
        if watcher:
            time.sleep(max(0.0, caused + DETECTION_SECONDS_MAX - time.monotonic()))
            for seen, line in watcher.lines:
                progress(f"{name}: watcher at {seen - caused:+.1f} s: {line}")
    if prometheus:
        wait_until("alert", ALERT_SECONDS_MAX, partial(report_alert, name, caused, prometheus), pause_s=1)
    check(max(seconds) <= DETECTION_SECONDS_MAX, f"{problem} was reported after {max(seconds):.1f} s")


def check_healthy(deployment: Deployment, prometheus: Prometheus | None) -> None:
    problems = [problem for server in deployment.servers for problem in server.dashboard_problems()]
    problems += deployment.servers[0].doctor_problems()
    check(all(problem["severity"] == "notice" for problem in problems), str(problems))
    if prometheus:
        check(not prometheus.firing(), str(prometheus.firing()))


def detect(name: str, caused: float, source: str, read_problems: Callable[[], list[Problem]]) -> float:
    """Returns the seconds until the expected problem is the verdict: first in the list, and with a remedy."""

    def verdict() -> list[Problem]:
        problems = read_problems()
        check(problems and problems[0]["id"] == FAULTS[name].problem, f"the problems are {problems}")
        check(problems[0]["severity"] != "notice" and problems[0]["remedy"], f"the verdict is {problems[0]}")
        return problems

    first, *others = wait_until(f"verdict from {source}", PATIENCE_SECONDS, verdict)
    seconds = time.monotonic() - caused
    also = f" (also {', '.join(other['id'] for other in others)})" if others else ""
    progress(f"{name}: {source} after {seconds:.1f} s: {first['summary']}. {first['remedy']}{also}")
    return seconds


def report_alert(name: str, caused: float, prometheus: Prometheus) -> None:
    firing = prometheus.firing()
    names = sorted({alert["labels"]["alertname"] for alert in firing})
    expected = [alert for alert in firing if alert["labels"]["problem"] == FAULTS[name].problem]
    check(len(expected) == 1, f"{len(expected)} of the expected kind are firing, among {names}")
    summary = expected[0]["annotations"]["summary"]
    progress(f"{name}: alert after {time.monotonic() - caused:.0f} s: {summary} (firing: {', '.join(names)})")
