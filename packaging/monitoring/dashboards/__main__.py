"""Generates the dashboards in packaging/monitoring/grafana."""

import argparse
import json
import sys
from pathlib import Path

sys.dont_write_bytecode = True

import cluster  # noqa: E402
import resources  # noqa: E402
import service  # noqa: E402

OUTPUT = Path(__file__).resolve().parent.parent / "grafana"
COLUMNS_MAX = 120


def main() -> int:
    parser = argparse.ArgumentParser(prog="packaging/monitoring/dashboards", description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if a file is out of date")
    is_check = parser.parse_args().check
    for dashboard in [service.DASHBOARD, resources.DASHBOARD, cluster.DASHBOARD]:
        path, text = OUTPUT / f"{dashboard['uid']}.json", formatted(dashboard) + "\n"
        if not is_check:
            path.write_text(text)
        elif not path.exists() or path.read_text() != text:
            print(f"{path.name} is out of date: run python3 {parser.prog}", file=sys.stderr)
            return 1
    return 0


def formatted(value: object, indent: str = "", key: str = "") -> str:
    """JSON in which an object or array takes one line if it fits."""
    line, inner = indent + key + json.dumps(value), indent + "  "
    if len(line) < COLUMNS_MAX or not isinstance(value, dict | list):
        return line
    if isinstance(value, dict):
        members = ",\n".join(formatted(member, inner, f"{json.dumps(name)}: ") for name, member in value.items())
        return f"{indent}{key}{{\n{members}\n{indent}}}"
    elements = ",\n".join(formatted(element, inner) for element in value)
    return f"{indent}{key}[\n{elements}\n{indent}]"


if __name__ == "__main__":
    sys.exit(main())
