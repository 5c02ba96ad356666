"""This module says in a word or two why a server takes no part, and what to do about it."""

import errno
import os
import re
from typing import Final

from qunfs.cluster import gate

CLOCK: Final = "clock"
OTHER_RELEASE: Final = "another release"
SEALED: Final = "sealed"
CLOSED: Final = "not open yet"
_OTHER: Final = "unreachable"
_SIGNS: Final = {
    SEALED: gate.SEALED,
    CLOSED: gate.CLOSED,
    "refused": os.strerror(errno.ECONNREFUSED),
    "time-out": "no answer|timed out",
    "wrong certificate": "certificate verify failed|shows the certificate of|certificate is not in the cluster",
    "another cluster.toml": "alert (unknown ca|bad certificate|certificate unknown|decrypt error)",
    OTHER_RELEASE: "speaks another protocol",
    "unknown host": "cannot look up the name",
    "malformed reply": "malformed message",
}
"""Each cause has a pattern, which matches the reason for which a connection has failed."""
REMEDIES: Final = {
    SEALED: "a resize is switching to other servers, or has done so; see below",
    CLOSED: "it is a new server of a resize, and lacks the last cluster.toml",
    "refused": "nothing listens at that address; start the server there, or see its log",
    "time-out": "its host is down or overloaded, its process hangs, or a firewall drops packets",
    "wrong certificate": "if it has new keys, fetch the newest cluster.toml; else see who has its port",
    "another cluster.toml": "bring it the newest file and run qunfs reload, unless this client was removed",
    OTHER_RELEASE: "it, or this program, is too old for the cluster's protocol; see: qunfs upgrade DIR",
    "unknown host": "check the name in cluster.toml, and the name service",
    _OTHER: "check the network, and its log",
}


def cause_of(reason: str | None) -> str:
    """Return the cause of a server's silence.  Without a reason, the connection or the question is still waiting."""
    return next((cause for cause, sign in _SIGNS.items() if re.search(sign, reason or "no answer")), _OTHER)
