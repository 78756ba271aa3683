"""The cache that applications use."""

import contextlib
import json
import math
import os
import threading
import time
import weakref
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

import redis
from redis.client import NEVER_DECODE
from redis.exceptions import NoPermissionError, OutOfMemoryError

from ._decorator import P, R, Serializer, Tags, decorate, tag_list
from ._link import Command, Link, UnsupportedServerError
from ._store import Entry, Store, now

# Waiting clients poll, because a request that waits on the server would block all threads that use its connection.
POLL_S_MIN, POLL_S_MAX = 0.002, 0.05
# A client that gets neither a value nor a lease for this many lease times runs its loader anyway.
LEASES_AWAITED_MAX = 2
LEASE_S_MAX = 60

_caches: "weakref.WeakSet[NearCache]" = weakref.WeakSet()


@dataclass(frozen=True)
class Loaded:
    """A loader's result with its tags, and the version of its source, such as a row's version column.

    It is not stored if the key has had a higher version, as when it was read from a database replica that lags.
    """

    value: bytes | str
    version: int | None = None
    tags: Iterable[str] = ()


class NearCache:
    """Serves strings from this process, for at most `max_staleness` seconds after they were replaced.

    `client` supplies the address, TLS, user and timeouts, and runs the writes. The cache opens one more connection to
    each primary, which threads take turns on. It starts no thread, and is empty in a forked child.

    `max_bytes` limits the local values, each with 300 bytes of overhead. `lease` is how long other processes wait for
    a loader, in seconds; the result of a slower loader is not stored. Methods raise the errors of redis-py.
    """

    def __init__(
        self,
        client: redis.Redis | redis.RedisCluster,
        *,
        max_staleness: float = 0.1,
        max_bytes: int = 64 << 20,
        lease: float = 10.0,
    ) -> None:
        if not isinstance(client, redis.Redis | redis.RedisCluster):
            raise TypeError("client must be a redis.Redis or a redis.RedisCluster, not an async client or a URL")
        if not (max_staleness >= 0 and max_bytes >= 0 and 0 < lease <= LEASE_S_MAX):
            raise ValueError("max_staleness and max_bytes must not be negative, and lease must be above 0, up to 60")
        self._client: Any = client
        self._is_cluster = isinstance(client, redis.RedisCluster)
        self._max_staleness, self._max_bytes, self._lease = max_staleness, max_bytes, lease
        self._reset()
        _caches.add(self)

    def get(self, key: str | bytes) -> bytes | None:
        """Reads a string. Missing keys are cached too."""
        key = key.encode() if isinstance(key, str) else key
        entry = self._store.entries.get(key)
        if entry is not None:
            # The proof is read before the entry is checked: a later one may have come after its invalidation.
            synced_at, at = entry.proof.synced_at, now()
            if synced_at > self._written_at and at - synced_at < entry.bound and entry.is_valid(at):
                entry.was_read = True
                return entry.value
        reply = self._read(key, ("VGET", key), entry)
        return reply[0] if reply else None

    def set(self, key: str | bytes, value: str | bytes, ttl: float | None = None) -> None:
        """Stores a string, which expires after `ttl` seconds if that is given."""
        self._write("SET", _bytes(key), _bytes(value), *(() if ttl is None else ("PX", _millis(ttl))))

    def delete(self, key: str | bytes, version: int | None = None) -> bool:
        """Deletes a key, and returns whether it existed. A value that is being loaded for it will not be stored.

        With the source's new `version`, a value with a higher one is kept, and lower ones are refused for a minute.
        """
        key = _bytes(key)
        return bool(self._write("DEL", key) if version is None else self._write("VDEL", key, "VER", version))

    def invalidate_tag(self, tag: str) -> None:
        """Deletes all keys with this tag. That empties the local caches of all processes."""
        options = {"target_nodes": redis.RedisCluster.DEFAULT_NODE} if self._is_cluster else {}
        self._write("INVALIDATE", "TAG", tag, **options)

    def refresh(self) -> None:
        """Makes later reads see all earlier writes. Call it after writing with another client."""
        with self._lock:
            self._written_at = now()

    def get_or_load(self, key: str | bytes, ttl: float, loader: Callable[[], Loaded | bytes | str]) -> bytes:
        """Reads a key. If it is missing, one of all the processes that ask for it runs `loader`, while the others wait.

        The result is stored for `ttl` seconds, unless the key is written, deleted or invalidated during the load. If
        the loader raises, the next process runs its own.
        """
        key, ttl_ms = _bytes(key), _millis(ttl)
        entry = self._store.entries.get(key)
        if entry is not None and entry.value is not None and (value := self.get(key)) is not None:
            return value
        value, token = self._await_turn(key)
        if value is not None and token is None:
            return value
        try:
            result = loader()
            loaded = result if isinstance(result, Loaded) else Loaded(result)
            new_value = _bytes(loaded.value)
            version = () if loaded.version is None else ("VER", loaded.version)
            tags = [word for tag in tag_list(loaded.tags) for word in ("TAG", tag)]
            if token is not None:
                self._fill(key, new_value, "LEASE", token, "PX", ttl_ms, *version, *tags)
        except BaseException:
            if token is not None and value is None:
                # A value that has already expired only ends the lease. If that fails too, the lease runs out.
                with contextlib.suppress(redis.RedisError):
                    self._write("VSET", key, b"", "LEASE", token, "PXAT", 1)
            raise
        return new_value

    def cached(
        self, ttl: float, *, tags: Tags = (), key: Callable[..., str] | None = None, serializer: Serializer = json
    ) -> Callable[[Callable[P, R]], Callable[P, R]]:
        """A decorator that caches a function's results with `get_or_load`.

        A key is the function's module and name with its arguments, which must be None, numbers, strings, bytes, UUIDs,
        or lists and tuples of them. Otherwise give `key`, a function of the same arguments, whose result replaces them
        in the key. `tags` may be such a function too.
        """
        _millis(ttl)

        def load(full_key: str, make: Callable[[], bytes], own_tags: Iterable[str]) -> bytes:
            return self.get_or_load(full_key, ttl, lambda: Loaded(make(), tags=own_tags))

        return lambda function: decorate(function, load, key, tags, serializer)

    @property
    def used_bytes(self) -> int:
        """The size of the local values, as counted for `max_bytes`."""
        return self._store.used_bytes

    def close(self) -> None:
        """Closes the cache's own connections. A later read opens them again."""
        for link in list(self._links.values()):
            with link.lock:
                link.close()

    def _reset(self) -> None:
        self._store = Store(self._max_bytes)
        self._links: dict[str, Link] = {}
        self._lock = threading.Lock()
        # Proofs from before this process's last write do not count.
        self._written_at = -math.inf

    def _await_turn(self, key: bytes) -> tuple[bytes | None, int | None]:
        """Waits for a value or for the token of a lease."""
        until, delay = now() + self._lease * LEASES_AWAITED_MAX, POLL_S_MIN
        while True:
            value, _, token, _ = self._read(key, ("VGET", key, "LEASE", _millis(self._lease), "NOWAIT")) or [None] * 4
            if value is not None or token is not None or now() >= until:
                return value, token
            time.sleep(delay)
            delay = min(delay * 2, POLL_S_MAX)

    def _read(self, key: bytes, command: Command, entry: Entry | None = None) -> list[Any] | None:
        """Runs a VGET on the key's primary, unless PINION SYNC confirms `entry`."""
        try:
            return self._read_tracked(key, command, entry)
        except (NoPermissionError, UnsupportedServerError):
            raise
        except redis.RedisError as error:
            if self._is_cluster:
                # The client follows redirections and failovers, and so learns the new primary.
                reply = self._client.execute_command(*command, **{NEVER_DECODE: []})
                return list(reply) if reply else None
            if not isinstance(error, redis.ConnectionError):
                raise
        return self._read_tracked(key, command, None)

    def _read_tracked(self, key: bytes, command: Command, entry: Entry | None) -> list[Any] | None:
        oldest_proof = max(now() - (entry.bound if entry else self._max_staleness), self._written_at)
        link = self._link(key)
        timeout_count = link.timeout_count
        with link.lock:
            if link.timeout_count != timeout_count:
                # Otherwise each waiting thread would add a timeout of its own.
                raise redis.TimeoutError("Timeout reading from the server")
            link.follow_sentinel()
            if entry is not None and entry.proof is link.proof and entry.is_valid(now()):
                if link.proof.synced_at <= oldest_proof:
                    link.sync()
                if entry.is_valid(now()):
                    entry.was_read = True
                    return [entry.value]
            # PINION SYNC also fails on a server that has become a replica.
            return link.fetch(key, command, must_sync=link.proof.synced_at <= oldest_proof)

    def _link(self, key: bytes) -> Link:
        node = self._client.get_node_from_key(key) if self._is_cluster else None
        name = node.name if node else ""
        if name not in self._links:
            owner = self._client.get_redis_connection(node) if node else self._client
            self._links.setdefault(name, Link(owner.connection_pool, self._store, self._max_staleness))
        return self._links[name]

    def _write(self, *command: bytes | str | int, **options: str) -> Any:
        try:
            return self._client.execute_command(*command, **options)
        finally:
            self.refresh()

    def _fill(self, *args: bytes | str | int) -> None:
        try:
            self._write("VSET", *args)
        except (redis.ConnectionError, redis.TimeoutError, OutOfMemoryError):
            # The caller has its result, and a later one will try again.
            pass


def _bytes(text: str | bytes) -> bytes:
    if not isinstance(text, str | bytes):
        raise TypeError(f"keys and values must be str or bytes, not {type(text).__name__}")
    return text.encode() if isinstance(text, str) else text


def _millis(seconds: float) -> int:
    if not 0 < seconds < math.inf:
        raise ValueError(f"a TTL must be a positive number of seconds, not {seconds}")
    return math.ceil(seconds * 1000)


def _reset_after_fork() -> None:
    for cache in _caches:
        cache._reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
