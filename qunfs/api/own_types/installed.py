"""Install and load the source files of user-defined types, ``DIR/servers/I/types/NAME.py``.

A replica executes these files when it starts, and on its operator's signal.  They are among the server's private files,
so only a user who could read its keys can give it code.  Neither cluster.toml nor a message can make it load a file.
"""

import os
import stat
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from qunfs.api.own_types.execution import register
from qunfs.api.own_types.object_type import ObjectType
from qunfs.base import lookups
from qunfs.base.own_code import daemon_environment, python_command
from qunfs.base.paths import creating, read_small, replacing, sync_directory
from qunfs.base.trees import scratch_directory
from qunfs.cluster import Cluster
from qunfs.host import processes, reloading
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.methods import Registry, TypeFile

_LOAD_SECONDS_MAX: Final = 20.0
_LOADED: Final = "\nloaded version "
"""What a subprocess prints once it has loaded a file.  Its exit code proves nothing, since the file can choose that."""


def register_all(registry: Registry, cluster: Cluster, server: int) -> list[str]:
    """Replace a registry's user-defined types with those installed for a server, and return their names.

    Raise LocalError, and change nothing, if a file cannot be used.
    """
    files = _files(cluster, server)
    loaded = Registry()
    for file in files:
        _require_private(cluster.directory, file)
        try:
            kind = _load(file)
        except LocalError as error:
            raise LocalError(f"{file}: {error}; fix or remove that file") from error
        digest = sha256(kind.source).hexdigest()
        loaded.own_types[kind.name] = TypeFile(kind.source, kind.file_hash, digest, list(kind.served))
        for method in kind.methods.values():
            register(loaded, method)
    registry.use_own_types(loaded)
    return [file.stem for file in files]


def _files(cluster: Cluster, server: int) -> list[Path]:
    folder = cluster.types_directory(server)
    return sorted(path for path in folder.iterdir() if path.suffix == ".py") if lookups.exists(folder) else []


def _require_private(directory: Path, file: Path) -> None:
    """Raise LocalError if another user could have modified a type's file.

    Without this check, root would run another user's code when it starts that user's cluster.
    """
    private = [file.parent.parent, file.parent, file]
    for path in (directory, directory / "servers", *private):
        status = path.stat()
        if status.st_uid not in (0, os.geteuid()):
            raise LocalError(f"{path} belongs to another user, so its types are not loaded: run as that user")
        if path in private and status.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
            raise LocalError(f"others can write {path}, from which this replica loads code: run chmod go-w on it")


def _load(file: Path) -> ObjectType:
    """Execute a source file, and return the ObjectType that has the file's name.  Raise LocalError on failure."""
    module = ModuleType(f"qunfs_type_{file.stem}")
    module.__file__ = str(file)
    sys.modules[module.__name__] = module  # Dataclasses look their module up here.
    try:
        exec(compile(read_small(file), file, "exec"), vars(module))  # noqa: S102 - installed by the operator to be run
    except (Exception, SystemExit) as error:
        raise LocalError(" ".join(f"{type(error).__name__}: {error}".split())) from error
    for value in vars(module).values():
        if isinstance(value, ObjectType) and value.name == file.stem:
            return value
    raise LocalError(f"it has no ObjectType({file.stem!r}) at its top level")


def install(cluster: Cluster, servers: Sequence[int], types: Sequence[ObjectType]) -> None:
    """Copy the source files of ``types`` into the directories of ``servers``, and have those that run load them.

    One server changes at a time.  Raise LocalError before anything is changed if a file cannot be loaded or would
    replace a later version, and at the first server that keeps its old code.
    """
    if len({kind.name for kind in types}) < len(set(types)):
        raise LocalError("two types have the same name: rename one")
    missing = [(server, kind) for server in servers for kind in types if not _has(cluster, server, kind)]
    for server, kind in missing:
        replica = processes.replica(cluster, server)
        if replica.state.is_listening and replica.record.type_reads is None:
            raise LocalError(f"server {server} runs a release that cannot load type {kind.name} now: stop it first")
        if cluster.server_directory(server).stat().st_uid != os.geteuid():
            raise LocalError(f"{cluster.server_directory(server)} belongs to another user: install types as that user")
    for kind in dict.fromkeys(kind for _, kind in missing):
        _refuse_older(cluster, [server for server in servers if (server, kind) in missing], kind)
        _check_loadable(kind)
    loadable = {(f"{kind.name}.py", kind.source) for kind in types}
    for server in servers if types else ():
        for kind in types:
            if (server, kind) in missing:
                _write(_file_of(cluster, server, kind), kind.source)
        if processes.replica(cluster, server).pid is not None:
            reload_types(cluster, server, loadable)  # Even an unchanged file may not be loaded yet.


