"""Servers and a proxy for the tests."""

import os
import socket
import subprocess
import tempfile
import threading
import time

import redis
from redis.backoff import NoBackoff

TIMEOUT_S = 60


def wait_until(is_done):
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            if is_done():
                return
        except redis.RedisError:
            if time.monotonic() > deadline:
                raise
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.005)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def connect(port, library=redis, **options):
    retry = library.retry.Retry(NoBackoff(), 0)
    return library.Redis(host="127.0.0.1", port=port, **{"retry": retry, "socket_timeout": TIMEOUT_S, **options})


class Server:
    """A Pinion process that ends with the test. `port_flags` each get a free port."""

    def __init__(self, test, *flags, port_flags=()):
        for _ in range(10):
            directory = tempfile.TemporaryDirectory()
            test.addCleanup(directory.cleanup)
            self.ports = {flag: free_port() for flag in ("--port", *port_flags)}
            self.port = self.ports["--port"]
            command = [os.environ["PINION"], "--dir", directory.name, "--maxmemory", "128mb", "--spin-us", "0"]
            command += ["--memcached-port", "0", "--metrics-bind", "", *flags]
            command += [str(word) for pair in self.ports.items() for word in pair]
            self.process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            test.addCleanup(self.kill)
            self.client = connect(self.port)
            test.addCleanup(self.client.close)
            wait_until(lambda: self.process.poll() is not None or self.client.info()["process_id"] == self.process.pid)
            if self.process.poll() is None:
                wait_until(lambda: self.client.info()["loading"] == 0)
                return
        raise AssertionError(f"{command} does not start")

    def run(self, command):
        return self.client.execute_command(*command.split())

    def calls(self, command):
        return self.client.info("commandstats").get(f"cmdstat_{command}", {"calls": 0})["calls"]

    def is_leased(self, key):
        """Takes the lease if it is free."""
        return self.run(f"VGET {key} LEASE 60000 NOWAIT")[2] is None

    def kill(self):
        self.process.kill()
        self.process.wait()


class Gate:
    """A TCP proxy that forwards replies only while `is_open` is set. `holds` is set once one has to wait.

    With `must_cut`, the next reply is lost with its connection. `accepted` counts the connections, and `clients` has
    those that the client has not closed.
    """

    def __init__(self, test, target):
        self.is_open, self.holds, self.must_cut = threading.Event(), threading.Event(), False
        self.is_open.set()
        self.accepted, self.clients, self.forgotten = 0, set(), set()
        listener = socket.create_server(("127.0.0.1", 0))
        test.addCleanup(listener.close)
        self.port = listener.getsockname()[1]
        threading.Thread(target=self.accept, args=(listener, target), daemon=True).start()

    def forget(self):
        """The open connections get no more replies, while new ones work."""
        self.forgotten |= self.clients

    def accept(self, listener, target):
        while True:
            near, far = listener.accept()[0], socket.create_connection(("127.0.0.1", target))
            self.accepted += 1
            self.clients.add(near)
            threading.Thread(target=self.copy, args=(near, far, lambda _: True), daemon=True).start()
            threading.Thread(target=self.copy, args=(far, near, self.admit), daemon=True).start()

    def admit(self, near):
        if self.must_cut:
            self.must_cut = False
            near.shutdown(socket.SHUT_RDWR)
        if not self.is_open.is_set() or near in self.forgotten:
            self.holds.set()
        self.is_open.wait()
        return near not in self.forgotten

    def copy(self, source, target, admit):
        with source:
            try:
                while data := source.recv(65536):
                    if admit(target):
                        target.sendall(data)
                target.shutdown(socket.SHUT_WR)
            except OSError:
                pass
        self.clients.discard(source)
