"""Starts Pinion or Valkey with default settings, and talks to it."""

import contextlib
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

TIMEOUT_S = 60
Reply = bytes | int | None | list["Reply"]


class ServerError(Exception):
    """The server has not started, or has answered with an error."""


def server_cores() -> list[int]:
    """The cores of a server on several cores: half of the CPUs, but at least two."""
    cpus = sorted(os.sched_getaffinity(0))
    return cpus[: max(2, len(cpus) // 2)]


def load_core() -> int:
    return max(os.sched_getaffinity(0))


def joined(cores: Sequence[int]) -> str:
    return ",".join(map(str, cores))


def encode(*words: bytes | str | int) -> bytes:
    parts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)


class Client:
    def __init__(self, stack: contextlib.ExitStack, port: int) -> None:
        self.socket = stack.enter_context(socket.create_connection(("127.0.0.1", port), TIMEOUT_S))
        self.replies = stack.enter_context(self.socket.makefile("rb"))

    def call(self, *words: bytes | str | int) -> Reply:
        self.socket.sendall(encode(*words))
        return self.receive()

    def receive(self) -> Reply:
        line = self.replies.readline()
        kind, text = line[:1], line[1:-2]
        if kind in (b"", b"-"):
            raise ServerError(text.decode() or "the server has closed the connection")
        if kind == b"*":
            return [self.receive() for _ in range(int(text))]
        if kind == b"$":
            return self.replies.read(int(text) + 2)[:-2] if int(text) >= 0 else None
        return int(text) if kind == b":" else text


class Server:
    def __init__(self, process: "subprocess.Popen[bytes]", port: int) -> None:
        self.proc, self.port = Path(f"/proc/{process.pid}"), port

    def cpu_ms(self) -> float:
        return sum(int(path.read_text().split()[0]) for path in self.proc.glob("task/*/schedstat")) / 1e6

    def peak_mib(self) -> float:
        return int((self.proc / "status").read_text().split("VmHWM:")[1].split()[0]) / 1024


@contextlib.contextmanager
def serve(program: str, cores: Sequence[int], *flags: str) -> Iterator[Server]:
    """Runs `pinion` or `valkey-server` with a thread for each core, without persistence and without other ports."""
    if not (path := shutil.which(program)):
        raise ServerError(f"{program} is not on the PATH")
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = [str(Path(path).absolute()), "--port", str(port), *flags]
    if program == "pinion":
        command += ["--cores", joined(cores), "--memcached-port", "0", "--metrics-bind", ""]
    else:
        command = ["taskset", "-c", joined(cores), *command, "--io-threads", str(len(cores))]
        command += ["--bind", "127.0.0.1", "--save", ""]
    with tempfile.TemporaryDirectory() as directory, tempfile.TemporaryFile("w+") as log:
        process = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
        try:
            deadline = time.monotonic() + TIMEOUT_S
            while not answers(port):
                if process.poll() is not None or time.monotonic() > deadline:
                    log.seek(0)
                    raise ServerError(f"{program} has not started: {log.read().strip()}")
                time.sleep(0.05)
            yield Server(process, port)
        finally:
            process.terminate()
            process.wait()


def answers(port: int) -> bool:
    with contextlib.suppress(OSError, ServerError), contextlib.ExitStack() as stack:
        return Client(stack, port).call("DBSIZE") == 0
    return False


def progress(text: str) -> None:
    print(f"  {text}", file=sys.stderr, flush=True)
