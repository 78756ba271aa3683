"""AsyncNearCache against real servers: the shared tests, concurrency and cancellation."""

import asyncio
import functools
import threading
import unittest

import redis.asyncio
from pinion_client import AsyncNearCache, NearCache
from servers import TIMEOUT_S, Gate, Server, connect
from test_near_cache import HOUR, SharedTests, profile


def as_async(function):
    @functools.wraps(function)
    async def call(*args, **kwargs):
        return await asyncio.to_thread(function, *args, **kwargs)

    return call


class Blocking:
    """Gives an AsyncNearCache the interface of a NearCache, with an event loop on another thread."""

    def __init__(self, cache, loop):
        self.cache, self.loop = cache, loop
        self.close = self.blocking(cache.aclose)

    def blocking(self, call):
        return lambda *args, **kwargs: asyncio.run_coroutine_threadsafe(call(*args, **kwargs), self.loop).result()

    def __getattr__(self, name):
        found = getattr(self.cache, name)
        return found if name in ("refresh", "used_bytes") else self.blocking(found)

    def get_or_load(self, key, ttl, loader):
        return self.blocking(self.cache.get_or_load)(key, ttl, as_async(loader))

    def cached(self, ttl, **options):
        return lambda function: self.blocking(self.cache.cached(ttl, **options)(as_async(function)))


class AsyncTests(SharedTests, unittest.TestCase):
    library = redis.asyncio

    def cache(self, client, **options):
        loop = asyncio.new_event_loop()
        threading.Thread(target=lambda: (loop.run_forever(), loop.close()), daemon=True).start()
        cache = Blocking(AsyncNearCache(client, **options), loop)
        self.addCleanup(loop.call_soon_threadsafe, loop.stop)
        self.addCleanup(cache.blocking(client.aclose))
        self.addCleanup(cache.close)
        return cache


class TaskTests(unittest.IsolatedAsyncioTestCase):
    def setUp(self):
        self.server = Server(self)
        self.gate = Gate(self, self.server.port)

    async def asyncSetUp(self):
        asyncio.get_running_loop().set_debug(False)
        self.cache = AsyncNearCache(connect(self.gate.port, redis.asyncio), max_staleness=HOUR, lease=60)
        self.addAsyncCleanup(self.cache.aclose)
        await self.cache.get("local")

    async def test_more_tasks_than_pooled_connections_load_each_key_once(self):
        loads = []

        @self.cache.cached(HOUR, key=str)
        async def echo(number):
            loads.append(number)
            return number

        numbers = list(range(200))
        self.assertEqual(await asyncio.gather(*map(echo, numbers * 3)), numbers * 3)
        self.assertEqual(sorted(loads), numbers)

    async def test_a_cancellation_at_any_step_leaves_no_lease_and_keeps_local_values(self):
        loading = asyncio.Event()

        async def loader():
            loading.set()
            await asyncio.Future()

        for step in range(30):
            loading.clear()
            task = asyncio.create_task(self.cache.get_or_load(f"k{step}", HOUR, loader))
            for _ in range(step):
                await asyncio.sleep(0)
            if step == 29:
                await loading.wait()
            # Some frameworks repeat a cancellation at every await.
            while task.cancel():
                await asyncio.sleep(0)
            self.assertTrue(task.cancelled())
            await self.cache.get(f"after{step}")
            self.assertFalse(self.server.is_leased(f"k{step}"), step)
        before = self.server.calls("vget")
        self.assertEqual((await self.cache.get("local"), self.server.calls("vget")), (None, before))

    async def test_a_cancellation_in_flight_releases_only_its_own_lease(self):
        self.server.run("VGET foreign LEASE 60000")
        self.gate.is_open.clear()
        tasks = [asyncio.create_task(self.cache.get_or_load(key, HOUR, self.fail)) for key in ["own", "foreign"]]
        await asyncio.to_thread(self.gate.holds.wait, TIMEOUT_S)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        self.gate.is_open.set()
        await self.cache.aclose()
        self.assertEqual([self.server.is_leased(key) for key in ["own", "foreign"]], [False, True])

    async def test_a_lease_abandoned_during_another_release_is_released(self):
        loading = asyncio.Semaphore(0)

        async def loader():
            loading.release()
            await asyncio.Future()

        tasks = [asyncio.create_task(self.cache.get_or_load(key, HOUR, loader)) for key in "ab"]
        for _ in tasks:
            await loading.acquire()
        self.gate.is_open.clear()
        for task in tasks:
            task.cancel()
            await asyncio.wait([task])
        self.gate.is_open.set()
        await self.cache.aclose()
        self.assertEqual([self.server.is_leased(key) for key in "ab"], [False, False])

    async def test_the_wrong_client_function_or_loop_is_refused(self):
        self.assertRaisesRegex(TypeError, "redis.asyncio", AsyncNearCache, self.server.client)
        self.assertRaisesRegex(TypeError, "use NearCache", self.cache.cached(HOUR), profile)
        self.assertRaisesRegex(TypeError, "use Async", NearCache(self.server.client).cached(HOUR), as_async(profile))
        with self.assertRaisesRegex(RuntimeError, "another event loop"):
            await asyncio.to_thread(asyncio.run, self.cache.get("k"))
