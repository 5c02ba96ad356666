"""Generate files for Docker Compose and Kubernetes.  None of them contains a private key."""

import contextlib
import json
import re
import sys
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from qunfs.admin.deploy.prometheus import FIRST_PORT
from qunfs.admin.deploy.templates import Deployment, filled
from qunfs.base.formatting import quoted
from qunfs.cluster import FILE_NAME, Cluster
from qunfs.host.systemd_units import plain
from qunfs.maintenance.upkeep.schedule import upkeep_client_here
from qunfs.protocol.model.errors import LocalError

_NFS_PORT: Final = 2049
_NO_UPKEEP_CLIENT: Final = (
    "gc and scrub are missing: they need the keys of a client that may act for root; see: qunfs upkeep"
)
_ABOUT: Final = {
    "nfs": "# The NFS server.  It admits nobody but its own pod until you put your clients' addresses into --export.",
    "upkeep": "# Runs gc, scrub and snapshots.",
}


def compose(cluster: Cluster, image: str, client: str | None = None) -> Deployment:
    """Return Compose files that run all servers, and gc and scrub, on a local bridge network.  Raises LocalError."""
    directory = plain(cluster.directory.resolve())
    owner = cluster.directory.stat()
    subnet = _subnet(cluster)
    servers = ""
    steps = ["docker compose up -d"]
    for server in cluster.servers:
        cluster.server_tls(server.index)  # Check the keys now, or Docker would mount an empty directory in their place.
        own = {"index": server.index, "label": cluster.label(server.index), "host": server.host}
        servers += filled("compose/server.part", directory=directory, **own)
    if upkeep_client := _upkeep_client(cluster, client):
        used = {server.host for server in cluster.servers}
        # Assign upkeep a fixed address, or Docker might give it one that belongs to a server.
        host = max(one for one in subnet.hosts() if str(one) not in used)
        servers += filled("compose/upkeep.part", directory=directory, client=upkeep_client, host=host)
    elif cluster.replicates_contents:
        steps.append(_NO_UPKEEP_CLIENT)
    values = {"project": _project(cluster), "image": image, "uid": owner.st_uid, "gid": owner.st_gid}
    text = filled("compose/compose.yaml", subnet=subnet, servers=servers, **values)
    roll = filled("compose/roll.sh", servers=" ".join(map(str, range(cluster.n))))
    return _with_image(image, {"compose.yaml": text, "roll.sh": roll}, steps)


def kubernetes(cluster: Cluster, image: str, client: str | None = None) -> Deployment:
    """Return a Service and a StatefulSet for each server, for the NFS server and for upkeep.  Raises LocalError."""
    names = _service_names(cluster)
    sets = ""
    steps = ["push the image to where the nodes can pull it"]

    def add(part: str, name: str, whose: str, ports: dict[str, int], storage: str, **values: object) -> None:
        nonlocal sets
        values |= {
            "pod": filled("kubernetes/pod.part", image=image),
            "volumes": filled("kubernetes/volumes.part", secret=name, storage=storage),
            "ports": json.dumps([{"name": use, "port": port} for use, port in ports.items() if port]),
        }
        sets += filled(f"kubernetes/{part}.part", project=_project(cluster), image=image, name=name, **values)
        steps.append(
            f"qunfs bundle {quoted(cluster.directory)} {whose} -o - | "
            f"kubectl create secret generic {name} --from-file=bundle.tar=/dev/stdin"
        )

    def add_client(role: str, who: str, more: list[str], ports: dict[str, int], cpu: str, storage: str) -> None:
        name = f"{names[0].rstrip('-0123456789')}-{role}"
        metrics = FIRST_PORT + cluster.n
        arguments = json.dumps([role, "/cluster", "--client", who, "--metrics", f"0.0.0.0:{metrics}", *more])
        values = {"role": role, "about": _ABOUT[role], "arguments": arguments, "cpu": cpu}
        add("client", name, f"--client {who}", ports | {"metrics": metrics}, storage, **values)

    for server, name in zip(cluster.servers, names, strict=True):
        ports = {"replica": server.port, "blocks": server.block_port, "metrics": FIRST_PORT + server.index}
        values = {"index": server.index, "port": server.port, "metrics": ports["metrics"]}
        add("server", name, f"--server {server.index}", ports, "20Gi", **values)
    serving = ["--listen", f"0.0.0.0:{_NFS_PORT}", "--export", "/ 127.0.0.1(rw)"]
    add_client("nfs", cluster.client(client).name, serving, {"nfs": _NFS_PORT}, "500m", "20Gi")
    if upkeep_client := _upkeep_client(cluster, client):
        add_client("upkeep", upkeep_client, [], {}, "10m", "1Gi")
    elif cluster.replicates_contents:
        steps.append(_NO_UPKEEP_CLIENT)
    text = filled("kubernetes/qunfs.yaml", project=_project(cluster), needed=cluster.n - min(cluster.t, 1), sets=sets)
    roll = filled("kubernetes/roll.sh", names=" ".join(names))
    last = ["in qunfs.yaml, list the allowed NFS clients: --export", "kubectl apply -f qunfs.yaml"]
    return _with_image(image, {"qunfs.yaml": text, "roll.sh": roll}, [*steps, *last])


