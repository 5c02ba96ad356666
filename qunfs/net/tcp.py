"""How TCP is set up, and when a connection is given up because the network has been cut.

TCP doubles its pause after each packet that gets no answer, so that a connection outlasts a cut by as long again.  A
new call is quicker.  So either end gives a connection up after the third such pause.  The other end hears of that
within a second of the network's return, from the answer to its next keep-alive.

These answers come from the peer's kernel: a process that is slow, or does not read for a while, keeps its connections.
"""

import contextlib
import socket
import struct
from typing import Final

CUT: Final = "no answer to its packets"
"""The reason for which such a connection ends."""

_PAUSES_MAX: Final = 3
"""Seven of TCP's time-outs, which grow with the round trip: 1.5 s within a site."""
_KEEP_ALIVES_MAX: Final = 5
"""They leave every second however long the way is, and the last is still under way when it is counted."""

_OPTIONS: Final = (
    (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1),
    (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 30_000),
)
"""No delay: a flush is a whole message.  A peer that takes nothing for 30 s is dropped."""

_INFO: Final = struct.Struct("xxBBB")
"""The beginning of ``struct tcp_info``: unanswered repeats, unanswered probes, and doublings of the pause."""
_NO_LINGERING: Final = struct.pack("ii", 1, 0)


def set_up(sock: socket.socket) -> None:
    """Give a socket the options."""
    for level, option, value in _OPTIONS:
        sock.setsockopt(level, option, value)


def is_cut(sock: socket.socket) -> bool:
    """Whether a connected socket is to be given up.  If so, closing it leaves nothing that the kernel sends on."""
    with contextlib.suppress(OSError):  # what is wrong with it shows when it is read
        repeats, probes, doublings = _INFO.unpack(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size))
        if max(repeats, probes) >= (_PAUSES_MAX if doublings else _KEEP_ALIVES_MAX):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGERING)
            return True
    return False
