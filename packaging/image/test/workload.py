"""Writers that raise the version of keys, and readers that check each value against the confirmed versions.

A write is confirmed by WAIT, or by PostgreSQL's commit. A request may fail, but no reply may be wrong or too old.
"""

import bisect
import hashlib
import random
import signal
import struct
import threading
import time
import traceback
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import psycopg
import redis
from common import HOST, START_SECONDS_MAX, Failure, check, free_port, wait_until
from deployment import BOUND_MS, ORIGIN_BOUND_MS, RECOVERY_SECONDS_MAX, Deployment, Server
from disruptions import retry
from order import check_order
from pinion_client import NearCache
from redis.crc import key_slot

Command = Sequence[object]
SMALL_KEYS = 200
# Pages take three times the primaries' memory, and compress to about half. A group has one hash tag, and is written at
# once.
PAGE_BYTES, PAGES_PER_GROUP = 8000, 20
WAIT_MS = 1000
# A write whose client has timed out may run after the next one, so only higher versions are stored.
SET_IF_NEWER = """
if tonumber(string.match(redis.call('GET', KEYS[1]) or '0', '^%d+')) < tonumber(ARGV[1]) then
  redis.call('SET', KEYS[1], ARGV[1] .. ' ' .. KEYS[1] .. ARGV[2], unpack(ARGV, 3))
end"""
JSON_SET_IF_NEWER = """
if tonumber(redis.call('JSON.GET', KEYS[1], '.version') or '0') < tonumber(ARGV[1]) then
  redis.call('JSON.SET', KEYS[1], '$', '{"key":"' .. KEYS[1] .. '","version":' .. ARGV[1] .. '}')
end"""
HSET_IF_NEWER = """
if tonumber(redis.call('HGET', KEYS[1], 'version') or '0') < tonumber(ARGV[1]) then
  redis.call('HSET', KEYS[1], 'version', ARGV[1], 'id', ARGV[2], 'v', ARGV[3])
end"""
# Each large value is written once. The newest ones are read, long before they expire.
LARGE_SIZES, LARGE_KEYS_READ, LARGE_TTL_S = [64 << 10, 256 << 10, 1 << 20, 4 << 20], 50, 300
# The seconds between two requests of a client, at a pace of 1.
USUAL_PAUSE_S, PAUSES_S = 0.02, {"write_pages": 0.1, "race": 0.1, "write_large": 0.5, "read_large": 0.5}
ERRORS = (redis.RedisError, redis.exceptions.RedisClusterException, psycopg.OperationalError, OSError)


class Router:
    """One thread's connections to the nodes. redis-py's cluster client cannot send WAIT after a write."""

    def __init__(self, deployment: Deployment) -> None:
        self.clients = {node.port: deployment.connect(node.port) for node in deployment.nodes}
        self.ports: dict[int, int] = {}

    def send(self, key: str, *commands: Command) -> list[Any]:
        slot = key_slot(key.encode())
        port = self.ports.pop(slot, None) or random.choice(list(self.clients))
        for _ in range(3):
            pipeline = self.clients[port].pipeline(transaction=False)
            for command in commands:
                pipeline.execute_command(*command)
            replies = pipeline.execute(raise_on_error=False)
            error = next((reply for reply in replies if isinstance(reply, Exception)), None)
            if not isinstance(error, redis.exceptions.MovedError):
                break
            port = error.port
        if error:
            raise error
        self.ports[slot] = port
        return list(replies)


