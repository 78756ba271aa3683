"""Reads the key whose number is on each line of input. Prints that, when the read began, and its value if any."""

import asyncio
import logging
import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import redis
import redis.asyncio
from pinion_client import AsyncNearCache, NearCache
from redis.exceptions import RedisClusterException

READS_MAX = 64
ERRORS = (redis.RedisError, RedisClusterException)


def read(cache: NearCache, key: int) -> None:
    began_ns = time.monotonic_ns()
    try:
        value = (cache.get(f"{{s}}{key}") or b"0").decode()
    except ERRORS:
        value = ""
    os.write(sys.stdout.fileno(), f"{key} {began_ns} {value}\n".encode())


def read_with_threads() -> None:
    cache, pool = None, ThreadPoolExecutor(READS_MAX)
    for line in sys.stdin:
        if cache is not None:
            pool.submit(read, cache, int(line))
            continue
        try:
            client = redis.RedisCluster(host="127.0.0.1", port=int(sys.argv[1]), socket_timeout=1, protocol=3)
            cache = NearCache(client, max_staleness=float(sys.argv[2]))
        except ERRORS:
            pass


async def read_with_asyncio() -> None:
    client = redis.asyncio.RedisCluster(host="127.0.0.1", port=int(sys.argv[1]), socket_timeout=1, protocol=3)
    cache = AsyncNearCache(client, max_staleness=float(sys.argv[2]))
    lines, turn = asyncio.StreamReader(), asyncio.Lock()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)

    async def work() -> None:
        while True:
            async with turn:
                key = int(await lines.readline())
            began_ns = time.monotonic_ns()
            try:
                value = (await cache.get(f"{{s}}{key}") or b"0").decode()
            except ERRORS:
                value = ""
            os.write(sys.stdout.fileno(), f"{key} {began_ns} {value}\n".encode())

    await asyncio.gather(*(work() for _ in range(READS_MAX)))


signal.signal(signal.SIGINT, signal.SIG_IGN)
logging.disable()
if os.environ.get("PINION_TEST_ASYNCIO"):
    asyncio.run(read_with_asyncio())
else:
    read_with_threads()
