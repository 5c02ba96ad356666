"""Would one MAC vector over a hash tree of k histories be cheaper than k vectors?

``python -m qunfs.bench.workloads.micro.hash_tree``

Measured is one replica's work for a history: issuing it, and checking the q copies that the next request shows.

* Today that takes n hashes.  They also give the others' MACs, so checking is one comparison.
* A tree takes k-1 hashes and n for its root.  In the *same* case all replicas had the same histories in their batch, so
  one path stands for all and checking is a comparison again.  Nothing in Q/U makes replicas agree on batches.
* In the *different* case each replica has its own tree, and q-1 paths must be hashed.

The tree gets every advantage: leaves are not hashed, no node or root is checked twice, all leaves of a tree come back,
caches are unbounded, a batch goes to one client with one vector, and the client's work is free.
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
"""Today's authenticator remembers at least so many vectors."""
HISTORIES_MIN: Final = 256
"""In one timed run."""
_NODE: Final = blake2b(digest_size=DIGEST_BYTES)

Siblings = tuple[bytes, ...]
"""A path, from the leaf upwards.  Children are hashed in sorted order, so it needs no directions."""


@dataclass(frozen=True, slots=True)
class Cost:
    """For one history at one replica; the bytes are those of authentication in its reply and in the next request."""

    time_us: float
    wire_bytes: float


def _hash(start: blake2b, text: bytes) -> bytes:
    state = start.copy()
    state.update(text)
    return state.digest()


def _keys(server: int, n: int) -> dict[int, bytes]:
    return {other: (min(server, other) * n + max(server, other)).to_bytes(KEY_BYTES) for other in range(n)}


def leaf_of(obj: int) -> bytes:
    """What today's MACs are over.  Either way a history's digest is computed anyway, so one serves for all."""
    return obj.to_bytes(8) + ZERO_HISTORY.digest


class TreeAuthenticator:
    """A model of the alternative.  As today, one hash gives the MACs of both directions of a pair."""

    def __init__(self, server: int, n: int) -> None:
        self._server = server
        self._keyed = [blake2b(key, digest_size=2 * MAC_BYTES) for key in _keys(server, n).values()]
        first, second = f"{MAC_BYTES}s{MAC_BYTES}x", f"{MAC_BYTES}x{MAC_BYTES}s"
        self._issued = struct.Struct(second * (server + 1) + first * (n - server - 1))
        self._awaited = struct.Struct(first * server + second * (n - server))
        self._own: dict[bytes, bytes] = {}
        """For each leaf, the MACs of replicas with the same tree."""
        self._proven: list[set[bytes]] = [set() for _ in range(n)]

    def issue(self, leaves: list[bytes]) -> tuple[bytes, list[Siblings]]:
        """The vector and each leaf's path, for a number of leaves that is a power of two."""
        level, levels = leaves, []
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
        """Whether the first servers, whose MACs these are, issued the tree in which this one has the leaf."""
        return compare_digest(self._own[leaf][: len(macs)], macs)

    def valid(self, issuer: int, leaf: bytes, path: Siblings, mac: bytes) -> bool:
        """Whether a server issued the leaf in any tree; hashing stops at the first node that is proven."""
        proven, node = self._proven[issuer], leaf
        met: list[bytes] = []
        for sibling in path:
            if node in proven:
                break
            met += (node, sibling)
            node = _hash(_NODE, node + sibling if node < sibling else sibling + node)
        else:
            if not compare_digest(column(_hash(self._keyed[issuer], node), issuer >= self._server), mac):
                return False
        proven.update(met)
        return True


def _batches(k: int) -> list[range]:
    return [range(first, first + k) for first in range(0, HISTORIES_MIN, k)]


