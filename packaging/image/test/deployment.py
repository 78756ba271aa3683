"""Three primaries with a replica each, PostgreSQL, backups, an edge, and a server for search. All links use TLS."""

import json
import os
import secrets
import shlex
import shutil
import signal
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

import redis
from common import HOST, START_SECONDS_MAX, Failure, Sandbox, check, free_port, get, run, wait_until
from redis.backoff import NoBackoff
from redis.retry import Retry
from servers import Postgres, write_certificate

NODE_COUNT = 6
IMAGE_USER = 65532
BOUND_MS, ORIGIN_BOUND_MS = 200, 1000
REPLY_SECONDS_MAX = 3
RECOVERY_SECONDS_MAX = 240
# A rebalancing reads whole SSD tiers, one after the other.
OPERATION_SECONDS_MAX = 900
INDEX = "FT.CREATE items PREFIX 1 item: SCHEMA id NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
SCHEMA = """
CREATE TABLE stock AS SELECT id::bigint, 0::bigint AS version FROM generate_series(0, 999) id;
ALTER TABLE stock ADD PRIMARY KEY (id);
ALTER PUBLICATION cache ADD TABLE stock;
"""


class Server:
    """A server that can be stopped and started again, with the same ports and files."""

    def __init__(self, deployment: "Deployment", name: str, port: int, settings: dict[str, object], origin: str):
        self.deployment, self.name, self.port, self.http_port = deployment, name, port, free_port()
        self.directory, self.pid = deployment.sandbox.directory / name, 0
        self.process: subprocess.Popen[bytes] | None = None
        self.pause_count = 0
        own = {"tls-port": port, "metrics-bind": f"{HOST}:{self.http_port}", "dir": f"{self.directory}"}
        self.settings, self.origin = {**deployment.settings, **own, **settings}, origin
        self.remove_files()
        deployment.sandbox.callback(self.stop, signal.SIGKILL)

    def remove_files(self) -> None:
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir()
        lines = [f"{name} = {json.dumps(value)}\n" for name, value in self.settings.items()]
        (self.directory / "pinion.toml").write_text("".join(lines) + self.origin)
        self.deployment.hand_over(self.directory)

    def start(self) -> None:
        sandbox, image = self.deployment.sandbox, self.deployment.image
        command: list[str | Path] = [sandbox.programs / "pinion"]
        pid_file = sandbox.directory / f"{self.name}.pid"
        pid_file.unlink(missing_ok=True)
        if image:
            command = [
                *shlex.split(os.environ.get("PODMAN", "podman")), "run", "--rm", "--network=host", "--read-only",
                "--no-healthcheck", f"--pidfile={pid_file}", f"--volume={sandbox.directory}:{sandbox.directory}",
                *shlex.split(os.environ.get("PODMAN_RUN_OPTIONS", "")), image, f"--bind={HOST}",
            ]
        with sandbox.log(self.name).open("a") as log:
            command.append(self.directory / "pinion.toml")
            self.process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
        if image:
            wait_until("container", START_SECONDS_MAX, lambda: check(pid_file.exists(), f"see {self.name}.log"))
        self.pid = int(pid_file.read_text()) if image else self.process.pid

    def signal(self, number: signal.Signals) -> None:
        if self.pid and self.process and self.process.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def stop(self, number: int) -> None:
        self.signal(signal.Signals(number))
        process, self.process, self.pid = self.process, None, 0
        try:
            status = process.wait(START_SECONDS_MAX) if process else 0
        except subprocess.TimeoutExpired as error:
            self.process = process
            raise Failure(f"{self.name} does not stop") from error
        check(status == 0 or number == signal.SIGKILL, f"{self.name} has exited with {status}")

    def call(self, *command: object) -> Any:
        try:
            with self.deployment.connect(self.port, "default", timeout_s=30) as client:
                return client.execute_command(*command)
        except redis.RedisError as error:
            raise Failure(f"{self.name}: {command[:2]}: {error}") from error

    def ctl(self, *arguments: str) -> str:
        program, url = self.deployment.sandbox.programs / "pinion-ctl", f"rediss://{HOST}:{self.port}"
        files = [f"--cacert={self.deployment.certificate}", f"--password-file={self.deployment.password_file}"]
        return run(program, "--url", url, "--timeout=10", *files, *arguments, timeout_s=OPERATION_SECONDS_MAX)

    def check_ready(self) -> None:
        get(f"http://{HOST}:{self.http_port}/readyz")


