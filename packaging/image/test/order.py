"""Checks that a primary runs the pipelines of two clients in one order, although their keys are on different cores."""

import itertools
import random
import time
from collections.abc import Sequence
from typing import Any

import redis
from common import check

# About a third of these keys are on each primary.
KEYS = [f"order:{number}" for number in range(24)]
PIPELINE = 32


def check_order(client: Any) -> bool:
    """One connection writes rising versions while another reads. Returns false if the node has too few of the keys."""
    probe = client.pipeline(transaction=False)
    for key in KEYS:
        probe.exists(key)
    keys = list(itertools.compress(KEYS, (isinstance(it, int) for it in probe.execute(raise_on_error=False))))
    if len(keys) < 2:
        return False
    writes = list(enumerate(random.choices(keys, k=PIPELINE), start=time.monotonic_ns() // 1000))
    reads = random.choices(keys, k=PIPELINE)
    pipelines = [["ZADD", key, "GT", version, key] for version, key in writes], [["ZSCORE", it, it] for it in reads]
    newest = 0.0
    for key, reply in zip(reads, exchange(client.connection_pool, pipelines)[1], strict=True):
        found = float(reply or 0)
        due = max((version for version, written in writes if written == key and version <= newest), default=0)
        check(found >= due, f"a client read version {newest:.0f}, and then {key} without its earlier version {due}")
        newest = max(newest, found)
    return True


def exchange(pool: Any, pipelines: Sequence[Sequence[object]]) -> list[list[Any]]:
    """Sends each pipeline on its own connection before it reads any reply."""
    links: list[Any] = []
    try:
        links.extend(pool.get_connection() for _ in pipelines)
        packed = [(link, link.pack_commands(commands)) for link, commands in zip(links, pipelines, strict=True)]
        for link, requests in random.sample(packed, len(packed)):
            link.send_packed_command(requests)
        return [[link.read_response() for _ in commands] for link, commands in zip(links, pipelines, strict=True)]
    except redis.RedisError:
        # Their remaining replies are unread.
        for link in links:
            link.disconnect()
        raise
    finally:
        for link in links:
            pool.release(link)
