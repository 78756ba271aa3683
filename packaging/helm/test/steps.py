"""Changes to a cluster, each followed by a check of its layout and of every acknowledged write."""

import time

from clients import Connector, Writer
from common import check, progress, run, wait_until
from layout import check_layout

PRELOADED_KEYS = 100_000


class Steps:
    def __init__(self, connector: Connector, nodes: int, replicas: int) -> None:
        self.connector, self.release, self.replicas = connector, connector.release, replicas
        self.writer, self.lost_count = Writer(connector), 0
        progress(f"  installed: {self._settle(nodes)}")
        self.writer.preload(PRELOADED_KEYS)

    def scale(self, nodes: int, *, with_kubectl: bool = False) -> None:
        before = {pod.name: pod.uid for pod in self.release.pods()}
        started = time.monotonic()
        if with_kubectl:
            self.release.kubectl("scale", "statefulset/pinion", f"--replicas={nodes}")
        else:
            self.release.apply(f"cluster.nodes={nodes}")
        self._finish(f"{len(before)} -> {nodes} nodes", nodes, started)
        check(all(before.get(pod.name, pod.uid) == pod.uid for pod in self.release.pods()), "scaling replaced a pod")

    def rolling_update(self) -> None:
        before = {pod.uid for pod in self.release.pods()}
        started = time.monotonic()
        self.release.apply("settings.timeout=600")
        self._finish("rolling update", len(before), started)
        check(not before & {pod.uid for pod in self.release.pods()}, "a changed setting did not replace every pod")

    def crash_primary(self) -> None:
        """Kills a primary and deletes its pod, as when its host fails. The new pod has no files and a new address."""
        names = [pod.name for pod in self.release.pods()]
        for name in names:
            with self.connector.server(name) as client:
                if client.info("replication")["role"] == "master":
                    break
        container = self.release.get(f"pod/{name}")["status"]["containerStatuses"][0]["containerID"]
        started = time.monotonic()
        run("ctr", "--namespace=k8s.io", "tasks", "kill", "--signal=KILL", container.removeprefix("containerd://"))
        self.release.kubectl("delete", f"pod/{name}", "--grace-period=1")
        self._finish("crash of a primary", len(names), started)

    def end(self, lost_count_max: int = 0) -> None:
        check(self.writer.count > PRELOADED_KEYS, "no write was acknowledged")
        check(self.lost_count <= lost_count_max, f"{self.lost_count} acknowledged writes were lost")
        started = time.monotonic()
        self.release.uninstall()
        progress(f"  uninstall: {time.monotonic() - started:.0f} s")

    def _settle(self, nodes: int) -> str:
        self.release.wait_for_pods(nodes)
        wait_until("wanted layout", 120, lambda: check_layout(self.connector, nodes, self.replicas))
        return check_layout(self.connector, nodes, self.replicas)

    def _finish(self, step: str, nodes: int, started: float) -> None:
        layout = self._settle(nodes)
        seconds, tally, lost = time.monotonic() - started, self.writer.take_tally(), self.writer.find_lost()
        self.lost_count += len(lost)
        progress(
            f"  {step}: {seconds:.0f} s, {tally.acknowledged} writes, {len(lost)} lost, {tally.errors.total()} errors, "
            f"longest pause {tally.pause_seconds_max:.2f} s; {layout}"
        )
        for error, count in tally.errors.most_common(5):
            progress(f"    {count} x {error}")
        if lost:
            progress(f"    the lost keys are between key:{lost[0]} and key:{lost[-1]}")
