"""Reads the key whose number is on each line of input. Prints that, when the read began, and its value if any."""

import logging
import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import redis
from pinion_client import NearCache
from redis.exceptions import RedisClusterException

THREADS = 64
ERRORS = (redis.RedisError, RedisClusterException)


def read(cache: NearCache, key: int) -> None:
    began_ns = time.monotonic_ns()
    try:
        value = (cache.get(f"{{s}}{key}") or b"0").decode()
    except ERRORS:
        value = ""
    os.write(sys.stdout.fileno(), f"{key} {began_ns} {value}\n".encode())


def main() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    logging.disable()
    cache, pool = None, ThreadPoolExecutor(THREADS)
    for line in sys.stdin:
        if cache is not None:
            pool.submit(read, cache, int(line))
            continue
        try:
            client = redis.RedisCluster(host="127.0.0.1", port=int(sys.argv[1]), socket_timeout=1, protocol=3)
            cache = NearCache(client, max_staleness=float(sys.argv[2]))
        except ERRORS:
            pass


main()
