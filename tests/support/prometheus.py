"""A real Prometheus on loopback, with the project's alert rules."""

import contextlib
import http.client
import json
import re
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from tests.support.commands import ROOT, TIMEOUT_S
from tests.support.programs import eventually

PROGRAMS = ROOT / "build/prometheus"
MONITORING = ROOT / "qunfs/admin/deploy/monitoring"


def get(address: str, path: str = "/metrics") -> tuple[int, str]:
    with contextlib.closing(http.client.HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


def address_in(log: Path, before: str = "metrics at http://") -> str:
    return eventually(lambda: re.findall(before + r"(127\.0\.0\.1:[1-9]\d*)", log.read_text()))[-1]


@contextlib.contextmanager
def scraping(jobs: dict[str, list[str]], folder: Path) -> Iterator[Callable[[str], list[Any]]]:
    """What evaluates a query.  Alerts fire at once, instead of after minutes."""
    (folder / "alerts.yml").write_text(re.sub(r"for: \w+", "for: 0s", (MONITORING / "alerts.yml").read_text()))
    settings = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "500ms"},
        "rule_files": ["alerts.yml"],
        "scrape_configs": [{"job_name": job, "static_configs": [{"targets": where}]} for job, where in jobs.items()],
    }
    (folder / "prometheus.yml").write_text(json.dumps(settings))
    flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address=127.0.0.1:0"]

    def query(expression: str) -> list[Any]:
        status, text = get(address, "/api/v1/query?" + urlencode({"query": expression}))
        assert status == 200, (expression, text)
        return json.loads(text)["data"]["result"]

    with (
        (folder / "log").open("w") as log,
        subprocess.Popen([PROGRAMS / "prometheus", *flags], cwd=folder, stderr=log) as server,
    ):
        try:
            address = address_in(folder / "log", "address=")
            eventually(lambda: get(address, "/-/ready")[0] == 200)
            yield query
        finally:
            server.kill()
