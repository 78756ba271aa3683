"""The sections about clusters of 3 to 12 nodes, each with its chart."""

import math

from . import chart
from .run import Run
from .tables import table

NODE_COUNTS = (3, 6, 9, 12)
KEY_CHOICES = {"uniform": "Uniform keys", "zipf": "Zipf keys", "drifting": "Shifting hot keys"}
PRELOADED_KEYS = 300_000


def invalidation(run: Run) -> str:
    nodes = ",".join(map(str, NODE_COUNTS))
    panels: dict[str, dict[str, list[float]]] = {}
    for it in run.report("invalidation", f"origin --parts invalidation --rows 100000 --nodes {nodes}")["invalidation"]:
        median, p99 = (it["latency"][name] / 1000 for name in ("p50_us", "p99_us"))
        panel = panels.setdefault(f"{KEY_CHOICES[it['keys']]}; commit to invalidation, ms", {})
        panel[f"{it['nodes']} nodes"] = [median, p99 - median]
    (run.directory / "invalidation.svg").write_text(chart.bars(panels, ["Median", "p99"], has_one_scale=True))
    return "![The median and p99 of the time from a commit to its invalidation](../images/invalidation.svg)"


def paths(run: Run) -> str:
    hits, misses, rows = {}, {}, []
    for nodes in NODE_COUNTS:
        it = run.report(f"paths-{nodes}", f"origin --parts paths --rows 100000 --path-nodes {nodes}")["paths"]
        hit, miss = split(it["hit_us"], it["ping_us"], 0), split(it["miss_us"], it["ping_us"], it["query_us"])
        hits[f"{nodes} nodes"], misses[f"{nodes} nodes"] = hit, miss
        rows.append([nodes, *(f"{time_us:.0f}" for time_us in [miss[1], hit[0], miss[0], miss[2]]), it["raft_entries"]])
    panels = {"A hit; median round trip, µs": hits, "A miss; median round trip, µs": misses}
    (run.directory / "paths.svg").write_text(chart.bars(panels, ["Cache", "Network", "Database"], has_one_scale=True))
    heads = ["Nodes", "Network, µs", "Cache for a hit, µs", "Cache for a miss, µs", "Database, µs", "Raft entries"]
    return "![The parts of a hit and of a miss](../images/paths.svg)\n\n" + table(heads, rows)


def split(total: float, ping: float, query: float) -> list[float]:
    """The cache's, the network's and the database's parts of a round trip. None is negative."""
    network = min(ping, total)
    database = min(query, total - network)
    return [total - network - database, network, database]


def growth(run: Run) -> str:
    steps = NODE_COUNTS[-1] - NODE_COUNTS[0]
    report = run.report("growth", f"cluster --replicas 0 --preload {PRELOADED_KEYS} --faults grow --kills {steps}")
    moved, imbalances, pauses = {}, {}, {}
    extra_slots = lost = 0
    for fault in report["faults"]:
        it = fault["rebalance"]
        label, times = f"{it['master_count']} nodes", sorted(it["pauses_s"]) or [0]
        median = times[math.ceil(len(times) / 2) - 1]
        moved[label], imbalances[label] = [it["keys_moved"] / 1000], [it["imbalance"]]
        pauses[label] = [median * 1000, (times[-1] - median) * 1000]
        extra_slots, lost = extra_slots + it["slots_moved"] - it["slots_moved_min"], lost + fault["lost"]
    panels = {
        "Keys moved; in thousands": moved,
        "Imbalance; in slots": imbalances,
        "Pause of a write; median and longest, ms": pauses,
    }
    (run.directory / "growth.svg").write_text(chart.bars(panels))
    return (
        "![Keys moved, imbalance and pauses for each added node](../images/growth.svg)\n\n"
        f"Of {report['writes']:,} acknowledged writes, {lost:,} were lost. "
        f"The steps moved {extra_slots} slots beyond the minimum."
    )
