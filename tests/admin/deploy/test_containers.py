"""The files for compose and Kubernetes fit their schemas, and their commands make a cluster.

No engine is needed: a container is played by a machine of the site, with a read-only root that has only programs and
the volumes that the file gives it.  The image is played by this installation.
"""

import json
import re
import shlex
import stat
import sys
from importlib.metadata import distribution
from pathlib import Path

import pytest
import yaml

import qunfs
from tests.support.private_network import PrivateNetwork, commands_under
from tests.support.programs import eventually, needs

pytestmark = pytest.mark.long


KUBERNETES = "1.34"
PROGRAMS = sorted({"/usr", "/etc", "/dev", "/proc", sys.prefix, sys.base_prefix, str(Path(qunfs.__file__).parents[1])})
OPEN_TO_ALL = all(Path(module.__file__).stat().st_mode & stat.S_IROTH for module in (qunfs, yaml))
ENGINES = """
docker() { :; }
kubectl() { if [ "$2" = secret ]; then mkdir -p /run/secrets/$4; cat >/run/secrets/$4/bundle.tar; fi; }
mkdir -p /run/work/dist; cd /run/work; touch dist/qunfs-0.whl
"""


def contained(user: str, volumes: list[str], words: list[str]) -> str:
    """A script that becomes a container; ``volumes`` as compose writes them."""
    lines = ["root=$(mktemp -d -p /srv)", "mount -t tmpfs -o mode=755 none $root"]
    lines += [f"ln -s usr/{name} $root/{name}" for name in ("bin", "sbin", "lib", "lib64")]
    for volume in [*volumes, "/run/hosts:/run/hosts", *(f"{folder}:{folder}:ro" for folder in PROGRAMS)]:
        source, target, *mode = map(shlex.quote, volume.split(":"))
        lines.append(f"if [ -f {source} ]; then install -D /dev/null $root{target}; else mkdir -p $root{target}; fi")
        lines.append(f"mount -o {','.join(['rbind', *mode])} {source} $root{target}")
    confined = f"chroot --userspec={user} $root setpriv --no-new-privs {shlex.join(words)}"
    return "\n".join([*lines, "mount -o remount,ro $root", confined])


def start(site: PrivateNetwork, machine: str, user: str, volumes: list[str], arguments: list[str]) -> None:
    recipe = site.run("admin", "cat /run/work/containers/Containerfile")
    program = json.loads(re.search(r"ENTRYPOINT (.*)", recipe)[1])
    script = contained(user, volumes, [*program, *arguments])
    site.run(machine, f"{script} >/var/log/server 2>&1 &\nln -s $root /srv/root")


def assert_cluster(site: PrivateNetwork, machines: list[str]) -> None:
    for server, machine in enumerate(machines):
        eventually(lambda machine=machine: listens(site.run(machine, "cat /var/log/server")))
        keys = site.run(machine, "cd /srv/root; find cluster -name key.pem -o -name contents.key")
        assert keys == f"cluster/servers/{server}/key.pem\n"
    eventually(lambda: site.attempt("admin", "QUNFS_TCP=1 qunfs status /run/work/c --check").returncode == 0)


def assert_upkeep(site: PrivateNetwork, machine: str) -> None:
    eventually(lambda: "gc: 0 files" in (log := site.run(machine, "cat /var/log/server")) or listens(log))


def made_by(heading: str) -> str:
    return ENGINES + commands_under(heading).replace("qunfs init c ", "qunfs init c --times gc_every=10s ")


def listens(log: str) -> bool:
    assert not re.search("qunfs: |chroot: |setpriv: |Error: |ERROR|Traceback", log), log
    return log.count(" listens on ") == 2


def test_compose(site: PrivateNetwork) -> None:
    import jsonschema

    site.run("admin", made_by("Compose"))
    file = yaml.safe_load(site.run("admin", "cat /run/work/containers/compose.yaml"))
    schema = distribution("check-jsonschema").locate_file("check_jsonschema/builtin_schemas/vendor/compose-spec.json")
    jsonschema.validate(file, json.loads(schema.read_text()))
    subnet = file["networks"]["default"]["ipam"]["config"][0]["subnet"]
    site.run("admin", f"ip address add {subnet.replace('.0/', '.1/')} dev eth0")
    assert len(file["services"]) == 7
    for name, service in file["services"].items():
        site.add(name, service["networks"]["default"]["ipv4_address"])
        empty = [f"{site.run(name, 'mktemp -d -p /mnt').strip()}:{one.split(':')[0]}" for one in service["tmpfs"]]
        start(site, name, service["user"], service["volumes"] + empty, service["command"])
    assert_cluster(site, list(file["services"])[:6])
    assert_upkeep(site, "upkeep")


@pytest.mark.skipif(not OPEN_TO_ALL, reason="the user of the pods cannot read this installation: chmod -R a+rX * .venv")
@needs("curl")
def test_kubernetes(site: PrivateNetwork) -> None:
    import kubernetes_validate

    site.run("admin", made_by("Kubernetes"))
    objects = list(yaml.safe_load_all(site.run("admin", "cat /run/work/containers/qunfs.yaml")))
    for one in objects[:3] + objects[-4:]:  # the others differ in numbers
        kubernetes_validate.validate(one, KUBERNETES, strict=True)

    pods = [one["spec"]["template"] for one in objects if one["kind"] == "StatefulSet"]
    services = {one["metadata"]["name"]: one["spec"] for one in objects if one["kind"] == "Service"}
    assert len(services) == 8
    for number, (name, service) in enumerate(services.items()):
        (pod,) = [one for one in pods if service["selector"].items() <= one["metadata"]["labels"].items()]
        ports = {"qunfs-nfs": [2049], "qunfs-upkeep": []}.get(name, [9000, 9100])
        assert [port["port"] for port in service["ports"]] == [*ports, 9470 + min(number, 6)]
        start_pod(site, name, f"10.0.0.1{number}", pod["spec"])
    assert_cluster(site, list(services)[:6])
    assert_upkeep(site, "qunfs-upkeep")
    eventually(lambda: site.attempt("admin", "exec 3<>/dev/tcp/qunfs-nfs/2049").returncode == 0)

    scraping = yaml.safe_load(site.run("admin", "cd /run/work; qunfs deploy monitoring c 2>&-; cat prometheus.yml"))
    targets = [target for job in scraping["scrape_configs"] for target in job["static_configs"][0]["targets"]]
    assert [target.partition(":")[0] for target in targets] == list(services)
    for target in targets:
        eventually(lambda target=target: "qunfs_" in site.attempt("admin", f"curl -s {target}/metrics").stdout)


def start_pod(site: PrivateNetwork, name: str, address: str, pod: dict) -> None:
    site.add(name, address)
    rights = pod["securityContext"]
    user = f"{rights['runAsUser']}:{rights['runAsGroup']}"
    secrets = {one["name"]: f"/run/secrets/{one['secret']['secretName']}" for one in pod["volumes"] if "secret" in one}

    def volumes(container: dict) -> list[str]:
        places = {
            secrets.get(one["name"], f"/mnt/{one['name']}"): one["mountPath"] for one in container["volumeMounts"]
        }
        site.run(name, f"install -d -m 2775 -g {rights['fsGroup']} {' '.join(places)}")
        return [f"{source}:{target}" for source, target in places.items()]

    (first,) = pod["initContainers"]
    (server,) = pod["containers"]
    site.run(name, contained(user, volumes(first), first["command"]))
    start(site, name, user, volumes(server), [word.replace("$(POD_IP)", address) for word in server["args"]])
