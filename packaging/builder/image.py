"""The container image: the server and the C library of this host, and no shell."""

import os
import platform
import re
import shlex
from pathlib import Path

from . import notices
from .common import OUTPUT, PACKAGING, BuildError, Release, empty_directory, install, output, require, run

CERTIFICATES = Path("/etc/ssl/certs/ca-certificates.crt")


def build(release: Release) -> Path:
    if release.arch != platform.machine() or not Path("/usr/share/doc/libc6/copyright").exists():
        raise BuildError(f"the image takes this host's glibc; build it on Debian 12 or later for {release.arch}")
    if not CERTIFICATES.exists():
        raise BuildError(f"{CERTIFICATES} is missing; install the package ca-certificates")
    podman = shlex.split(os.environ.get("PODMAN", "podman"))
    require(podman[0], "install it, or set PODMAN to its command")
    context = empty_directory(release.work / "image")
    root = context / "root"
    for program in ["pinion", "pinion-ctl", "pinion-l2"]:
        install(release.program(program), root / "usr/bin" / program, 0o755)
        for library in re.findall(r"(/\S+) \(0x", output("ldd", release.program(program))):
            install(Path(library), root / library.lstrip("/"), 0o755)
    # Only the distribution's authorities: the bundle may also have those that this host's owner has added.
    authorities = sorted(Path("/usr/share/ca-certificates/mozilla").glob("*.crt"))
    install("".join(file.read_text() for file in authorities), root / CERTIFICATES.relative_to("/"))
    install("pinion:x:65532:65532::/data:/sbin/nologin\n", root / "etc/passwd")
    install("pinion:x:65532:\n", root / "etc/group")
    install("hosts: files dns\n", root / "etc/nsswitch.conf")
    documents = root / "usr/share/doc"
    install(notices.own_licence(), documents / "pinion/copyright")
    install(notices.third_party(release), documents / "pinion/THIRD-PARTY-NOTICES")
    for package in ["libc6", "ca-certificates"]:
        install(Path("/usr/share/doc", package, "copyright"), documents / package / "copyright")
    for directory in filter(Path.is_dir, root.rglob("*")):
        directory.chmod(0o755)
    # The container may run as any user. No sticky bit, so that one user can replace the files of an earlier one.
    (root / "data").mkdir()
    (root / "data").chmod(0o777)

    tag, target = f"pinion:{release.version}", OUTPUT / f"{release.name}-image.tar"
    label = f"--label=org.opencontainers.image.version={release.version}"
    # Docker's manifest format, because OCI's has no field for a health check.
    options = ["--format=docker", "--network=none", f"--timestamp={release.epoch}", label, f"--tag={tag}"]
    run(*podman, "build", *options, "--file", PACKAGING / "image/Containerfile", context)
    target.unlink(missing_ok=True)
    run(*podman, "save", "--output", target, tag)
    return target
