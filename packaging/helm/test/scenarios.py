"""The tests with pods."""

import errno
import json
import socket
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from urllib.request import urlopen

import node
from clients import ERRORS, Connector
from common import Failure, check, progress, run, wait_until, write
from control_plane import create
from redis import AuthenticationError
from release import Release
from steps import Steps

# Small enough for nine pods on two CPUs.
SMALL = "resources.requests.cpu=50m,resources.requests.memory=256Mi,resources.limits.memory=256Mi"
CLUSTER = "cluster.enabled=true,cluster.nodes=3,cluster.shrinkDelaySeconds=5"
SSD = "persistence.enabled=true,persistence.size=1Gi,ssd.enabled=true,ssd.size=128Mi"


@dataclass
class Context:
    work: Path
    image: str
    values: list[str]

    def release(self, namespace: str, *values: str) -> Release:
        repository, _, tag = self.image.rpartition(":")
        return Release(namespace, f"image.repository={repository},image.tag={tag}", SMALL, *self.values, *values)


def scaling(context: Context, replicas: int) -> None:
    release = context.release(f"scaling-{replicas}", CLUSTER, f"cluster.replicas={replicas}")
    release.apply()
    steps = Steps(Connector(release, release.password()), 3, replicas)
    with steps.writer:
        steps.scale(9)
        steps.scale(3)
        steps.rolling_update()
    steps.end()


def single(context: Context) -> None:
    """The single server with an AOF keeps its data and its password through an upgrade."""
    release = context.release("single", "memcached.enabled=true,persistence.enabled=true,persistence.mode=aof")
    _create_volumes(context, release, 1)
    release.apply()
    release.wait_for_pods(1)
    connector = Connector(release, release.password())
    _wait_for_service(connector)
    with connector.server() as client:
        client.set("greeting", "hello")
        check(round(client.info("memory")["maxmemory"] / 2**20) == 192, "maxmemory is not 75% of the limit")
    with socket.create_connection((release.host, 11211), 5) as memcached:
        memcached.sendall(b"get greeting\r\n")
        check(b"unauthenticated" in memcached.recv(100), "the memcached port does not ask for the password")
    with urlopen(f"http://pinion-0.{release.nodes_domain}:9121/metrics", timeout=5) as metrics:
        check(b"pinion_clients" in metrics.read(), "no metrics")
    release.apply("settings.timeout=600")
    release.wait_for_pods(1)
    _wait_for_service(connector)
    with connector.server() as client:
        check(client.get("greeting") == b"hello", "the key is lost")
        check(client.config_get("timeout") == {"timeout": "600"}, "the setting was not applied")
    release.uninstall()


def any_user(context: Context) -> None:
    """The server reads its Secrets and saves without any IDs, and with IDs like those that OpenShift assigns."""
    release = context.release("any-user", "serviceAccount.create=true,settings.user={app on >word +@all}")
    for user, group in [("null", "null"), ("1000680000", "0")]:
        ids = {"runAsUser": user, "runAsGroup": group, "fsGroup": user}
        release.apply(*(f"podSecurityContext.{name}={value}" for name, value in ids.items()))
        release.wait_for_pods(1)
        connector = Connector(release, "word", username="app")
        _wait_for_service(connector)
        with connector.server() as client:
            check(client.save(), "the snapshot failed")
    release.uninstall()


def crash(context: Context) -> None:
    release = context.release("crash", CLUSTER, "cluster.nodes=6,cluster.shrinkDelaySeconds=300")
    release.apply()
    steps = Steps(Connector(release, release.password()), 6, 1)
    with steps.writer:
        steps.crash_primary()
    # Replication is asynchronous, so the crash may lose the last writes.
    steps.end(lost_count_max=100)


