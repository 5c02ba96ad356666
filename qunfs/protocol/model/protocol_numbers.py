"""Protocol numbers, which determine the methods, messages and stored formats that a cluster uses.

An operation carries its protocol number in its ``version``, which is hashed into its timestamp.  A record therefore
means the same in every release.  See docs/internals/protocol.md, "Protocols".
"""

from typing import Final

PROTOCOL: Final = 19
"""The newest protocol that this release speaks."""
OLDEST: Final = 18
"""The oldest protocol that this release speaks, which is the previous release's newest."""
WHOLE_DUMPS: Final = 18
"""The first protocol in which user-defined objects can be dumped, and they and data-loss marks be loaded."""
FIRST: Final = 12
"""The protocol of a cluster.toml that specifies none.  Operations encode it as version 1."""
PROTOCOL_END: Final = 1 << 16
"""Exclusive upper bound of protocol numbers.

Versions from here up, and from 2 to FIRST, are free for methods that have their own version numbers.
"""


def protocol_of(version: int) -> int:
    """Return the protocol that an operation's ``version`` encodes, or 0 if it encodes none."""
    if version == 1:
        return FIRST
    return version if FIRST < version < PROTOCOL_END else 0


def version_in(protocol: int, version: int = 1) -> int:
    """Return the version to send when calling a method in ``protocol``, given its registered ``version``."""
    return protocol if 0 < protocol_of(version) < protocol else version


def is_outdated(version: int) -> bool:
    """Return whether an operation's ``version`` encodes a protocol that this release no longer speaks."""
    return 0 < protocol_of(version) < OLDEST
