"""Start, stop and order a cluster's processes through systemd.

A server that has a unit must be started through it.  Otherwise it would run as another user, without its sandbox and
options, and systemd might restart it while its data is being moved.

Server I normally runs as ``qunfs-server@I``.  On a machine that is in both sets of a resize, the old servers have those
names, so new server I of set N runs as ``qunfs-server@N.I`` until its first restart after the resize.  Drop-in files
tie each instance to its set, so a reboot at any point starts the right servers.  The template is never changed: it may
have been edited.
"""

import logging
import os
import re
import subprocess
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.base.paths import creating, replacing
from qunfs.cluster import Cluster
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError

log = logging.getLogger(__name__)

FOLDER: Final = Path("/etc/systemd/system")
DEFAULT_PREFIX: Final = "qunfs"
_BOOTED: Final = Path("/run/systemd/system")
"""A directory that exists only if the machine was booted with systemd (sd_booted(3))."""
_TRANSIENT: Final = Path("/run/systemd/transient")
_DROP_IN: Final = "resize.conf"


# Names


def prefix_in(folder: Path, cluster: Cluster) -> str | None:
    """Return the name prefix of the cluster's unit files in ``folder``: "qunfs", "qunfs-NAME", or None if absent."""
    for suffix in ("-server@.service", "-upkeep.service", "-nfs.service"):
        for unit in sorted(lookups.glob(folder, f"{DEFAULT_PREFIX}*{suffix}")):
            if directory_in(unit) == cluster.directory.resolve():
                return unit.name.removesuffix(suffix)
    return None


def directory_in(unit: Path) -> Path | None:
    """Return the cluster directory that a unit file from "qunfs deploy" names."""
    with suppress(OSError):
        if found := re.search(rb' (?:serve|upkeep|nfs) "([^"]+)" ', unit.read_bytes()):
            return Path(os.fsdecode(found[1]))
    return None


def are_installed(cluster: Cluster) -> bool:
    """Return whether this machine runs systemd and has a server unit for this cluster directory."""
    return lookups.is_dir(_BOOTED) and directory_in(_template(cluster)) == cluster.directory.resolve()


def shares_machine(cluster: Cluster) -> bool:
    """Return whether ``cluster`` is the new server set of a resize, and this machine also has old servers."""
    return cluster.is_new_set and bool(servers_with_keys(cluster.sets()[0]))


def servers_with_keys(cluster: Cluster) -> list[int]:
    """Return the servers whose directories are on this machine."""
    return [server for server in range(cluster.n) if lookups.is_dir(cluster.server_directory(server))]


def linked_disks(cluster: Cluster, server: int) -> list[Path]:
    """Return the targets of a server's main, data and block directories, for those that are symbolic links."""
    folders = (cluster.server_directory(server), cluster.data_directory(server), cluster.blocks_directory(server))
    return [folder.resolve() for folder in folders if lookups.is_symlink(folder)]


def mount_unit(mountpoint: Path) -> str:
    """Return the name of a mount's unit, as ``systemd-escape --path`` does."""
    escaped = re.sub(rb"^\.|[^\w:./]", lambda odd: b"\\x%02x" % odd[0][0], bytes(mountpoint).strip(b"/"))
    return (escaped or b"/").replace(b"/", b"-").decode() + ".mount"


def plain(path: Path) -> str:
    """Return a path as a string, or raise LocalError if it would need escaping in systemd, YAML or logrotate files."""
    if odd := re.search(r"[^\w/ .+,=@~()-]", str(path)):
        raise LocalError(f"{str(path)!r}: {odd[0]!r} is not allowed in deployment files; use a path without it")
    return str(path)


def _prefix(cluster: Cluster) -> str:
    return prefix_in(FOLDER, cluster) or DEFAULT_PREFIX


def _template(cluster: Cluster) -> Path:
    return FOLDER / f"{_instance(cluster, '')}.service"


def _instance(cluster: Cluster, name: int | str) -> str:
    return f"{_prefix(cluster)}-server@{name}"


def _unit_of(cluster: Cluster, server: int) -> str:
    labelled = _instance(cluster, cluster.label(server))
    if shares_machine(cluster) or lookups.exists(_drop_in(labelled)):
        return labelled
    return _instance(cluster, server)


def _drop_in(unit: str) -> Path:
    return FOLDER / f"{unit}.service.d" / _DROP_IN


