"""What differs between threads and asyncio.

The cache's logic is written once, as coroutines. With `Threads` they block instead of suspending, so `run_blocking`
completes them without an event loop.
"""

import asyncio
import time
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar, cast

from ._driver import Condition, Round, TaskDriver, ThreadDriver, Watchdog

T = TypeVar("T")


class Threads:
    """The runtime of `NearCache`."""

    def driver(self, new_round: Callable[[], Round], watchdog: Watchdog, has_work: Condition) -> ThreadDriver:
        return ThreadDriver(new_round, watchdog)

    async def result(self, returned: Any) -> Any:
        """The result of a call of redis-py or of a loader."""
        return returned

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)


class Asyncio:
    """The runtime of `AsyncNearCache`."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None

    def driver(self, new_round: Callable[[], Round], watchdog: Watchdog, has_work: Condition) -> TaskDriver:
        return TaskDriver(new_round, watchdog, has_work, self._own_loop)

    async def result(self, returned: Any) -> Any:
        return await returned

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def forget_loop(self) -> None:
        self._loop = None

    def _own_loop(self) -> asyncio.AbstractEventLoop:
        self._loop = self._loop or asyncio.get_running_loop()
        if self._loop is not asyncio.get_running_loop():
            raise RuntimeError("this AsyncNearCache belongs to another event loop; create one for each loop")
        return self._loop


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
