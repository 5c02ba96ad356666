"""Authenticators: vectors of MACs over replica histories (Figure 3, line 106; paper section 3.5).

Every pair of servers shares a key, derived by X25519.  One BLAKE2b hash over (key, object, history digest) yields the
MACs for both directions: the server with the lower index issues the first half, and the other server the second half.
A MAC thus binds issuer, verifier and object, so a history cannot be reflected to its issuer or moved to another object.
A replica that has the same history as the issuer verifies the MAC by comparing it with the hash that it has already
computed.

MAC keys are derived from the pair keys and from every server's incarnation number (:mod:`incarnation_tracking`).
MACs are therefore valid only between servers that agree on these numbers.

The key is hashed as a fixed-length prefix.  BLAKE2's key parameter would pad it to a block of its own, whereas now key
and message fit into one block and need one compression.  That is safe because BLAKE2 cannot be length-extended, all
fields have fixed lengths, and its parameter ``person`` sets these hashes apart from others.  One MAC for a whole batch
of requests would be cheaper still, but all replicas would have to form the same batches.
"""

import struct
from collections.abc import Mapping, Sequence
from hashlib import blake2b
from hmac import compare_digest
from typing import Final

from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.history import ReplicaHistory
from qunfs.protocol.model.quorum import servers_of
from qunfs.protocol.model.recent_cache import RecentCache

MAC_BYTES: Final = 16
KEY_BYTES: Final = 32
_ID_BYTES: Final = 8
_PERSON: Final = b"qunfs-history-2"
_TAGS_KEPT: Final = 2_048
"""Number of MAC vectors that a replica caches.

A miss costs only a few hashes, and a small cache stays in the CPU's caches.
"""
_copy: Final = blake2b.copy
_update: Final = blake2b.update
_digest: Final = blake2b.digest

_MASKS_KEPT: Final = 1_024
"""Maximum number of server bitmaps whose byte ranges are cached.

Correct clients use the bitmaps of the n preferred quorums and a few more, but a request can contain any bitmap.
"""


class Tags:
    """The MACs that one replica issues and expects for one history of one object."""

    __slots__ = ("awaited", "vector")

    def __init__(self, vector: bytes, awaited: bytes) -> None:
        self.vector: Final = vector
        """The n MACs that this replica issues, concatenated.  MAC number s is for server s to verify."""
        self.awaited: Final = awaited
        """The n MACs that this replica expects, concatenated.  MAC number s is issued by server s."""


def column(vector: bytes, server: int) -> bytes:
    """Return the MAC for one server from a vector of MACs."""
    return vector[server * MAC_BYTES : (server + 1) * MAC_BYTES]


