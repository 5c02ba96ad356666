"""PBFT's MACs: between pairs of replicas for votes on a batch, and between client and replica for requests.

The construction follows :mod:`qunfs.protocol.model.authenticator`.  It uses keyed BLAKE2b with the key as a
fixed-length prefix, and splits one hash per pair of replicas into MACs for both directions.  Here each hash yields four
MACs: a PREPARE (or PRE-PREPARE) and a COMMIT for each direction.

The hashed text is the batch's view, sequence number and digest.  A replica that has accepted a batch can therefore
verify votes by simple comparison.  A vote need not include the digest, because a MAC for any other digest is invalid.
"""

import struct
from collections.abc import Mapping
from hashlib import blake2b
from hmac import compare_digest
from typing import Final

from qunfs.protocol.model.authenticator import KEY_BYTES, MAC_BYTES
from qunfs.protocol.model.errors import LocalError, MalformedMessage

DIGEST_BYTES: Final = 32
_BATCH: Final = struct.Struct(">IQ")  # view, sequence number
_CLIENT: Final = struct.Struct(">I")
_CHECKPOINT: Final = struct.Struct(">cQ")  # the letter "c", sequence number
_PERSON: Final = b"qunfs-pbft-pair"
"""BLAKE2b's personalization string, which keeps hashes for different purposes apart."""
_CLIENT_PERSON: Final = b"qunfs-pbft-user"


def digest_of(data: bytes) -> bytes:
    """Return the BLAKE2b digest that identifies a batch, a result or a state."""
    return blake2b(data, digest_size=DIGEST_BYTES).digest()


def request_digest(client: int, bundle: bytes) -> bytes:
    """Return the digest of a request, which covers the client's index and the bundle of operations."""
    return blake2b(_CLIENT.pack(client) + bundle, digest_size=DIGEST_BYTES).digest()


class Tags:
    """The PREPARE and COMMIT MACs that a replica sends and expects for one batch, each indexed by peer."""

    __slots__ = ("commit_awaited", "commit_issued", "prepare_awaited", "prepare_issued")

    def __init__(
        self,
        prepare_issued: tuple[bytes, ...],
        prepare_awaited: tuple[bytes, ...],
        commit_issued: tuple[bytes, ...],
        commit_awaited: tuple[bytes, ...],
    ) -> None:
        self.prepare_issued: Final = prepare_issued
        self.prepare_awaited: Final = prepare_awaited
        self.commit_issued: Final = commit_issued
        self.commit_awaited: Final = commit_awaited


class ReplicaMacs:
    """One replica's MAC keys, with methods to compute and verify MACs.

    ``pair_keys[s]`` is shared with replica s, and ``client_keys[c]`` with client c.
    """

    def __init__(self, replica: int, pair_keys: Mapping[int, bytes], client_keys: Mapping[int, bytes]) -> None:
        if sorted(pair_keys) != list(range(len(pair_keys))) or replica not in pair_keys:
            raise LocalError("pair keys must cover every replica")
        self._me = replica
        self._n = len(pair_keys)
        self._pairs = [_keyed(pair_keys[s], _PERSON, 4 * MAC_BYTES) for s in range(self._n)]
        self._clients = {c: _keyed(key, _CLIENT_PERSON, MAC_BYTES) for c, key in client_keys.items()}
        self._parts = struct.Struct(f"{MAC_BYTES}s" * (4 * self._n))

    def tags(self, view: int, sequence: int, digest: bytes) -> Tags:
        """Compute all PREPARE and COMMIT MACs that this replica sends and expects for a batch."""
        text = _BATCH.pack(view, sequence) + digest
        hashes: list[bytes] = []
        for key in self._pairs:
            keyed = key.copy()
            keyed.update(text)
            hashes.append(keyed.digest())
        parts = self._parts.unpack(b"".join(hashes))
        me = self._me
        prepare_low = parts[::4]
        prepare_high = parts[1::4]
        commit_low = parts[2::4]
        commit_high = parts[3::4]
        # Each pair of replicas has two MACs per vote, one for each direction.  Send the "high" MAC to peers with a
        # lower index and the "low" MAC to the others, and expect the opposite.
        return Tags(
            prepare_high[:me] + prepare_low[me:],
            prepare_low[:me] + prepare_high[me:],
            commit_high[:me] + commit_low[me:],
            commit_low[:me] + commit_high[me:],
        )

    def checkpoint(self, peer: int, sequence: int, digest: bytes, issued: bool) -> bytes:
        """Return the MAC for a CHECKPOINT sent to ``peer`` if ``issued`` is true, or else the MAC expected from it."""
        keyed = self._pairs[peer].copy()
        keyed.update(_CHECKPOINT.pack(b"c", sequence) + digest)
        pair = keyed.digest()
        low = issued == (self._me < peer)
        return pair[:MAC_BYTES] if low else pair[MAC_BYTES : 2 * MAC_BYTES]

    def check_request_untrusted(self, client: int, digest: bytes, mac: bytes) -> None:
        """Verify a client's MAC on a request digest.  Raises MalformedMessage if it is not valid for this replica."""
        key = self._clients.get(client)
        if key is not None:
            keyed = key.copy()
            keyed.update(digest)
            if compare_digest(keyed.digest(), mac):
                return
        raise MalformedMessage(f"a request that client {client} has not made")


class ClientMacs:
    """One client's MAC keys.  ``keys[s]`` is shared with replica s."""

    def __init__(self, keys: Mapping[int, bytes]) -> None:
        self._keyed = [_keyed(keys[s], _CLIENT_PERSON, MAC_BYTES) for s in range(len(keys))]

    def vector(self, digest: bytes) -> bytes:
        """Return a request's authenticator: the concatenation of one MAC per replica."""
        macs: list[bytes] = []
        for key in self._keyed:
            keyed = key.copy()
            keyed.update(digest)
            macs.append(keyed.digest())
        return b"".join(macs)


def _keyed(key: bytes, person: bytes, size: int) -> blake2b:
    if len(key) != KEY_BYTES:
        raise LocalError(f"keys must have {KEY_BYTES} bytes")
    return blake2b(key, digest_size=size, person=person)
