"""Commands, daemons, polling and progress output."""

import subprocess
import time
from collections.abc import Callable
from pathlib import Path

CHART = Path(__file__).resolve().parent.parent / "pinion"
COMMAND_SECONDS_MAX = 120
STARTED = time.monotonic()


class Failure(Exception):
    """A check failed, or the test could not run."""


def progress(message: str) -> None:
    print(f"[{time.monotonic() - STARTED:6.1f}] {message}", flush=True)


def check(condition: object, message: str) -> None:
    if not condition:
        raise Failure(message)


def run(*command: str | Path, stdin: str = "") -> str:
    """Returns the command's standard output. A Failure has all of its output."""
    line = " ".join(map(str, command))
    try:
        result = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failure(f"{line}: {error}") from error
    check(result.returncode == 0, f"{line}:\n{result.stdout}{result.stderr}".strip())
    return result.stdout


def start(work: Path, *command: str | Path) -> None:
    """Starts a daemon, which ends with the PID namespace."""
    with (work / "logs" / f"{command[0]}.log").open("w") as log:
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=work)


def wait_until(what: str, seconds: float, attempt: Callable[[], object]) -> None:
    """Repeats the attempt until it raises no Failure."""
    deadline = time.monotonic() + seconds
    next_report = time.monotonic() + 20
    while True:
        try:
            attempt()
            return
        except Failure as failure:
            if time.monotonic() > deadline:
                raise Failure(f"no {what} after {seconds} s: {failure}") from failure
            if time.monotonic() > next_report:
                progress(f"  waiting for {what}: {str(failure).splitlines()[0][:150]}")
                next_report += 20
        time.sleep(0.5)


def write(path: Path, text: str) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path
