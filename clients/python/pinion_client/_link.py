"""The tracking connection to one primary. It has no reader of its own: invalidations are read with the replies.

Callers queue their requests, and each round sends those that are pending as one pipeline.

Invariants
- A proof counts from before its request was sent, and is extended only after the invalidations before the reply.
- A connection's values end with it, because the server forgets what it has read.
- Abandoned leases are released before any later request is sent.
- A round that ends early takes its connection with it, so no reply is taken for that of a later request.
- A request stays queued until it is answered or its caller leaves. If another caller ends its round, it is sent again.
"""

import math
from collections import deque
from dataclasses import dataclass, field, replace
from typing import Any

import redis

from ._driver import GRACE_S_MIN, Driver, Watchdog
from ._runtime import Runtime
from ._store import Entry, Proof, Store, now

Command = tuple[bytes | str | int, ...]

SYNC = ("PINION", "SYNC", "WITHCLASSES")
# Options of redis-py that would let it replace the socket unnoticed.
DROPPED_OPTIONS = ("maint", "orig_", "oss_cluster_maint", "retry", "health_check_interval")
# A pipeline must fit the socket's buffers, because no reply is read until it is sent. A larger request goes alone.
BATCH_BYTES_MAX = 32 << 10
FRAMING_BYTES = 64
ABANDONED_MAX = 10_000

PENDING, CANCELLED = object(), object()


class UnsupportedServerError(redis.RedisError):
    """The server cannot bound the staleness of a cache."""


@dataclass(slots=True)
class Request:
    """A command for the primary of `key`."""

    key: bytes
    command: Command
    # Proofs from before this time do not count.
    written_at: float = -math.inf
    # The length of the lease that it asks for, if any.
    lease_s: float = 0
    began_at: float = field(default_factory=now)
    # The server's reply, an error, PENDING or CANCELLED.
    reply: Any = PENDING
    token: int | None = None
    # It was sent and not answered, so it may hold a lease whose token is unknown.
    is_in_doubt: bool = False

    @property
    def is_read(self) -> bool:
        return self.command[0] == "VGET"

    def mark_sent(self) -> None:
        self.is_in_doubt = self.lease_s > 0

    def answer(self, reply: Any) -> None:
        self.token = reply[2] if self.lease_s and isinstance(reply, list) else None
        self.reply, self.is_in_doubt = reply, False


