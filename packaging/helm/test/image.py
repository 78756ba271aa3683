"""Image archives made of one program and its libraries, like packaging/image/Containerfile."""

import hashlib
import io
import json
import platform
import re
import tarfile
from pathlib import Path

from common import run


def server(program: Path, tag: str, archive: Path) -> Path:
    config = {
        "Entrypoint": ["pinion"],
        "Env": ["PATH=/usr/bin", "PINION_DEFAULT_BIND=* -::*", "PINION_DEFAULT_CORES=all"],
        "User": "65532:65532",
        "WorkingDir": "/data",
    }
    return _build(program, "pinion", config, tag, archive)


def pause(tag: str, archive: Path) -> Path:
    """The container that holds a pod's namespaces."""
    return _build(Path("/bin/sleep"), "sleep", {"Entrypoint": ["/usr/bin/sleep", "infinity"]}, tag, archive)


def tag_of(archive: Path) -> str:
    with tarfile.open(archive) as tar:
        return str(json.load(tar.extractfile("manifest.json") or io.BytesIO())[0]["RepoTags"][0])


def _build(program: Path, name: str, config: object, tag: str, archive: Path) -> Path:
    files = {f"usr/bin/{name}": program.read_bytes(), "etc/nsswitch.conf": b"hosts: files dns\n"}
    for library in re.findall(r"(/\S+) \(0x", run("ldd", program)):
        files[library.lstrip("/")] = Path(library).read_bytes()
    layer = _tar(files)
    description = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "os": "linux",
        "config": config,
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [tag], "Layers": ["layer.tar"]}]
    documents = {"config.json": json.dumps(description).encode(), "manifest.json": json.dumps(manifest).encode()}
    archive.write_bytes(_tar({"layer.tar": layer, **documents}))
    return archive


def _tar(files: dict[str, bytes]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o755
            tar.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()