class Workload:
    def __init__(self, deployment: Deployment, pace: float) -> None:
        self.deployment, self.ended, self.violations = deployment, threading.Event(), list[str]()
        self.pace = pace
        self.confirmed: dict[str, list[tuple[float, int]]] = defaultdict(lambda: [(0.0, 0)])
        self.successes, self.errors, self.misses = Counter[str](), Counter[tuple[str, str]](), 0
        self.group_count = 9 * deployment.maxmemory // PAGE_BYTES // PAGES_PER_GROUP
        self.edge, self.search = (deployment.connect(it.port) for it in (deployment.edge, deployment.search))
        self.large_keys, self.large_misses = deque[str](maxlen=LARGE_KEYS_READ), 0
        seeds = [redis.cluster.ClusterNode(HOST, node.port) for node in deployment.nodes]  # type: ignore[no-untyped-call]
        cluster = redis.RedisCluster(startup_nodes=seeds, dynamic_startup_nodes=False, **deployment.options())
        self.near_cache, self.database = NearCache(cluster, max_staleness=BOUND_MS / 1000), self.connect_database()
        clients = [
            self.write_flag_or_price, self.write_score, self.write_pages, self.write_row, self.read_score,
            self.read_page, self.read_row, self.read_replica, self.read_edge, self.read_near_cache, self.race,
            self.write_document, self.read_document, self.add_to_filter, self.read_filter, self.write_item,
            self.search_item, self.write_large, self.read_large,
        ]
        self.threads = [threading.Thread(target=self.repeat, args=[it], name=it.__name__) for it in clients]
        deployment.sandbox.callback(self.end)
        for thread in self.threads:
            thread.start()

    def repeat(self, client: Callable[[Router], None]) -> None:
        router = Router(self.deployment)
        while not self.ended.wait(PAUSES_S.get(client.__name__, USUAL_PAUSE_S) / self.pace):
            try:
                client(router)
                self.successes[client.__name__] += 1
            except ERRORS as error:
                reason = " ".join(str(error).rpartition("caused error: ")[2].split()[:3]).rstrip("0123456789.:")
                self.errors[client.__name__, f"{type(error).__name__} {reason}"] += 1
            except Exception as error:
                self.violations.append(str(error) if isinstance(error, Failure) else traceback.format_exc())

    def write(self, router: Router, keys: list[str], command: Callable[[str, int], Command]) -> None:
        version = time.monotonic_ns() // 1000
        if router.send(keys[0], *(command(key, version) for key in keys), ["WAIT", 1, WAIT_MS])[-1] == 0:
            raise redis.TimeoutError("no replica has confirmed")
        for key in keys:
            self.confirmed[key].append((time.monotonic(), version))

    def write_flag_or_price(self, router: Router) -> None:
        key = small_key(random.choice(["flag", "price"]))
        self.write(router, [key], lambda key, version: ["EVAL", SET_IF_NEWER, 1, key, version, ""])

    def write_score(self, router: Router) -> None:
        self.write(router, [small_key("score")], lambda key, version: ["ZADD", key, "GT", version, key])

    def write_pages(self, router: Router) -> None:
        group = random.randrange(self.group_count)
        keys = [f"page:{{{group}}}:{number}" for number in range(PAGES_PER_GROUP)]
        self.write(router, keys, lambda key, it: ["EVAL", SET_IF_NEWER, 1, key, it, padding(key, it), "EX", 86_400])

    def write_row(self, _: Router) -> None:
        key, version = small_key("stock"), time.monotonic_ns() // 1000
        self.database = self.connect_database() if self.database.closed else self.database
        self.database.execute("UPDATE stock SET version = %s WHERE id = %s", [version, int(key.split(":")[1])])
        self.confirmed[key].append((time.monotonic(), version))

    def write_document(self, router: Router) -> None:
        self.write(router, [small_key("document")], lambda key, version: ["EVAL", JSON_SET_IF_NEWER, 1, key, version])

    def add_to_filter(self, router: Router) -> None:
        self.write(router, [small_key("filter")], lambda key, version: ["BF.ADD", key, version])

    def write_item(self, _: Router) -> None:
        number, version = random.randrange(SMALL_KEYS), time.monotonic_ns() // 1000
        self.search.eval(HSET_IF_NEWER, 1, f"item:{number}", version, number, vector(number, random.random() / 4))
        self.confirmed[f"item:{number}"].append((time.monotonic(), version))

    def write_large(self, router: Router) -> None:
        key = f"large:{time.monotonic_ns()}:{random.choice(LARGE_SIZES)}"
        self.write(router, [key], lambda key, _: ["SET", key, large_value(key), "EX", LARGE_TTL_S])
        self.large_keys.append(key)

    def connect_database(self) -> Any:
        return psycopg.connect(self.deployment.database.dsn, autocommit=True)

    def read(self, source: str, key: str, bound_ms: int, get: Callable[[], Any]) -> None:
        began = time.monotonic()
        value = get()
        history = self.confirmed[key]
        at, oldest = history[bisect.bisect(history, (began - bound_ms / 1000, 0)) - 1]
        if value is None and key.startswith("page:"):
            self.misses += oldest > 0
            return
        version, _, name = value.decode().partition(" ") if isinstance(value, bytes) else (value or 0, "", "")
        expected = key + padding(key, int(version)) if key.startswith("page:") else key
        check(name in ("", expected), f"{source} has {value!r:.80} for {key}")
        check(int(version) >= oldest, f"{source} has version {version} of {key}, {began - at:.3f} s after {oldest}")

    def read_score(self, router: Router) -> None:
        key = small_key("score")
        self.read("a primary", key, 0, lambda: router.send(key, ["ZSCORE", key, key])[0])

    def read_page(self, router: Router) -> None:
        key = f"page:{{{random.randrange(self.group_count)}}}:{random.randrange(PAGES_PER_GROUP)}"
        self.read("a primary", key, 0, lambda: router.send(key, ["GET", key])[0])

    def read_row(self, router: Router) -> None:
        key = small_key("stock")
        self.read("an origin", key, ORIGIN_BOUND_MS, lambda: router.send(key, ["GET", key])[0])

    def read_replica(self, router: Router) -> None:
        """Any node of the key's shard may answer."""
        key = small_key("price")
        router.ports.clear()
        self.read("a node", key, BOUND_MS, lambda: router.send(key, ["READONLY"], ["GET", key])[1])

    def read_edge(self, _: Router) -> None:
        key = small_key("flag")
        self.read("the edge", key, BOUND_MS, lambda: self.edge.get(key))

    def read_near_cache(self, _: Router) -> None:
        key = small_key("flag")
        self.read("the near cache", key, BOUND_MS, lambda: self.near_cache.get(key))

    def read_document(self, router: Router) -> None:
        key = small_key("document")
        self.read("a primary", key, 0, lambda: router.send(key, ["JSON.GET", key, ".version"])[0])

    def read_filter(self, router: Router) -> None:
        key = small_key("filter")
        _, version = random.choice(self.confirmed[key])
        check(not version or router.send(key, ["BF.EXISTS", key, version])[0], f"{key} has lost the item {version}")

    def search_item(self, _: Router) -> None:
        """Each item's vector stays nearest to its own point, so that a query for that point must find it."""
        number = random.randrange(SMALL_KEYS)

        def find() -> Any:
            query = ["*=>[KNN 1 @v $q]", "PARAMS", 2, "q", vector(number, 0), "RETURN", 1, "version", "DIALECT", 2]
            results = self.search.execute_command("FT.SEARCH", "items", *query)[b"results"]
            own = [it[b"extra_attributes"][b"version"] for it in results if it[b"id"] == b"item:%d" % number]
            return own[0] if own else None

        self.read("the index", f"item:{number}", 0, find)

    def read_large(self, router: Router) -> None:
        if not self.large_keys:
            raise redis.ConnectionError("no large value")
        key = random.choice(self.large_keys)
        value = router.send(key, ["GET", key])[0]
        check(value is None or value == large_value(key), f"a primary has a wrong value for {key}")
        self.large_misses += value is None

    def race(self, router: Router) -> None:
        if not any(map(check_order, random.sample(list(router.clients.values()), len(router.clients)))):
            raise redis.ConnectionError("no primary")

    def wait_for_every_client(self) -> None:
        """Until each has succeeded some more times. Fails if any has seen a violation."""
        before, names = self.successes.copy(), [thread.name for thread in self.threads]

        def attempt() -> None:
            wanted = {it: before[it] + min(20, 2 / PAUSES_S.get(it, USUAL_PAUSE_S)) for it in names}
            stuck = [name for name, count in wanted.items() if self.successes[name] < count]
            check(self.violations or not stuck, f"{stuck} do not succeed:\n{self.summary()}")

        wait_until("progress", RECOVERY_SECONDS_MAX, attempt)
        check(not self.violations, "\n".join([f"{len(self.violations)} violations", *self.violations[:10]]))

    def end(self) -> None:
        self.ended.set()
        for thread in self.threads:
            thread.join()

    def check_restore(self) -> None:
        """Ends the load. A backup, restored onto one new server, must have every key that cannot be evicted."""
        self.end()
        check(not self.violations, "\n".join(self.violations[:10]))
        # An automatic handover can still follow the end of the load.
        retry(lambda: self.deployment.nodes[0].ctl("backup"))
        server = Server(self.deployment, "restored", free_port(), {"maxmemory": "1gb"}, "")
        server.start()
        wait_until("server", START_SECONDS_MAX, server.check_ready)
        server.ctl("restore", "--yes")
        client = self.deployment.connect(server.port)
        for key, history in self.confirmed.items():
            kind, (_, version) = key.partition(":")[0], history[-1]
            commands = {"score": ["ZSCORE", key, key], "document": ["JSON.GET", key, ".version"]}
            if kind == "filter":
                check(not version or client.execute_command("BF.EXISTS", key, version), f"the restored {key} is old")
            elif kind in ("flag", "price", *commands):
                command = commands.get(kind, ["GET", key])
                self.read("the restored server", key, 0, partial(client.execute_command, *command))
        server.stop(signal.SIGTERM)

    def summary(self) -> str:
        lines = [f"{count:9} {name}" for name, count in sorted(self.successes.items())]
        lines.append(f"{self.misses:9} of the pages that were read had been dropped")
        lines.append(f"{self.large_misses:9} of the large values that were read had been dropped")
        errors = [f"{count:9} errors of {name}: {error}" for (name, error), count in self.errors.most_common(25)]
        return "\n".join(lines + errors)


def padding(key: str, version: int) -> str:
    return hashlib.shake_128(f"{key} {version}".encode()).hexdigest(PAGE_BYTES // 2)


def large_value(key: str) -> bytes:
    return random.Random(key).randbytes(int(key.rpartition(":")[2]))


def vector(number: int, offset: float) -> bytes:
    return struct.pack("<2f", number, offset)


def small_key(prefix: str) -> str:
    return f"{prefix}:{random.randrange(SMALL_KEYS)}"
