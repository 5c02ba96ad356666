"""Test whether one MAC vector over a hash tree of k histories would be cheaper than k separate vectors.

``python -m qunfs.bench.workloads.micro.hash_tree``

This measures one replica's work per history: issuing its MACs, and verifying the q copies in the next request.

* The current scheme takes n hashes.  They also yield the other replicas' MACs, so verifying is one comparison.
* A tree takes k-1 hashes, plus n for its root.  In the *same* case, all replicas batched the same histories, so one
  path serves for all and verifying is again a comparison.  Nothing in Q/U makes replicas agree on batches.
* In the *different* case, each replica has its own tree, and q-1 paths must be hashed.

The model favors the tree in every way: leaves are not hashed, no node or root is verified twice, every leaf is
presented again, caches are unbounded, a batch goes to one client with one vector, and the client's work is free.
"""

import argparse
import os
import struct
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import blake2b
from hmac import compare_digest
from random import Random
from typing import Final

from qunfs import native
from qunfs.protocol.model.authenticator import KEY_BYTES, MAC_BYTES, Authenticator, column
from qunfs.protocol.model.history import DIGEST_BYTES, ZERO_HISTORY
from qunfs.protocol.model.quorum import threshold

BATCH_MAX: Final = 1024
"""Maximum batch size.  The real authenticator caches at least this many MAC vectors."""
HISTORIES_MIN: Final = 256
"""Minimum number of object histories that are authenticated in one timed run."""
_NODE: Final = blake2b(digest_size=DIGEST_BYTES)

Siblings = tuple[bytes, ...]
"""A Merkle path: the sibling hashes from leaf to root.  Children are hashed in sorted order, so it needs no sides."""


@dataclass(frozen=True, slots=True)
class Cost:
    """CPU time to authenticate one object history at a replica, and the bytes it adds to a reply and a request."""

    time_us: float
    wire_bytes: float


def _hash(start: blake2b, text: bytes) -> bytes:
    state = start.copy()
    state.update(text)
    return state.digest()


def _keys(server: int, n: int) -> dict[int, bytes]:
    return {other: (min(server, other) * n + max(server, other)).to_bytes(KEY_BYTES) for other in range(n)}


def leaf_of(obj: int) -> bytes:
    """Return the bytes that qunfs's real authenticator computes MACs over for an object.

    The hash tree and the real scheme must both compute the digest of the object's history, so that cost is left out and
    all objects share one digest.
    """
    return obj.to_bytes(8) + ZERO_HISTORY.digest


class TreeAuthenticator:
    """A model of the hash tree scheme.  As in the real one, one hash yields both MACs of a pair of servers."""

    def __init__(self, server: int, n: int) -> None:
        self._server = server
        self._keyed = [blake2b(key, digest_size=2 * MAC_BYTES) for key in _keys(server, n).values()]
        # Each pair's hash has two halves, one MAC for each direction.  These formats keep one half and skip the other.
        # ``_issued`` picks the MACs that this server sends, and ``_awaited`` those that it expects.
        first = f"{MAC_BYTES}s{MAC_BYTES}x"
        second = f"{MAC_BYTES}x{MAC_BYTES}s"
        self._issued = struct.Struct(second * (server + 1) + first * (n - server - 1))
        self._awaited = struct.Struct(first * server + second * (n - server))
        self._own: dict[bytes, bytes] = {}
        """Map from leaf to the MACs expected from replicas that built the same tree."""
        self._verified: list[set[bytes]] = [set() for _ in range(n)]

    def issue(self, leaves: list[bytes]) -> tuple[bytes, list[Siblings]]:
        """Build a tree over 2**i leaves, and return its root's MAC vector and each leaf's path."""
        level = leaves
        levels = []
        while len(level) > 1:
            levels.append(level)
            level = [_hash(_NODE, a + b if a < b else b + a) for a, b in zip(level[::2], level[1::2], strict=True)]
        pairs = b"".join([_hash(key, level[0]) for key in self._keyed])
        self._own.update(dict.fromkeys(leaves, b"".join(self._awaited.unpack(pairs))))
        paths: list[Siblings] = [()]
        for nodes in reversed(levels):
            paths = [(nodes[i ^ 1], *paths[i >> 1]) for i in range(len(nodes))]
        return b"".join(self._issued.unpack(pairs)), paths

    def same(self, leaf: bytes, macs: bytes) -> bool:
        """Return whether ``macs``, from servers 0, 1, ..., match the tree in which this server issued ``leaf``."""
        return compare_digest(self._own[leaf][: len(macs)], macs)

    def valid(self, issuer: int, leaf: bytes, path: Siblings, mac: bytes) -> bool:
        """Return whether ``issuer`` issued ``leaf`` in any tree.  Hashing stops at the first already verified node."""
        verified = self._verified[issuer]
        node = leaf
        visited: list[bytes] = []
        for sibling in path:
            if node in verified:
                break
            visited += (node, sibling)
            node = _hash(_NODE, node + sibling if node < sibling else sibling + node)
        else:
            if not compare_digest(column(_hash(self._keyed[issuer], node), issuer >= self._server), mac):
                return False
        verified.update(visited)
        return True


def _batches(k: int) -> list[range]:
    return [range(first, first + k) for first in range(0, HISTORIES_MIN, k)]


