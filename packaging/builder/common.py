"""What is being built, and the helpers that all artefacts use."""

import gzip
import hashlib
import os
import shutil
import subprocess
import tarfile
import tomllib
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PACKAGING = ROOT / "packaging"
OUTPUT = ROOT / "target" / "packages"
# The names that Debian and OCI use for each architecture.
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
GLIBC = "2.28"


class BuildError(Exception):
    """A failure that one line explains."""


@dataclass(frozen=True)
class Release:
    """One version for one architecture."""

    version: str
    arch: str
    # The time of the last commit, which all files get, so that equal inputs give equal archives.
    epoch: int

    @staticmethod
    def of_checkout(arch: str) -> "Release":
        version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
        epoch = os.environ.get("SOURCE_DATE_EPOCH") or output("git", "log", "-1", "--format=%ct")
        return Release(version, arch, int(epoch))

    @property
    def name(self) -> str:
        return f"pinion-{self.version}-linux-{self.arch}"

    @property
    def triple(self) -> str:
        return f"{self.arch}-unknown-linux-gnu"

    @property
    def work(self) -> Path:
        """The directory for intermediate files."""
        return OUTPUT / "work" / self.arch

    def program(self, name: str) -> Path:
        """A stripped program."""
        path = self.work / "bin" / name
        if not path.exists():
            raise BuildError(f"{path} is missing; build without --reuse")
        return path


def require(program: str, hint: str) -> None:
    if not shutil.which(program):
        raise BuildError(f"{program} is not on the PATH; {hint}")


def run(*command: str | Path, variables: dict[str, str] | None = None) -> None:
    """Runs a command in the checkout, with its output on ours."""
    if subprocess.run(command, cwd=ROOT, env=os.environ | (variables or {}), check=False).returncode != 0:
        raise BuildError(f"{' '.join(map(str, command[:2]))} failed; see its output above")


def output(*command: str | Path) -> str:
    """Runs a command in the checkout, and returns its output."""
    result = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    if result.returncode != 0:
        raise BuildError(f"{' '.join(map(str, command[:2]))} failed; see its output above")
    return result.stdout.strip()


def empty_directory(path: Path) -> Path:
    shutil.rmtree(path, ignore_errors=True)
    path.mkdir(parents=True)
    return path


def install(content: Path | str | bytes, target: Path, mode: int = 0o644) -> None:
    """Writes a file, or a copy of one. A target that ends in .gz is compressed."""
    if isinstance(content, Path):
        content = content.read_bytes()
    data = content.encode() if isinstance(content, str) else content
    target.parent.mkdir(parents=True, exist_ok=True)
    target.write_bytes(gzip.compress(data, mtime=0) if target.suffix == ".gz" else data)
    target.chmod(mode)


def install_manual(directory: Path) -> None:
    """Copies the manual, with the files that it links to in the same relative places."""
    pages = [ROOT / "README.md", ROOT / "ARCHITECTURE.md", *(ROOT / "docs").rglob("*.*")]
    for page in pages:
        install(page, directory / page.relative_to(ROOT))


def archive(release: Release, tree: Path, target: Path) -> Path:
    """Writes a .tar.gz of `tree`, owned by root."""

    def normalize(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid, member.gid, member.uname, member.gname, member.mtime = 0, 0, "root", "root", release.epoch
        member.mode = 0o755 if member.isdir() else member.mode
        return member

    with gzip.GzipFile(target, "wb", mtime=0) as compressed, tarfile.open(fileobj=compressed, mode="w") as tar:
        tar.add(tree, arcname=tree.name, filter=normalize)
    return target


def write_checksums(release: Release) -> Path:
    """Writes SHA256SUMS for all artefacts of this version, in the format of sha256sum."""
    files = sorted(OUTPUT.glob(f"pinion[-_]{release.version}[-_]*"))
    path = OUTPUT / "SHA256SUMS"
    path.write_text("".join(f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in files))
    return path
