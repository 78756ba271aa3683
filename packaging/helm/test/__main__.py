"""Tests the Helm chart on a Kubernetes cluster that it starts in its own namespaces. Run it as root.

It needs etcd, kube-apiserver, kubectl, helm 4, openssl and ip on the PATH. Tests with pods also need
kube-controller-manager, kube-scheduler, kubelet, kube-proxy, coredns, containerd, runc, nft, the CNI plugins, redis-py,
and cgroup v1.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import traceback
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

sys.dont_write_bytecode = True

import control_plane  # noqa: E402
import image  # noqa: E402
import node  # noqa: E402
import quick  # noqa: E402
import sandbox  # noqa: E402
from common import Failure, check, progress, run, write  # noqa: E402

SCENARIOS = "single single-tls any-user scaling-0 scaling-1 scaling-2 crash tls rotation volumes-0 volumes-1".split()
QUICK_TOOLS = "unshare ip openssl etcd kube-apiserver kubectl helm".split()
POD_TOOLS = "kube-controller-manager kube-scheduler kubelet kube-proxy coredns containerd ctr runc nft".split()
SETUP_SECONDS_MAX = 300
SCENARIO_SECONDS_MAX = 900


def main() -> int:
    parser = argparse.ArgumentParser(prog="packaging/helm/test", description=__doc__)
    mode = parser.add_mutually_exclusive_group(required=True)
    mode.add_argument("--quick", action="store_true", help="check the chart without running pods")
    mode.add_argument("--binary", type=Path, help="run pods with this pinion program")
    mode.add_argument("--image", type=Path, help="run pods with this archive from `packaging/build image`")
    parser.add_argument("--only", nargs="+", choices=SCENARIOS, default=SCENARIOS, help="a digit is cluster.replicas")
    parser.add_argument("--set", action="append", default=[], metavar="VALUE=X", help="a chart value for all pods")
    parser.add_argument("--logs", type=Path, help="keep the logs of pods and daemons in this directory")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    try:
        return inside(arguments) if arguments.inside else outside(arguments)
    except Failure as failure:
        print(f"error: {failure}", file=sys.stderr)
        return 1


def outside(arguments: argparse.Namespace) -> int:
    check(os.geteuid() == 0, "the test must run as root")
    missing = [tool for tool in QUICK_TOOLS + ([] if arguments.quick else POD_TOOLS) if not shutil.which(tool)]
    check(not missing, f"not on the PATH: {' '.join(missing)}")
    source = arguments.binary or arguments.image
    check(not source or source.is_file(), f"{source} is not a file")
    for number in [signal.SIGINT, signal.SIGTERM, signal.SIGHUP]:
        signal.signal(number, lambda *_: sys.exit("interrupted"))
    seconds_max = SETUP_SECONDS_MAX + (0 if arguments.quick else SCENARIO_SECONDS_MAX * len(arguments.only))
    with tempfile.TemporaryDirectory(prefix="pinion-helm-") as work:
        logs = Path(work, "logs")
        logs.mkdir()
        try:
            return sandbox.run_isolated([sys.executable, *sys.argv, f"--inside={work}"], seconds_max)
        finally:
            if arguments.logs:
                shutil.copytree(logs, arguments.logs, dirs_exist_ok=True)


def inside(arguments: argparse.Namespace) -> int:
    work: Path = arguments.inside
    sandbox.prepare(work)
    # Process 1 inherits the containers' shims, and must collect them when they exit.
    if test := os.fork():
        while (ended := os.wait())[0] != test:
            pass
        return os.waitstatus_to_exitcode(ended[1])
    control_plane.start_api_server(work)
    tests = {test.__name__: partial(test, work) for test in quick.CHECKS} if arguments.quick else pod_tests(arguments)
    failed = [name for name, test in tests.items() if not passes(name, test, work)]
    print(f"{len(tests) - len(failed)} passed, {len(failed)} failed", flush=True)
    return 1 if failed else 0


def pod_tests(arguments: argparse.Namespace) -> dict[str, partial[None]]:
    import scenarios  # Here, so that the quick mode does not need redis-py.

    work: Path = arguments.inside
    archive = arguments.image or image.server(arguments.binary, "localhost/pinion:test", work / "pinion.tar")
    control_plane.start_controllers(work)
    node.start_node(work, archive)
    context = scenarios.Context(work, image.tag_of(archive), arguments.set)
    return {name: partial(scenarios.SCENARIOS[name], context) for name in arguments.only}


def passes(name: str, test: Callable[[], None], work: Path) -> bool:
    progress(name)
    try:
        test()
        return True
    except Exception as error:
        progress(f"FAILED {name}: {error if isinstance(error, Failure) else traceback.format_exc()}")
    # A scenario's namespace has its name. Its pods would take CPU from the next one.
    with suppress(Failure):
        write(work / "logs" / name / "state.txt", run("kubectl", "get", "pods,events", f"--namespace={name}", "-owide"))
        run("kubectl", "delete", "statefulsets", "--all", f"--namespace={name}")
        run("kubectl", "delete", "pods", "--all", "--grace-period=1", f"--namespace={name}")
    return False


if __name__ == "__main__":
    sys.exit(main())
