"""Version negotiation: each end announces its protocol numbers, and the connecting side checks compatibility.

The connecting side encodes its versions in the TLS server name (SNI, RFC 6066 section 3), which has no other use here.
The server sends its own in the greeting.  Neither format may ever change, because all releases must understand it.

A greeting has two numbers: the protocol in the server's cluster.toml, and the newest that it speaks.  The server closes
its connections when the first changes.  A caller refuses a server unless each speaks the other's protocol.  The server
name is not encrypted, and is also how ``qunfs upgrade`` learns the releases of connected clients.  It believes a report
that b+1 replicas make.
"""

import re
from typing import Final, NamedTuple

from qunfs.base import release
from qunfs.base.formatting import quoted
from qunfs.net.causes import OTHER_PROTOCOL
from qunfs.protocol.model.errors import LocalError, MalformedMessage
from qunfs.protocol.model.protocol_numbers import OLDEST, PROTOCOL

RELEASE: Final = release.version()
"""The installed qunfs release.  Read once, because the package may be upgraded while the process runs."""

_LOCAL: Final = b" on this machine"
"""Greeting suffix on a Unix socket.  Sent over TLS, it shows that no relay to another transport is in between."""
_GREETING: Final = re.compile(rb"qunfs ([0-9]{1,5})(?: up to ([0-9]{1,5}))?(%s)?" % _LOCAL)
_NAME: Final = re.compile(r"version-([1-9][0-9]{0,15})(?:\.protocol-([0-9]{1,5})\.([A-Za-z0-9.-]{1,60}))?\.qunfs")


class PeerVersions(NamedTuple):
    """The versions that a connecting peer reports: of its cluster.toml, its newest protocol, and its release."""

    file_version: int
    newest_protocol: int
    release: str


def name_to_call(file_version: int) -> str:
    """Return the TLS server name (SNI) that encodes this process's versions."""
    label = ".".join(filter(None, re.sub(r"[^A-Za-z0-9.]", "-", RELEASE)[:60].split("."))) or "unknown"
    return f"version-{file_version}.protocol-{PROTOCOL}.{label}.qunfs"


def caller_untrusted(name: str) -> PeerVersions | None:
    """Decode the versions in a TLS server name, or return None if it has another format."""
    found = _NAME.fullmatch(name)
    if found is None:
        return None
    peer_release = (found[3] or "").replace("-", "+", 1)  # A server name cannot have the plus sign of a local version.
    return PeerVersions(int(found[1]), int(found[2] or 0), peer_release)


def require_spoken(protocol: int, directory: str = "DIR") -> None:
    """Raise LocalError if the protocol in the cluster.toml of ``directory`` is too old for this release."""
    if protocol < OLDEST:
        raise LocalError(
            f"cluster.toml has protocol {protocol}, and this program is too new for that. If the cluster has been "
            "upgraded, bring its newest cluster.toml here. Otherwise stop it and make a copy, as "
            "docs/guides/upgrade.md says under 'While the cluster is stopped', and then run: "
            f"qunfs upgrade {quoted(directory)} --finish --force"
        )


def greeting(protocol: int, local: bool) -> bytes:
    """Return the first frame that a server sends, which announces the protocol number in its cluster.toml."""
    text = b"qunfs %d" % protocol
    if protocol < PROTOCOL:
        text += b" up to %d" % PROTOCOL
    if local:
        text += _LOCAL
    return text


def greeted_untrusted(payload: bytes, protocol: int, local: bool) -> int:
    """Check a server's greeting, and return the protocol number in the server's cluster.toml.

    ``protocol`` is the number in our own cluster.toml.  Raises MalformedMessage if the server refuses us or the two
    sides are incompatible; for a version mismatch, the message includes the remedy.
    """
    found = _GREETING.fullmatch(payload)
    received = payload[:200].decode("ascii", "replace")
    if found is None:
        raise MalformedMessage(f"refuses us: {received}")
    theirs = int(found[1])
    their_newest = int(found[2] or found[1])
    if theirs > PROTOCOL:
        remedy = "this program is too old, so install the servers' release here and start it again"
    elif their_newest < protocol:
        remedy = "that server is too old, so install this release there and restart it"
    elif theirs < OLDEST:
        remedy = "bring it the newest cluster.toml, and run qunfs reload there"
    elif bool(found[3]) != local:
        raise MalformedMessage("its greeting is for another transport: a proxy may be in between")
    else:
        return theirs
    ours = greeting(protocol, False).decode()
    raise MalformedMessage(f"{OTHER_PROTOCOL} ({received.removesuffix(_LOCAL.decode())}; this is {ours}): {remedy}")
