"""Reads and writes Markdown tables."""

from collections.abc import Iterable, Sequence


def printed_table(output: str) -> list[list[str]]:
    lines = [line for line in output.splitlines() if line.startswith("|") and line.strip("|:- ")]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]


def table(heads: Sequence[object], rows: Iterable[Sequence[object]]) -> str:
    first, *others = ("| " + " | ".join(map(str, row)) + " |" for row in [heads, *rows])
    return "\n".join([first, "|---" * len(heads) + "|", *others])
