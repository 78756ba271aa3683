"""Builds the programs for an old glibc, and separates their debug symbols."""

import os
from pathlib import Path

from .common import GLIBC, OUTPUT, ROOT, BuildError, Release, archive, empty_directory, output, require, run

TOOLS = ["pinion-ctl", "pinion-l2", "pinion-tune", "pinion-bench"]


def build(release: Release, use_pgo: bool) -> None:
    require("cargo-zigbuild", "install it with: pip install cargo-zigbuild ziglang")
    find_objcopy()
    target = f"{release.triple}.{GLIBC}"
    # jemalloc runs on pages up to the size that it was built for, and ARM kernels have up to 64 KiB.
    variables = {"JEMALLOC_SYS_WITH_LG_PAGE": "16"} if release.arch == "aarch64" else {}
    directory = ROOT / "target" / "pgo"
    zigbuild = ["cargo", "zigbuild", "--locked", "--target", target, "--target-dir", str(directory)]
    if use_pgo:
        run(ROOT / "scripts" / "pgo", target, variables=variables)
    else:
        run(*zigbuild, "--profile", "dist", "--package", "pinion", "--bin", "pinion", variables=variables)
    packages = ["--package", "pinion", "--package", "pinion-tune", "--package", "pinion-bench"]
    run(*zigbuild, "--profile", "dist", *packages, *(f"--bin={tool}" for tool in TOOLS), variables=variables)
    separate_symbols(release, directory / release.triple)


def separate_symbols(release: Release, built: Path) -> None:
    objcopy, variables = find_objcopy(), {"LD_LIBRARY_PATH": output("rustc", "--print", "sysroot") + "/lib"}
    stripped, symbols = empty_directory(release.work / "bin"), empty_directory(release.work / f"{release.name}-debug")
    for program in (built / "dist" / name for name in ["pinion", *TOOLS]):
        debug = symbols / f"{program.name}.debug"
        run(objcopy, "--only-keep-debug", program, debug, variables=variables)
        link = f"--add-gnu-debuglink={debug}"
        run(objcopy, "--strip-all", link, program, stripped / program.name, variables=variables)


def archive_symbols(release: Release) -> Path:
    release.program("pinion")
    return archive(release, release.work / f"{release.name}-debug", OUTPUT / f"{release.name}-debug.tar.gz")


def find_objcopy() -> Path:
    """The objcopy that comes with rustc, which handles every architecture."""
    path = Path(output("rustc", "--print", "target-libdir")).parent / "bin" / "rust-objcopy"
    if not os.access(path, os.X_OK):
        raise BuildError(f"{path} is missing; install Rust with rustup")
    return path
