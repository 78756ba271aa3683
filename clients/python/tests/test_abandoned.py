"""Calls that their callers abandon, on connections that are healthy, slow or dead. No client has a socket timeout."""

import asyncio
import contextlib
import signal
import socket
import threading
import unittest
from concurrent.futures import Future
from unittest.mock import patch

import redis
import redis.asyncio
from pinion_client import AsyncNearCache, NearCache
from servers import Gate, Server, connect, wait_until

HOUR = 3600
# Only a call that is stuck takes this long.
STUCK_S = 10


class Interrupt(BaseException):
    """Like KeyboardInterrupt and gevent's Timeout."""


class Fixture:
    def setUp(self):
        self.server = Server(self)
        self.server.client.mset({"local": "old", "a": "A", "b": "B"})
        self.gate = Gate(self, self.server.port)
        self.addCleanup(self.gate.is_open.set)

    def new_cache(self, kind, library, port=None, **options):
        client = connect(port or self.gate.port, library, **{"socket_timeout": None, **options})
        return kind(client, max_staleness=HOUR, lease=60)

    def wait_for_hold(self):
        self.assertTrue(self.gate.holds.wait(STUCK_S))
        self.gate.holds.clear()

    def assert_all_closed(self):
        wait_until(lambda: not self.gate.clients)


