"""What a cluster consists of, and the private files of its principals."""

import contextlib
import errno
import hashlib
import ipaddress
import os
import socket
import ssl
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Final, Literal

from qunfs.base.paths import SMALL_BYTES_MAX, read_small
from qunfs.cluster.snapshots import NO_SNAPSHOTS, Snapshots
from qunfs.cluster.times import DEFAULT_TIMES, Times
from qunfs.net.tls import Peer, PeerDirectory, TlsIdentity
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.limits import DEFAULT_LIMITS, Limits
from qunfs.protocol.model.protocols import FIRST
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.protocol.replica import admission

FILE_NAME: Final = "cluster.toml"
CLIENTS_MAX: Final = 4096
"""Certificates that every server loads; far more than a cluster has mounts."""

TCP_ONLY: Final = "QUNFS_TCP"
"""The environment variable that turns Unix sockets off in one process: measurements compare."""

LISTEN: Final = "QUNFS_LISTEN"
"""The environment variable behind --listen.  It is a matter of one machine, and block servers inherit it."""

ID_MAX: Final = 2**32 - 2
"""The largest uid or gid; 2^32-1 means "no change" to chown(2)."""

FRESH: Final = "new"
"""Where the keys that cluster.toml names are in a principal's directory until they have taken the old ones' places."""

CONTENTS_KEY: Final = "contents.key"
"""In each client's directory: what replicated contents are encrypted with."""
RESERVE_BYTES: Final = 256 << 20
"""What blocks leave free on their disk by default: far more than the 32 MiB at which a replica begins to refuse."""

KEY_NAMES: Final = ("copy", "seal", "open")
"""A resize has three keys, which only its command holds."""
FIRST_KEY: Final = 2**32 - len(KEY_NAMES)
"""These keys have the last numbers that a client can have."""

Rights = Literal["rw", "ro"]
Squash = Literal["none", "root", "all"]
Stamp = tuple[int, int, int, int]
"""Of a file, as it was when it was read."""
Link = tuple[int, str]
"""A version of the file, and its hash in hexadecimal digits."""


@dataclass(frozen=True, slots=True)
class Server:
    """A replica: where it listens, its certificate (DER) and its public X25519 key (32 bytes)."""

    index: int
    host: str
    port: int
    certificate_der: bytes
    mac_public: bytes
    block_port: int = 0
    """Where its block server listens; 0 with local contents."""
    replacement: bytes = b""
    """Random, and new with each replacement: data from before it is not this server's."""

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """All that it listens on."""
        return [(self.host, port) for port in (self.port, self.block_port) if port]


@dataclass(frozen=True, slots=True)
class Client:
    """A client: its number in timestamps (from 1), what it may do, and in whose names (inclusive ranges)."""

    index: int
    name: str
    certificate_der: bytes
    rights: Rights = "rw"
    squash: Squash = "none"
    uids: tuple[int, int] = (0, ID_MAX)
    gids: tuple[int, int] = (0, ID_MAX)
    quota_bytes: int | None = None
    """How much it may store of replicated contents, not counting copies."""
    moves: bool = False
    """This is true only for the keys of a resize."""

    @property
    def granted(self) -> admission.Rights:
        """What it may do, as replicas take it."""
        return admission.Rights(self.rights == "rw", admission.Squash(self.squash), self.uids, self.gids, self.moves)

    @property
    def may_act_for_root(self) -> bool:
        """Whether it can read every file."""
        return admission.may_act_for_root(self.granted)


def is_keeper(client: Client) -> bool:
    """Whether a client is an admin client: one that may write as root, and so could remove every file anyway."""
    return client.rights == "rw" and client.may_act_for_root


@dataclass(frozen=True, slots=True)
class ServerSet:
    """The number of a set of servers is the version of cluster.toml that first named them."""

    number: int
    quorums: QuorumSystem
    servers: tuple[Server, ...]


@dataclass(frozen=True, slots=True)
class Resize:
    """A resize moves a cluster from one set of servers to another.  Servers know its keys as clients."""

    old: ServerSet
    new: ServerSet
    copy: Client
    seal: Client
    open: Client

    @property
    def keys(self) -> tuple[Client, ...]:
        return self.copy, self.seal, self.open


def resize_key(index: int, name: str, certificate_der: bytes) -> Client:
    """Return a key of a resize.  It may only read, unless a server's gate grants it more."""
    return Client(index, name, certificate_der, "ro", moves=True)


def label_of(server_set: int, server: int) -> str:
    """Return what a server's folder, log and pid file are named after, since two sets may share a machine."""
    return str(server) if server_set == 1 else f"{server_set}.{server}"


