"""The baseline for large files: processes that only copy bytes between a Unix socket and a file."""

import contextlib
import os
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from qunfs.base.own_code import daemon_environment, python_command
from qunfs.net.blocks.messages import SOCKET_BYTES
from qunfs.protocol.model.errors import LocalError

_SIGNAL: Final = b"."


@contextlib.contextmanager
def copier(path: Path, size: int, durability: str) -> Iterator[socket.socket]:
    """Start a copier process, and yield its socket.  The process stores one file, then sends it back on request."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        for end in (ours, theirs):
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SOCKET_BYTES)
        command = python_command(__name__, str(path), str(size), durability)
        with subprocess.Popen(
            command, stdin=theirs.fileno(), start_new_session=True, cwd="/", env=daemon_environment()
        ) as child:
            try:
                theirs.close()
                _receive(ours, len(_SIGNAL))
                yield ours
            finally:
                child.kill()


def store(copiers: Sequence[socket.socket], pieces: Sequence[bytes]) -> None:
    """Send the file to every copier, and wait until all have stored it."""
    for piece in pieces:
        for sock in copiers:
            sock.sendall(piece)
    for sock in copiers:
        _receive(sock, len(_SIGNAL))


def fetch(sock: socket.socket, size: int) -> None:
    """Fetch the file from a copier, and discard the data."""
    sock.sendall(_SIGNAL)
    _receive(sock, size)


def _receive(peer: socket.socket, size: int) -> None:
    for _ in _receive_chunks(peer, size):
        pass


def _receive_chunks(peer: socket.socket, size: int) -> Iterator[memoryview]:
    buffer = memoryview(bytearray(min(size, SOCKET_BYTES)))
    while size:
        count = peer.recv_into(buffer, min(size, len(buffer)), socket.MSG_WAITALL)
        if not count:
            raise LocalError("a baseline file copy ended early: check whether the disk is full")
        size -= count
        yield buffer[:count]


def _serve(path: str, size: str, durability: str) -> None:
    """Run a copier: store ``size`` bytes from the socket on standard input, and send them back at each signal."""
    buffer = memoryview(bytearray(SOCKET_BYTES))
    with socket.socket(fileno=0) as peer, open(path, "w+b") as file:
        peer.sendall(_SIGNAL)
        file.writelines(_receive_chunks(peer, int(size)))
        file.flush()
        if durability == "sync":
            os.fdatasync(file)
        peer.sendall(_SIGNAL)
        while peer.recv(len(_SIGNAL)):
            file.seek(0)
            while count := file.readinto(buffer):
                peer.sendall(buffer[:count])


if __name__ == "__main__":
    _serve(*sys.argv[1:])
