"""The logic of both caches: local hits, routing, loads and writes."""

import logging
import math
import os
import threading
import weakref
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, ClassVar, Generic, TypeVar

import redis
import redis.asyncio
from redis import exceptions
from redis.client import NEVER_DECODE

from ._link import Command, Link, Request, UnsupportedServerError
from ._runtime import Runtime, Threads
from ._store import Entry, Store, now

Client = TypeVar("Client")

# Waiting clients poll, because a request that waits on the server would block all callers that share its connection.
POLL_S_MIN, POLL_S_MAX = 0.002, 0.05
# A client that gets neither a value nor a lease for this many lease times runs its loader anyway.
LEASES_AWAITED_MAX = 2
LEASE_S_MAX = 60
# With `fail_open`, a server is skipped for a multiple of the time that its failure took, so that timeouts take only a
# small part of a worker's time.
SKIP_FACTOR, SKIP_S_MIN, SKIP_S_MAX = 10, 1, 30

ERRORS = (redis.RedisError, exceptions.RedisClusterException)
OUTAGE_ERRORS = (
    redis.ConnectionError,
    redis.TimeoutError,
    redis.ReadOnlyError,
    exceptions.TryAgainError,
    exceptions.ClusterError,
    exceptions.RedisClusterException,
)
LOGIN_ERRORS = (redis.AuthenticationError, exceptions.AuthorizationError, exceptions.NoPermissionError)
# Errors that another node would repeat.
FINAL_ERRORS = (exceptions.NoPermissionError, exceptions.OutOfMemoryError, UnsupportedServerError)

_log = logging.getLogger("pinion_client")
_caches: "weakref.WeakSet[Core[Any]]" = weakref.WeakSet()


@dataclass(frozen=True)
class Loaded:
    """A loader's result with its tags, and the version of its source, such as a row's version column.

    It is not stored if the key has had a higher version, as when it was read from a database replica that lags.
    """

    value: bytes | str
    version: int | None = None
    tags: Iterable[str] = ()