@dataclass(frozen=True, slots=True)
class Genesis:
    """The root directory as it was before the first operation; ``time_ns`` since the epoch."""

    uid: int
    gid: int
    mode: int
    time_ns: int


@dataclass(frozen=True)
class Cluster:
    """What cluster.toml says.  ``identity`` is 16 random bytes that no two clusters share."""

    directory: Path
    identity: bytes
    quorums: QuorumSystem
    servers: tuple[Server, ...]
    clients: tuple[Client, ...]
    genesis: Genesis
    local_sockets: bool = True
    """Whether those that are on one machine speak over Unix sockets."""
    version: int = 1
    """Grows with each change of the file."""
    stamp: Stamp | None = field(default=None, compare=False, repr=False)
    """Of the file that this was read from."""
    key_fingerprint: bytes | None = None
    """Of the key of replicated contents; None with local contents."""
    reserve_bytes: int = RESERVE_BYTES
    history: tuple[Link, ...] = ()
    """The versions that this one was made from, in order; itself too, unless it was made by hand."""
    retired_index: int = 0
    """The highest index of a client that is gone, if that is above all present ones."""
    times: Times = DEFAULT_TIMES
    snapshots: Snapshots = NO_SNAPSHOTS
    protocol: int = FIRST
    """Servers send and store only what this protocol has, even if their release knows a later one."""
    server_set: int = 1
    """``quorums`` and ``servers`` are those of the set with this number."""
    resize: Resize | None = None

    def with_set(self, number: int) -> "Cluster":
        """Return the cluster as it is with one of the two sets of a resize.  Another number changes nothing."""
        for one in (self.resize.old, self.resize.new) if self.resize and number != self.server_set else ():
            if one.number == number:
                return replace(self, server_set=number, quorums=one.quorums, servers=one.servers)
        return self

    def require_set(self, number: int) -> "Cluster":
        """Do as :meth:`with_set` does, but raise LocalError if the file has no such set."""
        if (found := self.with_set(number)).server_set != number:
            numbers = " and ".join(str(one.server_set) for one in self.sets())
            raise LocalError(f"{self._toml}: has no servers of set {number}, but of set {numbers}")
        return found

    def sets(self) -> "list[Cluster]":
        """Return the cluster once for each set of servers.  The first is what the file has at its top."""
        return [self.with_set(one.number) for one in (self.resize.old, self.resize.new)] if self.resize else [self]

    @property
    def is_new_set(self) -> bool:
        """Return whether these are the servers that a resize leads to."""
        return self.resize is not None and self.server_set == self.resize.new.number

    def label(self, server: int) -> str:
        """Return what the files of a server are named after."""
        return label_of(self.server_set, server)

    @cached_property
    def limits(self) -> Limits:
        """What replicas and clients go by."""
        limits = replace(DEFAULT_LIMITS, rest_after_s=self.times.rest_after_s, bury_after_s=self.times.bury_after_s)
        return replace(limits, commit_within_s=self.times.gc_grace_s / 2, protocol=self.protocol)

    @property
    def highest_index(self) -> int:
        """That a client has had.  Answers, leases, quotas and blame go by the index, so none is given out twice."""
        return max(self.retired_index, *(client.index for client in self.clients))

    @property
    def replicates_contents(self) -> bool:
        """Whether the servers keep the bytes of files too."""
        return self.key_fingerprint is not None

    @property
    def b(self) -> int:
        """Malevolent servers tolerated, whichever they are."""
        return self.quorums.b

    @property
    def t(self) -> int:
        """Faulty servers tolerated, the malevolent ones among them, whichever they are."""
        return self.quorums.t

    @property
    def n(self) -> int:
        """Number of servers."""
        return self.quorums.n

    @property
    def run_directory(self) -> Path:
        """Process ids and logs; made by whoever writes there first."""
        return self.directory / "run"

    def data_directory(self, server: int) -> Path:
        """The store of a server."""
        return self.server_directory(server) / "data"

    def registers_directory(self, server: int) -> Path:
        """The registers of a server; there once one has been written."""
        return self.data_directory(server) / "registers"

    def types_directory(self, server: int) -> Path:
        """Where a server has the files of the object types that it serves beside the file system's."""
        return self.server_directory(server) / "types"

    def local_directory(self, server: int) -> Path | None:
        """Where a server listens for those on its machine, None when it does not."""
        if not self.local_sockets or os.environ.get(TCP_ONLY):
            return None
        return self.server_directory(server)

    def blocks_directory(self, server: int) -> Path:
        """The store of a block server; it may be a mount point or a link to another disk."""
        return self.server_directory(server) / "blocks"

    def blocks_marker(self, server: int) -> Path:
        """Return the file that shows that a server has had blocks, so that an empty store is a loss."""
        return self.blocks_directory(server).with_name("blocks.made")

    def local_blocks_directory(self, server: int) -> Path | None:
        """Where a block server listens for those on its machine, None when it does not."""
        own = self.local_directory(server)
        return None if own is None else own / "blocks.run"

    def contents_key(self, name: str | None = None) -> bytes:
        """A client's copy of the key of replicated contents.  Raises LocalError when it is missing or another."""
        path = self.client_directory(self.client(name).name) / CONTENTS_KEY
        key = read_key(path)
        if fingerprint_of(key) != self.key_fingerprint:
            raise LocalError(f"{path}: not the key that {FILE_NAME} names; copy it from another client")
        return key

    def contents_directory(self, name: str) -> Path:
        """File contents of a client's mounts, unless the mount says otherwise."""
        return self.client_directory(name) / "contents"

    def listen_host(self, server: int) -> str:
        """Where a server listens when this process runs it: behind NAT that is not where others call it."""
        return os.environ.get(LISTEN) or self.servers[server].host

    def is_here(self, server: int) -> bool:
        """Whether a server is this machine's: its directory is here, or would have to be, for it listens on loopback.

        A cluster on several machines has each server's private files on one of them, and on that where they were made.
        """
        has_files, host = self.server_directory(server).is_dir(), self.servers[server].host
        if is_loopback(host) or not has_files:
            return is_loopback(host)
        listens_on = self.listen_host(server)
        # Later sets are made on a machine that is in use, so names are looked up.
        return any(map(_can_be_ours, [listens_on] if self.server_set == 1 else _addresses_of(listens_on)))

    def client(self, name: str | None = None) -> Client:
        """The client of that name; for None the first one that this machine has the directory of.

        Raises LocalError when there is none.
        """
        if name is None:
            here = (client for client in self.clients if self.client_directory(client.name).is_dir())
            return next(here, self.clients[0])
        for client in self.clients:
            if client.name == name:
                return client
        names = ", ".join(client.name for client in self.clients)
        raise LocalError(f"{self._toml}: no client {name!r}; choose one of: {names}")

    @cached_property
    def peers(self) -> PeerDirectory:
        """All principals by certificate."""
        servers = {Peer("server", server.index): server.certificate_der for server in self.servers}
        callers = (*self.clients, *(self.resize.keys if self.resize else ()))
        clients = {Peer("client", client.index): client.certificate_der for client in callers}
        return PeerDirectory(servers | clients, self.version, self.protocol)

    def server_tls(self, server: int) -> TlsIdentity:
        """How a server shows itself.  Raises LocalError when its files are missing, open to others or not its own."""
        directory = self.server_directory(server)
        return _tls_identity(directory, Peer("server", server), self.servers[server].certificate_der)

    def client_tls(self, name: str | None = None) -> TlsIdentity:
        """How a client shows itself.  Raises LocalError like :meth:`server_tls`."""
        client = self.client(name)
        directory = self.client_directory(client.name)
        if not directory.is_dir():
            # A client's bundle has the contents key, which would open the blocks on a server's machine.
            is_server = (self.directory / "servers").is_dir() and not any(directory.parent.glob("*/key.pem"))
            bundle = "" if is_server else f", or bring them with: qunfs bundle DIR --client {client.name}"
            raise LocalError(
                f"{directory / 'key.pem'}: this client's keys are not on this machine; run this where they are{bundle}"
            )
        return _tls_identity(directory, Peer("client", client.index), client.certificate_der)

    def pair_keys(self, server: int) -> dict[int, bytes]:
        """The 32-byte key that a server shares with each server (with itself too: it vouches for its own histories).

        X25519 between the two, then HKDF-SHA-256 bound to the cluster and to both ends.  Raises LocalError when
        ``mac.key`` is missing, open to others or does not belong to the server.
        """
        from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
        from cryptography.hazmat.primitives.hashes import SHA256
        from cryptography.hazmat.primitives.kdf.hkdf import HKDF

        own = keys_directory(self.server_directory(server), self.servers[server].certificate_der)
        path = own / "mac.key"
        try:
            private = X25519PrivateKey.from_private_bytes(bytes.fromhex(_read_private(path)))
        except ValueError as error:
            raise LocalError(f"{path}: not 64 hexadecimal digits; restore it from a backup of this server") from error
        if private.public_key().public_bytes_raw() != self.servers[server].mac_public:
            raise LocalError(
                f"{path}: does not match server {server}'s mac_public in {FILE_NAME}; restore the right one"
            )
        keys = {}
        for other in self.servers:
            low, high = sorted((server, other.index))
            ends = b"".join(i.to_bytes(4, "big") + self.servers[i].mac_public for i in (low, high))
            try:
                secret = private.exchange(X25519PublicKey.from_public_bytes(other.mac_public))
            except ValueError as error:
                raise LocalError(
                    f"{self._toml}: server[{other.index}].mac_public is no X25519 key; restore it"
                ) from error
            kdf = HKDF(SHA256(), length=32, salt=self.identity, info=b"qunfs history authenticator" + ends)
            keys[other.index] = kdf.derive(secret)
        return keys

    @property
    def _toml(self) -> Path:
        return self.directory / FILE_NAME

    def server_directory(self, server: int) -> Path:
        """A server's private directory.  Raises LocalError when there is no such server."""
        if not 0 <= server < self.n:
            raise LocalError(f"{self._toml}: no server {server}; choose one from 0 to {self.n - 1}")
        return self.directory / "servers" / self.label(server)

    def client_directory(self, name: str) -> Path:
        """A client's private directory.  Raises LocalError when there is no such client."""
        return (self.resize_directory if self.client(name).moves else self.directory / "clients") / name

    @property
    def resize_directory(self) -> Path:
        """The command of a resize keeps its keys and notes here."""
        return self.directory / "resize"


