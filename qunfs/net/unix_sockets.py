"""Unix stream sockets between processes on one machine, and their ownership checks.

Besides its TCP address, a server listens on a socket in its own directory.  Clients try that first and fall back to TCP
on any problem, so it needs no configuration.  The traffic is not encrypted, so each end verifies that the other runs as
the same user or as root.

Encryption is dropped to save processor time.  Both ends agree on that through TLS, and trust no plaintext before.  A
relay could forward this handshake and then control the plaintext.  So the socket's directory must belong to our user or
root and be writable by nobody else, and both ends check SO_PEERCRED.  A relay to or from TCP does not get both ends'
agreement, and one to another server shows the wrong certificate.  That leaves root and our own user, who can read the
keys anyway.
"""

import contextlib
import os
import socket
import stat
import struct
from pathlib import Path
from typing import Final

NAME: Final = "socket"
"""The socket's name in a server's directory."""
_DRAFT: Final = "socket.new"
"""The socket's name until it is listening, so that a socket at NAME either accepts or has lost its process."""
_BACKLOG: Final = 512
_PEER_CREDENTIALS: Final = struct.Struct("iII")
"""Layout of SO_PEERCRED: pid, uid and gid (unix(7))."""
_NOBODY: Final = 65534
"""The overflow uid, which stands for every user that a user namespace does not map (user_namespaces(7))."""
_OTHERS_WRITE: Final = stat.S_IWGRP | stat.S_IWOTH


class LocalListener:
    """A listening Unix socket in a directory that only our user and root can write to."""

    def __init__(self, directory: Path) -> None:
        """Listen in ``directory``, replacing any socket that a killed process left there.  Raises OSError."""
        with contextlib.ExitStack() as undo:
            self._directory = _open_trusted(directory)
            undo.callback(os.close, self._directory)
            self.socket = undo.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
            self.socket.setblocking(False)
            with contextlib.suppress(FileNotFoundError):
                os.unlink(_DRAFT, dir_fd=self._directory)
            self.socket.bind(_path_in(self._directory, _DRAFT))
            undo.callback(self._remove_draft)
            os.chmod(_DRAFT, 0o600, dir_fd=self._directory)
            self.socket.listen(_BACKLOG)
            self._inode = os.stat(_DRAFT, dir_fd=self._directory).st_ino
            os.rename(_DRAFT, NAME, src_dir_fd=self._directory, dst_dir_fd=self._directory)
            undo.pop_all()

    def _remove_draft(self) -> None:
        with contextlib.suppress(OSError):
            os.unlink(_DRAFT, dir_fd=self._directory)

    def close(self) -> None:
        """Stop listening and remove the socket file, unless another process has replaced it."""
        with contextlib.suppress(OSError):
            if os.stat(NAME, dir_fd=self._directory).st_ino == self._inode:
                os.unlink(NAME, dir_fd=self._directory)
        self.socket.close()
        os.close(self._directory)


def call_locally(directory: Path) -> socket.socket | None:
    """Connect to the Unix socket in a directory.  Return None if that fails or the listener is not trusted."""
    with contextlib.ExitStack() as undo, contextlib.suppress(OSError):
        opened = _open_trusted(directory)
        undo.callback(os.close, opened)
        sock = undo.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
        sock.setblocking(False)
        # On a Unix socket this succeeds or fails at once, without EINPROGRESS (unix(7)).
        sock.connect(_path_in(opened, NAME))
        if is_trusted(sock):
            return socket.socket(fileno=sock.detach())
    return None


def is_trusted(sock: socket.socket) -> bool:
    """Return whether the process at the other end belongs to our user or to root."""
    credentials = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER_CREDENTIALS.size)
    return _is_ours(_PEER_CREDENTIALS.unpack(credentials)[1])


def _is_ours(user: int) -> bool:
    return user != _NOBODY and user in (os.geteuid(), 0)


def _open_trusted(directory: Path) -> int:
    """Open a directory, and raise OSError if anyone but our user and root could create a socket in it."""
    opened = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
    found = os.fstat(opened)
    if not _is_ours(found.st_uid) or found.st_mode & _OTHERS_WRITE:
        os.close(opened)
        raise PermissionError(f"{directory} belongs to another user, or others may write there")
    return opened


def _path_in(directory: int, name: str) -> str:
    """Return a path to ``name`` that fits a socket address (108 bytes), however deep the directory is."""
    return f"/proc/self/fd/{directory}/{name}"
