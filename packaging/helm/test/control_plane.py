"""etcd and the API server, and for tests with pods the controllers and the scheduler."""

import json
import secrets
from contextlib import suppress
from pathlib import Path
from typing import Any

from common import Failure, progress, run, start, wait_until, write

SERVICE_SUBNET = "10.96.0.0/24"


def start_api_server(work: Path) -> None:
    token, key = secrets.token_hex(16), work / "service-account.key"
    run("openssl", "genrsa", "-out", key, "2048")
    cluster = {"server": "https://127.0.0.1:6443", "certificate-authority": str(work / "api/apiserver.crt")}
    kubeconfig = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    write(work / "kubeconfig", json.dumps(kubeconfig)).chmod(0o600)
    # In memory, so that etcd's syncs do not delay those of the servers.
    (work / "etcd").mkdir()
    run("mount", "-t", "tmpfs", "tmpfs", work / "etcd")
    etcd = "http://127.0.0.1:2379"
    start(work, "etcd", "--data-dir=etcd/data", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}")
    start(
        work,
        "kube-apiserver",
        f"--etcd-servers={etcd}",
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--endpoint-reconciler-type=none",
        "--cert-dir=api",
        f"--token-auth-file={write(work / 'tokens', f'{token},test,test,system:masters')}",
        f"--service-account-key-file={key}",
        f"--service-account-signing-key-file={key}",
        "--service-account-issuer=https://localhost",
        f"--service-cluster-ip-range={SERVICE_SUBNET}",
    )
    wait_until("API server", 90, lambda: run("kubectl", "get", "--raw=/readyz"))
    progress("the API server is ready")


def start_controllers(work: Path) -> None:
    for program in ["kube-controller-manager", "kube-scheduler"]:
        start(work, program, "--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0")


def create(manifest: dict[str, Any], *options: str) -> None:
    run("kubectl", "create", "--filename=-", *options, stdin=json.dumps(manifest))


def create_restricted_namespace(name: str) -> None:
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})
    with suppress(Failure):  # If the controllers are running, they may be first.
        create({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default", "namespace": name}})
