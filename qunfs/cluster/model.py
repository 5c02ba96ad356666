"""A cluster as its configuration file, cluster.toml, describes it: servers, clients, keys and settings.

A :class:`Cluster` is one immutable version of that file, together with the directory in which it was found.
``file.py`` parses it, and ``config_updates.py`` writes the next version.  Every machine has the same file, which holds
nothing secret.  The rest of the directory differs: a machine needs the private keys only of the members that it runs.
So fields such as ``servers`` mean the same everywhere, while methods such as ``has_keys``, ``is_here`` and ``client``
look at the disk and answer for this machine.

Members
-------

There is no certificate authority.  The file lists each member's certificate, and whoever has the matching key is that
member.  Up to ``t`` of the ``n`` servers may fail, and ``b`` of those may lie.  A server is identified by its position
in ``servers``.  A client is identified by an index that is never given to another, because servers keep state under it.

Normally ``qunfs init`` makes all keys on one machine.  Alternatively a server's operator makes its keys and sends only
a *card* with the public parts, so that an intruder on one machine does not find the keys of all servers.

Server sets
-----------

The number of servers never changes in place.  A *resize* copies the data to a new set of servers, and meanwhile the
file lists two sets.  Most code can deal with only one, so a ``Cluster`` always has one set selected:

============================  ==========  ================================================  ================
state                         ``resize``  ``servers``, ``quorums`` and ``server_set``       ``sets()``
============================  ==========  ================================================  ================
no resize                     None        the only set                                      this cluster
resize, as loaded             both sets   the old set                                       old, then new
resize, after ``with_set``    both sets   the chosen set; ``is_new_set`` says which it is   old, then new
============================  ==========  ================================================  ================

A server's index means nothing without its set: server 0 of both sets may run on one machine.  That is why directories,
logs and records are named by ``label``, and why code that concerns all servers loops over ``sets()``.  A set's number
is the version of the file that introduced it, so a resize after a cancelled one does not meet its leftovers.

Three numbers are easily confused.  ``version`` counts the changes of the file, ``server_set`` names a set of servers,
and ``protocol`` selects the formats that are sent and stored.
"""

import hashlib
import os
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Final, Literal

from qunfs.base import lookups
from qunfs.cluster import origin
from qunfs.cluster.key_files import fingerprint_of, holds_keys, keys_directory, read_key, read_private, tls_identity
from qunfs.cluster.snapshots import NO_SNAPSHOTS, Snapshots
from qunfs.cluster.times import DEFAULT_TIMES, Times
from qunfs.net.addresses import is_loopback, may_be_local
from qunfs.net.host_port import AddressError, parse_host
from qunfs.net.tls import Peer, PeerDirectory, TlsIdentity
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.limits import DEFAULT_LIMITS, Limits
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.protocol.replica import admission

FILE_NAME: Final = "cluster.toml"
CLIENTS_MAX: Final = 4096
"""Maximum number of clients.  Every server loads all their certificates.  No cluster has nearly so many mounts."""

TCP_ONLY: Final = "QUNFS_TCP"
"""Environment variable that turns off Unix sockets in one process, so that benchmarks can compare them with TCP."""

LISTEN: Final = "QUNFS_LISTEN"
"""Environment variable behind ``--listen``.  The setting is local to one machine, and block servers inherit it."""

ID_MAX: Final = 2**32 - 2
"""The largest uid or gid; 2^32-1 means "no change" to chown(2)."""

LOSS_NOTICE: Final = "check-for-losses"
"""Empty file in a blocks directory, by which a replica tells its block server that the server has lost data."""

WAITING: Final = "cards"
"""Subdirectory in which each card's private keys wait until an accepted cluster.toml names them."""

CARD_NAME: Final = "qunfs card "
"""Start of the name in a certificate from ``qunfs card``.  A hash of its key follows."""

CONTENTS_KEY: Final = "contents.key"
"""File in each client's directory with the key that encrypts replicated contents."""
RESERVE_BYTES: Final = 256 << 20
"""Default free space that block servers leave on a disk.  A replica starts to refuse updates only at 32 MiB."""

KEY_NAMES: Final = ("copy", "seal", "open")
"""Names of the three TLS keys with which only the resize command copies data, seals old servers and opens new ones."""
FIRST_KEY: Final = 2**32 - len(KEY_NAMES)
"""Client index of the first key in ``KEY_NAMES``.  These keys act as clients with the highest possible indexes."""