def keys_directory(own: Path, pinned_der: bytes) -> Path:
    """Where in a principal's directory its keys are: a change may have been cut short when the file was there."""
    fresh = own / FRESH
    return fresh if os.path.isdir(fresh) and not _holds(own, pinned_der) and _holds(fresh, pinned_der) else own


def _holds(directory: Path, pinned_der: bytes) -> bool:
    """Whether a directory has the private files that belong to a certificate, which is always written last."""
    try:
        return ssl.PEM_cert_to_DER_cert(read_small(directory / "cert.pem").decode("ascii")) == pinned_der
    except (OSError, ValueError):
        return False


def read_key(path: Path, may_be_pipe: bool = False) -> bytes:
    """The key of replicated contents in a file.  Raises LocalError."""
    with contextlib.suppress(ValueError):
        if len(key := bytes.fromhex(_read_private(path, may_be_pipe))) == 32:
            return key
    raise LocalError(f"{path}: not 64 hexadecimal digits; copy it from another client")


def fingerprint_of(key: bytes) -> bytes:
    """What tells a key from others and gives nothing of it away."""
    return hashlib.blake2b(key, digest_size=16, person=b"qunfs contents").digest()


def is_free(port: int) -> bool:
    """Whether nobody has a loopback port."""
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def is_loopback(host: str) -> bool:
    """Whether only this machine reaches a host."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _addresses_of(host: str) -> set[str]:
    try:
        return {str(found[4][0]) for found in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)}
    except OSError:
        return set()


def _can_be_ours(host: str) -> bool:
    """Whether an address may be one of this machine; a name may."""
    try:
        family = socket.AF_INET if ipaddress.ip_address(host).version == 4 else socket.AF_INET6
    except ValueError:
        return True
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((host, 0))
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True


def _read_private(path: Path, may_be_pipe: bool = False) -> str:
    """A private file's text.  Raises LocalError when it is missing or open to others."""
    try:
        if path.stat().st_mode & 0o077:
            raise LocalError(f"{path}: open to other users; run: chmod 600 {path}")
        if may_be_pipe and path.is_fifo():
            with path.open("rb") as pipe:
                return pipe.read(SMALL_BYTES_MAX).decode("ascii")
        return read_small(path).decode("ascii")
    except PermissionError as error:
        remedy = "run this as the owner of the files, or have them given to this user (chown -R)"
        raise LocalError(f"{path}: {error.strerror}; {remedy}") from error
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}; copy it from where the cluster was made") from error
    except UnicodeDecodeError as error:
        raise LocalError(f"{path}: not a text file; copy it from where the cluster was made") from error


def _tls_identity(directory: Path, peer: Peer, pinned_der: bytes) -> TlsIdentity:
    directory = keys_directory(directory, pinned_der)
    identity = TlsIdentity(peer, directory / "cert.pem", directory / "key.pem")
    _read_private(identity.key)
    try:
        shown_der = ssl.PEM_cert_to_DER_cert(_read_private(identity.certificate))
    except ValueError as error:
        raise LocalError(f"{identity.certificate}: not a PEM certificate; copy it from the cluster's maker") from error
    if shown_der != pinned_der:
        raise LocalError(f"{identity.certificate}: not the certificate of {peer} in {FILE_NAME}; restore the right one")
    return identity
