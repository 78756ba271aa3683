"""The faults. Each function starts a healthy deployment, and returns the way to break it."""

import os
import random
import signal
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from common import HOST, Sandbox, check, free_port
from servers import Postgres, Server, start_cluster, write_certificate


@dataclass
class Deployment:
    # The first is the one that the operator looks at.
    servers: list[Server]
    cause_fault: Callable[[], object]


@dataclass
class Fault:
    problem: str
    deploy: Callable[[Sandbox], Deployment]
    # It runs alone.
    needs_cpu: bool = False


def dead_primary(sandbox: Sandbox) -> Deployment:
    nodes = start_cluster(sandbox, 0, [[]] * 3)
    return Deployment(nodes, nodes[-1].process.kill)


def dead_primary_with_replica(sandbox: Sandbox) -> Deployment:
    nodes = sorted(start_cluster(sandbox, 1, [[]] * 4), key=Server.is_primary)
    return Deployment(nodes, nodes[-1].process.kill)


def lost_majority(sandbox: Sandbox) -> Deployment:
    nodes = start_cluster(sandbox, 0, [[]] * 3)

    def kill_two() -> None:
        for node in nodes[1:]:
            node.process.kill()

    return Deployment(nodes, kill_two)


def lagging_replica(sandbox: Sandbox) -> Deployment:
    primary = Server(sandbox).wait_until_ready()
    replica = Server(sandbox, f"--replicaof={HOST} {primary.port}").wait_until_ready()
    sandbox.repeat(0.2, lambda: primary.send(["INCR counter"]))
    return Deployment([primary, replica], lambda: replica.process.send_signal(signal.SIGSTOP))


def full_disk(sandbox: Sandbox) -> Deployment:
    """The server's directory is a small tmpfs in its own mount namespace, which another program fills."""
    unshare = ["unshare", "--mount", *(["--map-root-user"] if os.geteuid() else [])]
    mount = ["sh", "-c", 'mount -t tmpfs -o size=16m tmpfs "$0" && exec "$@"', "{dir}"]
    server = Server(sandbox, "--appendonly=yes", wrapper=[*unshare, *mount]).wait_until_ready()
    sandbox.repeat(0.2, lambda: server.send([f"SET key {'x' * 1000}"]))

    def fill() -> None:
        with suppress(OSError):
            Path(f"/proc/{server.process.pid}/root{server.directory}/filler").write_bytes(bytes(16 << 20))

    return Deployment([server], fill)


def full_memory(sandbox: Sandbox) -> Deployment:
    server = Server(sandbox, "--maxmemory=32mb", "--maxmemory-policy=noeviction").wait_until_ready()

    def write() -> None:
        server.send(f"SETRANGE key:{random.random()} 100000 x" for _ in range(100))

    return Deployment([server], lambda: sandbox.repeat(0.2, write))


def slow_origin(sandbox: Sandbox) -> Deployment:
    database = Postgres(sandbox)
    server = Server(sandbox, database.origin_file).wait_until_ready()
    sandbox.repeat(0.2, lambda: server.send([f"GET product:{random.randrange(1, 10_000)}"]))
    return Deployment([server], lambda: database.delay_queries(0.3))


def expiring_certificate(sandbox: Sandbox) -> Deployment:
    flags = write_certificate(sandbox, days_left=90)
    server = Server(sandbox, *flags, f"--tls-port={free_port()}").wait_until_ready()
    return Deployment([server], lambda: write_certificate(sandbox, days_left=6))


def wrong_passwords(sandbox: Sandbox) -> Deployment:
    server = Server(sandbox).wait_until_ready()
    server.send(["ACL SETUSER app on >current ~* +@all"])
    return Deployment([server], lambda: sandbox.repeat(0.5, lambda: server.send(["AUTH app outdated"])))


def hot_key(sandbox: Sandbox) -> Deployment:
    server = Server(sandbox).wait_until_ready()
    server.send(["SET popular x"])
    return Deployment([server], lambda: benchmark(sandbox, server, "-c", "1", "-P", "8", "GET", "popular"))


def idle_cores(sandbox: Sandbox) -> Deployment:
    check(len(os.sched_getaffinity(0)) >= 2, "this fault needs two CPUs")
    server = Server(sandbox, "--threads=1").wait_until_ready()
    # Scripts cost the client little, so that it leaves the other CPU idle.
    load = ["-c", "2", "-P", "4", "EVAL", "for i = 1, 20000 do end", "0"]
    return Deployment([server], lambda: benchmark(sandbox, server, *load))


def benchmark(sandbox: Sandbox, server: Server, *arguments: str) -> None:
    endless = ["-q", "-l", "-n", "1000000"]
    sandbox.start("load", "redis-benchmark", "-h", HOST, "-p", str(server.port), *endless, *arguments)


FAULTS = {
    "dead-primary": Fault("slots-unserved", dead_primary),
    "dead-primary-with-replica": Fault("node-down", dead_primary_with_replica),
    "lost-majority": Fault("no-majority", lost_majority),
    "lagging-replica": Fault("replica-lagging", lagging_replica),
    "full-disk": Fault("disk-full", full_disk),
    "full-memory": Fault("memory-full", full_memory),
    "slow-origin": Fault("origin-slow", slow_origin),
    "expiring-certificate": Fault("certificate-expiring", expiring_certificate),
    "wrong-passwords": Fault("failed-logins", wrong_passwords),
    "hot-key": Fault("hot-key", hot_key, needs_cpu=True),
    "idle-cores": Fault("idle-cores", idle_cores, needs_cpu=True),
}
