"""The types that a replica serves: the files ``DIR/servers/I/types/NAME.py``, which it runs when it starts.

They lie among the server's private files, so only who could read its keys can give it code.  Neither cluster.toml nor a
message names any.
"""

import os
import stat
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from types import ModuleType

from qunfs.base.paths import creating, read_small, replacing, sync_directory
from qunfs.cluster import Cluster
from qunfs.own_types.object_type import ObjectType
from qunfs.own_types.running import register
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import Registry


def register_all(registry: Registry, cluster: Cluster, server: int) -> list[str]:
    """Load a server's types into a registry; their names.  Raises LocalError for a file that cannot be used."""
    files = sorted(path for path in cluster.types_directory(server).iterdir() if path.suffix == ".py")
    for file in files:
        _require_private(cluster, file)
        try:
            methods = _load(file)._methods
        except LocalError as error:
            raise LocalError(f"{file}: {error}; mend or remove that file") from error
        for method in methods.values():
            register(registry, method)
    return [file.stem for file in files]


def _require_private(cluster: Cluster, file: Path) -> None:
    """Else root, starting another user's cluster, would run that user's code."""
    private = [file.parent.parent, file.parent, file]
    for path in (cluster.directory, cluster.directory / "servers", *private):
        status = path.stat()
        if status.st_uid not in (0, os.geteuid()):
            raise LocalError(f"{path} is another user's, whose code this replica does not run: start it as that user")
        if path in private and status.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
            raise LocalError(f"others can write {path}, from which this replica takes code: chmod go-w")


def _load(file: Path) -> ObjectType:
    """The type that a file is named after.  Raises LocalError."""
    module = ModuleType(f"qunfs_type_{file.stem}")
    module.__file__ = str(file)
    sys.modules[module.__name__] = module  # dataclasses look for it
    try:
        exec(compile(read_small(file), file, "exec"), vars(module))  # noqa: S102 - the operator has put it there for this
    except (Exception, SystemExit) as error:
        raise LocalError(" ".join(f"{type(error).__name__}: {error}".split())) from error
    for value in vars(module).values():
        if isinstance(value, ObjectType) and value.name == file.stem:
            return value
    raise LocalError(f"it has no ObjectType({file.stem!r}) at its top level")


def install(cluster: Cluster, servers: Sequence[int], running: Sequence[int], types: Sequence[ObjectType]) -> None:
    """Give some servers the files of some types.

    Raises LocalError, before anything is changed, if a file cannot be loaded or one of those ``running`` needs it.
    """
    if len({kind.name for kind in types}) < len(set(types)):
        raise LocalError("two types have the same name: rename one")
    due = [(server, kind) for server in servers for kind in types if not _has(cluster, server, kind)]
    for server, kind in due:
        if server in running:
            raise LocalError(f"server {server} runs without this version of type {kind.name}: stop the cluster first")
        if cluster.server_directory(server).stat().st_uid != os.geteuid():
            raise LocalError(f"{cluster.server_directory(server)} is another user's: give it types as that user")
    for kind in dict.fromkeys(kind for _, kind in due):
        _try_alone(kind)
    for server, kind in due:
        _write(_file_of(cluster, server, kind), kind._source)


def _file_of(cluster: Cluster, server: int, kind: ObjectType) -> Path:
    return cluster.types_directory(server) / f"{kind.name}.py"


def _has(cluster: Cluster, server: int, kind: ObjectType) -> bool:
    file = _file_of(cluster, server, kind)
    return file.exists() and read_small(file) == kind._source


def _try_alone(kind: ObjectType) -> None:
    """Load it as a replica will, which does not see the modules beside the original."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, f"{kind.name}.py")
        file.write_bytes(kind._source)
        command = [sys.executable, "-m", __name__, str(file)]
        done = subprocess.run(  # noqa: S603 - this very module
            command, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", cwd="/", check=False
        )
    if done.returncode != 0:
        why = done.stderr.strip().rpartition("\n")[2]
        raise LocalError(
            f"replicas cannot load {kind._file}: {why}; they get this file alone, and what is installed beside qunfs"
        )


def _write(file: Path, source: bytes) -> None:
    file.parent.mkdir(mode=0o700, exist_ok=True)
    with replacing(file, os.urandom(4).hex()) as draft, creating(draft) as opened:
        opened.write(source)
    sync_directory(file.parent)
    sync_directory(file.parent.parent)


if __name__ == "__main__":
    try:
        _load(Path(sys.argv[1]))
    except LocalError as refusal:
        sys.exit(str(refusal))
