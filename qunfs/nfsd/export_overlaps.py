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
    # For each network, find the export that qunfs would apply, and the rank of the one that exports(5) would.
    our_choices: dict[_Key, Export] = {}
    their_ranks: dict[_Key, tuple[int, int]] = {}
    for index, export in enumerate(exports):
        our_choices.setdefault(next(_enclosing_keys(export.path, export.network)), export)
        key = next(_enclosing_keys(export.path, _standard_network(export)))
        rank = (_precedence(export), index)
        their_ranks[key] = min(their_ranks.get(key, rank), rank)
    lines = {}
    for export in exports:
        keys = list(_enclosing_keys(export.path, _standard_network(export)))
        ours = next(our_choices[key] for key in keys if key in our_choices)
        _, index = min(their_ranks[key] for key in keys if key in their_ranks)
        theirs = exports[index]
        if replace(ours, network=theirs.network) != theirs:
            lines[ours.path, ours.client, theirs.client] = (
                f"export {os.fsdecode(ours.path)}: where {ours.client} and {theirs.client} overlap, the options of "
                f"{ours.client} count, but by exports(5) those of {theirs.client} would; "
                "remove one, or name smaller networks first and single hosts without a /"
            )
    return list(lines.values())


def _precedence(export: Export) -> int:
    """Return an export's precedence by exports(5), where the lowest wins: a single host, a network, then anybody."""
    if export.client == "*":
        return 2
    return 1 if "/" in export.client else 0


def _standard_network(export: Export) -> Network:
    """Return the network that exports(5) would take an export's client to mean."""
    if export.client == "localhost" and export.network.version == 4:
        return _LOCALHOST
    return export.network


def _enclosing_keys(path: bytes, network: Network) -> Iterator[_Key]:
    """Yield the keys of a network and of all networks that contain it, smallest first."""
    bits = int(network.network_address)
    for length in range(network.prefixlen, -1, -1):
        yield path, network.version, length, bits >> network.max_prefixlen - length
