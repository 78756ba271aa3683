"""Connections to a release, and a writer that records which of its writes were acknowledged."""

import threading
import time
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from common import Failure
from redis import Redis, RedisCluster
from redis.backoff import NoBackoff
from redis.exceptions import RedisClusterException, RedisError
from redis.retry import Retry
from release import Release

ERRORS = (RedisError, RedisClusterException, OSError)
WRITE_INTERVAL_SECONDS = 0.001
WRITES_MAX = 2_000_000
BATCH_KEYS = 1000


class Connector:
    """Its clients do not retry, so every error is seen. The cluster client follows redirects."""

    def __init__(self, release: Release, password: str, **options: Any) -> None:
        self.release = release
        self.options = {"password": password, "socket_connect_timeout": 0.5, "socket_timeout": 5, **options}

    def server(self, pod: str = "") -> Redis:
        host = f"{pod}.{self.release.nodes_domain}" if pod else self.release.host
        return Redis(host, 6379, retry=Retry(NoBackoff(), 0), **self.options)

    def cluster(self) -> RedisCluster:
        return RedisCluster(self.release.host, 6379, retry=Retry(NoBackoff(), 0), **self.options)


@dataclass
class Tally:
    acknowledged: int = 0
    errors: Counter[str] = field(default_factory=Counter)
    pause_seconds_max: float = 0


class Writer:
    """Writes one new key after another, and repeats each until it is acknowledged.

    So the keys below `count` are exactly the acknowledged ones, and a pause of any shard is a pause of the writer.
    """

    def __init__(self, connector: Connector) -> None:
        self.connector, self.count = connector, 0
        self._tally, self._lost = Tally(), set[int]()
        self._acknowledged_at = time.monotonic()
        self._stop = threading.Event()
        self._thread: threading.Thread | None = None

    def __enter__(self) -> "Writer":
        self._stop.clear()
        self._acknowledged_at = time.monotonic()
        self._thread = threading.Thread(target=self._write, daemon=True)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        if self._thread:
            self._thread.join(30)
        self._thread, self._tally = None, Tally()

    def preload(self, count: int) -> None:
        """Writes the first keys in batches, so that migrations and full syncs have data to copy."""
        with self.connector.cluster() as client:
            while self.count < count:
                pipeline = client.pipeline()
                for number in range(self.count, self.count + BATCH_KEYS):
                    pipeline.set(f"key:{number}", _value(number))
                pipeline.execute()
                self.count += BATCH_KEYS

    def take_tally(self) -> Tally:
        """The figures since the last call."""
        tally, self._tally = self._tally, Tally()
        if self._thread:
            tally.pause_seconds_max = max(tally.pause_seconds_max, time.monotonic() - self._acknowledged_at)
        return tally

    def find_lost(self) -> list[int]:
        """Reads every acknowledged write, and returns those that are newly missing or wrong."""
        count, lost = self.count, set[int]()
        try:
            with self.connector.cluster() as client:
                for first in range(0, count, BATCH_KEYS):
                    numbers = range(first, min(first + BATCH_KEYS, count))
                    pipeline = client.pipeline()
                    for number in numbers:
                        pipeline.get(f"key:{number}")
                    lost |= {n for n, value in zip(numbers, pipeline.execute(), strict=True) if value != _value(n)}
        except ERRORS as error:
            raise Failure(f"reading the keys: {error!r}") from error
        new, self._lost = lost - self._lost, lost | self._lost
        return sorted(new)

    def _write(self) -> None:
        client = None
        while self.count < WRITES_MAX and not self._stop.wait(WRITE_INTERVAL_SECONDS):
            try:
                client = client or self.connector.cluster()
                client.set(f"key:{self.count}", _value(self.count))
            except ERRORS as error:
                self._tally.errors[f"{type(error).__name__}: {str(error)[:70]}"] += 1
                client = None
                time.sleep(0.05)
                continue
            now = time.monotonic()
            self.count += 1
            self._tally.acknowledged += 1
            self._tally.pause_seconds_max = max(self._tally.pause_seconds_max, now - self._acknowledged_at)
            self._acknowledged_at = now


def _value(number: int) -> bytes:
    return b"%0100d" % number
