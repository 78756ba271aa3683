"""One function for each generated block of the page. Each runs its commands, and returns Markdown."""

import datetime
import os
import platform
import re
import shutil
import statistics
import subprocess
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

from . import chart
from .run import BUILD, Run

PEERS = "--servers pinion,pogocache,valkey"
NAMES = {"pinion": "Pinion", "valkey": "Valkey", "redis": "Redis", "floor": "Floor", "pinion-ssd": "With the tier"}
OTHER_PROGRAMS = ["pogocache", "valkey-server", "redis-server", "memcached", "memtier_benchmark", "redis-benchmark"]
# With fewer CPUs, a server on several cores has to share them with the load.
LARGE_CPU_COUNT = 8
PROMISES = {
    "latency": ("[Sub-millisecond](#tail-latency)", "No step holds a core for more than 1 ms of CPU"),
    "order": ("[One order](#order)", "Clients cannot tell many cores from one"),
    "memory": ("[A real memory limit](#the-memory-limit)", "Within 2% of `maxmemory`; buffers evict at most 12.5%"),
    "loss": ("[Nothing lost silently](#cluster-failover)", "No confirmed write is lost; other losses are reported"),
    "cpu": ("[Least CPU](#cpu-per-request)", "At most the best other server's CPU; 0.7 times with pipelining"),
}
# Each server's CPU microseconds per request, by round.
Rounds = dict[str, list[float]]


def setup(run: Run) -> str:
    def version(program: str) -> str:
        output = subprocess.run([program, "--version"], capture_output=True, text=True).stdout
        return " ".join([program, *re.findall(r"\d+\.\d+\.\d+", output)[:1]]).replace("255.255.255", "from source")

    commit = run.directory / "commit"
    models = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text()) or [platform.machine()]
    others = ", ".join(version(program) for program in OTHER_PROGRAMS if shutil.which(program))
    rows = [
        ["Build", f"{version('pinion')}, commit {commit.read_text()}, `{BUILD}`"],
        ["Machine", f"{os.cpu_count()} CPUs, {models[0]}, Linux {platform.release().split('-')[0]}"],
        ["Other programs", others or "None"],
    ]
    return table(["Date", datetime.date.fromtimestamp(commit.stat().st_mtime)], rows)


def cpu(run: Run) -> str:
    saturated = cpu_rounds(run.report("cpu", "compare -P 1,16 -r 11 -s 0.3"), "Pipeline {pipeline}")
    for load, servers in saturated.items():
        charted = {name: statistics.median(it) for name, it in servers.items() if name not in ("Floor", "memcached")}
        run.bars[f"CPU per request, µs; {load.lower().replace('pipeline 1', 'pipeline of 1')}"] = charted
    loads: dict[str, Rounds] = {}
    for generator, program, seconds in [("memtier", "memtier_benchmark", 1), ("redis-benchmark", "", 0.4)]:
        if shutil.which(program or generator):
            report = run.report(generator, f"compare {PEERS} -r 7 -s {seconds} --generator {generator}")
            loads |= cpu_rounds(report, generator + ", pipeline {pipeline}")
    report = run.report("light", f"compare {PEERS} -r 7 -s 0.4 -P 1 --rate 10000")
    loads |= cpu_rounds({"cells": [cell for cell in report["cells"] if cell["open_rate"]]}, "10,000 requests/s")
    for ending, name in [(" 1", "without pipelining"), (" 16", "with pipelining"), ("/s", "under light load")]:
        chosen = [servers for load, servers in (saturated | loads).items() if load.endswith(ending)]
        if shares := sorted({f"{max(found):.2f}" for servers in chosen if (found := pinion_over_peers(servers))}):
            run.found("cpu", f"{' to '.join(dict.fromkeys([shares[0], shares[-1]]))} times {name}.")
    return cpu_table(saturated) + "\n\n" + cpu_table(loads)


def workloads(run: Run) -> str:
    kinds = ["4 KiB values:-d 4k --keys 20000", "64 KiB values:-d 64k --keys 2000", "MGET of 100:--keys-per-get 100"]
    flags = " ".join(f"--workload '{kind}'" for kind in kinds)
    strings = run.report("strings", f"compare {PEERS} -P 1 -r 5 -s 0.3 {flags}")
    types = run.report("types", "compare --servers pinion,valkey -P 16 -r 5 -s 0.2 --types")
    return cpu_table(cpu_rounds(strings, "{workload}") | cpu_rounds(types, "{workload}, pipeline 16"))


