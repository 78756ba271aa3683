"""What differs between threads and asyncio.

The cache's logic is written once, as coroutines. With `Threads` they block instead of suspending, so `run_blocking`
completes them without an event loop.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar, cast

T = TypeVar("T")


class Threads:
    """The runtime of `NearCache`."""

    def lock(self) -> "threading.Lock":
        return threading.Lock()

    async def run_locked(self, lock: Any, work: Callable[[], Coroutine[Any, Any, None]], wait_s: float | None) -> None:
        with lock:
            await work()

    async def result(self, returned: Any) -> Any:
        """The result of a call of redis-py or of a loader."""
        return returned

    def callback(self, function: Callable[[Any], None]) -> Callable[[Any], object]:
        return function

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)


class Asyncio:
    """The runtime of `AsyncNearCache`."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        # The event loop has only weak references to its tasks.
        self._tasks: set[asyncio.Task[None]] = set()

    def lock(self) -> asyncio.Lock:
        return asyncio.Lock()

    async def run_locked(self, lock: Any, work: Callable[[], Coroutine[Any, Any, None]], wait_s: float | None) -> None:
        """The work continues if the caller is cancelled or has waited for `wait_s`, since others depend on it."""
        self._loop = self._loop or asyncio.get_running_loop()
        if self._loop is not asyncio.get_running_loop():
            raise RuntimeError("this AsyncNearCache belongs to another event loop; create one for each loop")

        async def run() -> None:
            async with lock:
                await work()

        task = asyncio.create_task(run())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        await asyncio.wait([task], timeout=wait_s)
        if task.done():
            task.result()

    async def result(self, returned: Any) -> Any:
        return await returned

    def callback(self, function: Callable[[Any], None]) -> Callable[[Any], object]:
        async def call(argument: Any) -> None:
            function(argument)

        return call

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


Runtime = Threads | Asyncio


def run_blocking(coroutine: Coroutine[Any, Any, T]) -> T:
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    except RuntimeError as error:
        # Python wraps a loader's StopIteration, which its caller may expect.
        if isinstance(error.__cause__, StopIteration) and str(error).startswith("coroutine"):
            raise error.__cause__ from None
        raise
    raise AssertionError("a coroutine was suspended without an event loop")