class Link:
    """`pool` is a connection pool or an async cluster node. Only rounds use the connection."""

    def __init__(self, runtime: Runtime, pool: Any, store: Store, max_staleness: float) -> None:
        self._runtime = runtime
        self._watchdog = Watchdog()
        self._driver: Driver = runtime.driver(self._round, self._watchdog, lambda: not self.is_idle)
        self._proof = Proof()
        self._pool = pool
        self._store = store
        self._max_staleness = max_staleness
        # The bounds of the server's consistency classes in milliseconds, by key prefix.
        self._classes: dict[bytes, int] = {}
        self._connection: Any = None
        self._socket_timeout_s = math.inf
        # Set until a round has either read all its replies or dropped its connection.
        self._is_in_round = False
        # From `close` until the next `send`, the connection is dropped whenever no caller needs it.
        self._is_closed = False
        # The requests of each waiting caller, by their id. Rounds remove those that are answered from the front.
        self._calls: dict[int, deque[Request]] = {}
        # Requests whose leases must be released, each with the time by which it has expired anyway.
        self._abandoned: deque[tuple[Request, float]] = deque()
        # Whether they need a round even without other requests.
        self._must_release = False
        # The keys whose values are in flight, unless they were invalidated.
        self._filling: set[bytes] = set()

    @property
    def is_idle(self) -> bool:
        must_disconnect = self._is_closed and self._connection is not None
        return not (self._is_in_round or self._must_release or must_disconnect or self._has_pending())

    async def send(self, requests: list[Request]) -> None:
        """Gives each request a reply or an error."""
        for request in requests:
            request.reply = PENDING
        try:
            self._calls[id(requests)], self._is_closed = deque(requests), False
            await self._driver.run(lambda: all(it.reply is not PENDING for it in reversed(requests)))
        finally:
            self._calls.pop(id(requests), None)
            for request in requests:
                if request.reply is PENDING:
                    request.reply = CANCELLED
                    self._watchdog.arm()

    def abandon_attempt(self, request: Request) -> None:
        """Keeps a request that will be repeated from waiting for the lease of its first attempt."""
        if request.is_in_doubt:
            self._abandon(replace(request))
            request.is_in_doubt = False

    def release_soon(self, request: Request) -> None:
        """Has the next round release the lease of a request, which may still be in flight."""
        self._abandon(request)
        self._must_release = True
        self._watchdog.arm()
        self._driver.run_soon()

    async def wait_for_releases(self) -> None:
        """Waits only briefly, because the caller has an exception to deliver."""
        await self._driver.run(lambda: not self._abandoned or self.is_idle, self._driver.RELEASE_WAIT_S)

    def close_soon(self) -> None:
        """Has the next rounds release the abandoned leases and drop the connection."""
        self._is_closed, self._must_release = True, bool(self._abandoned)
        self._watchdog.grace_s = GRACE_S_MIN
        self._watchdog.arm()
        self._driver.run_soon()

    async def wait_until_closed(self) -> None:
        await self._driver.run(lambda: self.is_idle or not self._is_closed)

    def _abandon(self, request: Request) -> None:
        if len(self._abandoned) < ABANDONED_MAX:
            self._abandoned.append((request, now() + request.lease_s))

    def _has_pending(self) -> bool:
        # Other threads change the dictionary, and `list` copies it atomically.
        calls = list(self._calls.values())
        return any(request.reply is PENDING for call in calls for request in reversed(call))

    async def _round(self) -> None:
        if self._is_in_round:
            # The last round was interrupted before it could clean up.
            await self._disconnect()
            self._abandon_attempts()
        self._is_in_round, self._watchdog.is_armed = True, False
        was_connected, has_pending = self._connection is not None, self._has_pending()
        if self._abandoned or self._is_closed or not has_pending:
            self._watchdog.arm()
        try:
            must_release, self._must_release = self._must_release, False
            if has_pending or (must_release and self._abandoned):
                await self._connect()
                # In this order, no request overtakes a lease that was abandoned before it was queued.
                batch = self._take_batch()
                await self._release()
                await self._exchange(batch)
            if self._is_closed and not self._must_release and not self._has_pending():
                await self._disconnect()
        except GeneratorExit:
            # The link is being collected, and so is its connection.
            raise
        except BaseException as error:
            await self._disconnect()
            self._on_failure(error)
            self._abandon_attempts()
            # Releases get one attempt on a new connection. After that, they wait for the next request.
            self._must_release |= was_connected and bool(self._abandoned)
            self._is_in_round = False
            if not isinstance(error, redis.RedisError):
                raise
        self._is_in_round = False

    def _abandon_attempts(self) -> None:
        for request in self._pending():
            self.abandon_attempt(request)

    def _on_failure(self, error: BaseException) -> None:
        """Fails the pending requests, unless the round ended because of a caller that has left."""
        if self._watchdog.is_overdue or (self._watchdog.is_armed and isinstance(error, redis.TimeoutError)):
            self._watchdog.on_stall()
            # Being sent again does not extend a request's own timeout.
            for request in self._pending():
                if now() - request.began_at >= self._socket_timeout_s:
                    request.reply = redis.TimeoutError("Timeout waiting for the server")
        elif isinstance(error, redis.RedisError):
            # The queued requests fail too, or each would add a timeout of its own.
            for request in self._pending():
                request.reply = error

    def _pending(self) -> list[Request]:
        return [request for call in list(self._calls.values()) for request in call if request.reply is PENDING]

    def _take_batch(self) -> list[Request]:
        batch: list[Request] = []
        size = 0
        for call in list(self._calls.values()):
            while call and call[0].reply is not PENDING:
                call.popleft()
            for request in call:
                if request.reply is PENDING:
                    size += FRAMING_BYTES + len(request.key)
                    size += sum(len(word) for word in request.command if isinstance(word, bytes | str))
                    if batch and size > BATCH_BYTES_MAX:
                        return batch
                    batch.append(request)
        return batch

    async def _exchange(self, batch: list[Request]) -> None:
        """Runs the requests, except for reads whose local values PINION SYNC confirms."""
        local, remote, commands, must_sync = [], [], [], False
        for request in batch:
            entry = self._entry(request)
            if not entry:
                request.mark_sent()
            # A thread that leaves after this check sees the mark, and releases the lease.
            if request.reply is not PENDING:
                request.is_in_doubt = False
                continue
            # A miss needs a proof too: PINION SYNC fails on a server that has become a replica.
            oldest_proof = max(request.began_at - (entry.bound if entry else self._max_staleness), request.written_at)
            must_sync |= request.is_read and self._proof.synced_at <= oldest_proof
            if entry:
                local.append((request, entry))
            else:
                remote.append(request)
                commands += [request.command, ("PTTL", request.key)] if request.is_read else [request.command]
        self._filling, generation, sent_at = {request.key for request in remote}, self._proof.generation, now()
        replies = iter(await self._call(*[SYNC] * must_sync, *commands))
        if must_sync or commands:
            self._watchdog.on_success(now() - sent_at)
        if must_sync:
            self._on_sync(next(replies), sent_at)
        for request, entry in local:
            if entry.is_valid(now()):
                entry.was_read = True
                request.answer([entry.value, None, None, 0])
        for request in remote:
            reply = next(replies)
            request.answer(reply)
            if request.is_read:
                ttl_ms = next(replies)
                if errors := [it for it in (reply, ttl_ms) if isinstance(it, Exception)]:
                    request.reply = errors[0]
                elif request.key in self._filling:
                    self._keep(request.key, reply, ttl_ms, sent_at, generation)

    def _entry(self, request: Request) -> Entry | None:
        entry = self._store.entries.get(request.key) if request.is_read else None
        if entry is None or entry.proof is not self._proof or (request.lease_s and entry.value is None):
            return None
        return entry if entry.is_valid(now()) else None

    def _keep(self, key: bytes, reply: Any, ttl_ms: int, sent_at: float, generation: int) -> None:
        """Caches the reply of a VGET, unless its value has to be loaded."""
        value, bound = reply[0] if reply else None, self._bound(key)
        is_final = not reply or len(reply) == 2 or (value is not None and not reply[2] and not reply[3])
        if is_final and bound > 0 and (ttl_ms == -2) == (value is None):
            # The server may report an expiry late.
            expires_at = math.inf if ttl_ms < 0 else sent_at + ttl_ms / 1000
            self._store.put(key, Entry(value, expires_at, self._proof, generation, bound))

    def _bound(self, key: bytes) -> float:
        prefix = max((prefix for prefix in self._classes if key.startswith(prefix)), key=len, default=None)
        return self._max_staleness if prefix is None else min(self._max_staleness, self._classes[prefix] / 1000)

    async def _release(self) -> None:
        for _ in range(len(self._abandoned)):
            request, expired_at = self._abandoned[0]
            if request.token is not None and now() < expired_at:
                # An expired value only ends the lease. Its version is too low to replace a value that is served stale.
                await self._call(("VSET", request.key, b"", "LEASE", request.token, "VER", 0, "PXAT", 1))
            elif request.is_in_doubt and now() < expired_at and await self._call(("PTTL", request.key)) == [-2]:
                # If the lease is another client's, the key is loaded twice. DEL could reach an origin.
                await self._call(("VDEL", request.key, "VER", 0))
            self._abandoned.popleft()

    async def _connect(self) -> None:
        # With Sentinel, the client's writes may have gone to another primary.
        address = getattr(self._pool, "master_address", None)
        if address and self._connection and (self._connection.host, self._connection.port) != tuple(address):
            await self._disconnect()
        if self._connection is not None:
            return
        given = self._pool.connection_kwargs.items()
        options = {name: value for name, value in given if not name.startswith(DROPPED_OPTIONS)}
        self._connection = self._pool.connection_class(**{**options, "protocol": 3, "decode_responses": False})
        self._socket_timeout_s = self._connection.socket_timeout or math.inf
        await self._driver.connect(self._connection, self._on_invalidation)
        self._watchdog.on_reply()
        (reply,) = await self._call(("CLIENT", "TRACKING", "ON"))
        if isinstance(reply, Exception):
            raise reply

    async def _disconnect(self) -> None:
        self._proof.generation += 1
        self._proof.synced_at = -math.inf
        connection, self._connection = self._connection, None
        if connection is not None:
            self._driver.abort(connection)
            await self._runtime.result(connection.disconnect(nowait=True))

    async def _call(self, *commands: Command) -> list[Any]:
        connection, replies = self._connection, []
        if commands:
            await self._runtime.result(connection.send_packed_command(connection.pack_commands(commands)))
        for _ in commands:
            try:
                replies.append(await self._driver.read(connection))
            except redis.ResponseError as error:
                replies.append(error)
            self._watchdog.on_reply()
        return replies

    def _on_sync(self, reply: Any, sent_at: float) -> None:
        if not isinstance(reply, redis.ResponseError):
            if reply != self._classes:
                self._classes = reply
                self._proof.generation += 1
            self._proof.synced_at = sent_at
        elif str(reply).startswith("unknown"):
            raise UnsupportedServerError("the server does not know PINION SYNC; this cache needs a current Pinion")
        else:
            raise reply

    def _on_invalidation(self, message: list[Any]) -> None:
        if message[1] is None:
            self._proof.generation += 1
            return
        for key in message[1]:
            self._store.remove(key)
            self._filling.discard(key)