def cores(run: Run) -> str:
    is_large = len(os.sched_getaffinity(0)) >= LARGE_CPU_COUNT
    flags = "" if is_large else " --cores 2 -w uniform -r 7 -s 0.3 --warm-up 0.2 --server-flags '--spin-us 0'"
    heads, *rows = printed_table(run.text("cores", f"pinion-bench scale{flags}"))
    return table(heads, rows)


def overhead(run: Run) -> str:
    rows: dict[str, list[float]] = {}
    for it in run.report("overhead", f"compare {PEERS},redis,memcached --memory --sizes 64,200")["memory"]:
        row = rows.setdefault(NAMES.get(it["server"], it["server"]), [it["rss_before"] / 1e6])
        row.append(it["rss_after"] / it["items"] - it["key_bytes"] - it["value_bytes"])
    run.bars["Overhead per item, bytes; 64-byte values"] = {it: rows[it][1] for it in rows if it != "memcached"}
    cells = [[name, *(f"{figure:.1f}" for figure in row)] for name, row in rows.items()]
    return table(["Server", "Empty, MB", "64-byte values", "200-byte values"], cells)


def capacity(run: Run) -> str:
    index = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo")).glob("registry/index/*/.cache/**/*")
    records = {it for file in index if file.is_file() for it in file.read_bytes().split(b"\0") if it[:1] == b"{"}
    (run.directory / "crates.json").write_bytes(b"\n".join(sorted(records)))
    output = run.text("capacity", "capacity 400 4096")
    output += run.text("compressed", "capacity crates.json --mib 96") if records else ""
    rows = []
    for source, count, size, lines in re.findall(r"(\S+): (\S+) values of (\S+) bytes.*\n((?:  .*\n)+)", output):
        label = f"Random, {size} bytes" if source.isdecimal() else f"{count} JSON records, {size} bytes on average"
        rows.append([label, *("".join(re.findall(r"(\S+) items per", line)) for line in lines.splitlines())])
    return table(["Values", "Pinion", "Valkey", "memcached"], rows)


def accounts(run: Run) -> str:
    command = "black_box accounts::stays_bounded --include-ignored --nocapture --test-threads 1"
    output = run.text("accounts", command, result="data kept")
    found = re.findall(r"(\w+): peak ([\d.]+), data kept ([\d.]+)", output)
    rows = {name: (float(peak), 1 - float(kept)) for name, peak, kept in found}
    peak, evicted = map(max, zip(*rows.values(), strict=True))
    run.found("memory", f"Peak of {peak:.1%} of `maxmemory`. Buffers evicted up to {evicted:.1%} of the data.")
    if failed := re.search(r"([1-9]\d*) failed", output):
        run.found("memory", f"**Failed checks: {failed[1]}.**")
    cells = [[f"`{name}`", *(f"{share:.1%}" for share in row)] for name, row in rows.items()]
    return table(["Account", "Peak / `maxmemory`", "Data evicted"], cells)


def tail(run: Run) -> str:
    output = run.text("tail", "pinion-bench tail -r 5 -s 1.5 --rate 30000 --svg tail.svg")
    own = [row for row in printed_table(output) if row[1] == "pinion"]
    raw, corrected = ([float(row[column].replace(",", "")) / 1000 for row in own] for column in (3, 5))
    alone, beside = (f"{max(corrected[it]):.2f} ms (raw {max(raw[it]):.1f})" for it in (slice(1), slice(1, None)))
    run.found("latency", f"Corrected p99.9: {alone} alone, up to {beside} beside other work.")
    return "![p99.9 of each server beside each kind of work](../images/tail.svg)"


def ticks(run: Run) -> str:
    command = "pinion-longest-tick --elements 100000 --string-bytes 10000000 --rounds 3"
    *lines, verdict = run.text("ticks", command, result="requests have a tick").splitlines()[1:]
    worst = sorted((line.split(maxsplit=3)[1:] for line in lines), key=lambda row: -float(row[0]))[:5]
    run.found("latency", f"On large values, {verdict}; the longest took {worst[0][0]} ms.")
    return table(["Request", "Longest tick, ms", "Total, ms"], [[f"`{row[2]}`", *row[:2]] for row in worst])


def order(run: Run) -> str:
    output = run.text("order", "pinion-sim --world order --seeds 500 --keep-going", result="violation")
    count = int(re.findall(r"(\d+) commands and stream states", output)[0])
    sentence = f"{count:,} commands and replica states checked: {output.splitlines()[-1]}."
    run.found("order", sentence)
    return sentence


