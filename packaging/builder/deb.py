"""The Debian package."""

import hashlib
import os
from datetime import UTC, datetime
from email.utils import format_datetime
from pathlib import Path

from . import notices, tarball
from .common import (
    ARCHITECTURES,
    GLIBC,
    OUTPUT,
    PACKAGING,
    ROOT,
    Release,
    empty_directory,
    install,
    output,
    require,
    run,
)


def build(release: Release) -> Path:
    require("dpkg-deb", "install the package dpkg")
    tree, source = empty_directory(release.work / "deb"), PACKAGING / "debian"
    tarball.install_common(release, tree / "usr", "zsh/vendor-completions")
    tarball.install_units("/usr", tree / "lib/systemd/system")
    version, documents = f"{release.version}-1", tree / "usr/share/doc/pinion"
    pointers = (
        "\nThe Apache License 2.0 is in /usr/share/common-licenses/Apache-2.0.\n"
        "The notices of the libraries that are compiled in are in THIRD-PARTY-NOTICES.\n"
    )
    committed = datetime.fromtimestamp(release.epoch, UTC)
    install(notices.own_licence().replace("(c)", f"(c) {committed.year}") + pointers, documents / "copyright")
    install(ROOT / "CHANGELOG.md", documents / "changelog.gz")
    maintainer = os.environ.get("DEB_MAINTAINER") or output("git", "log", "-1", "--format=%an <%ae>")
    date = format_datetime(committed)
    entry = f"pinion ({version}) stable; urgency=medium\n\n  * See changelog.gz.\n\n -- {maintainer}  {date}\n"
    install(entry, documents / "changelog.Debian.gz")
    install(source / "lintian-overrides", tree / "usr/share/lintian/overrides/pinion")

    files = sorted(path for path in tree.rglob("*") if path.is_file())
    sums = (f"{hashlib.md5(file.read_bytes()).hexdigest()}  {file.relative_to(tree)}\n" for file in files)
    install("".join(sums), tree / "DEBIAN/md5sums")
    arch, kib = ARCHITECTURES[release.arch], sum(file.stat().st_size for file in files) // 1024
    fields = {"version": version, "arch": arch, "maintainer": maintainer, "kib": kib, "glibc": GLIBC}
    install((source / "control").read_text().format_map(fields), tree / "DEBIAN/control")
    for script in ["postinst", "prerm", "postrm"]:
        install(source / script, tree / "DEBIAN" / script, 0o755)
    for directory in [tree, *filter(Path.is_dir, tree.rglob("*"))]:
        directory.chmod(0o755)
    package = OUTPUT / f"pinion_{version}_{arch}.deb"
    # Debian 10 and 11 cannot unpack zstd.
    variables = {"SOURCE_DATE_EPOCH": str(release.epoch)}
    run("dpkg-deb", "--root-owner-group", "-Zxz", "--build", tree, package, variables=variables)
    return package
