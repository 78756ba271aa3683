"""Runs a Prometheus with the shipped alert rules, unchanged."""

import json
from typing import Any
from urllib.parse import urlencode

from common import HOST, START_SECONDS_MAX, Sandbox, check, free_port, get, wait_until
from servers import Server
from shipped import ALERTS

JOB = "cache"


class Prometheus:
    """Scrapes the servers as one job. It has scraped each of them once the constructor returns."""

    def __init__(self, sandbox: Sandbox, servers: list[Server], interval_s: int) -> None:
        targets = [server.http_address for server in servers]
        configuration = {
            "global": {"scrape_interval": f"{interval_s}s"},
            "rule_files": [str(ALERTS)],
            "scrape_configs": [{"job_name": JOB, "static_configs": [{"targets": targets}]}],
        }
        (sandbox.directory / "prometheus.json").write_text(json.dumps(configuration))
        self.address = f"{HOST}:{free_port()}"
        sandbox.start(
            "prometheus", "prometheus", "--config.file=prometheus.json", "--storage.tsdb.path=prometheus",
            f"--web.listen-address={self.address}",
        )
        wait_until("scrape", START_SECONDS_MAX, lambda: self.check_scraped(len(servers)), pause_s=1)

    def check_scraped(self, count: int) -> None:
        check(len(self.query("up == 1")) == count, f"the targets are {self.query('up')}")

    def query(self, expression: str) -> list[dict[str, Any]]:
        return list(self.ask("query", query=expression)["result"])

    def firing(self) -> list[dict[str, Any]]:
        return [alert for alert in self.ask("alerts")["alerts"] if alert["state"] == "firing"]

    def rules(self) -> list[dict[str, Any]]:
        return [rule for group in self.ask("rules")["groups"] for rule in group["rules"]]

    def ask(self, path: str, **parameters: str) -> Any:
        return json.loads(get(f"http://{self.address}/api/v1/{path}?{urlencode(parameters)}"))["data"]