class TaskTests(Fixture, unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        self.errors = []
        asyncio.get_running_loop().set_debug(False)
        asyncio.get_running_loop().set_exception_handler(lambda _, context: self.errors.append(context))
        self.cache = self.new_cache(AsyncNearCache, redis.asyncio)
        await self.cache.get("local")

    async def asyncTearDown(self):
        await self.finish(self.cache.aclose())
        self.assertEqual((asyncio.all_tasks(), self.errors), ({asyncio.current_task()}, []))
        await asyncio.to_thread(self.assert_all_closed)

    async def finish(self, call):
        return await asyncio.wait_for(call, STUCK_S)

    async def start(self, call):
        """Returns once the gate has withheld a reply."""
        task = asyncio.create_task(call)
        await asyncio.to_thread(self.wait_for_hold)
        return task

    async def cancel(self, task):
        task.cancel()
        await asyncio.wait([task], timeout=STUCK_S)
        self.assertTrue(task.cancelled())

    async def test_a_dead_connection_is_replaced_and_its_values_are_dropped(self):
        self.gate.forget()
        await self.cancel(await self.start(self.cache.get("a")))
        self.server.run("SET local new")
        self.assertEqual(await self.finish(self.cache.get("b")), b"B")
        self.assertEqual((await self.cache.get("local"), self.gate.accepted), (b"new", 2))

    async def test_a_dead_handshake_is_replaced(self):
        await self.cache.aclose()
        self.gate.is_open.clear()
        task = await self.start(self.cache.get("a"))
        self.gate.forget()
        self.gate.is_open.set()
        await self.cancel(task)
        self.assertEqual(await self.finish(self.cache.get("b")), b"B")

    async def test_a_caller_that_leaves_the_queue_frees_those_that_stay(self):
        self.gate.forget()
        loading = await self.start(self.cache.get_or_load("k", HOUR, lambda: asyncio.sleep(0, "v")))
        with self.assertRaises(asyncio.TimeoutError):
            await asyncio.wait_for(self.cache.get("a"), 0.01)
        self.assertEqual((await self.finish(loading), self.server.run("GET k")), (b"v", b"v"))

    async def test_many_cancellations_keep_a_healthy_connection_and_add_no_tasks(self):
        self.gate.is_open.clear()
        await self.cancel(await self.start(self.cache.get("a")))
        for number in range(50):
            task = asyncio.create_task(self.cache.get(str(number)))
            await asyncio.sleep(0)
            await self.cancel(task)
        self.assertEqual(len(asyncio.all_tasks()), 2)
        self.gate.is_open.set()
        self.assertEqual(await self.cache.get_many(["b", "local"]), [b"B", b"old"])
        self.assertEqual((self.gate.accepted, self.server.calls("vget")), (1, 3))

    async def test_repeated_stalls_do_not_fail_another_caller(self):
        self.gate.is_open.clear()
        patient = await self.start(self.cache.get("b"))
        while self.gate.accepted < 3 and not patient.done():
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(self.cache.get("a"), 0.02)
            self.assertLess(len(asyncio.all_tasks()), 10)
        self.gate.is_open.set()
        self.assertEqual(await self.finish(patient), b"B")

    async def test_a_cancelled_loader_releases_its_lease_over_a_new_connection(self):
        async def loader():
            self.gate.forget()
            asyncio.current_task().cancel()
            await asyncio.Future()

        await asyncio.wait([asyncio.create_task(self.cache.get_or_load("k", HOUR, loader))])
        await self.finish(self.cache.aclose())
        self.assertFalse(self.server.is_leased("k"))

    async def test_a_closed_coroutine_releases_its_lease(self):
        call = self.cache.get_or_load("k", HOUR, lambda: asyncio.sleep(0))
        while (awaited := call.send(None)) is not None:
            await asyncio.wait([awaited])
        call.close()
        await self.finish(self.cache.aclose())
        self.assertFalse(self.server.is_leased("k"))

    async def test_a_cancelled_close_still_closes_a_dead_connection(self):
        self.gate.forget()
        await self.cancel(await self.start(self.cache.get("a")))
        closing = asyncio.create_task(self.cache.aclose())
        await asyncio.sleep(0)
        await self.cancel(closing)
        await asyncio.to_thread(self.assert_all_closed)

    async def test_a_connection_with_unsent_bytes_is_closed(self):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            writers = []

            async def skip_handshake(connection):
                writers.append(connection._writer)
                connection._parser.on_connect(connection)
                connection._reader.feed_data(b"+OK\r\n")

            port = listener.getsockname()[1]
            cache = self.new_cache(AsyncNearCache, redis.asyncio, port, redis_connect_func=skip_handshake)
            task = asyncio.create_task(cache.get(b"k" * (16 << 20)))
            await asyncio.to_thread(wait_until, lambda: writers and writers[0].transport.get_write_buffer_size())
            await self.cancel(task)
            await self.finish(cache.aclose())
            await self.finish(writers[0].wait_closed())


class ThreadTests(Fixture, unittest.TestCase):
    def setUp(self):
        super().setUp()
        self.cache = self.new_cache(NearCache, redis)
        self.cache.get("local")
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, self.on_signal))

    def tearDown(self):
        self.start(self.cache.close).result(STUCK_S)
        self.assert_all_closed()

    def on_signal(self, *_):
        raise Interrupt

    def start(self, call, *arguments):
        future = Future()

        def run():
            try:
                future.set_result(call(*arguments))
            except BaseException as error:
                future.set_exception(error)

        threading.Thread(target=run, daemon=True).start()
        return future

    def interrupt(self, call, *arguments):
        """Sends a signal to a call that is blocked, and another if the call does not end."""
        has_ended = threading.Event()

        def send():
            for count, wait_s in enumerate([0.12, STUCK_S]):
                if has_ended.wait(wait_s):
                    return count
                signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

        signals = self.start(send)
        try:
            self.assertRaises(Interrupt, call, *arguments)
        finally:
            has_ended.set()
        self.assertEqual(signals.result(), 1)

    def test_an_interrupt_keeps_a_healthy_connection(self):
        self.cache.get("changed")
        self.server.run("SET changed 1")
        self.gate.is_open.clear()
        self.interrupt(self.cache.get, "a")
        self.gate.is_open.set()
        self.assertEqual(self.cache.get_many(["b", "local"]), [b"B", b"old"])
        self.assertEqual((self.gate.accepted, self.server.calls("vget")), (1, 4))
        self.cache.refresh()
        self.assertEqual(self.cache.get("changed"), b"1")

    def test_a_dead_connection_is_replaced_and_its_values_are_dropped(self):
        self.gate.forget()
        self.interrupt(self.cache.get, "a")
        self.server.run("SET local new")
        self.assertEqual(self.start(self.cache.get, "b").result(STUCK_S), b"B")
        self.assertEqual(self.cache.get("local"), b"new")

    def test_a_caller_that_leaves_the_queue_frees_those_that_stay(self):
        self.gate.forget()
        patient = self.start(self.cache.get, "b")
        self.wait_for_hold()
        self.interrupt(self.cache.get_or_load, "k", HOUR, self.fail)
        self.assertEqual(patient.result(STUCK_S), b"B")

    def test_an_interrupted_load_ends_while_the_server_is_silent(self):
        for step in ["reply", "handshake"]:
            self.gate.is_open.clear()
            self.interrupt(self.cache.get_or_load, step, HOUR, self.fail)
            self.gate.is_open.set()
            self.assertEqual(self.cache.get("b"), b"B")
            self.cache.close()
            self.assertFalse(self.server.is_leased(step))

    def test_an_interrupted_loader_releases_its_lease_over_a_new_connection(self):
        def loader():
            self.gate.forget()
            raise Interrupt

        self.assertRaises(Interrupt, self.start(self.cache.get_or_load, "k", HOUR, loader).result, STUCK_S)
        self.assertFalse(self.server.is_leased("k"))

    def test_an_interrupted_invalidation_is_not_lost(self):
        self.server.run("SET local new")
        self.cache.refresh()
        # Some task queues interrupt with an ordinary exception.
        with patch("pinion_client._store.Store.remove", side_effect=ValueError):
            self.assertRaises(ValueError, self.cache.get, "local")
        self.assertEqual(self.cache.get("local"), b"new")

    def test_an_interrupted_cleanup_leaves_no_reply_for_the_next_call(self):
        with (
            patch("redis.Connection.read_response", side_effect=Interrupt),
            patch("pinion_client._link.Link._disconnect", side_effect=Interrupt),
        ):
            self.assertRaises(Interrupt, self.cache.get, "a")
        self.assertEqual(self.cache.get("b"), b"B")


class ClusterTests(unittest.IsolatedAsyncioTestCase):
    async def test_a_dead_connection_to_a_primary_is_replaced(self):
        asyncio.get_running_loop().set_debug(False)
        server = Server(self, "--cluster-enabled", "yes", port_flags=["--cluster-port"])
        server.run("CLUSTER ADDSLOTSRANGE 0 16383")
        wait_until(lambda: server.run("SET k v"))
        gate = Gate(self, server.port)
        address = ("127.0.0.1", gate.port)
        client = redis.asyncio.RedisCluster(*address, socket_timeout=None, address_remap=lambda _: address)
        cache = AsyncNearCache(client)
        await cache.get("connect")
        gate.forget()
        with self.assertRaises(asyncio.TimeoutError):
            await asyncio.wait_for(cache.get("k"), 0.01)
        self.assertEqual(await asyncio.wait_for(cache.get("k"), STUCK_S), b"v")
        await cache.aclose()
        await client.aclose()
