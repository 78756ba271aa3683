"""Collects the licence notices of all code that is compiled into the programs."""

import json
import re
from pathlib import Path

from .common import ROOT, BuildError, Release, output

PACKAGES = ["pinion", "pinion-tune", "pinion-bench"]
NOTICE_NAME = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)([-._].*)?", re.IGNORECASE)
RULE = "=" * 78


def own_licence() -> str:
    return "Pinion is under the MIT licence below or the Apache License 2.0, at your option.\n\n" + (
        ROOT / "LICENSE-MIT"
    ).read_text()


def third_party(release: Release) -> str:
    """Each distinct notice once, below the crates that it belongs to."""
    selection = [f"--package={package}" for package in PACKAGES]
    # Build dependencies are included, because some hold C sources that are compiled in.
    edges = ["--edges", "normal,build,no-proc-macro", "--target", release.triple]
    tree = output("cargo", "tree", "--locked", *selection, *edges, "--prefix", "none")
    used = {tuple(line.split()[:2]) for line in tree.splitlines()}
    metadata = json.loads(
        output("cargo", "metadata", "--locked", "--format-version=1", f"--filter-platform={release.triple}")
    )
    crates_by_text: dict[str, list[str]] = {}
    for crate in metadata["packages"]:
        if crate["source"] is None or (crate["name"], f"v{crate['version']}") not in used:
            continue
        texts = texts_of(Path(crate["manifest_path"]).parent)
        if not texts and not crate["license"]:
            raise BuildError(f"{crate['name']} names no licence; find out its terms")
        for text in texts or [f"No licence file is distributed. The authors are: {', '.join(crate['authors'])}"]:
            crates_by_text.setdefault(text, []).append(f"{crate['name']} {crate['version']} ({crate['license']})")
    header = "Pinion contains the Rust standard library (MIT OR Apache-2.0) and the following software.\n"
    sections = ("\n".join(["", RULE, *crates, RULE, "", text, ""]) for text, crates in crates_by_text.items())
    return header + "".join(sections)


def texts_of(crate: Path) -> list[str]:
    """The notices of a crate, and of the C libraries that it bundles."""
    files = sorted(path for path in crate.rglob("*") if path.is_file() and NOTICE_NAME.fullmatch(path.name))
    texts = [file.read_text(errors="replace").strip() for file in files if file.suffix != ".rs"]
    # Lua has its notice at the end of a header.
    for header in crate.glob("lua-5.1*/lua.h"):
        source = header.read_text()
        texts.append(source[source.rindex("/*****") :].removesuffix("#endif\n").strip())
    return list(dict.fromkeys(texts))