class Deployment:
    def __init__(self, sandbox: Sandbox, image: str | None, maxmemory: int, threads: int) -> None:
        self.sandbox, self.image, self.maxmemory, self.password = sandbox, image, maxmemory, secrets.token_hex()
        self.threads = threads
        self.certificate, key_file, backups = (sandbox.directory / it for it in ["server.crt", "data.key", "backups"])
        write_certificate(sandbox, days_left=30)
        key_file.write_text(secrets.token_hex(32))
        self.password_file = sandbox.directory / "password"
        self.password_file.write_text(self.password)
        key_file.chmod(0o600)
        backups.mkdir()
        for path in [key_file, backups, sandbox.directory / "server.key"]:
            self.hand_over(path)
        self.database = Postgres(sandbox)
        self.database.execute(SCHEMA)
        self.settings: dict[str, object] = {
            "cores": "all", "threads": threads, "port": 0, "memcached-port": 0,
            "maxmemory": maxmemory, "compression": "yes",
            "tls-cert-file": f"{self.certificate}", "tls-key-file": f"{sandbox.directory}/server.key",
            "tls-ca-cert-file": f"{self.certificate}", "tls-auth-clients": "no", "requirepass": self.password,
            "user": [f"app on >{self.password} ~* &* +@all -@dangerous +wait"],
            "save-key-file": f"{key_file}", "backup-url": f"file://{backups}", "backup-name": "endurance",
            "backup-interval": 0,
        }
        ports = [free_port() for _ in range(NODE_COUNT)]
        self.nodes = [self.node(f"node-{number}", port, ports) for number, port in enumerate(ports)]
        self.edge = Server(self, "edge", free_port(), {"backup-name": "edge"}, f"""[[origin]]
            name = "flag"
            url = "rediss://app:{self.password}@{HOST}:{ports[0]}"
            seeds = {json.dumps([f"{HOST}:{port}" for port in ports[1:]])}
            ca-file = "{self.certificate}"
            key = "flag:{{id:text}}"
            max-lag-ms = {BOUND_MS}
            """)
        # A cluster has no indexes.
        durable: dict[str, object] = {"appendonly": "yes", "appendfsync": "always", "backup-name": "search"}
        self.search = Server(self, "search", free_port(), durable, "")
        self.servers = [*self.nodes, self.edge, self.search]
        for server in self.servers:
            server.start()
        self.wait_until_whole()
        self.nodes[0].call("PINION", "SET-CONSISTENCY", "price:", "BOUNDED", f"{BOUND_MS}ms")
        self.search.call(*INDEX.split())

    def node(self, name: str, port: int, ports: list[int]) -> Server:
        settings = {
            "cluster-seeds": ",".join(f"{HOST}:{port}" for port in ports), "cluster-replicas": 1, "tls-cluster": "yes",
            "cluster-auto-handover": "yes", "appendonly": "yes", "backup-interval": 120, "backup-keep": 2,
            # Keys without a TTL are never evicted, so the loss of one is a violation.
            "maxmemory-policy": "volatile-s3fifo", "prefetch-memory": "1mb", "l2-size": "512mb", "l2-item-size": "4kb",
            "l2-path": f"{self.sandbox.directory / name}", "l2-key-file": self.settings["save-key-file"],
        }
        return Server(self, name, port, settings, f"""[[origin]]
            name = "stock"
            dsn = "{self.database.dsn}"
            key = "stock:{{id:i64}}"
            read = "SELECT id, version FROM stock WHERE id = ANY($1)"
            invalidate = {{ publication = "cache", table = "stock", key = "id", max-lag-ms = {ORIGIN_BOUND_MS} }}
            """)

    def hand_over(self, path: Path) -> None:
        """Gives a file or directory to the user that servers run as."""
        if self.image:
            os.chown(path, IMAGE_USER, IMAGE_USER)

    def options(self, user: str = "app", timeout_s: float = REPLY_SECONDS_MAX) -> dict[str, Any]:
        """For a client of redis-py that does not retry."""
        login = {"username": user, "password": self.password, "ssl": True, "ssl_ca_certs": f"{self.certificate}"}
        return {**login, "socket_timeout": timeout_s, "retry": Retry(NoBackoff(), 0)}

    def connect(self, port: int, user: str = "app", timeout_s: float = REPLY_SECONDS_MAX) -> Any:
        return redis.Redis(HOST, port, **self.options(user, timeout_s))

    def primaries(self) -> list[Server]:
        return [node for node in self.nodes if node.call("INFO", "replication")["role"] == "master"]

    def wait_until_whole(self) -> None:
        """Until each primary has a replica with all its data."""

        def attempt() -> None:
            for server in self.servers:
                if server.process is None or server.process.poll() is not None:
                    return
                server.check_ready()
            infos = [node.call("INFO") for node in self.nodes]
            links = sorted(info.get("master_link_status", "primary") for info in infos)
            check(links == ["primary"] * 3 + ["up"] * 3, f"the links are {links}")
            check(all(it["connected_slaves"] == 1 for it in infos if it["role"] == "master"), "a replica is missing")
            check(not any(it.get("l2_sync_in_progress") for it in infos), "a replica lacks items of the SSD")

        wait_until("whole cluster", RECOVERY_SECONDS_MAX, attempt, pause_s=1)
        for server in self.servers:
            check(server.process and server.process.poll() is None, f"{server.name} has ended by itself")
