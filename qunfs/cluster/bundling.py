"""Pack and unpack a bundle: a tar archive of cluster.toml and the private keys of one machine's servers and clients.

An archive is never extracted as it is.  Its files are read into memory, and each must belong to a member that its
cluster.toml names.  So the hash that an operator compares vouches for the keys too.
"""

import hashlib
import io
import os
import re
import ssl
import tarfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.base.paths import creating, replacing, sync_directory
from qunfs.cluster import fork_check
from qunfs.cluster.file import read
from qunfs.cluster.key_files import fingerprint_of, keys_directory
from qunfs.cluster.keys import PRIVATE, ensure_directory, replace
from qunfs.cluster.model import CONTENTS_KEY, FILE_NAME, Client, Cluster, Server
from qunfs.cluster.replication_setup import any_key
from qunfs.protocol.model.errors import LocalError

_REMEDY: Final = "ask the sender for a new one from: qunfs bundle"
_TAR_MAGIC: Final = (b"ustar\x0000", b"ustar  \0")
_TYPE_FILE: Final = re.compile(r"(servers/[0-9.]+)/types/\w[\w.-]{0,200}\.py")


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


def unpack(source: Path, packed: bytes) -> tuple[bytes, dict[str, bytes]]:
    """Return a bundle's cluster.toml, and its other files by path.  Anything but a tar archive is a cluster.toml."""
    if packed[257:265] not in _TAR_MAGIC:
        return packed, {}
    files = {}
    try:
        with tarfile.open(fileobj=io.BytesIO(packed), mode="r:") as archive:
            for entry in archive:
                name = os.path.normpath(entry.name)
                if entry.isdir():
                    continue
                if not entry.isreg() or entry.issparse() or name in files:
                    raise ValueError(f"{name!r} is not a plain file, or is there twice")
                files[name] = packed[entry.offset_data : entry.offset_data + entry.size]
        if FILE_NAME not in files:
            raise ValueError(f"it has no {FILE_NAME}")
    except (tarfile.TarError, ValueError, OverflowError, RecursionError) as error:
        raise LocalError(f"{source}: is damaged, or no bundle ({error}); {_REMEDY}") from error
    return files.pop(FILE_NAME), files


def checked_roles(cluster: Cluster, files: Mapping[str, bytes], source: Path) -> dict[str, str]:
    """Describe a bundle's files: a server's keys by its label, and others by their path.

    Raises LocalError unless each is a key that ``cluster`` names, or a type of a resize's new server.
    """
    left = dict(files)
    roles = {}
    members: dict[str, Server | Client] = {f"clients/{client.name}": client for client in cluster.clients}
    members |= {f"servers/{one.label(server.index)}": server for one in cluster.sets() for server in one.servers}
    for folder, member in members.items():
        if f"{folder}/cert.pem" in left:
            who = folder.replace("s/", " ", 1)
            if not _take_keys(cluster, member, folder, left):
                raise LocalError(f"{source}: the keys of {who} are not those in its {FILE_NAME}; {_REMEDY}")
            roles[folder.removeprefix("servers/")] = f"this machine gets the keys of {who}"
    new_servers = {f"servers/{one.label(server)}" for one in cluster.sets()[1:] for server in range(one.n)}
    for name, content in left.items():
        found = _TYPE_FILE.fullmatch(name)
        if not (found and found[1] in new_servers and f"{found[1]}/cert.pem" in files):
            raise LocalError(f"{source}: has {name!r}, which does not belong in this bundle; {_REMEDY}")
        roles[name] = f"the server will run the code in {name}, with SHA-256 {hashlib.sha256(content).hexdigest()}"
    return roles


def _take_keys(cluster: Cluster, member: Server | Client, folder: str, files: dict[str, bytes]) -> bool:
    """Remove a member's keys from ``files``, and return whether all are there and right.

    A certificate is public, so without its private key a bundle could overwrite the only copy of that.
    """
    from cryptography import exceptions, x509
    from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    def take(name: str) -> str:
        return files.pop(f"{folder}/{name}", b"").decode("ascii")

    try:
        public = load_pem_private_key(take("key.pem").encode(), None).public_key()
        certified = x509.load_der_x509_certificate(member.certificate_der).public_key()
        if ssl.PEM_cert_to_DER_cert(take("cert.pem")) != member.certificate_der or public != certified:
            return False
        if isinstance(member, Server):
            mac = X25519PrivateKey.from_private_bytes(bytes.fromhex(take("mac.key")))
            return mac.public_key().public_bytes_raw() == member.mac_public
        if not cluster.replicates_contents:
            return True
        return fingerprint_of(bytes.fromhex(take(CONTENTS_KEY))) == cluster.key_fingerprint
    except ValueError, TypeError, exceptions.UnsupportedAlgorithm:
        return False


def install(directory: Path, files: Mapping[str, bytes]) -> None:
    """Write the files that :func:`checked_roles` has passed, certificates last.  Raises OSError."""
    for name in sorted(files, key=lambda name: name.endswith("cert.pem")):
        for depth, folder in enumerate(reversed(Path(name).parents[:-1])):
            ensure_directory(directory / folder, 0o700 if depth else 0o755)
        replace(directory / name, files[name])
        sync_directory((directory / name).parent)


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
