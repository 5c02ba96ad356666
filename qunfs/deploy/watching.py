"""Files for Prometheus and Grafana."""

import json
from typing import Final

from qunfs.cluster import Cluster
from qunfs.cluster.model import is_loopback
from qunfs.deploy.templates import Deployment, filled

FIRST_PORT: Final = 9470


def monitoring(cluster: Cluster) -> Deployment:
    """The dashboard, the alert rules, and a configuration that scrapes all servers."""
    files = {name: filled(f"monitoring/{name}") for name in ("alerts.yml", "dashboard.json")}
    hosts = [f"[{server.host}]" if ":" in server.host else server.host for server in cluster.servers]
    targets = [f"{host}:{port}" for port, host in enumerate(hosts, FIRST_PORT)]
    files["prometheus.yml"] = filled("prometheus.yml", targets=json.dumps(targets))
    anywhere = "[::]:" if any(":" in host for host in hosts) else "0.0.0.0:"
    where = "" if all(is_loopback(server.host) for server in cluster.servers) else anywhere
    steps = [
        f"start the servers with --metrics {where}{FIRST_PORT}+",
        "prometheus --config.file prometheus.yml",
        "import dashboard.json into Grafana",
    ]
    return Deployment(files, steps)
