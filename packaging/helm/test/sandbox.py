"""Keeps Kubernetes away from the host.

The test is process 1 of its own PID, network, mount, IPC, UTS and cgroup namespaces. The network has no link to the
host's. The root file system, /sys and the global sysctls are read-only, and only the test's own cgroups are visible.
"""

import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from common import Failure, check, run, write

CGROUPS = Path("/sys/fs/cgroup")
# The kubelet sets these unless they have these values already, so it is shown files that do.
KUBELET_SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}


def run_isolated(command: list[str], seconds_max: int) -> int:
    """Runs the command in new namespaces and cgroups, and returns its status once all of its processes have ended."""
    with _child_cgroups() as cgroups:

        def join() -> None:
            for cgroup in cgroups:
                (cgroup / "cgroup.procs").write_text("0")

        namespaces = ["--pid", "--net", "--mount", "--ipc", "--uts", "--cgroup"]
        unshare = ["unshare", *namespaces, "--fork", "--kill-child", "--mount-proc"]
        child = subprocess.Popen([*unshare, *command], preexec_fn=join, start_new_session=True)
        try:
            return child.wait(seconds_max)
        except subprocess.TimeoutExpired as error:
            raise Failure(f"the test did not finish in {seconds_max} s") from error
        finally:
            child.kill()
            child.wait()


def prepare(work: Path) -> None:
    """Sets up the mounts and the environment inside the namespaces."""
    check(os.getpid() == 1, "not in the test's own namespaces")
    run("mount", "--bind", work, work)
    for directory in ["/run", "/var/lib", "/var/log"]:
        private = work / "root" / directory.lstrip("/")
        private.mkdir(parents=True)
        run("mount", "--no-mtab", "--bind", private, directory)
    run("mount", "--bind", "/proc/sys", "/proc/sys")
    run("mount", "--bind", "/proc/sys/net", "/proc/sys/net")
    for name, value in KUBELET_SYSCTLS.items():
        run("mount", "--bind", write(work / "sysctl" / name, f"{value}\n"), f"/proc/sys/{name}")
    run("mount", "-t", "sysfs", "-o", "ro", "sysfs", "/sys")
    run("mount", "-t", "tmpfs", "tmpfs", CGROUPS)
    for controllers in filter(None, _own_cgroups()):
        hierarchy = CGROUPS / controllers.removeprefix("name=")
        hierarchy.mkdir()
        options = f"none,{controllers}" if controllers.startswith("name=") else controllers
        run("mount", "-t", "cgroup", "-o", options, "cgroup", hierarchy)
    for directory in ["/proc/sys", "/"]:
        run("mount", "-o", "remount,bind,ro", directory)
    # They were made private when the namespace was created, so this shares them only with the containers.
    run("mount", "--make-rshared", "/")
    run("ip", "link", "set", "lo", "up")
    (work / "tmp").mkdir()
    path = os.environ["PATH"]
    os.environ.clear()
    os.environ.update(PATH=path, HOME=str(work), TMPDIR=str(work / "tmp"), KUBECONFIG=str(work / "kubeconfig"))


def _own_cgroups() -> dict[str, str]:
    """This process's cgroup in each hierarchy, by controllers. Those of cgroup v2 are the empty string."""
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return {controllers: path.lstrip("/") for _, controllers, path in lines}


@contextmanager
def _child_cgroups() -> Iterator[list[Path]]:
    cgroups: list[Path] = []
    try:
        for controllers, path in _own_cgroups().items():
            unified = CGROUPS / "unified" if (CGROUPS / "unified").exists() else CGROUPS
            parent = (CGROUPS / controllers.removeprefix("name=") if controllers else unified) / path
            cgroup = parent / f"pinion-helm-{os.getpid()}"
            cgroup.mkdir()
            cgroups.append(cgroup)
            if controllers == "cpuset":
                for name in ["cpuset.cpus", "cpuset.mems"]:
                    (cgroup / name).write_text((parent / name).read_text())
        yield cgroups
    finally:
        # A cgroup is busy until the kernel has ended the namespace's processes.
        deadline = time.monotonic() + 30
        while any(map(Path.exists, cgroups)) and time.monotonic() < deadline:
            for cgroup in cgroups:
                for directory, _, _ in os.walk(cgroup, topdown=False):
                    with suppress(OSError):
                        os.rmdir(directory)
            time.sleep(0.1)
        check(not any(map(Path.exists, cgroups)), f"could not remove the cgroups {cgroups}")
