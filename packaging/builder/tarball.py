"""The tarball, laid out to be unpacked into a prefix such as /usr/local."""

from pathlib import Path

from . import manual, notices
from .common import OUTPUT, PACKAGING, ROOT, Release, archive, empty_directory, install, install_manual
from .programs import TOOLS


def build(release: Release) -> Path:
    tree = empty_directory(release.work / release.name)
    install_common(release, tree, "zsh/site-functions")
    for licence in ["LICENSE-MIT", "LICENSE-APACHE"]:
        install(ROOT / licence, tree / "share/doc/pinion" / licence)
    install_units("/usr/local", tree / "lib/systemd/system")
    return archive(release, tree, OUTPUT / f"{release.name}.tar.gz")


def install_common(release: Release, prefix: Path, zsh_directory: str) -> None:
    """Installs what the tarball and the Debian package share."""
    for program in ["pinion", *TOOLS]:
        install(release.program(program), prefix / "bin" / program, 0o755)
    manual.install_all(release, prefix / "share", zsh_directory)
    install_manual(prefix / "share/doc/pinion")
    install(notices.third_party(release), prefix / "share/doc/pinion/THIRD-PARTY-NOTICES")
    monitoring = PACKAGING / "monitoring"
    for path in [monitoring / "alerts.yaml", *monitoring.glob("grafana/*"), *monitoring.glob("cloudwatch/*")]:
        install(path, prefix / "share/pinion/monitoring" / path.relative_to(monitoring))
    sample = (PACKAGING / "pinion.toml").read_text()
    cores = '# Remove this line if you set `plan`, because it overrides the cores of the plan.\ncores = "all"'
    install(sample.replace('#cores = "auto"', cores), prefix / "share/pinion/pinion.toml")


def install_units(prefix: str, directory: Path) -> None:
    """Installs the units, and the template whose instances each have their own file and directories."""
    for name in ["pinion.service", "pinion-tune.service"]:
        install((PACKAGING / name).read_text().replace("/usr/", f"{prefix}/"), directory / name)
    unit = (directory / "pinion.service").read_text()
    lines = []
    for line in unit.replace("/pinion.toml", "/%i.toml").splitlines():
        key = line.partition("=")[0]
        is_own = key in {"RuntimeDirectory", "StateDirectory", "WorkingDirectory", "LogsDirectory"}
        lines.append(line + ("-%i" if is_own else " %i" if key == "Description" else "") + "\n")
    install("".join(lines), directory / "pinion@.service")