def today(n: int, q: int, k: int) -> Cost:
    """The real authenticator."""
    ours, twin, mask = Authenticator(0, _keys(0, n)), Authenticator(0, _keys(0, n)), (1 << q) - 1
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
    """The alternative.  Batches of one are the same everywhere."""
    ours, batches, same = TreeAuthenticator(0, n), _batches(k), same or k == 1
    shown = _shown(n, q, k, same)
    alike = q if same else 1
    requests = [(b"".join(mac for *_, mac in proofs[:alike]), proofs[alike:]) for proofs in shown]
    accepted = True
    began = time.process_time()
    for batch in batches:
        ours.issue([leaf_of(obj) for obj in batch])
        for obj in batch:
            leaf, (macs, others) = leaf_of(obj), requests[obj]
            accepted &= ours.same(leaf, macs)
            for issuer, path, mac in others:
                accepted &= ours.valid(issuer, leaf, path, mac)
    spent_s = time.process_time() - began
    assert accepted
    path_bytes = sum(map(len, shown[0][0][1]))
    reply, request = n * MAC_BYTES / k + path_bytes, q * MAC_BYTES + path_bytes * (1 if same else q)
    return Cost(spent_s * 1e6 / len(shown), reply + request)


def _shown(n: int, q: int, k: int, same: bool) -> list[list[tuple[int, Siblings, bytes]]]:
    """What server 0 is shown for each object: issuer, path and MAC of each of a quorum."""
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
    """The sizes at which something is cheaper, in words."""
    found = [k for k, wins in zip(sizes, cheaper, strict=True) if wins]
    if not found:
        return "never"
    return f"from k={found[0]}" if all(cheaper[-len(found) :]) else f"at k={','.join(map(str, found))}"


def _level(b: int, sizes: Sequence[int], repeat: int) -> None:
    n, q = threshold(b).n, threshold(b).q
    print(f"\nb={b}, n={n}, q={q}\n{'k':>5}{'today':>20}{'same trees':>20}{'different trees':>20}")
    rows = []
    for k in sizes:
        runs = [(today(n, q, k), tree(n, q, k, same=True), tree(n, q, k, same=False)) for _ in range(repeat)]
        rows.append([min(costs, key=lambda cost: cost.time_us) for costs in zip(*runs, strict=True)])
        print(f"{k:5}" + "".join(f"{cost.time_us:9.1f} us{cost.wire_bytes:6.0f} B" for cost in rows[-1]), flush=True)
    for place, name in enumerate(("same", "different"), 1):  # k=1 is today's scheme, and only checks the model
        faster = cheaper_from(sizes[1:], [row[place].time_us < row[0].time_us for row in rows[1:]])
        smaller = cheaper_from(sizes[1:], [row[place].wire_bytes < row[0].wire_bytes for row in rows[1:]])
        print(f"{name} trees: less time {faster}, fewer bytes {smaller}")


def main(arguments: Sequence[str] | None = None) -> int:
    """Print a table for each level of faults; the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m qunfs.bench.workloads.micro.hash_tree",
        description="Compare a MAC vector for each history with one over a hash tree of k histories.",
        epilog="Example: python -m qunfs.bench.workloads.micro.hash_tree --faults 1 5 --batch-max 256",
    )
    parser.add_argument(
        "--faults", type=int, nargs="+", choices=range(21), default=[1, 3, 5], metavar="B", help="levels"
    )
    parser.add_argument("--batch-max", type=int, default=64, metavar="K", help="k doubles from 1 up to this")
    parser.add_argument("--repeat", type=int, default=5, metavar="R", help="runs; the fastest counts")
    given = parser.parse_args(arguments)
    if not 2 <= given.batch_max <= BATCH_MAX or given.repeat < 1:
        parser.error(f"give --batch-max from 2 to {BATCH_MAX}, and --repeat from 1")
    print("Processor time and bytes for one history at one replica (always uncompiled, like the model)")
    try:
        for b in given.faults:
            _level(b, [1 << power for power in range(given.batch_max.bit_length())], given.repeat)
    except KeyboardInterrupt:
        return 130
    return 0


if __name__ == "__main__":
    if native.active():  # the model is not compiled, so today's code must not be either
        os.execve(sys.executable, sys.orig_argv, {**os.environ, native.PURE: "1"})  # noqa: S606 - this program again
    sys.exit(main())
