"""One Kubernetes node: containerd, the kubelet, a bridge for the pods, kube-proxy and CoreDNS."""

import json
import threading
import time
from contextlib import suppress
from pathlib import Path

import image
from common import Failure, check, progress, run, start, wait_until, write
from control_plane import SERVICE_SUBNET

NAME = "node"
ADDRESS = "10.244.0.1"
POD_SUBNET = "10.244.0.0/22"
PAUSE_IMAGE = "localhost/pause:1"
SOCKET = "/run/containerd/containerd.sock"
CNI_DIRECTORIES = [Path("/usr/lib/cni"), Path("/opt/cni/bin")]


def start_node(work: Path, server_archive: Path) -> None:
    check(Path("/sys/fs/cgroup/memory").exists(), "tests with pods need cgroup v1 or hybrid cgroups")
    _create_network(work)
    _start_containerd(work)
    for archive in [image.pause(PAUSE_IMAGE, work / "pause.tar"), server_archive]:
        run("ctr", "--namespace=k8s.io", "images", "import", archive)
    _start_kubelet(work)
    start(
        work,
        "kube-proxy",
        "--kubeconfig=kubeconfig",
        f"--hostname-override={NAME}",
        "--proxy-mode=nftables",
        "--conntrack-max-per-core=0",
        "--oom-score-adj=0",
    )
    zone = f"cluster.local {{\nbind {ADDRESS}\nerrors\nkubernetes {{\nkubeconfig {work}/kubeconfig test\n}}\n}}\n"
    start(work, "coredns", "-conf", write(work / "Corefile", zone))
    wait_until("ready node", 90, lambda: run("kubectl", "wait", "--for=condition=Ready", f"node/{NAME}"))
    threading.Thread(target=_keep_pod_logs, args=[work], daemon=True).start()
    progress("the node is ready")


def _create_network(work: Path) -> None:
    # A fixed address, because a bridge otherwise changes it as pods come and go.
    run("ip", "link", "add", "pods", "address", "02:00:00:00:00:01", "up", "type", "bridge")
    run("ip", "address", "add", f"{ADDRESS}/22", "dev", "pods")
    run("ip", "route", "add", SERVICE_SUBNET, "dev", "pods")
    run("mount", "--bind", write(work / "resolv.conf", f"nameserver {ADDRESS}\n"), "/etc/resolv.conf")
    addresses = {"type": "host-local", "subnet": POD_SUBNET, "gateway": ADDRESS}
    bridge = {"type": "bridge", "bridge": "pods", "isDefaultGateway": True, "ipam": addresses}
    write(work / "cni/pods.conflist", json.dumps({"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}))


def _start_containerd(work: Path) -> None:
    plugins = next((directory for directory in CNI_DIRECTORIES if (directory / "bridge").exists()), None)
    if plugins is None:
        raise Failure("the CNI plugins are missing; install containernetworking-plugins")
    config = f"""
        version = 2
        disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{PAUSE_IMAGE}"
        restrict_oom_score_adj = true
        disable_apparmor = true
        cni = {{ bin_dir = "{plugins}", conf_dir = "{work}/cni" }}
    """
    start(work, "containerd", "--config", write(work / "containerd.toml", config))
    wait_until("containerd", 30, lambda: run("ctr", "version"))


def _start_kubelet(work: Path) -> None:
    config = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": f"unix://{SOCKET}",
        "authentication": {"webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "clusterDNS": [ADDRESS],
        "clusterDomain": "cluster.local",
        "resolvConf": "",
        "podLogsDir": str(work / "pod-logs"),
        "volumePluginDir": str(work / "volume-plugins"),
        "featureGates": {"KubeletInUserNamespace": True},
        "syncFrequency": "5s",  # How soon a changed Secret reaches the pods.
        "oomScoreAdj": 0,
        "failSwapOn": False,
        "failCgroupV1": False,
        "makeIPTablesUtilChains": False,
        "evictionHard": {"memory.available": "100Mi"},
        "imageGCHighThresholdPercent": 100,
    }
    path = write(work / "kubelet.json", json.dumps(config))
    options = ["--kubeconfig=kubeconfig", f"--hostname-override={NAME}", f"--node-ip={ADDRESS}"]
    start(work, "kubelet", f"--config={path}", *options)


def _keep_pod_logs(work: Path) -> None:
    """Links each container's log into the kept logs, because the kubelet deletes it with the pod."""
    seen: set[Path] = set()
    while True:
        with suppress(OSError):
            for log in set(work.glob("pod-logs/*/*/*.log")) - seen:
                namespace, pod, _ = log.parent.parent.name.split("_")
                kept = work / "logs" / namespace / f"{pod}.{time.strftime('%H%M%S')}.{log.name}"
                kept.parent.mkdir(exist_ok=True)
                kept.hardlink_to(log)
                seen.add(log)
        time.sleep(0.3)
