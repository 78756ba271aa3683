"""One Helm release of the chart, in a namespace of its own that enforces restricted Pod Security."""

import base64
import json
from dataclasses import dataclass
from typing import Any

from common import CHART, check, run, wait_until
from control_plane import create_restricted_namespace


@dataclass(frozen=True)
class Pod:
    name: str
    uid: str
    ready: bool
    revision: str
    restarts: int


class Release:
    def __init__(self, namespace: str, *values: str) -> None:
        """Each of the values is an argument for `helm --set`."""
        self.namespace, self.values = namespace, list(values)
        self.host = f"pinion.{namespace}.svc.cluster.local"
        self.nodes_domain = f"pinion-nodes.{namespace}.svc.cluster.local"
        create_restricted_namespace(namespace)

    def apply(self, *values: str, force: bool = False) -> None:
        """Installs or upgrades the release, with these values in addition to the earlier ones."""
        self.values += values
        options = [f"--set={value}" for value in self.values] + (["--force-conflicts"] if force else [])
        run("helm", "upgrade", "--install", f"--namespace={self.namespace}", "pinion", CHART, *options)

    def uninstall(self) -> None:
        run("helm", "uninstall", f"--namespace={self.namespace}", "pinion")
        self.wait_for_pods(0)

    def kubectl(self, *arguments: str) -> str:
        return run("kubectl", f"--namespace={self.namespace}", *arguments)

    def get(self, resource: str) -> Any:
        return json.loads(self.kubectl("get", resource, "--output=json"))

    def password(self, secret: str = "pinion", key: str = "password") -> str:
        return base64.b64decode(self.get(f"secret/{secret}")["data"][key]).decode()

    def change_secret(self, name: str, files: dict[str, str]) -> None:
        self.kubectl("patch", f"secret/{name}", f"--patch={json.dumps({'stringData': files})}")

    def pods(self) -> list[Pod]:
        pods = []
        for item in self.get("pods")["items"]:
            metadata, containers = item["metadata"], item["status"].get("containerStatuses", [])
            ready = any(container["ready"] for container in containers) and "deletionTimestamp" not in metadata
            restarts = sum(container["restartCount"] for container in containers)
            revision = metadata["labels"]["controller-revision-hash"]
            pods.append(Pod(metadata["name"], metadata["uid"], ready, revision, restarts))
        return pods

    def wait_for_pods(self, count: int) -> None:
        """Waits until exactly this many pods exist, all of them ready and up to date."""
        revision = ""

        def observed() -> None:
            nonlocal revision
            state = self.get("statefulset/pinion")
            check(state["status"].get("observedGeneration") == state["metadata"]["generation"], "not observed")
            revision = state["status"]["updateRevision"]

        def settled() -> None:
            pods = self.pods()
            waiting = [pod.name for pod in pods if not pod.ready or pod.revision != revision]
            check(len(pods) == count and not waiting, f"{len(pods)} exist; not ready or outdated: {waiting}")

        if count:
            wait_until("StatefulSet status", 60, observed)
        wait_until(f"{count} pods", 150 + 15 * count, settled)
        check(not any(pod.restarts for pod in self.pods()), "a container has restarted")
