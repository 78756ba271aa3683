"""Watches the time for which each server's own work makes its ticks late. Waiting for a CPU does not count.

However, the work in a tick counts even if only such a wait has made the tick late. So the host needs idle CPU time.
"""

import re
import time
from collections import defaultdict, deque
from functools import partial
from pathlib import Path

from common import HOST, check, get
from deployment import Deployment, Server

PAUSE_SECONDS, WINDOW_SECONDS = 5, 60
# At this share of a minute, a server reports the problem late-ticks.
LATE_SHARE_MAX = 0.01
OWN_WORK = re.compile(r'^pinion_late_seconds_total\{.*cause="own[-_]work".*\} (\S+)', re.MULTILINE)


class StallWatch:
    def __init__(self, deployment: Deployment) -> None:
        self.worst, self.first_times = (0.0, ""), cpu_times()
        self.last: dict[tuple[int, int], float] = {}
        self.readings: dict[str, deque[tuple[float, float]]] = defaultdict(deque)
        for server in deployment.servers:
            deployment.sandbox.repeat(PAUSE_SECONDS, partial(self.read, server))

    def read(self, server: Server) -> None:
        """Omits the intervals in which a server was not ready, or had SIGSTOP, which looks like a blocking call."""
        period = server.pid, server.pause_count
        before_s = self.last.pop(period, None)
        server.check_ready()
        found = OWN_WORK.findall(get(f"http://{HOST}:{server.http_port}/metrics"))
        if not found or not server.pid or period != (server.pid, server.pause_count):
            return
        self.last[period] = sum(map(float, found))
        if before_s is None:
            return
        readings, now = self.readings[server.name], time.monotonic()
        readings.append((now, self.last[period] - before_s))
        while readings[0][0] < now - WINDOW_SECONDS:
            readings.popleft()
        share = sum(late_s for _, late_s in readings) / WINDOW_SECONDS / server.deployment.threads
        self.worst = max(self.worst, (share, server.name))

    def summary(self) -> str:
        idle, total = (now - first for now, first in zip(cpu_times(), self.first_times, strict=True))
        host = f"the host's CPUs were {1 - idle / total:.0%} busy"
        return f"own work made ticks late for up to {self.worst[0]:.2%} of a minute; {host}"

    def check(self) -> None:
        check(self.worst[1], "no server reports its late ticks")
        remedy = "If the CPUs were mostly busy, repeat the test with fewer --threads or a lower --pace"
        check(self.worst[0] <= LATE_SHARE_MAX, f"{self.worst[1]}: {self.summary()}. {remedy}")


def cpu_times() -> tuple[int, int]:
    """The host's idle time and its total time, in clock ticks."""
    user, nice, system, idle, io_wait, *others = map(int, Path("/proc/stat").read_text().split()[1:9])
    return idle + io_wait, user + nice + system + idle + io_wait + sum(others)