Rights = Literal["rw", "ro"]
Squash = Literal["none", "root", "all"]
Stamp = tuple[int, int, int, int]
"""A file's device, inode, size and mtime when it was read, used to detect changes."""
Link = tuple[int, str]
"""An entry in the history of cluster.toml: a version number and its hash in hexadecimal."""


@dataclass(frozen=True, slots=True)
class Server:
    """A server's entry in cluster.toml: its address, certificate (DER) and public X25519 key (32 bytes)."""

    index: int
    host: str
    port: int
    certificate_der: bytes
    mac_public: bytes
    block_port: int = 0
    """Port of the server's block server, or 0 if file contents are not replicated."""
    replacement: bytes = b""
    """Random tag that changes whenever the server is replaced, so that data from before is not accepted as its own."""

    @property
    def has_card(self) -> bool:
        """True if the server's keys come from ``qunfs card``, so that only its own machine has the private ones."""
        return CARD_NAME.encode() in self.certificate_der

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """The (host, port) pairs of the replica and, if there is one, the block server."""
        return [(self.host, port) for port in (self.port, self.block_port) if port]


@dataclass(frozen=True)
class Client:
    """A client's entry in cluster.toml: its certificate, its rights, and the uids and gids that it may act as.

    ``index`` starts at 1, and identifies the client in timestamps.  The id ranges are inclusive.
    """

    index: int
    name: str
    certificate_der: bytes
    rights: Rights = "rw"
    squash: Squash = "none"
    uids: tuple[int, int] = (0, ID_MAX)
    gids: tuple[int, int] = (0, ID_MAX)
    quota_bytes: int | None = None
    """Maximum bytes of replicated contents that the client may store, not counting redundant copies."""
    moves: bool = False
    """True only for the pseudo-clients with which ``qunfs resize`` moves the cluster to new servers."""
    volume: int = 0
    """Id of the top directory of the volume to which the client is confined, or 0."""

    @property
    def certificate_sha256(self) -> str:
        """The hash by which a machine pins this client's present key."""
        return hashlib.sha256(self.certificate_der).hexdigest()

    @property
    def granted(self) -> admission.Rights:
        """The client's rights in the form that replicas use for admission checks."""
        writes = self.rights == "rw"
        squash = admission.Squash(self.squash)
        return admission.Rights(writes, squash, self.uids, self.gids, self.moves, self.volume, self.quota_bytes)

    @cached_property
    def allowed_ids(self) -> tuple[range, range]:
        """The uids and the gids that the client may act for.  A mount reads this at each request."""
        lowest = int(self.squash != "none")
        return range(self.uids[0] or lowest, self.uids[1] + 1), range(self.gids[0] or lowest, self.gids[1] + 1)

    @property
    def may_act_for_root(self) -> bool:
        """True if the client may act as root outside any volume, and so can read every file."""
        return admission.may_act_for_root(self.granted)

    def exceeds(self, other: Client) -> bool:
        """Return whether this client's rights, squash or ids are wider in any way than the other's."""
        squashes = ("all", "root", "none")
        ranges = ((self.uids, other.uids), (self.gids, other.gids))
        return (
            (self.rights, other.rights) == ("rw", "ro")
            or squashes.index(self.squash) > squashes.index(other.squash)
            or any(own[0] < others[0] or own[1] > others[1] for own, others in ranges)
        )


def is_upkeep_client(client: Client) -> bool:
    """Return whether a client is an admin client: one that may write as root, and so could remove every file anyway."""
    return client.rights == "rw" and client.may_act_for_root


@dataclass(frozen=True, slots=True)
class ServerSet:
    """A set of servers and its quorum system.  ``number`` is the version of cluster.toml that first listed them."""

    number: int
    quorums: QuorumSystem
    servers: tuple[Server, ...]


@dataclass(frozen=True, slots=True)
class Resize:
    """A move in progress from one set of servers to another, with the pseudo-clients that perform its three steps."""

    old: ServerSet
    new: ServerSet
    copy: Client
    seal: Client
    open: Client

    @property
    def keys(self) -> tuple[Client, ...]:
        return self.copy, self.seal, self.open


def resize_key(index: int, name: str, certificate_der: bytes) -> Client:
    """Return the pseudo-client for one step of a resize.  It is read-only, unless ``ResizeGate`` grants it more."""
    return Client(index, name, certificate_der, "ro", moves=True)


def label_of(server_set: int, server: int) -> str:
    """Return the label in the names of a server's directory, log and record in ``run``.

    It includes the number of the server set, because a resize's old and new servers may share a machine.
    """
    return str(server) if server_set == 1 else f"{server_set}.{server}"