def reload_types(cluster: Cluster, server: int, loadable: set[tuple[str, bytes]]) -> bool:
    """Make a replica load its files, as :func:`reloading.reload_types` does, unless one would hang or kill it.

    ``loadable`` has the names and contents of the files that need no check, and gets those that pass it.
    """
    for file in _files(cluster, server):
        if (known := (file.name, read_small(file))) not in loadable:
            try:
                _try_loading(file, cluster.directory)
            except LocalError as error:
                raise LocalError(f"server {server} keeps its old code: {file}: {error}; fix or remove it") from error
            loadable.add(known)
    return reloading.reload_types(cluster, server)


def _refuse_older(cluster: Cluster, servers: Sequence[int], kind: ObjectType) -> None:
    """Raise LocalError if a server has a later version of a type, so that an outdated program undoes no change."""
    files = [_file_of(cluster, server, kind) for server in servers]
    for file in {read_small(file): file for file in files if lookups.exists(file)}.values():
        installed = 0
        with suppress(LocalError):  # A broken file may be replaced.
            installed = _try_loading(file, cluster.directory)
        if installed > kind.declared:
            raise LocalError(
                f"{file} has version {installed} of type {kind.name}, and {kind.file} is older: update that, or leave "
                "it out of types; to go back, copy it to each server yourself and run qunfs reload"
            )


def _file_of(cluster: Cluster, server: int, kind: ObjectType) -> Path:
    return cluster.types_directory(server) / f"{kind.name}.py"


def _has(cluster: Cluster, server: int, kind: ObjectType) -> bool:
    file = _file_of(cluster, server, kind)
    return lookups.exists(file) and read_small(file) == kind.source


def _check_loadable(kind: ObjectType) -> None:
    """Check that a type's file loads as in a replica, without the modules next to the original."""
    with scratch_directory("qunfs-type-") as folder:
        file = folder / f"{kind.name}.py"
        file.write_bytes(kind.source)
        try:
            _try_loading(file)
        except LocalError as error:
            remedy = "it may import only packages that are installed with qunfs"
            raise LocalError(f"replicas cannot load {kind.file}: {error}; {remedy}") from error


def _try_loading(file: Path, directory: Path | None = None) -> int:
    """Load a file in a subprocess, and return its declared version or 0.  Raise LocalError on failure.

    For a file that is installed in the cluster in ``directory``, root becomes the server's user.
    """
    owner = file.parent.parent.stat()
    as_owner: dict[str, Any] = {"user": owner.st_uid, "group": owner.st_gid, "extra_groups": []}
    try:
        done = subprocess.run(  # noqa: S603 - runs only this module
            python_command(__name__, str(file), str(directory or "")),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            cwd="/",
            env=daemon_environment(),
            timeout=_LOAD_SECONDS_MAX,
            start_new_session=True,  # Another user's code must not reach root's terminal.
            check=False,
            **(as_owner if directory and os.geteuid() == 0 != owner.st_uid else {}),
        )
    except subprocess.TimeoutExpired:
        raise LocalError(f"it does not load within {_LOAD_SECONDS_MAX:g} s") from None
    if done.returncode != 0 or _LOADED not in done.stdout:
        raise LocalError(done.stderr.strip().rpartition("\n")[2] or "it ends the process that loads it")
    return int(done.stdout.rpartition(_LOADED)[2].split()[0])


def _write(file: Path, source: bytes) -> None:
    file.parent.mkdir(mode=0o700, exist_ok=True)
    with replacing(file, os.urandom(4).hex()) as draft, creating(draft) as opened:
        opened.write(source)
    sync_directory(file.parent)
    sync_directory(file.parent.parent)


if __name__ == "__main__":
    try:
        if sys.argv[2]:
            _require_private(Path(sys.argv[2]), Path(sys.argv[1]))
        os.write(1, f"{_LOADED}{_load(Path(sys.argv[1])).declared}\n".encode())
    except LocalError as refusal:
        sys.exit(str(refusal))
