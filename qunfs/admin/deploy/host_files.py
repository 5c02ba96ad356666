"""Generate systemd units and a logrotate configuration for this machine."""

import contextlib
import grp
import os
import pwd
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

from qunfs.admin.deploy.templates import Deployment, filled
from qunfs.base import lookups
from qunfs.base.formatting import quoted
from qunfs.base.own_code import python_command
from qunfs.cluster import Cluster
from qunfs.host.processes import followed, log_directory
from qunfs.host.systemd_units import (
    DEFAULT_PREFIX,
    directory_in,
    linked_disks,
    mount_unit,
    plain,
    prefix_in,
    servers_with_keys,
)
from qunfs.maintenance.upkeep.schedule import upkeep_client_here
from qunfs.protocol.model.errors import LocalError

FSTAB: Final = Path("/etc/fstab")
ENVIRONMENT_FILES: Final = Path("/etc/default")


def unit_prefix(cluster: Cluster, name: str | None, folder: Path, force: bool, warn: Callable[[str], None]) -> str:
    """Return the name prefix for the cluster's units in ``folder``.  Without ``name``, existing units keep theirs.

    Raises LocalError if the cluster would get two sets of units, or would overwrite another cluster's without
    ``force``.
    """
    present = prefix_in(folder, cluster)
    prefix = (present or DEFAULT_PREFIX) if name is None else f"{DEFAULT_PREFIX}-{name}"
    if present not in (None, prefix):
        raise LocalError(f"{folder}: this cluster has the units {present}-*; disable and remove them, or omit --name")
    for kind in ("server@", "upkeep", "nfs"):
        unit = folder / f"{prefix}-{kind}.service"
        other = directory_in(unit)
        if other is None or other == cluster.directory.resolve():
            continue
        if not force:
            raise LocalError(f"{unit}: is for {other}; give this cluster its own --name, or replace it with --force")
        if os.path.exists(other):
            warn(f"warning: {unit} was for {other}; if that is still in use, deploy it again with its own --name")
    return prefix


def systemd(cluster: Cluster, client: str | None, prefix: str = DEFAULT_PREFIX) -> Deployment:
    """Return units for the servers and the client whose keys are here.  Raises LocalError."""
    cluster = next((one for one in cluster.sets() if servers_with_keys(one)), cluster)
    servers = servers_with_keys(cluster)
    name = cluster.client(client).name
    upkeep_client = upkeep_client_here(cluster, name) if cluster.replicates_contents else None
    values = _values(cluster, servers, name, prefix) | {"upkeep": f" {prefix}-upkeep.service" if upkeep_client else ""}
    files = {}
    clients = [upkeep_client] if upkeep_client else []
    steps = ["with these in /etc/systemd/system: systemctl daemon-reload"]
    if servers:
        own = {"mounts": _mounts(cluster), "label": cluster.label(0).removesuffix("0") + "%i"}
        files[f"{prefix}-server@.service"] = filled("systemd/qunfs-server@.service", **own, **values)
        steps.append("systemctl enable --now " + " ".join(f"{prefix}-server@{server}" for server in servers))
    if client is not None or lookups.is_dir(cluster.client_directory(name)):
        cluster.client_tls(name)  # This raises LocalError if the client's keys are unusable.
        clients.append(name)
        files[f"{prefix}-nfs.service"] = filled("systemd/qunfs-nfs.service", **values)
        steps.append(f"to serve NFS: systemctl enable --now {prefix}-nfs")
    if upkeep_client:
        files[f"{prefix}-upkeep.service"] = filled(
            "systemd/qunfs-upkeep.service", upkeep_client=upkeep_client, **values
        )
        if not servers:
            steps.append(f"gc and scrub start with it, or alone: systemctl enable --now {prefix}-upkeep")
    if not files:
        raise LocalError(f"{cluster.directory}: no server's or client's keys are here; see qunfs card or qunfs bundle")
    _require_runnable(cluster, servers, clients, prefix)
    return Deployment(files, steps)


def logrotate(cluster: Cluster) -> Deployment:
    """Return a logrotate configuration for the logs of ``qunfs up`` and ``qunfs mount``.  Raises LocalError."""
    logs = log_directory(cluster)
    user, group = _owner(logs if lookups.exists(logs) else cluster.directory)
    text = filled("logrotate/qunfs", directory=plain(cluster.directory.resolve()), user=user, group=group)
    return Deployment({"qunfs": text}, ["with this in /etc/logrotate.d: start replicas and mounts with QUNFS_LOG_MB=0"])


def _mounts(cluster: Cluster) -> str:
    """Return the names of the mount units that systemd generates from the cluster's lines in fstab."""
    units = []
    with contextlib.suppress(FileNotFoundError):
        for line in FSTAB.read_bytes().splitlines():
            # fstab writes special characters as octal escapes, such as \040 for a space.
            fields = [re.sub(rb"\\([0-3][0-7]{2})", lambda code: bytes([int(code[1], 8)]), one) for one in line.split()]
            match fields:
                case [source, where, b"qunfs" | b"fuse.qunfs", *_] if source.startswith(b"/"):
                    if followed(Path(os.fsdecode(source))) == followed(cluster.directory):
                        units.append(mount_unit(followed(Path(os.fsdecode(where)))))
    return " ".join(units)


