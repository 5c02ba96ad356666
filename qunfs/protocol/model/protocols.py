"""The protocol number says which methods, messages and stored formats a cluster uses (protocol.md, "Protocols").

An operation carries its protocol in its version, which is hashed into its timestamp.  So a record has one meaning,
whichever release runs it.
"""

from typing import Final

FIRST: Final = 12
"""This is the protocol of a cluster.toml that names none.  In an operation it is written as version 1."""
RESIZING: Final = 13
"""This protocol has brought the messages and methods of a resize."""
HEARTBEATS: Final = 14
"""The protocol that added heartbeats to leases."""
MIRRORS: Final = 14
"""The protocol that added holds and row differences, and opened change lists to admin clients."""
ROOTS_IN_GETATTR: Final = 14
"""The protocol from which GETATTR also returns the root of a file's contents."""
PROTOCOL: Final = 14
"""This is the newest protocol that this release speaks."""
OLDEST: Final = FIRST if PROTOCOL <= HEARTBEATS else PROTOCOL - 1
"""The oldest protocol that this release speaks.  The previous release leaves upgraded clusters at 12 or 13."""
PROTOCOL_END: Final = 1 << 16
"""Versions from here on, and those from 2 to FIRST, are left to methods that number themselves."""


def protocol_of(version: int) -> int:
    """Return the protocol that an operation's version stands for, or 0 if it stands for none."""
    if version == 1:
        return FIRST
    return version if FIRST < version < PROTOCOL_END else 0


def version_in(protocol: int, version: int = 1) -> int:
    """Return the version under which a method is called in a protocol.  ``version`` is that of its registration."""
    return protocol if 0 < protocol_of(version) < protocol else version
