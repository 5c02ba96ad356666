"""Simulate a network partition by dropping one socket's incoming packets with a BPF filter.  Needs no privileges."""

import ctypes
import socket
import struct

_SO_ATTACH_FILTER = 26
_SO_DETACH_FILTER = 27
_LOAD_16_BITS = 0x28
_JUMP_IF_EQUAL = 0x15
_RETURN = 0x06
_DROP = (_RETURN, 0, 0, 0)
_KEEP = (_RETURN, 0, 0, 1 << 20)


def deafen(sock: socket.socket, *, but_port: int | None = None, only_port: int | None = None) -> None:
    """Silently drop a TCP socket's incoming packets.

    Drop all of them, or all except those from source port ``but_port``, or only those from ``only_port``.
    """
    steps = [_DROP]
    if only_port is not None:
        steps = [(_LOAD_16_BITS, 0, 0, 0), (_JUMP_IF_EQUAL, 0, 1, only_port), _DROP, _KEEP]
    if but_port is not None:
        steps = [(_LOAD_16_BITS, 0, 0, 0), (_JUMP_IF_EQUAL, 1, 0, but_port), _DROP, _KEEP]
    program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    sock.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, struct.pack("HP", len(steps), ctypes.addressof(program)))


def hear(sock: socket.socket) -> None:
    """Remove the filter that :func:`deafen` attached."""
    sock.setsockopt(socket.SOL_SOCKET, _SO_DETACH_FILTER, 0)