def _with_image(image: str, files: dict[str, str], steps: list[str]) -> Deployment:
    """Return a deployment that also has the files and the step for building the container image."""
    if not re.fullmatch(r"\w[\w./:@-]*", image, re.ASCII):
        raise LocalError(f"--image {image!r}: not the name of an image; give NAME:TAG")
    python = f"{sys.version_info.major}.{sys.version_info.minor}"  # Match the Python version of the local wheel.
    own = {name: filled(f"container/{name}", image=image, python=python) for name in ("Containerfile", ".dockerignore")}
    build = f"with a wheel or sdist of qunfs beside them: docker build -f Containerfile -t {image} ."
    return Deployment(files | own, [build, *steps])


def _project(cluster: Cluster) -> str:
    return f"qunfs-{cluster.identity.hex()[:8]}"


def _subnet(cluster: Cluster) -> IPv4Network:
    """Return the /24 network that contains all servers' addresses.  Raises LocalError if Compose could not use it."""
    with contextlib.suppress(ValueError):
        subnet = IPv4Network(f"{cluster.servers[0].host}/24", strict=False)
        hosts = {IPv4Address(server.host) for server in cluster.servers}
        if len(hosts) == cluster.n and not subnet.is_loopback and all(subnet[1] < host < subnet[-1] for host in hosts):
            return subnet
    raise LocalError(
        f"{cluster.directory / FILE_NAME}: for compose each server needs its own address in one unused /24 network, "
        "whose .1 is the bridge's; make the cluster with: qunfs init --servers 172.28.0.10:9000,172.28.0.11:9000,..."
    )


def _service_names(cluster: Cluster) -> list[str]:
    """Return the first label of each server's host name, which becomes the name of its Service.  Raises LocalError."""
    names = [server.host.partition(".")[0] for server in cluster.servers]
    if len(set(names)) == cluster.n and all(re.fullmatch(r"[a-z][a-z0-9-]{0,50}(?<!-)", name) for name in names):
        return names
    raise LocalError(
        f"{cluster.directory / FILE_NAME}: for Kubernetes each server's host must be the name of a Service of its own; "
        "make the cluster with: qunfs init --servers qunfs-0:9000,qunfs-1:9000,..."
    )


def _upkeep_client(cluster: Cluster, client: str | None) -> str | None:
    """Return the client that runs upkeep, or None if the cluster needs none or no suitable one is here."""
    if not cluster.replicates_contents:
        return None
    return upkeep_client_here(cluster, cluster.client(client).name)