def _values(cluster: Cluster, servers: list[int], client: str, prefix: str) -> dict[str, str]:
    """Return the values for the placeholders that the systemd templates share."""
    directory = cluster.directory.resolve()
    contents = followed(cluster.contents_directory(client))
    disks = [disk for server in servers for disk in linked_disks(cluster, server)]
    needed = (directory, contents, *disks, Path(sys.executable), Path(__file__))
    needs_tmp = any(path.is_relative_to(tmp) for path in needed for tmp in ("/tmp", "/var/tmp"))  # noqa: S108
    return {
        "directory": plain(directory),
        "prefix": prefix,
        "client": client,
        "contents": plain(contents),
        "other_disks": "".join(f' "{plain(disk)}"' for disk in disks),
        # systemd's "-" prefix lets a disk be missing, as after a move to new servers.
        "writable_disks": "".join(f' "-{plain(disk)}"' for disk in disks),
        "program": _program(),
        "local_servers": "".join(f" {prefix}-server@{server}.service" for server in servers),
        "sandbox": filled(
            "systemd/sandbox.part", prefix=prefix, user=_owner(directory)[0], private_tmp="no" if needs_tmp else "yes"
        ),
    }


def _program() -> str:
    """Return the command that runs this installation of qunfs, regardless of PATH, as a unit writes it."""
    program, *words = _command()
    return " ".join([f'"{plain(Path(program))}"', *words])


def _command() -> list[str]:
    command = python_command("qunfs.cli.main")
    script = Path(command[0]).with_name("qunfs")
    return [str(script)] if lookups.exists(script) else command


def _require_runnable(cluster: Cluster, servers: list[int], clients: list[str], prefix: str) -> None:
    """Raise LocalError unless the units' user can run this installation of qunfs, and use the cluster's files."""
    name = _owner(cluster.directory)[0]
    if os.geteuid() not in (0, pwd.getpwnam(name).pw_uid):
        raise LocalError(f"the units would run as {name}, who owns the directory; run this as that user or as root")
    if why := _failure(name, prefix, *_command(), "--version"):
        raise LocalError(
            f"the units would run as {name}, who cannot run {_command()[0]} with the Python in {sys.base_prefix} "
            f"({why}); install both where all users may read them, with umask 022, and deploy from there: "
            "python3.15 -m venv /opt/qunfs/VERSION && /opt/qunfs/VERSION/bin/pip install SOURCE (docs/start/install.md)"
        )
    directory = cluster.directory.resolve()
    if folder := _first_denied(name, prefix, "-x", [*reversed(directory.parents), directory]):
        raise LocalError(f"the units would run as {name}, who cannot enter {folder}; allow it, or move the cluster")
    own = [cluster.server_directory(server) for server in servers]
    disks = [disk for server in servers for disk in (cluster.data_directory(server), cluster.blocks_directory(server))]
    folders = [*own, *map(cluster.client_directory, clients)]
    keys = [key for folder in folders for pattern in ("*.pem", "*.key") for key in lookups.glob(folder, pattern)]
    # Only files count, because a disk's lost+found belongs to root.
    stored = [path for disk in disks for path in lookups.glob(disk, "*") if os.path.isfile(path)]
    read = [directory / "cluster.toml", *keys]
    written = [directory, cluster.run_directory, *own, *disks, *stored]
    for flag, verb, paths in (("-r", "read", read), ("-w", "write", written)):
        if path := _first_denied(name, prefix, flag, [followed(path) for path in paths if os.path.exists(path)]):
            top = directory if path.is_relative_to(directory) else path
            raise LocalError(
                f"the units would run as {name}, who cannot {verb} {path}; run: chown -R {name}: {quoted(top)}"
            )


def _first_denied(name: str, prefix: str, flag: str, paths: list[Path]) -> Path | None:
    """Return the first path that fails ``test FLAG`` for the units' user.  Usually none does, which takes one shell."""
    if not _failure(name, prefix, "sh", "-c", f'for path; do test {flag} "$path" || exit; done', "sh", *paths):
        return None
    return next((path for path in paths if _failure(name, prefix, "test", flag, path)), None)


def _failure(name: str, prefix: str, *command: str | Path) -> str | None:
    """Run a command as the units' user and in their environment.  Return why it fails, or None."""
    user = pwd.getpwnam(name)
    environment = {"PATH": "/usr/local/bin:/usr/bin:/bin", "HOME": user.pw_dir}
    with contextlib.suppress(OSError):
        settings = (ENVIRONMENT_FILES / prefix).read_text(errors="replace")
        environment |= re.findall(r"""(?m)^(\w+)=["']?(.*?)["']?$""", settings)
    try:
        done = subprocess.run(
            command,
            user=user.pw_uid,
            group=user.pw_gid if os.geteuid() == 0 else None,
            extra_groups=os.getgrouplist(name, user.pw_gid) if os.geteuid() == 0 and user.pw_uid else None,
            env=environment,
            cwd="/",
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=False,
        )
    except OSError as error:
        return str(error.strerror)
    if done.returncode == 0:
        return None
    return done.stderr.decode(errors="replace").strip().rpartition("\n")[2] or f"exit code {done.returncode}"


def _owner(directory: Path) -> tuple[str, str]:
    found = directory.stat()
    try:
        return pwd.getpwuid(found.st_uid).pw_name, grp.getgrgid(found.st_gid).gr_name
    except KeyError:
        raise LocalError(f"{directory}: its owner or group has no name here; change them: chown -R") from None