class Columns:
    """Equally long vectors of MACs, from which each server's MACs are cut without making an object for each MAC."""

    __slots__ = ("_macs", "_servers")

    def __init__(self, vectors: list[bytes]) -> None:
        joined = b"".join(vectors)
        self._servers: Final = len(vectors[0]) // MAC_BYTES if joined else 1
        self._macs: Final = memoryview(joined).cast("B", (len(joined) // MAC_BYTES, MAC_BYTES)) if joined else None
        """A table with one MAC in each row.  A memoryview cannot have a shape without rows."""

    def of(self, server: int) -> bytes:
        """Return the :func:`column` of each vector for one server, concatenated."""
        return b"" if self._macs is None else self._macs[server :: self._servers].tobytes()


class Authenticator:
    """One server's issuer and verifier of MACs over histories.

    ``pair_keys[s]`` is the 32-byte key shared with server s, for every s including the server itself.
    """

    def __init__(self, server: int, pair_keys: Mapping[int, bytes]) -> None:
        self._server = server
        self._pair_keys = pair_keys
        self._incarnations = b""
        """Every server's incarnation number, packed.  Empty while all servers are in their first incarnation."""
        self._keyed: list[blake2b] = []
        self._tags: RecentCache[tuple[int, bytes], Tags] = RecentCache(_TAGS_KEPT)
        self.use(pair_keys)
        above = self._n - server - 1
        first = f"{MAC_BYTES}s{MAC_BYTES}x"
        second = f"{MAC_BYTES}x{MAC_BYTES}s"
        self._issued = struct.Struct(second * (server + 1) + first * above).unpack
        """Extractor of the MACs that this server issues from the concatenated hashes of all pairs.

        It takes the second half of a hash where this server has the higher index.
        """
        self._awaited = struct.Struct(first * server + second * (above + 1)).unpack
        self._runs: dict[int, list[tuple[int, int]]] = {}

    def use(self, pair_keys: Mapping[int, bytes]) -> None:
        """Switch to new pair keys, for example after a server's key has changed.  Their number must stay the same."""
        if sorted(pair_keys) != list(range(len(pair_keys))) or self._server not in pair_keys:
            raise LocalError("pair keys must cover every server of the cluster")
        if any(len(key) != KEY_BYTES for key in pair_keys.values()):
            # With a variable length, key and message could be confused.
            raise LocalError(f"pair keys must have {KEY_BYTES} bytes")
        self._n = len(pair_keys)
        self._pair_keys = pair_keys
        self._derive()

    def set_incarnations(self, numbers: Sequence[int]) -> None:
        """Set every server's incarnation number.  MACs issued under other numbers become invalid."""
        incarnations = struct.pack(f">{len(numbers)}Q", *numbers) if any(numbers) else b""
        if incarnations != self._incarnations:
            self._incarnations = incarnations
            self._derive()

    def _derive(self) -> None:
        """Derive the MAC keys from the pair keys and the incarnation numbers, and clear the MAC cache."""
        keys = [self._pair_keys[server] for server in range(self._n)]
        if self._incarnations:
            keys = [blake2b(self._incarnations, digest_size=KEY_BYTES, key=key).digest() for key in keys]
        self._keyed = [blake2b(key, digest_size=2 * MAC_BYTES, person=_PERSON) for key in keys]
        self._tags.clear()

    def tags(self, obj: int, history: ReplicaHistory) -> Tags:
        """Return the MACs for an object's history, and cache them for later verification."""
        digest = history.digest
        cache_key = (obj, digest)
        known = self._tags.get(cache_key)
        if known is not None:
            return known
        text = obj.to_bytes(_ID_BYTES, "big") + digest
        hashes: list[bytes] = []
        for key in self._keyed:
            keyed = _copy(key)
            _update(keyed, text)
            hashes.append(_digest(keyed))
        pairs = b"".join(hashes)
        tags = Tags(b"".join(self._issued(pairs)), b"".join(self._awaited(pairs)))
        self._tags.put(cache_key, tags)
        return tags

    def invalid(self, obj: int, history: ReplicaHistory, mask: int, macs: bytes) -> list[int]:
        """Return the servers in ``mask`` whose MAC for this history does not verify (Figure 3, line 1001).

        ``macs`` holds the MACs of those servers, in ascending order of server.
        """
        known = self._tags.get((obj, history.digest))
        if known is not None and not mask >> self._n and compare_digest(self._expected(known, mask), macs):
            return []
        issuers = servers_of(mask)
        return [s for i, s in enumerate(issuers) if not self.valid(s, obj, history, column(macs, i))]

    def valid(self, issuer: int, obj: int, history: ReplicaHistory, mac: bytes) -> bool:
        """Return whether ``mac`` is the MAC that ``issuer`` issues to this server for the object's history."""
        if issuer >= self._n:
            return False
        known = self._tags.get((obj, history.digest))
        if known is not None:
            return compare_digest(self._expected(known, 1 << issuer), mac)
        keyed = _copy(self._keyed[issuer])
        _update(keyed, obj.to_bytes(_ID_BYTES, "big") + history.digest)
        pair = _digest(keyed)
        return compare_digest(pair[:MAC_BYTES] if issuer < self._server else pair[MAC_BYTES:], mac)

    def _expected(self, tags: Tags, mask: int) -> bytes:
        """Return the MACs expected from the servers in ``mask``, which must all belong to this cluster."""
        runs = self._runs.get(mask)
        if runs is None:
            if len(self._runs) >= _MASKS_KEPT:
                self._runs.clear()
            runs = self._runs[mask] = _runs(mask)
        if len(runs) == 1:
            start, stop = runs[0]
            return tags.awaited[start:stop]
        return b"".join([tags.awaited[start:stop] for start, stop in runs])


def _runs(mask: int) -> list[tuple[int, int]]:
    """Return the byte ranges of a MAC vector that belong to the servers in ``mask``, merging adjacent ranges."""
    runs: list[tuple[int, int]] = []
    while mask:
        first = (mask & -mask).bit_length() - 1  # The lowest bit that is set.
        rest = mask >> first
        length = (~rest & (rest + 1)).bit_length() - 1  # The number of set bits in a row from there.
        runs.append((first * MAC_BYTES, (first + length) * MAC_BYTES))
        mask = (rest >> length) << (first + length)
    return runs
