"""Runs the rounds of a link, and does their I/O. A round sends one pipeline and reads its replies.

A round belongs to its link, not to a caller, so a caller may leave at any time. The round then goes on, in a task or
in the thread of the next caller, which keeps the connection and its local values. But the caller may have left because
the connection is dead, so the `Watchdog` then limits how long the server may stay silent.
"""

import asyncio
import math
import select
import threading
import types
from collections.abc import Callable, Coroutine, Generator
from typing import Any

import redis

from ._store import now

Round = Coroutine[Any, Any, None]
Condition = Callable[[], bool]
OnInvalidation = Callable[[list[Any]], None]

GRACE_S_MIN, GRACE_S_MAX = 0.5, 8.0
# How often a round that waits for the server checks the watchdog.
TICK_S = 0.05

PUSH = object()


class Watchdog:
    """The deadline for the next reply of a round. There is none until the watchdog is armed."""

    def __init__(self) -> None:
        self.is_armed = False
        self.grace_s = GRACE_S_MIN
        self._since = -math.inf

    @property
    def is_overdue(self) -> bool:
        return self.is_armed and now() > self._since + self.grace_s

    def arm(self) -> None:
        if not self.is_armed:
            self._since, self.is_armed = now(), True

    def on_reply(self) -> None:
        self._since = now()

    def on_stall(self) -> None:
        """The server may only be slow, and must get enough time in the end."""
        self.grace_s = min(self.grace_s * 2, GRACE_S_MAX)

    def on_success(self, duration_s: float) -> None:
        if duration_s < GRACE_S_MIN:
            self.grace_s = GRACE_S_MIN


class ThreadDriver:
    """Callers take turns to run the round. It is suspended while they wait for a reply, so an exception that a signal
    handler or gevent raises during that wait leaves it intact. At any other point, the exception ends the round.
    """

    # Nothing runs once the caller has left, so it waits long enough to replace a dead connection.
    RELEASE_WAIT_S = 2 * GRACE_S_MIN

    def __init__(self, new_round: Callable[[], Round], watchdog: Watchdog) -> None:
        self._new_round, self._watchdog = new_round, watchdog
        self._lock = threading.Lock()
        self._round: Any = None
        # When the holder of the lock has to leave.
        self._until = math.inf

    async def run(self, is_done: Condition, wait_s: float = math.inf) -> None:
        """Runs rounds until `is_done`, for about `wait_s` at most."""
        until, acquired = now() + wait_s, list[bool]()
        try:
            # No signal handler can run between taking the lock and recording that, because both happen in one C call.
            acquired.extend(map(self._lock.acquire, [True], [-1 if wait_s == math.inf else wait_s]))
            if acquired[0]:
                self._until = until
                self._advance(is_done)
        finally:
            if True in acquired:
                self._lock.release()

    def run_soon(self) -> None:
        """The next caller does the work."""

    async def connect(self, connection: Any, on_invalidation: OnInvalidation) -> None:
        def on_push(message: list[Any]) -> object:
            if message[0] == b"invalidate":
                on_invalidation(message)
            return PUSH

        given = connection.socket_timeout, connection.socket_connect_timeout
        connection.socket_timeout, connection.socket_connect_timeout = map(self._timeout, given)
        connection.connect()
        connection.socket_timeout, connection.socket_connect_timeout = given
        connection.update_current_socket_timeout(connection.socket_timeout)
        # The parser's own method swallows exceptions, so an interrupted invalidation would be lost.
        connection._parser.handle_push_response = on_push

    async def read(self, connection: Any) -> Any:
        while True:
            until = now() + (connection.socket_timeout or math.inf)
            while not connection.can_read():
                if self._watchdog.is_overdue or now() > until:
                    raise redis.TimeoutError("Timeout reading from socket")
                await _suspend(connection._sock)
            limit = {"timeout": self._timeout(connection.socket_timeout)} if self._watchdog.is_armed else {}
            if (reply := connection.read_response(push_request=True, **limit)) is not PUSH:
                return reply

    def abort(self, connection: Any) -> None:
        """Closing a blocking socket never waits for its peer."""

    def _advance(self, is_done: Condition) -> None:
        while not is_done() and now() < self._until:
            if self._round is None or self._round.cr_frame is None:
                self._round = self._new_round()
            try:
                socket = self._round.send(None)
            except StopIteration:
                continue
            if not is_done():
                _wait_readable(socket)

    def _timeout(self, given: float | None) -> float | None:
        """Applies the watchdog to a call of redis-py that blocks."""
        if not self._watchdog.is_armed:
            return given
        return min(given or math.inf, self._watchdog.grace_s, max(self._until - now(), TICK_S))