class Core(Generic[Client]):
    """The base of `NearCache` and `AsyncNearCache`."""

    _runtime_type: ClassVar[type[Runtime]]
    # The module with the types of client that the cache accepts.
    _library: ClassVar[Any]

    def __init__(
        self,
        client: Client,
        *,
        max_staleness: float = 0.1,
        max_bytes: int = 64 << 20,
        lease: float = 10.0,
        fail_open: bool = False,
    ) -> None:
        if not isinstance(client, self._library.Redis | self._library.RedisCluster):
            raise TypeError("NearCache takes a Redis or RedisCluster of redis, and AsyncNearCache one of redis.asyncio")
        if not (max_staleness >= 0 and max_bytes >= 0 and 0 < lease <= LEASE_S_MAX):
            raise ValueError("max_staleness and max_bytes must not be negative, and lease must be above 0, up to 60")
        self._client: Any = client
        self._is_cluster = isinstance(client, self._library.RedisCluster)
        self._max_staleness, self._max_bytes, self._lease, self._fail_open = max_staleness, max_bytes, lease, fail_open
        self._reset()
        _caches.add(self)

    def refresh(self) -> None:
        """Makes later reads see all earlier writes. Call it after writing with another client."""
        with self._lock:
            self._written_at = now()

    @property
    def used_bytes(self) -> int:
        """The size of the local values, as counted for `max_bytes`."""
        return self._store.used_bytes

    def _reset(self) -> None:
        self._runtime = self._runtime_type()
        self._store = Store(self._max_bytes)
        self._links: dict[str, Link] = {}
        self._lock = threading.Lock()
        # Proofs from before this process's last write do not count.
        self._written_at = -math.inf
        # The keys for which a caller polls. The other callers in this process wait for that one.
        self._polled: set[bytes] = set()
        # Until when loads skip each failed primary. None stands for a cluster whose slots are unknown.
        self._skipped_until: dict[Link | None, float] = {}

    def _hit(self, key: bytes) -> Entry | None:
        entry = self._store.entries.get(key)
        if entry is not None:
            # The proof is read before the entry is checked: a later one may have come after its invalidation.
            synced_at, at = entry.proof.synced_at, now()
            if synced_at > self._written_at and at - synced_at < entry.bound and entry.is_valid(at):
                entry.was_read = True
                return entry
        return None

    async def _get_many(self, keys: Iterable[str | bytes]) -> list[bytes | None]:
        if isinstance(keys, str | bytes):
            raise TypeError("get_many takes a list of keys, not one key")
        names = [to_bytes(key) for key in keys]
        values = {key: entry.value for key in names if (entry := self._hit(key))}
        requests = [Request(key, ("VGET", key), self._written_at) for key in dict.fromkeys(names) if key not in values]
        await self._send(requests)
        values.update((request.key, request.reply[0] if request.reply else None) for request in requests)
        return [values[key] for key in names]

    async def _set(self, key: str | bytes, value: str | bytes, ttl: float | None) -> None:
        await self._write("SET", to_bytes(key), to_bytes(value), *(() if ttl is None else ("PX", millis(ttl))))

    async def _delete(self, key: str | bytes, version: int | None) -> bool:
        key = to_bytes(key)
        return bool(await (self._write("DEL", key) if version is None else self._write("VDEL", key, "VER", version)))

    async def _invalidate_tag(self, tag: str) -> None:
        options = {"target_nodes": redis.RedisCluster.DEFAULT_NODE} if self._is_cluster else {}
        await self._write("INVALIDATE", "TAG", tag, **options)

    async def _write(self, *command: bytes | str | int, **options: str) -> Any:
        try:
            return await self._runtime.result(self._client.execute_command(*command, **options))
        finally:
            self.refresh()

    async def _close(self) -> None:
        links = list(self._links.values())
        for link in links:
            link.close_soon()
        for link in links:
            await link.wait_until_closed()

    async def _get_or_load(self, key: str | bytes, ttl: float, loader: Callable[[], object]) -> bytes:
        key, ttl_ms = to_bytes(key), millis(ttl)
        if (entry := self._hit(key)) and entry.value is not None:
            return entry.value
        lease = Request(key, ("VGET", key, "LEASE", millis(self._lease), "NOWAIT"), self._written_at, self._lease)
        can_wait = True
        try:
            value = await self._await_turn(lease)
            if value is not None and lease.token is None:
                return value
            result = await self._runtime.result(loader())
            loaded = result if isinstance(result, Loaded) else Loaded(result)
            value = to_bytes(loaded.value)
            version = () if loaded.version is None else ("VER", loaded.version)
            tags = [word for tag in tag_list(loaded.tags) for word in ("TAG", tag)]
            if lease.token is not None:
                await self._fill(lease, ("VSET", key, value, "LEASE", lease.token, "PX", ttl_ms, *version, *tags))
            return value
        except GeneratorExit:
            # A coroutine that is being closed must not suspend.
            can_wait = isinstance(self._runtime, Threads)
            raise
        finally:
            # In this order, because another thread may be turning the doubt into a token.
            if (lease.is_in_doubt or lease.token is not None) and (link := self._link(key)):
                link.release_soon(lease)
                if can_wait:
                    await link.wait_for_releases()

    async def _await_turn(self, lease: Request) -> bytes | None:
        """Waits for a value or a token. Without either, the caller loads the key and does not store it."""
        until, delay, is_poller = now() + self._lease * LEASES_AWAITED_MAX, POLL_S_MIN, False
        try:
            while True:
                if is_poller or lease.key not in self._polled:
                    if not await self._ask(lease):
                        return None
                    value: bytes | None = lease.reply[0] if lease.reply else None
                    if value is not None or lease.token is not None:
                        return value
                    if lease.key not in self._polled:
                        is_poller = True
                        self._polled.add(lease.key)
                if now() >= until:
                    return None
                await self._runtime.sleep(delay)
                delay = min(delay * 2, POLL_S_MAX)
        finally:
            if is_poller:
                self._polled.discard(lease.key)

    async def _ask(self, lease: Request) -> bool:
        """Sends the request for a lease. Returns False if `fail_open` skips the server."""
        link, began_at = self._link(lease.key), now()
        if (until := self._skipped_until.get(link)) is not None:
            if began_at < until:
                return False
            # The other callers do not wait for this attempt.
            self._skipped_until[link] = began_at + SKIP_S_MAX
        lease.began_at = began_at
        try:
            await self._send([lease])
        except BaseException as error:
            if not (self._fail_open and _is_outage(error)):
                if until is not None:
                    self._skipped_until[link] = now() + SKIP_S_MIN
                raise
            is_new = link not in self._skipped_until
            self._skipped_until[link] = now() + min(max((now() - began_at) * SKIP_FACTOR, SKIP_S_MIN), SKIP_S_MAX)
            if is_new:
                _log.warning("the server is unavailable, so loaders run without the cache: %s", type(error).__name__)
            return False
        if self._skipped_until.pop(link, None) is not None:
            _log.info("the server is available again")
        return True

    async def _fill(self, lease: Request, command: Command) -> None:
        # A tag or version that cannot be encoded must fail here, not in a pipeline with other callers' requests.
        words = tuple(map(self._client.get_encoder().encode, command[1:]))
        try:
            await self._send([Request(lease.key, (command[0], *words))])
            lease.token = None
        except exceptions.OutOfMemoryError as error:
            _log.warning("a loader's result was not stored: %s", error)
        except ERRORS as error:
            # In an outage the caller has its result, and a later one will try again.
            if not _is_outage(error):
                raise
        finally:
            self.refresh()

    async def _send(self, requests: list[Request]) -> None:
        """Runs each request on its key's primary, and raises the first error."""
        by_link: dict[Link, list[Request]] = {}
        for request in requests:
            link = self._link(request.key)
            if link is None and isinstance(self._client, redis.asyncio.RedisCluster):
                await self._client.initialize()
                link = self._link(request.key)
            if link is None:
                await self._redirect(request)
            else:
                by_link.setdefault(link, []).append(request)
        for link, own in by_link.items():
            await link.send(own)
            # The server may have closed an idle connection.
            if failed := [request for request in own if isinstance(request.reply, redis.ConnectionError)]:
                for request in failed:
                    link.abandon_attempt(request)
                await link.send(failed)
            for request in own:
                if isinstance(request.reply, Exception):
                    if not self._is_cluster or isinstance(request.reply, FINAL_ERRORS):
                        raise request.reply
                    link.abandon_attempt(request)
                    await self._redirect(request)

    async def _redirect(self, request: Request) -> None:
        """The cluster client follows redirections and failovers, and so learns the new primary."""
        request.mark_sent()
        request.answer(await self._runtime.result(self._client.execute_command(*request.command, **{NEVER_DECODE: []})))

    def _link(self, key: bytes) -> Link | None:
        try:
            node = self._client.get_node_from_key(key) if self._is_cluster else None
        except exceptions.SlotNotCoveredError:
            return None
        name = node.name if node else ""
        if name not in self._links:
            if isinstance(self._client, redis.RedisCluster) and node:
                pool = self._client.get_redis_connection(node).connection_pool
            else:
                pool = node or self._client.connection_pool
            self._links.setdefault(name, Link(self._runtime, pool, self._store, self._max_staleness))
        return self._links[name]


def to_bytes(text: str | bytes) -> bytes:
    if not isinstance(text, str | bytes):
        raise TypeError(f"keys and values must be str or bytes, not {type(text).__name__}")
    return text.encode() if isinstance(text, str) else text


def millis(seconds: float) -> int:
    if not 0 < seconds < math.inf:
        raise ValueError(f"a TTL must be a positive number of seconds, not {seconds}")
    return math.ceil(seconds * 1000)


def tag_list(tags: Iterable[str]) -> list[str]:
    """A single string is one tag, not one per character."""
    return [tags] if isinstance(tags, str) else list(tags)


def _is_outage(error: BaseException) -> bool:
    if isinstance(error, LOGIN_ERRORS) or isinstance(error.__cause__, LOGIN_ERRORS):
        return False
    return isinstance(error, OUTAGE_ERRORS) or (isinstance(error, redis.ResponseError) and str(error)[:5] == "BUSY ")


def _reset_after_fork() -> None:
    for cache in _caches:
        cache._reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
