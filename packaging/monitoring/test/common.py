"""Commands, daemons, ports, polling and progress output."""

import os
import random
import signal
import socket
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TypeVar

MONITORING = Path(__file__).resolve().parent.parent
DOCS = MONITORING.parent.parent / "docs"
HOST = "127.0.0.1"
BUS_PORT_OFFSET = 10_000
COMMAND_SECONDS_MAX = 60
REQUEST_SECONDS_MAX = 10
START_SECONDS_MAX = 90
STARTED = time.monotonic()
# Set by a signal, so that every thread stops waiting and cleans up.
INTERRUPTED = threading.Event()

T = TypeVar("T")
# With their bus ports, these are below the ports that Linux gives to outgoing connections.
unused_ports = random.sample(range(12_000, 22_000), 2000)
direct_opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Failure(Exception):
    """A check failed, or the test could not run."""


class Sandbox(ExitStack):
    """A directory, and the processes and threads that end with it."""

    def __init__(self, directory: Path, programs: Path) -> None:
        super().__init__()
        directory.mkdir()
        self.directory, self.programs = directory, programs

    def start(self, name: str, *command: str | Path, user: str | None = None) -> subprocess.Popen[bytes]:
        """Starts a daemon in its own process group, with its output in NAME.log."""
        with self.log(name).open("w") as log:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.directory, user=user,
                start_new_session=True,
            )
        self.callback(stop, process)
        return process

    def log(self, name: str) -> Path:
        return self.directory / f"{name}.log"

    def repeat(self, pause_s: float, action: Callable[[], object]) -> None:
        """Repeats the action in a thread. It may fail, because the servers that it talks to are meant to."""
        ended = threading.Event()

        def loop() -> None:
            while not ended.wait(pause_s):
                with suppress(Failure):
                    action()

        threading.Thread(target=loop, daemon=True).start()
        self.callback(ended.set)


def progress(message: str) -> None:
    print(f"[{time.monotonic() - STARTED:6.1f}] {message}\n", end="", flush=True)


def check(condition: object, message: str) -> None:
    if not condition:
        raise Failure(message)


def run(
    *command: str | Path, stdin: str = "", user: str | None = None, check_status: bool = True,
    timeout_s: float = COMMAND_SECONDS_MAX,
) -> str:
    """Returns the command's standard output. A Failure has all of its output."""
    line = " ".join(map(str, command))
    try:
        result = subprocess.run(
            command, input=stdin, capture_output=True, text=True, timeout=timeout_s, user=user, cwd="/"
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failure(f"{line}: {error}") from error
    check(result.returncode == 0 or not check_status, f"{line}:\n{result.stdout}{result.stderr}".strip())
    return result.stdout


def stop(process: subprocess.Popen[bytes], first: signal.Signals = signal.SIGKILL) -> None:
    """Ends a daemon's process group, with SIGKILL if the first signal is not enough."""
    for number in [first, signal.SIGKILL]:
        if process.poll() is None:
            os.killpg(process.pid, number)
            with suppress(subprocess.TimeoutExpired):
                process.wait(REQUEST_SECONDS_MAX)


def get(url: str) -> str:
    try:
        with direct_opener.open(url, timeout=REQUEST_SECONDS_MAX) as response:
            return str(response.read().decode())
    except OSError as error:
        raise Failure(f"{url}: {error}") from error


def free_port() -> int:
    """A port that is free, as is its cluster bus port. None is returned twice."""
    while unused_ports:
        port = unused_ports.pop()
        with suppress(OSError), socket.socket() as client, socket.socket() as bus:
            client.bind((HOST, port))
            bus.bind((HOST, port + BUS_PORT_OFFSET))
            return port
    raise Failure("no port is free")


def wait_until(what: str, seconds: float, attempt: Callable[[], T], pause_s: float = 0.25) -> T:
    """Repeats the attempt until it raises no Failure."""
    deadline = time.monotonic() + seconds
    while not INTERRUPTED.is_set():
        try:
            return attempt()
        except Failure as failure:
            if time.monotonic() > deadline:
                raise Failure(f"no {what} after {seconds:.0f} s: {failure}") from failure
        INTERRUPTED.wait(pause_s)
    raise Failure("interrupted")