def _scope(cluster: Cluster, pid: int | str) -> str:
    return f"qunfs-mount-{cluster.identity.hex()[:8]}-{pid}.scope"


# Servers


def can_start(cluster: Cluster) -> bool:
    """Return whether systemd can start these servers: their units exist, or this process may add them."""
    return are_installed(cluster) and (os.geteuid() == 0 or not shares_machine(cluster))


def start(cluster: Cluster, servers: Sequence[int], warn: Callable[[str], None] = log.warning) -> None:
    """Start stopped servers through systemd, and wait until they listen.  Raises LocalError."""
    if not servers:
        return
    if os.geteuid() == 0:
        retired = _retired(cluster)
        _remove(retired)
        if cluster.server_set > 1 or any(_instance(cluster, server) in retired for server in servers):
            _install(cluster, servers)
    names = [_unit_of(cluster, server) for server in servers]
    warn(f"systemd starts {' '.join(names)}; only the SERVE_OPTIONS in /etc/default/{_prefix(cluster)} apply")
    systemctl("start", *names)


def stop(cluster: Cluster, servers: Sequence[int]) -> dict[int, bool]:
    """Stop servers as :func:`qunfs.host.processes.stop` does, whether they have units or not."""
    running = []
    if can_start(cluster):
        running = [server for server in servers if processes.replica_pid(cluster, server) is not None]
        systemctl("stop", *(_unit_of(cluster, server) for server in servers))
    return dict.fromkeys(running, False) | processes.stop(cluster, servers)


def retire(leaving: Cluster) -> None:
    """Stop the old server set after a resize, and disable its units.  Raises LocalError."""
    processes.stop(leaving, range(leaving.n))
    if are_installed(leaving) and os.geteuid() == 0:
        _remove([_unit_of(leaving, server) for server in servers_with_keys(leaving)])


def refresh_drop_ins(cluster: Cluster) -> None:
    """Rewrite the unit drop-ins that a resize wrote, since disks or servers may have changed.  Raises LocalError."""
    if not are_installed(cluster):
        return
    for server_set in cluster.sets():
        for server in servers_with_keys(server_set):
            unit = _unit_of(server_set, server)
            if lookups.exists(_drop_in(unit)):
                _configure(unit, server_set, server)


def _install(cluster: Cluster, servers: Sequence[int]) -> None:
    """Configure and enable the units of servers added by a resize, which the unit template may not cover."""
    if shares_machine(cluster):
        old = cluster.sets()[0]
        for server in servers_with_keys(old):
            _configure(_unit_of(old, server), old, server)
    before = [_unit_of(cluster, server) for server in servers]
    names = before
    if cluster.resize is None:  # The old servers are gone, so the plain names are free.
        names = [_instance(cluster, server) for server in servers]
    for name, server in zip(names, servers, strict=True):
        _configure(name, cluster, server)
    systemctl("enable", *names)  # This also loads the drop-ins.
    _remove([name for name in before if name not in names])


def _configure(unit: str, cluster: Cluster, server: int) -> None:
    """Write the drop-in file that gives a server's unit its disks, start order and server set."""
    disks = linked_disks(cluster, server)
    folders = (cluster.data_directory(server).resolve(), cluster.blocks_directory(server).resolve())
    clients = [
        f"{_prefix(cluster)}-nfs.service",
        *(path.name for path in lookups.glob(_TRANSIENT, _scope(cluster, "*"))),
    ]
    lines = ["# qunfs rewrites this file.", "[Unit]", f"Before={' '.join(clients)}"]
    lines += [f'RequiresMountsFor="{plain(folder)}"' for folder in folders]
    lines += ["[Service]", *(f'ReadWritePaths="-{plain(disk)}"' for disk in disks)]
    if cluster.resize is not None:
        lines.append(f"Environment={processes.SERVER_SET}={cluster.server_set}")
    if unit != _instance(cluster, server):
        template = _template(cluster).read_text("utf-8").replace("\\\n", " ")
        command = re.findall(r"^\s*ExecStart\s*=(.*)", template, re.MULTILINE)[-1].replace("%i", str(server))
        # Disable metrics, because SERVE_OPTIONS may name a port that an old server is using.
        lines += [f"Environment={processes.NO_METRICS}=1", "ExecStart=", f"ExecStart={command}"]
    path = _drop_in(unit)
    try:
        path.parent.mkdir(exist_ok=True)
        with replacing(path) as draft, creating(draft, 0o644) as file:
            file.write("\n".join([*lines, ""]).encode())
    except OSError as error:
        raise LocalError(f"cannot write {path} ({error.strerror}); make {FOLDER} writable and try again") from error


