"""Files for compose and Kubernetes.  None of them holds a key."""

import contextlib
import json
import re
import shlex
import sys
from ipaddress import IPv4Address, IPv4Network

from qunfs.cluster import FILE_NAME, Cluster, Server
from qunfs.deploy.templates import Deployment, filled, plain
from qunfs.protocol.model.errors import LocalError


def compose(cluster: Cluster, image: str) -> Deployment:
    """All servers on a bridge of this machine.  Raises LocalError."""
    directory, owner, subnet = plain(cluster.directory.resolve()), cluster.directory.stat(), _subnet(cluster)
    servers = ""
    for server in cluster.servers:
        cluster.server_tls(server.index)  # the engine would put an empty directory in place of a missing one
        servers += filled("compose/server.part", directory=directory, index=server.index, host=server.host)
    values = {"project": _project(cluster), "image": image, "uid": owner.st_uid, "gid": owner.st_gid}
    text = filled("compose/compose.yaml", subnet=subnet, servers=servers, **values)
    return _with_image(image, {"compose.yaml": text}, ["docker compose up -d"])


def kubernetes(cluster: Cluster, image: str) -> Deployment:
    """A Service and a StatefulSet for each server.  Raises LocalError."""
    project, servers, steps = _project(cluster), "", ["bring the image to where the nodes find it"]
    for server, name in zip(cluster.servers, _service_names(cluster), strict=True):
        values = {"name": name, "index": server.index, "port": server.port, "ports": _ports(server)}
        servers += filled("kubernetes/server.part", project=project, image=image, **values)
        steps.append(
            f"qunfs bundle {shlex.quote(str(cluster.directory))} --server {server.index} -o - | "
            f"kubectl create secret generic {name} --from-file=bundle.tar=/dev/stdin"
        )
    text = filled("kubernetes/qunfs.yaml", project=project, needed=cluster.n - min(cluster.t, 1), servers=servers)
    return _with_image(image, {"qunfs.yaml": text}, [*steps, "kubectl apply -f qunfs.yaml"])


def _with_image(image: str, files: dict[str, str], steps: list[str]) -> Deployment:
    if not re.fullmatch(r"\w[\w./:@-]*", image, re.ASCII):
        raise LocalError(f"--image {image!r}: not the name of an image; give NAME:TAG")
    python = f"{sys.version_info.major}.{sys.version_info.minor}"  # that of the wheel at hand
    own = {name: filled(f"container/{name}", image=image, python=python) for name in ("Containerfile", ".dockerignore")}
    build = f"with a wheel or sdist of qunfs beside them: docker build -f Containerfile -t {image} ."
    return Deployment(files | own, [build, *steps])


def _project(cluster: Cluster) -> str:
    return f"qunfs-{cluster.identity.hex()[:8]}"


def _ports(server: Server) -> str:
    ports = {"replica": server.port, "blocks": server.block_port}
    return json.dumps([{"name": name, "port": port} for name, port in ports.items() if port])


def _subnet(cluster: Cluster) -> IPv4Network:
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
    names = [server.host.partition(".")[0] for server in cluster.servers]
    if len(set(names)) == cluster.n and all(re.fullmatch(r"[a-z][a-z0-9-]{0,50}(?<!-)", name) for name in names):
        return names
    raise LocalError(
        f"{cluster.directory / FILE_NAME}: for Kubernetes each server's host must be the name of a Service of its own; "
        "make the cluster with: qunfs init --servers qunfs-0:9000,qunfs-1:9000,..."
    )
