"""How TCP is set up, and when a connection is given up because the network has been cut.

TCP doubles its pause after each packet that gets no answer, so that a connection outlasts a cut by as long again.  A
new call is quicker.  So either end gives a connection up once three packets in a row are unanswered.  The other end
hears of that within a second of the network's return, from the answer to its next keep-alive.

These answers come from the peer's kernel: a process that is slow, or does not read for a while, keeps its connections.
"""

import contextlib
import socket
import struct
from typing import Final

CUT: Final = "no answer to its packets"
"""The reason for which such a connection ends."""

_UNANSWERED_MAX: Final = 3
"""With data, the third goes out after seven of TCP's time-outs, 1.5 s within a site; without, after 3 s."""

_OPTIONS: Final = (
    (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1),
    (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 30_000),
)
"""No delay: a flush is a whole message.  A peer that takes nothing for 30 s is dropped."""

_INFO: Final = struct.Struct("xxBB")
"""The beginning of ``struct tcp_info``: ``tcpi_retransmits`` and ``tcpi_probes``, both since the last answer."""
_NO_LINGERING: Final = struct.pack("ii", 1, 0)


def set_up(sock: socket.socket) -> None:
    """Give a socket the options."""
    for level, option, value in _OPTIONS:
        sock.setsockopt(level, option, value)


def is_cut(sock: socket.socket) -> bool:
    """Whether a connected socket is to be given up.  If so, closing it leaves nothing that the kernel sends on."""
    with contextlib.suppress(OSError):  # what is wrong with it shows when it is read
        if max(_INFO.unpack(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size))) >= _UNANSWERED_MAX:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGERING)
            return True
    return False
