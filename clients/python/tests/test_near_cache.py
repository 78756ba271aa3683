"""The package against real servers."""

import multiprocessing
import signal
import subprocess
import sys
import tempfile
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import Mock

import redis
from pinion_client import Loaded, NearCache
from servers import TIMEOUT_S, Gate, Server, connect, wait_until

BOUND = 0.1
HOUR = 3600
SCRIPT = """
import pinion_client, redis
@pinion_client.NearCache(redis.Redis("127.0.0.1", {port})).cached(60)
def load():
    return "{name}"
print(load())
"""


def profile(user, fields=("name",)):
    profile.calls += 1
    return {"user": user, "fields": fields}


profile.calls = 0


def describe(*args, **kwargs):
    return repr((args, kwargs))


class SharedTests:
    """For both caches. A subclass supplies `library` and `cache`."""

    def connect(self, port, **options):
        return connect(port, self.library, **options)

    def assert_bounded(self, cache, key, new):
        """Call it after a write."""
        written_at = time.monotonic()

        def is_new():
            age, found = time.monotonic() - written_at, cache.get(key)
            assert found == new or age < BOUND, f"{found} after {age} s"
            return found == new

        wait_until(is_new)

    def test_values_are_served_locally_until_they_change(self):
        server = Server(self)
        for options in [{"protocol": 2, "decode_responses": True}, {"protocol": 3, "db": 0}]:
            cache = self.cache(self.connect(server.port, **options))
            changes = [("SET k 1", b"1"), ("FLUSHALL", None), ("SET k 2 TAG t", b"2"), ("INVALIDATE TAG t", None)]
            for change, value in changes:
                server.run(change)
                self.assert_bounded(cache, "k", value)
                cache.refresh()
                cache.get("k")
                before = server.calls("vget")
                self.assertEqual([cache.get("k") for _ in range(1000)], [value] * 1000)
                self.assertEqual(server.calls("vget"), before)
            server.run("CLIENT KILL TYPE normal SKIPME yes")
            server.client.set("k", b"\xff")
            self.assert_bounded(cache, b"k", b"\xff")
        server.run("LPUSH list a")
        self.assertRaisesRegex(redis.ResponseError, "WRONGTYPE", cache.get, "list")
        self.assertEqual(cache.get("k"), b"\xff")

    def test_threads_read_their_own_writes_within_the_size_limit(self):
        cache = self.cache(self.connect(Server(self).port), max_staleness=HOUR, max_bytes=10_000)

        def work(thread):
            for number in range(300):
                cache.set(f"own:{thread}", str(number))
                self.assertEqual(cache.get(f"own:{thread}"), str(number).encode())
                cache.get(f"own:{(thread + 1) % 4}")
                self.assertIsNone(cache.get(f"missing:{number}"))

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(work, range(4)))
        self.assertTrue(5_000 < cache.used_bytes <= 10_000)

    def test_a_value_ends_with_its_ttl(self):
        cache = self.cache(self.connect(Server(self).port), max_staleness=HOUR)
        cache.set("k", "v", ttl=0.3)
        wait_until(lambda: cache.get("k") is None)

    def test_reads_fail_after_the_bound_in_a_partition(self):
        server = Server(self)
        gate = Gate(self, server.port)
        cache = self.cache(self.connect(gate.port, socket_timeout=1))
        server.run("SET k old")
        self.assert_bounded(cache, "k", b"old")
        gate.is_open.clear()
        server.run("SET k new")
        written_at = time.monotonic()
        with self.assertRaises(redis.TimeoutError):
            while True:
                age = time.monotonic() - written_at
                self.assertEqual((cache.get("k"), age < BOUND), (b"old", True))
        gate.is_open.set()
        self.assert_bounded(cache, "k", b"new")

    def test_a_replica_is_never_read(self):
        server = Server(self)
        cache = self.cache(self.connect(server.port), max_staleness=0)
        cache.get("k")
        server.run("REPLICAOF 127.0.0.1 1")
        for key in ["k", "other"]:
            self.assertRaises(redis.ReadOnlyError, cache.get, key)

    def test_a_load_that_fails_or_is_outdated_stores_nothing(self):
        server = Server(self)
        cache = self.cache(self.connect(server.port), lease=60)
        self.assertRaises(ZeroDivisionError, cache.get_or_load, "k", HOUR, lambda: 1 / 0)
        for change in [lambda: cache.delete("k"), lambda: cache.invalidate_tag("tag")]:
            loaded = cache.get_or_load("k", HOUR, lambda change=change: (change(), Loaded("old", tags="tag"))[1])
            self.assertEqual((loaded, server.run("GET k")), (b"old", None))
        cache.delete("k", version=2)
        for version, stored in [(1, None), (2, b"")]:
            cache.get_or_load("k", HOUR, lambda version=version: Loaded("", version))
            self.assertEqual(server.run("GET k"), stored)
        too_many = Loaded("", tags=[str(number) for number in range(40)])
        self.assertRaises(redis.ResponseError, cache.get_or_load, "t", HOUR, lambda: too_many)
        self.assertEqual(cache.get_or_load("t", HOUR, lambda: "v"), b"v")
        self.assertEqual(server.calls("vget"), 7)
        self.assertEqual(cache.get_or_load("k", HOUR, self.fail), b"")

    def test_no_error_leaves_a_lease(self):
        server = Server(self, "--maxmemory-policy", "noeviction")
        cache = self.cache(self.connect(server.port), lease=60)
        server.run("VSET stale old VER 1")
        server.run("VDEL stale VER 2 STALE 60000")
        for key, error, loader in [
            ("stale", ZeroDivisionError, lambda: 1 / 0),
            ("type", TypeError, lambda: 1),
            ("tag", redis.DataError, lambda: Loaded("", tags=[None])),
            ("version", redis.ResponseError, lambda: Loaded("", -1)),
        ]:
            self.assertRaises(error, cache.get_or_load, key, HOUR, loader)
            cache.close()
            self.assertFalse(server.is_leased(key), key)
        self.assertEqual(server.run("GET stale"), b"old")

        def fill_memory():
            for number in range(40):
                server.client.setrange(number, 1 << 20, "x")
            server.run("CONFIG SET maxmemory 32mb")
            self.assertRaises(redis.OutOfMemoryError, server.run, "SET other v")
            return "v"

        for key, loader in [("large", lambda: b"v" * (17 << 20)), ("full", fill_memory)]:
            with self.assertLogs("pinion_client"):
                self.assertEqual(cache.get_or_load(key, HOUR, loader)[:1], b"v")
            cache.close()
            self.assertFalse(server.is_leased(key), key)

    def test_a_lease_whose_token_was_lost_is_revoked(self):
        server = Server(self)
        gate = Gate(self, server.port)
        cache = self.cache(self.connect(gate.port, socket_timeout=1), lease=60)
        wait_until(lambda: cache.get("connect") is None)
        gate.must_cut = True
        self.assertEqual(cache.get_or_load("cut", HOUR, lambda: "v"), b"v")
        self.assertEqual((server.run("GET cut"), server.calls("vdel")), (b"v", 1))
        gate.is_open.clear()
        self.assertRaises(redis.TimeoutError, cache.get_or_load, "late", HOUR, self.fail)
        self.assertTrue(gate.holds.wait(TIMEOUT_S) and server.is_leased("late"))
        gate.is_open.set()
        wait_until(lambda: cache.get("reconnect") is None)
        self.assertFalse(server.is_leased("late"))

    def test_fail_open_skips_an_unavailable_server(self):
        server = Server(self)
        cache = self.cache(self.connect(server.port), max_staleness=0, fail_open=True)
        mistyped = self.cache(self.connect(server.port, username="nobody", password="wrong"), fail_open=True)
        self.assertRaises(redis.AuthenticationError, mistyped.get_or_load, "k", HOUR, self.fail)
        cache.set("k", "stored")
        server.run("REPLICAOF 127.0.0.1 1")
        with self.assertLogs("pinion_client") as logs:
            self.assertEqual({cache.get_or_load("k", HOUR, lambda: "direct") for _ in range(100)}, {b"direct"})
        self.assertEqual(len(logs.output), 1)
        self.assertLess(server.calls("vget"), 50)
        server.run("REPLICAOF NO ONE")
        wait_until(lambda: cache.get_or_load("k", HOUR, lambda: "direct") == b"stored")
        self.assertEqual(cache.get_or_load("last", HOUR, lambda: server.kill() or "loaded"), b"loaded")
        with self.assertLogs("pinion_client"):
            self.assertEqual(cache.cached(HOUR)(profile)(7), {"user": 7, "fields": ["name"]})
        for method in [cache.get, cache.delete]:
            self.assertRaises(redis.ConnectionError, method, "k")
        self.assertRaises(redis.ConnectionError, self.cache(self.connect(server.port)).get_or_load, "k", 1, self.fail)

    def test_get_many_fetches_only_what_has_changed(self):
        server = Server(self)
        cache = self.cache(self.connect(server.port), max_staleness=HOUR)
        self.check_get_many(cache)
        self.assertEqual(server.calls("vget"), 600 + 10)
        server.run("LPUSH list a")
        self.assertRaisesRegex(redis.ResponseError, "WRONGTYPE", cache.get_many, ["a", "list", "b"])
        self.assertRaisesRegex(TypeError, "list of keys", cache.get_many, "key")
        self.assertEqual(cache.get_many([]), [])

    def check_get_many(self, cache):
        keys = [b"many:%d" % number for number in range(600)]
        self.assertEqual(cache.get_many(iter(keys)), [None] * 600)
        for key in keys[:10]:
            cache.set(key, key)
        self.assertEqual(cache.get_many([*keys, "many:0"]), keys[:10] + [None] * 590 + keys[:1])

    def check_decorator(self, cache):
        cached, profile.calls = cache.cached(HOUR, tags=lambda user, _: [f"user:{user}"])(profile), 0
        for _ in range(3):
            self.assertEqual([cached(7), cached(user=7, fields=("name",))], [{"user": 7, "fields": ["name"]}] * 2)
            self.assertEqual([cached("7")["user"], cached(8)["user"]], ["7", 8])
        self.assertEqual(profile.calls, 3)
        cache.invalidate_tag("user:8")
        self.assertEqual([cached(7)["user"], cached(8)["user"], profile.calls], [7, 8, 4])
        long_names = ["é" * 9000 + end for end in "abab"]
        self.assertEqual(([cached(name)["user"] for name in long_names], profile.calls), (long_names, 6))
        self.assertRaisesRegex(TypeError, "give key=", cached, object())
        self.assertRaisesRegex(TypeError, "give key=", cache.cached(HOUR), lambda: 0)

    def test_a_user_with_few_permissions_over_tls(self):
        with tempfile.TemporaryDirectory() as directory:
            key, certificate = f"{directory}/key", f"{directory}/certificate"
            command = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1"
            subprocess.run([*command.split(), "-keyout", key, "-out", certificate], check=True, capture_output=True)
            flags = ["--tls-cert-file", certificate, "--tls-key-file", key, "--tls-auth-clients", "no"]
            server = Server(self, *flags, port_flags=["--tls-port"])
            server.run("ACL SETUSER app on >secret ~* +@read +@write +@connection")
            login = {"ssl": True, "ssl_ca_certs": certificate, "username": "app", "password": "secret"}
            self.check_decorator(self.cache(self.connect(server.ports["--tls-port"], **login)))

    def test_a_cluster_with_a_migration_and_a_failover(self):
        flags = ["--cluster-enabled", "yes", "--cluster-node-timeout", "2500"]
        nodes = first, second, third = [Server(self, *flags, port_flags=["--cluster-port"]) for _ in range(3)]
        first.run("CLUSTER ADDSLOTSRANGE 0 8191")
        second.run("CLUSTER ADDSLOTSRANGE 8192 16383")
        for count in [2, 3]:
            nodes[count - 1].run(f"CLUSTER MEET 127.0.0.1 {first.port}")
            wait_until(lambda count=count: f"known_nodes:{count}" in nodes[count - 1].run("cluster info").decode())
        wait_until(lambda: all(b"cluster_voters:3" in node.run("cluster info") for node in nodes))
        second_id = second.run("CLUSTER MYID").decode()
        third.run(f"CLUSTER REPLICATE {second_id}")
        wait_until(lambda: third.client.info().get("master_link_status") == "up")
        for prefix_and_class in ["s: STRICT", f"b: BOUNDED {int(BOUND * 1000)}"]:
            wait_until(lambda text=prefix_and_class: third.run(f"PINION SET-CONSISTENCY {text}"))
        cache = self.cache(self.library.RedisCluster(host="127.0.0.1", port=first.port, socket_timeout=2))
        self.check_decorator(cache)
        self.check_get_many(cache)
        # The slot of k2 is 449.
        self.assertIsNone(cache.get("k2"))
        first.run(f"PINION MOVE-SLOTS {second_id} 449 449")
        wait_until(lambda: second.run("SET k2 moved"))
        self.assert_bounded(cache, "k2", b"moved")
        cache.get("k2")
        before = second.calls("vget")
        self.assertEqual((cache.get("k2"), second.calls("vget")), (b"moved", before))
        second.process.send_signal(signal.SIGSTOP)
        wait_until(lambda: third.run("SET k2 promoted"))
        self.assert_bounded(cache, "k2", b"promoted")
        self.check_classes(third)

    def check_classes(self, primary):
        """Classes override a looser bound."""
        cache = self.cache(self.connect(primary.port), max_staleness=HOUR)
        for number in range(20):
            value = str(number).encode()
            primary.client.mset({"s:{k2}": value, "b:{k2}": value})
            self.assertEqual(cache.get("s:{k2}"), value)
            self.assert_bounded(cache, "b:{k2}", value)


