"""What users see of a file system, as JSON can hold it.  It is recorded and compared with the same functions."""

import os
import stat
from hashlib import sha256

from tests.support.rfc1813 import REG

FIELDS = ("ino", "mode", "nlink", "uid", "gid", "rdev", "size", "atime_ns", "mtime_ns", "ctime_ns")


def tree(top, start=".", twin=None):
    """All that there is to know of each name at and below ``start``, in a mount that has read nothing yet.

    The bytes of files are taken from below ``twin``, if that is given.
    """
    found = {}
    names = [start]
    for name in names:  # attributes first, since reading moves access times
        status = (top / name).lstat()
        found[name] = {field: getattr(status, f"st_{field}") for field in FIELDS}
        if stat.S_ISDIR(status.st_mode):
            found[name]["names"] = os.listdir(top / name)
            names += [f"{name}/{below}" for below in found[name]["names"]]
    for name, seen in found.items():
        path = top / name
        if stat.S_ISLNK(seen["mode"]):
            seen["target"] = os.readlink(path)
        if stat.S_ISREG(seen["mode"]):
            seen["sha256"] = sha256(((twin or top) / name).read_bytes()).hexdigest()
        if stat.S_ISREG(seen["mode"]) or stat.S_ISDIR(seen["mode"]):
            seen["xattrs"] = {key: os.getxattr(path, key).hex() for key in os.listxattr(path)}
    if start == ".":
        del found["."]["atime_ns"]  # qunfs mount has listed it
    return found


def behind(call, handle):
    """What an NFS client gets for the handle of a file or a directory."""
    seen = vars(call("getattr", handle).attr)
    if seen["type"] == REG:
        return seen | {"data": call("read", handle, 0, 1 << 16).data.hex()}
    entries = call("readdirplus", handle, 0, 0, 1 << 16, 1 << 16).entries
    return seen | {"entries": [[one.name.hex(), one.cookie, one.handle and one.handle.hex()] for one in entries]}
