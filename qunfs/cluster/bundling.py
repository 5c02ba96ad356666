"""An archive with what one machine needs: cluster.toml and the private files of those who run there, nobody else's."""

import io
import tarfile
import time
from collections.abc import Sequence
from pathlib import Path

from qunfs.base.paths import creating, replacing
from qunfs.cluster import taken
from qunfs.cluster.contents import any_key
from qunfs.cluster.file import read
from qunfs.cluster.keys import PRIVATE
from qunfs.cluster.model import CONTENTS_KEY, FILE_NAME, Cluster, keys_directory
from qunfs.protocol.model.errors import LocalError


def bundle(cluster: Cluster, servers: Sequence[int], clients: Sequence[str], new_servers: Sequence[int] = ()) -> bytes:
    """A tar archive, to be unpacked in the cluster's directory on the machine where these servers and clients run.

    Raises LocalError when their keys are not here, or are not those that cluster.toml names, and for an older
    file or a fork.
    """
    cluster = taken.checked(cluster)
    if new_servers and cluster.resize is None:
        raise LocalError("no resize is under way, so there are no new servers; give --server")
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w", format=tarfile.PAX_FORMAT) as archive:
        for server in servers:
            _add_server(archive, cluster, server)
        for server in new_servers:
            _add_server(archive, new := cluster.sets()[-1], server)
            for file in sorted(new.types_directory(server).glob("*.py")):
                place = file.relative_to(cluster.directory)
                _add(archive, str(place.parent), 0o700, None)
                _add(archive, str(place), 0o600, file.read_bytes())
        for name in clients:
            cluster.client_tls(name)
            own = cluster.client_directory(name)
            _add_keys(archive, cluster, own, keys_directory(own, cluster.client(name).certificate_der))
            if cluster.replicates_contents:
                _add(archive, f"clients/{name}/{CONTENTS_KEY}", 0o600, f"{any_key(cluster).hex()}\n".encode())
        # last: whoever notices that it has changed finds the keys that it names
        _add(archive, FILE_NAME, 0o644, read(cluster.directory / FILE_NAME))
    return packed.getvalue()


def write(path: Path, content: bytes) -> None:
    """Have a file that only its owner can read, or none.  Raises LocalError."""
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
    """The keys that are in one directory, as files of the principal's own one."""
    place = own.relative_to(cluster.directory)
    _add(archive, str(place.parent), 0o755, None)
    _add(archive, str(place), 0o700, None)
    for name in PRIVATE:
        if (keys / name).exists():
            _add(archive, str(place / name), 0o600, (keys / name).read_bytes())


def _add(archive: tarfile.TarFile, name: str, mode: int, content: bytes | None) -> None:
    """A file, or a directory if there is no content; whoever unpacks it owns it."""
    entry = tarfile.TarInfo(name)
    entry.mode, entry.mtime = mode, int(time.time())
    if content is None:
        entry.type = tarfile.DIRTYPE
    else:
        entry.size = len(content)
    archive.addfile(entry, None if content is None else io.BytesIO(content))