class ThreadTests(SharedTests, unittest.TestCase):
    library = redis

    def cache(self, client, **options):
        cache = NearCache(client, **options)
        self.addCleanup(client.close)
        self.addCleanup(cache.close)
        return cache

    def test_fifty_forked_processes_run_one_loader(self):
        server = Server(self)
        cache = self.cache(connect(server.port), lease=60)
        cache.get("before the fork")

        def loader():
            server.run("INCR loads")
            wait_until(lambda: server.client.info()["tracking_total_items"] > 50)
            return "v"

        def child():
            assert cache.get_or_load("k", HOUR, loader) == b"v"

        children = [multiprocessing.get_context("fork").Process(target=child, daemon=True) for _ in range(50)]
        for process in children:
            process.start()
        for process in children:
            process.join(TIMEOUT_S)
        self.assertEqual([process.exitcode for process in children], [0] * 50)
        self.assertEqual(cache.get("loads"), b"1")

    def test_different_calls_have_different_keys(self):
        server = Server(self)
        cache = self.cache(connect(server.port))
        self.assertRaisesRegex(TypeError, "give key=", cache.cached(HOUR), self.shortDescription)
        by_key = cache.cached(HOUR, key=lambda *_: "same")
        self.assertEqual([by_key(describe)(1), by_key(profile)(1)["user"]], ["((1,), {})", 1])
        calls = [(([1],), {}), (((1,),), {}), ((), {"a": 1, "b": 2}), ((), {"a=1,b": 2}), ((1,), {}), ((True,), {})]
        for args, kwargs in calls:
            self.assertEqual(cache.cached(HOUR)(describe)(*args, **kwargs), describe(*args, **kwargs))
        with tempfile.TemporaryDirectory() as directory:
            for name in ["first", "second"]:
                Path(directory, f"{name}.py").write_text(SCRIPT.format(port=server.port, name=name))
                output = subprocess.check_output([sys.executable, f"{directory}/{name}.py"], timeout=TIMEOUT_S)
                self.assertEqual(output.decode().strip(), name)

    def test_any_exception_of_a_loader_reaches_its_caller(self):
        server = Server(self)
        cache = self.cache(connect(server.port), lease=60)
        for error in [StopIteration, KeyboardInterrupt, redis.ConnectionError]:
            self.assertRaises(error, cache.get_or_load, error.__name__, HOUR, Mock(side_effect=error))
            self.assertFalse(server.is_leased(error.__name__))
