"""Builds the programs, runs the measuring commands, and keeps their output."""

import json
import os
import re
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
BUILD = "cargo build --release --workspace --locked"
BUILD_TESTS = "cargo test --workspace --locked --no-run --message-format json-render-diagnostics"
PROGRAMS = ["pinion", "pinion-bench", "pinion-sim", "pinion-cluster-sim", "pinion-longest-tick"]


class NotMeasured(Exception):
    """A command has failed, or has not printed its result."""


class Run:
    def __init__(self, resumes: bool) -> None:
        self.directory = TARGET / "results" / "output"
        self.commands: list[str] = []
        # What sections have found, for the table of promises and for each number of threads in the chart.
        self.findings: dict[str, list[str]] = {}
        self.bars: dict[int, dict[str, dict[str, list[float]]]] = {}
        if not (resumes and (self.directory / "commit").exists()):
            self.build()
        os.environ["PATH"] = f"{self.directory}:{ROOT / 'scripts'}:{os.environ['PATH']}"
        # The black-box tests start this server instead of the debug build.
        os.environ.update(CARGO_BIN_EXE_pinion=str(self.directory / "pinion"))

    def build(self) -> None:
        """Copies the programs, so that a resumed run measures the same build."""
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir(parents=True)
        commit = prepare("git describe --always --dirty || echo unknown").strip()
        prepare(BUILD)
        for program in PROGRAMS:
            shutil.copy(TARGET / "release" / program, self.directory)
        tests = re.findall(r'"executable":"([^"]*/black_box-\w+)"', prepare(BUILD_TESTS))
        shutil.copy(tests[0], self.directory / "black_box")
        (self.directory / "commit").write_text(commit)

    def text(self, name: str, command: str, result: str = "", more_flags: str = "") -> str:
        """The command's output. A command that prints `result` may fail: it has then measured a missed target."""
        self.commands.append(command)
        path = self.directory / f"{name}.txt"
        if not path.exists():
            print(f"  {command}", flush=True)
            unfinished = path.with_suffix(".unfinished")
            with unfinished.open("w") as file:
                status = subprocess.call(command + more_flags, shell=True, cwd=self.directory, stdout=file)
            if result not in unfinished.read_text() or (status and not result):
                raise NotMeasured(f"`{command}` ended with status {status}.")
            unfinished.rename(path)
        return path.read_text()

    def report(self, name: str, command: str) -> Any:
        """The JSON report of a subcommand of pinion-bench."""
        self.text(name, f"pinion-bench {command}", more_flags=f" --json {name}.json")
        return json.loads((self.directory / f"{name}.json").read_text())

    def found(self, promise: str, sentence: str) -> None:
        self.findings.setdefault(promise, []).append(sentence)

    def take_commands(self) -> str:
        """The commands since the last call, as a code block."""
        lines, self.commands = [wrap_command(command) for command in self.commands], []
        return "\n".join(["\n\n```sh", *lines, "```"]) if lines else ""


def prepare(command: str) -> str:
    done = subprocess.run(command, shell=True, cwd=ROOT, stdout=subprocess.PIPE, text=True)
    if done.returncode:
        sys.exit(f"results: this has failed: {command}")
    return done.stdout


def wrap_command(command: str) -> str:
    """Breaks lines only before a flag, and never inside quotes."""
    glued = re.sub(r"""'[^']*'|"[^"]*"| (?!-)""", lambda match: match[0].replace(" ", "\0"), command)
    return " \\\n  ".join(textwrap.wrap(glued, 114, break_on_hyphens=False, break_long_words=False)).replace("\0", " ")
