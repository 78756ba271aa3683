"""Checks that a cluster has the wanted shards, replicas and slot balance."""

from clients import ERRORS, Connector
from common import Failure, check

SLOTS = 16384
# How far a primary may be from its share of the slots, as a fraction of it: the bound of cluster-auto-rebalance.
IMBALANCE_MAX = 0.02


def check_layout(connector: Connector, nodes: int, replicas: int) -> str:
    """Asks every node, and returns a description of the layout on which they agree."""
    views = {_check_view(_node_list(connector, f"pinion-{index}"), nodes, replicas) for index in range(nodes)}
    check(len(views) == 1, f"the nodes disagree: {views}")
    return views.pop()


def _node_list(connector: Connector, pod: str) -> list[list[str]]:
    try:
        with connector.server(pod) as client:
            # As two arguments, for which the client returns the reply unparsed.
            reply = client.execute_command("CLUSTER", "NODES")
    except ERRORS as error:
        raise Failure(f"{pod}: {error!r}") from error
    return [line.split() for line in (reply.decode() if isinstance(reply, bytes) else reply).splitlines()]


def _check_view(lines: list[list[str]], nodes: int, replicas: int) -> str:
    primaries = sorted(line for line in lines if "master" in line[2])
    slot_counts = [sum(map(_slot_count, line[8:])) for line in primaries]
    replica_counts = [sum(line[3] == primary[0] for line in lines) for primary in primaries]
    layout = f"slots {slot_counts}, replicas {replica_counts}"
    details = layout + "".join("\n" + " ".join(line)[:200] for line in lines)
    check(len(lines) == nodes, f"{len(lines)} nodes are listed: {details}")
    check(not any("fail" in line[2] for line in lines), f"a node is down: {details}")
    check(len(primaries) == nodes // (replicas + 1), f"wrong number of primaries: {details}")
    check(min(replica_counts) >= replicas, f"too few replicas: {details}")
    check(sum(slot_counts) == SLOTS, f"slots are unassigned: {details}")
    share = SLOTS / len(primaries)
    check(all(abs(count - share) <= IMBALANCE_MAX * share for count in slot_counts), f"unbalanced: {details}")
    return layout


def _slot_count(slot_range: str) -> int:
    if slot_range.startswith("["):  # A migration in progress.
        return 0
    first, _, last = slot_range.partition("-")
    return int(last or first) - int(first) + 1
