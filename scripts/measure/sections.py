"""One function for each generated block of the page. Each runs its commands, and returns Markdown."""

import datetime
import os
import platform
import re
import shutil
import statistics
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path

from . import chart, compare, experiments
from .run import BUILD, NotMeasured, Run
from .server import ServerError, joined, serve, server_cores
from .tables import printed_table, table

OTHER_PROGRAMS = ["pogocache", "valkey-server", "redis-server", "memcached", "memtier_benchmark", "redis-benchmark"]
PROMISES = {
    "latency": ("[Sub-millisecond](#tail-latency)", "No step holds a core for more than 1 ms of CPU"),
    "waiting": ("[Nobody waits for a stranger](#beside-slow-clients)", "A slow client delays only those who feed it"),
    "order": ("[One order](#order)", "Clients cannot tell many cores from one"),
    "memory": ("[A real memory limit](#the-memory-limit)", "Within 2% of `maxmemory`; buffers evict at most 12.5%"),
    "loss": ("[Nothing lost silently](#cluster-failover)", "No confirmed write is lost; other losses are reported"),
    "cpu": ("[Least CPU](#cpu-per-request)", "At most the best other server's CPU; 0.7 times with pipelining"),
}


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


def capacity(run: Run) -> str:
    index = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo")).glob("registry/index/*/.cache/**/*")
    records = {it for file in index if file.is_file() for it in file.read_bytes().split(b"\0") if it[:1] == b"{"}
    (run.directory / "crates.json").write_bytes(b"\n".join(sorted(records)))
    rows = []
    for threads in (len(server_cores()), 1):
        command = f"capacity --threads {threads}"
        output = run.text(f"capacity-{threads}", f"{command} 400 4096")
        output += run.text(f"compressed-{threads}", f"{command} crates.json --mib 96") if records else ""
        for source, count, size, lines in re.findall(r"(\S+): (\S+) values of (\S+) bytes.*\n((?:  .*\n)+)", output):
            label = f"Random, {size} bytes" if source.isdecimal() else f"{count} JSON records, {size} bytes on average"
            counts = ("".join(re.findall(r"(\S+) items per", line)) for line in lines.splitlines())
            rows.append([label, str(threads), *counts])
    labels = [row[0] for row in rows]
    rows.sort(key=lambda row: labels.index(row[0]))
    return table(["Values", "Threads", "Pinion", "Valkey", "memcached"], rows)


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


def bystander(run: Run) -> str:
    output = run.text("bystander", "bystander")
    rows = [row for row in printed_table(output) if row[2] == "Pinion"]
    alone, beside = (max(float(row[4]) for row in rows if (row[0] == "Nothing") == it) for it in (True, False))
    run.found("waiting", f"A bystander's p99: up to {alone} ms alone, and up to {beside} ms beside slow clients.")
    return output.strip()


def search(run: Run) -> str:
    return run.text("search", "search-speed 20000 100000").strip()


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
    flags = '--limit-mib 64 --keys 300000 -d 1000 --server "pinion-ssd=pinion --l2-path=$PWD/ssd --l2-size=1gb"'
    tier, rows = run.directory / "ssd", []
    try:
        tier.mkdir(exist_ok=True)
        for threads, report in compare.compare(run, "ssd", f"--servers pinion -P 1 -r 7 -s 0.5 {flags}"):
            for file in tier.iterdir():
                file.unlink()
            for it in report["cells"]:
                keys = ("rate", "cpu_us_per_request")
                rate, cpu_us = (statistics.median(one[key] for one in it["rounds"]) for key in keys)
                has_tier, hit_ratio = it["server"] == "pinion-ssd", it["hits"] / (it["hits"] + it["misses"])
                rows.append(["Yes" if has_tier else "No", threads, f"{hit_ratio:.1%}", f"{rate:,.0f}", f"{cpu_us:.1f}"])
    finally:
        shutil.rmtree(tier)
    return table(["SSD tier", "Threads", "Hits", "Requests/s", "CPU µs/request"], sorted(rows, key=lambda row: row[0]))


def large(run: Run) -> str:
    rows, flags = [], "--maxmemory 512mb --l2-size 4gb --l2-item-size 16kb"
    for size, title in [("256k", "256 KiB"), ("4m", "4 MiB"), ("32m", "32 MiB")]:
        for cores in (server_cores(), server_cores()[:1]):
            run.commands.append(f"pinion --cores {joined(cores)} {flags} --l2-path ssd &")
            with tempfile.TemporaryDirectory(dir=run.directory) as tier:
                try:
                    with serve("pinion", cores, *flags.split(), "--l2-path", tier) as server:
                        command = f"pinion-bench kv-cache --block-bytes {size} --total-bytes 2g"
                        output = run.text(f"large-{size}-{len(cores)}", command, more_flags=f" --port {server.port}")
                except ServerError as error:
                    raise NotMeasured(error) from error
            phases = {cells[0]: cells for line in output.splitlines() if (cells := re.split(r"  +", line.strip()))}
            whole, peak = (re.findall(it, output)[0] for it in (r"whole prompts +(\S+)", r"(\S+) x maxmemory"))
            rows.append([title, len(cores), whole, peak, phases["write"][3], phases["read"][3], phases["read"][6]])
    run.found("memory", f"With large values on the SSD, a peak of up to {max(float(row[3]) for row in rows):.0%}.")
    heads = ["Values", "Threads", "Whole prompts", "Peak / `maxmemory`", "Write MB/s", "Read MB/s", "Small GET p99"]
    return table(heads, rows)


def staleness(run: Run) -> str:
    run.text("staleness", "pinion-bench staleness --runs 36 --svg staleness.svg")
    return "![The share of stale reads for each kind of cache](../images/staleness.svg)"


def promises(run: Run) -> str:
    if panels := {name: panel for row in run.bars.values() for name, panel in row.items()}:
        (run.directory / "results.svg").write_text(chart.bars(panels))
    rows = [[*cells, " ".join(run.findings.get(name, ["Not measured."]))] for name, cells in PROMISES.items()]
    return table(["Promise", "Target", "Measured"], rows)


# The promises come last, because they summarize the others.
ORDERED: list[Callable[[Run], str]] = [
    *(setup, compare.cpu, compare.workloads, compare.cores, compare.overhead, capacity, accounts),
    *(tail, bystander, ticks, order, failover, ssd, large, search, staleness),
    *(experiments.invalidation, experiments.paths, experiments.growth, promises),
]
SECTIONS = {section.__name__: section for section in ORDERED}