def _retired(cluster: Cluster) -> list[str]:
    """Return the units that are tied to a set of servers that a finished or cancelled resize has removed."""
    sets = {one.server_set for one in cluster.sets()}
    found = []
    for path in lookups.glob(FOLDER, f"{_instance(cluster, '*')}.service.d/{_DROP_IN}"):
        tied = re.search(rf"{processes.SERVER_SET}=(\d+)", path.read_text("utf-8"))
        if tied and int(tied[1]) not in sets:
            found.append(path.parent.name.removesuffix(".service.d"))
    return found


def _remove(names: Sequence[str]) -> None:
    if not names:
        return
    systemctl("disable", "--now", "--no-reload", *names)
    for path in map(_drop_in, names):
        path.unlink(missing_ok=True)
        with suppress(OSError):  # Keep the directory if it has the operator's own drop-ins.
            path.parent.rmdir()
    systemctl("daemon-reload")


# Upkeep


def control_upkeep(cluster: Cluster, verb: str) -> bool:
    """Run ``systemctl VERB`` on the cluster's upkeep unit, and return whether it exists.  Raises LocalError."""
    unit = FOLDER / f"{_prefix(cluster)}-upkeep.service"
    exists = are_installed(cluster) and directory_in(unit) == cluster.directory.resolve()
    if exists:
        systemctl(verb, unit.stem)
    return exists


# Mounts


def is_root_in_session() -> bool:
    """Return whether this process runs as root in a login session, which systemd kills first at shutdown."""
    if os.geteuid() == 0 and lookups.is_dir(_BOOTED):
        with suppress(OSError):
            return bool(re.search(rb":/user\.slice/.*\.scope$", Path("/proc/self/cgroup").read_bytes(), re.MULTILINE))
    return False


def adopt_mount(cluster: Cluster, mountpoint: Path, contents: Path, pid: int) -> None:
    """Move the processes of a mount from the login session to a scope unit.  Raises LocalError.

    At shutdown the scope stops after the unmount, and before the network, its disks and this machine's servers.
    """
    after = {"network.target", "network-online.target"}
    for one in cluster.sets() if are_installed(cluster) else ():
        for server in servers_with_keys(one):
            after |= {f"{_unit_of(one, server)}.service", f"{_instance(one, server)}.service"}
    shown = _run("systemctl", "show", "--property=FragmentPath,Before", "--", mount_unit(mountpoint))
    is_local = "FragmentPath=/" in shown and "local-fs.target" in shown
    if is_local:
        after.clear()  # Those units start after local-fs.target, so ordering after them would create a cycle.
    for folder in map(processes.followed, (cluster.directory, contents)):
        after |= {mount_unit(path) for path in (folder, *folder.parents) if os.path.ismount(path)}
    pids = [pid, *processes.children_of(pid)]
    properties: list[list[object]] = [
        ["PIDs", "au", len(pids), *pids],
        ["Before", "as", 1, mount_unit(mountpoint)],
        ["After", "as", len(after), *after],
        ["CollectMode", "s", "inactive-or-failed"],
    ]
    manager = ["org.freedesktop.systemd1", "/org/freedesktop/systemd1", "org.freedesktop.systemd1.Manager"]
    # busctl takes the D-Bus signature, and each array as its length followed by its elements.
    method = ["StartTransientUnit", "ssa(sv)a(sa(sv))", _scope(cluster, pid), "fail", str(len(properties))]
    _run("busctl", "call", "--", *manager, *method, *(str(word) for one in properties for word in one), "0")
    if is_local:
        raise LocalError("its servers or the network stop first; add _netdev to its line in /etc/fstab")


def systemctl(verb: str, *arguments: str) -> None:
    """Run systemctl.  Raises LocalError."""
    _run("systemctl", verb, *arguments)


def _run(*command: str) -> str:
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", check=False)
    if done.returncode != 0:
        why = done.stderr.strip().partition("\n")[0].removesuffix(".") or "it failed"
        remedy = "see: journalctl -u 'qunfs-*'" if os.geteuid() == 0 else "run this as root"
        raise LocalError(f"{' '.join(command[:2])}: {why}; {remedy}")
    return done.stdout
