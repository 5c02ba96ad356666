"""Warn about overlapping exports for which qunfs and exports(5) would apply different options.

qunfs picks the export to the smallest network. exports(5) prefers a single host to a network and a network to ``*``,
and among equals picks the first.
"""

import ipaddress
import os
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from qunfs.nfsd.exports import Export, Network

_LOCALHOST: Final = ipaddress.ip_network("127.0.0.1")

_Key = tuple[bytes, int, int, int]
"""An export's path, and its network's IP version, prefix length and prefix bits."""


def overlap_warnings(exports: Sequence[Export]) -> list[str]:
    """Return a warning for each pair of overlapping clients on which qunfs and exports(5) disagree."""
    here: dict[_Key, Export] = {}
    there: dict[_Key, tuple[int, int]] = {}
    for place, export in enumerate(exports):
        here.setdefault(next(_enclosing_keys(export.path, export.network)), export)
        key = next(_enclosing_keys(export.path, _network_there(export)))
        rank = (_kind(export), place)
        there[key] = min(there.get(key, rank), rank)
    lines = {}
    for export in exports:
        keys = list(_enclosing_keys(export.path, _network_there(export)))
        ours = next(here[key] for key in keys if key in here)
        theirs = exports[min(there[key] for key in keys if key in there)[1]]
        if replace(ours, network=theirs.network) != theirs:
            lines[ours.path, ours.client, theirs.client] = (
                f"export {os.fsdecode(ours.path)}: where {ours.client} and {theirs.client} overlap, the options of "
                f"{ours.client} count, but by exports(5) those of {theirs.client} would; "
                "remove one, or name smaller networks first and single hosts without a /"
            )
    return list(lines.values())


def _kind(export: Export) -> int:
    return 2 if export.client == "*" else 1 if "/" in export.client else 0


def _network_there(export: Export) -> Network:
    return _LOCALHOST if (export.client, export.network.version) == ("localhost", 4) else export.network


def _enclosing_keys(path: bytes, network: Network) -> Iterator[_Key]:
    """Yield the keys of a network and of all networks that contain it, smallest first."""
    bits = int(network.network_address)
    for length in range(network.prefixlen, -1, -1):
        yield path, network.version, length, bits >> network.max_prefixlen - length
