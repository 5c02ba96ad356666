"""TCP socket options, and detection of connections that a network outage (a *cut*) has stalled.

TCP doubles its retransmission timeout after each unacknowledged packet, so a connection can stay stalled for as long
again as the outage lasted.  Reconnecting is faster, so either end aborts a connection after the third timeout.  The
other end finds out within a second of the network's recovery, from the reply to its next keep-alive probe.

Acknowledgements come from the peer's kernel, so a process that is slow or briefly stops reading keeps its connections.
"""

import contextlib
import ipaddress
import socket
import struct
from typing import Final, NamedTuple

from qunfs.net.causes import NO_ANSWER

CUT: Final = f"{NO_ANSWER} to its packets"
"""The close reason for a connection that is aborted because of an outage."""

TCP_NOTSENT_LOWAT: Final = 25
"""The option that limits a socket's unsent data.  Portable builds of Python, such as conda's, lack the constant."""

_RETRANSMITS_MAX: Final = 3
"""Retransmissions after which to abort.  With backoff they take seven base timeouts, or 1.5 s on a LAN."""
_KEEP_ALIVES_MAX: Final = 5
"""Unanswered keep-alive probes after which to abort.

The limit is higher because probes go out every second whatever the round-trip time, and the last is still in flight
when it is counted.
"""

_OPTIONS: Final = (
    (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1),
    (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 30_000),
)
"""Socket options.  Nagle is off, as each flush is a whole message.  A peer that takes no data for 30 s is dropped."""

_INFO: Final = struct.Struct("xxBBB")
"""Three fields at the start of ``struct tcp_info``: tcpi_retransmits, tcpi_probes and tcpi_backoff."""
_TRAFFIC: Final = struct.Struct("=16xI4xIII32xI48xQQ56xI")
"""More of its fields: snd_mss, unacked, sacked, lost, rtt, bytes_acked, bytes_received and delivered."""
_SO_MAX_PACING_RATE: Final = 47
_NO_LINGERING: Final = struct.pack("ii", 1, 0)
"""A ``struct linger`` that is on, with a timeout of zero, so that close(2) resets the connection."""


def set_up(sock: socket.socket) -> None:
    """Apply the no-delay, keep-alive and timeout options to a TCP socket."""
    for level, option, value in _OPTIONS:
        sock.setsockopt(level, option, value)


class Traffic(NamedTuple):
    """A TCP connection's round trip, and its byte counts."""

    round_trip_s: float = 0.0
    acknowledged: int = 0
    received: int = 0
    written: int = 0
    delivered: int = 0
    """Like ``acknowledged``, but in whole packets, and including those behind a lost one."""
    in_flight: int = 0
    """Number of unacknowledged bytes, less one packet, whose acknowledgement the peer may be delaying."""


def traffic(sock: socket.socket, written: int = 0) -> Traffic:
    """Return the traffic of a socket that was given ``written`` bytes, or zeros if the kernel does not report it."""
    with contextlib.suppress(OSError, struct.error):
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TRAFFIC.size)
        mss, unacked, sacked, lost, rtt_us, acknowledged, received, delivered = _TRAFFIC.unpack(info)
        in_flight = max(0, unacked - sacked - lost - 1)
        return Traffic(rtt_us / 1e6, acknowledged, received, written, delivered * mss, in_flight * mss)
    return Traffic()


def limit_rate(sock: socket.socket, bytes_per_s: float) -> None:
    """Limit the rate at which a socket sends, if the kernel can.  Infinity lifts the limit."""
    with contextlib.suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, _SO_MAX_PACING_RATE, int(bytes_per_s) if bytes_per_s < 2**31 else -1)


def is_within_machine(sock: socket.socket) -> bool:
    """Return whether a connection goes to a Unix socket, a loopback address, or the address that it comes from."""
    if sock.family == socket.AF_UNIX:
        return True
    try:
        peer: str = sock.getpeername()[0]
        own: str = sock.getsockname()[0]
    except OSError:
        return False
    return peer == own or ipaddress.ip_address(peer).is_loopback


def is_cut(sock: socket.socket) -> bool:
    """Return whether a socket has had so many unanswered packets that it should be aborted.

    If so, also set SO_LINGER to zero, so that the kernel stops retransmitting once the socket is closed.
    """
    with contextlib.suppress(OSError):  # Any error on the socket will show up at the next read.
        retransmits, probes, backoff = _INFO.unpack(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size))
        # Keep-alive probes are sent without backoff, so a backoff means that data is waiting to be delivered.
        if max(retransmits, probes) >= (_RETRANSMITS_MAX if backoff else _KEEP_ALIVES_MAX):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGERING)
            return True
    return False
