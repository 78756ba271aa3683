"""Faults and operator actions. Each returns once the cluster can recover by itself."""

import signal
from collections.abc import Callable
from functools import partial
from random import Random

from common import HOST, INTERRUPTED, Failure, progress, wait_until
from deployment import RECOVERY_SECONDS_MAX, Deployment, Server

SLOT_COUNT, MOVED_SLOTS = 16384, 1000


def restart(number: signal.Signals, keeps_files: bool, server: Server, rng: Random) -> None:
    progress(f"    {server.name}")
    server.stop(number)
    INTERRUPTED.wait(rng.uniform(0, 5))
    if not keeps_files:
        server.remove_files()
    server.start()


def restart_node(number: signal.Signals, keeps_files: bool, deployment: Deployment, rng: Random) -> None:
    restart(number, keeps_files, rng.choice(deployment.nodes), rng)


def kill_edge(deployment: Deployment, rng: Random) -> None:
    restart(signal.SIGKILL, True, deployment.edge, rng)


def kill_search(deployment: Deployment, rng: Random) -> None:
    restart(signal.SIGKILL, True, deployment.search, rng)


def pause(deployment: Deployment, rng: Random) -> None:
    server = rng.choice(deployment.servers)
    progress(f"    {server.name}")
    server.pause_count += 1
    server.signal(signal.SIGSTOP)
    INTERRUPTED.wait(rng.uniform(0.5, 6))
    server.signal(signal.SIGCONT)


def fail_over(deployment: Deployment, rng: Random) -> None:
    def attempt() -> None:
        primary = rng.choice(deployment.primaries())
        primary.ctl("cluster", "failover", f"{HOST}:{primary.port}", "--yes")

    retry(attempt)


def migrate(deployment: Deployment, rng: Random) -> None:
    def attempt() -> None:
        target, first = rng.choice(deployment.primaries()), rng.randrange(SLOT_COUNT - MOVED_SLOTS)
        target.call("PINION", "MOVE-SLOTS", target.call("CLUSTER", "MYID"), first, first + MOVED_SLOTS - 1)
        INTERRUPTED.wait(rng.uniform(0, 10))
        target.ctl("cluster", "rebalance", "--yes")

    retry(attempt)


def save(deployment: Deployment, rng: Random) -> None:
    retry(lambda: deployment.nodes[0].ctl("backup"))
    retry(lambda: rng.choice(deployment.nodes).call("BGREWRITEAOF"))


def reload(deployment: Deployment, rng: Random) -> None:
    """Certificates, origins and a user."""
    for server in deployment.servers:
        server.signal(signal.SIGHUP)
    retry(lambda: rng.choice(deployment.nodes).call("ACL", "SETUSER", "guest", "reset", "on", f">{rng.random()}"))


def cut_database(deployment: Deployment, _: Random) -> None:
    others = "backend_type IN ('client backend', 'walsender') AND pid <> pg_backend_pid()"
    deployment.database.execute(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {others}")


def retry(action: Callable[[], object]) -> None:
    """An operator's action may be refused, for example during a failover. Each refusal is shown."""

    def attempt() -> None:
        try:
            action()
        except Failure as failure:
            progress(f"    refused: {str(failure).splitlines()[-1]}")
            raise

    wait_until("success", RECOVERY_SECONDS_MAX, attempt, pause_s=3)


FAULTS: dict[str, Callable[[Deployment, Random], None]] = {
    "kill": partial(restart_node, signal.SIGKILL, True),
    "stop": partial(restart_node, signal.SIGTERM, True),
    "lose-disk": partial(restart_node, signal.SIGKILL, False),
    "kill-edge": kill_edge,
    "kill-search": kill_search,
    "pause": pause,
    "failover": fail_over,
    "migrate": migrate,
    "save": save,
    "reload": reload,
    "cut-database": cut_database,
}
