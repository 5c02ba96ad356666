"""A minimal pyfuse3 file system that forwards every request to a local directory.

Usage: ``python -m qunfs.bench.cells.passthrough DIR MOUNTPOINT SECONDS``.  The kernel caches names and attributes
for SECONDS.

It measures the overhead of the kernel, pyfuse3 and Python alone, without any servers, which is a lower bound for a
qunfs mount.  It stores only the path of each inode and the entries of open directories, and makes one or two system
calls per request.  For a file with several hard links it stores the path that was last created or looked up, which is
enough for git.
"""
# ruff: noqa: ARG002 - pyfuse3 defines the method signatures

import errno
import itertools
import os
import stat
import sys
from collections.abc import Sequence
from typing import Any, Final

import pyfuse3
import trio

from qunfs.base import libc

_TIMES: Final = ("st_atime_ns", "st_mtime_ns", "st_ctime_ns")
_SAME: Final = ("st_ino", "st_mode", "st_nlink", "st_uid", "st_gid", "st_rdev", "st_size")


class Passthrough(pyfuse3.Operations):
    """FUSE operations that forward each request to the matching system call on the source directory."""

    enable_writeback_cache = False

    def __init__(self, source: str, timeout_s: float) -> None:
        super().__init__()
        self._paths: dict[int, str] = {pyfuse3.ROOT_INODE: source}
        self._root = os.lstat(source).st_ino
        self._timeout_s = timeout_s
        self._listings: dict[int, tuple[int, list[str]]] = {}
        self._handles = itertools.count(1)

    # ---- names

    def _path(self, inode: int, name: bytes = b"") -> str:
        try:
            path = self._paths[inode]
        except KeyError:
            raise pyfuse3.FUSEError(errno.ENOENT) from None
        return f"{path}/{os.fsdecode(name)}" if name else path

    def _entry(self, path: str) -> pyfuse3.EntryAttributes:
        found = call(os.lstat, path)
        entry = self._attributes(found)
        self._paths[entry.st_ino] = path
        return entry

    def _attributes(self, found: os.stat_result) -> pyfuse3.EntryAttributes:
        entry = pyfuse3.EntryAttributes()
        for name in _SAME + _TIMES:
            setattr(entry, name, getattr(found, name))
        if found.st_ino == self._root:
            entry.st_ino = pyfuse3.ROOT_INODE
        entry.generation = 0
        entry.entry_timeout = entry.attr_timeout = self._timeout_s
        entry.st_blksize = 4096
        entry.st_blocks = found.st_blocks
        return entry

    async def lookup(self, parent_inode: int, name: bytes, ctx: Any = None) -> pyfuse3.EntryAttributes:
        return self._entry(self._path(parent_inode, name))

    async def forget(self, inode_list: Sequence[tuple[int, int]]) -> None:
        pass  # A stale entry is harmless, because it is overwritten when its inode number is reused.

    async def mkdir(self, parent_inode: int, name: bytes, mode: int, ctx: Any) -> pyfuse3.EntryAttributes:
        path = self._path(parent_inode, name)
        call(os.mkdir, path, mode & ~ctx.umask)
        return self._entry(path)

    async def unlink(self, parent_inode: int, name: bytes, ctx: Any) -> None:
        call(os.unlink, self._path(parent_inode, name))

    async def rmdir(self, parent_inode: int, name: bytes, ctx: Any) -> None:
        call(os.rmdir, self._path(parent_inode, name))

    async def rename(
        self, parent_inode_old: int, name_old: bytes, parent_inode_new: int, name_new: bytes, flags: int, ctx: Any
    ) -> None:
        if flags & ~pyfuse3.RENAME_NOREPLACE:  # The kernel has already enforced RENAME_NOREPLACE.
            raise pyfuse3.FUSEError(errno.EINVAL)
        old = self._path(parent_inode_old, name_old)
        new = self._path(parent_inode_new, name_new)
        call(os.rename, old, new)
        if stat.S_ISDIR(self._entry(new).st_mode):
            for inode, path in self._paths.items():
                if path.startswith(f"{old}/"):
                    self._paths[inode] = new + path.removeprefix(old)

    async def link(self, inode: int, new_parent_inode: int, new_name: bytes, ctx: Any) -> pyfuse3.EntryAttributes:
        path = self._path(new_parent_inode, new_name)
        call(os.link, self._path(inode), path)
        return self._entry(path)

    async def symlink(self, parent_inode: int, name: bytes, target: bytes, ctx: Any) -> pyfuse3.EntryAttributes:
        path = self._path(parent_inode, name)
        call(os.symlink, target, path)
        return self._entry(path)

    async def readlink(self, inode: int, ctx: Any) -> bytes:
        return os.fsencode(call(os.readlink, self._path(inode)))

    # ---- attributes

    async def getattr(self, inode: int, ctx: Any = None) -> pyfuse3.EntryAttributes:
        return self._attributes(call(os.lstat, self._path(inode)))

    async def setattr(self, inode: int, attr: Any, fields: Any, fh: int | None, ctx: Any) -> pyfuse3.EntryAttributes:
        path = self._path(inode)
        if fields.update_size:
            call(os.truncate, path, attr.st_size)
        if fields.update_mode:
            call(os.chmod, path, stat.S_IMODE(attr.st_mode))
        if fields.update_uid or fields.update_gid:
            uid = attr.st_uid if fields.update_uid else -1
            call(os.lchown, path, uid, attr.st_gid if fields.update_gid else -1)
        if fields.update_atime or fields.update_mtime:
            old = call(os.lstat, path)
            atime_ns = (attr if fields.update_atime else old).st_atime_ns
            mtime_ns = (attr if fields.update_mtime else old).st_mtime_ns
            call(lambda: os.utime(path, ns=(atime_ns, mtime_ns), follow_symlinks=False))
        return self._attributes(call(os.lstat, path))

    async def statfs(self, ctx: Any) -> pyfuse3.StatvfsData:
        usage = os.statvfs(self._path(pyfuse3.ROOT_INODE))
        data = pyfuse3.StatvfsData()
        for name in ("f_bsize", "f_frsize", "f_blocks", "f_bfree", "f_bavail", "f_files", "f_ffree", "f_favail"):
            setattr(data, name, getattr(usage, name))
        return data

    # ---- contents

    async def create(
        self, parent_inode: int, name: bytes, mode: int, flags: int, ctx: Any
    ) -> tuple[pyfuse3.FileInfo, pyfuse3.EntryAttributes]:
        path = self._path(parent_inode, name)
        fd = call(os.open, path, flags | os.O_CREAT | os.O_CLOEXEC, mode & ~ctx.umask)
        return pyfuse3.FileInfo(fh=fd), self._entry(path)

    async def open(self, inode: int, flags: int, ctx: Any) -> pyfuse3.FileInfo:
        # Drop O_APPEND, because it would make pwrite() ignore the offsets that the kernel supplies.
        return pyfuse3.FileInfo(fh=call(os.open, self._path(inode), flags & ~os.O_APPEND | os.O_CLOEXEC))

    async def read(self, fh: int, off: int, size: int) -> bytes:
        data: bytes = call(os.pread, fh, size, off)
        return data

    async def write(self, fh: int, off: int, buf: bytes) -> int:
        written: int = call(os.pwrite, fh, buf, off)
        return written

    async def flush(self, fh: int) -> None:
        pass

    async def fsync(self, fh: int, datasync: bool) -> None:
        call(os.fsync, fh)

    async def release(self, fh: int) -> None:
        call(os.close, fh)

    # ---- listings

    async def opendir(self, inode: int, ctx: Any) -> int:
        handle = next(self._handles)
        self._listings[handle] = (inode, [])
        return handle

    async def releasedir(self, fh: int) -> None:
        del self._listings[fh]

    async def fsyncdir(self, fh: int, datasync: bool) -> None:
        fd = call(os.open, self._path(self._listings[fh][0]), os.O_RDONLY)
        try:
            call(os.fsync, fd)
        finally:
            os.close(fd)

    async def readdir(self, fh: int, start_id: int, token: Any) -> None:
        inode, names = self._listings[fh]
        path = self._path(inode)
        if start_id == 0:  # List the directory only once, so that offsets stay valid while the reader deletes entries.
            names[:] = sorted(call(os.listdir, path))
        for offset, name in enumerate(names[start_id:], start_id + 1):
            if not pyfuse3.readdir_reply(token, os.fsencode(name), self._entry(f"{path}/{name}"), offset):
                return


def call(function: Any, *arguments: Any) -> Any:
    """Call ``function``, and convert an OSError to a FUSEError."""
    try:
        return function(*arguments)
    except OSError as error:
        raise pyfuse3.FUSEError(error.errno or errno.EIO) from None


def main(source: str, mountpoint: str, timeout_s: str) -> None:
    """Mount the directory, and serve requests in the background until it is unmounted."""
    pyfuse3.init(Passthrough(source, float(timeout_s)), mountpoint, {"fsname=passthrough"})
    libc.call("daemon", 0, 0)
    try:
        trio.run(pyfuse3.main)
    finally:
        pyfuse3.close(unmount=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
