"""Runs a cluster with all features at once, under mixed load and random faults, and checks every read.

It needs PostgreSQL and openssl, and for --image Podman as root. PODMAN is its command, with any global options.
"""

import argparse
import random
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

from common import INTERRUPTED, Failure, Sandbox, check, progress
from deployment import Deployment
from disruptions import FAULTS
from memory import MemoryWatch
from stalls import StallWatch
from workload import Workload

PAUSE_SECONDS = (3, 12)


def main() -> int:
    parser = argparse.ArgumentParser(prog="packaging/image/test/run", description=__doc__)
    parser.add_argument("--bin", type=Path, required=True, metavar="DIR", help="the directory with Pinion's programs")
    parser.add_argument("--image", metavar="TAG", help="run the servers in containers of this image")
    parser.add_argument("--minutes", type=float, default=60, help="it ends with the first fault after this time")
    parser.add_argument("--seed", type=int, default=1, help="chooses the faults")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=list(FAULTS), help="by default, all")
    parser.add_argument("--maxmemory", type=int, default=128, metavar="MIB", help="of each server")
    parser.add_argument("--threads", type=int, default=4, help="the event loops of each server")
    parser.add_argument("--pace", type=float, default=1, help="multiplies each client's request rate")
    arguments = parser.parse_args()
    if not arguments.pace > 0:
        parser.error("--pace must be above 0")
    for number in [signal.SIGINT, signal.SIGTERM, signal.SIGHUP]:
        signal.signal(number, lambda *_: INTERRUPTED.set())
    work = Path(tempfile.mkdtemp(prefix="pinion-endurance-"))
    work.chmod(0o755)  # PostgreSQL and the containers run as other users.
    try:
        with Sandbox(work / "test", arguments.bin.resolve()) as sandbox:
            test(sandbox, arguments)
    except Failure as failure:
        progress(f"FAILED: {failure}\nThe logs are in {work}/test")
        return 1
    shutil.rmtree(work)
    return 0


def test(sandbox: Sandbox, arguments: argparse.Namespace) -> None:
    deployment = Deployment(sandbox, arguments.image, arguments.maxmemory << 20, arguments.threads)
    workload = Workload(deployment, arguments.pace)
    memory, stalls = MemoryWatch(deployment), StallWatch(deployment)
    rng, deadline, fault_count = random.Random(arguments.seed), time.monotonic() + arguments.minutes * 60, 0
    names: list[str] = []
    while time.monotonic() < deadline:
        check(not INTERRUPTED.wait(rng.uniform(*PAUSE_SECONDS)), "interrupted")
        names = names or rng.sample(arguments.faults, len(arguments.faults))
        name, began, fault_count = names.pop(), time.monotonic(), fault_count + 1
        progress(f"fault {fault_count}: {name}")
        FAULTS[name](deployment, rng)
        deployment.wait_until_whole()
        workload.wait_for_every_client()
        progress(f"    recovered after {time.monotonic() - began:.0f} s; {memory.summary()}; {stalls.summary()}")
        memory.check()
    workload.check_restore()
    progress(f"{fault_count} faults; {memory.summary()}; {stalls.summary()}\n{workload.summary()}")
    stalls.check()
    progress("ok")


if __name__ == "__main__":
    sys.exit(main())