@dataclass(frozen=True, slots=True)
class Genesis:
    """The initial attributes of the root directory.  ``time_ns`` counts from the epoch."""

    uid: int
    gid: int
    mode: int
    time_ns: int


@dataclass(frozen=True)
class Cluster:
    """A parsed cluster.toml.  ``identity`` is 16 random bytes that are unique to the cluster."""

    directory: Path
    identity: bytes
    quorums: QuorumSystem
    servers: tuple[Server, ...]
    clients: tuple[Client, ...]
    genesis: Genesis
    local_sockets: bool = True
    """True if processes on the same machine connect over Unix sockets."""
    version: int = 1
    """Version of cluster.toml, which increases with each change."""
    stamp: Stamp | None = field(default=None, compare=False, repr=False)
    """Stat fields of cluster.toml when it was read, used to detect changes."""
    content: bytes = field(default=b"", compare=False, repr=False, kw_only=True)
    """The bytes of cluster.toml when it was read."""
    key_fingerprint: bytes | None = None
    """Fingerprint of the key that encrypts replicated file contents, or None if they are not replicated."""
    reserve_bytes: int = RESERVE_BYTES
    history: tuple[Link, ...] = ()
    """Numbers and hashes of the earlier versions of cluster.toml, oldest first, and of this one unless hand-edited."""
    retired_index: int = 0
    """Highest index of a removed client, if that exceeds the indexes of all current clients."""
    times: Times = DEFAULT_TIMES
    snapshots: Snapshots = NO_SNAPSHOTS
    protocol: int = PROTOCOL
    """The cluster's protocol number.  Servers send and store only its formats, even if they support a later one."""
    server_set: int = 1
    """Number of the set of servers that ``quorums`` and ``servers`` describe.  Each resize creates a new set."""
    resize: Resize | None = None
    loss_accepted_in: int = 0
    """Version of cluster.toml in which an operator last accepted that all replicas had lost their data, or 0."""
    loads_objects: bool = False
    """True while ``qunfs load`` may give states to the objects of user-defined types."""
    ignored_keys: tuple[str, ...] = field(default=(), compare=False, repr=False)
    """The keys in cluster.toml that have no effect, each with its place."""

    def with_set(self, number: int) -> Cluster:
        """Return the cluster with the old or new server set of a resize selected.  Any other number is ignored."""
        if self.resize is None or number == self.server_set:
            return self
        for chosen in (self.resize.old, self.resize.new):
            if chosen.number == number:
                return replace(self, server_set=number, quorums=chosen.quorums, servers=chosen.servers)
        return self

    def require_set(self, number: int) -> Cluster:
        """Select a server set like :meth:`with_set`, but raise LocalError if the file has no such set."""
        selected = self.with_set(number)
        if selected.server_set != number:
            numbers = " and ".join(str(one.server_set) for one in self.sets())
            raise LocalError(f"{self._toml}: has no servers of set {number}, only of set {numbers}")
        return selected

    def sets(self) -> list[Cluster]:
        """Return one cluster for each server set: the old and the new set during a resize, or else just this one."""
        if self.resize is None:
            return [self]
        return [self.with_set(self.resize.old.number), self.with_set(self.resize.new.number)]

    @property
    def is_new_set(self) -> bool:
        """True if ``servers`` are the new servers of a resize in progress."""
        return self.resize is not None and self.server_set == self.resize.new.number

    def label(self, server: int) -> str:
        """Return the label in the names of a server's directory, log and record in ``run``."""
        return label_of(self.server_set, server)

    @cached_property
    def limits(self) -> Limits:
        """The protocol limits for replicas and clients, adjusted to this cluster's ``[times]`` and protocol number."""
        return replace(
            DEFAULT_LIMITS,
            rest_after_s=self.times.rest_after_s,
            bury_after_s=self.times.bury_after_s,
            commit_within_s=self.times.gc_grace_s / 2,
            protocol=self.protocol,
            loads_objects=self.loads_objects,
        )

    @property
    def highest_index(self) -> int:
        """The highest index that any client has ever had.

        Indexes are never reused, because cached answers, leases, quotas and records of misbehaviour are keyed by them.
        """
        return max(self.retired_index, *(client.index for client in self.clients))

    @property
    def replicates_contents(self) -> bool:
        """True if the servers store file contents as well as metadata."""
        return self.key_fingerprint is not None

    @property
    def b(self) -> int:
        """Number of malevolent (Byzantine) servers that are tolerated, whichever servers they are."""
        return self.quorums.b

    @property
    def t(self) -> int:
        """Number of faulty servers that are tolerated, including the malevolent ones, whichever servers they are."""
        return self.quorums.t

    @property
    def n(self) -> int:
        """Number of servers."""
        return self.quorums.n

    @property
    def run_directory(self) -> Path:
        """Directory for the daemons' records.  The first process that writes there creates it."""
        return self.directory / "run"

    def data_directory(self, server: int) -> Path:
        """Return the directory of a replica's database."""
        return self.server_directory(server) / "data"

    def registers_directory(self, server: int) -> Path:
        """Return the directory of a server's read/write registers (small shared values), created by the first write."""
        return self.data_directory(server) / "registers"

    def types_directory(self, server: int) -> Path:
        """Return the directory with the source files of the user-defined object types that a server serves."""
        return self.server_directory(server) / "types"

    def local_directory(self, server: int) -> Path | None:
        """Return the directory of a replica's Unix socket, or None if Unix sockets are turned off."""
        if not self.local_sockets or os.environ.get(TCP_ONLY):
            return None
        return self.server_directory(server)

    def blocks_directory(self, server: int) -> Path:
        """Return the directory in which a block server stores blocks.  It may be a mount point or a symbolic link."""
        return self.server_directory(server) / "blocks"

    def blocks_marker(self, server: int) -> Path:
        """Return the marker file that shows that a server has had blocks, so that an empty store means data loss."""
        return self.blocks_directory(server).with_name("blocks.made")

    def local_blocks_directory(self, server: int) -> Path | None:
        """Return the directory of a block server's Unix socket, or None if Unix sockets are turned off."""
        own = self.local_directory(server)
        return None if own is None else own / "blocks.run"

    def contents_key(self, name: str | None = None) -> bytes:
        """Return a client's copy of the key that encrypts file contents.  Raises LocalError if missing or wrong."""
        path = self.client_directory(self.client(name).name) / CONTENTS_KEY
        key = read_key(path)
        if fingerprint_of(key) != self.key_fingerprint:
            raise LocalError(f"{path}: not the key that {FILE_NAME} names; copy it from another client")
        return key

    def contents_directory(self, name: str) -> Path:
        """Return the default directory in which a client's mounts keep local file data (the contents folder)."""
        return self.client_directory(name) / "contents"

    def listen_host(self, server: int) -> str:
        """Return the host that a server binds to in this process.  Behind NAT, it differs from the public address."""
        return listen_override() or self.servers[server].host

    @property
    def uses_cards(self) -> bool:
        """True if any server, in either set of a resize, has keys from ``qunfs card``."""
        return any(server.has_card for one in self.sets() for server in one.servers)

    def has_keys(self, server: int) -> bool:
        """Return whether this directory has the keys that cluster.toml names for a server."""
        own = self.server_directory(server)
        pinned_der = self.servers[server].certificate_der
        return holds_keys(keys_directory(own, pinned_der), pinned_der)

    def is_here(self, server: int) -> bool:
        """Return whether a server belongs to this machine.

        It does if its address is loopback, or if its directory is here and its address may be local. The directory
        alone is not enough, because the machine that created the cluster has the directories of all servers.  A server
        with a card belongs only to the directory that has its keys.
        """
        has_files = lookups.is_dir(self.server_directory(server))
        host = self.servers[server].host
        if self.servers[server].has_card:
            return self.has_keys(server)
        if is_loopback(host):
            return True
        if not has_files:
            return False
        listens_on = self.listen_host(server)
        # The servers of a resize are created on a machine that is already in use, so resolve their host names.
        return may_be_local(listens_on, resolve=self.server_set != 1)

    def client(self, name: str | None = None) -> Client:
        """Return the named client, or for None the first client whose directory is on this machine.

        Confined clients come last.  If no client's directory is here, None selects the first client.  Raises LocalError
        for an unknown name.
        """
        if name is None:
            here = (client for client in self.clients if lookups.is_dir(self.client_directory(client.name)))
            return min(here, key=lambda client: client.volume != 0, default=self.clients[0])
        for client in self.clients:
            if client.name == name:
                return client
        names = ", ".join(client.name for client in self.clients)
        raise LocalError(f"{self._toml}: no client {name!r}; choose one of: {names}")

    @cached_property
    def peers(self) -> PeerDirectory:
        """The lookup table that maps certificates to servers and clients."""
        servers = {Peer("server", server.index): server.certificate_der for server in self.servers}
        callers = (*self.clients, *(self.resize.keys if self.resize else ()))
        clients = {Peer("client", client.index): client.certificate_der for client in callers}
        return PeerDirectory(servers | clients, self.version, self.protocol)

    def server_tls(self, server: int) -> TlsIdentity:
        """Return a server's TLS identity.  Raises LocalError if its files are missing, not private, or wrong."""
        directory = self.server_directory(server)
        if self.servers[server].has_card and not os.path.exists(directory):
            raise LocalError(
                f"{directory}: server {server}'s keys are only where its card was made; there, run: qunfs accept"
            )
        return tls_identity(directory, Peer("server", server), self.servers[server].certificate_der)

    def client_tls(self, name: str | None = None) -> TlsIdentity:
        """Return a client's TLS identity.  Raises LocalError like :meth:`server_tls`."""
        client = self.client(name)
        directory = self.client_directory(client.name)
        if not lookups.is_dir(directory):
            # Do not suggest a client's bundle on a server's machine: it has the key that decrypts the blocks.
            is_server = lookups.is_dir(self.directory / "servers") and not any(
                lookups.glob(directory.parent, "*/key.pem")
            )
            remedy = "run this where they are"
            if not is_server:
                remedy += f", or bring them with: qunfs bundle REMOTE_DIR --client {client.name}"
            raise LocalError(f"{directory / 'key.pem'}: this client's keys are not on this machine; {remedy}")
        return tls_identity(directory, Peer("client", client.index), client.certificate_der)

    def pair_keys(self, server: int) -> dict[int, bytes]:
        """Return the 32-byte MAC keys that a server shares with each server, by index.

        Servers use them to authenticate the object histories that clients carry from one server to another, or back to
        the same one.  Each key is derived by X25519 and then HKDF-SHA-256, bound to the cluster and to both ends, so no
        shared secret has to be distributed.  Raises LocalError if ``mac.key`` is missing, is accessible to other users,
        or does not belong to the server.
        """
        from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
        from cryptography.hazmat.primitives.hashes import SHA256
        from cryptography.hazmat.primitives.kdf.hkdf import HKDF

        own = keys_directory(self.server_directory(server), self.servers[server].certificate_der)
        path = own / "mac.key"
        try:
            private = X25519PrivateKey.from_private_bytes(bytes.fromhex(read_private(path)))
        except ValueError as error:
            raise LocalError(f"{path}: not 64 hexadecimal digits; restore it from a backup of this server") from error
        if private.public_key().public_bytes_raw() != self.servers[server].mac_public:
            raise LocalError(
                f"{path}: does not match server {server}'s mac_public in {FILE_NAME}; restore the right one"
            )
        keys = {}
        for other in self.servers:
            low, high = sorted((server, other.index))  # Both ends must derive the key from the same bytes.
            ends = b"".join(i.to_bytes(4, "big") + self.servers[i].mac_public for i in (low, high))
            try:
                secret = private.exchange(X25519PublicKey.from_public_bytes(other.mac_public))
            except ValueError as error:
                raise LocalError(
                    f"{self._toml}: server[{other.index}].mac_public is not an X25519 key; restore it"
                ) from error
            kdf = HKDF(SHA256(), length=32, salt=self.identity, info=b"qunfs history authenticator" + ends)
            keys[other.index] = kdf.derive(secret)
        return keys

    def require_original(self) -> None:
        """Raise IsCopy if the directory is a copy of one that still holds this cluster."""
        origin.require_original(self._toml)

    def claim_directory(self) -> None:
        """Record the directory as the original, unless it is a copy.  Raises IsCopy."""
        origin.require_original(self._toml, claims=True)

    @property
    def _toml(self) -> Path:
        return self.directory / FILE_NAME

    def server_directory(self, server: int) -> Path:
        """Return a server's private directory.  Raises LocalError if there is no such server."""
        if not 0 <= server < self.n:
            raise LocalError(f"{self._toml}: no server {server}; choose one from 0 to {self.n - 1}")
        return self.directory / "servers" / self.label(server)

    def client_directory(self, name: str) -> Path:
        """Return a client's private directory.  Raises LocalError if there is no such client."""
        if self.client(name).moves:
            return self.resize_directory / name
        return self.directory / "clients" / name

    @property
    def resize_directory(self) -> Path:
        """Directory in which the resize command keeps its keys and progress records."""
        return self.directory / "resize"


def listen_override() -> str | None:
    """Return the host in QUNFS_LISTEN, or None if it is not set.  Raises AddressError."""
    host = os.environ.get(LISTEN, "").strip()
    try:
        return parse_host(host) if host else None
    except AddressError as error:
        raise AddressError(f"{LISTEN}: {error}; give an address such as 0.0.0.0 or ::, or unset it") from None
