"""Generates the man pages and shell completions from the sample configuration file."""

import re
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from .common import PACKAGING, Release, install

ACTIONS = {
    "config": "Read this configuration file: TOML, or a redis.conf.",
    "check-config": "Validate the configuration and exit.",
    "offline": "With --check-config, do not connect to the databases of origins.",
    "health-check": "Exit with 0 if the running server is healthy.",
    "print-config": "Print a sample configuration file.",
    "import-redis-conf": "Convert a redis.conf to TOML.",
    "draft-origin": "Print settings that cache a PostgreSQL table.",
    "help": "Print all flags.",
    "version": "Print the version.",
}
# The summary of each tool, and its page of the manual.
TOOLS = {
    "pinion-ctl": ("watch a Pinion server and operate its cluster", "pinion-ctl.md"),
    "pinion-l2": ("inspect the files of Pinion's SSD tier", "ssd-tier.md"),
    "pinion-tune": ("check a host and plan its use for Pinion", "tuning.md"),
    "pinion-bench": ("benchmark and test cache servers", "benchmarking.md"),
}


@dataclass(frozen=True)
class Setting:
    group: str
    name: str
    default: str
    description: str


def read_settings() -> list[Setting]:
    settings, group = [], ""
    for paragraph in (PACKAGING / "pinion.toml").read_text().strip().split("\n\n"):
        *comment, last = paragraph.strip().splitlines()
        if last.startswith("## "):
            group = last.removeprefix("## ")
        elif assignment := re.fullmatch(r"#([a-z0-9-]+) = (.*)", last):
            settings.append(Setting(group, assignment[1], assignment[2], " ".join(line[2:] for line in comment)))
    return settings


def install_all(release: Release, share: Path, zsh_directory: str) -> None:
    """Installs the man pages and the completions for bash, zsh and fish below `share`."""
    settings = read_settings()
    install(server_page(release, settings), share / "man/man1/pinion.1.gz")
    for tool, (summary, page) in TOOLS.items():
        text = f"Run {tool} --help for its commands. The manual describes it in docs/operate/{page}."
        body = f".SH DESCRIPTION\n{roff(text)}\n.SH SEE ALSO\n.BR pinion (1)\n"
        install(heading(release, tool, summary) + body, share / f"man/man1/{tool}.1.gz")

    summaries = ACTIONS | {setting.name: setting.description.split(". ")[0] for setting in settings}
    summaries = {name: re.sub(r"[\[\]:'\\]", "", text).rstrip(".") for name, text in summaries.items()}
    takes_value = {setting.name for setting in settings} | {"config", "import-redis-conf", "draft-origin"}
    words = " ".join(f"--{name}" for name in summaries)
    install(f"complete -o default -W '{words}' pinion\n", share / "bash-completion/completions/pinion")
    zsh = (f"  '--{name}[{text}]{':value:_files' * (name in takes_value)}' \\\n" for name, text in summaries.items())
    install(f"#compdef pinion\n_arguments \\\n{''.join(zsh)}  '*:file:_files'\n", share / zsh_directory / "_pinion")
    fish = (
        f"complete -c pinion -l {name}{' -r' * (name in takes_value)} -d '{text}'\n" for name, text in summaries.items()
    )
    install("".join(fish), share / "fish/vendor_completions.d/pinion.fish")


def server_page(release: Release, settings: list[Setting]) -> str:
    description = (
        "Pinion is a thread-per-core cache server that speaks the Redis and memcached protocols. Every setting is a "
        "flag, a key in FILE, and an environment variable such as PINION_MAXMEMORY. Flags override variables, which "
        "override the file."
    )
    page = heading(release, "pinion", "cache server for Redis and memcached clients")
    page += f".SH SYNOPSIS\n.B pinion\n{roff('[FILE] [--SETTING VALUE]...')}\n.SH DESCRIPTION\n{roff(description)}\n"
    page += ".SH OPTIONS\n" + "".join(item(name, text) for name, text in ACTIONS.items()) + ".SH SETTINGS\n"
    for group in dict.fromkeys(setting.group for setting in settings):
        members = (setting for setting in settings if setting.group == group)
        page += f".SS {group}\n" + "".join(item(it.name, f"{it.description} Default: {it.default}") for it in members)
    return page + ".SH SEE ALSO\n" + ",\n".join(f".BR {roff(tool)} (1)" for tool in TOOLS) + "\n"


def heading(release: Release, program: str, summary: str) -> str:
    date = datetime.fromtimestamp(release.epoch, UTC).date()
    title = f'.TH {program.upper()} 1 {date} "Pinion {release.version}"'
    return f"{title}\n.ad l\n.nh\n.SH NAME\n{roff(program)} \\- {roff(summary)}\n"


def item(name: str, text: str) -> str:
    return f".TP\n.B {roff('--' + name)}\n{roff(text)}\n"


def roff(text: str) -> str:
    escaped = text.replace("\\", "\\e").replace("-", "\\-")
    return "\\&" + escaped if escaped.startswith((".", "'")) else escaped
