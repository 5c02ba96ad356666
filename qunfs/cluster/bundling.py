"""Build a bundle: a tar archive of cluster.toml and the private keys of only one machine's servers and clients."""

import io
import tarfile
import time
from collections.abc import Sequence
from pathlib import Path

from qunfs.base import lookups
from qunfs.base.paths import creating, replacing
from qunfs.cluster import fork_check
from qunfs.cluster.file import read
from qunfs.cluster.key_files import keys_directory
from qunfs.cluster.keys import PRIVATE
from qunfs.cluster.model import CONTENTS_KEY, FILE_NAME, Cluster
from qunfs.cluster.replication_setup import any_key
from qunfs.protocol.model.errors import LocalError


def bundle(cluster: Cluster, servers: Sequence[int], clients: Sequence[str], new_servers: Sequence[int] = ()) -> bytes:
    """Return a tar archive to unpack in the cluster directory of the machine that runs these servers and clients.

    Raises LocalError if their keys are missing here or do not match cluster.toml, or if the file is outdated or forked.
    """
    cluster = fork_check.checked(cluster)
    if new_servers and cluster.resize is None:
        raise LocalError("no resize is under way, so there are no new servers; give --server")
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w", format=tarfile.PAX_FORMAT) as archive:
        for server in servers:
            _add_server(archive, cluster, server)
        for server in new_servers:
            new = cluster.sets()[-1]
            _add_server(archive, new, server)
            for file in sorted(lookups.glob(new.types_directory(server), "*.py")):
                place = file.relative_to(cluster.directory)
                _add(archive, str(place.parent), 0o700, None)
                _add(archive, str(place), 0o600, file.read_bytes())
        for name in clients:
            cluster.client_tls(name)
            own = cluster.client_directory(name)
            _add_keys(archive, cluster, own, keys_directory(own, cluster.client(name).certificate_der))
            if cluster.replicates_contents:
                _add(archive, f"clients/{name}/{CONTENTS_KEY}", 0o600, f"{any_key(cluster).hex()}\n".encode())
        # Add cluster.toml last, so that a process that notices the new file already finds the matching keys.
        _add(archive, FILE_NAME, 0o644, read(cluster.directory / FILE_NAME))
    return packed.getvalue()


def write(path: Path, content: bytes) -> None:
    """Atomically write a file that only its owner can read.  Raises LocalError."""
    try:
        with replacing(path) as draft, creating(draft) as file:
            file.write(content)
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}; choose another file with --output") from error


def _add_server(archive: tarfile.TarFile, cluster: Cluster, server: int) -> None:
    cluster.server_tls(server), cluster.pair_keys(server)
    own = cluster.server_directory(server)
    _add_keys(archive, cluster, own, keys_directory(own, cluster.servers[server].certificate_der))


def _add_keys(archive: tarfile.TarFile, cluster: Cluster, own: Path, keys: Path) -> None:
    """Add the key files in ``keys`` to the archive, under ``own``, the directory of their server or client."""
    place = own.relative_to(cluster.directory)
    _add(archive, str(place.parent), 0o755, None)
    _add(archive, str(place), 0o700, None)
    for name in PRIVATE:
        if lookups.exists(keys / name):
            _add(archive, str(place / name), 0o600, (keys / name).read_bytes())


def _add(archive: tarfile.TarFile, name: str, mode: int, content: bytes | None) -> None:
    """Add a file, or a directory if ``content`` is None.  The user who unpacks the archive will own it."""
    entry = tarfile.TarInfo(name)
    entry.mode = mode
    entry.mtime = int(time.time())
    if content is None:
        entry.type = tarfile.DIRTYPE
    else:
        entry.size = len(content)
    archive.addfile(entry, None if content is None else io.BytesIO(content))