class TaskDriver:
    """Each round is a task, which callers only wait for. There is one at a time, however many callers have left."""

    # The release continues without the caller.
    RELEASE_WAIT_S = 0.05

    def __init__(
        self,
        new_round: Callable[[], Round],
        watchdog: Watchdog,
        has_work: Condition,
        get_loop: Callable[[], asyncio.AbstractEventLoop],
    ) -> None:
        self._new_round, self._watchdog, self._has_work, self._get_loop = new_round, watchdog, has_work, get_loop
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._has_stalled = False
        self._waiters: dict[asyncio.Future[None], Condition] = {}
        self._connection: Any = None

    async def run(self, is_done: Condition, wait_s: float = math.inf) -> None:
        """Waits until `is_done`, for `wait_s` at most."""
        loop = self._get_loop()
        if is_done():
            return
        waiter = loop.create_future()
        timer = None if wait_s == math.inf else loop.call_later(wait_s, _wake, waiter)
        self._waiters[waiter] = is_done
        try:
            self._start()
            await waiter
        finally:
            del self._waiters[waiter]
            if timer:
                timer.cancel()

    def run_soon(self) -> None:
        """The garbage collector may call this, on any thread or after the event loop has ended."""
        try:
            self._get_loop().call_soon(self._start)
        except RuntimeError:
            pass

    async def connect(self, connection: Any, on_invalidation: OnInvalidation) -> None:
        async def on_push(message: list[Any]) -> None:
            on_invalidation(message)

        self._connection = connection
        await connection.connect()
        # redis-py has no public hook for invalidations.
        connection._parser.set_invalidation_push_handler(on_push)

    async def read(self, connection: Any) -> Any:
        return await connection.read_response()

    def abort(self, connection: Any) -> None:
        """An orderly close keeps the socket until the peer has taken the unsent bytes, or has answered over TLS."""
        if connection is not None and connection._writer is not None:
            connection._writer.transport.abort()

    def _start(self) -> None:
        if self._task is None and self._has_work():
            loop = self._get_loop()
            self._task, self._has_stalled = loop.create_task(self._new_round()), False
            self._task.add_done_callback(self._on_end)
            self._timer = loop.call_later(TICK_S, self._watch, self._task, False)

    def _watch(self, task: "asyncio.Task[None]", was_overdue: bool) -> None:
        # After the event loop was blocked, the round gets one more tick to read a reply that has arrived meanwhile.
        is_overdue = self._watchdog.is_overdue
        if was_overdue and is_overdue and not task.done():
            self._has_stalled = True
            self.abort(self._connection)
            task.cancel()
        self._timer = task.get_loop().call_later(TICK_S, self._watch, task, is_overdue)

    def _on_end(self, task: "asyncio.Task[None]") -> None:
        self._task, is_awaited = None, False
        if self._timer:
            self._timer.cancel()
        error = None if task.cancelled() else task.exception()
        must_stop = error is not None or (task.cancelled() and not self._has_stalled)
        for waiter, is_done in list(self._waiters.items()):
            if waiter.done():
                continue
            if is_done():
                waiter.set_result(None)
            elif isinstance(error, Exception):
                # As with threads, one caller gets an error that is not from redis-py, and the others try again.
                waiter.set_exception(error)
                error = None
            else:
                is_awaited = True
        # An event loop that shuts down cancels its tasks only once.
        if is_awaited or not must_stop:
            self._start()


Driver = ThreadDriver | TaskDriver


def _wake(waiter: "asyncio.Future[None]") -> None:
    if not waiter.done():
        waiter.set_result(None)


@types.coroutine
def _suspend(socket: Any) -> Generator[Any, None, None]:
    yield socket


def _wait_readable(socket: Any) -> None:
    """Consumes nothing, so it can be interrupted. `select` is the fallback because it limits descriptor numbers."""
    if hasattr(select, "poll"):
        poll = select.poll()
        poll.register(socket, select.POLLIN)
        poll.poll(TICK_S * 1000)
    else:
        select.select([socket], [], [], TICK_S)
