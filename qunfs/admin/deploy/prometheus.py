"""Generate configuration files for Prometheus and Grafana."""

import json
import re
from typing import Final

from qunfs.admin.deploy.templates import Deployment, filled
from qunfs.cluster import Cluster
from qunfs.net.addresses import is_loopback
from qunfs.net.host_port import format_address

FIRST_PORT: Final = 9470
"""The metrics port of server 0.  Server I uses this plus I, and upkeep the port after the last server's."""


def monitoring(cluster: Cluster) -> Deployment:
    """Return the Grafana dashboard, the alert rules, and a Prometheus configuration that scrapes all servers."""
    files = {name: filled(f"monitoring/{name}") for name in ("alerts.yml", "dashboard.json")}
    hosts = [server.host for server in cluster.servers]
    targets = [format_address(host, port) for port, host in enumerate(hosts, FIRST_PORT)]
    is_local = all(is_loopback(server.host) for server in cluster.servers)
    upkeep_port = FIRST_PORT + cluster.n
    mounts = []
    upkeep = [format_address(hosts[0], upkeep_port)] if is_local else []
    # These are Kubernetes host names, and that deployment has NFS and upkeep Services.
    if re.fullmatch(r"qunfs-0(\..+\.svc(\..+)?)?", hosts[0]):
        mounts = [format_address(hosts[0].replace("0", "nfs", 1), upkeep_port)]
        upkeep = [format_address(hosts[0].replace("0", "upkeep", 1), upkeep_port)]
    lists = {"targets": targets, "mounts": mounts, "upkeep": upkeep if cluster.replicates_contents else []}
    files["prometheus.yml"] = filled("prometheus.yml", **{name: json.dumps(one) for name, one in lists.items()})
    anywhere = "[::]:" if any(":" in host for host in hosts) else "0.0.0.0:"
    where = "" if is_local else anywhere
    steps = [
        f"start the servers with --metrics {where}{FIRST_PORT}+",
        "prometheus --config.file prometheus.yml",
        "import dashboard.json into Grafana",
    ]
    if cluster.replicates_contents and not upkeep:
        steps.insert(1, f"start upkeep with --metrics {where}{upkeep_port}, and add it to prometheus.yml")
    return Deployment(files, steps)
