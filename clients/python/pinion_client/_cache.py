"""The caches that applications use."""

import functools
import inspect
import json
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from typing import Any, ClassVar, ParamSpec, TypeVar, cast

import redis
import redis.asyncio

from ._core import Core, Loaded, millis
from ._decorator import Serializer, Tags, identifier
from ._runtime import Asyncio, Threads, run_blocking

P = ParamSpec("P")
R = TypeVar("R")


class NearCache(Core[redis.Redis | redis.RedisCluster]):
    """Serves strings from this process, for at most `max_staleness` seconds after they were replaced.

    `client` supplies the address, TLS, user and timeouts, and runs the writes. The cache opens one more connection to
    each primary, which threads share. It starts no thread, and is empty in a forked child.

    `max_bytes` limits the local values, each with 300 bytes of overhead. `lease` is how long other processes wait for
    a loader, in seconds; the result of a slower loader is not stored. Methods raise the errors of redis-py, but with
    `fail_open`, `get_or_load` and `cached` call their function directly while the server is unavailable.
    """

    _runtime_type = Threads
    _library: ClassVar[Any] = redis

    def get(self, key: str | bytes) -> bytes | None:
        """Reads a string. Missing keys are cached too."""
        entry = self._hit(key.encode() if isinstance(key, str) else key)
        return self.get_many([key])[0] if entry is None else entry.value

    def get_many(self, keys: Iterable[str | bytes]) -> list[bytes | None]:
        """Reads strings of any slots, and returns them in order. Misses are pipelined; the read is not atomic."""
        return run_blocking(self._get_many(keys))

    def set(self, key: str | bytes, value: str | bytes, ttl: float | None = None) -> None:
        """Stores a string, which expires after `ttl` seconds if that is given."""
        run_blocking(self._set(key, value, ttl))

    def delete(self, key: str | bytes, version: int | None = None) -> bool:
        """Deletes a key, and returns whether it existed. A value that is being loaded for it will not be stored.

        With the source's new `version`, a value with a higher one is kept, and lower ones are refused for a minute.
        """
        return run_blocking(self._delete(key, version))

    def invalidate_tag(self, tag: str) -> None:
        """Deletes all keys with this tag. That empties the local caches of all processes."""
        run_blocking(self._invalidate_tag(tag))

    def get_or_load(self, key: str | bytes, ttl: float, loader: Callable[[], Loaded | bytes | str]) -> bytes:
        """Reads a key. If it is missing, one of all the processes that ask for it runs `loader`, while the others wait.

        The result is stored for `ttl` seconds, unless the key is written, deleted or invalidated during the load. If
        the loader raises or the server refuses its result, the next process runs its own.
        """
        return run_blocking(self._get_or_load(key, ttl, loader))

    def cached(
        self, ttl: float, *, tags: Tags = (), key: Callable[..., str] | None = None, serializer: Serializer = json
    ) -> Callable[[Callable[P, R]], Callable[P, R]]:
        """A decorator that caches a function's results with `get_or_load`.

        A key is the function's module and name with its arguments, which must be None, numbers, strings, bytes, UUIDs,
        or lists and tuples of them. Otherwise give `key`, a function of the same arguments, whose result replaces them
        in the key. `tags` may be such a function too.
        """
        millis(ttl)

        def decorate(function: Callable[P, R]) -> Callable[P, R]:
            if inspect.iscoroutinefunction(function):
                raise TypeError(f"{function.__qualname__} is async; use AsyncNearCache")
            identify = identifier(function, key, tags)

            @functools.wraps(function)
            def wrapper(*args: P.args, **kwargs: P.kwargs) -> R:
                full_key, own_tags = identify(*args, **kwargs)

                def load() -> Loaded:
                    return Loaded(serializer.dumps(function(*args, **kwargs)), tags=own_tags)

                # Even a result that was just computed is decoded, so that hits and misses return the same types.
                return cast(R, serializer.loads(self.get_or_load(full_key, ttl, load)))

            return wrapper

        return decorate

    def close(self) -> None:
        """Finishes releasing leases, and closes the cache's own connections. A later read opens them again."""
        run_blocking(self._close())


class AsyncNearCache(Core[redis.asyncio.Redis | redis.asyncio.RedisCluster]):
    """`NearCache` for asyncio, with the same options. It belongs to the event loop that first uses it.

    Any call can be cancelled. That releases its lease, and affects neither other calls nor the local values. Only
    if the server then stays silent is the connection replaced, which drops the values that were read on it.
    """

    _runtime_type = Asyncio
    _runtime: Asyncio
    _library: ClassVar[Any] = redis.asyncio

    async def get(self, key: str | bytes) -> bytes | None:
        """Reads a string. A local hit does not yield to the event loop."""
        entry = self._hit(key.encode() if isinstance(key, str) else key)
        return (await self._get_many([key]))[0] if entry is None else entry.value

    async def get_many(self, keys: Iterable[str | bytes]) -> list[bytes | None]:
        """Reads strings in order, like `NearCache.get_many`."""
        return await self._get_many(keys)

    async def set(self, key: str | bytes, value: str | bytes, ttl: float | None = None) -> None:
        """Stores a string, which expires after `ttl` seconds if that is given."""
        await self._set(key, value, ttl)

    async def delete(self, key: str | bytes, version: int | None = None) -> bool:
        """Deletes a key, like `NearCache.delete`."""
        return await self._delete(key, version)

    async def invalidate_tag(self, tag: str) -> None:
        """Deletes all keys with this tag. That empties the local caches of all processes."""
        await self._invalidate_tag(tag)

    async def get_or_load(
        self, key: str | bytes, ttl: float, loader: Callable[[], Awaitable[Loaded | bytes | str]]
    ) -> bytes:
        """Reads or loads a key, like `NearCache.get_or_load`. The loader runs in the caller's task."""
        return await self._get_or_load(key, ttl, loader)

    def cached(
        self, ttl: float, *, tags: Tags = (), key: Callable[..., str] | None = None, serializer: Serializer = json
    ) -> Callable[[Callable[P, Awaitable[R]]], Callable[P, Coroutine[Any, Any, R]]]:
        """A decorator for async functions, like `NearCache.cached`. `key` and `tags` are plain functions."""
        millis(ttl)

        def decorate(function: Callable[P, Awaitable[R]]) -> Callable[P, Coroutine[Any, Any, R]]:
            identify = identifier(function, key, tags)
            if not inspect.iscoroutinefunction(inspect.unwrap(function, stop=inspect.iscoroutinefunction)):
                raise TypeError(f"{function.__qualname__} is not async; use NearCache")

            @functools.wraps(function)
            async def wrapper(*args: P.args, **kwargs: P.kwargs) -> R:
                full_key, own_tags = identify(*args, **kwargs)

                async def load() -> Loaded:
                    return Loaded(serializer.dumps(await function(*args, **kwargs)), tags=own_tags)

                return cast(R, serializer.loads(await self.get_or_load(full_key, ttl, load)))

            return wrapper

        return decorate

    async def aclose(self) -> None:
        """Finishes releasing leases, and closes the cache's own connections. Any event loop can then use it again."""
        await self._close()
        # The links are kept, so that a call that is still being cancelled cannot leave a new one open.
        if all(link.is_idle for link in self._links.values()):
            self._runtime.forget_loop()
            self._store.clear()
            self._skipped_until.clear()
