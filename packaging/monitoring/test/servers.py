"""Starts Pinion servers, clusters and PostgreSQL on the loopback interface, and talks to them."""

import json
import os
import shutil
import signal
import socket
import ssl
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from common import (
    HOST,
    REQUEST_SECONDS_MAX,
    START_SECONDS_MAX,
    Failure,
    Sandbox,
    check,
    free_port,
    get,
    run,
    stop,
    wait_until,
)

Problem = dict[str, Any]
END_MARK = "end-of-pipeline"
ORIGIN = """
[[origin]]
name = "product"
dsn = "{dsn}"
key = "product:{{id:i64}}"
read = "SELECT id, name FROM product WHERE id = ANY($1) AND (SELECT pause())"
invalidate = {{ publication = "cache", table = "product", key = "id" }}

[[origin]]
name = "documents"
url = "file://{documents}"
key = "doc:{{id:i64}}"
"""
SCHEMA = """
CREATE TABLE product AS SELECT id::bigint, 'product ' || id AS name FROM generate_series(1, 10000) id;
ALTER TABLE product ADD PRIMARY KEY (id);
CREATE PUBLICATION cache FOR TABLE product;
"""


class Server:
    """A Pinion process with its own directory and ports. `wrapper` is a command that runs it."""

    def __init__(self, sandbox: Sandbox, *flags: str | Path, port: int = 0, wrapper: Sequence[str] = ()) -> None:
        self.port, self.memcached_port, self.http_address = port or free_port(), free_port(), f"{HOST}:{free_port()}"
        self.programs, self.url = sandbox.programs, f"http://{self.http_address}/"
        self.directory = sandbox.directory / f"pinion-{self.port}"
        self.directory.mkdir()
        self.process = sandbox.start(
            self.directory.name, *(word.format(dir=self.directory) for word in wrapper), self.programs / "pinion",
            *flags, f"--port={self.port}", f"--memcached-port={self.memcached_port}", f"--dir={self.directory}",
            f"--metrics-bind={self.http_address}",
        )

    def wait_until_ready(self) -> "Server":
        wait_until(f"ready server on port {self.port}", START_SECONDS_MAX, lambda: get(f"{self.url}readyz"))
        return self

    def send(self, commands: Iterable[str], tls_port: int = 0, ca: Path | None = None) -> str:
        """Sends a pipeline of inline commands on a new connection, and returns the replies as they arrived."""
        return exchange(tls_port or self.port, [*commands, f"ECHO {END_MARK}"], f"{END_MARK}\r\n", ca)

    def send_memcached(self, lines: Iterable[str]) -> str:
        return exchange(self.memcached_port, [*lines, "mn"], "MN\r\n")

    def is_primary(self) -> bool:
        return "role:master" in self.send(["INFO replication"])

    def dashboard_problems(self) -> list[Problem]:
        return list(json.loads(get(f"{self.url}api/status"))["problems"])

    def doctor_problems(self) -> list[Problem]:
        command: list[str | Path] = [self.programs / "pinion-ctl", "--url", f"redis://{HOST}:{self.port}"]
        output = run(*command, "doctor", "--json", check_status=False)
        try:
            return list(json.loads(output)["problems"])
        except (ValueError, KeyError) as error:
            raise Failure(f"pinion-ctl doctor printed {output!r}") from error