def today(n: int, q: int, k: int) -> Cost:
    """Measure the cost of the real authenticator, with batches of ``k`` histories."""
    ours = Authenticator(0, _keys(0, n))
    twin = Authenticator(0, _keys(0, n))
    mask = (1 << q) - 1
    batches = _batches(k)
    shown = [twin.tags(obj, ZERO_HISTORY).awaited[: q * MAC_BYTES] for batch in batches for obj in batch]
    refused = []
    began = time.process_time()
    for batch in batches:
        for obj in batch:
            ours.tags(obj, ZERO_HISTORY)
        for obj in batch:
            refused += ours.invalid(obj, ZERO_HISTORY, mask, shown[obj])
    spent_s = time.process_time() - began
    assert not refused
    return Cost(spent_s * 1e6 / len(shown), (n + q) * MAC_BYTES)


def tree(n: int, q: int, k: int, *, same: bool) -> Cost:
    """Measure the cost of the hash tree scheme.  With ``k == 1``, all replicas necessarily have the same trees."""
    ours = TreeAuthenticator(0, n)
    batches = _batches(k)
    same = same or k == 1
    shown = _proofs(n, q, k, same)
    alike = q if same else 1
    requests = [(b"".join(mac for *_, mac in proofs[:alike]), proofs[alike:]) for proofs in shown]
    accepted = True
    began = time.process_time()
    for batch in batches:
        ours.issue([leaf_of(obj) for obj in batch])
        for obj in batch:
            leaf = leaf_of(obj)
            (macs, others) = requests[obj]
            accepted &= ours.same(leaf, macs)
            for issuer, path, mac in others:
                accepted &= ours.valid(issuer, leaf, path, mac)
    spent_s = time.process_time() - began
    assert accepted
    path_bytes = sum(map(len, shown[0][0][1]))
    reply = n * MAC_BYTES / k + path_bytes
    request = q * MAC_BYTES + path_bytes * (1 if same else q)
    return Cost(spent_s * 1e6 / len(shown), reply + request)


def _proofs(n: int, q: int, k: int, same: bool) -> list[list[tuple[int, Siblings, bytes]]]:
    """Return, for each object, the (issuer, path, MAC) proofs of a quorum that a client would present to server 0."""
    objects = [obj for batch in _batches(k) for obj in batch]
    shown: list[list[tuple[int, Siblings, bytes]]] = [[] for _ in objects]
    for issuer in range(q):
        theirs = TreeAuthenticator(issuer, n)
        for batch in _batches(k):
            vector, paths = theirs.issue([leaf_of(objects[i]) for i in batch])
            for i, path in zip(batch, paths, strict=True):
                shown[objects[i]].append((issuer, path, column(vector, 0)))
        if not same:
            Random(issuer).shuffle(objects)  # noqa: S311 - it must be repeatable
    return shown


def cheaper_from(sizes: Sequence[int], cheaper: Sequence[bool]) -> str:
    """Describe the batch sizes for which ``cheaper`` is true, as in "from k=8" or "never"."""
    found = [k for k, wins in zip(sizes, cheaper, strict=True) if wins]
    if not found:
        return "never"
    if all(cheaper[-len(found) :]):
        return f"from k={found[0]}"
    return f"at k={','.join(map(str, found))}"


def _level(b: int, sizes: Sequence[int], repeat: int) -> None:
    n = threshold(b).n
    q = threshold(b).q
    print(f"\nb={b}, n={n}, q={q}\n{'k':>5}{'today':>20}{'same trees':>20}{'different trees':>20}")
    rows = []
    for k in sizes:
        runs = [(today(n, q, k), tree(n, q, k, same=True), tree(n, q, k, same=False)) for _ in range(repeat)]
        rows.append([min(costs, key=lambda cost: cost.time_us) for costs in zip(*runs, strict=True)])
        print(f"{k:5}" + "".join(f"{cost.time_us:9.1f} us{cost.wire_bytes:6.0f} B" for cost in rows[-1]), flush=True)
    # Skip batch size 1, at which the tree equals the real authenticator and only validates the model.
    for index, name in enumerate(("same", "different"), 1):
        faster = cheaper_from(sizes[1:], [row[index].time_us < row[0].time_us for row in rows[1:]])
        smaller = cheaper_from(sizes[1:], [row[index].wire_bytes < row[0].wire_bytes for row in rows[1:]])
        print(f"{name} trees: less time {faster}, fewer bytes {smaller}")


def main(arguments: Sequence[str] | None = None) -> int:
    """Print a cost table for each fault level, and return the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m qunfs.bench.workloads.micro.hash_tree",
        description="Compare a MAC vector for each history with one over a hash tree of k histories.",
        epilog="Example: python -m qunfs.bench.workloads.micro.hash_tree --faults 1 5 --batch-max 256",
    )
    parser.add_argument(
        "--faults", type=int, nargs="+", choices=range(21), default=[1, 3, 5], metavar="B", help="fault levels"
    )
    parser.add_argument(
        "--batch-max", type=int, default=64, metavar="K", help="largest batch size; sizes double from 1"
    )
    parser.add_argument("--repeat", type=int, default=5, metavar="R", help="runs; the fastest counts")
    options = parser.parse_args(arguments)
    if not 2 <= options.batch_max <= BATCH_MAX or options.repeat < 1:
        parser.error(f"give --batch-max from 2 to {BATCH_MAX}, and --repeat from 1")
    print("Processor time and bytes for one history at one replica (always uncompiled, like the model)")
    try:
        for b in options.faults:
            _level(b, [1 << power for power in range(options.batch_max.bit_length())], options.repeat)
    except KeyboardInterrupt:
        return 130
    return 0


if __name__ == "__main__":
    # Restart as pure Python: the model is not compiled, so the real authenticator must not be either.
    if native.active():
        os.execve(sys.executable, sys.orig_argv, {**os.environ, native.PURE: "1"})  # noqa: S606 - restarts this program
    sys.exit(main())