def single_tls(context: Context) -> None:
    """The single server needs no CA for TLS, and runs under a seccomp profile from the host."""
    release = context.release("single-tls", "tls.existingSecret=certificate,seccompProfile=no-io-uring.json")
    directory = _create_certificates(context, release)
    release.kubectl(*f"create secret tls certificate --cert={directory}/tls.crt --key={directory}/tls.key".split())
    # It blocks io_uring, which shows that it is applied: the default profile of containerd 1 allows io_uring.
    rule = {"names": ["io_uring_setup"], "action": "SCMP_ACT_ERRNO", "errnoRet": errno.ENOSYS}
    profile = {"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]}
    write(Path("/var/lib/kubelet/seccomp/no-io-uring.json"), json.dumps(profile))
    release.apply()
    release.wait_for_pods(1)
    connector = Connector(release, release.password(), ssl=True, ssl_ca_certs=directory / "ca.crt")
    _wait_for_service(connector)
    with connector.server() as client:
        check(client.info("server")["multiplexing_api"] == "epoll", "the seccomp profile was not applied")
    release.uninstall()


def tls(context: Context) -> None:
    """A cluster with an existing password, whose clients present certificates and verify host names."""
    release = context.release("tls", CLUSTER, "cluster.nodes=4")
    directory = _create_certificates(context, release)
    files = [f"--from-file={directory / name}" for name in ["ca.crt", "tls.crt", "tls.key"]]
    release.kubectl("create", "secret", "generic", "certificate", "--type=kubernetes.io/tls", *files)
    release.kubectl("create", "secret", "generic", "login", "--from-literal=word=chosen by the user")
    release.apply("tls.existingSecret=certificate,tls.authClients=true,auth.existingSecret=login,auth.key=word")
    connector = Connector(
        release,
        release.password("login", "word"),
        ssl=True,
        ssl_check_hostname=True,
        ssl_ca_certs=directory / "ca.crt",
        ssl_certfile=directory / "tls.crt",
        ssl_keyfile=directory / "tls.key",
    )
    steps = Steps(connector, 4, 1)
    with steps.writer:
        steps.rolling_update()
        steps.scale(6, with_kubectl=True)
    steps.end()


def rotation(context: Context) -> None:
    """A cluster under writes follows its Secrets to a new CA, certificate and password, without a restart."""
    release = context.release("rotation", CLUSTER, "tls.existingSecret=certificate")
    old, new = _create_certificates(context, release), _create_certificates(context, release, "renewed")
    files = [f"--from-file={old / name}" for name in ["ca.crt", "tls.crt", "tls.key"]]
    release.kubectl("create", "secret", "generic", "certificate", *files)
    release.apply()
    release.wait_for_pods(3)
    pods, old_password = release.pods(), release.password()
    both = write(new / "both.crt", (old / "ca.crt").read_text() + (new / "ca.crt").read_text())

    def wait_for_logins(password: str, ca: Path, expected: bool) -> None:
        connector = Connector(release, password, ssl=True, ssl_ca_certs=ca)

        def attempt() -> None:
            behind = [pod.name for pod in pods if _accepts_login(connector, pod.name) != expected]
            check(not behind, f"{behind} use the old files")

        wait_until("reload", 60, attempt)

    release.change_secret("certificate", {"ca.crt": both.read_text()})
    release.change_secret("pinion", {"password": f"{old_password}\nnew\n"})
    wait_for_logins("new", both, True)
    wait_for_logins(old_password, both, True)
    steps = Steps(Connector(release, "new", ssl=True, ssl_ca_certs=both), 3, 1)
    with steps.writer:
        release.change_secret("certificate", {name: (new / name).read_text() for name in ["tls.crt", "tls.key"]})
        wait_for_logins("new", new / "ca.crt", True)
        release.change_secret("certificate", {"ca.crt": (new / "ca.crt").read_text()})
        release.change_secret("pinion", {"password": "new"})
        wait_for_logins(old_password, both, False)
        errors = steps.writer.take_tally().errors
        check(not errors, f"writes failed: {errors}")
        check(release.pods() == pods, "a pod has restarted, or is not ready")
        steps.scale(4)  # The new node has only the new files.
    steps.end()


def volumes(context: Context, replicas: int) -> None:
    """A cluster with SSD tiers keeps its data while it has no pods, and reuses the volumes of nodes that left."""
    release = context.release(f"volumes-{replicas}", CLUSTER, SSD, f"cluster.nodes=6,cluster.replicas={replicas}")
    _create_volumes(context, release, 6)
    release.apply()
    steps = Steps(Connector(release, release.password()), 6, replicas)
    with steps.writer:
        steps.scale(4)
        steps.scale(6)
        steps.rolling_update()
    started = time.monotonic()
    release.kubectl("scale", "statefulset/pinion", "--replicas=0")
    release.wait_for_pods(0)
    progress(f"  6 -> 0 nodes: {time.monotonic() - started:.0f} s")
    steps.scale(6, with_kubectl=True)
    with steps.connector.server("pinion-0") as client:
        check(client.info("l2")["l2_state"] == "on", "the SSD tier is off")
    steps.end()


SCENARIOS: dict[str, Callable[[Context], None]] = {
    "single": single,
    "single-tls": single_tls,
    "any-user": any_user,
    "scaling-0": lambda context: scaling(context, 0),
    "scaling-1": lambda context: scaling(context, 1),
    "scaling-2": lambda context: scaling(context, 2),
    "crash": crash,
    "tls": tls,
    "rotation": rotation,
    "volumes-0": lambda context: volumes(context, 0),
    "volumes-1": lambda context: volumes(context, 1),
}


def _wait_for_service(connector: Connector) -> None:
    def ping() -> None:
        try:
            with connector.server() as client:
                client.ping()
        except ERRORS as error:
            raise Failure(repr(error)) from error

    wait_until("reply through the service", 30, ping)


def _accepts_login(connector: Connector, pod: str) -> bool:
    try:
        with connector.server(pod) as client:
            return bool(client.ping())
    except AuthenticationError:
        return False
    except ERRORS as error:
        raise Failure(f"{pod}: {error!r}") from error


def _create_volumes(context: Context, release: Release, count: int) -> None:
    """Local volumes rather than hostPath, because the kubelet applies fsGroup only to those."""
    on_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node.NAME]}]}
    for index in range(count):
        name = f"{release.namespace}-{index}"
        path = context.work / "volumes" / name
        path.mkdir(parents=True)
        spec = {
            "capacity": {"storage": "8Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(path)},
            "claimRef": {"namespace": release.namespace, "name": f"data-pinion-{index}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [on_node]}},
        }
        create({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})


def _create_certificates(context: Context, release: Release, name: str = "first") -> Path:
    directory, names = context.work / release.namespace / name, f"DNS:{release.host},DNS:*.{release.nodes_domain}"
    directory.mkdir(parents=True)
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1".split()
    ca_key, ca = directory / "ca.key", directory / "ca.crt"
    run(*request, "-subj", f"/CN={name} CA", "-addext", "keyUsage=keyCertSign", "-keyout", ca_key, "-out", ca)
    extensions = ["-addext", "basicConstraints=critical,CA:FALSE", "-addext", f"subjectAltName={names}"]
    files = ["-keyout", str(directory / "tls.key"), "-out", str(directory / "tls.crt")]
    run(*request, "-subj", "/CN=pinion", "-CA", ca, "-CAkey", ca_key, *extensions, *files)
    return directory