def failover(run: Run) -> str:
    report = run.report("failover", "cluster --faults kill:12,pause:3,cut:3,handover:3 --kills 21")
    faults, rows = report["faults"], []
    for kind in dict.fromkeys(fault["kind"] for fault in faults):
        gaps, lost = zip(*((it["gap_s"], it["lost"]) for it in faults if it["kind"] == kind), strict=True)
        rows.append([kind, len(gaps), f"{statistics.median(gaps):.2f}", f"{max(gaps):.2f}", f"{sum(lost):,}"])
    confirmed, silent = (sum(fault[name] for fault in faults) for name in ("lost_copied", "lost_unreported"))
    scope = f"{len(faults)} faults and {report['writes']:,} writes"
    run.found("loss", f"In {scope}: {confirmed} confirmed writes lost, {silent} losses unreported.")
    output = run.text("nodes", "pinion-cluster-sim --seeds 0..4")
    seconds = sum(map(int, re.findall(r"(\d+) simulated seconds", output)))
    sentence = f"The simulator found {output.count('VIOLATION')} violations in {seconds:,} seconds of random faults."
    heads = ["Primary", "Faults", "Median gap, s", "Longest gap, s", "Unconfirmed writes lost"]
    return table(heads, rows) + "\n\n" + sentence


def ssd(run: Run) -> str:
    tier = run.directory / "ssd"
    tier.mkdir(exist_ok=True)
    flags = '--limit-mib 64 --keys 300000 -d 1000 --server "pinion-ssd=pinion --l2-path=$PWD/ssd --l2-size=1gb"'
    try:
        cells = run.report("ssd", f"compare --servers pinion -P 1 -r 7 -s 0.5 {flags}")["cells"]
    finally:
        shutil.rmtree(tier)
    rows = []
    for it in cells:
        rate, cpu_us = (statistics.median(one[key] for one in it["rounds"]) for key in ("rate", "cpu_us_per_request"))
        hit_ratio = it["hits"] / (it["hits"] + it["misses"])
        rows.append([NAMES[it["server"]], f"{hit_ratio:.1%}", f"{rate:,.0f}", f"{cpu_us:.1f}"])
    return table(["Server", "Hits", "Requests/s", "CPU µs/request"], rows)


def staleness(run: Run) -> str:
    run.text("staleness", "pinion-bench staleness --runs 36 --svg staleness.svg")
    return "![The share of stale reads for each kind of cache](../images/staleness.svg)"


def promises(run: Run) -> str:
    if run.bars:
        (run.directory / "results.svg").write_text(chart.bars(run.bars))
    rows = [[*cells, " ".join(run.findings.get(name, ["Not measured."]))] for name, cells in PROMISES.items()]
    return table(["Promise", "Target", "Measured"], rows)


def cpu_rounds(report: Any, label: str) -> dict[str, Rounds]:
    loads: dict[str, Rounds] = {}
    for cell in report["cells"]:
        rounds = [it["cpu_us_per_request"] for it in cell["rounds"]]
        loads.setdefault(label.format(**cell), {})[NAMES.get(cell["server"], cell["server"])] = rounds
    return loads


def ratios(servers: Rounds, name: str) -> list[float]:
    return [other / own for other, own in zip(servers[name], servers["Pinion"], strict=True)]


def pinion_over_peers(servers: Rounds) -> list[float]:
    return [1 / statistics.median(ratios(servers, name)) for name in servers if name not in ("Pinion", "Floor")]


def cpu_table(loads: dict[str, Rounds]) -> str:
    def cell(servers: Rounds, name: str) -> str:
        if name == "Pinion":
            return f"{statistics.median(servers[name]):.3g} µs"
        low, median, high = statistics.quantiles(ratios(servers, name), method="inclusive")
        return f"{median:.2f}× ({low:.2f}–{high:.2f})"

    names = list(dict.fromkeys(name for servers in loads.values() for name in servers))
    rows = [[load, *(cell(it, name) if name in it else "" for name in names)] for load, it in loads.items()]
    return table(["Load", *names], rows)


def printed_table(output: str) -> list[list[str]]:
    lines = [line for line in output.splitlines() if line.startswith("|") and line.strip("|:- ")]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]


def table(heads: Sequence[object], rows: Iterable[Sequence[object]]) -> str:
    first, *others = ("| " + " | ".join(map(str, row)) + " |" for row in [heads, *rows])
    return "\n".join([first, "|---" * len(heads) + "|", *others])


# The promises come last, because they summarize the others.
ORDERED = [setup, cpu, workloads, cores, overhead, capacity, accounts, tail, ticks, order, failover, ssd, staleness]
SECTIONS: dict[str, Callable[[Run], str]] = {section.__name__: section for section in [*ORDERED, promises]}
