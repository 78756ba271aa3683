"""The sections that compare CPU time and memory with other servers, on several cores and on one."""

import os
import re
import shutil
import statistics
from collections.abc import Iterator
from typing import Any

from .run import Run
from .server import joined, load_core, server_cores
from .tables import printed_table, table

PEERS = "--servers pinion,pogocache,valkey"
NAMES = {"pinion": "Pinion", "valkey": "Valkey", "redis": "Redis", "floor": "Floor"}
# With fewer CPUs, a server on several cores has to share them with the load.
LARGE_CPU_COUNT = 8
LOOP_COUNTS = (1, 4, 16, 64)
# Each server's CPU microseconds per request, by round.
Rounds = dict[str, list[float]]
# By the name of the load, and the number of threads.
Loads = dict[tuple[str, int], Rounds]


def compare(run: Run, name: str, flags: str) -> Iterator[tuple[int, Any]]:
    """Runs a comparison on several cores, and then on one. Yields each number of threads with its report."""
    for cores in (server_cores(), server_cores()[:1]):
        places = f"--server-cores {joined(cores)} --load-core {load_core()}"
        yield len(cores), run.report(f"{name}-{len(cores)}", f"compare {places} {flags}")


def compare_cpu(run: Run, name: str, flags: str, label: str) -> Loads:
    loads: Loads = {}
    for threads, report in compare(run, name, flags):
        for cell in (cell for cell in report["cells"] if cell["open_rate"] or "--rate" not in flags):
            rounds = [it["cpu_us_per_request"] for it in cell["rounds"]]
            loads.setdefault((label.format(**cell), threads), {})[NAMES.get(cell["server"], cell["server"])] = rounds
    return loads


def cpu(run: Run) -> str:
    saturated = compare_cpu(run, "cpu", "-P 1,16 -r 11 -s 0.3", "Pipeline {pipeline}")
    for (load, threads), servers in saturated.items():
        charted = {name: [statistics.median(it)] for name, it in servers.items() if name not in ("Floor", "memcached")}
        depth = "no pipeline" if load == "Pipeline 1" else load.lower().replace(" ", " of ")
        run.bars.setdefault(threads, {})[f"CPU per request, µs; {on(threads)}, {depth}"] = charted
    loads: Loads = {}
    for generator, program, seconds in [("memtier", "memtier_benchmark", 1), ("redis-benchmark", "", 0.4)]:
        if shutil.which(program or generator):
            flags = f"{PEERS} -r 7 -s {seconds} --generator {generator}"
            loads |= compare_cpu(run, generator, flags, generator + ", pipeline {pipeline}")
    loads |= compare_cpu(run, "light", f"{PEERS} -r 7 -s 0.4 -P 1 --rate 10000", "10,000 requests/s")
    for threads in (len(server_cores()), 1):
        own = {load: servers for (load, count), servers in (saturated | loads).items() if count == threads}
        parts = []
        for ending, name in [(" 1", "without pipelining"), (" 16", "with pipelining"), ("/s", "under light load")]:
            found = [pinion_over_peers(servers) for load, servers in own.items() if load.endswith(ending)]
            if shares := sorted(f"{max(it):.2f}" for it in found if it):
                parts.append(f"{' to '.join(dict.fromkeys([shares[0], shares[-1]]))} times {name}")
        if parts:
            run.found("cpu", f"On {on(threads)}: {', '.join(parts)}.")
    return cpu_table(saturated) + "\n\n" + cpu_table(loads)


def workloads(run: Run) -> str:
    kinds = ["4 KiB values:-d 4k --keys 20000", "64 KiB values:-d 64k --keys 2000", "MGET of 100:--keys-per-get 100"]
    flags = " ".join(f"--workload '{kind}'" for kind in kinds)
    strings = compare_cpu(run, "strings", f"{PEERS} -P 1 -r 5 -s 0.3 {flags}", "{workload}")
    types = compare_cpu(run, "types", "--servers pinion,valkey -P 16 -r 5 -s 0.2 --types", "{workload}, pipeline 16")
    return cpu_table(strings | types)


def cores(run: Run) -> str:
    """The counts for any number of event loops. A large machine also measures real cores."""
    command = f"speed-guard --server pinion --loops {' '.join(map(str, LOOP_COUNTS))}"
    counts = {name: float(value) for name, value in re.findall(r"(\w+) +([\d.]+)", run.text("loops", command))}
    figures = [("instructions_get", ",.0f"), ("instructions_get_pipelined", ",.0f"), ("wake_ups_pipelined", ".2f")]
    rows = [[loops, *(f"{counts[f'{name}_{loops}_loops']:{form}}" for name, form in figures)] for loops in LOOP_COUNTS]
    text = table(["Event loops", "Instructions per GET", "In a pipeline of 16", "Threads woken per pipeline"], rows)
    if len(os.sched_getaffinity(0)) < LARGE_CPU_COUNT:
        return text
    heads, *measured = printed_table(run.text("cores", "pinion-bench scale"))
    return text + "\n\n" + table(heads, measured)


def overhead(run: Run) -> str:
    rows: dict[tuple[str, int], list[float]] = {}
    for threads, report in compare(run, "overhead", f"{PEERS},redis,memcached --memory --sizes 64,200"):
        for it in report["memory"]:
            row = rows.setdefault((NAMES.get(it["server"], it["server"]), threads), [it["rss_before"] / 1e6])
            row.append(it["rss_after"] / it["items"] - it["key_bytes"] - it["value_bytes"])
        charted = {name: [row[1]] for (name, count), row in rows.items() if count == threads and name != "memcached"}
        run.bars.setdefault(threads, {})[f"Overhead per item, bytes; {on(threads)}, 64-byte values"] = charted
    cells = [[*key, *(f"{figure:.1f}" for figure in rows[key])] for key in grouped(list(rows))]
    return table(["Server", "Threads", "Empty, MB", "64-byte values", "200-byte values"], cells)


def on(threads: int) -> str:
    return "one core" if threads == 1 else f"{threads} threads"


def grouped(keys: list[tuple[str, int]]) -> list[tuple[str, int]]:
    """Puts the rows with the same name next to each other."""
    names = [name for name, _ in keys]
    return sorted(keys, key=lambda key: names.index(key[0]))


def ratios(servers: Rounds, name: str) -> list[float]:
    return [other / own for other, own in zip(servers[name], servers["Pinion"], strict=True)]


def pinion_over_peers(servers: Rounds) -> list[float]:
    return [1 / statistics.median(ratios(servers, name)) for name in servers if name not in ("Pinion", "Floor")]


def cpu_table(loads: Loads) -> str:
    def cell(servers: Rounds, name: str) -> str:
        if name == "Pinion":
            return f"{statistics.median(servers[name]):.3g} µs"
        low, median, high = statistics.quantiles(ratios(servers, name), method="inclusive")
        return f"{median:.2f}× ({low:.2f}–{high:.2f})"

    names = list(dict.fromkeys(name for servers in loads.values() for name in servers))
    rows = [[*key, *(cell(loads[key], it) if it in loads[key] else "" for it in names)] for key in grouped(list(loads))]
    return table(["Load", "Threads", *names], rows)
