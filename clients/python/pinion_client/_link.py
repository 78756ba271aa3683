"""The tracking connection to one primary. It has no thread: invalidations are read with the replies.

Invariants
- A proof counts from before its request was sent, and is extended only after the invalidations before the reply.
- A connection's values end with it, because the server forgets what it has read.
"""

import math
import threading
from typing import Any

import redis

from ._store import Entry, Proof, Store, now

Command = tuple[bytes | str | int, ...]

SYNC = ("PINION", "SYNC", "WITHCLASSES")
# Options of redis-py that would let it replace the socket unnoticed.
DROPPED_OPTIONS = ("maint", "orig_", "oss_cluster_maint", "retry", "health_check_interval")


class UnsupportedServerError(redis.RedisError):
    """The server cannot bound the staleness of a cache."""


class Link:
    """Its lock must be held for all methods."""

    def __init__(self, pool: redis.ConnectionPool, store: Store, max_staleness: float) -> None:
        self.lock = threading.Lock()
        self.proof = Proof()
        self.timeout_count = 0
        self._pool = pool
        self._store = store
        self._max_staleness = max_staleness
        # The bounds of the server's consistency classes in milliseconds, by key prefix.
        self._classes: dict[bytes, int] = {}
        self._connection: Any = None
        # The key whose value is on its way, unless it was invalidated.
        self._filling: bytes | None = None

    def sync(self) -> None:
        self._call(must_sync=True)

    def fetch(self, key: bytes, command: Command, must_sync: bool) -> list[Any] | None:
        """Runs a VGET, and caches its value unless that has to be loaded."""
        self._open()
        self._filling, generation, sent_at = key, self.proof.generation, now()
        reply, ttl_ms = self._call(command, ("PTTL", key), must_sync=must_sync)
        value = reply[0] if reply else None
        is_final = not reply or len(reply) == 2 or (value is not None and not reply[2] and not reply[3])
        bound = self._bound(key)
        if is_final and bound > 0 and self._filling is not None and (ttl_ms == -2) == (value is None):
            # The server may report an expiry late.
            expires_at = math.inf if ttl_ms < 0 else sent_at + ttl_ms / 1000
            self._store.put(key, Entry(value, expires_at, self.proof, generation, bound))
        return list(reply) if reply else None

    def follow_sentinel(self) -> None:
        """Closes the connection if the client's writes have gone to another primary."""
        address = getattr(self._pool, "master_address", None)
        if address and self._connection and (self._connection.host, self._connection.port) != tuple(address):
            self.close()

    def close(self) -> None:
        self.proof.generation += 1
        self.proof.synced_at = -math.inf
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.disconnect()

    def _bound(self, key: bytes) -> float:
        prefix = max((prefix for prefix in self._classes if key.startswith(prefix)), key=len, default=None)
        return self._max_staleness if prefix is None else min(self._max_staleness, self._classes[prefix] / 1000)

    def _open(self) -> None:
        if self._connection is not None:
            return
        given = self._pool.connection_kwargs.items()
        options = {name: value for name, value in given if not name.startswith(DROPPED_OPTIONS)}
        connection: Any = self._pool.connection_class(**{**options, "protocol": 3, "decode_responses": False})
        try:
            connection.connect()
            # redis-py has no public hook for invalidations.
            connection._parser.set_invalidation_push_handler(self._on_invalidation)
            connection.send_command("CLIENT", "TRACKING", "ON")
            connection.read_response()
        except BaseException as error:
            self.timeout_count += isinstance(error, redis.TimeoutError)
            connection.disconnect()
            raise
        self._connection = connection

    def _call(self, *commands: Command, must_sync: bool) -> list[Any]:
        self._open()
        must_sync = must_sync or self.proof.synced_at == -math.inf
        connection, sent_at = self._connection, now()
        try:
            connection.send_packed_command(connection.pack_commands([SYNC] * must_sync + list(commands)))
            if must_sync:
                self._read_sync(sent_at)
            replies = [self._read() for _ in commands]
        except BaseException as error:
            self.timeout_count += isinstance(error, redis.TimeoutError)
            # Even after KeyboardInterrupt, an unread reply must not be taken for that of the next request.
            self.close()
            raise
        for reply in replies:
            if isinstance(reply, redis.ResponseError):
                raise reply
        return replies

    def _read(self) -> Any:
        try:
            return self._connection.read_response()
        except redis.ResponseError as error:
            return error

    def _read_sync(self, sent_at: float) -> None:
        reply = self._read()
        if not isinstance(reply, redis.ResponseError):
            if reply != self._classes:
                self._classes = reply
                self.proof.generation += 1
            self.proof.synced_at = sent_at
        elif str(reply).startswith("unknown"):
            raise UnsupportedServerError("the server does not know PINION SYNC; this cache needs a current Pinion")
        else:
            raise reply

    def _on_invalidation(self, message: list[Any]) -> None:
        if message[1] is None:
            self.proof.generation += 1
            return
        for key in message[1]:
            self._store.remove(key)
            if key == self._filling:
                self._filling = None