class Postgres:
    """A database with the table `product`, and a configuration file that makes it and a directory origins."""

    def __init__(self, sandbox: Sandbox) -> None:
        installed = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"))
        program = os.environ.get("PINION_TEST_POSTGRES") or shutil.which("postgres") or (installed and installed[-1])
        check(program, "PostgreSQL is not installed")
        self.programs = Path(str(program)).resolve().parent
        data, port = sandbox.directory / "postgres", free_port()
        self.dsn = f"host={HOST} port={port} user=app dbname=postgres sslmode=disable"
        data.mkdir()
        user = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root.
        if user:
            shutil.chown(data, user)
        run(self.programs / "initdb", "--no-sync", "--auth=trust", "--username=app", "--no-locale", data, user=user)
        process = sandbox.start(
            "postgres", self.programs / "postgres", "-D", data, f"--port={port}", f"--listen_addresses={HOST}",
            "--unix_socket_directories=", "--wal_level=logical", "--fsync=off", "--shared_buffers=16MB", user=user,
        )
        sandbox.callback(stop, process, signal.SIGQUIT)
        wait_until("database", START_SECONDS_MAX, lambda: self.execute("SELECT 1"))
        self.execute(SCHEMA)
        self.delay_queries(0)
        self.origin_file = sandbox.directory / "origin.toml"
        documents = sandbox.directory / "documents"
        documents.mkdir()
        self.origin_file.write_text(ORIGIN.format(dsn=self.dsn, documents=documents))

    def execute(self, statements: str) -> None:
        run(self.programs / "psql", "--no-psqlrc", "--set=ON_ERROR_STOP=1", self.dsn, stdin=statements)

    def delay_queries(self, seconds: float) -> None:
        body = f"SELECT true FROM pg_sleep({seconds})"
        self.execute(f"CREATE OR REPLACE FUNCTION pause() RETURNS boolean LANGUAGE sql AS '{body}'")


def start_cluster(sandbox: Sandbox, replicas: int, flags_by_node: Sequence[Sequence[str | Path]]) -> list[Server]:
    ports = [free_port() for _ in flags_by_node]
    shared = ["--cluster-seeds=" + ",".join(f"{HOST}:{port}" for port in ports), f"--cluster-replicas={replicas}"]
    nodes = [Server(sandbox, *flags, *shared, port=port) for port, flags in zip(ports, flags_by_node, strict=True)]
    return [node.wait_until_ready() for node in nodes]


def write_certificate(sandbox: Sandbox, days_left: int) -> list[str]:
    """Writes or replaces server.crt, which is self-signed for 90 days, and returns the flags that use it."""
    certificate, key, request, index, config = (
        sandbox.directory / f"server.{suffix}" for suffix in ["crt", "key", "csr", "index", "cnf"]
    )
    if not key.exists():
        run(
            "openssl", "req", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
            "-subj", "/CN=server", "-addext", f"subjectAltName=IP:{HOST}", "-keyout", key, "-out", request,
        )
    # Before OpenSSL 3.4, only `openssl ca` can set a start date.
    index.write_text("")
    config.write_text(
        f"[own]\ndatabase={index}\nrand_serial=yes\ncopy_extensions=copy\npolicy=names\n[names]\ncommonName=supplied\n"
    )
    start = datetime.now(UTC) - timedelta(days=90 - days_left)
    run(
        "openssl", "ca", "-batch", "-selfsign", "-notext", "-md", "sha256", "-config", config,
        "-name", "own", "-startdate", f"{start:%y%m%d%H%M%SZ}", "-days", str(days_left),
        "-keyfile", key, "-in", request, "-outdir", sandbox.directory, "-out", certificate,
    )
    return [f"--tls-cert-file={certificate}", f"--tls-key-file={key}", "--tls-auth-clients=no"]


def exchange(port: int, lines: list[str], end: str, ca: Path | None = None) -> str:
    """Sends the lines, with TLS if there is a CA, and reads up to the reply `end`."""
    try:
        with ExitStack() as stack:
            connection = stack.enter_context(socket.create_connection((HOST, port), REQUEST_SECONDS_MAX))
            if ca:
                context = ssl.create_default_context(cafile=ca)
                connection = stack.enter_context(context.wrap_socket(connection, server_hostname=HOST))
            connection.sendall("".join(f"{line}\r\n" for line in lines).encode())
            replies = bytearray()
            while not replies.endswith(end.encode()):
                received = connection.recv(1 << 16)
                check(received, f"port {port} closed the connection after {bytes(replies[-200:])!r}")
                replies += received
            return replies.decode(errors="replace")
    except OSError as error:
        raise Failure(f"port {port}: {error}") from error
